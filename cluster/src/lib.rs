//! The metadata service of Enfilade: Raft groups on RocksDB, and the server that runs them.

pub mod backup;
pub mod bench;
mod device;
#[cfg(test)]
mod golden;
pub mod metrics;
pub mod raft;
pub mod server;
pub mod settings;
#[cfg(any(test, feature = "test-util"))]
pub mod simulation;

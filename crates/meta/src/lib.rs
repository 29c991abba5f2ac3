//! The metadata service of Enfilade without Raft and RocksDB: its contract, state machines and
//! clients, and the utilities that every process shares.
//!
//! Nodes and gateways depend on this crate alone.

pub mod api;
pub mod backup;
pub mod bugs;
pub mod call;
pub mod client;
pub mod connections;
pub mod descriptors;
pub mod env;
pub mod file_lock;
pub mod partition;
pub mod read;
pub mod reports;
pub mod root;
pub mod rows;
#[cfg(any(test, feature = "test-util"))]
pub mod testing;
mod typed;
pub mod wire;
pub mod workers;

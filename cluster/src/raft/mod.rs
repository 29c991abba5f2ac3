//! Raft replication with openraft, stored in RocksDB.
//!
//! The rest of the crate uses [`groups`] to propose commands and to read rows linearizably.

mod announced;
pub(crate) mod bootstrap;
mod catch_up;
mod commit_notices;
pub mod database;
mod frames;
pub mod groups;
pub(crate) mod heartbeats;
pub(crate) mod integrity;
mod log;
mod log_writer;
pub mod memory;
pub(crate) mod messages;
pub(crate) mod network;
mod read_cache;
pub mod rocks;
pub(crate) mod snapshot;
pub(crate) mod split_point;
pub(crate) mod state_machine;
pub mod store;
pub mod types;
mod unsaved;
mod watermark;

#[cfg(test)]
mod tests;

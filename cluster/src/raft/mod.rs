//! Raft by openraft, on RocksDB.
//!
//! The rest of the crate sees groups ([`groups`]): propose a command, read rows linearizably.

pub(crate) mod births;
pub mod database;
mod frames;
pub mod groups;
pub(crate) mod heartbeats;
pub(crate) mod integrity;
mod log;
mod log_writer;
pub mod memory;
pub(crate) mod middle;
pub(crate) mod network;
pub mod rocks;
mod rocks_forget;
mod rocks_rows;
pub(crate) mod snapshot;
mod state_machine;
pub mod store;
pub mod types;
mod watermark;
mod young;

#[cfg(test)]
mod tests;

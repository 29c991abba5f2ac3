//! The storage node of Enfilade: the drive engine, the erasure codec, and the shard service.

pub mod agent;
pub mod api;
pub mod client;
pub mod drive;
pub mod engine;
pub mod host;
pub mod metrics;
pub mod pool;
mod rebuild;
pub mod server;
pub mod settings;
mod sync;
mod wire;

pub use enfilade_erasure as erasure;

//! Metadata backups, saved changes and the move journal, and the restore from them (PROTOCOLS 9).
//!
//! Saving has no coordinator. Every node derives the same holders from the root view, and each of
//! them writes its own copy to its data drives.

pub mod catalog;
mod changes;
pub mod check;
mod explain;
pub mod extents;
pub mod holders;
pub mod inventory;
mod journal;
mod loader;
pub mod lost_volumes;
pub mod metrics;
pub mod mirror;
pub mod model;
pub mod offline;
pub mod online;
pub mod progress;
pub mod reports;
mod scheduler;
mod services;
pub mod undo;
pub mod versions;
mod writer;

pub use self::explain::key_name;
pub use self::loader::{Loader, Replica};
pub use self::scheduler::{Replicas, Scheduler};
pub use self::services::{Connector, Peers, Services};

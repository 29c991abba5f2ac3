//! Scheduled metadata backups, saved changes and the move journal (PROTOCOLS 9).
//!
//! There is no coordinator. Every node derives the same m+1 enclosures from the root view. Each of
//! them pulls its own copy through the export calls, onto one of its data drives.

mod catalog;
mod changes;
mod journal;
mod scheduler;
mod writer;

pub(crate) use self::catalog::{
    drive_folders, list, newest_changes, shelved_drives, stores_of, with_restore_steps,
};
pub(crate) use self::changes::{Loader, start_loader};
pub(crate) use self::scheduler::{Replicas, Scheduler};

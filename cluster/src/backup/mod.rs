//! Metadata backup and restore. A backup is a directory with a point-in-time snapshot of each
//! partition and of the root group (PROTOCOLS 9).
//!
//! Partitions are exported first and the root group last, so every volume that a record references
//! is known, with its latest members. Ranges come from the partitions themselves: each export
//! starts where the previous one ended, regardless of concurrent splits. Root state changes made
//! after a partition was exported are reconciled during the restore (`partition::restored`).

mod load;
mod record;
mod replay;
mod restore;
mod stores;
mod survey;
pub mod verdict;
mod write;
pub(crate) mod writes;

#[cfg(test)]
pub(crate) mod tests;

pub use enfilade_meta::backup::{BackupError, GroupFile, Manifest, journal, manifest, verify};
use enfilade_meta::backup::{MANIFEST, file, path_of, read};
pub use load::{lacking, load, submit};
pub(crate) use record::saved_ends;
pub use record::{BasePolicy, ChainDrive, Recorder, Revisions, Round};
pub use restore::{RestoreSummary, Target, restore};
pub use stores::former_stores;
pub use survey::{Basis, Places, Source as StateSource, Survey};
pub use write::{Source, write};

//! A restore in which the nodes load the partitions (PROTOCOLS 9).
//!
//! Such a restore begins with a root state that has no partitions. Each node offers the states that
//! it can load, and the root group chooses among them once it has heard every former host.

use std::collections::{BTreeMap, BTreeSet};

use enfilade_placement::{EnclosureId, Incarnation, PartitionId};
use serde::{Deserialize, Serialize};

use crate::backup::changes::Range;

/// The [`Offer::index`] of the state that was chosen for each partition.
pub type LoadedEntries = BTreeMap<PartitionId, u64>;

/// The source of the partitions, and the progress of the offers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loading {
    /// The folder that nodes read; `None` for the changes that each has saved on its drives.
    pub folder: Option<String>,
    /// The incarnation that was saved.
    pub incarnation: Incarnation,
    /// The revision of the restored root state. A state that was saved under a later one may name
    /// unknown volumes.
    pub revision: u64,
    /// No state that was saved after this Unix time, in milliseconds, is loaded.
    pub until_ms: u64,
    /// The enclosures that held replicas and have not made all their offers. Those that remain
    /// once the partitions exist were given up.
    pub awaited: BTreeSet<EnclosureId>,
}

/// A state of a partition that a node can load.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// The partition.
    pub partition: PartitionId,
    /// Its range in that state.
    pub range: Range,
    /// The last log entry in it; 0 if all states are from one full backup.
    pub index: u64,
    /// The approximate size of its rows.
    pub bytes: u64,
    /// When it was saved, in milliseconds of Unix time.
    pub saved_ms: u64,
}

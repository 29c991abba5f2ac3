//! Finds a saved state that is newer than a restored one (PROTOCOLS 9).
//!
//! A NAS volume frees a file once the saved changes cover it or, without them, the newest backup.
//! Any older state may lack its only copy.

use std::cmp::Reverse;
use std::path::{Path, PathBuf};

use enfilade_cluster::backup::{self, SavedRoot};
use enfilade_core::api::loading::{LoadedEntries, Loading};
use enfilade_core::backup::changes::{Chain, Kind};
use enfilade_host::shell;
use enfilade_placement::{ClusterId, Incarnation, PartitionId};
use enfilade_storage_node::drive::file::{BACKUPS, FileDrive};
use serde::{Deserialize, Serialize};

/// The folder of a backup that has not been verified yet.
pub const PARTIAL: &str = "partial";

/// The changes of partitions can go on for this long after the last mark of an idle root group.
const CHANGES_LEAD_MS: u64 = 45_000;

/// How recent a saved state is.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Recency {
    /// When it was saved, in milliseconds of Unix time.
    pub saved_ms: u64,
    /// The incarnation and revision of the root state, if the partitions roll forward to it.
    pub latest: Option<(Incarnation, u64)>,
}

impl Recency {
    /// The state may hold writes up to this Unix time, in milliseconds.
    pub fn reach_ms(self) -> u64 {
        let lead_ms = self.latest.map_or(0, |_| CHANGES_LEAD_MS);
        self.saved_ms.saturating_add(lead_ms)
    }

    /// Whether this state may hold writes that the other lacks.
    pub fn exceeds(self, other: Self) -> bool {
        match self.latest.zip(other.latest) {
            Some((this, other)) => this > other,
            None => self.reach_ms() > other.reach_ms(),
        }
    }
}

/// A saved state on the drives.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SavedState {
    /// How recent it is.
    pub recency: Recency,
    /// The last log entry of its root state, unless it is a full backup.
    pub root_entry: Option<u64>,
    /// The buckets that hold the files of a NAS volume, in it or in a backup that began later.
    pub nas_buckets: Vec<String>,
    /// The arguments of `meta restore` that restore it.
    pub arguments: String,
}

/// The newest state on some drives whose root state is intact. Blocks.
pub fn on_drives(cluster: ClusterId, drives: &[PathBuf]) -> Option<SavedState> {
    let stores = Vec::from_iter(drives.iter().map(|drive| drive.join(BACKUPS)));
    let folders = stores.iter().flat_map(|store| FileDrive::folders(store));
    let full = folders.filter(|folder| !folder.ends_with(PARTIAL));
    let full = full.filter_map(|folder| {
        let root = SavedRoot::of_manifest(&folder, backup::manifest(&folder).ok()?).ok()?;
        (root.cluster == cluster).then_some((root.saved_ms, root, Some(folder)))
    });
    let changes = SavedRoot::newest(cluster, (None, &stores), u64::MAX)
        .ok()
        .flatten();
    let changes = changes.map(|root| (root.saved_ms + CHANGES_LEAD_MS, root, None));
    let mut states = Vec::from_iter(changes.into_iter().chain(full));
    states.sort_by_key(|(reach_ms, ..)| Reverse(*reach_ms));
    states.iter().find_map(|(_, root, folder)| {
        let (revision, mut nas_buckets) = root.revision_and_nas_buckets().ok()?;
        for (_, later, _) in states.iter().filter(|one| one.1.saved_ms > root.saved_ms) {
            nas_buckets.extend(later.revision_and_nas_buckets().unwrap_or_default().1);
        }
        nas_buckets.sort();
        nas_buckets.dedup();
        Some(SavedState {
            recency: Recency {
                saved_ms: root.saved_ms,
                latest: folder.is_none().then_some((root.incarnation, revision)),
            },
            root_entry: root.entry(),
            nas_buckets,
            arguments: folder
                .clone()
                .map_or("--latest".to_owned(), |path| shell::quote(&path)),
        })
    })
}

/// What a restore of the latest changes has loaded.
pub struct Loaded {
    pub plan: Loading,
    pub entries: LoadedEntries,
    /// The time of the restored state, in milliseconds of Unix time.
    pub saved_ms: u64,
    /// The last entry of the root group that this process can restore.
    pub own_root_entry: Option<u64>,
}

impl Loaded {
    /// A group of which a drive has saved more. Blocks.
    pub fn ahead(&self, drive: &Path) -> Option<PartitionId> {
        let mut chains = Chain::find(&drive.join(BACKUPS), 0);
        chains.retain(|chain| chain.incarnation >= self.plan.incarnation);
        let ahead = chains.iter().find(|chain| self.lacks(chain));
        ahead.map(|chain| chain.group)
    }

    fn lacks(&self, chain: &Chain) -> bool {
        // Only a finished restore saves changes, and they cover nothing without a base.
        if chain.incarnation > self.plan.incarnation {
            return chain.files().iter().any(|(_, kind)| *kind == Kind::Base);
        }
        let Some(last) = chain.last_point(u64::MAX) else {
            return false;
        };
        // The last round before a crash may name a revision that the root group has not saved.
        let is_later = last.revision > self.plan.revision;
        let admitted = match is_later {
            _ if chain.group == PartitionId::ROOT => {
                return is_later && Some(last.place.index) > self.own_root_entry;
            }
            true if last.saved_ms > self.saved_ms + CHANGES_LEAD_MS => return true,
            true => chain.last_point(self.plan.revision),
            false => Some(last),
        };
        admitted.map(|point| point.place.index) > self.entries.get(&chain.group).copied()
    }
}

#[cfg(test)]
mod tests {
    use enfilade_core::backup::changes::{Frame, Point};
    use enfilade_core::backup::file::Writer;

    use super::*;

    #[test]
    fn a_drive_is_ahead_with_any_later_point_but_those_of_the_last_round() {
        let loaded = Loaded {
            plan: Loading {
                folder: None,
                incarnation: Incarnation::new(1),
                revision: 5,
                until_ms: u64::MAX,
                awaited: [].into(),
            },
            entries: [(PartitionId::new(1), 10)].into(),
            saved_ms: 100_000,
            own_root_entry: Some(7),
        };
        // Points are (index, revision, second).
        for (group, points, is_ahead) in [
            (1, &[(10, 5, 130)][..], false),
            (1, &[(11, 5, 101)], true),
            (1, &[(10, 5, 100), (12, 6, 105)], false),
            (1, &[(11, 5, 101), (12, 6, 105)], true),
            (1, &[(10, 5, 100), (12, 6, 170)], true),
            (2, &[(1, 5, 101)], true),
            (0, &[(7, 5, 130)], false),
            (0, &[(7, 6, 102)], false),
            (0, &[(7, 6, 103)], false),
            (0, &[(8, 6, 107)], true),
        ] {
            let (drive, group) = (tempfile::tempdir().unwrap(), PartitionId::new(group));
            let chain = Chain::within(&drive.path().join(BACKUPS), Incarnation::new(1), group);
            std::fs::create_dir_all(&chain.folder).unwrap();
            let mut writer = Writer::create(&chain.path((0, Kind::Start))).unwrap();
            for &(index, revision, second) in points {
                let mut point = Point::default();
                (point.place.index, point.revision) = (index, revision);
                point.saved_ms = second * 1000;
                writer.add(&Frame::Point(point)).unwrap();
            }
            writer.finish().unwrap();
            let ahead = loaded.ahead(drive.path());
            assert_eq!(ahead, is_ahead.then_some(group), "{points:?}");
        }
        for (incarnation, kind, is_ahead) in [
            (0, Kind::Base, false),
            (2, Kind::Start, false),
            (2, Kind::Base, true),
        ] {
            let (drive, incarnation) =
                (tempfile::tempdir().unwrap(), Incarnation::new(incarnation));
            let chain = Chain::within(&drive.path().join(BACKUPS), incarnation, PartitionId::ROOT);
            std::fs::create_dir_all(&chain.folder).unwrap();
            std::fs::write(chain.path((1, kind)), "damaged").unwrap();
            assert_eq!(loaded.ahead(drive.path()).is_some(), is_ahead);
        }
    }

    #[test]
    fn saved_changes_compare_by_revision_and_all_else_by_time() {
        let full = |saved_ms| Recency {
            saved_ms,
            latest: None,
        };
        let changes = |saved_ms, incarnation, revision| Recency {
            saved_ms,
            latest: Some((Incarnation::new(incarnation), revision)),
        };
        for (older, newer) in [
            (full(1), full(2)),
            (full(30_000), changes(0, 1, 1)),
            (changes(0, 1, 1), full(60_000)),
            (changes(9, 1, 1), changes(0, 1, 2)),
            (changes(9, 1, 9), changes(0, 2, 1)),
        ] {
            assert!(newer.exceeds(older) && !older.exceeds(newer), "{newer:?}");
        }
        assert!(!changes(90_000, 1, 1).exceeds(changes(0, 1, 1)));
    }
}

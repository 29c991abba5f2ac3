//! The keys that recent batches of commands wrote, from which a view is updated without reading
//! all rows. Pure, and kept in memory only.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use enfilade_placement::{BucketId, DriveId, EnclosureId, PartitionId, Volume, VolumeId};

use crate::api::root::{Bucket, RootView};
use crate::api::watch::{MapDelta, RootChanges};
use crate::root::keys::{self, Kind};
use crate::root::read;
use crate::root::state::{self, DriveRow, Head};
use crate::rows::{RowWrite, Rows, RowsError, Table};
use crate::typed;

/// Maximum number of keys and batches kept. A view that is further behind is rebuilt.
const KEPT_MAX: usize = 10_000;

/// The kinds of rows behind the large collections of a view.
const LISTED: [Kind; 8] = [
    Kind::Enclosure,
    Kind::Drive,
    Kind::Volume,
    Kind::Live,
    Kind::Bucket,
    Kind::BucketName,
    Kind::Partition,
    Kind::Intent,
];

/// The keys written by an unbroken sequence of batches.
#[derive(Debug, Default)]
pub struct WrittenKeys {
    batches: VecDeque<Batch>,
    kept: usize,
}

#[derive(Debug)]
struct Batch {
    /// The revision before the batch.
    from: u64,
    /// The revision after it.
    to: u64,
    keys: Vec<Vec<u8>>,
}

impl WrittenKeys {
    /// Records `writes`, which are about to be committed on top of `rows`.
    ///
    /// # Errors
    /// When the head row cannot be read or decoded.
    pub fn record(&mut self, rows: &dyn Rows, writes: &[RowWrite]) -> Result<(), RowsError> {
        let writes = || writes.iter().filter(|write| write.table == Table::Root);
        let head = keys::single(Kind::Head);
        let written = writes().find(|write| write.key == head);
        let Some(value) = written.and_then(|write| write.value.as_deref()) else {
            return Ok(());
        };
        let is_listed = |key: &&Vec<u8>| LISTED.iter().any(|kind| kind.has(key));
        let keys = writes().map(|write| &write.key).filter(is_listed);
        let batch = Batch {
            from: read::revision(rows)?,
            to: typed::decode::<Head>(Table::Root, &head, value)?.revision,
            keys: keys.cloned().collect(),
        };
        // A snapshot was installed, or a commit failed.
        if self
            .batches
            .back()
            .is_some_and(|last| last.to != batch.from)
        {
            *self = Self::default();
        }
        self.kept += 1 + batch.keys.len();
        self.batches.push_back(batch);
        while self.kept > KEPT_MAX {
            self.kept -= 1 + self.batches.pop_front().map_or(0, |old| old.keys.len());
        }
        Ok(())
    }

    /// The keys written between two revisions; `None` if they are not all known.
    pub fn between(&self, from: u64, to: u64) -> Option<BTreeSet<Vec<u8>>> {
        let first = self.batches.binary_search_by_key(&from, |one| one.from);
        let last = self.batches.binary_search_by_key(&to, |one| one.to);
        let (first, last) = (first.ok()?, last.ok()?);
        let batches = (first <= last).then(|| self.batches.range(first..=last))?;
        Some(batches.flat_map(|one| &one.keys).cloned().collect())
    }
}

/// The delta from `old` to the state in `rows`, given the keys written in between.
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn delta(
    rows: &dyn Rows,
    old: &RootView,
    written: &BTreeSet<Vec<u8>>,
) -> Result<RootChanges, RowsError> {
    let mut changes = RootChanges::default();
    let (mut volumes, mut buckets) = (BTreeMap::new(), BTreeMap::new());
    for key in written {
        if let Some(id) = Kind::Enclosure.id(key).map(u32::from_be_bytes) {
            let enclosure = typed::load(rows, Table::Root, key)?;
            changes.enclosures.push((EnclosureId::new(id), enclosure));
        } else if let Some(id) = Kind::Drive.id(key).map(DriveId::from_bytes) {
            let row = typed::load::<DriveRow>(rows, Table::Root, key)?;
            changes.drives.push((id, row.map(|row| row.drive)));
        } else if let Some(id) = Kind::Volume.id(key).or_else(|| Kind::Live.id(key)) {
            let id = VolumeId::new(u64::from_be_bytes(id));
            volumes.insert(id, live_volume(rows, id)?);
        } else if Kind::Bucket.has(key) {
            // A deleted bucket is found through the row of its name.
            if let Some(bucket) = typed::load::<Bucket>(rows, Table::Root, key)? {
                buckets.insert(bucket.name.clone(), Some(bucket));
            }
        } else if let Some(name) = Kind::BucketName.rest(key) {
            if typed::load::<BucketId>(rows, Table::Root, key)?.is_none() {
                buckets.insert(String::from_utf8_lossy(name).into_owned(), None);
            }
        } else if let Some(id) = Kind::Partition.id(key).map(u32::from_be_bytes) {
            let partition = typed::load(rows, Table::Root, key)?;
            changes.partitions.push((PartitionId::new(id), partition));
        } else if let Some([volume @ .., member]) = Kind::Intent.id::<9>(key) {
            let shard = (VolumeId::new(u64::from_be_bytes(volume)), member);
            let intent = typed::load(rows, Table::Root, key)?;
            changes.intents.push((shard, intent));
        }
    }
    changes.volumes = differing(&old.volumes, volumes);
    changes.buckets = differing(&old.buckets, buckets);
    if let Some(head) = state::head(rows)? {
        changes.head = read::view_head(rows, head)?;
    }
    Ok(changes)
}

fn live_volume(rows: &dyn Rows, id: VolumeId) -> Result<Option<Volume>, RowsError> {
    match rows.get(Table::Root, &keys::live(id))? {
        Some(_) => typed::load(rows, Table::Root, &keys::volume(id)),
        None => Ok(None),
    }
}

/// Omits the entries that would change nothing, such as those of sealed volumes.
fn differing<K: Ord, V: PartialEq>(
    old: &BTreeMap<K, V>,
    new: BTreeMap<K, Option<V>>,
) -> MapDelta<K, V> {
    let differs = |(key, value): &(K, Option<V>)| old.get(key) != value.as_ref();
    new.into_iter().filter(differs).collect()
}

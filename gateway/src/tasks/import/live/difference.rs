//! Compares the versions of a key at the source with those here.

use std::collections::BTreeMap;

use enfilade_meta::api::record::{ObjectRecord, VersionKind};
use enfilade_meta::api::residency::{CopyState, RemoteCopy};
use enfilade_remote::s3::Entry;

use super::listing::Pair;
use crate::store::text::NULL;

/// The id of a listed version. An object of a bucket without versioning is its `null` version.
pub(super) fn id_of(entry: &Entry) -> &str {
    entry.version.as_deref().unwrap_or(NULL)
}

/// The original that an object still depends on.
pub(super) fn original(record: &ObjectRecord) -> Option<&RemoteCopy> {
    let mut originals = record.residency().in_state(CopyState::Source);
    originals
        .next()
        .filter(|_| record.kind == VersionKind::Object)
}

/// Whether a lock protects data that the cluster has.
pub(super) fn is_retained(record: &ObjectRecord, now_ms: u64) -> bool {
    let lock = &record.attributes.lock;
    let is_locked = lock.legal_hold || lock.retain_until.is_some_and(|(end, _)| end > now_ms);
    is_locked && (record.is_local() || record.residency().class.is_some())
}

/// Whether a record with the entry's id is that version, and can still reach its data.
fn is_same(entry: &Entry, record: &ObjectRecord) -> bool {
    let name = entry.version.as_deref().unwrap_or_default();
    entry.marker == (record.kind == VersionKind::DeleteMarker)
        && (entry.marker || (entry.len, &entry.etag) == (record.len, &record.etag))
        && (id_of(entry) != NULL || entry.modified_ms == record.modified_ms)
        && (record.is_local() || original(record).is_none_or(|copy| copy.name == name))
}

/// What a pass knows about a key from the listings alone.
pub(super) struct Difference {
    pub(super) key: String,
    /// The source's versions from the oldest, each with its record if it was imported.
    pub(super) versions: Vec<(Entry, Option<ObjectRecord>)>,
    /// The number of older ones, which are not listed.
    pub(super) excess: u64,
    /// Records whose id the source lists for something else, as after an overwrite.
    pub(super) replaced: Vec<ObjectRecord>,
    /// Records whose id the source does not list, from the oldest.
    pub(super) gone: Vec<ObjectRecord>,
    /// The number of records that would be in those two, but are locked.
    pub(super) retained: u64,
    /// The number of all records.
    pub(super) held: u64,
    /// Whether any record is not from a pass.
    pub(super) is_foreign: bool,
}

impl Difference {
    /// `keeps_versions` tells whether a new record leaves the earlier ones in place.
    pub(super) fn of((source, records): Pair, keeps_versions: bool, now_ms: u64) -> Self {
        let versions = source.versions.into_iter().rev();
        let mut all = Self {
            key: source.key,
            versions: versions.map(|entry| (entry, None)).collect(),
            excess: source.excess,
            replaced: Vec::new(),
            gone: Vec::new(),
            retained: 0,
            held: records.len() as u64,
            is_foreign: false,
        };
        let ids = all.versions.iter().map(|(it, _)| id_of(it).to_owned());
        let positions: BTreeMap<String, usize> = ids.zip(0..).collect();
        for record in records.into_iter().rev() {
            let Some(id) = record.extensions().imported() else {
                all.is_foreign = true;
                continue;
            };
            match positions.get(id).map(|at| &mut all.versions[*at]) {
                Some((entry, known @ None)) if is_same(entry, &record) => *known = Some(record),
                _ if is_retained(&record, now_ms) => all.retained += 1,
                Some(_) if keeps_versions => all.replaced.push(record),
                Some(_) => {}
                None => all.gone.push(record),
            }
        }
        all
    }

    /// Whether following the source may delete a record.
    pub(super) fn removes(&self) -> bool {
        let records = self.versions.iter().map(|(_, record)| record.as_ref());
        let mut above = records.clone().skip(in_order(records));
        !self.gone.is_empty() || !self.replaced.is_empty() || above.any(|record| record.is_some())
    }

    /// The number of entries and records in memory.
    pub(super) fn weight(&self) -> usize {
        self.versions.len() + self.held as usize
    }
}

/// The number of versions, from the oldest, that are imported and in order. A version can only be
/// added as the newest, so all after those are imported anew.
pub(super) fn in_order<'a>(records: impl Iterator<Item = Option<&'a ObjectRecord>>) -> usize {
    let mut previous = None;
    let stamps = records.map_while(|record| Some(record?.stamp));
    stamps
        .take_while(|stamp| previous.replace(*stamp) < Some(*stamp))
        .count()
}

//! The rows of one key, as read and modified by a command.

use std::collections::BTreeMap;

use bytes::Bytes;
use enfilade_placement::{BucketId, Stamp, VolumeId};

use crate::api::command::{GroupTime, Refusal, Versioning};
use crate::api::extension::Extensions;
use crate::api::journal::Location;
use crate::api::key::RowPrefix;
use crate::api::query::Usage;
use crate::api::record::{Blob, ObjectRecord, Place, VersionKind};
use crate::api::residency::RemoteId;
use crate::api::work::{RemoteUsage, VersionSummary};
use crate::bugs::Bug;
use crate::partition::copies;
use crate::partition::keys::{self, Kind, Side};
use crate::partition::part::PartRow;
use crate::partition::state::{self, CondemnedBlob, Garbage, Owner, RetainedVersion, Settings};
use crate::partition::{READS_MAX_MS, content, outbox};
use crate::rows::{Rows, RowsError, Table, Txn};
use crate::typed;

/// The rows of one key.
pub(super) struct KeyRows<'t, 'a> {
    /// The command's transaction.
    pub(super) txn: &'t mut Txn<'a>,
    /// The partition's side rows.
    pub(super) side: Side,
    /// The prefix of all rows of the key.
    pub(super) row: RowPrefix,
    /// The settings of its bucket.
    pub(super) settings: Settings,
    /// Partition time.
    pub(super) now: GroupTime,
    /// The change in the bucket's usage; written by [`KeyRows::count`].
    pub(super) usage: Usage,
    /// The change in the usage of remotes; also written by [`KeyRows::count`].
    pub(super) remotes: BTreeMap<RemoteId, RemoteUsage>,
    /// The version that the operation wrote, amended or deleted, for its messages.
    pub(super) subject: Option<VersionSummary>,
    /// Whether the blobs that it releases have a verified copy on a tier.
    pub(super) is_migration: bool,
}

impl<'t, 'a> KeyRows<'t, 'a> {
    /// Starts an operation on a key.
    pub(super) fn new(
        txn: &'t mut Txn<'a>,
        side: Side,
        row: RowPrefix,
        settings: Settings,
        now: GroupTime,
    ) -> Self {
        Self {
            txn,
            side,
            row,
            settings,
            now,
            usage: Usage::default(),
            remotes: BTreeMap::new(),
            subject: None,
            is_migration: false,
        }
    }

    /// Adds the accumulated changes to the usage of the bucket and remotes. Call once, at the end.
    pub(super) fn count(self, bucket: BucketId) -> Result<(), RowsError> {
        for (remote, change) in self.remotes {
            if change != RemoteUsage::default() {
                outbox::count_remote(self.txn, self.side, remote, change)?;
            }
        }
        if self.usage == Usage::default() {
            return Ok(());
        }
        let key = self.side.bucket(Kind::Usage, bucket);
        let mut usage: Usage = typed::load(self.txn, Table::Side, &key)?.unwrap_or_default();
        usage += self.usage;
        if usage == Usage::default() {
            self.txn.delete(Table::Side, key);
        } else {
            typed::store(self.txn, Table::Side, key, &usage);
        }
        Ok(())
    }

    /// The current version, when it is an object.
    pub(super) fn latest(&self) -> Result<Option<ObjectRecord>, RowsError> {
        typed::load(self.txn, Table::Latest, &keys::latest(&self.row))
    }

    /// A version other than that in `Latest`.
    pub(super) fn older(&self, stamp: Stamp) -> Result<Option<ObjectRecord>, RowsError> {
        typed::load(self.txn, Table::Versions, &keys::version(&self.row, stamp))
    }

    /// The `null` version, if it is in `Versions`. A bucket that was never versioned has none
    /// there.
    pub(super) fn older_null(&self) -> Result<Option<ObjectRecord>, RowsError> {
        if self.settings.versioning == Versioning::Off {
            return Ok(None);
        }
        older_null(self.txn, &self.row)
    }

    /// Records that the operation wrote or amended this version.
    pub(super) fn wrote(&mut self, record: &ObjectRecord) {
        self.subject = Some(summary(record, false));
    }

    /// Records that the operation deleted this version permanently.
    pub(super) fn deleted(&mut self, record: &ObjectRecord) {
        self.subject = Some(summary(record, true));
    }

    /// Replaces a version's row, in `Latest` or in `Versions`, with no further effect.
    pub(super) fn replace(&mut self, old: &ObjectRecord, new: &ObjectRecord, in_latest: bool) {
        self.tally(old, in_latest, -1);
        match in_latest {
            true => self.put_latest(new),
            false => self.put_older(new),
        }
    }

    /// Changes a version. Every change goes through here, so that the journal gets every move
    /// (PROTOCOLS 9). Releases the copies that `new` no longer lists, and queues the manifests that
    /// it makes stale.
    pub(super) fn rewrite(
        &mut self,
        old: &ObjectRecord,
        new: &ObjectRecord,
        in_latest: bool,
    ) -> Result<(), RowsError> {
        self.replace(old, new, in_latest);
        if new.kind == VersionKind::Object && Location::differs(old, new) {
            self.record_move(new)?;
        }
        let kept = &new.residency().copies;
        for copy in &old.residency().copies {
            if !kept.iter().any(|other| other.is_same(copy)) {
                self.release_copy(copy)?;
            }
        }
        let described_alike = old.attributes == new.attributes
            && old.extensions().same_description(new.extensions())
            && old.modified_ms == new.modified_ms;
        if !described_alike {
            self.outdate_manifests(new)?;
        }
        Ok(())
    }

    /// Writes a delete marker, or a version other than the current object.
    pub(super) fn put_older(&mut self, record: &ObjectRecord) {
        self.tally(record, false, 1);
        if record.null_version {
            typed::store(self.txn, Table::Nulls, keys::null(&self.row), &record.stamp);
        }
        let key = keys::version(&self.row, record.stamp);
        typed::store(self.txn, Table::Versions, key, record);
    }

    /// Removes a row from `Versions`, keeping the version's content.
    fn take_older(&mut self, record: &ObjectRecord) {
        self.tally(record, false, -1);
        if record.null_version {
            self.txn.delete(Table::Nulls, keys::null(&self.row));
        }
        let key = keys::version(&self.row, record.stamp);
        self.txn.delete(Table::Versions, key);
    }

    /// Counts a version as added (1) or removed (-1).
    fn tally(&mut self, record: &ObjectRecord, current: bool, times: i64) {
        copies::tally(&mut self.remotes, record, times);
        self.usage += version_usage(record, current, times);
    }

    /// Counts an upload as opened (1) or removed (-1). A staging upload holds a second copy of a
    /// version that is already counted, so neither it nor its parts count.
    pub(super) fn tally_upload(&mut self, upload: &Extensions, times: i64) {
        if !upload.is_staging() {
            self.usage.uploads += times;
        }
    }

    /// Counts a part as added (1) or removed (-1).
    pub(super) fn tally_part(&mut self, part: &PartRow, upload: &Extensions, times: i64) {
        if upload.is_staging() {
            return;
        }
        self.usage.parts += times;
        self.usage.part_bytes += signed(part.client_len(upload)) * times;
    }

    /// The next stamp.
    pub(super) fn next_stamp(&mut self) -> Result<Stamp, RowsError> {
        state::count(self.txn, self.side, Kind::Stamp).map(Stamp::new)
    }

    /// Makes the current object a noncurrent version.
    pub(super) fn shelve(&mut self, latest: &ObjectRecord) -> Result<(), RowsError> {
        self.tally(latest, true, -1);
        self.txn.delete(Table::Latest, keys::latest(&self.row));
        self.put_older(latest);
        self.outdate_manifests(latest)
    }

    /// Writes the current version.
    pub(super) fn put_latest(&mut self, record: &ObjectRecord) {
        self.tally(record, true, 1);
        typed::store(self.txn, Table::Latest, keys::latest(&self.row), record);
    }

    /// Removes the current version, its content and its remote copies.
    pub(super) fn remove_latest(&mut self, record: &ObjectRecord) -> Result<(), RowsError> {
        self.tally(record, true, -1);
        self.txn.delete(Table::Latest, keys::latest(&self.row));
        self.release_copies(record)?;
        self.remove_content(record)
    }

    /// Removes an older version or a marker, its content and its remote copies.
    pub(super) fn remove_older(&mut self, record: &ObjectRecord) -> Result<(), RowsError> {
        self.take_older(record);
        self.release_copies(record)?;
        self.remove_content(record)
    }

    /// Whether a version is newer than all that are in `Versions`, or is the newest of them.
    pub(super) fn is_newest(&self, stamp: Stamp) -> Result<bool, RowsError> {
        let (first, _) = keys::all_of(&self.row);
        let newer = (first, Some(keys::version(&self.row, stamp)));
        typed::is_empty(self.txn, Table::Versions, &newer)
    }

    /// Makes the newest remaining version current if it is an object. No version may be current or
    /// newer than the just-deleted `gone`. Seeking from `gone` avoids rescanning the newer rows
    /// deleted earlier.
    pub(super) fn promote(&mut self, gone: Stamp) -> Result<(), RowsError> {
        let (_, end) = keys::all_of(&self.row);
        let span = (keys::version(&self.row, gone), end);
        let newest = typed::collect::<ObjectRecord>(self.txn, Table::Versions, &span, 1)?.pop();
        if let Some((_, record)) = newest
            && record.kind == VersionKind::Object
        {
            self.take_older(&record);
            self.put_latest(&record);
            self.outdate_manifests(&record)?;
        }
        Ok(())
    }

    /// Releases all local blobs of a version.
    pub(super) fn remove_content(&mut self, record: &ObjectRecord) -> Result<(), RowsError> {
        let blobs = content::all(self.txn, &self.row, record)?;
        self.end_generation(record, &blobs)
    }

    /// Ends the generation of a version's content, and releases some of its blobs. Rows that
    /// in-flight reads may still request are retained for a while: content rows, and inline data
    /// that is not returned with the record.
    pub(super) fn end_generation(
        &mut self,
        record: &ObjectRecord,
        released: &[Blob],
    ) -> Result<(), RowsError> {
        let (several, mut inline) = (record.content.blob_count() > 1, Vec::new());
        for blob in released {
            match blob.place {
                Place::Inline if several => inline.push(blob.id),
                _ => self.release(blob)?,
            }
        }
        if inline.is_empty() && record.content.in_record().is_some() {
            return Ok(());
        }
        let until = GroupTime(self.now.0.saturating_add(READS_MAX_MS));
        let key = self.side.remains(&self.row, record.content_stamp());
        state::store_until(
            self.txn,
            self.side,
            key,
            until,
            &RetainedVersion { until, inline },
        )
    }

    /// Refuses a new reference to a blob that is condemned or already referenced (PROTOCOLS 19).
    pub(super) fn refuses(&self, blob: &Blob) -> Result<Option<Refusal>, RowsError> {
        let key = keys::blob(&self.row, blob.id);
        let refusal = match blob.place {
            Place::Inline => self
                .txn
                .get(Table::Inline, &key)?
                .map(|_| Refusal::BlobReferenced),
            Place::Striped { .. } => {
                let condemned = self.side.condemned(&self.row, blob.id);
                if typed::load::<CondemnedBlob>(self.txn, Table::Side, &condemned)?.is_some()
                    && !Bug::CommitOfCondemned.is_on()
                {
                    return Ok(Some(Refusal::BlobCondemned));
                }
                self.txn
                    .get(Table::Blobs, &key)?
                    .map(|_| Refusal::BlobReferenced)
            }
        };
        Ok(refusal)
    }

    /// Adds a reference to a blob. `inline` is its data if the blob is inline.
    pub(super) fn reference(&mut self, blob: &Blob, inline: &Bytes, owner: Owner) {
        let key = keys::blob(&self.row, blob.id);
        match blob.place {
            Place::Inline => self.txn.put(Table::Inline, key, inline.to_vec()),
            Place::Striped { .. } => typed::store(self.txn, Table::Blobs, key, &owner),
        }
    }

    /// Transfers a blob's reference from a part to a record.
    pub(super) fn hand_over(&mut self, blob: &Blob, owner: Owner) {
        if matches!(blob.place, Place::Striped { .. }) {
            typed::store(
                self.txn,
                Table::Blobs,
                keys::blob(&self.row, blob.id),
                &owner,
            );
        }
    }

    /// Releases a blob. Inline data is deleted immediately; fragments go to the garbage queue.
    pub(super) fn release(&mut self, blob: &Blob) -> Result<(), RowsError> {
        let key = keys::blob(&self.row, blob.id);
        let Place::Striped {
            profile, extents, ..
        } = &blob.place
        else {
            self.txn.delete(Table::Inline, key);
            return Ok(());
        };
        self.txn.delete(Table::Blobs, key);
        let mut volumes: Vec<VolumeId> = extents.iter().map(|extent| extent.volume).collect();
        volumes.sort_unstable();
        volumes.dedup();
        let mark = if self.is_migration {
            Garbage::MIGRATED
        } else {
            0
        };
        let garbage = Garbage {
            blob: blob.id,
            since: self.now,
            pending: all_members(profile.width()) | mark,
            row: self.row.clone(),
        };
        for volume in volumes {
            let sequence = state::count(self.txn, self.side, Kind::Sequence)?;
            let key = self.side.garbage(volume, sequence);
            typed::store(self.txn, Table::Side, key, &garbage);
        }
        Ok(())
    }
}

/// The `null` version of a key, when it is in `Versions`.
pub(super) fn older_null(
    rows: &dyn Rows,
    row: &RowPrefix,
) -> Result<Option<ObjectRecord>, RowsError> {
    let key = keys::null(row);
    let Some(stamp) = typed::load(rows, Table::Nulls, &key)? else {
        return Ok(None);
    };
    let record = typed::load(rows, Table::Versions, &keys::version(row, stamp))?;
    record
        .map(Some)
        .ok_or_else(|| typed::broken(Table::Nulls, &key, "the version does not exist"))
}

pub(super) fn summary(record: &ObjectRecord, removed: bool) -> VersionSummary {
    VersionSummary {
        stamp: record.stamp,
        null_version: record.null_version,
        kind: record.kind,
        len: record.len,
        etag: record.etag.clone(),
        removed,
    }
}

/// Saturates, but real lengths are far below the limit.
pub(super) fn signed(len: u64) -> i64 {
    i64::try_from(len).unwrap_or(i64::MAX)
}

/// A mask with one bit for each of `width` members.
const fn all_members(width: usize) -> u128 {
    if width >= 128 {
        u128::MAX
    } else {
        (1 << width) - 1
    }
}

/// The change in usage when a version is added (1) or removed (-1).
pub(super) fn version_usage(record: &ObjectRecord, current: bool, times: i64) -> Usage {
    let mut usage = Usage::default();
    let bytes = signed(record.len) * times;
    if record.kind == VersionKind::DeleteMarker {
        usage.markers = times;
    } else if current {
        usage.objects = times;
        usage.bytes = bytes;
    } else {
        usage.older = times;
        usage.older_bytes = bytes;
    }
    usage
}

//! Invariants of a partition's rows after every command, for tests and simulations.

use std::collections::{BTreeMap, BTreeSet};

use enfilade_placement::{BlobId, BucketId, Epoch, PartitionId, Stamp};

use crate::api::command::{GroupTime, Versioning};
use crate::api::key::RowPrefix;
use crate::api::query::Usage;
use crate::api::record::{Blob, CONTENT_IN_RECORD_MAX, ObjectRecord, Place, VersionKind};
use crate::api::residency::{COPIES_MAX, CopyState, Restore};
use crate::partition::apply::ack_garbage::bit;
use crate::partition::copies::{self, RemoteCounts};
use crate::partition::journal::Replayed;
use crate::partition::keys::{self, Kind, Side};
use crate::partition::part::PartRow;
use crate::partition::state::{
    self, CompletedUpload, CondemnedBlob, Garbage, Owner, Range, RetainedVersion, Settings,
    StoredResult,
};
use crate::partition::upload::UploadRow;
use crate::partition::{outbox, read};
use crate::rows::{Rows, RowsError, Table};
use crate::typed;

/// Returns the violated invariants; empty unless there is a bug.
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn check(rows: &dyn Rows, group: PartitionId) -> Result<Vec<String>, RowsError> {
    let side = Side::new(group);
    let Some(range) = state::range(rows, side)? else {
        return Ok(Vec::new());
    };
    let mut check = Check::new(rows, side, range)?;
    check.versions()?;
    check.uploads()?;
    check.references()?;
    check.garbage()?;
    check.expiry()?;
    check.settings()?;
    check.usage()?;
    Ok(check.wrong)
}

/// Checks that counters, time and epoch do not decrease between two states.
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn check_progress(
    before: &dyn Rows,
    after: &dyn Rows,
    group: PartitionId,
) -> Result<Vec<String>, RowsError> {
    let numbers = |rows: &dyn Rows| -> Result<[u64; 4], RowsError> {
        let side = Side::new(group);
        Ok([
            state::counter(rows, side, Kind::Stamp)?,
            state::counter(rows, side, Kind::Sequence)?,
            state::clock(rows, side)?.now.0,
            state::range(rows, side)?.map_or(0, |range| range.epoch.get()),
        ])
    };
    let (before, after) = (numbers(before)?, numbers(after)?);
    let back = before
        .iter()
        .zip(after)
        .any(|(before, after)| after < *before);
    let text = format!("stamp, sequence, time, epoch went from {before:?} back to {after:?}");
    Ok(back.then_some(text).into_iter().collect())
}

/// Bucket usage over the partitions of a split, from the counters and from a full scan. The two
/// must be equal.
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn sums(
    rows: &dyn Rows,
    groups: &[PartitionId],
) -> Result<[BTreeMap<BucketId, Usage>; 2], RowsError> {
    let [mut counted, mut truth] = [BTreeMap::new(), BTreeMap::new()];
    for group in groups {
        for (bucket, usage) in read::usages(rows, *group)? {
            *counted.entry(bucket).or_insert_with(Usage::default) += usage;
        }
        let side = Side::new(*group);
        let Some(range) = state::range(rows, side)? else {
            continue;
        };
        let mut check = Check::new(rows, side, range)?;
        check.versions()?;
        check.uploads()?;
        for (bucket, usage) in check.usages {
            *truth.entry(bucket).or_insert_with(Usage::default) += usage;
        }
    }
    let some = |usage: &mut Usage| *usage != Usage::default();
    counted.retain(|_, usage| some(usage));
    truth.retain(|_, usage| some(usage));
    Ok([counted, truth])
}

/// A partition's share of the counters of remotes, and a recount of its versions. Their sums over
/// all partitions must be equal.
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn remote_sums(rows: &dyn Rows, group: PartitionId) -> Result<[RemoteCounts; 2], RowsError> {
    let (side, mut truth) = (Side::new(group), RemoteCounts::new());
    if let Some(range) = state::range(rows, side)? {
        let check = Check::new(rows, side, range)?;
        for table in [Table::Latest, Table::Versions] {
            for (_, record) in check.all(table)? {
                copies::tally(&mut truth, &record, 1);
            }
        }
    }
    Ok([outbox::remotes(rows, side)?.into_iter().collect(), truth])
}

struct Check<'r> {
    rows: &'r dyn Rows,
    side: Side,
    range: Range,
    stamp: u64,
    /// The owner of each striped blob, by row key in `Blobs`.
    references: BTreeMap<Vec<u8>, (BlobId, Owner)>,
    /// Expected row keys in `Inline`.
    inline: BTreeSet<Vec<u8>>,
    /// The `Content` key prefixes of existing versions.
    contents: BTreeSet<Vec<u8>>,
    /// Bucket usage computed by a full scan.
    usages: BTreeMap<BucketId, Usage>,
    /// Expected row keys in `Nulls`, with their stamps.
    nulls: BTreeSet<(Vec<u8>, Stamp)>,
    wrong: Vec<String>,
}

impl<'r> Check<'r> {
    fn new(rows: &'r dyn Rows, side: Side, range: Range) -> Result<Self, RowsError> {
        Ok(Self {
            rows,
            side,
            range,
            stamp: state::counter(rows, side, Kind::Stamp)?,
            references: BTreeMap::new(),
            inline: BTreeSet::new(),
            contents: BTreeSet::new(),
            usages: BTreeMap::new(),
            nulls: BTreeSet::new(),
            wrong: Vec::new(),
        })
    }

    fn expect(&mut self, holds: bool, what: impl FnOnce() -> String) {
        if !holds {
            self.wrong.push(what());
        }
    }

    fn all<T: serde::de::DeserializeOwned>(
        &self,
        table: Table,
    ) -> Result<Vec<(Vec<u8>, T)>, RowsError> {
        let span = self.range.cut((Vec::new(), None));
        typed::collect(self.rows, table, &span, usize::MAX)
    }

    fn side<T: serde::de::DeserializeOwned>(
        &self,
        kind: Kind,
    ) -> Result<Vec<(Vec<u8>, T)>, RowsError> {
        typed::collect(self.rows, Table::Side, &self.side.all(kind), usize::MAX)
    }

    /// Object records, of all versions of all keys.
    fn versions(&mut self) -> Result<(), RowsError> {
        let mut by_key: BTreeMap<RowPrefix, Vec<(bool, ObjectRecord)>> = BTreeMap::new();
        for table in [Table::Latest, Table::Versions] {
            for (key, record) in self.all::<ObjectRecord>(table)? {
                let Some((at, _)) = RowPrefix::split_row(&key) else {
                    self.wrong
                        .push(format!("{table:?}: key {}", hex::encode(&key)));
                    continue;
                };
                let row = at.row_prefix();
                let latest = table == Table::Latest;
                let right = match latest {
                    true => keys::latest(&row),
                    false => keys::version(&row, record.stamp),
                };
                self.expect(right == key, || format!("{at}: wrong key in {table:?}"));
                by_key.entry(row).or_default().push((latest, record));
            }
        }
        for (row, mut versions) in by_key {
            versions.sort_by_key(|(_, record)| record.stamp);
            self.versions_of(&row, &versions)?;
        }
        Ok(())
    }

    /// The versions of one key, oldest first.
    fn versions_of(
        &mut self,
        row: &RowPrefix,
        versions: &[(bool, ObjectRecord)],
    ) -> Result<(), RowsError> {
        let bucket = RowPrefix::split_row(row.as_bytes()).map(|(at, _)| at.bucket);
        let settings = bucket.map(|id| self.side.bucket(Kind::Bucket, id));
        let settings = match settings {
            Some(key) => typed::load::<Settings>(self.rows, Table::Side, &key)?,
            None => None,
        };
        let nulls = versions.iter().filter(|(_, record)| record.null_version);
        let nulls = nulls.count();
        self.expect(nulls <= 1, || format!("{row:?}: {nulls} null versions"));
        let newest = versions.len() - 1;
        let off = settings.unwrap_or_default().versioning == Versioning::Off;
        self.expect(!off || newest == 0, || format!("{row:?}: keeps versions"));
        for (index, (latest, record)) in versions.iter().enumerate() {
            self.tally(bucket, *latest, record);
            if record.null_version && !latest {
                self.nulls.insert((keys::null(row), record.stamp));
            }
            let current = index == newest && record.kind == VersionKind::Object;
            self.expect(*latest == current, || {
                format!("{row:?}: {} is in the wrong table", record.stamp)
            });
            let stamp = record.stamp.get();
            let given = stamp > 0 && stamp <= self.stamp;
            self.expect(given, || {
                format!("{row:?}: stamp {stamp} was never allocated")
            });
            self.content(row, record)?;
        }
        Ok(())
    }

    fn tally(&mut self, bucket: Option<BucketId>, current: bool, record: &ObjectRecord) {
        let usage = self.usages.entry(bucket.unwrap_or_default()).or_default();
        let bytes = i64::try_from(record.len).unwrap_or(i64::MAX);
        *usage += match (record.kind, current) {
            (VersionKind::DeleteMarker, _) => Usage {
                markers: 1,
                ..Usage::default()
            },
            (VersionKind::Object, true) => Usage {
                objects: 1,
                bytes,
                ..Usage::default()
            },
            (VersionKind::Object, false) => Usage {
                older: 1,
                older_bytes: bytes,
                ..Usage::default()
            },
        };
    }

    /// Usage counters are exact, and the index of `null` versions is correct.
    fn usage(&mut self) -> Result<(), RowsError> {
        let counted: BTreeMap<_, _> = read::usages(self.rows, self.side.group())?
            .into_iter()
            .collect();
        // Counters stay with the parent, so after a split only sums over partitions match.
        let right = counted == self.usages || self.range.epoch > Epoch::FIRST;
        let usages = self.usages.clone();
        self.expect(right, || format!("usage {counted:?}, actual {usages:?}"));
        let nulls: BTreeSet<_> = self.all::<Stamp>(Table::Nulls)?.into_iter().collect();
        let right = nulls == self.nulls;
        self.expect(right, || {
            "the null version index does not match the versions".to_owned()
        });
        Ok(())
    }

    /// The blobs of one version.
    fn content(&mut self, row: &RowPrefix, record: &ObjectRecord) -> Result<(), RowsError> {
        let stamp = record.stamp;
        self.residency(row, record);
        // The rows of a migrated version's former content may be retained, like a deleted one's.
        if !record.is_local() || record.content.in_record() == Some(&[]) {
            return Ok(());
        }
        let span = keys::all_content(row, record.content_stamp());
        self.contents.insert(span.0.clone());
        let chunks = typed::collect::<Vec<Blob>>(self.rows, Table::Content, &span, usize::MAX)?;
        let (mut offset, mut len, mut count) = (0u64, 0u64, 0usize);
        let in_record = match record.content.in_record() {
            Some(blobs) => vec![(keys::content(row, stamp, 0), blobs.to_vec())],
            None => Vec::new(),
        };
        let is_rows = in_record.is_empty();
        self.expect(is_rows || chunks.is_empty(), || {
            format!("{row:?}: {stamp} has content rows that it does not need")
        });
        for (key, blobs) in in_record.into_iter().chain(chunks) {
            let at = keys::content_offset(&key);
            self.expect(at == Some(offset), || {
                format!("{row:?}: {stamp} has a gap at {offset}")
            });
            let weight: usize = blobs.iter().map(Blob::weight).sum();
            let bounded = weight <= CONTENT_IN_RECORD_MAX || (is_rows && blobs.len() == 1);
            self.expect(bounded, || {
                format!("{row:?}: {stamp} has an oversized content row")
            });
            for blob in blobs {
                self.reference(row, &blob, Owner::Record { stamp, offset });
                offset += blob.len;
                len += record.extensions().decrypted_len(blob.len);
                count += 1;
            }
        }
        // Recalled and relocated blobs need not end where the parts do.
        let right = match (
            record.residency().generation,
            record.extensions().compressed(),
        ) {
            (None, None) => len == record.len,
            _ => offset == record.stored_len() && record.has_valid_compression(),
        };
        self.expect(right, || {
            format!("{row:?}: {stamp} has {len} bytes, not {}", record.len)
        });
        self.expect(record.content.blob_count() == count, || {
            format!("{row:?}: {stamp} has {count} blobs")
        });
        Ok(())
    }

    /// A version's data exists somewhere, and its residency is consistent.
    fn residency(&mut self, row: &RowPrefix, record: &ObjectRecord) {
        let (stamp, residency, local) = (record.stamp, record.residency(), record.is_local());
        let (revision, extensions) = (record.revision(), record.extensions().clone());
        let canonical = record.content.clone();
        let canonical = canonical.resident(revision, extensions, residency.clone());
        let copies = || residency.copies.iter();
        let readable = match local {
            true => record.content.blob_count() > 0 || record.stored_len() == 0,
            false => copies().any(|copy| copy.state != CopyState::Pending),
        };
        let on_class = |class| copies().any(|one| one.remote == class && one.state.is_confirmed());
        let restored = matches!(residency.restore, Some(Restore::Until(_)));
        let generation = residency.generation.map(Stamp::get);
        let parts: u64 = record.parts.iter().sum();
        let rules = [
            (
                canonical == record.content,
                "has nested or needless extensions",
            ),
            (
                record.parts.is_empty() || parts == record.len,
                "has parts of another length",
            ),
            (readable, "has no data"),
            (residency.copies.len() <= COPIES_MAX, "has too many copies"),
            (
                residency.class.is_none_or(on_class),
                "has no copy in its class",
            ),
            (
                !restored || (local && residency.class.is_some()),
                "has a false restore",
            ),
            (
                generation.is_none_or(|one| local && one <= self.stamp),
                "has a false generation",
            ),
        ];
        for (holds, text) in rules {
            self.expect(holds, || format!("{row:?}: {stamp} {text}"));
        }
    }

    fn reference(&mut self, row: &RowPrefix, blob: &Blob, owner: Owner) {
        let key = keys::blob(row, blob.id);
        let first = match blob.place {
            Place::Inline => self.inline.insert(key),
            Place::Striped { .. } => self.references.insert(key, (blob.id, owner)).is_none(),
        };
        self.expect(first, || {
            format!("{row:?}: {:?} is referenced twice", blob.id)
        });
    }

    fn uploads(&mut self) -> Result<(), RowsError> {
        let mut open = BTreeMap::new();
        let span = self.range.cut((Vec::new(), None));
        for (key, row) in UploadRow::collect(self.rows, &span, usize::MAX)? {
            let (upload, extensions) = (row.record, row.extensions);
            let row = RowPrefix::split_row(&key).map(|(at, _)| at.row_prefix());
            let right = row.as_ref().map(|row| keys::upload(row, upload.id));
            self.expect(right.as_ref() == Some(&key), || {
                format!("{:?}: wrong key", upload.id)
            });
            if let Some(row) = &row {
                let completed = self.side.completed(row, upload.id);
                let completed = self.rows.get(Table::Side, &completed)?.is_some();
                self.expect(!completed, || {
                    format!("{:?}: open and completed", upload.id)
                });
            }
            let bucket = RowPrefix::split_row(&key).map(|(at, _)| at.bucket);
            let bucket = bucket.unwrap_or_default();
            if !extensions.is_staging() {
                self.usages.entry(bucket).or_default().uploads += 1;
            }
            open.insert(key, extensions);
        }
        let span = self.range.cut((Vec::new(), None));
        for (key, row) in PartRow::collect(self.rows, &span, usize::MAX)? {
            let part = &row.record;
            let (of, number) = key.split_at(key.len().saturating_sub(2));
            self.expect(open.contains_key(of), || {
                format!("part {}: no upload", part.number)
            });
            let named = number == part.number.to_be_bytes();
            self.expect(named, || format!("part {}: wrong key", part.number));
            if let Some((at, rest)) = RowPrefix::split_row(of)
                && let Ok(upload) = rest.try_into()
            {
                let upload = enfilade_placement::UploadId::from_bytes(upload);
                let number = part.number;
                if let Some(extensions) = open.get(of).filter(|one| !one.is_staging()) {
                    let usage = self.usages.entry(at.bucket).or_default();
                    usage.parts += 1;
                    let len = row.client_len(extensions);
                    usage.part_bytes += i64::try_from(len).unwrap_or(i64::MAX);
                }
                self.reference(&at.row_prefix(), &part.blob, Owner::Part { upload, number });
            }
        }
        Ok(())
    }

    /// Every blob in a record or part has exactly its reference, and every reference its blob.
    fn references(&mut self) -> Result<(), RowsError> {
        let mut left = self.references.clone();
        for (key, owner) in self.all::<Owner>(Table::Blobs)? {
            let named = left.remove(&key).is_some_and(|(_, by)| by == owner);
            self.expect(named, || {
                format!("blob {}: owner does not reference it", hex::encode(&key))
            });
        }
        self.expect(left.is_empty(), || {
            format!("blobs without reference: {left:?}")
        });
        let span = self.range.cut((Vec::new(), None));
        let inline = typed::keys(self.rows, Table::Inline, &span, usize::MAX)?;
        let kept = self.remains()?;
        let inline = inline.into_iter().filter(|key| !kept.contains(key));
        let inline: BTreeSet<Vec<u8>> = inline.collect();
        let same = inline == self.inline;
        self.expect(same, || {
            "inline rows do not match the inline blobs".to_owned()
        });
        Ok(())
    }

    /// Only existing or recently deleted versions have rows in `Content`. Returns the `Inline` keys
    /// retained for the latter.
    fn remains(&mut self) -> Result<BTreeSet<Vec<u8>>, RowsError> {
        let (mut inline, mut gone) = (BTreeSet::new(), BTreeSet::new());
        for (key, remains) in self.side::<RetainedVersion>(Kind::Remains)? {
            let Some((row, stamp)) = Side::remains_of(&key) else {
                continue;
            };
            let begin = keys::all_content(&row, stamp).0;
            let there = self.contents.contains(&begin);
            self.expect(!there, || format!("{row:?}: {stamp} is live and deleted"));
            gone.insert(begin);
            inline.extend(remains.inline.iter().map(|blob| keys::blob(&row, *blob)));
        }
        for (key, _) in self.all::<Vec<Blob>>(Table::Content)? {
            let begin = key.get(..key.len().saturating_sub(8)).unwrap_or_default();
            let known = self.contents.contains(begin) || gone.contains(begin);
            self.expect(known, || {
                format!("orphaned content row: {}", hex::encode(&key))
            });
        }
        Ok(inline)
    }

    fn garbage(&mut self) -> Result<(), RowsError> {
        let last = state::counter(self.rows, self.side, Kind::Sequence)?;
        let now = state::clock(self.rows, self.side)?.now;
        let alive: BTreeSet<BlobId> = self.references.values().map(|(blob, _)| *blob).collect();
        let entries = self.side::<Garbage>(Kind::Garbage)?;
        for (key, garbage) in &entries {
            let blob = garbage.blob;
            let dead = !alive.contains(&blob);
            self.expect(dead, || format!("{blob:?} is garbage and referenced"));
            let sound = Side::garbage_id(key).is_some_and(|(_, number)| number <= last);
            let sound = sound && !garbage.is_dropped() && garbage.since <= now;
            self.expect(sound, || {
                format!("garbage {blob:?}: {garbage:?}, numbers to {last}")
            });
        }
        for (key, floor) in self.side::<u64>(Kind::Floor)? {
            let Some((volume, member)) = key.get(5..13).zip(key.last()) else {
                continue;
            };
            for (entry, garbage) in &entries {
                let passed = entry.get(5..13) == Some(volume)
                    && Side::garbage_id(entry).is_some_and(|(_, number)| number <= floor)
                    && garbage.pending & bit(*member) != 0;
                self.expect(!passed, || {
                    format!("floor {floor} of {member} hides {garbage:?}")
                });
            }
        }
        Ok(())
    }

    /// Expiring rows and expiry entries correspond one to one.
    fn expiry(&mut self) -> Result<(), RowsError> {
        let mut left: BTreeSet<Vec<u8>> = BTreeSet::new();
        let mut until = |key: &[u8], until: GroupTime| left.insert(self.side.expiry(until, key));
        for kind in [Kind::Result, Kind::ShortResult] {
            for (key, result) in self.side::<StoredResult>(kind)? {
                until(&key, result.until);
            }
        }
        for (key, completed) in self.side::<CompletedUpload>(Kind::Completed)? {
            until(&key, completed.until);
        }
        for (key, remains) in self.side::<RetainedVersion>(Kind::Remains)? {
            until(&key, remains.until);
        }
        for (key, replayed) in self.side::<Replayed>(Kind::Replayed)? {
            until(&key, replayed.until);
        }
        let condemned = self.side::<CondemnedBlob>(Kind::Condemned)?;
        for (key, row) in &condemned {
            until(key, row.until);
        }
        for (key, _) in condemned {
            let blob = key.get(5..).unwrap_or_default();
            let referenced = self.references.contains_key(blob);
            self.expect(!referenced, || {
                format!("condemned and referenced: {blob:?}")
            });
        }
        let entries = typed::keys(
            self.rows,
            Table::Side,
            &self.side.all(Kind::Expiry),
            usize::MAX,
        )?;
        let expired = state::clock(self.rows, self.side)?.expired;
        for entry in entries {
            let known = left.remove(&entry);
            self.expect(known, || {
                format!("expiry without row: {}", hex::encode(&entry))
            });
            let reached = self
                .side
                .expiry_target(&entry)
                .is_some_and(|(at, _)| at >= expired);
            self.expect(reached, || {
                format!("expiry left behind: {}", hex::encode(&entry))
            });
        }
        self.expect(left.is_empty(), || {
            format!("{} rows never expire", left.len())
        });
        Ok(())
    }

    fn settings(&mut self) -> Result<(), RowsError> {
        for (key, settings) in self.side::<Settings>(Kind::Bucket)? {
            let right = key.len() == 13 && settings.revision > 0;
            self.expect(right, || {
                format!("settings {settings:?} of {}", hex::encode(&key))
            });
        }
        Ok(())
    }
}

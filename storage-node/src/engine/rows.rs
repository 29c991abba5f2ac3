//! The index schema, and how log records update it.
//!
//! | key | value |
//! |---|---|
//! | `s` log | [`ShardRow`]: indexed position and totals |
//! | `r` log, blob, first stripe | [`RunRow`]: fragments in one record; runs are disjoint |
//! | `m` log, blob | [`BlobRow`] |
//! | `b` log, blob, stripe | empty: marks the fragment as corrupt |
//! | `d` log, blob | empty: the blob was deleted without a log record |
//! | `v` shard | time of the last scrub, in milliseconds of drive service time |
//! | `p` | [`ScrubPlace`]: the scrub cursor |
//! | `c` | the drive's service time, in milliseconds |
//!
//! A log ([`LogId`]) is encoded as volume (u64), member (u8) and incarnation (u64). During
//! compaction a log and its successor have separate rows, and the file in place determines which
//! are valid. Key integers are big-endian, so that rows sort.

mod edit;
mod scrubs;
mod seen;
mod tally;
mod unlogged;

use enfilade_meta::api::encoding;
use enfilade_placement::{BlobId, Epoch, VolumeId};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use self::edit::Edit;
pub(crate) use self::scrubs::ScrubPlace;
pub(crate) use self::seen::BlobTracker;
use super::index::{Batch, Index, IndexError, Row};
use super::record::{Body, Record, Run};
use crate::api::Owner;

/// Identifies a shard on a drive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShardKey {
    /// The volume.
    pub volume: VolumeId,
    /// The member index.
    pub member: u8,
}

/// One incarnation of a shard's log. Compaction creates a new one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct LogId {
    pub(crate) key: ShardKey,
    pub(crate) incarnation: u64,
}

/// The indexed state of a shard's log.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct ShardRow {
    pub(crate) incarnation: u64,
    /// The rows reflect the log below this offset, all of which is synced.
    pub(crate) position: u64,
    /// The next record's sequence number.
    pub(crate) sequence: u64,
    pub(crate) epoch: Epoch,
    /// The highest epoch of a fence record.
    pub(crate) fence: Epoch,
    /// Bytes of live fragments and of deleted fragments.
    pub(crate) live: u64,
    pub(crate) dead: u64,
    /// Dead bytes returned to the file system.
    pub(crate) punched: u64,
    /// Bytes of headers and padding that compaction would remove.
    pub(crate) waste: u64,
    /// Number of unreadable synced regions and lost earlier logs, whose content is unknown.
    pub(crate) damaged: u32,
    /// Whether this is an unfinished compaction successor, whose disappearance is not a loss.
    pub(crate) successor: bool,
    /// Whether the log may have replaced a missing one, which is still unresolved.
    pub(crate) doubtful: bool,
}

/// Fragments of consecutive stripes, stored contiguously.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RunRow {
    /// Where the record begins.
    pub(crate) record: u64,
    /// Header bytes that become waste when this run is deleted.
    pub(crate) header_len: u32,
    /// Where the bytes of the first fragment begin.
    pub(crate) payload: u64,
    /// Number of the record's fragments that precede this run.
    pub(crate) skip: u32,
    /// Run-length encoded fragment lengths: (count, length).
    pub(crate) lens: Vec<(u32, u32)>,
}

/// A blob's metadata in a shard.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct BlobRow {
    pub(crate) owner: Option<Owner>,
    pub(crate) committed: bool,
    /// Arrival of its first record, in milliseconds of drive service time.
    pub(crate) seen_ms: u64,
}

/// A range of bytes of a log that is no longer needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FreedRange {
    pub(crate) offset: u64,
    pub(crate) len: u64,
}

impl ShardKey {
    /// The name of the shard's log.
    pub(crate) fn file(self) -> String {
        format!("shards/{}-{}.log", self.volume, self.member)
    }

    /// The file name of the log's compaction successor.
    pub(crate) fn successor(self) -> String {
        format!("{}{SUCCESSOR}", self.file())
    }

    /// Whether a base name is that of a compaction successor.
    pub(crate) fn is_successor(name: &str) -> bool {
        let log = name.strip_suffix(SUCCESSOR);
        log.and_then(Self::of_file).is_some()
    }

    /// Parses the base name of a log file.
    pub(crate) fn of_file(name: &str) -> Option<Self> {
        let (volume, member) = name.strip_suffix(".log")?.split_once('-')?;
        let key = Self {
            volume: volume.parse().ok()?,
            member: member.parse().ok()?,
        };
        key.file().ends_with(&format!("/{name}")).then_some(key)
    }

    /// The log of this shard with that incarnation.
    pub(crate) const fn log(self, incarnation: u64) -> LogId {
        LogId {
            key: self,
            incarnation,
        }
    }

    /// Returns the key prefix shared by all logs of the shard.
    fn rows(self, tag: u8) -> Vec<u8> {
        let mut key = Vec::with_capacity(40);
        key.push(tag);
        key.extend_from_slice(&self.volume.get().to_be_bytes());
        key.push(self.member);
        key
    }
}

impl LogId {
    fn row(self, tag: u8) -> Vec<u8> {
        let mut key = self.key.rows(tag);
        key.extend_from_slice(&self.incarnation.to_be_bytes());
        key
    }

    fn blob_row(self, tag: u8, blob: BlobId) -> Vec<u8> {
        let mut key = self.row(tag);
        key.extend_from_slice(&blob.to_bytes());
        key
    }

    fn stripe_row(self, tag: u8, blob: BlobId, stripe: u32) -> Vec<u8> {
        let mut key = self.blob_row(tag, blob);
        key.extend_from_slice(&stripe.to_be_bytes());
        key
    }
}

impl RunRow {
    /// Returns the number of fragments.
    pub(crate) fn count(&self) -> u32 {
        self.lens.iter().map(|(count, _)| count).sum()
    }

    /// Whether the run, starting at stripe `start`, extends to `stripe` or beyond.
    fn reaches(&self, start: u32, stripe: u32) -> bool {
        u64::from(start) + u64::from(self.count()) > u64::from(stripe)
    }

    /// Returns the total size of the fragments.
    pub(crate) fn bytes(&self) -> u64 {
        self.lens
            .iter()
            .map(|(count, len)| u64::from(*count) * u64::from(*len))
            .sum()
    }

    /// Returns the offset and length of the run's fragment at `index`.
    pub(crate) fn fragment(&self, index: u32) -> Option<(u64, u32)> {
        let (mut at, mut left) = (self.payload, index);
        for (count, len) in &self.lens {
            if left < *count {
                return Some((at + u64::from(left) * u64::from(*len), *len));
            }
            at += u64::from(*count) * u64::from(*len);
            left -= count;
        }
        None
    }

    /// Returns the sub-run of `count` fragments starting at `from`, or `None` if it is empty.
    fn part(&self, from: u32, count: u32) -> Option<Self> {
        let (payload, _) = self.fragment(from)?;
        let mut lens = Vec::new();
        let (mut pass, mut want) = (from, count);
        for (n, len) in &self.lens {
            let passed = pass.min(*n);
            pass -= passed;
            let taken = (n - passed).min(want);
            want -= taken;
            if taken > 0 {
                lens.push((taken, *len));
            }
        }
        (!lens.is_empty()).then(|| Self {
            payload,
            skip: self.skip + from,
            lens,
            ..self.clone()
        })
    }
}

/// Run-length encodes fragment lengths.
pub(crate) fn lens_of(lens: impl Iterator<Item = u32>) -> Vec<(u32, u32)> {
    let mut runs: Vec<(u32, u32)> = Vec::new();
    for len in lens {
        match runs.last_mut() {
            Some((count, last)) if *last == len => *count += 1,
            _ => runs.push((1, len)),
        }
    }
    runs
}

/// File name suffix of a compaction successor.
const SUCCESSOR: &str = ".new";

/// Positions of the blob and the stripe in a row key.
const BLOB: std::ops::Range<usize> = 18..34;
const STRIPE: std::ops::Range<usize> = 34..38;

/// The rows of one drive.
pub(crate) struct Rows<'a>(pub(crate) &'a dyn Index);

impl Rows<'_> {
    fn decode<T: DeserializeOwned>(value: &[u8]) -> Result<T, IndexError> {
        encoding::decode(value).map_err(|error| IndexError(error.to_string()))
    }

    fn read<T: DeserializeOwned>(&self, key: &[u8]) -> Result<Option<T>, IndexError> {
        self.0
            .get(key)?
            .map(|value| Self::decode(&value))
            .transpose()
    }

    pub(crate) fn shard(&self, log: LogId) -> Result<Option<ShardRow>, IndexError> {
        self.read(&log.row(b's'))
    }

    /// All logs that have rows.
    pub(crate) fn logs(&self) -> Result<Vec<LogId>, IndexError> {
        let rows = self.0.scan(b"s", b"t", usize::MAX)?;
        let key = |key: &[u8]| {
            let (volume, rest) = key.get(1..)?.split_first_chunk::<8>()?;
            let (member, incarnation) = rest.split_first()?;
            let shard = ShardKey {
                volume: VolumeId::new(u64::from_be_bytes(*volume)),
                member: *member,
            };
            Some(shard.log(u64::from_be_bytes(incarnation.try_into().ok()?)))
        };
        let damaged = || IndexError("a shard row has a malformed key".to_owned());
        rows.iter()
            .map(|row| key(&row.0).ok_or_else(damaged))
            .collect()
    }

    pub(crate) fn blob(&self, log: LogId, blob: BlobId) -> Result<Option<BlobRow>, IndexError> {
        self.read(&log.blob_row(b'm', blob))
    }

    /// Returns up to `limit` blobs that follow `after`, in order.
    pub(crate) fn blobs(
        &self,
        log: LogId,
        after: Option<BlobId>,
        limit: usize,
    ) -> Result<Vec<(BlobId, BlobRow)>, IndexError> {
        let from = match after {
            Some(blob) => [log.blob_row(b'm', blob).as_slice(), &[0]].concat(),
            None => log.row(b'm'),
        };
        let mut blobs = Vec::new();
        for (row, value) in self.0.scan(&from, &after_all(log.row(b'm')), limit)? {
            let id = row.get(BLOB).and_then(|id| id.try_into().ok());
            let id = id.ok_or_else(|| IndexError("a blob row has a malformed key".to_owned()))?;
            blobs.push((BlobId::from_bytes(id), Self::decode(&value)?));
        }
        Ok(blobs)
    }

    /// The runs of a blob that hold any of these stripes, with their first stripe, in order.
    pub(crate) fn runs(
        &self,
        log: LogId,
        blob: BlobId,
        (first, last): Run,
    ) -> Result<Vec<(u32, RunRow)>, IndexError> {
        let lowest = log.stripe_row(b'r', blob, 0);
        let highest = log.stripe_row(b'r', blob, last);
        // Runs are disjoint, so if the last run starting at or before `last` also starts at or
        // before `first`, no other can overlap. Usually none overlaps at all.
        let Some((row, value)) = self.0.last(&lowest, &highest)? else {
            return Ok(Vec::new());
        };
        let (start, run): (u32, RunRow) = (stripe_of(&row)?, Self::decode(&value)?);
        if start <= first || !run.reaches(start, first) {
            let holds = run.reaches(start, first);
            return Ok(holds.then_some((start, run)).into_iter().collect());
        }
        let from = log.stripe_row(b'r', blob, first);
        let to = [highest.as_slice(), &[0]].concat();
        let mut rows: Vec<Row> = Vec::new();
        if let Some(row) = self.0.last(&lowest, &from)?.filter(|row| row.0 < from) {
            rows.push(row);
        }
        rows.extend(self.0.scan(&from, &to, usize::MAX)?);
        let mut runs = Vec::with_capacity(rows.len());
        for (row, value) in rows {
            let start = stripe_of(&row)?;
            let run: RunRow = Self::decode(&value)?;
            if run.reaches(start, first) {
                runs.push((start, run));
            }
        }
        Ok(runs)
    }

    /// Returns up to `limit` runs that start at or after the given blob and stripe, in order.
    pub(crate) fn runs_from(
        &self,
        log: LogId,
        blob: BlobId,
        stripe: u32,
        limit: usize,
    ) -> Result<Vec<(BlobId, u32, RunRow)>, IndexError> {
        let from = log.stripe_row(b'r', blob, stripe);
        let rows = self.0.scan(&from, &after_all(log.row(b'r')), limit)?;
        let damaged = || IndexError("a row has a malformed key".to_owned());
        let named = |(row, value): &Row| {
            let blob = row.get(BLOB).and_then(|id| id.try_into().ok());
            let blob = BlobId::from_bytes(blob.ok_or_else(damaged)?);
            Ok((blob, stripe_of(row)?, Self::decode(value)?))
        };
        rows.iter().map(named).collect()
    }

    /// The stripes of a blob, among these, that are known to be corrupt.
    pub(crate) fn bad(
        &self,
        log: LogId,
        blob: BlobId,
        (first, last): Run,
    ) -> Result<Vec<u32>, IndexError> {
        let from = log.stripe_row(b'b', blob, first);
        let to = [log.stripe_row(b'b', blob, last).as_slice(), &[0]].concat();
        self.0
            .scan(&from, &to, usize::MAX)?
            .iter()
            .map(|row| stripe_of(&row.0))
            .collect()
    }

    /// Returns up to `limit` corrupt fragments of a log, in order.
    pub(crate) fn all_bad(
        &self,
        log: LogId,
        limit: usize,
    ) -> Result<Vec<(BlobId, u32)>, IndexError> {
        let from = log.row(b'b');
        let rows = self.0.scan(&from, &after_all(from.clone()), limit)?;
        let damaged = || IndexError("a row has a malformed key".to_owned());
        let blob = |row: &[u8]| row.get(BLOB).and_then(|id| id.try_into().ok());
        rows.iter()
            .map(|(row, _)| {
                let blob = BlobId::from_bytes(blob(row).ok_or_else(damaged)?);
                Ok((blob, stripe_of(row)?))
            })
            .collect()
    }

    /// Returns the drive's last stored service time, in milliseconds.
    pub(crate) fn clock(&self) -> Result<u64, IndexError> {
        Ok(self.read(b"c")?.unwrap_or(0))
    }

    pub(crate) fn put_clock(&self, ms: u64) -> Result<(), IndexError> {
        let mut batch = Batch::default();
        batch.put(b"c".to_vec(), encoding::encode(&ms));
        self.0.write(batch)
    }

    pub(crate) fn put_shard(&self, log: LogId, row: &ShardRow) -> Result<(), IndexError> {
        let mut batch = Batch::default();
        batch.put(log.row(b's'), encoding::encode(row));
        self.0.write(batch)
    }

    /// Deletes the rows of one log.
    pub(crate) fn clear_log(&self, log: LogId) -> Result<(), IndexError> {
        let mut batch = Batch::default();
        for tag in *b"srmbd" {
            batch.delete_range(log.row(tag), after_all(log.row(tag)));
        }
        self.0.write(batch)
    }

    /// Deletes the rows of all logs of a shard.
    pub(crate) fn clear(&self, key: ShardKey) -> Result<(), IndexError> {
        let mut batch = Batch::default();
        for tag in *b"srmbdv" {
            batch.delete_range(key.rows(tag), after_all(key.rows(tag)));
        }
        self.0.write(batch)
    }

    /// Applies a synced record and the new log position in one batch, and updates `shard`. Returns
    /// the log ranges that it frees.
    pub(crate) fn apply(
        &self,
        shard: &mut ShardRow,
        placed: &PlacedRecord<'_>,
        now_ms: u64,
    ) -> Result<Vec<FreedRange>, IndexError> {
        self.take_in(shard, placed, (now_ms, true), None)
    }

    /// Like [`Rows::apply`], for bulk indexing: the caller writes the shard row after the last
    /// record. `seen`, if given, must have tracked all earlier records.
    pub(crate) fn apply_one(
        &self,
        shard: &mut ShardRow,
        placed: &PlacedRecord<'_>,
        now_ms: u64,
        seen: Option<&mut BlobTracker>,
    ) -> Result<Vec<FreedRange>, IndexError> {
        self.take_in(shard, placed, (now_ms, false), seen)
    }

    fn take_in(
        &self,
        shard: &mut ShardRow,
        placed: &PlacedRecord<'_>,
        (now_ms, last): (u64, bool),
        seen: Option<&mut BlobTracker>,
    ) -> Result<Vec<FreedRange>, IndexError> {
        let record = placed.record;
        let key = ShardKey {
            volume: record.volume,
            member: record.member,
        };
        let log = key.log(shard.incarnation);
        let mut row = shard.clone();
        row.position = placed.end();
        row.sequence = record.sequence.saturating_add(1);
        row.epoch = row.epoch.max(record.epoch);
        let mut edit = Edit::new(self, log);
        match &record.body {
            Body::Append {
                blob,
                first_stripe,
                fragments,
                owner,
                marks,
            } => {
                let run = placed.run(fragments.iter().map(|fragment| fragment.len));
                row.live += run.bytes();
                let stripes = (*first_stripe, first_stripe.saturating_add(run.count()));
                let met = seen.map(|seen| seen.append(*blob, stripes, owner.is_some()));
                edit.insert(*blob, *first_stripe, &run, met)?;
                edit.note(*blob, (owner.as_ref(), marks), now_ms, met)?;
                edit.mark(marks.iter().filter(|mark| *mark != blob))?;
            }
            Body::Delete { blob, runs } if runs.is_empty() => {
                edit.remove(*blob, &[(0, u32::MAX)])?;
                edit.batch.delete(log.blob_row(b'm', *blob));
                if let Some(seen) = seen {
                    seen.drop_row(*blob);
                }
            }
            Body::Delete { blob, runs } => edit.remove(*blob, runs)?,
            Body::Bad { blob, runs } => {
                for run in runs {
                    edit.spoil(*blob, *run)?;
                }
            }
            Body::Fence => row.fence = row.fence.max(record.epoch),
            Body::Lost => {
                row.fence = row.fence.max(record.epoch);
                row.damaged += 1;
                row.doubtful = false;
            }
            Body::Doubt => row.doubtful = true,
            Body::Commit { marks } => edit.mark(marks.iter())?,
        }
        if !matches!(record.body, Body::Append { .. }) {
            row.waste += placed.header_len as u64;
        }
        row.waste += u64::from(record.padding);
        let Edit {
            mut batch,
            freed,
            waste,
            ..
        } = edit;
        row.waste += waste;
        let dead: u64 = freed.iter().map(|freed| freed.len).sum();
        row.live = row.live.saturating_sub(dead);
        row.dead += dead;
        if last {
            batch.put(log.row(b's'), encoding::encode(&row));
        }
        self.0.write(batch)?;
        *shard = row;
        Ok(freed)
    }
}

/// A record with its position in the log.
pub(crate) struct PlacedRecord<'a> {
    pub(crate) record: &'a Record,
    pub(crate) offset: u64,
    pub(crate) header_len: usize,
}

impl PlacedRecord<'_> {
    /// Returns the run that covers all its fragments, given their lengths.
    fn run(&self, lens: impl Iterator<Item = u32>) -> RunRow {
        RunRow {
            record: self.offset,
            header_len: u32::try_from(self.header_len).unwrap_or(u32::MAX),
            payload: self.offset + self.header_len as u64,
            skip: 0,
            lens: lens_of(lens),
        }
    }

    /// The first byte after the record.
    pub(crate) fn end(&self) -> u64 {
        self.offset + self.record.span(self.header_len)
    }
}

/// Returns the smallest key greater than every key with this prefix.
fn after_all(mut prefix: Vec<u8>) -> Vec<u8> {
    // A tag is a letter, so the carry ends there at the latest.
    while prefix.last() == Some(&0xff) {
        prefix.pop();
    }
    if let Some(last) = prefix.last_mut() {
        *last += 1;
    }
    prefix
}

fn stripe_of(row: &[u8]) -> Result<u32, IndexError> {
    let stripe = row.get(STRIPE).and_then(|bytes| bytes.try_into().ok());
    let stripe = stripe.ok_or_else(|| IndexError("a row has a malformed key".to_owned()))?;
    Ok(u32::from_be_bytes(stripe))
}

#[cfg(test)]
mod tests;

//! Log recovery after a shutdown or crash (PROTOCOLS 24).
//!
//! The scan starts where the index ends. The index and later valid records prove an offset below
//! which the log was synced. An invalid record below it is corruption, and is skipped and kept.
//! Above it, the first record with an invalid header or payload starts a torn tail, which was never
//! acknowledged and is truncated.

use std::collections::{BTreeMap, VecDeque};
use std::io::IoSlice;
use std::sync::Mutex;

use super::index::{IndexError, Overlay, WriteBehind};
use super::lock;
use super::log::{HEAD_LEN, Log, LogError, Scan, Stretch};
use super::record::{ALIGN, BLOCK};
use super::rows::{BlobTracker, LogId, PlacedRecord, Rows, ShardRow};
use crate::drive::{DriveError, DriveFile, LenientFile, ReadAhead, read_up_to};

/// Chunk size for rewriting a log's tail.
const AGAIN_BYTES: usize = 1024 * 1024;
/// Rows per index batch.
const BATCH_ROWS: usize = 4096;
/// When a log is indexed from its start, up to this many rows (about 32 MiB) stay in memory for
/// lookups.
const ALONE_ROWS: usize = 128 * 1024;

/// The result of recovering a log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Report {
    /// Records indexed.
    pub(crate) records: u64,
    /// Bytes of torn tail truncated.
    pub(crate) cut: u64,
    /// Regions below the proven offset without a valid record.
    pub(crate) damaged: u32,
}

impl Report {
    /// Adds another log's report.
    pub(crate) const fn add(&mut self, other: &Self) {
        self.records += other.records;
        self.cut += other.cut;
        self.damaged += other.damaged;
    }
}

/// Why a log could not be opened.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RecoverError {
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Index(#[from] IndexError),
}

impl From<DriveError> for RecoverError {
    fn from(error: DriveError) -> Self {
        Self::Log(error.into())
    }
}

/// Replays a log into the index and truncates any torn tail.
pub(crate) fn recover(
    rows: &Rows<'_>,
    file: &dyn DriveFile,
    id: LogId,
    now_ms: u64,
) -> Result<(Log, Report), RecoverError> {
    let unread = UnreadableBlocks::default();
    let lenient = LenientFile::new(file, |offset, error: &str| unread.note(offset, error));
    std::thread::scope(|scope| {
        let ahead = ReadAhead::new(&lenient, scope);
        let behind = WriteBehind::new(rows.0, scope);
        let overlay = Overlay::new(&behind);
        let recovered = recover_into(&overlay, &ahead, (id, &unread), now_ms)?;
        overlay.commit()?;
        behind.settle()?;
        Ok(recovered)
    })
}

fn recover_into(
    overlay: &Overlay<'_>,
    file: &dyn DriveFile,
    (id, unread): (LogId, &UnreadableBlocks),
    now_ms: u64,
) -> Result<(Log, Report), RecoverError> {
    let rows = &Rows(overlay);
    let new = || ShardRow {
        incarnation: id.incarnation,
        position: HEAD_LEN,
        ..ShardRow::default()
    };
    let row = match rows.shard(id)? {
        Some(row) => row,
        None => {
            // Other rows imply a shard row, except in an unfinished compaction successor.
            if rows.blobs(id, None, 1)?.is_empty() {
                overlay.set_alone();
            }
            new()
        }
    };
    let len = file.size()?;
    let scan = Scan {
        file,
        len,
        key: id.key,
        incarnation: Some(id.incarnation),
    };
    let mut recovery = Recovery {
        rows,
        overlay,
        id,
        tail: row.position,
        // The index points only at synced bytes.
        proven: row.position,
        proven_by_records: 0,
        now_ms,
        row,
        seen: overlay.is_alone().then(BlobTracker::default),
        report: Report::default(),
        unread,
    };
    // A head that was torn while the log was created is no damage: nothing was acked.
    if len < recovery.row.position && recovery.row.position > HEAD_LEN {
        recovery.row.damaged += 1;
        recovery.report.damaged += 1;
    }
    let open = recovery.walk(&scan)?;
    recovery.finish(&scan, open)
}

struct Recovery<'a> {
    rows: &'a Rows<'a>,
    overlay: &'a Overlay<'a>,
    id: LogId,
    row: ShardRow,
    /// End of the records accepted so far.
    tail: u64,
    proven: u64,
    proven_by_records: u64,
    now_ms: u64,
    /// Present while all rows of the log are in memory.
    seen: Option<BlobTracker>,
    report: Report,
    unread: &'a UnreadableBlocks,
}

/// Unreadable blocks, with their errors. Below the proven offset they are corruption. Above it,
/// they cannot be told apart from a torn tail.
#[derive(Default)]
struct UnreadableBlocks(Mutex<BTreeMap<u64, String>>);

impl UnreadableBlocks {
    fn note(&self, offset: u64, error: &str) -> bool {
        lock(&self.0).insert(offset, error.to_owned());
        true
    }

    /// Returns the error of the first unreadable block that extends past `offset`.
    fn from(&self, offset: u64) -> Option<String> {
        let unread = lock(&self.0);
        let (_, error) = unread.range((offset / BLOCK * BLOCK)..).next()?;
        Some(error.clone())
    }
}

impl Recovery<'_> {
    /// Scans to the end of the file. Returns the regions not proven to be synced, which are at most
    /// about two commit groups.
    fn walk(&mut self, scan: &Scan<'_>) -> Result<VecDeque<Stretch>, RecoverError> {
        let mut open: VecDeque<Stretch> = VecDeque::new();
        let mut at = self.tail;
        while let Some(stretch) = scan.next(at)? {
            at = match &stretch {
                Stretch::Damage { to, .. } => *to,
                Stretch::Record(found) => {
                    self.proven_by_records = self.proven_by_records.max(found.record.synced);
                    self.proven = self.proven.max(found.record.synced);
                    found.end()
                }
            };
            open.push_back(stretch);
            while let Some(stretch) = open.pop_front_if(|first| first.start() < self.proven) {
                self.keep(stretch)?;
            }
        }
        Ok(open)
    }

    fn keep(&mut self, stretch: Stretch) -> Result<(), RecoverError> {
        match stretch {
            Stretch::Record(found) => {
                let placed = PlacedRecord {
                    record: &found.record,
                    offset: found.offset,
                    header_len: found.header_len,
                };
                let (row, seen) = (&mut self.row, self.seen.as_mut());
                self.rows.apply_one(row, &placed, self.now_ms, seen)?;
                self.tail = found.end();
                self.report.records += 1;
                self.write_some()?;
            }
            Stretch::Damage { to, .. } => {
                self.report.damaged += 1;
                self.row.damaged += 1;
                self.tail = to.next_multiple_of(ALIGN);
            }
        }
        Ok(())
    }

    /// Writes buffered rows once enough have accumulated. They cover only synced records, so any
    /// prefix may go to the index together with the shard row that records its position.
    fn write_some(&mut self) -> Result<(), RecoverError> {
        let alone = self.overlay.is_alone();
        let most = if alone { ALONE_ROWS } else { BATCH_ROWS };
        if self.overlay.len() >= most {
            self.rows.put_shard(self.id, &self.row)?;
            self.overlay.commit()?;
            self.seen = None;
        } else if alone && self.overlay.unwritten() >= BATCH_ROWS {
            self.rows.put_shard(self.id, &self.row)?;
            self.overlay.write_kept()?;
        }
        Ok(())
    }

    fn finish(
        mut self,
        scan: &Scan<'_>,
        open: VecDeque<Stretch>,
    ) -> Result<(Log, Report), RecoverError> {
        let (mut whole, mut cut) = (Vec::new(), None);
        for stretch in open {
            let torn = match &stretch {
                Stretch::Damage { .. } => true,
                // A synced record has its full length, including padding.
                Stretch::Record(found) => {
                    found.end() > scan.len || !scan.payload_is_whole(found)?
                }
            };
            if torn {
                cut = Some(stretch.start());
                break;
            }
            whole.push(stretch);
        }
        if let Some(from) = cut {
            // An unreadable tail may hold acknowledged records, so it must not be truncated.
            if let Some(error) = self.unread.from(from) {
                tracing::trace!(target: "guard", "an unreadable log tail is kept");
                return Err(DriveError::Unreadable(error).into());
            }
            scan.file.set_len(from)?;
            self.report.cut = scan.len.saturating_sub(from);
        }
        if let (Some(first), Some(last)) = (whole.first(), whole.last()) {
            write_again(scan, first.start(), last.end())?;
        }
        // The head may not be durable yet. A later crash could then lose it while acknowledged
        // records after it survive.
        let unborn = self.proven <= HEAD_LEN;
        if unborn {
            write_again(scan, 0, HEAD_LEN)?;
        }
        if unborn || cut.is_some() || !whole.is_empty() {
            // After a process crash, these records may exist only in the page cache. Sync them
            // before the index points at them.
            scan.file.sync()?;
        }
        for stretch in whole {
            self.keep(stretch)?;
        }
        let tail = self.tail.max(self.proven);
        if self.report.damaged > 0 {
            self.row.position = tail;
        }
        if self.report.damaged > 0 || self.report.records > 0 || self.row.successor {
            self.row.successor = false;
            self.rows.put_shard(self.id, &self.row)?;
        }
        let log = Log {
            tail,
            sequence: self.row.sequence,
            epoch: self.row.epoch.max(self.row.fence),
            proven: self.proven_by_records,
            exists: true,
            named: true,
            row: self.row,
        };
        Ok((log, self.report))
    }
}

/// Rewrites a range in place. After a failed sync, the page cache holds clean pages that the device
/// may lack, and no later sync writes them unless they are dirtied again (PROTOCOLS 25).
fn write_again(scan: &Scan<'_>, from: u64, to: u64) -> Result<(), DriveError> {
    let mut at = from;
    while at < to {
        let len = usize::try_from(to - at).map_or(AGAIN_BYTES, |left| left.min(AGAIN_BYTES));
        let bytes = read_up_to(scan.file, at, len)?;
        if bytes.is_empty() {
            break;
        }
        scan.file.write_at(at, &[IoSlice::new(&bytes)])?;
        at += bytes.len() as u64;
    }
    Ok(())
}

#[cfg(test)]
mod tests;

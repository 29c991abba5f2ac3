//! One log within a commit group: validates requests, stages their records and writes them.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use enfilade_placement::{BlobId, Epoch};

use super::queue::LogWrite;
use super::{PreviousGroup, WrittenRecord};
use crate::api::append::FragmentHeader;
use crate::drive::DriveFile;
use crate::engine::commit::{CommitAck, Work};
use crate::engine::index::Overlay;
use crate::engine::log::{Log, read_record};
use crate::engine::record::{BLOCK, Body, Record, Run};
use crate::engine::rows::{FreedRange, LogId, PlacedRecord, Rows, ShardKey};
use crate::engine::{Engine, EngineError, Shard};

/// A log that the group writes to.
pub(super) struct OpenLog {
    pub(super) engine: Arc<Engine>,
    pub(super) shard: Arc<Shard>,
    pub(super) file: Arc<dyn DriveFile>,
    /// The log's state once the group is durable.
    pub(super) log: Log,
    /// Where the group's records begin.
    pub(super) start: u64,
    pub(super) freed: Vec<FreedRange>,
    /// Everything below this is known to be synced.
    synced: u64,
    part: Part,
}

/// The records that go to a log in one write.
#[derive(Default)]
struct Part {
    /// The log's state before the write, for rollback.
    before: Log,
    /// Indices of its records in the group, in order.
    records: Vec<usize>,
    /// Whether any of them is an append.
    appends: bool,
}

/// Padding source.
static ZEROS: [u8; BLOCK as usize] = [0; BLOCK as usize];

/// A record with its place in the log.
pub(super) struct StagedRecord {
    pub(super) record: Record,
    pub(super) offset: u64,
    /// The encoded header, until it is written.
    header: Vec<u8>,
    header_len: usize,
    /// Whether the index has none of the record's stripes, apart from this group's changes.
    fresh: bool,
}

/// How many of an append's fragments are already stored.
#[derive(PartialEq)]
enum Presence {
    Nothing,
    /// Some, or some are corrupt.
    Parts,
    /// All, intact: the append is a retry.
    Whole,
}

/// The action that a request requires.
pub(super) enum Action {
    /// Write a record. The flag says that the index has none of its stripes.
    Record(Body, Epoch, bool),
    /// The request is already satisfied.
    Nothing(CommitAck),
}

impl OpenLog {
    /// Opens a log for appending at its tail. It is known to be synced below `synced`.
    pub(super) fn new(
        engine: Arc<Engine>,
        (shard, file): (Arc<Shard>, Arc<dyn DriveFile>),
        log: Log,
        synced: u64,
    ) -> Self {
        Self {
            engine,
            shard,
            file,
            start: log.tail,
            log,
            freed: Vec::new(),
            synced,
            part: Part::default(),
        }
    }

    /// Whether the group wrote to it.
    pub(super) const fn is_dirty(&self) -> bool {
        self.log.tail > self.start
    }

    /// Whether the current batch contains appends.
    pub(super) const fn has_appends(&self) -> bool {
        self.part.appends
    }

    /// Ends the current batch.
    pub(super) fn end_part(&mut self) {
        self.part = Part::default();
    }

    /// Refreshes the log's state with the results of earlier groups, which have now completed.
    pub(super) fn catch_up(&mut self) {
        let now = self.shard.log();
        // Otherwise this group created the log.
        if now.exists {
            (self.log.row, self.log.proven) = (now.row, now.proven);
            self.log.named = now.named;
        }
    }

    /// Determines the record that a request needs, or rejects the request.
    pub(super) fn need(&self, key: ShardKey, work: &mut Work) -> Result<Action, EngineError> {
        let log = &self.log;
        let (rows, id) = (self.engine.rows(), self.id(key));
        match work {
            Work::Append {
                epoch,
                blob,
                first_stripe,
                fragments,
                owner,
                marks,
                ..
            } => {
                if *epoch < log.epoch {
                    return Err(EngineError::Stale(log.epoch));
                }
                let held = self.held(key, (*blob, *first_stripe), fragments)?;
                if held == Presence::Whole {
                    return Ok(Action::Nothing(self.done()));
                }
                let body = Body::Append {
                    blob: *blob,
                    first_stripe: *first_stripe,
                    fragments: std::mem::take(fragments),
                    owner: owner.take(),
                    marks: std::mem::take(marks),
                };
                Ok(Action::Record(body, *epoch, held == Presence::Nothing))
            }
            Work::Delete { blob, runs } => {
                let there = self.engine.told(rows.blob(id, *blob))?.is_some();
                match there {
                    true => Ok(Action::Record(
                        Body::Delete {
                            blob: *blob,
                            runs: runs.clone(),
                        },
                        log.epoch,
                        false,
                    )),
                    false => Ok(Action::Nothing(self.done())),
                }
            }
            Work::Bad {
                incarnation,
                blob,
                found,
            } => {
                match *incarnation == id.incarnation {
                    true => self.retain_present(id, *blob, found)?,
                    false => found.clear(),
                }
                if found.is_empty() {
                    return Ok(Action::Nothing(self.done()));
                }
                let runs: Vec<Run> = found.iter().map(|(stripe, _)| (*stripe, *stripe)).collect();
                let body = Body::Bad { blob: *blob, runs };
                Ok(Action::Record(body, log.epoch, false))
            }
            // Compare with the durable fence: one staged in this group may still be lost.
            Work::Fence(epoch) if *epoch <= self.shard.log().row.fence => {
                Ok(Action::Nothing(self.done()))
            }
            Work::Fence(epoch) => Ok(Action::Record(Body::Fence, (*epoch).max(log.epoch), false)),
            Work::Lost(epoch) => Ok(Action::Record(Body::Lost, (*epoch).max(log.epoch), false)),
            Work::Commit { marks } => {
                let marks = marks.clone();
                Ok(Action::Record(Body::Commit { marks }, log.epoch, false))
            }
            Work::Drop | Work::Alone(_) | Work::Barrier => Ok(Action::Nothing(self.done())),
        }
    }

    /// Retains the fragments that are still at the offset where they were read.
    fn retain_present(
        &self,
        id: LogId,
        blob: BlobId,
        found: &mut Vec<(u32, u64)>,
    ) -> Result<(), EngineError> {
        let mut there = Vec::new();
        for (stripe, payload) in found.drain(..) {
            let runs = self.engine.rows().runs(id, blob, (stripe, stripe));
            let runs = self.engine.told(runs)?;
            let at = runs
                .first()
                .and_then(|(first, run)| run.fragment(stripe - first));
            if at.is_some_and(|(at, _)| at == payload) {
                there.push((stripe, payload));
            }
        }
        *found = there;
        Ok(())
    }

    fn id(&self, key: ShardKey) -> LogId {
        key.log(self.log.row.incarnation)
    }

    fn done(&self) -> CommitAck {
        CommitAck {
            epoch: self.log.epoch,
            log_bytes: self.log.tail,
            entered: 0,
        }
    }

    /// Checks which fragments are already stored. Rejects different content for the same stripe.
    fn held(
        &self,
        key: ShardKey,
        (blob, first_stripe): (BlobId, u32),
        fragments: &[FragmentHeader],
    ) -> Result<Presence, EngineError> {
        let (rows, id) = (self.engine.rows(), self.id(key));
        let count = u32::try_from(fragments.len()).unwrap_or(u32::MAX);
        let last = first_stripe.saturating_add(count.saturating_sub(1));
        let runs = self
            .engine
            .told(rows.runs(id, blob, (first_stripe, last)))?;
        if runs.is_empty() {
            return Ok(Presence::Nothing);
        }
        let bad = self.engine.told(rows.bad(id, blob, (first_stripe, last)))?;
        let mut same = 0;
        let file = self.engine.lenient(key, self.file.as_ref());
        for (start, run) in runs {
            let read = read_record(&file, run.record, self.log.row.incarnation);
            // A corrupt header is no reason to reject: the retry replaces the record.
            let Ok((record, _)) = read.map_err(|error| self.engine.fail(&error))? else {
                continue;
            };
            let Body::Append { fragments: old, .. } = &record.body else {
                continue;
            };
            for index in 0..run.count() {
                let stripe = start + index;
                if !(first_stripe..=last).contains(&stripe) {
                    continue;
                }
                if bad.contains(&stripe) {
                    // The fragment's original header may be lost, so it cannot be compared.
                    continue;
                }
                let new = &fragments[(stripe - first_stripe) as usize];
                if old.get((run.skip + index) as usize) != Some(new) {
                    return Err(EngineError::Invalid(format!(
                        "stripe {stripe} of blob {blob} already exists with different content"
                    )));
                }
                same += 1;
            }
        }
        Ok(match same == fragments.len() {
            true => Presence::Whole,
            false => Presence::Parts,
        })
    }

    /// Assigns a record its offset in the log. `index` is its position in the group.
    pub(super) fn stage(
        &mut self,
        key: ShardKey,
        (body, epoch, fresh): (Body, Epoch, bool),
        index: usize,
    ) -> StagedRecord {
        if self.part.records.is_empty() {
            self.part.before = self.log.clone();
        }
        self.part.records.push(index);
        let record = Record {
            sequence: self.log.sequence,
            synced: self.synced,
            volume: key.volume,
            member: key.member,
            epoch,
            padding: 0,
            body,
        };
        self.part.appends |= matches!(record.body, Body::Append { .. });
        let offset = self.log.tail;
        let header = record.encode(self.log.row.incarnation, offset);
        self.log.tail = offset + record.span(header.len());
        self.log.sequence += 1;
        self.log.epoch = self.log.epoch.max(epoch);
        StagedRecord {
            record,
            offset,
            header_len: header.len(),
            header,
            fresh,
        }
    }

    /// Moves the headers and payloads of the current batch into one write, padding the last record
    /// to a block. The records fail together. `log` is this log's index in the group.
    pub(super) fn take_write(
        &mut self,
        log: usize,
        written: &mut [WrittenRecord],
    ) -> Option<LogWrite> {
        let StagedRecord {
            record,
            offset,
            header,
            ..
        } = &mut written[*self.part.records.last()?].staged;
        record.pad(header, self.log.row.incarnation, *offset);
        let padding = record.padding as usize;
        self.log.tail = *offset + record.span(header.len());
        let (mut data, mut overhead) = (Vec::new(), padding);
        for at in &self.part.records {
            let WrittenRecord { order, staged, .. } = &mut written[*at];
            overhead += staged.header.len();
            data.push(Bytes::from(std::mem::take(&mut staged.header)));
            if let Work::Append { payload, .. } = &mut order.work {
                data.append(payload);
            }
        }
        data.push(Bytes::from_static(&ZEROS[..padding]));
        self.engine.host().metrics.count_overhead(overhead as u64);
        Some(LogWrite {
            log,
            engine: Arc::clone(&self.engine),
            file: Arc::clone(&self.file),
            offset: self.part.before.tail,
            data,
        })
    }

    /// Rolls back the current, unacknowledged batch after running out of space.
    pub(super) fn undo(&mut self, ahead: &mut PreviousGroup) -> EngineError {
        // A sync error is reported only once, so the previous group must get to see its own.
        ahead.wait_amid();
        self.log = self.part.before.clone();
        // Sync the truncation, so that the records cannot reappear after a crash.
        let cut = self
            .file
            .set_len(self.log.tail)
            .and_then(|()| self.file.sync());
        match cut {
            Ok(()) => EngineError::Full,
            Err(error) => self.engine.fail(&error),
        }
    }

    /// Applies a durable record to the index.
    pub(super) fn apply(
        &mut self,
        staged: &StagedRecord,
        index: &Overlay<'_>,
    ) -> Result<(), EngineError> {
        if matches!(staged.record.body, Body::Bad { .. }) {
            self.shard.spoilt.store(true, Ordering::Release);
        }
        index.set_fresh(staged.fresh);
        let placed = PlacedRecord {
            record: &staged.record,
            offset: staged.offset,
            header_len: staged.header_len,
        };
        let rows = Rows(index);
        let applied = rows.apply(&mut self.log.row, &placed, self.engine.clock_ms());
        self.freed.extend(self.engine.told(applied)?);
        self.log.proven = self.log.proven.max(staged.record.synced);
        Ok(())
    }
}

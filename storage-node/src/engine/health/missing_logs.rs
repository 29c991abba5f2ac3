//! Missing logs: deleted externally, lost in a file system check, or without a readable head.
//!
//! A loss is recorded durably by a new log that starts with `Body::Lost`. The shard then counts as
//! damaged until the other members have reported what it should hold and that data is rebuilt
//! (PROTOCOLS 22). Losses are detected in three ways: from index rows without a log (a deliberate
//! drop clears the rows first), by listing the directory, and by the node, which knows the drive's
//! shards from the root group.
//!
//! The node must ask its peers whether a shard without a log ever had one, and writes do not wait
//! for the answer. A log created meanwhile starts with `Body::Doubt`, so it cannot hide a loss,
//! whatever happens to the index or the node.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use enfilade_placement::{DriveId, Epoch};

use crate::api::read::Completeness;
use crate::drive::{Drive, DriveError, DriveFile, Open};
use crate::engine::commit::{ExclusiveTask, Work};
use crate::engine::log::{HEAD_LEN, Log, encode_head, write_record};
use crate::engine::record::{Body, Record};
use crate::engine::recover::RecoverError;
use crate::engine::rows::{LogId, PlacedRecord, Rows, ShardKey, ShardRow};
use crate::engine::{Engine, EngineError, SHARDS, ShardStats, lock};

/// Durably creates the replacement for a missing log, fenced at `epoch`.
pub(crate) fn begin_anew(
    drive: &dyn Drive,
    rows: &Rows<'_>,
    (id, log): (DriveId, LogId),
    epoch: Epoch,
    now_ms: u64,
) -> Result<(Log, Arc<dyn DriveFile>), RecoverError> {
    let LogId { key, incarnation } = log;
    let file = drive.open(&key.file(), Open::New)?;
    let (bytes, record, header_len) = beginning((id, log), epoch, Body::Lost);
    let placed = PlacedRecord {
        record: &record,
        offset: HEAD_LEN,
        header_len,
    };
    write_record(file.as_ref(), 0, &bytes, &[])?;
    file.sync()?;
    drive.sync_folder(SHARDS)?;
    let mut row = ShardRow {
        incarnation,
        position: HEAD_LEN,
        ..ShardRow::default()
    };
    rows.apply(&mut row, &placed, now_ms)?;
    let log = Log {
        tail: row.position,
        sequence: row.sequence,
        epoch,
        proven: HEAD_LEN,
        exists: true,
        named: true,
        row,
    };
    Ok((log, file))
}

/// Encodes a log head and a first record without fragments. Also returns the record and its header
/// length.
fn beginning(
    (id, LogId { key, incarnation }): (DriveId, LogId),
    epoch: Epoch,
    body: Body,
) -> (Vec<u8>, Record, usize) {
    let mut record = Record {
        sequence: 0,
        synced: HEAD_LEN,
        volume: key.volume,
        member: key.member,
        epoch,
        padding: 0,
        body,
    };
    let mut header = record.encode(incarnation, HEAD_LEN);
    record.pad(&mut header, incarnation, HEAD_LEN);
    let end = HEAD_LEN + record.span(header.len());
    let mut bytes = encode_head(incarnation, id, key);
    bytes.extend_from_slice(&header);
    bytes.resize(usize::try_from(end).unwrap_or(8192), 0);
    (bytes, record, header.len())
}

/// Returns the initial bytes and the state of a log that may be replacing a missing one. The bytes
/// are synced with the first records that follow.
pub(crate) fn in_doubt(id: DriveId, log: LogId) -> (Vec<u8>, Log) {
    let (bytes, record, _) = beginning((id, log), Epoch::default(), Body::Doubt);
    let mut log = Log::new(log.incarnation);
    log.row.doubtful = true;
    log.tail = bytes.len() as u64;
    log.row.waste = log.tail - HEAD_LEN;
    log.sequence = record.sequence + 1;
    (bytes, log)
}

/// Shards without a log that may have had one.
#[derive(Default)]
pub(crate) struct Suspects {
    pub(crate) shards: Mutex<BTreeSet<ShardKey>>,
    /// Shards in doubt that hold all referenced blobs. Recomputed after a restart.
    narrowed: Mutex<BTreeSet<ShardKey>>,
    /// Whether the logs were compared with all volumes since the drive was opened.
    compared: AtomicBool,
}

/// A shard whose log file is missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MissingLog {
    /// The shard.
    pub key: ShardKey,
    /// The log that the engine has on record, if any.
    log: Option<LogId>,
}

impl MissingLog {
    /// A shard for which the engine has no log on record.
    pub const fn unknown(key: ShardKey) -> Self {
        Self { key, log: None }
    }
}

impl Engine {
    /// Returns the shards whose log files have disappeared.
    ///
    /// # Errors
    /// If the drive has failed.
    pub async fn gone(self: &Arc<Self>) -> Result<Vec<MissingLog>, EngineError> {
        self.blocking(|engine| {
            engine.check_alive()?;
            let known: Vec<ShardKey> = engine.shards().iter().map(|shard| shard.key).collect();
            let names = engine.drive().list(SHARDS);
            let names: BTreeSet<String> = names
                .map_err(|error| engine.fail(&error))?
                .into_iter()
                .collect();
            let is_there = |key: &ShardKey| {
                let file = key.file();
                file.strip_prefix(SHARDS)
                    .and_then(|name| name.strip_prefix('/'))
                    .is_some_and(|name| names.contains(name))
            };
            let absent = known.into_iter().filter(|key| !is_there(key));
            Ok(absent
                .map(|key| MissingLog {
                    key,
                    log: engine.log_id(key),
                })
                .collect())
        })
        .await
    }

    /// Registers shards without a log that may have had one. A log created for one of them records
    /// the doubt durably, until [`Engine::trust`] or [`Engine::lose`] resolves it.
    pub fn suspect(&self, shards: impl IntoIterator<Item = ShardKey>) {
        lock(&self.suspects.shards).extend(shards);
    }

    /// Records that the drive's logs were compared with all volumes, and that shards without a log
    /// were registered as suspects.
    pub(crate) fn set_compared(&self) {
        self.suspects.compared.store(true, Ordering::Release);
    }

    /// Call before a fence that may create a log. Until the drive has been compared with the
    /// volumes, the new log may be replacing a missing one.
    pub(crate) fn suspect_unseen(&self, key: ShardKey) {
        if !self.suspects.compared.load(Ordering::Acquire) && self.shard_stats(key).is_none() {
            self.suspect([key]);
        }
    }

    /// Returns the shards that may have lost a log, whether or not they have a new one.
    pub fn in_doubt(&self) -> Vec<ShardKey> {
        let suspects: Vec<ShardKey> = lock(&self.suspects.shards).iter().copied().collect();
        let holds_nothing = |key: &ShardKey| {
            let shard = self.shard_stats(*key);
            shard.is_none_or(|shard| shard.is_empty() && !shard.doubtful)
        };
        let doubtful = self.shards().into_iter().filter(|shard| shard.doubtful);
        let doubtful = doubtful.map(|shard| shard.key);
        let suspects = suspects.into_iter().filter(holds_nothing);
        suspects.chain(doubtful).collect()
    }

    /// Replaces the set of shards that are in doubt only for unreferenced blobs.
    pub(crate) fn set_narrowed(&self, shards: BTreeSet<ShardKey>) {
        *lock(&self.suspects.narrowed) = shards;
    }

    /// Returns how complete a shard's knowledge of its past writes is.
    pub(crate) fn knows(&self, shard: &ShardStats) -> Completeness {
        if shard.damaged > 0 {
            Completeness::Part
        } else if !shard.doubtful {
            Completeness::All
        } else {
            self.knows_in_doubt(shard.key)
        }
    }

    /// Like [`Self::knows`], for a shard that has no log: it may have lost one.
    pub(crate) fn knows_without_log(&self, key: ShardKey) -> Completeness {
        let is_suspect = lock(&self.suspects.shards).contains(&key);
        match is_suspect {
            true => self.knows_in_doubt(key),
            false => Completeness::All,
        }
    }

    fn knows_in_doubt(&self, key: ShardKey) -> Completeness {
        match lock(&self.suspects.narrowed).contains(&key) {
            true => Completeness::Referenced,
            false => Completeness::InDoubt,
        }
    }

    /// Clears a shard's doubt once its peers confirm that no log was lost. Rebuilding the index
    /// restores the doubt.
    ///
    /// # Errors
    /// If the drive has failed.
    pub async fn trust(self: &Arc<Self>, key: ShardKey) -> Result<(), EngineError> {
        self.alone(key, move |engine| {
            engine.check_alive()?;
            lock(&engine.suspects.shards).remove(&key);
            let Some(shard) = engine.shard(key, false) else {
                return Ok(());
            };
            let mut log = shard.edit();
            if !log.row.doubtful {
                return Ok(());
            }
            log.row.doubtful = false;
            let row = log.row.clone();
            drop(log);
            engine.told(engine.rows().put_shard(key.log(row.incarnation), &row))
        })
        .await
    }

    /// Durably records a log as lost unless it turns out to exist, and returns whether it did so. A
    /// log created while in doubt is kept, and the loss is appended to it. The shard is fenced at
    /// the higher of `epoch` and the log's epoch.
    ///
    /// # Errors
    /// If the drive has failed or is full.
    pub async fn lose(
        self: &Arc<Self>,
        gone: MissingLog,
        epoch: Epoch,
    ) -> Result<bool, EngineError> {
        let key = gone.key;
        if self
            .alone(key, move |engine| engine.lose_now(gone, epoch))
            .await?
        {
            return Ok(true);
        }
        if gone.log.is_some() || !self.in_doubt().contains(&key) {
            return Ok(false);
        }
        self.order(key, Work::Lost(epoch)).await?;
        tracing::error!(drive = %self.id, ?key, "shard log is missing and must be rebuilt");
        Ok(true)
    }

    /// Durably records that a log may lack anything, until [`Engine::accounted`].
    ///
    /// # Errors
    /// If the drive has failed or is full.
    pub(crate) async fn distrust(
        self: &Arc<Self>,
        key: ShardKey,
        epoch: Epoch,
    ) -> Result<(), EngineError> {
        self.order(key, Work::Lost(epoch)).await.map(drop)
    }

    /// Runs `act` on the committer's thread, between groups.
    async fn alone<T: Clone + Default + Send + 'static>(
        self: &Arc<Self>,
        key: ShardKey,
        act: impl FnOnce(&Self) -> Result<T, EngineError> + Send + 'static,
    ) -> Result<T, EngineError> {
        let outcome = Arc::new(Mutex::new(Ok(T::default())));
        let (told, engine) = (Arc::clone(&outcome), Arc::clone(self));
        let act = move || *lock(&told) = act(&engine);
        self.order(key, Work::Alone(ExclusiveTask::new(act)))
            .await?;
        lock(&outcome).clone()
    }

    /// Must run on the committer's thread.
    fn lose_now(
        &self,
        MissingLog { key, log: old }: MissingLog,
        epoch: Epoch,
    ) -> Result<bool, EngineError> {
        self.check_alive()?;
        if self.log_id(key) != old {
            return Ok(false);
        }
        match self.drive.open(&key.file(), Open::Existing) {
            Ok(_) if old.is_some() => return Ok(false),
            // Left by a failed creation. It holds no data, or the engine would know the log.
            Ok(_) => self
                .drive
                .remove(&key.file())
                .map_err(|error| self.fail(&error))?,
            Err(DriveError::NotFound(_)) => {}
            Err(error) => return Err(self.fail(&error)),
        }
        let before = self
            .shard(key, false)
            .map_or_else(Log::default, |shard| shard.log());
        let new = key.log(self.host.env.random.next_u64());
        let epoch = epoch.max(before.epoch);
        let begun = begin_anew(
            self.drive(),
            &self.rows(),
            (self.id, new),
            epoch,
            self.clock_ms(),
        );
        if begun.is_err() {
            // A partial file would be mistaken for the log.
            let _ = self.drive().remove(&key.file());
        }
        let (log, file) = begun.map_err(|error| match error {
            RecoverError::Log(crate::engine::log::LogError::Drive(DriveError::NoSpace)) => {
                EngineError::Full
            }
            RecoverError::Log(crate::engine::log::LogError::Drive(error))
                if error.lacks_descriptors() =>
            {
                self.fail(&error)
            }
            error => self.fail_with(error.to_string()),
        })?;
        tracing::error!(drive = %self.id, ?key, "shard log is missing and must be rebuilt");
        if let Some(shard) = self.shard(key, true) {
            lock(&shard.unpunched).clear();
            shard.publish(log);
        }
        self.keep_file(new, &file);
        *lock(&self.space) = None;
        self.faults_found.fetch_add(1, Ordering::AcqRel);
        if let Some(old) = old {
            self.told(self.rows().clear_log(old))?;
        }
        Ok(true)
    }
}

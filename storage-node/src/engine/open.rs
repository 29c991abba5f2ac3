//! Opening an engine: index, logs, recovery.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use enfilade_meta::descriptors::Reservation;
use enfilade_placement::DriveId;
use tokio::sync::Semaphore;

use super::files::Files;
use super::health::io_stats::IoStats;
use super::health::missing_logs::{Suspects, begin_anew};
use super::index::format::{self, Format};
use super::index::rocks::RocksIndex;
use super::index::{Index, IndexError, MemoryIndex};
use super::log::{HEAD_LEN, Log, LogError, encode_head, find_head, write_record};
use super::recover::{RecoverError, Report, recover};
use super::rows::{Rows, ShardKey};
use super::unlogged::Unlogged;
use super::{DAMAGED_INDEX, Engine, SHARDS, Shard};
use crate::drive::{Drive, DriveError, DriveFile, Open, read_up_to};
use crate::host::{Budget, Host};

/// Quarantine directory for logs without a valid head.
pub const SET_ASIDE: &str = "set-aside";

/// Descriptors that a drive always holds: its lock and folders, and those of its index.
const FIXED_FILES: usize = 10;

/// Why a drive's engine could not be opened.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EngineOpenError {
    /// The drive failed.
    #[error("the drive failed: {0}")]
    Failed(String),
    /// The drive holds data from a newer release, which must be used to open it.
    #[error("{0}")]
    Newer(String),
}

impl From<RecoverError> for EngineOpenError {
    fn from(error: RecoverError) -> Self {
        match error {
            RecoverError::Log(LogError::Newer(what)) => Self::Newer(what),
            RecoverError::Log(LogError::Drive(error)) => error.into(),
            RecoverError::Index(error) => error.into(),
        }
    }
}

impl From<DriveError> for EngineOpenError {
    fn from(error: DriveError) -> Self {
        Self::Failed(error.to_string())
    }
}

impl From<IndexError> for EngineOpenError {
    fn from(error: IndexError) -> Self {
        Self::Failed(error.to_string())
    }
}

impl Engine {
    /// Opens a drive's engine and recovers its logs. Blocks while it replays everything written
    /// since the last checkpoint.
    ///
    /// `capacity` limits the bytes used; `None` or a larger value allows the whole file system.
    ///
    /// # Errors
    /// [`EngineOpenError`].
    pub fn open(
        host: &Host,
        drive: Arc<dyn Drive>,
        id: DriveId,
        capacity: Option<u64>,
    ) -> Result<Arc<Self>, EngineOpenError> {
        let index = open_index(host, drive.as_ref(), id)?;
        Self::open_with(host, drive, id, capacity, index)
    }

    /// Like [`Engine::open`], with a caller-supplied index.
    ///
    /// # Errors
    /// [`EngineOpenError`].
    pub fn open_with(
        host: &Host,
        drive: Arc<dyn Drive>,
        id: DriveId,
        capacity: Option<u64>,
        index: Arc<dyn Index>,
    ) -> Result<Arc<Self>, EngineOpenError> {
        drive.create_folder(SHARDS)?;
        // A log that was created before a crash of the process may not have a durable name yet.
        drive.sync_folder(SHARDS)?;
        let rows = Rows(index.as_ref());
        let base = rows.clock()?;
        let is_index_new = rows.logs()?.is_empty();
        let changes = Arc::default();
        let (mut shards, mut recovered) = (BTreeMap::new(), Report::default());
        for name in drive.list(SHARDS)? {
            if ShardKey::is_successor(&name) {
                // Left by an interrupted compaction. The log itself is intact.
                drive.remove(&format!("{SHARDS}/{name}"))?;
                continue;
            }
            let Some(key) = ShardKey::of_file(&name) else {
                tracing::warn!(drive = %id, name, "ignoring a file that is not a shard log");
                continue;
            };
            let file = drive.open(&key.file(), Open::Existing)?;
            let opened = open_log(
                drive.as_ref(),
                &rows,
                file.as_ref(),
                (id, key),
                base,
                is_index_new,
            )?;
            if let Some((log, report)) = opened {
                recovered.add(&report);
                let bad = rows.all_bad(key.log(log.row.incarnation), 1)?;
                let shard = Shard::new(log, &changes);
                shard.spoilt.store(!bad.is_empty(), Ordering::Release);
                shards.insert(key, shard);
            }
        }
        for log in rows.logs()? {
            let held = shards.get(&log.key).map(|shard: &Arc<Shard>| shard.log());
            if held.as_ref().map(|held| held.row.incarnation) == Some(log.incarnation) {
                continue;
            }
            let known = rows.shard(log)?.unwrap_or_default();
            if held.is_none() && !known.successor {
                // A deliberate drop durably clears the rows first, so this log was lost.
                tracing::error!(drive = %id, ?log, "shard log is missing and must be rebuilt");
                let epoch = known.epoch.max(known.fence);
                let new = log.key.log(host.env.random.next_u64());
                let (log, _) = begin_anew(drive.as_ref(), &rows, (id, new), epoch, base)?;
                shards.insert(new.key, Shard::new(log, &changes));
            }
            // Otherwise the rows were left by a crash during compaction or a discarded successor.
            tracing::info!(drive = %id, ?log, "removing index rows of an obsolete shard log");
            rows.clear_log(log)?;
        }
        Self::assemble(
            host,
            (drive, id, capacity),
            (index, changes),
            (shards, recovered, base),
        )
    }

    fn assemble(
        host: &Host,
        (drive, id, capacity): (Arc<dyn Drive>, DriveId, Option<u64>),
        (index, changes): (Arc<dyn Index>, Arc<AtomicU64>),
        (shards, recovered, base): (BTreeMap<ShardKey, Arc<Shard>>, Report, u64),
    ) -> Result<Arc<Self>, EngineOpenError> {
        let committer = host.committers.of(drive.file_system());
        let settings = &host.settings;
        // Each log is open twice: for buffered and for direct I/O.
        let cached_files = 2 * settings.open_logs as usize + usize::from(settings.open_index_files);
        Ok(Arc::new(Self {
            id,
            device_space: Mutex::new(drive.space()?),
            measuring: tokio::sync::Mutex::default(),
            drive,
            index,
            committer: committer.map_err(|error| EngineOpenError::Failed(error.to_string()))?,
            appends: Budget::new(settings.drive_queue.get()),
            reads: Arc::new(Semaphore::new(settings.drive_reads as usize)),
            recent: super::read::HeaderCache::default(),
            waits: super::health::hang::Waits::default(),
            files: Files::new(settings.open_logs),
            _descriptors: Reservation::new(FIXED_FILES, cached_files),
            shards: Mutex::new(shards),
            changes,
            listing: Mutex::default(),
            suspects: Suspects::default(),
            compacting: Mutex::default(),
            unlogged: Unlogged::default(),
            failure: OnceLock::new(),
            ended: tokio_util::sync::CancellationToken::new(),
            faults_found: AtomicU64::new(1),
            recovered,
            pulse: IoStats::default(),
            pacer: super::throttle::moves::Pacer::default(),
            capacity,
            backups: AtomicU64::new(0),
            space: Mutex::default(),
            clock: (base, host.env.clock.now()),
            host: host.clone(),
        }))
    }
}

fn open_index(
    host: &Host,
    drive: &dyn Drive,
    id: DriveId,
) -> Result<Arc<dyn Index>, EngineOpenError> {
    let Some(folder) = drive.index_folder() else {
        return Ok(Arc::new(MemoryIndex::default()));
    };
    let marked = match drive.open(DAMAGED_INDEX, Open::Existing) {
        Ok(_) => true,
        Err(DriveError::NotFound(_)) => false,
        Err(error) => return Err(error.into()),
    };
    let format = refuse_newer(drive)?;
    if marked || format == Format::Rotten {
        tracing::warn!(drive = %id, "index was marked corrupt; rebuilding it from the logs");
    }
    if marked || format != Format::Ours {
        RocksIndex::destroy(&folder)?;
    }
    let index = RocksIndex::open(&folder, &host.index_memory)?;
    if format != Format::Ours {
        format::write(drive)?;
    }
    if marked {
        drive.remove(DAMAGED_INDEX)?;
    }
    Ok(Arc::new(index))
}

/// Returns the index format, or an error if a newer release wrote it.
pub(super) fn refuse_newer(drive: &dyn Drive) -> Result<Format, EngineOpenError> {
    match format::read(drive)? {
        Format::Newer(version) => Err(EngineOpenError::Newer(format!(
            "written by a newer release: an index of version {version}"
        ))),
        format => Ok(format),
    }
}

/// Recovers one log. Returns `None` if the file was removed or quarantined instead.
fn open_log(
    drive: &dyn Drive,
    rows: &Rows<'_>,
    file: &dyn DriveFile,
    (id, key): (DriveId, ShardKey),
    now_ms: u64,
    is_index_new: bool,
) -> Result<Option<(Log, Report)>, EngineOpenError> {
    let found = find_head(file, id, key).map_err(RecoverError::from)?;
    let synced = |incarnation| -> Result<bool, IndexError> {
        let row = rows.shard(key.log(incarnation))?;
        Ok(row.is_some_and(|row| row.position > HEAD_LEN))
    };
    // Without a head, a valid record may be a leftover of an earlier log. Trust it only if the
    // index knows its incarnation: indexed logs were synced, head included, and not dropped.
    let head = match found {
        Some(head) if head.named || synced(head.incarnation)? => head,
        _ => {
            let known = rows.logs()?.iter().any(|log| log.key == key);
            drop_unborn(drive, file, (id, key), known || is_index_new)?;
            return Ok(None);
        }
    };
    let incarnation = head.incarnation;
    if !head.whole {
        tracing::warn!(drive = %id, ?key, "restoring a corrupt copy of the log head");
        write_record(file, 0, &encode_head(incarnation, id, key), &[])?;
        file.sync()?;
    }
    let (log, report) = recover(rows, file, key.log(incarnation), now_ms)?;
    if log.tail <= HEAD_LEN {
        // The node crashed before the first record was synced. Keeping the file could hide the loss
        // of an earlier log, which that record would have reported.
        drive.remove(&key.file())?;
        drive.sync_folder(SHARDS)?;
        return Ok(None);
    }
    if report.damaged > 0 {
        tracing::error!(drive = %id, ?key, ?report, "shard log has corrupt synced records");
    } else if report.cut > 0 {
        tracing::info!(drive = %id, ?key, ?report, "truncated torn tail of shard log");
    }
    Ok(Some((log, report)))
}

/// Disposes of a file without a head. Normally a crash interrupted its creation, and nothing in it
/// was acknowledged, because the head is synced with the first record. If the head area is not
/// blank, or the index knows a log or is too new to tell (`known`), a file that extends past the
/// head is quarantined for inspection. The shard's expected content is determined in either case.
fn drop_unborn(
    drive: &dyn Drive,
    file: &dyn DriveFile,
    (id, key): (DriveId, ShardKey),
    known: bool,
) -> Result<(), EngineOpenError> {
    let len = file.size()?;
    let head = read_up_to(file, 0, usize::try_from(HEAD_LEN).unwrap_or(4096))?;
    if len <= HEAD_LEN || (!known && head.iter().all(|byte| *byte == 0)) {
        drive.remove(&key.file())?;
        return Ok(drive.sync_folder(SHARDS)?);
    }
    tracing::trace!(target: "guard", "a log without a valid head is set aside");
    tracing::error!(drive = %id, ?key, len, "quarantining shard log without a valid head");
    drive.create_folder(SET_ASIDE)?;
    let (_, name) = key
        .file()
        .rsplit_once('/')
        .map(|(f, n)| (f.to_owned(), n.to_owned()))
        .unwrap_or_default();
    drive.rename(&key.file(), &format!("{SET_ASIDE}/{name}"))?;
    drive.sync_folder(SET_ASIDE)?;
    Ok(drive.sync_folder(SHARDS)?)
}

//! Monitors the local metadata device: measures usage, reclaims space and restarts replicas that a
//! storage failure has stopped (PROTOCOLS 8).

mod allowances;
mod pacing;
mod results;

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use enfilade_meta::api::device::{DeviceStatus, FillLevel};
use enfilade_meta::env::spawn_blocking;
use enfilade_net::Backoff;
use parking_lot::Mutex;
use tokio::sync::Notify;

use self::allowances::Allowances;
use super::MetadataService;
use super::reclaim::Reclaimer;
use super::replicas::rebuild;
use crate::device::{Device, Fill};
use crate::metrics::metrics;
use crate::raft::database::{Database, ReopenMode};
use crate::raft::integrity::is_corruption;
use crate::raft::rocks::WorkingSpace;

/// Interval between device checks, and while commands wait for one.
const LOOK: Duration = Duration::from_secs(1);
const LOOK_MIN: Duration = Duration::from_millis(100);

/// A check allows commands the space left divided by this. The rest is for those in flight.
const MEASURED_PARTS: u64 = 2;

/// The failure of replicas that wait for free space.
const NO_SPACE: &str = "the file system has no space left for writes; free some or enlarge it";

/// Initial and maximum backoff between attempts to restart the replicas.
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The last known state of this process's device, and of those of the other replicas.
#[derive(Default)]
pub(super) struct DeviceStatusCache {
    /// The last measured status; the default value for in-memory storage.
    own: Mutex<DeviceStatus>,
    allowances: Mutex<Allowances>,
    /// Whether a command has arrived since the other devices were polled.
    is_busy: AtomicBool,
    /// Asks for the next check ahead of time.
    wanted: Notify,
}

impl DeviceStatusCache {
    /// Returns the last measured status.
    pub(super) fn get(&self) -> DeviceStatus {
        let known = self.own.lock();
        known.clone()
    }

    fn room(&self) -> FillLevel {
        self.own.lock().room
    }

    fn change(&self, change: impl FnOnce(&mut DeviceStatus)) {
        change(&mut self.own.lock());
    }
}

/// Measures the device. Releases the reserve if the database's own work needs it, which adds
/// nothing to the capacity, and so nothing for clients. Blocks.
fn measure(device: &Device, database: &Database) -> io::Result<(Fill, WorkingSpace)> {
    let working = database.working_space();
    let fill = device.measure(working.total)?;
    if fill.reserved == 0 || fill.free >= working.total.max(fill.reserve) {
        return Ok((fill, working));
    }
    tracing::warn!("metadata device is full; releasing its reserved space");
    device.release()?;
    Ok((device.measure(working.total)?, working))
}

impl MetadataService {
    /// Bounds the memory and the space of the Raft logs.
    pub(super) async fn bound_logs(&self) {
        /// Beyond this fill, in percent, a log waits only briefly for a replica that catches up.
        const ROOM_PERCENT: u64 = 75;
        let groups = &self.0.groups;
        groups.share_log_cache();
        if groups.awaits_leader() {
            return;
        }
        let DeviceStatus { used, capacity, .. } = self.0.device.get();
        let has_room = used <= capacity / 100 * ROOM_PERCENT;
        for group in groups.all() {
            group.bound_log(&self.0.settings.raft, has_room).await;
        }
    }

    /// Monitors the device until the service stops.
    pub(super) async fn keep_device(self, monitor: Arc<tokio::sync::Mutex<DeviceMonitor>>) {
        let mut monitor = monitor.lock().await;
        loop {
            monitor.look(&self).await;
            monitor.mend(&self).await;
            let goes_on = tokio::select! {
                goes_on = self.pause(LOOK) => goes_on,
                () = self.0.device.wanted.notified() => self.pause(LOOK_MIN).await,
            };
            if !goes_on {
                return;
            }
        }
    }
}

/// State of the device worker. It outlives a panic, or a closed store would never be reopened.
pub(super) struct DeviceMonitor {
    device: Device,
    database: Arc<Database>,
    /// The replicas are stopped and have not been restarted yet.
    closed: bool,
    /// The last attempt to open the database found it corrupt.
    corrupt: bool,
    /// Whether a flush fitted at the last check, with the reserve if necessary.
    can_flush: bool,
    backoff: Backoff,
    mend_at: Duration,
    mended: Duration,
    reclaimer: Reclaimer,
}

impl DeviceMonitor {
    pub(super) fn new(device: Device, database: Arc<Database>) -> Self {
        Self {
            device,
            reclaimer: Reclaimer::new(Arc::clone(&database)),
            database,
            closed: false,
            corrupt: false,
            can_flush: true,
            backoff: Backoff::new(PAUSE, PAUSE_MAX),
            mend_at: Duration::ZERO,
            mended: Duration::ZERO,
        }
    }

    /// Reopens the store and restarts the replicas after a storage failure.
    async fn mend(&mut self, service: &MetadataService) {
        let (now, failure) = (service.0.env.clock.now(), service.0.groups.failure());
        let failure = failure.or_else(|| self.damage(service));
        let (why, may_go_on) = failure.unwrap_or_default();
        if may_go_on && !self.can_flush && service.0.groups.serve_reads_while_stopped() {
            // Reopening would interrupt the reads, and fail.
            (service.0.device).change(|known| NO_SPACE.clone_into(&mut known.failure));
            return;
        }
        if !self.closed {
            service
                .0
                .device
                .change(|known| known.failure.clone_from(&why));
        }
        if !may_go_on && !self.closed || now < self.mend_at {
            return;
        }
        if !self.closed && now.saturating_sub(self.mended) > PAUSE_MAX {
            self.backoff.reset();
        }
        self.mend_at = now.saturating_add(self.backoff.failed());
        tracing::warn!(why, "metadata replicas stopped; reopening the store");
        self.closed = true;
        let how = self.how_to_reopen(service, &why).await;
        let (device, database) = (self.device.clone(), Arc::clone(&self.database));
        let reopen = move || {
            measure(&device, &database)?;
            database.reopen(how)
        };
        service.0.exports.break_off();
        let restarted = service.0.groups.restart(reopen).await;
        self.corrupt = restarted.as_ref().is_err_and(is_corruption);
        match restarted {
            Ok(()) => {
                self.closed = false;
                self.mended = service.0.env.clock.now();
                service.0.device.change(|known| known.failure.clear());
                tracing::info!("metadata replicas restarted");
            }
            Err(error) => {
                let why = super::read::report(&error);
                tracing::error!(why, "failed to reopen the metadata store; will retry");
                service.0.device.change(|known| known.failure = why);
            }
        }
    }

    /// The failure to report after a read found corrupt rows, and whether to close the database
    /// for it. A lone replica keeps serving the rows that are intact.
    fn damage(&self, service: &MetadataService) -> Option<(String, bool)> {
        self.database.is_damaged().then(|| {
            let groups = service.0.groups.all();
            let replicated = groups.iter().all(|one| one.raft.voter_ids().count() > 1);
            let text = "Corruption: a table of the metadata store fails its checksum; without \
                other replicas, restore with `enfilade meta restore --latest`";
            (text.to_owned(), replicated)
        })
    }

    /// A corrupt database is replaced only while other replicas can refill it.
    async fn how_to_reopen(&self, service: &MetadataService, failure: &str) -> ReopenMode {
        let (peers, own) = (&service.0.peers, service.0.replica);
        if self.corrupt && rebuild::peers_have_quorum(peers, own).await {
            ReopenMode::Empty
        } else if self.corrupt || failure.contains("Corruption") {
            ReopenMode::Scanning
        } else {
            ReopenMode::Normally
        }
    }

    /// Measures the device, then restores the reserve and reclaims space.
    async fn look(&mut self, service: &MetadataService) {
        let device = self.device.clone();
        let database = Arc::clone(&self.database);
        let measured = spawn_blocking(move || measure(&device, &database)).await;
        let allowances = &service.0.device.allowances;
        let (fill, working) = match measured.map_err(io::Error::other).flatten() {
            Ok(measured) => measured,
            Err(error) => {
                tracing::warn!(%error, "failed to measure metadata device usage");
                allowances.lock().retain(|id| id != service.0.replica);
                return;
            }
        };
        let (before, room) = (service.0.device.room(), self.tell(service, fill));
        if room != before {
            let percent = fill.percent();
            tracing::warn!(
                percent,
                ?room,
                "free space level of the metadata device changed"
            );
        }
        let now = service.0.env.clock.now();
        let status = service.0.device.get();
        allowances.lock().renew(status, MEASURED_PARTS, now);
        self.can_flush = fill.free >= working.flush;
        if self.closed || !self.can_flush {
            return;
        }
        let needed = working.total.max(fill.reserve);
        if room == FillLevel::Ample && fill.free >= needed.saturating_add(fill.reserve) {
            self.set_aside(fill).await;
        }
        self.reclaimer.step(service, room).await;
    }

    /// Publishes a measurement and returns the resulting fill level.
    fn tell(&self, service: &MetadataService, fill: Fill) -> FillLevel {
        let folder = self.device.folder().display().to_string();
        let mut room = FillLevel::default();
        service.0.device.change(|known| {
            room = known.room.after(fill.percent());
            *known = DeviceStatus {
                replica: service.0.replica,
                folder,
                capacity: fill.capacity,
                used: fill.used,
                reserve: fill.reserve,
                reserved: fill.reserved,
                room,
                failure: std::mem::take(&mut known.failure),
            };
        });
        let signed = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
        metrics().device_capacity.set(signed(fill.capacity));
        metrics().device_used.set(signed(fill.used));
        metrics().device_reserved.set(signed(fill.reserved));
        metrics().device_room.set(room as i64);
        room
    }

    async fn set_aside(&self, fill: Fill) {
        let device = self.device.clone();
        let made = spawn_blocking(move || device.set_aside(&fill)).await;
        if let Err(error) = made.map_err(io::Error::other).flatten() {
            tracing::warn!(%error, "failed to reserve space on the metadata device");
        }
    }
}

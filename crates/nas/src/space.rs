//! Keeps the backing file system below its high watermark, by migrating the coldest files.

use std::collections::BinaryHeap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use anyhow::Result;
use enfilade_net::Backoff;
use parking_lot::Mutex;
use rustix::io::Errno;

use crate::backing::{Found, Place};
use crate::cluster::NoBackup;
use crate::filesystem::{FileId, Handle, Stat};
use crate::migrate::STUB_BYTES;
use crate::upload::Busy;
use crate::usage::Usage;
use crate::volume::Volume;
use crate::walk::{Visit, has_pin};

/// The longest wait of a create or a writable open. SMB clients give up after 60 seconds.
const WRITER_WAIT: Duration = Duration::from_secs(30);

/// The longest wait of a recall for space.
const RECALL_WAIT: Duration = Duration::from_secs(300);

/// After this wait for a metadata backup, writers no longer wait for space.
const BACKUP_WAIT: Duration = Duration::from_secs(15);

const POLL: Duration = Duration::from_millis(20);

/// A walk that takes no longer may be repeated at once.
const QUICK_WALK: Duration = Duration::from_millis(200);

/// The candidates that one walk keeps, and those that move together.
const CANDIDATES_MAX: usize = 200_000;
pub(crate) const BATCH_MAX: usize = 4096;

/// A batch ends after so many consecutive failures.
const FAILURES_MAX: u32 = 8;

/// The ballast is given up when the file system is full, so that the ledger and marks can grow.
const BALLAST_MAX: u64 = 256 << 20;

#[derive(Default)]
pub(crate) struct Space {
    /// The bytes that recalls are about to write.
    reserved: AtomicU64,
    /// The bytes for which [`Volume::make_room`] has made room.
    promised: AtomicU64,
    cold: Mutex<Cold>,
    /// Whether the last attempt freed nothing, so that waiting is pointless.
    is_stuck: AtomicBool,
    /// Set to end the pause after such an attempt.
    is_wanted: AtomicBool,
    /// Whether that attempt failed, rather than found no file to free.
    has_failed: AtomicBool,
    /// Why the fill stays above the high watermark.
    pub(crate) obstacle: Mutex<Option<String>>,
}

/// The remaining candidates of the last walk. Whoever frees space holds it.
#[derive(Default)]
struct Cold {
    /// The coldest last.
    files: Vec<Candidate>,
    /// Before this time, a recall is not worth another walk.
    next_walk: Duration,
}

impl Space {
    fn may_improve(&self) -> bool {
        self.is_wanted.load(SeqCst) || !self.is_stuck.load(SeqCst)
    }
}

/// A file that could migrate. The coldest is the least.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Candidate {
    heat_ms: u64,
    id: FileId,
    pub(crate) bytes: u64,
    place: Place,
}

impl Candidate {
    pub(crate) fn of(entry: &Visit) -> Option<Self> {
        let meta = &entry.found.meta;
        let bytes = meta.allocated;
        (bytes > STUB_BYTES && meta.size > 0 && !entry.is_pinned()).then(|| Self {
            heat_ms: Usage::read(&entry.found.file, meta).heat_ms(meta),
            id: entry.found.id,
            bytes,
            place: entry.place.clone(),
        })
    }
}

/// Space that is promised to a recall.
pub(crate) struct Reservation<'a> {
    total: &'a AtomicU64,
    left: u64,
}

impl<'a> Reservation<'a> {
    fn new(total: &'a AtomicU64, left: u64) -> Self {
        total.fetch_add(left, SeqCst);
        Self { total, left }
    }

    pub(crate) fn consume(&mut self, bytes: u64) {
        let bytes = bytes.min(self.left);
        self.left -= bytes;
        self.total.fetch_sub(bytes, SeqCst);
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.consume(u64::MAX);
    }
}

impl Volume {
    /// The bytes by which the fill, with `more` and all reservations, exceeds a watermark.
    pub(crate) fn excess(&self, percent: u8, more: u64) -> u64 {
        self.backing.filesystem.capacity().map_or(0, |capacity| {
            let used = capacity.total - capacity.available + self.space.reserved.load(SeqCst);
            (used + more).saturating_sub(capacity.total / 100 * u64::from(percent))
        })
    }

    /// Whether a new writer should wait for space.
    pub(crate) fn is_short_of_space(&self) -> bool {
        self.space.may_improve() && self.excess(self.settings.high, 0) > 0
    }

    /// Makes writers wait again if a file that was open can now end the shortage.
    pub(crate) fn writer_left(&self, file: &Handle) {
        let excess = self.excess(self.settings.high, 0);
        let is_enough = |meta: Stat| meta.allocated >= excess;
        if excess > 0 && !self.space.has_failed.load(SeqCst) && file.stat().is_ok_and(is_enough) {
            self.space.is_wanted.store(true, SeqCst);
        }
    }

    pub(crate) fn await_space(&self) {
        self.metrics.waits.inc();
        let deadline = self.clock.elapsed() + WRITER_WAIT;
        while self.is_short_of_space() && self.clock.elapsed() < deadline {
            self.clock.sleep(POLL);
        }
    }

    /// Waits until `bytes` fit. Fails with `ENOSPC` instead of filling the file system.
    pub(crate) fn reserve(&self, bytes: u64) -> io::Result<Reservation<'_>> {
        let space = &self.space;
        if bytes > self.backing.filesystem.capacity()?.total {
            return Err(Errno::NOSPC.into());
        }
        let reservation = Reservation::new(&space.reserved, bytes);
        let deadline = self.clock.elapsed() + RECALL_WAIT;
        let fits = || self.excess(100, 0) == 0;
        if !fits() {
            space.is_wanted.store(true, SeqCst);
        }
        while !fits() && space.may_improve() && self.clock.elapsed() < deadline {
            self.clock.sleep(POLL);
        }
        match self.backing.filesystem.capacity()?.available > bytes {
            true => Ok(reservation),
            false => Err(Errno::NOSPC.into()),
        }
    }

    /// Frees space whenever the fill is above the high watermark, until the process ends.
    pub(crate) fn keep_space(&self) -> Result<()> {
        let space = &self.space;
        let mut retry = self.clock.elapsed();
        let mut backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));
        loop {
            self.clock.sleep(5 * POLL);
            let is_wanted = space.is_wanted.load(SeqCst);
            if is_wanted {
                space.is_stuck.store(false, SeqCst);
                space.is_wanted.store(false, SeqCst);
            }
            if self.excess(self.settings.high, 0) == 0 {
                space.is_stuck.store(false, SeqCst);
                space.has_failed.store(false, SeqCst);
                (retry, *space.obstacle.lock()) = (self.clock.elapsed(), None);
                backoff.reset();
                self.keep_ballast(true);
            } else if is_wanted || self.clock.elapsed() >= retry {
                let began = self.clock.elapsed();
                let freed = self.free();
                let freed = freed.inspect_err(|error| self.report("migrate", error));
                let is_stuck = freed.is_err() || self.excess(self.settings.high, 0) > 0;
                space.is_stuck.store(is_stuck, SeqCst);
                if is_stuck {
                    let others = "the remaining data is open, pinned, or not in the volume";
                    space
                        .obstacle
                        .lock()
                        .get_or_insert_with(|| others.to_owned());
                }
                // A fruitless walk of a large tree must not run all the time.
                let pause = backoff.failed();
                retry = self.clock.elapsed()
                    + pause.max((self.clock.elapsed() - began).min(Duration::from_secs(60)));
                if !is_stuck {
                    retry = self.clock.elapsed();
                }
            }
        }
    }

    /// Creates the ballast, or deletes it.
    pub(crate) fn keep_ballast(&self, is_wanted: bool) {
        let filesystem = &self.backing.filesystem;
        let len = filesystem
            .capacity()
            .map_or(0, |it| (it.total / 50).min(BALLAST_MAX));
        if !is_wanted || self.excess(self.settings.high, len) == 0 {
            let _ = filesystem.set_ballast(is_wanted.then_some(len));
        }
    }

    /// Migrates files until the low watermark is reached, or a new walk frees nothing. Expiring
    /// pins give way only to the high watermark.
    pub(crate) fn free(&self) -> Result<()> {
        let candidates = &mut self.space.cold.lock().files;
        let mut may_walk = true;
        loop {
            let mut wanted = self.excess(self.settings.low, 0);
            let spare = wanted.saturating_sub(self.excess(self.settings.high, 0));
            if wanted == 0 || self.is_detaching() {
                return Ok(());
            }
            let now_ms = self.clock.now_ms();
            let mut batch = Vec::new();
            while let Some(next) = candidates.pop_if(|next| {
                // The pinned ones come last, and only after a new walk has found no other.
                let is_due = next.heat_ms <= now_ms || !may_walk && wanted > spare;
                is_due && wanted > 0 && batch.len() < BATCH_MAX
            }) {
                wanted = wanted.saturating_sub(next.bytes);
                batch.push(next);
            }
            if !batch.is_empty() {
                may_walk |= self.release(&batch)? > 0;
            } else if std::mem::take(&mut may_walk) {
                *candidates = self.coldest()?;
            } else {
                return Ok(());
            }
        }
    }

    /// Makes room for `bytes` below the high watermark, at the cost of files that are colder than
    /// a time. It frees nothing if those do not suffice.
    pub(crate) fn make_room(&self, bytes: u64, than_ms: u64) -> Result<Option<Reservation<'_>>> {
        let promised = &self.space.promised;
        let mut cold = self.space.cold.lock();
        let mut may_walk = self.clock.elapsed() >= cold.next_walk;
        loop {
            // A running recall has its reservation as well as its promise.
            let reserved = self.space.reserved.load(SeqCst);
            let waiting = promised.load(SeqCst).saturating_sub(reserved);
            let mut wanted = self.excess(self.settings.high, bytes + waiting);
            if wanted == 0 {
                return Ok(Some(Reservation::new(promised, bytes)));
            }
            let mut kept = cold.files.len();
            while wanted > 0 && kept > 0 && cold.files[kept - 1].heat_ms < than_ms {
                kept -= 1;
                wanted = wanted.saturating_sub(cold.files[kept].bytes);
            }
            if wanted == 0 {
                self.release(&cold.files.split_off(kept))?;
            } else if std::mem::take(&mut may_walk) {
                let began = self.clock.elapsed();
                cold.files = self.coldest()?;
                cold.next_walk =
                    began + 5 * (self.clock.elapsed() - began).saturating_sub(QUICK_WALK);
            } else {
                return Ok(None);
            }
        }
    }

    /// The coldest files, the coldest last.
    fn coldest(&self) -> Result<Vec<Candidate>> {
        let mut coldest = BinaryHeap::new();
        self.backing.walk_files(&mut |entry| {
            coldest.extend(Candidate::of(&entry));
            if coldest.len() > CANDIDATES_MAX {
                coldest.pop();
            }
            Ok(())
        })?;
        Ok(coldest.into_sorted_vec().into_iter().rev().collect())
    }

    /// Uploads and migrates the candidates that are still cold. Returns how many it has freed.
    pub(crate) fn release(&self, batch: &[Candidate]) -> Result<u32> {
        let is_unchanged = |one: &&Candidate| {
            let found = self
                .backing
                .at(&one.place)
                .ok()
                .filter(|found| found.id == one.id);
            let heat_ms = |it: &Found| Usage::read(&it.file, &it.meta).heat_ms(&it.meta);
            found.is_some_and(|found| heat_ms(&found) <= one.heat_ms && !has_pin(&found.file))
                && matches!(self.backing.pinned_folder(one.place.folder), Ok(None))
                && !self.files.get(one.id).is_recalling.load(SeqCst)
        };
        let (failures, freed) = (AtomicU32::new(0), AtomicU32::new(0));
        let tolerate = |result: Result<()>| match result {
            Err(error) if error.is::<Busy>() => Ok(()),
            Err(error) => {
                // Writers wait again as soon as a file is freed.
                self.space.is_stuck.store(true, SeqCst);
                self.space.has_failed.store(true, SeqCst);
                *self.space.obstacle.lock() = Some(format!("{error:#}"));
                if error.is::<NoBackup>() || failures.fetch_add(1, SeqCst) >= FAILURES_MAX {
                    return Err(error);
                }
                self.report("migrate", &error);
                Ok(())
            }
            Ok(()) => {
                failures.store(0, SeqCst);
                Ok(())
            }
        };
        let cold = || batch.iter().filter(is_unchanged);
        let each = |step: &(dyn Fn(&Candidate) -> Result<()> + Sync)| {
            failures.store(0, SeqCst);
            self.cluster.each(cold(), |one| {
                if self.excess(99, 0) > 0 {
                    self.keep_ballast(false);
                }
                tolerate(step(one))
            })
        };
        let migrate = |one: &Candidate| {
            self.migrate(one.id, BACKUP_WAIT)?;
            let after = self.backing.find(one.id).map(|found| found.meta.allocated);
            if after.is_ok_and(|after| after < one.bytes) {
                freed.fetch_add(1, SeqCst);
                self.space.has_failed.store(false, SeqCst);
                self.space.is_stuck.store(false, SeqCst);
            }
            Ok(())
        };
        // What is uploaded already goes first. The rest is uploaded together, for one backup.
        let _ = each(&migrate);
        let uploaded = match self.config.read_only {
            true => Ok(()),
            false => each(&|one| self.upload(one.id, Some(&one.place))),
        };
        each(&migrate)?;
        match freed.into_inner() {
            0 => uploaded.map(|()| 0),
            freed => Ok(freed),
        }
    }
}

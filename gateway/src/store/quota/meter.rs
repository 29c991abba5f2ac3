//! One gateway's admission of writes under one quota.
//!
//! The meter keeps a *reading* of the usage, and the sum of this gateway's *unread* writes: those
//! that had not finished when the reading began. It admits a write if
//!
//! 1. the reading, the unread writes and the write's growth together are within the quota, and
//! 2. the unread writes, including this one, are within the *window*, or this is the only one.
//!
//! The overshoot is bounded. By rule 1, the newest reading to admit growth and the unread writes of
//! its gateway are within the quota. Any other write that it misses is unread on another gateway,
//! so by rule 2 each other gateway adds at most one window or one write. No clock is involved: a
//! stalled gateway cannot widen this bound.
//!
//! Unread writes count in full, even if they replace data. That data may be deleted, and its space
//! reused, before they commit.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use enfilade_meta::api::Result;
use tokio::sync::{Mutex, watch};

use super::{Amount, Excess, Quota};

/// The window is the quota divided by this.
const WINDOW_DIVISOR: u64 = 100;

/// The age up to which a reading is reused. It only keeps the typical overshoot below the bound.
const READING_AGE_MAX: Duration = Duration::from_secs(1);

/// The facts that a [`Meter`] needs about one write.
pub(super) trait Applicant: Sync {
    /// The quota, and the revision of its document.
    fn quota(&self) -> (Quota, u64);
    /// The usage of the new data.
    fn amount(&self) -> Amount;
    /// Monotonic time.
    fn now(&self) -> Duration;
    /// Reads the usage, including all writes that finished before the call.
    fn used(&self) -> impl Future<Output = Result<Amount>> + Send;
    /// Reads the usage of the data that the write replaces.
    fn replaced(&self) -> impl Future<Output = Result<Amount>> + Send;
}

/// A meter's decision. The outer result of its methods reports a failed metadata request.
pub(super) type Verdict<T> = std::result::Result<T, Excess>;

/// One gateway's state for one quota.
#[derive(Default)]
pub(super) struct Meter {
    /// Locked for a whole decision. The lock is fair, so small writes cannot starve a large one.
    reading: Mutex<Option<Reading>>,
    unread: watch::Sender<Unread>,
    /// The number of readings that have begun. It orders them and the arrivals of writes, which a
    /// clock could give the same time.
    begun: AtomicU64,
}

#[derive(Clone, Copy)]
struct Reading {
    /// The number of earlier readings.
    number: u64,
    revision: u64,
    began: Duration,
    used: Amount,
}

#[derive(Clone, Copy, Default)]
struct Unread {
    in_flight: Amount,
    finished: Amount,
}

/// An admitted write. Drop it when the write has been committed or refused.
pub(super) struct Reservation {
    meter: Arc<Meter>,
    amount: Amount,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.meter.unread.send_modify(|unread| {
            unread.in_flight = unread.in_flight - self.amount;
            unread.finished = unread.finished + self.amount;
        });
    }
}

impl Meter {
    /// Decides without reserving anything. Returns a length up to which the write would fit.
    pub(super) async fn check(&self, write: &impl Applicant) -> Result<Verdict<u64>> {
        let arrived = self.begun.load(Ordering::SeqCst);
        let mut reading = self.reading.lock().await;
        self.decide(&mut reading, write, arrived).await
    }

    /// Admits a write that is about to be committed.
    pub(super) async fn reserve(
        self: &Arc<Self>,
        write: &impl Applicant,
    ) -> Result<Verdict<Reservation>> {
        let arrived = self.begun.load(Ordering::SeqCst);
        let mut reading = self.reading.lock().await;
        let verdict = self.decide(&mut reading, write, arrived).await?;
        Ok(verdict.map(|_| {
            let (meter, amount) = (Arc::clone(self), write.amount());
            (self.unread).send_modify(|unread| unread.in_flight = unread.in_flight + amount);
            Reservation { meter, amount }
        }))
    }

    /// Only a reading that began after the write `arrived` refuses it, so space that a delete has
    /// freed is usable at once.
    async fn decide(
        &self,
        cached: &mut Option<Reading>,
        write: &impl Applicant,
        arrived: u64,
    ) -> Result<Verdict<u64>> {
        let ((quota, revision), amount) = (write.quota(), write.amount());
        let window = Quota {
            bytes: quota.bytes.map(|max| max / WINDOW_DIVISOR),
            objects: quota.objects.map(|max| max / WINDOW_DIVISOR),
        };
        let is_recent = |reading: &Reading| {
            reading.revision == revision && write.now() <= reading.began + READING_AGE_MAX
        };
        let mut reading = match cached.filter(is_recent) {
            Some(reading) => reading,
            None => self.read(cached, write).await?,
        };
        loop {
            let unread = *self.unread.borrow();
            let (unread, is_current) = (
                unread.in_flight + unread.finished,
                reading.number >= arrived,
            );
            if window.exceeded(unread, amount).is_none() || (is_current && unread.is_zero()) {
                let used = reading.used + unread;
                let replaced = match quota.exceeded(used, amount) {
                    Some(_) => write.replaced().await?,
                    None => Amount::default(),
                };
                if quota.exceeded(used, amount - replaced).is_none() {
                    let free = quota.bytes.unwrap_or(u64::MAX).saturating_sub(used.bytes);
                    return Ok(Ok(free.saturating_add(replaced.bytes)));
                }
                let excess = quota.exceeded(reading.used, amount - replaced);
                if let Some(excess) = excess.filter(|_| is_current) {
                    return Ok(Err(excess));
                }
            }
            let is_worth_reading =
                |unread: &Unread| unread.in_flight.is_zero() || !unread.finished.is_zero();
            // The meter owns the sender, so the channel cannot close.
            let _ = self.unread.subscribe().wait_for(is_worth_reading).await;
            reading = self.read(cached, write).await?;
        }
    }

    async fn read(&self, cached: &mut Option<Reading>, write: &impl Applicant) -> Result<Reading> {
        let (began, finished) = (write.now(), self.unread.borrow().finished);
        let reading = Reading {
            number: self.begun.fetch_add(1, Ordering::SeqCst),
            revision: write.quota().1,
            began,
            used: write.used().await?,
        };
        (self.unread).send_modify(|unread| unread.finished = unread.finished - finished);
        Ok(*cached.insert(reading))
    }
}

#[cfg(test)]
mod tests;

//! Counts what a task spends at providers, and keeps a job within its budget.
//!
//! The tasks of a job run on several gateways. Each stores a *ceiling* up to which it may spend,
//! and only then reads those of the others, so two tasks never count on the same money. Within a
//! task, each step holds its expected cost until the traffic that it caused has been counted.
//! A holder that loses its lease cannot store its last traffic, so its ceiling counts as used.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};

use enfilade_meta::api::residency::RemoteId;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::bill::{Estimate, MONEY_PARTS};
use super::state::TaskState;
use super::task::Lease;
use super::{Charge, JobError, Shape, TaskContext, catalog};
use crate::store::remotes::{Remote, Tally};

/// A task raises its ceiling beyond its need by this fraction of that need, or of the money that is
/// left if that is less. A lost lease forfeits the excess.
const GRANT_DIVISOR: u128 = 64;

/// The most subjects whose shares are remembered.
const SHARES_MAX: usize = 20_000;

/// The spending of one attempt of a task. Money is in [`MONEY_PARTS`].
#[derive(Default)]
pub(super) struct Spending {
    pub(super) tally: Tally,
    /// The expected cost of the steps that are under way.
    held: watch::Sender<u128>,
    /// That of the downloads which this attempt has found waiting for a restore.
    promised: Mutex<u128>,
    /// Whether a restore was put off, because the budget does not cover it.
    is_short: AtomicBool,
    /// The thousandths that are left of what was last paid for, by subject.
    shares: Mutex<HashMap<String, u64>>,
    /// The revision of the job's document, and its budget. Steps are admitted under this lock.
    budget: tokio::sync::Mutex<(u64, Option<u128>)>,
}

/// The money for one step. Its holder must not ask for more.
pub(crate) struct Hold<'a> {
    task: &'a TaskContext,
    estimate: Estimate,
    money: u128,
}

impl Hold<'_> {
    /// Records that the step was done.
    pub(crate) fn finish(self) {
        self.task.position.lock().state.estimate.add(&self.estimate);
    }
}

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        self.task
            .spending
            .held
            .send_modify(|held| *held -= self.money);
    }
}

impl TaskContext {
    /// Moves the counted traffic into the task's state.
    pub(super) fn book_traffic(&self) {
        for (remote, [writes, reads, restores, up, down]) in self.spending.tally.take() {
            self.book(
                remote,
                Charge {
                    milli_writes: 1000 * writes,
                    milli_reads: 1000 * reads,
                    milli_restores: 1000 * restores,
                    up,
                    down,
                    restored: 0,
                },
            );
        }
    }

    /// Adds a charge that the task has caused.
    pub(crate) fn book(&self, tier: RemoteId, charge: Charge) {
        let spent = self.price(tier, |_| charge);
        self.position.lock().state.spent.add(&spent);
    }

    /// Takes `milli` thousandths of something that versions share, such as a pack. Returns whether
    /// this version begins another, and so bears its whole cost.
    pub(crate) fn begins(&self, subject: &str, milli: u64) -> bool {
        let mut shares = self.spending.shares.lock();
        if shares.len() >= SHARES_MAX {
            shares.clear();
        }
        let left = shares.get(subject).and_then(|left| left.checked_sub(milli));
        shares.insert(
            subject.to_owned(),
            left.unwrap_or(1000u64.saturating_sub(milli)),
        );
        left.is_none()
    }

    /// The number of earlier calls for the same subject.
    pub(crate) fn nth(&self, subject: String) -> u64 {
        let mut shares = self.spending.shares.lock();
        let count = shares.entry(subject).or_default();
        std::mem::replace(count, *count + 1)
    }

    /// Sets money aside for the download of a version that is being restored, so that no restore
    /// is paid for in vain.
    pub(crate) fn promise(&self, tier: RemoteId, of: impl FnOnce(&Remote) -> Charge) {
        if self.shape == Shape::Scan {
            let (money, mut promised) = (self.price(tier, of), self.spending.promised.lock());
            *promised += money.committed();
            let owed = &mut self.position.lock().state.owed;
            *owed = (*owed).max(*promised);
        }
    }

    /// Whether the budget covers no further restore, so that a scan need not look at more versions.
    pub(super) fn is_short_of_money(&self) -> bool {
        self.spending.is_short.load(Ordering::Relaxed)
    }

    /// Admits a step that is expected to cause a charge.
    ///
    /// # Errors
    /// `Interrupted` once it has paused the job, because the budget does not cover the step.
    pub(crate) async fn afford(
        &self,
        tier: RemoteId,
        of: impl FnOnce(&Remote) -> Charge,
    ) -> Result<Hold<'_>, JobError> {
        let hold = self.hold(self.price(tier, of), None).await?;
        // It may be a download for which the money was set aside.
        let promised = *self.spending.promised.lock();
        let owed = &mut self.position.lock().state.owed;
        *owed = owed.saturating_sub(hold.money).max(promised);
        Ok(hold)
    }

    /// Admits a restore, if the budget also covers its `download`, and those of earlier restores.
    ///
    /// # Errors
    /// `Waiting` if it does not, until those are done; then as for [`Self::afford`].
    pub(crate) async fn afford_restore(
        &self,
        tier: RemoteId,
        of: impl FnOnce(&Remote) -> Charge,
        download: Charge,
    ) -> Result<Hold<'_>, JobError> {
        let download = self.price(tier, |_| download).committed();
        self.hold(self.price(tier, of), Some(download)).await
    }

    async fn hold(&self, estimate: Estimate, download: Option<u128>) -> Result<Hold<'_>, JobError> {
        let money = estimate.committed() + download.unwrap_or(0);
        let mut known = self.spending.budget.lock().await;
        let documents = self.store().view.documents();
        let revision = (documents.get(&catalog::key(self.id()))).map_or(0, |it| it.revision);
        if known.0 != revision {
            let micros = catalog::budget(&documents, self.id());
            *known = (revision, micros.map(|it| u128::from(it) * MONEY_PARTS));
            // The steps that are under way stay covered.
            let under_way = *self.spending.held.borrow();
            self.book_traffic();
            let state = &mut self.position.lock().state;
            state.ceiling = state.ceiling.min(state.used() + under_way);
        }
        if let Some(budget) = known.1 {
            let cause = if estimate.lacks_prices {
                Some("a tier has no prices; set them again, and renew the budget")
            } else if !Box::pin(self.admit(money, download.is_some(), budget)).await? {
                Some("its next step would exceed the budget; raise that")
            } else {
                None
            };
            if let Some(cause) = cause {
                catalog::pause_for_budget(self.store(), (self.id(), revision), cause).await?;
                return Err(JobError::Interrupted);
            }
        }
        (self.spending.held).send_modify(|held| *held += money);
        Ok(Hold {
            task: self,
            estimate,
            money,
        })
    }

    /// Whether the budget covers a step.
    async fn admit(&self, money: u128, is_restore: bool, budget: u128) -> Result<bool, JobError> {
        let mut held = self.spending.held.subscribe();
        loop {
            let under_way = *held.borrow_and_update();
            self.book_traffic();
            let (spent, ceiling, owed) = {
                let state = &self.position.lock().state;
                let owed = if is_restore { state.owed } else { 0 };
                (state.used(), state.ceiling, owed)
            };
            let needed = spent + under_way + owed + money;
            let is_short = owed > 0 && self.is_short_of_money();
            if !is_short && (needed <= ceiling || self.raise_ceiling(needed, budget).await?) {
                return Ok(true);
            }
            if is_short || (under_way == 0 && owed > 0) {
                self.spending.is_short.store(true, Ordering::Relaxed);
                return Err(JobError::Waiting(
                    "the budget covers no further restore".to_owned(),
                ));
            }
            if under_way == 0 {
                return Ok(false);
            }
            // A step that is under way counts twice: by its hold, and by its traffic so far.
            drop(held.changed().await);
        }
    }

    /// Tries to raise the ceiling to at least `needed`.
    async fn raise_ceiling(&self, needed: u128, budget: u128) -> Result<bool, JobError> {
        let Some(left) = budget.checked_sub(self.claims_of_others().await? + needed) else {
            return Ok(false);
        };
        let set = |ceiling| std::mem::replace(&mut self.position.lock().state.ceiling, ceiling);
        let wanted = needed + left.min(needed) / GRANT_DIVISOR;
        let before = set(wanted);
        let confirmed = async {
            self.persist(Lease::Renew, None).await?;
            match self.claims_of_others().await? + wanted <= budget {
                true => Ok(true),
                false => Err(JobError::Retry(
                    "another task has claimed the same money".to_owned(),
                )),
            }
        };
        confirmed.await.inspect_err(|_| _ = set(before))
    }

    async fn claims_of_others(&self) -> Result<u128, JobError> {
        let claim = |state: &TaskState| (state.used() + state.owed).max(state.ceiling);
        Ok(self.states_of_others().await?.iter().map(claim).sum())
    }

    /// The stored states of the job's other tasks.
    pub(super) async fn states_of_others(&self) -> Result<Vec<TaskState>, JobError> {
        let mut states = Vec::new();
        for partition in self.store().metadata.work().status().await? {
            let is_own = |row| (partition.partition, row) == (self.partition, self.row);
            let rows = super::slices::rows(&partition, self.id());
            states.extend(rows.filter(|task| !is_own(task.job)).map(TaskState::of));
        }
        Ok(states)
    }

    /// Gives up the money that the task has not spent, and does not owe. An attempt that `is_whole`
    /// has seen every version that waits for a restore.
    pub(super) fn release_ceiling(&self, is_whole: bool) {
        self.book_traffic();
        let promised = *self.spending.promised.lock();
        let state = &mut self.position.lock().state;
        state.ceiling = 0;
        if is_whole {
            state.owed = promised;
        }
    }
}

//! Attributes the traffic with remotes to the task that causes it.

use std::collections::BTreeMap;
use std::sync::Arc;

use enfilade_meta::api::residency::RemoteId;
use enfilade_remote::Usage;
use parking_lot::Mutex;

tokio::task_local! {
    static CURRENT: Option<Tally>;
}

/// The requests and bytes of one task since they were last taken. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Tally(Arc<Mutex<BTreeMap<RemoteId, Traffic>>>);

/// Writes, reads, restores, bytes up and bytes down. Deletes are free. An amount is negative if a
/// request was refunded after it had been taken.
type Traffic = [i64; 5];

impl Tally {
    /// Counts what `work` causes.
    pub(crate) fn over<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(Some(self.clone()), work)
    }

    /// Counts `work` for the caller's tally, also if it is spawned.
    pub(crate) fn inherit<F: Future>(work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(CURRENT.try_get().ok().flatten(), work)
    }

    /// Counts `work` for no task.
    pub(super) fn exempt<F: Future>(work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(None, work)
    }

    /// Takes the amounts of each [`Traffic`], and leaves the debts.
    pub(crate) fn take(&self) -> Vec<(RemoteId, [u64; 5])> {
        let take = |amount: &mut i64| {
            std::mem::replace(amount, 0.min(*amount))
                .max(0)
                .unsigned_abs()
        };
        let mut all = self.0.lock();
        let taken = all
            .iter_mut()
            .map(|(remote, it)| (*remote, it.each_mut().map(take)));
        taken.filter(|(_, amounts)| *amounts != [0; 5]).collect()
    }

    /// Adds to the caller's tally, if it has one.
    pub(super) fn count(remote: RemoteId, usage: Usage, amount: i64) {
        let Ok(Some(tally)) = CURRENT.try_get() else {
            return;
        };
        let index = match usage {
            Usage::Write => 0,
            Usage::Read => 1,
            Usage::Restore => 2,
            Usage::Upload => 3,
            Usage::Download => 4,
            Usage::Delete => return,
        };
        tally.0.lock().entry(remote).or_default()[index] += amount;
    }
}

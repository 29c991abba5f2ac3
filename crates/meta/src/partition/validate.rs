//! Request validation and deduplication, which precede every operation.

use enfilade_placement::Epoch;

use crate::api::command::{
    GroupTime, KeyOp, Outcome, PartitionCommand, PartitionEnvelope, Refusal,
};
use crate::api::key::RowPrefix;
use crate::partition::keys::{Kind, Side};
use crate::partition::state::{self, Range, Settings, StoredResult};
use crate::rows::{Rows as _, RowsError, Table, Txn};
use crate::typed;

/// How long the result of a request is kept (PROTOCOLS 2), in milliseconds of partition time.
const RESULTS_KEPT_MS: u64 = 60 * 60 * 1000;

/// Validates and deduplicates one request.
pub(super) struct Validator<'e> {
    side: Side,
    envelope: &'e PartitionEnvelope,
    row: RowPrefix,
}

impl<'e> Validator<'e> {
    /// Creates a validator for a request on the rows with prefix `row`.
    pub(super) const fn new(side: Side, envelope: &'e PartitionEnvelope, row: RowPrefix) -> Self {
        Self {
            side,
            envelope,
            row,
        }
    }

    /// Runs `act` at most once per request and stores its outcome.
    ///
    /// The order of checks matters. The range comes first: a partition that does not own the key
    /// cannot know whether the request was applied, and must not claim that it was not. Next, a
    /// retry gets its stored result regardless of the current state. Only then is the request
    /// itself validated.
    pub(super) fn pass(
        self,
        txn: &mut Txn<'_>,
        covers: impl Fn(&Range, &RowPrefix) -> bool,
        act: impl FnOnce(&mut Txn<'_>, GroupTime) -> Result<Outcome, RowsError>,
    ) -> Result<Outcome, RowsError> {
        let range = state::range(txn, self.side)?;
        let epoch = range.as_ref().map_or(Epoch::new(0), |range| range.epoch);
        if !range.is_some_and(|range| covers(&range, &self.row)) {
            return Ok(Err(Refusal::StaleRoute(epoch)));
        }
        let now = state::clock(txn, self.side)?.now;
        let (key, former_key) = self.result_keys(txn, now)?;
        for key in std::iter::once(&key).chain(&former_key) {
            if let Some(first) = typed::load::<StoredResult>(txn, Table::Side, key)? {
                return Ok(first.outcome);
            }
        }
        if now > self.envelope.deadline {
            return Ok(Err(Refusal::Expired));
        }
        // A single-key command only needs its key to be in range, so a route from before a split
        // still works. A bucket command must reach all of the bucket's partitions.
        let of_bucket = matches!(self.envelope.command, PartitionCommand::Bucket { .. });
        if of_bucket && self.envelope.epoch < epoch {
            return Ok(Err(Refusal::StaleRoute(epoch)));
        }
        // A nested transaction, so that a refusal leaves no writes.
        let mut own = Txn::new(txn);
        let outcome = act(&mut own, now)?;
        let writes = own.into_writes();
        if outcome.is_ok() {
            typed::merge(txn, writes);
        }
        // Keep the result at least until the deadline, after which a retry is refused anyway.
        let until = GroupTime(now.0.saturating_add(RESULTS_KEPT_MS)).max(self.envelope.deadline);
        let stored = StoredResult {
            until,
            outcome: outcome.clone(),
        };
        state::store_until(txn, self.side, key, until, &stored)?;
        Ok(outcome)
    }

    /// The key of the request's result, and the one that an earlier attempt may have used instead.
    fn result_keys(
        &self,
        txn: &Txn<'_>,
        now: GroupTime,
    ) -> Result<(Vec<u8>, Option<Vec<u8>>), RowsError> {
        let long = || self.side.result(&self.row, self.envelope.request);
        if matches!(self.envelope.command, PartitionCommand::Key { .. })
            && let Some(long_until) = state::shortened(txn, self.side)?
        {
            let short = self.side.short_result(&self.row, self.envelope.request);
            return Ok((short, (now <= long_until).then(long)));
        }
        Ok((long(), None))
    }
}

/// Makes single-key commands store short results. A repetition changes nothing.
pub(super) fn shorten_results(txn: &mut Txn<'_>, side: Side) -> Result<(), RowsError> {
    if state::shortened(txn, side)?.is_some() {
        return Ok(());
    }
    let (first, _) = side.all(Kind::Expiry);
    let last = txn.last(Table::Side, &first, &side.expiry(GroupTime(u64::MAX), &[]))?;
    let last = last.and_then(|(entry, _)| side.expiry_target(&entry));
    let long_until = last.map(|(until, _)| until).unwrap_or_default();
    typed::store(txn, Table::Side, side.single(Kind::Shortened), &long_until);
    Ok(())
}

/// Checks a single-key command against its bucket's settings (PROTOCOLS 6). Condemning is exempt:
/// it is not a write to the bucket, and its senders do not track buckets, which may have been
/// deleted.
pub(super) fn refuses(settings: &Settings, revision: u64, op: &KeyOp) -> Option<Refusal> {
    if matches!(op, KeyOp::Condemn { .. }) {
        return None;
    }
    if revision < settings.revision {
        return Some(Refusal::StaleRevision(settings.revision));
    }
    settings.fenced.then_some(Refusal::BucketFenced)
}

//! The partition state machine: a pure function from rows and a command to rows and a reply.
//!
//! It uses no clock, I/O or lock. All inputs are in the command or the rows, so every replica
//! reaches the same state. Row keys are in `keys`, row values in `state` and
//! [`crate::api::record`], commands under `apply`, one per file, and queries in [`read`].

mod apply;
#[cfg(any(test, feature = "test-util"))]
pub mod check;
mod content;
mod copies;
pub mod journal;
mod keyed;
mod keys;
mod outbox;
mod part;
pub mod read;
mod recount;
pub mod restored;
mod state;
mod tasks;
#[cfg(test)]
mod tests;
mod upload;
mod validate;

use enfilade_placement::{BucketId, PartitionId};

use crate::api::command::{GroupTime, KeyReply, Outcome, PartitionCommand, PartitionEnvelope};
use crate::api::key::{ObjectKey, RowPrefix};
use crate::api::root::Partition;
use crate::rows::{RowWrite, Rows, RowsError, Table, Txn};
use crate::typed;

use self::validate::Validator;
use keyed::KeyRows;
use keys::{Kind, Side};
use state::{Clock, Range, Settings};

/// How long after its first proposal a command may be applied, in milliseconds of partition time:
/// proposers set [`PartitionEnvelope::deadline`] to the group's time plus this (PROTOCOLS 2).
pub const DEADLINE_MS: u64 = 10 * 60 * 1000;

/// Default grace period before members drop a dead blob, in milliseconds of partition time. It lets
/// in-flight reads finish (PROTOCOLS 20).
pub const GARBAGE_GRACE_MS: u64 = 10 * 60 * 1000;

/// Maximum retention of deleted data for in-flight reads, in milliseconds of partition time
/// (PROTOCOLS 20).
const READS_MAX_MS: u64 = 24 * 60 * 60 * 1000;

/// Applies one command from the log to the rows of `group`.
///
/// A retried request returns its first result and changes nothing. A refusal changes nothing
/// either. [`Refusal::StaleRoute`] and [`Refusal::Expired`] are not stored as results; the former
/// may be retried with the same request id.
///
/// Commands other than those of keys, buckets and tasks ignore deadline and epoch and are not
/// deduplicated: a leader proposes each tick once, and the others are safe to repeat.
///
/// [`Refusal::StaleRoute`]: crate::api::command::Refusal::StaleRoute
/// [`Refusal::Expired`]: crate::api::command::Refusal::Expired
///
/// # Errors
/// When rows cannot be read or decoded. The replica must stop and discard the transaction.
pub fn apply(
    txn: &mut Txn<'_>,
    group: PartitionId,
    envelope: &PartitionEnvelope,
) -> Result<Outcome, RowsError> {
    let side = Side::new(group);
    match &envelope.command {
        PartitionCommand::Key {
            bucket,
            revision,
            key,
            op,
        } => {
            let row = ObjectKey::new(*bucket, key.as_str()).row_prefix();
            let validator = Validator::new(side, envelope, row.clone());
            validator.pass(txn, Range::holds, |txn, now| {
                let settings = apply::bucket::settings(txn, side, *bucket)?;
                if let Some(refusal) = validate::refuses(&settings, *revision, op) {
                    return Ok(Err(refusal));
                }
                let mut rows = KeyRows::new(txn, side, row, settings, now);
                let outcome = apply::key(&mut rows, op)?;
                if outcome.is_ok() {
                    rows.count(*bucket)?;
                }
                Ok(outcome)
            })
        }
        PartitionCommand::Bucket {
            bucket,
            revision,
            versioning,
            fenced,
            abort_uploads,
        } => {
            let settings = Settings {
                revision: *revision,
                versioning: *versioning,
                fenced: *fenced,
            };
            let validator = Validator::new(side, envelope, RowPrefix::of_bucket(*bucket));
            validator.pass(txn, Range::touches, |txn, _| {
                apply::bucket::apply(txn, side, *bucket, settings, *abort_uploads)
            })
        }
        PartitionCommand::Task { job, op } => {
            // No bucket has id 0, so a split never copies these results.
            let validator = Validator::new(side, envelope, RowPrefix::of_bucket(BucketId::new(0)));
            let act = |txn: &mut Txn<'_>, now| tasks::apply(txn, side, now, *job, op);
            validator.pass(txn, |_, _| true, act)
        }
        PartitionCommand::Journal(op) => journal::apply(txn, side, op),
        PartitionCommand::SkipStamps(count) => apply::skip_stamps::apply(txn, side, *count),
        PartitionCommand::ShortenResults => {
            validate::shorten_results(txn, side).map(|()| Ok(KeyReply::Done))
        }
        PartitionCommand::AckGarbage(acks) => {
            apply::ack_garbage::apply(txn, side, acks)?;
            Ok(Ok(KeyReply::Done))
        }
        PartitionCommand::Tick { elapsed_ms } => {
            apply::tick::apply(txn, side, *elapsed_ms)?;
            Ok(Ok(KeyReply::Done))
        }
        PartitionCommand::Replicas { change } => note_replicas(txn, side, change.get()),
        PartitionCommand::Divide { split, child, at } => {
            apply::split::divide(txn, side, *split, *child, at)?;
            Ok(Ok(KeyReply::Done))
        }
        PartitionCommand::CopyForChild { split } => {
            apply::split::copy(txn, side, *split)?;
            Ok(Ok(KeyReply::Done))
        }
        PartitionCommand::Split { split } => apply::split::split(txn, side, *split).map(Ok),
    }
}

/// Records the latest membership change that a leader has acted on.
fn note_replicas(txn: &mut Txn<'_>, side: Side, change: u64) -> Result<Outcome, RowsError> {
    let last = state::counter(txn, side, Kind::Replicas)?.max(change);
    typed::store(txn, Table::Side, side.single(Kind::Replicas), &last);
    Ok(Ok(KeyReply::Done))
}

/// Whether a key of [`Table::Side`] belongs to a whole partition or bucket, so that the commands
/// for many object keys read it. Such a key has a group, a kind and at most a bucket id.
pub const fn is_shared_side_row(key: &[u8]) -> bool {
    key.len() <= 4 + 1 + 8
}

/// Whether a write is to a stored request result or an expiry entry.
pub fn is_kept_for_a_while(write: &RowWrite) -> bool {
    let kinds = [Kind::Result, Kind::ShortResult, Kind::Expiry].map(|kind| kind as u8);
    write.table == Table::Side && write.key.get(4).is_some_and(|kind| kinds.contains(kind))
}

/// Writes the initial rows of an empty partition: range, epoch and time 0. Idempotent, so that it
/// can be repeated after a crash.
///
/// # Errors
/// When rows cannot be read.
pub fn create(txn: &mut Txn<'_>, partition: &Partition) -> Result<(), RowsError> {
    let side = Side::new(partition.id);
    let key = side.single(Kind::Range);
    if txn.get(Table::Side, &key)?.is_some() {
        return Ok(());
    }
    let range = Range {
        epoch: partition.epoch,
        start: partition.start.clone(),
        end: partition.end.clone(),
    };
    typed::store(txn, Table::Side, key, &range);
    let clock = Clock {
        now: GroupTime(0),
        expired: GroupTime(0),
    };
    typed::store(txn, Table::Side, side.single(Kind::Clock), &clock);
    typed::store(txn, Table::Side, side.single(Kind::Stamp), &0u64);
    typed::store(txn, Table::Side, side.single(Kind::Sequence), &0u64);
    Ok(())
}

//! The root group's state machine: topology, volumes, buckets, documents and partitions.
//!
//! Pure, like the partition state machine. Commands are under `apply`, one per file; row keys are
//! in `keys` and queries in [`read`].

mod apply;
#[cfg(any(test, feature = "test-util"))]
pub mod check;
pub mod documents;
mod keys;
pub mod read;
pub mod restored;
mod state;
#[cfg(test)]
mod tests;
pub mod watch;
pub mod written;

use crate::api::command::GroupTime;
use crate::api::level::Level;
use crate::api::root::{RootCommand, RootEnvelope, RootOutcome, RootRefusal, RootReply};
use crate::rows::{RowsError, Table, Txn};
use crate::typed;

use state::{ApplyError, State, StoredResult};

/// How long after its first proposal a command may be applied, in milliseconds of the group's time
/// (PROTOCOLS 2).
pub const DEADLINE_MS: u64 = 10 * 60 * 1000;

/// How long the result of a request is kept, in milliseconds of the group's time (PROTOCOLS 2).
const RESULTS_KEPT_MS: u64 = 60 * 60 * 1000;

/// Applies one command from the log.
///
/// A retried request returns its first result and changes nothing. A refusal changes nothing
/// either; [`RootRefusal::NotBorn`] and [`RootRefusal::Expired`] are not stored as results. Ticks
/// are not deduplicated: a leader proposes each once. The revision increases exactly when something
/// visible through [`read`], other than the time, changes.
///
/// # Errors
/// When rows cannot be read or decoded. The replica must stop and discard the transaction.
pub fn apply(txn: &mut Txn<'_>, envelope: &RootEnvelope) -> Result<RootOutcome, RowsError> {
    if let RootCommand::Tick { elapsed_ms } = &envelope.command {
        return apply::tick::apply(txn, *elapsed_ms);
    }
    let key = keys::result(envelope.request);
    if let Some(first) = typed::load::<StoredResult>(txn, Table::Root, &key)? {
        return Ok(first.outcome);
    }
    let now = state::clock(txn)?.now;
    if now > envelope.deadline {
        return Ok(Err(RootRefusal::Expired));
    }
    // A nested transaction, so that a refusal leaves no writes.
    let mut own = Txn::new(txn);
    let outcome = match act(&mut own, envelope) {
        Ok(reply) => Ok(reply),
        Err(ApplyError::Refused(refusal)) => Err(refusal),
        Err(ApplyError::Rows(error)) => return Err(error),
    };
    let writes = own.into_writes();
    match &outcome {
        Ok(_) => typed::merge(txn, writes),
        Err(RootRefusal::NotBorn) => return Ok(outcome),
        Err(_) => {}
    }
    // Keep the result at least until the deadline, after which a retry is refused anyway.
    let until = GroupTime(now.0.saturating_add(RESULTS_KEPT_MS)).max(envelope.deadline);
    let stored = StoredResult {
        until,
        outcome: outcome.clone(),
    };
    txn.put(
        Table::Root,
        keys::expiry(until, envelope.request),
        Vec::new(),
    );
    typed::store(txn, Table::Root, key, &stored);
    Ok(outcome)
}

/// Sets the state of recovery without a restore.
#[cfg(any(test, feature = "test-util"))]
pub(crate) fn set_recovery(
    txn: &mut Txn<'_>,
    recovery: crate::api::restore::Recovery,
) -> Result<(), RowsError> {
    if let Some(head) = state::head(txn)? {
        let mut state = State::new(txn, head);
        state.set_recovery(Some(recovery));
        state.finish();
    }
    Ok(())
}

fn act(txn: &mut Txn<'_>, envelope: &RootEnvelope) -> Result<RootReply, ApplyError> {
    let head = state::head(txn)?;
    let init = match &envelope.command {
        RootCommand::Init(birth) => Some((birth, Level::FIRST)),
        RootCommand::InitAt(birth, level) => Some((birth, *level)),
        _ => None,
    };
    if let Some((birth, level)) = init {
        return match head {
            Some(head) => Err(RootRefusal::Born(head.cluster).into()),
            None => Ok(apply::init::apply(txn, birth, level)),
        };
    }
    let head = head.ok_or(RootRefusal::NotBorn)?;
    let mut state = State::new(txn, head);
    let reply = apply::command(&mut state, envelope)?;
    state.finish();
    Ok(reply)
}

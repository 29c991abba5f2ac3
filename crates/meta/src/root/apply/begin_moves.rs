//! Begins moves of members of sealed volumes (PROTOCOLS 12 and 21).

use enfilade_placement::{DriveId, DriveState, EnclosureState, IntentId, Volume};

use crate::api::level::Level;
use crate::api::moves::{Intent, MoveOrder, Reason, Stage, may_move};
use crate::api::root::RootReply;
use crate::root::keys::{self, Kind};
use crate::root::state::{self, ApplyError, DriveRow, State};
use crate::rows::Table;
use crate::typed;

use super::ledger;

/// Starts the valid moves and skips the others: the state may have changed since planning, which
/// does not invalidate the rest of the plan.
pub(super) fn apply(
    state: &mut State<'_, '_>,
    orders: &[MoveOrder],
) -> Result<RootReply, ApplyError> {
    let span = keys::all(Kind::Intent);
    let under_way = typed::collect::<Intent>(state.rows(), Table::Root, &span, usize::MAX)?;
    let making = || under_way.iter().filter(|(_, one)| one.stage == Stage::Make);
    let now = state::clock(state.rows())?.now;
    if making().next().is_none() {
        state.head.work.begin(now);
    }
    if !making().any(|(_, one)| one.reason == Reason::Repair) {
        state.head.repair.begin(now);
    }
    let mut begun = Vec::new();
    for order in orders {
        let Some(from) = fit(state, order)? else {
            continue;
        };
        let intent = Intent {
            id: IntentId::new(state.head.next.intent),
            volume: order.volume,
            member: order.member,
            from,
            to: order.to,
            reason: order.reason,
            stage: Stage::Make,
            suspects: ledger::fragments(state, order.volume, order.member)?,
        };
        state.head.next.intent += 1;
        state.set(keys::intent(order.volume, order.member), &intent)?;
        begun.push(intent);
    }
    Ok(RootReply::Intents(begun))
}

/// If the move is valid, returns the member's current drive (inner `None`: vacant).
fn fit(state: &State<'_, '_>, order: &MoveOrder) -> Result<Option<Option<DriveId>>, ApplyError> {
    let key = keys::volume(order.volume);
    let Some(volume) = state.load::<Volume>(&key)? else {
        return Ok(None);
    };
    let Some(from) = volume.members.get(usize::from(order.member)).copied() else {
        return Ok(None);
    };
    let current = may_move(&volume) && from == order.from;
    let new = volume.member_of(order.to).is_none() && is_target(state, order)?;
    if !current || !new || is_paused(state, order) {
        return Ok(None);
    }
    let span = keys::intents_of_volume(order.volume);
    let intents = typed::collect::<Intent>(state.rows(), Table::Root, &span, usize::MAX)?;
    // Repair only a shard that is still lost: its node may have returned.
    let lost = match from {
        None => true,
        Some(drive) => !is_there(state, drive)?,
    };
    if order.reason == Reason::Repair && !lost {
        return Ok(None);
    }
    // A just-moved shard that is lost again or must move on does not wait for its check stage,
    // which runs at the final target. Rebalancing alone never moves a shard twice in a row.
    let goes_on = lost || order.reason != Reason::Rebalance;
    let taken = |(_, one): &(_, Intent)| {
        let over = goes_on && one.stage == Stage::Check;
        one.to == order.to || (one.member == order.member && !over)
    };
    Ok((!intents.iter().any(taken)).then_some(from))
}

/// Whether the order's drive may take the shard. A draining one takes a member back that lacks
/// fragments: it may hold the last ones (PROTOCOLS 21).
fn is_target(state: &State<'_, '_>, order: &MoveOrder) -> Result<bool, ApplyError> {
    if state.takes_volumes(order.to)? {
        return Ok(true);
    }
    Ok(state.head.level >= Level::FOURTH
        && order.reason == Reason::Spread
        && is_there(state, order.to)?
        && !ledger::fragments(state, order.volume, order.member)?.is_empty())
}

/// Whether the order was overtaken by a pause. Its intent would outlast `rebalance cancel`.
fn is_paused(state: &State<'_, '_>, order: &MoveOrder) -> bool {
    state.head.level >= Level::FOURTH && state.head.moves_paused && order.reason != Reason::Repair
}

/// Whether a drive's data is believed to be available.
fn is_there(state: &State<'_, '_>, id: DriveId) -> Result<bool, ApplyError> {
    let Some(row) = state.load::<DriveRow>(&keys::drive(id))? else {
        return Ok(false);
    };
    let enclosure = state.enclosure(row.drive.enclosure)?.state;
    let answers = matches!(enclosure, EnclosureState::Up | EnclosureState::Suspect);
    let own = row.drive.state != DriveState::Returned;
    Ok(row.drive.state.is_served() && own && answers)
}

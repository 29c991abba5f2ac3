//! Drops the moves that could wait for each other for ever.
//!
//! A move starts only when its target has room, so full drives cannot exchange shards, although
//! the final placement would fit. Spreading volumes on a nearly full cluster invites such cycles.

use super::finish::change;
use super::state::{MOVE_LIMIT_PERCENT, State};
use super::{Move, Reason};

/// Removes from `moves`, and undoes in `state`, the optional moves that may never find room.
/// `before` is the bytes on each drive before the plan. Returns whether the others all find room.
pub(super) fn drop_cycles(
    state: &mut State<'_>,
    before: &[u64],
    moves: &mut Vec<(usize, Move)>,
) -> bool {
    let sites = state.sites;
    let free = |drive| {
        i128::from(sites.room(drive, MOVE_LIMIT_PERCENT)) - i128::from(before[drive as usize])
    };
    let mut room: Vec<i128> = sites.all().map(free).collect();
    let mut incoming = vec![0i128; sites.len()];
    let mut sources = vec![Vec::new(); sites.len()];
    let ends = |step: &Move| {
        let to = sites.index(step.to).expect("a target is in the topology");
        (step.from.and_then(|from| sites.index(from)), to)
    };
    for (_, step) in moves.iter() {
        let (from, to) = ends(step);
        incoming[to as usize] += i128::from(step.bytes);
        sources[to as usize].extend(from.map(|from| (from as usize, step.bytes)));
    }
    // The moves to a drive that has room for all of them run in any order, and free their sources.
    let mut pending: Vec<usize> = (0..sites.len()).collect();
    while let Some(drive) = pending.pop() {
        if incoming[drive] <= room[drive] {
            for (source, bytes) in std::mem::take(&mut sources[drive]) {
                room[source] += i128::from(bytes);
                pending.push(source);
            }
        }
    }
    let mut have_room = true;
    moves.retain(|(volume, step)| {
        let (from, to) = ends(step);
        let left = room[to as usize] - i128::from(step.bytes);
        if let Some(from) = from.filter(|_| left < 0 && step.reason >= Reason::Spread) {
            change(state, *volume, to, from);
            return false;
        }
        have_room &= left >= 0;
        room[to as usize] = left;
        true
    });
    have_room
}

//! Turns the final placement into an ordered list of moves.
//!
//! The plan decides only which drives hold a volume. This module pairs members with their new
//! drives, within an enclosure if possible, and otherwise within a chain. An enclosure therefore
//! either loses or gains members of a volume, never both, and no subset or order of the moves gives
//! a domain more members than it has before or after the whole plan. Members of the fullest
//! enclosures are paired with the fullest targets, so that no move adds a concentration which only
//! another move makes up for.

use std::cmp::Reverse;

use super::sites::{Role, Sites, VACANT};
use super::table::Table;
use super::{Move, Reason};

/// The moves by urgency. Within one urgency, every drive gets its first before any its second.
/// Each comes with the index of its volume.
pub(crate) fn of(sites: &Sites, table: &Table) -> Vec<(usize, Move)> {
    let mut moves: Vec<(Reason, usize, u32, (usize, Move))> = Vec::new();
    let mut turn = vec![0u32; sites.len()];
    for volume in 0..table.len() {
        let width = table.members(volume).len();
        let moving = |member: &usize| table.is_moving(table.place(volume, *member));
        if !(0..width).any(|member| moving(&member)) {
            continue;
        }
        let pairs = pairs(sites, table, volume, (0..width).filter(moving).collect());
        let lost = table
            .origins(volume)
            .iter()
            .filter(|d| sites.role(**d) == Role::Lost);
        let lost = lost.count() + sites.damaged(table.ids[volume], table.origins(volume));
        let spare = table.profile_of(volume).m().saturating_sub(lost);
        let mut repair_turn = None;
        for (member, to) in pairs {
            let reason = reason(sites, table, volume, member, to);
            let turns = &mut turn[to as usize];
            *turns += 1;
            let from = table.origins(volume)[member];
            let step = Move {
                volume: table.ids[volume],
                member: u8::try_from(member).unwrap_or(u8::MAX),
                from: (from != VACANT).then(|| sites.drives[from as usize]),
                to: sites.drives[to as usize],
                bytes: table.bytes[volume],
                reason,
            };
            // The rebuilds of a volume stay together, because they share their reads.
            let (spare, turn) = match reason {
                Reason::Repair => (spare, *repair_turn.get_or_insert(*turns)),
                _ => (0, *turns),
            };
            moves.push((reason, spare, turn, (volume, step)));
        }
    }
    moves.sort_by_key(|(reason, spare, turn, _)| (*reason, *spare, *turn));
    moves.into_iter().map(|(.., step)| step).collect()
}

/// Pairs each moving member with a target drive.
fn pairs(
    sites: &Sites,
    table: &Table,
    volume: usize,
    mut members: Vec<usize>,
) -> Vec<(usize, u32)> {
    let mut drives: Vec<u32> = members.iter().map(|m| table.members(volume)[*m]).collect();
    let origin = |member: usize| {
        let drive = table.origins(volume)[member];
        (sites.role(drive) != Role::Lost).then(|| sites.enclosure(drive))
    };
    let chain = |enclosure: u32| sites.chain(enclosure);
    let mut pairs = Vec::with_capacity(members.len());
    for level in 0..3 {
        if level == 1 {
            let before = table.origins(volume);
            fullest_first(sites, before, &mut members, |member| before[member]);
            fullest_first(sites, table.members(volume), &mut drives, |drive| drive);
        }
        members.retain(|member| {
            let found = drives.iter().position(|to| {
                let (from, to) = (origin(*member), sites.enclosure(*to));
                match level {
                    0 => from == Some(to),
                    1 => from.map(chain) == Some(chain(to)),
                    _ => true,
                }
            });
            let Some(index) = found else { return true };
            pairs.push((*member, drives.remove(index)));
            false
        });
    }
    pairs
}

/// Orders `items` as if their drives left `all` one by one, each from the fullest enclosure.
fn fullest_first<T: Copy>(sites: &Sites, all: &[u32], items: &mut [T], drive: impl Fn(T) -> u32) {
    let enclosure = |drive: u32| (drive != VACANT).then(|| sites.enclosure(drive));
    for done in 0..items.len().saturating_sub(1) {
        let (gone, rest) = items.split_at_mut(done);
        rest.sort_by_key(|item| {
            let is_beside = |other: u32| enclosure(other) == enclosure(drive(*item));
            let members = all.iter().filter(|other| is_beside(**other)).count();
            Reverse(members - gone.iter().filter(|one| is_beside(drive(**one))).count())
        });
    }
}

fn reason(sites: &Sites, table: &Table, volume: usize, member: usize, to: u32) -> Reason {
    let from = table.origins(volume)[member];
    match sites.role(from) {
        Role::Lost => return Reason::Repair,
        Role::Leaves => return Reason::Drain,
        Role::Takes | Role::Gives | Role::Stays => {}
    }
    let count = |drives: &[u32], of: &dyn Fn(u32) -> u32, domain: u32| {
        let there = drives.iter().filter(|d| sites.role(**d) != Role::Lost);
        there.filter(|drive| of(**drive) == domain).count()
    };
    let (before, after) = (table.origins(volume), table.members(volume));
    let enclosure = |drive: u32| sites.enclosure(drive);
    let chain = |drive: u32| sites.chain(sites.enclosure(drive));
    let left = |of: &dyn Fn(u32) -> u32| count(before, of, of(from));
    let joined = |of: &dyn Fn(u32) -> u32| count(after, of, of(to));
    match joined(&enclosure) < left(&enclosure) || joined(&chain) < left(&chain) {
        true => Reason::Spread,
        false => Reason::Rebalance,
    }
}

//! The greedy passes of a plan: mandatory moves, then spread, then balance.
//!
//! Each move goes directly from a source to a target drive. Where that is not enough,
//! [`super::finish`] finds indirect paths.

use std::collections::BTreeSet;

use super::sites::{Role, VACANT};
use super::state::{Rule, SourceDomain, State};
use crate::choose::FILL_LIMIT_PERCENT;
use crate::seed::SplitMix64;

/// The sources tried per shard before a drive is left to indirect paths.
const SOURCES: usize = 256;

/// The outcome of the mandatory moves.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Backlog {
    /// Members for which there is no drive.
    pub(crate) unplaced: usize,
    /// Volumes with too few readable members to rebuild the lost ones.
    pub(crate) unreadable: usize,
    /// Lost members that were placed.
    pub(crate) rebuilt: usize,
}

/// The drives that take shards, by the bytes that they are to rebuild, and then the emptiest first.
struct Rebuilders(BTreeSet<(u64, i64, u32)>);

impl Rebuilders {
    fn new(state: &State<'_>) -> Self {
        let takes = |drive: &u32| state.sites.role(*drive) == Role::Takes;
        let idle = |drive| (0, state.lacks(drive).saturating_neg(), drive);
        Self(state.sites.all().filter(takes).map(idle).collect())
    }

    /// The least busy drive among those with the best spread, if one stays below the fill limit.
    fn take(&mut self, state: &State<'_>, volume: usize, place: u32) -> Option<u32> {
        let bytes = state.table.bytes[volume];
        let fits = |drive: u32| {
            let used = state.used[drive as usize].saturating_add(bytes);
            used <= state.sites.room(drive, FILL_LIMIT_PERCENT)
        };
        let found = (0..state.limits(volume).enclosure).find_map(|near| {
            let mut drives = self.0.iter().copied();
            drives.find(|one| fits(one.2) && state.may_go(place, one.2, Rule::Near(near)))
        })?;
        let (rebuilt, order, drive) = self.0.take(&found)?;
        self.0.insert((rebuilt + bytes.max(1), order, drive));
        Some(drive)
    }
}

/// Places vacant, lost and draining members, least redundant volumes first. Among those the largest
/// come first, before small ones divide the space that they need. With `divides`, all drives
/// share the rebuilds, however full they are.
pub(crate) fn must_go(state: &mut State<'_>, divides: bool) -> Backlog {
    let mut rebuilders = divides.then(|| Rebuilders::new(state));
    let mut work: Vec<(i64, usize)> = Vec::new();
    let mut undone = Backlog::default();
    for volume in 0..state.table.len() {
        let members = state.table.members(volume);
        let goes = |role: Role| {
            members
                .iter()
                .filter(|d| state.sites.role(**d) == role)
                .count()
        };
        let (lost, leaves) = (goes(Role::Lost), goes(Role::Leaves));
        if lost + leaves == 0 {
            continue;
        }
        let readable = members.iter().filter(|d| state.sites.is_readable(**d));
        let spare = signed(readable.count()) - signed(state.table.profile_of(volume).k());
        undone.unreadable += usize::from(lost > 0 && spare < 0);
        work.push((spare, volume));
    }
    work.sort_unstable_by_key(|(spare, volume)| {
        let bytes = std::cmp::Reverse(state.table.bytes[*volume]);
        (*spare, bytes, *volume)
    });
    for (spare, volume) in work {
        // Lost members before draining ones: redundancy comes first.
        for role in [Role::Lost, Role::Leaves] {
            if role == Role::Lost && spare < 0 {
                continue;
            }
            for member in 0..state.table.members(volume).len() {
                let drive = state.table.members(volume)[member];
                if state.sites.role(drive) != role {
                    continue;
                }
                let place = state.table.place(volume, member);
                let rebuilders = rebuilders.as_mut().filter(|_| role == Role::Lost);
                let idle = rebuilders.and_then(|drives| drives.take(state, volume, place));
                let Some(to) = idle.or_else(|| anywhere(state, volume, place)) else {
                    undone.unplaced += 1;
                    continue;
                };
                state.put(place, to);
                undone.rebuilt += usize::from(role == Role::Lost);
            }
        }
    }
    undone
}

fn signed(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

/// The best target for a member that must move. Prefers drives below their target, then enclosures
/// with the fewest members of the volume.
fn anywhere(state: &State<'_>, volume: usize, place: u32) -> Option<u32> {
    let most = state.limits(volume).enclosure;
    for lacks in [1, i64::MIN] {
        for near in 0..most {
            let found = state.target(place, lacks, Rule::Near(near), SourceDomain::Drive);
            if found.is_some() {
                return found;
            }
        }
    }
    // A worse place is better than none.
    let target = |rule| state.target(place, i64::MIN, rule, SourceDomain::Drive);
    target(Rule::Any)?;
    (0..state.limits(volume).width).find_map(|near| target(Rule::Beside(near)))
}

/// Moves members that exceed the limit of a drive, an enclosure or a chain.
pub(crate) fn spread(state: &mut State<'_>) {
    for volume in state.crowded() {
        // Each round moves one member.
        for _ in 0..state.table.members(volume).len() {
            let crowd = crowd(state, volume);
            let Some((place, to)) = out_of(state, crowd) else {
                break;
            };
            state.put(place, to);
        }
    }
}

/// The members that exceed a limit, each with the domain that it must leave; most overfull drive
/// first.
fn crowd(state: &State<'_>, volume: usize) -> Vec<(u32, SourceDomain)> {
    let sites = state.sites;
    let limits = state.limits(volume);
    let members = state.table.members(volume);
    let company = |drive: u32| state.company(volume, drive, drive);
    let fullest = state.staying(volume, VACANT).map(|d| company(d).0).max();
    let fullest = fullest.filter(|_| state.is_concentrated(volume));
    let mut crowd: Vec<(u32, SourceDomain)> = Vec::new();
    for (member, drive) in members.iter().enumerate() {
        if !matches!(sites.role(*drive), Role::Takes | Role::Gives) {
            continue;
        }
        let enclosure = sites.enclosure(*drive);
        let chain = sites.chain(enclosure);
        let (near, far) = company(*drive);
        let doubled = members.iter().filter(|other| *other == drive).count() > 1;
        let excesses = [
            (
                far >= limits.chain(sites, chain),
                SourceDomain::Chain(chain),
            ),
            (
                near >= limits.enclosure || Some(near) == fullest,
                SourceDomain::Enclosure(enclosure),
            ),
            (doubled, SourceDomain::Drive),
        ];
        let place = state.table.place(volume, member);
        for (exceeds, leave) in excesses {
            crowd.extend(exceeds.then_some((place, leave)));
        }
    }
    crowd.sort_by_key(|(place, _)| {
        // Redirecting a member that already moves is free.
        let stays = !state.table.is_moving(*place);
        (stays, state.lacks(state.table.drive(*place)), *place)
    });
    crowd
}

/// The first of these members that can move, and its target.
fn out_of(state: &State<'_>, crowd: Vec<(u32, SourceDomain)>) -> Option<(u32, u32)> {
    crowd.into_iter().find_map(|(place, leave)| {
        let rule = match leave {
            SourceDomain::Drive => Rule::Limits,
            SourceDomain::Enclosure(_) | SourceDomain::Chain(_) => Rule::Relieves,
        };
        let to = state.target(place, i64::MIN, rule, leave)?;
        Some((place, to))
    })
}

/// Moves shards off overfull drives, then onto underfull ones.
pub(crate) fn even(state: &mut State<'_>, seed: u64) {
    let mut random = SplitMix64::new(seed);
    let mut uneven = state.uneven();
    uneven.sort_by_key(|drive| std::cmp::Reverse(state.surplus(*drive)));
    for rule in rules(state) {
        for drive in &uneven {
            push(state, *drive, *rule, &mut random);
        }
    }
    pull_all(state, &uneven, &mut random);
}

/// A drive's members in the order in which to move them: those already moving, then sealed volumes
/// (an open one would have to be sealed), largest first.
fn places(state: &mut State<'_>, drive: u32, random: &mut SplitMix64) -> Vec<u32> {
    let moving = state.arrived(drive);
    let mut places = state.stayed(drive);
    let start = random.index(places.len());
    places.rotate_left(start);
    places.splice(0..0, moving);
    if !state.alike {
        let table = &state.table;
        places.retain(|place| table.bytes[table.at(*place).0] > 0);
        places.sort_by_key(|place| {
            let volume = table.at(*place).0;
            let stays = !table.is_moving(*place);
            let bytes = std::cmp::Reverse(table.bytes[volume]);
            (stays, table.is_open(volume), bytes)
        });
    }
    places
}

/// The rules to try, in order. They are equivalent if each enclosure may hold only one member.
fn rules(state: &State<'_>) -> &'static [Rule] {
    let limits = state.goal.limits.iter();
    match limits.map(|limits| limits.enclosure).max() {
        Some(2..) => &[Rule::Better, Rule::Keep, Rule::Limits],
        _ => &[Rule::Limits],
    }
}

/// Moves a drive's surplus away.
fn push(state: &mut State<'_>, drive: u32, rule: Rule, random: &mut SplitMix64) {
    if state.surplus(drive) == 0 {
        return;
    }
    let places = places(state, drive, random);
    let bytes = |state: &State<'_>, place: u32| state.table.bytes[state.table.at(place).0];
    // First shards that fit in the surplus, then larger ones, smallest first.
    for place in &places {
        if bytes(state, *place) <= state.surplus(drive) {
            push_one(state, drive, *place, rule);
        }
    }
    for place in places.iter().rev() {
        if state.surplus(drive) == 0 {
            return;
        }
        push_one(state, drive, *place, rule);
    }
}

fn push_one(state: &mut State<'_>, drive: u32, place: u32, rule: Rule) {
    if state.table.drive(place) == drive
        && let Some(to) = state.target(place, 1, rule, SourceDomain::Drive)
    {
        state.put(place, to);
    }
}

/// Fills underfull drives from those furthest above their target.
fn pull_all(state: &mut State<'_>, uneven: &[u32], random: &mut SplitMix64) {
    let lacking = |state: &State<'_>| {
        let drives = uneven.iter().copied();
        let most = drives.max_by_key(|drive| (state.deficit(*drive), *drive));
        most.filter(|drive| state.deficit(*drive) > 0)
    };
    if lacking(state).is_none() {
        return;
    }
    let gives = |drive: &u32| matches!(state.sites.role(*drive), Role::Takes | Role::Gives);
    let drives = state.sites.all().filter(gives);
    let mut givers: BTreeSet<(i64, u32)> = drives.map(|d| (state.lacks(d), d)).collect();
    for rule in rules(state) {
        let mut left: Vec<u32> = uneven.to_vec();
        left.retain(|drive| state.deficit(*drive) > 0);
        left.sort_by_key(|drive| (state.deficit(*drive), *drive));
        // Round-robin, so that no drive takes all the best sources.
        while !left.is_empty() {
            left.retain(|drive| {
                state.deficit(*drive) > 0 && pull(state, *drive, *rule, &mut givers, random)
            });
        }
    }
}

/// Moves one shard to a drive. Returns whether one was found.
fn pull(
    state: &mut State<'_>,
    to: u32,
    rule: Rule,
    givers: &mut BTreeSet<(i64, u32)>,
    random: &mut SplitMix64,
) -> bool {
    let sources: Vec<u32> = givers
        .iter()
        .take(SOURCES)
        .map(|(_, drive)| *drive)
        .collect();
    for from in sources {
        if from == to || state.used[from as usize] <= state.goal.low[from as usize] {
            continue;
        }
        let spare = state.used[from as usize] - state.goal.low[from as usize];
        let places = places(state, from, random);
        let fits = |place: &&u32| {
            state.table.bytes[state.table.at(**place).0] <= spare
                && state.has_room(**place, to)
                && state.may_go(**place, to, rule)
        };
        let Some(place) = places.iter().find(fits).copied() else {
            continue;
        };
        for drive in [from, to] {
            givers.remove(&(state.lacks(drive), drive));
        }
        state.put(place, to);
        for drive in [from, to] {
            givers.insert((state.lacks(drive), drive));
        }
        return true;
    }
    false
}

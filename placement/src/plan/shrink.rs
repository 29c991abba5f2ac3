//! Local search that reduces the bytes moved when shard sizes differ.
//!
//! [`super::finish`] minimizes the number of moves, which is optimal for equal shard sizes.
//! Otherwise this is a generalised assignment problem, searched with ejection chains (Yagiura,
//! Ibaraki, Glover, INFORMS J. Computing 16, 2004). A trial cancels or redirects one move, then
//! repeatedly applies the best change that corrects a drive pushed out of its bounds. The trial is
//! accepted unless its cost exceeds a threshold that decays to zero.

use super::finish::change;
use super::sites::Role;
use super::state::{MOVE_LIMIT_PERCENT, Rule, State};
use super::tally::is_doubled;
use crate::seed::SplitMix64;

/// The search is skipped above these numbers of drives and members: shard sizes matter little
/// there.
const DRIVES: usize = 256;
const PLACES: usize = 32_768;

/// Trials per member, and the total budget of members examined. Effort is counted rather than
/// timed, to keep plans deterministic.
const TRIALS: usize = 48;
const LOOKS: usize = 3_000_000;

/// The maximum length of an ejection chain.
const CHANGES: usize = 8;

/// Cost units per byte moved. Each other member of the volume in the same enclosure adds one unit
/// per byte, so that spread is not traded for a negligible gain.
const PARTS: i128 = 64;

/// The stopping condition and permissions of a search.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SearchGoal {
    /// The search stops once the plan moves at most this many bytes.
    pub(crate) enough: u64,
    /// Whether the search may move open volumes that the plan does not already seal.
    pub(crate) seals: bool,
}

/// A move of one volume's member between two drives.
#[derive(Debug, Clone, Copy)]
struct Change {
    volume: usize,
    from: u32,
    to: u32,
}

impl Change {
    const fn back(self) -> Self {
        Self {
            volume: self.volume,
            from: self.to,
            to: self.from,
        }
    }
}

/// The search state. It modifies only the table of `state`.
struct Search<'a, 'b> {
    state: &'a mut State<'b>,
    /// The movable members, and the drives that accept shards.
    places: Vec<u32>,
    drives: Vec<u32>,
    /// The bytes that each drive can give and take; negative when it is out of bounds.
    spare: Vec<(i128, i128)>,
    /// The bytes that each drive can receive before any shard leaves it, so that moves planned here
    /// never wait for another (PROTOCOLS 15).
    room: Vec<i128>,
    /// All changes so far, and the bytes that the plan moves with them.
    made: Vec<Change>,
    moved: i128,
    random: SplitMix64,
}

/// Reduces the bytes that a plan moves, without pushing any drive further out of bounds or any
/// volume above its limits.
pub(crate) fn shrink(state: &mut State<'_>, aim: SearchGoal, seed: u64) {
    if state.moved() <= aim.enough {
        return;
    }
    let alike = state.table.shard_bytes_all().is_some();
    if alike || state.sites.len() > DRIVES || state.table.origins_of_all().len() > PLACES {
        return;
    }
    let table = state.table.clone();
    let changes = Search::new(state, aim.seals, seed).run(aim.enough.into());
    state.table = table;
    for Change { volume, from, to } in changes {
        change(state, volume, from, to);
    }
}

impl<'a, 'b> Search<'a, 'b> {
    fn new(state: &'a mut State<'b>, seals: bool, seed: u64) -> Self {
        let (table, sites, crowded) = (&state.table, state.sites, state.crowded());
        let free = (0..table.len()).filter(|volume| {
            let moves = table.members(*volume) != table.origins(*volume);
            table.bytes[*volume] > 0
                && (seals || moves || !table.is_open(*volume))
                && !is_doubled(table.origins(*volume))
                && crowded.binary_search(volume).is_err()
        });
        let places = |volume| (0..table.members(volume).len()).map(move |m| table.place(volume, m));
        let spare = |drive: usize| {
            let gives = state.used[drive].saturating_sub(state.goal.low[drive]);
            let takes = state.goal.high[drive].saturating_sub(state.used[drive]);
            (gives.into(), takes.into())
        };
        let takes = |drive: &u32| sites.role(*drive) == Role::Takes;
        let gives =
            |place: &u32| matches!(sites.role(table.drive(*place)), Role::Takes | Role::Gives);
        let room = |drive| {
            let most = i128::from(sites.room(drive, MOVE_LIMIT_PERCENT));
            most - i128::from(state.used[drive as usize])
        };
        let mut room: Vec<i128> = sites.all().map(room).collect();
        for place in (0..table.len())
            .flat_map(places)
            .filter(|at| table.is_moving(*at))
        {
            if let Some(room) = room.get_mut(table.origin(place) as usize) {
                *room -= i128::from(table.bytes[table.at(place).0]);
            }
        }
        Self {
            room,
            places: free.flat_map(places).filter(gives).collect(),
            drives: sites.all().filter(takes).collect(),
            spare: (0..sites.len()).map(spare).collect(),
            made: Vec::new(),
            moved: state.moved().into(),
            random: SplitMix64::new(seed),
            state,
        }
    }

    /// The changes that lead to the smallest plan that was seen.
    fn run(mut self, enough: i128) -> Vec<Change> {
        let trials = (self.places.len() * TRIALS).min(LOOKS / self.places.len().max(1));
        let (mut least, mut changes) = (self.moved, 0);
        let most = i128::from(self.state.shard) * PARTS / 8;
        for left in (0..trials).rev() {
            if least <= enough {
                break;
            }
            let (start, moved) = (self.made.len(), self.moved);
            let threshold = (most * left as i128 / trials as i128) >> self.random.index(6);
            let kept = self.trial().is_some_and(|closer| {
                let cost = (self.moved - moved) * PARTS + closer;
                cost < 0 || (closer <= 0 && cost <= threshold)
            });
            if !kept {
                for change in self.made.split_off(start).into_iter().rev() {
                    self.make(change.back());
                }
            } else if self.moved < least {
                (least, changes) = (self.moved, self.made.len());
            }
        }
        self.made.truncate(changes);
        self.made
    }

    /// Applies one ejection chain. Returns its spread cost, or `None` if drives remain out of
    /// bounds.
    fn trial(&mut self) -> Option<i128> {
        let start = self.made.len();
        // The penalty per byte out of bounds: from just over one to three times a moved byte.
        let weight = PARTS + (1 << self.random.index(8));
        let (mut next, mut cost) = (self.first()?, 0);
        for _ in 0..CHANGES {
            cost += self.closer(next);
            self.make(next);
            self.made.push(next);
            let touched = self.made[start..].iter().flat_map(|one| [one.from, one.to]);
            let worst = touched.max_by_key(|drive| self.out(*drive, 0))?;
            if self.out(worst, 0) == 0 {
                return Some(cost);
            }
            next = self.best_for(worst, weight, start)?;
        }
        None
    }

    /// The first change of a trial: cancel a move, move another member instead, or redirect it.
    fn first(&mut self) -> Option<Change> {
        let table = &self.state.table;
        let moving = || self.places.iter().filter(|place| table.is_moving(**place));
        let place = *moving().nth(self.random.index(moving().count()))?;
        let volume = table.at(place).0;
        let other = table.place(volume, self.random.index(table.members(volume).len()));
        let anywhere = *self.drives.get(self.random.index(self.drives.len()))?;
        let mut choices = [
            (place, table.origin(place)),
            (other, table.origin(place)),
            (place, anywhere),
        ];
        choices.rotate_left(self.random.index(3));
        let known = |place: u32| self.places.binary_search(&place).is_ok();
        let mut choices = choices.into_iter();
        let (place, to) = choices.find(|(place, to)| known(*place) && self.may(*place, *to))?;
        Some(self.change(place, to))
    }

    /// The best change, from a random sample of about three quarters, that brings a drive closer to
    /// its bounds and undoes no change since `start`.
    fn best_for(&mut self, drive: u32, weight: i128, start: usize) -> Option<Change> {
        let (lacks, here) = (self.spare[drive as usize].0 < 0, [drive]);
        let passed_over = self.random.bits() & self.random.bits();
        let (head, tail) = self.places.split_at(self.random.index(self.places.len()));
        let mut best: Option<(i128, Change)> = None;
        for place in tail.iter().chain(head) {
            let is_here = self.state.table.drive(*place) == drive;
            if is_here == lacks || passed_over >> (self.state.table.at(*place).0 % 64) & 1 == 1 {
                continue;
            }
            for to in if lacks { &here[..] } else { &self.drives } {
                let change = self.change(*place, *to);
                let bytes = self.bytes(change);
                let further = self.out(change.from, -bytes) - self.out(change.from, 0)
                    + (self.out(*to, bytes) - self.out(*to, 0));
                let cost = self.more(change) * PARTS + further * weight;
                let undoes = |made: &Change| made.volume == change.volume && made.from == *to;
                if best.is_none_or(|(least, _)| cost < least)
                    && !self.made[start..].iter().any(undoes)
                    && self.may(*place, *to)
                {
                    best = Some((cost, change));
                }
            }
        }
        best.map(|(_, change)| change)
    }

    fn change(&self, place: u32, to: u32) -> Change {
        let (volume, from) = (self.state.table.at(place).0, self.state.table.drive(place));
        Change { volume, from, to }
    }

    /// Whether a member may return or move to a drive.
    fn may(&self, place: u32, to: u32) -> bool {
        let (state, change) = (&*self.state, self.change(place, to));
        if self.was_on(change, to) {
            return matches!(state.sites.role(to), Role::Takes | Role::Gives)
                && state.table.place_on(change.volume, to).is_none()
                && state.keeps(place, to, Rule::Limits);
        }
        state.may_go(place, to, Rule::Limits) && self.bytes(change) <= self.room[to as usize]
    }

    fn was_on(&self, change: Change, drive: u32) -> bool {
        self.state.table.origins(change.volume).contains(&drive)
    }

    fn bytes(&self, change: Change) -> i128 {
        self.state.table.bytes[change.volume].into()
    }

    /// The bytes by which a drive would be out of bounds after adding `more`.
    fn out(&self, drive: u32, more: i128) -> i128 {
        let (gives, takes) = self.spare[drive as usize];
        (more - takes).max(-more - gives).max(0)
    }

    /// The increase in bytes moved that a change causes.
    fn more(&self, change: Change) -> i128 {
        let was_on = |drive| i128::from(self.was_on(change, drive));
        (was_on(change.from) - was_on(change.to)) * self.bytes(change)
    }

    /// The spread cost of a change, from the volume's other members in the two enclosures.
    fn closer(&self, change: Change) -> i128 {
        let near = |drive| self.state.company(change.volume, drive, change.from).0 as i128;
        (near(change.to) - near(change.from)) * self.bytes(change)
    }

    fn make(&mut self, change: Change) {
        let bytes = self.bytes(change);
        self.moved += self.more(change);
        for (drive, more) in [(change.from, -bytes), (change.to, bytes)] {
            let (gives, takes) = &mut self.spare[drive as usize];
            (*gives, *takes) = (*gives + more, *takes - more);
            if !self.was_on(change, drive) {
                self.room[drive as usize] -= more;
            }
        }
        let table = &mut self.state.table;
        if let Some(place) = table.place_on(change.volume, change.from) {
            table.put(place, change.to);
        }
    }
}

//! Where shards differ in size, smaller ones may do.
//!
//! Ways are looked for by the number of moves ([`super::finish`]), which is all there is to it
//! where all shards are of one size. Else the least is a generalised assignment problem, and is
//! searched for by ejection chains (Yagiura, Ibaraki, Glover, INFORMS J. Computing 16, 2004): a
//! shard that moves stays after all, or goes elsewhere; what that takes a drive out of its bounds
//! by is made up for by the best other change, and so on until all drives are within them again.
//! Such a trial is kept unless it costs more than a threshold that falls to nothing.

use super::finish::change;
use super::sites::Role;
use super::state::{MOVE_LIMIT_PERCENT, Rule, State};
use super::tally::is_doubled;
use crate::seed::SplitMix64;

/// Drives and members beyond which it is not tried: there the sizes of single shards matter little.
const DRIVES: usize = 256;
const PLACES: usize = 32_768;

/// Trials for each member, and members that are looked at in all: effort is counted, not timed, so
/// that a plan depends on nothing but its arguments.
const TRIALS: usize = 48;
const LOOKS: usize = 3_000_000;

/// Changes of one trial at most.
const CHANGES: usize = 8;

/// Costs are in these parts of a byte that moves. One part is what each other member of its volume
/// in the same enclosure adds: spread is not given away for next to nothing.
const PARTS: i128 = 64;

/// What a search is to reach, and what it may do for it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SearchGoal {
    /// Bytes of a plan that is small enough.
    pub(crate) enough: u64,
    /// Whether open volumes may move that the plan does not seal anyhow.
    pub(crate) seals: bool,
}

/// A volume leaves a drive for another.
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

/// Tries changes on the table of a state, and on nothing else of it.
struct Search<'a, 'b> {
    state: &'a mut State<'b>,
    /// Members that may change their drives, and the drives that take them.
    places: Vec<u32>,
    drives: Vec<u32>,
    /// By drive, the bytes that it can give and take; negative: it is out of its bounds.
    spare: Vec<(i128, i128)>,
    /// By drive, the bytes more that may come before any has left: a move that is planned here
    /// waits for no other (PROTOCOLS 15).
    room: Vec<i128>,
    /// All changes so far, and the bytes that the plan moves with them.
    made: Vec<Change>,
    moved: i128,
    random: SplitMix64,
}

/// Makes a plan smaller. No drive gets further out of its bounds by it, and no volume above its
/// limits.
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

    /// Makes the changes of one trial; what they cost in spread, none when drives stay out of their
    /// bounds.
    fn trial(&mut self) -> Option<i128> {
        let start = self.made.len();
        // What a byte out of bounds counts: from hardly more than one that moves to three.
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

    /// A shard that moves stays, or another member moves in its place, or it goes elsewhere.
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

    /// The best of most changes that bring a drive nearer to its bounds, and undo none of those
    /// since `start`.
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

    /// Whether a member may stay on a drive after all, or move to it.
    fn may(&self, place: u32, to: u32) -> bool {
        let (state, change) = (&*self.state, self.change(place, to));
        if self.was_on(change, to) {
            return matches!(state.sites.role(to), Role::Takes | Role::Gives)
                && state.table.place_on(change.volume, to).is_none()
                && state.keeps(place, to, Rule::Limits)
                && !self.exposes(change);
        }
        state.may_go(place, to, Rule::Limits)
            && self.bytes(change) <= self.room[to as usize]
            && !self.exposes(change)
    }

    /// Whether one fault would take more members of a volume than it can lose, and than it would
    /// have at first or takes now. Limits allow that where too little fits otherwise.
    fn exposes(&self, change: Change) -> bool {
        let (table, sites) = (&self.state.table, self.state.sites);
        let company = |drive| self.state.company(change.volume, drive, change.from);
        let (here, there) = (company(change.from), company(change.to));
        let m = table.profile_of(change.volume).m();
        let origins = table.origins(change.volume).iter();
        let first = origins.filter(|drive| !sites.must_go(**drive));
        let first = first.map(|drive| sites.enclosure(*drive));
        let enclosure = sites.enclosure(change.to);
        let chain = sites.chain(enclosure);
        let near = first.clone().filter(|one| *one == enclosure).count();
        let far = first.filter(|one| sites.chain(*one) == chain).count();
        let worse = |here, there, first: usize| there > here && there >= m.max(first);
        worse(here.0, there.0, near)
            || (!sites.closed[chain as usize] && worse(here.1, there.1, far))
    }

    fn was_on(&self, change: Change, drive: u32) -> bool {
        self.state.table.origins(change.volume).contains(&drive)
    }

    fn bytes(&self, change: Change) -> i128 {
        self.state.table.bytes[change.volume].into()
    }

    /// Bytes by which a drive is out of its bounds with so many more.
    fn out(&self, drive: u32, more: i128) -> i128 {
        let (gives, takes) = self.spare[drive as usize];
        (more - takes).max(-more - gives).max(0)
    }

    /// Bytes that the plan moves more with a change.
    fn more(&self, change: Change) -> i128 {
        let was_on = |drive| i128::from(self.was_on(change, drive));
        (was_on(change.from) - was_on(change.to)) * self.bytes(change)
    }

    /// What it costs that a member has more company in its enclosure after a change.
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

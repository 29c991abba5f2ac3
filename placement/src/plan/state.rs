//! The working state of a plan: the placement after the moves so far, and target selection.

use std::collections::BTreeSet;

use super::level::{Goal, Limits};
use super::sites::{Role, Sites, VACANT};
use super::table::Table;
use super::tally::{Tally, is_doubled};

/// Moves never fill a drive beyond this percentage (PROTOCOLS 15).
pub const MOVE_LIMIT_PERCENT: u64 = 92;

/// How a move may change the spread of its volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rule {
    /// The spread improves: the target's enclosure has fewer members than the source's or, at a
    /// tie, its chain has.
    Better,
    /// As [`Rule::Better`], or the spread stays as good as it is.
    Keep,
    /// For a member that must move: the limits hold, and the target's enclosure has at most this
    /// many members.
    Near(usize),
    /// The limits hold.
    Limits,
    /// The volume comes closer to its limits.
    Relieves,
    /// The target's enclosure has at most this many members, whatever the limits.
    Beside(usize),
    /// Any drive that holds no other member of the volume.
    Any,
}

/// The domain that a member must leave.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SourceDomain {
    Drive,
    Enclosure(u32),
    Chain(u32),
}

/// The places originally on each drive, in compressed sparse row form.
struct PlacesByDrive {
    start: Vec<u32>,
    places: Vec<u32>,
}

impl PlacesByDrive {
    fn of(drives: usize, origins: &[u32]) -> Self {
        let mut start = vec![0u32; drives + 1];
        for drive in origins.iter().filter(|drive| **drive != VACANT) {
            start[*drive as usize + 1] += 1;
        }
        for drive in 0..drives {
            start[drive + 1] += start[drive];
        }
        let mut places = vec![0u32; start[drives] as usize];
        let mut next = start.clone();
        for (place, drive) in (0..).zip(origins) {
            if *drive != VACANT {
                places[next[*drive as usize] as usize] = place;
                next[*drive as usize] += 1;
            }
        }
        Self { start, places }
    }

    fn on(&self, drive: u32) -> &[u32] {
        let drive = drive as usize;
        &self.places[self.start[drive] as usize..self.start[drive + 1] as usize]
    }
}

/// The placement and drive usage after the moves so far.
pub(crate) struct State<'a> {
    pub(crate) sites: &'a Sites,
    pub(crate) goal: &'a Goal,
    pub(crate) table: Table,
    pub(crate) used: Vec<u64>,
    /// Bytes of the largest shard.
    pub(crate) shard: u64,
    /// Whether all shards are interchangeable: equal in size, and sealed.
    pub(crate) alike: bool,
    held: Option<PlacesByDrive>,
    /// The places moved onto each drive, including those that moved on again.
    arrived: Vec<Vec<u32>>,
    /// Enclosures ordered by the largest shortfall of any of their drives. Enclosures without a
    /// target drive are omitted.
    order: BTreeSet<(i64, u32)>,
    lacks_most: Vec<Option<i64>>,
}

impl<'a> State<'a> {
    pub(crate) fn new(sites: &'a Sites, goal: &'a Goal, table: Table, used: Vec<u64>) -> Self {
        let mut state = Self {
            sites,
            goal,
            shard: table.shard_bytes_max(),
            alike: table.is_alike(),
            table,
            held: None,
            arrived: vec![Vec::new(); used.len()],
            used,
            order: BTreeSet::new(),
            lacks_most: vec![None; sites.drives_in.len()],
        };
        for enclosure in (0..).take(sites.drives_in.len()) {
            state.sort(enclosure);
        }
        state
    }

    /// The bytes by which a drive is below its target; negative if it is above.
    pub(crate) fn lacks(&self, drive: u32) -> i64 {
        let target = i64::try_from(self.goal.target[drive as usize]).unwrap_or(i64::MAX);
        target.saturating_sub_unsigned(self.used[drive as usize])
    }

    /// The bytes by which a drive exceeds its upper bound.
    pub(crate) fn surplus(&self, drive: u32) -> u64 {
        self.used[drive as usize].saturating_sub(self.goal.high[drive as usize])
    }

    /// The bytes by which a drive falls short of its lower bound.
    pub(crate) fn deficit(&self, drive: u32) -> u64 {
        self.goal.low[drive as usize].saturating_sub(self.used[drive as usize])
    }

    /// The drives outside their bounds.
    pub(crate) fn uneven(&self) -> Vec<u32> {
        let drives = self.sites.all();
        let even = |drive: &u32| self.surplus(*drive) > 0 || self.deficit(*drive) > 0;
        drives
            .filter(|drive| matches!(self.sites.role(*drive), Role::Takes | Role::Gives))
            .filter(even)
            .collect()
    }

    /// The total bytes by which drives are outside their bounds.
    pub(crate) fn unmet(&self) -> u64 {
        let off = |drive: &u32| self.surplus(*drive) + self.deficit(*drive);
        self.uneven().iter().map(off).sum()
    }

    /// Bytes that move.
    pub(crate) fn moved(&self) -> u64 {
        let drives = self.sites.all();
        let arrived = drives.flat_map(|drive| self.arrived(drive));
        arrived
            .map(|place| self.table.bytes[self.table.at(place).0])
            .sum()
    }

    /// The volumes that exceed a spread limit.
    pub(crate) fn crowded(&self) -> Vec<usize> {
        let mut tally = Tally::new(self.sites);
        let mut is_crowded = |volume: &usize| {
            let limits = self.limits(*volume);
            let members = self.table.members(*volume);
            let worst = tally.worst(members, |drive| !self.sites.must_go(drive));
            let doubled = worst.enclosure > 1 && is_doubled(members);
            let m = self.table.profile_of(*volume).m();
            // Spares most volumes the exact count.
            let may_survive_less = worst.enclosure * limits.survived > m;
            doubled
                || worst.enclosure > limits.enclosure
                || worst.chain > limits.chain
                || (may_survive_less && self.is_concentrated(*volume))
        };
        (0..self.table.len())
            .filter(|volume| is_crowded(volume))
            .collect()
    }

    fn sort(&mut self, enclosure: u32) {
        let drives = self.sites.drives_in[enclosure as usize].iter();
        let takes = drives.filter(|drive| self.sites.role(**drive) == Role::Takes);
        let most = takes.map(|drive| self.lacks(*drive)).max();
        let known = &mut self.lacks_most[enclosure as usize];
        if *known != most {
            if let Some(before) = known {
                self.order.remove(&(*before, enclosure));
            }
            *known = most;
            self.order.extend(most.map(|most| (most, enclosure)));
        }
    }

    pub(crate) fn limits(&self, volume: usize) -> Limits {
        self.goal.limits[self.table.profile(volume)]
    }

    /// Members of a volume that stay, except one.
    pub(super) fn staying(&self, volume: usize, except: u32) -> impl Iterator<Item = u32> {
        let members = self.table.members(volume).iter().copied();
        let there = members.filter(move |drive| *drive != VACANT && *drive != except);
        there.filter(|drive| !self.sites.must_go(*drive))
    }

    /// The volume's members in the enclosure and in the chain of `drive`, excluding `drive` and
    /// `except`.
    pub(crate) fn company(&self, volume: usize, drive: u32, except: u32) -> (usize, usize) {
        let enclosure = self.sites.enclosure(drive);
        let chain = self.sites.chain(enclosure);
        let (mut near, mut far) = (0, 0);
        for other in self.staying(volume, except).filter(|other| *other != drive) {
            let there = self.sites.enclosure(other);
            near += usize::from(there == enclosure);
            far += usize::from(self.sites.chain(there) == chain);
        }
        (near, far)
    }

    /// Whether the volume's placement rules let the member at `place` move to a drive.
    pub(crate) fn may_go(&self, place: u32, to: u32, rule: Rule) -> bool {
        let (volume, _) = self.table.at(place);
        let members = self.table.members(volume);
        let free = self.sites.role(to) == Role::Takes && !members.contains(&to);
        free && self.keeps(place, to, rule)
    }

    /// Whether a drive has space for the shard at `place`.
    pub(crate) fn has_room(&self, place: u32, to: u32) -> bool {
        let bytes = self.table.bytes[self.table.at(place).0];
        let full = self.sites.room(to, MOVE_LIMIT_PERCENT);
        self.used[to as usize].saturating_add(bytes) <= full
    }

    /// Whether a move keeps a rule of spread.
    pub(crate) fn keeps(&self, place: u32, to: u32, rule: Rule) -> bool {
        let (volume, _) = self.table.at(place);
        let from = self.table.drive(place);
        if rule == Rule::Any {
            return true;
        }
        let limits = self.limits(volume);
        let there = self.company(volume, to, from);
        if let Rule::Beside(most) = rule {
            return there.0 <= most;
        }
        let chain = self.sites.chain(self.sites.enclosure(to));
        let is_over = there.0 >= limits.enclosure || there.1 >= limits.chain(self.sites, chain);
        if let Rule::Near(most) = rule {
            return !is_over
                && there.0 <= most
                && (there.0 == 0 || !self.would_concentrate(place, to));
        }
        let Some(crowding) = self.crowding(place, to) else {
            return false;
        };
        let here = || self.company(volume, from, from);
        match rule {
            Rule::Relieves => crowding < 0 || there.0 < here().0,
            // A move within a domain that is already over its limit makes nothing worse.
            Rule::Keep => is_over || there <= here(),
            Rule::Better => is_over || there < here(),
            Rule::Limits | Rule::Near(_) | Rule::Beside(_) | Rule::Any => true,
        }
    }

    /// The change in the number of members above domain limits; `None` if the move would increase
    /// it for enclosures or for chains, or weaken the volume. Every optional move must pass this.
    pub(crate) fn crowding(&self, place: u32, to: u32) -> Option<i32> {
        let (volume, _) = self.table.at(place);
        let from = self.table.drive(place);
        if !self.is_stay(place) {
            return None;
        }
        let limits = self.limits(volume);
        let (old, new) = (self.sites.enclosure(from), self.sites.enclosure(to));
        if old == new {
            return Some(0);
        }
        let (there, here) = (
            self.company(volume, to, from),
            self.company(volume, from, from),
        );
        let more = |there: bool, here: bool| i32::from(there) - i32::from(here);
        let near = more(there.0 >= limits.enclosure, here.0 >= limits.enclosure);
        let (left, joined) = (self.sites.chain(old), self.sites.chain(new));
        let far = match left == joined {
            true => 0,
            false => more(
                there.1 >= limits.chain(self.sites, joined),
                here.1 >= limits.chain(self.sites, left),
            ),
        };
        (near <= 0 && far <= 0 && !self.weakens(place, to, here, there)).then_some(near + far)
    }

    /// Whether the member at a place is on a drive that it need not leave.
    pub(crate) fn is_stay(&self, place: u32) -> bool {
        let drive = self.table.drive(place);
        drive != VACANT && !self.sites.must_go(drive)
    }

    /// A target for a member: the emptiest suitable drive that is at least `lacks` bytes below its
    /// target, in the neediest enclosure outside `leave`.
    pub(crate) fn target(
        &self,
        place: u32,
        lacks: i64,
        rule: Rule,
        leave: SourceDomain,
    ) -> Option<u32> {
        let outside = |enclosure: u32| match leave {
            SourceDomain::Drive => true,
            SourceDomain::Enclosure(left) => left != enclosure,
            SourceDomain::Chain(left) => left != self.sites.chain(enclosure),
        };
        let enclosures = self.order.iter().rev();
        let lacking = enclosures.take_while(|(most, _)| *most >= lacks);
        let mut outside = lacking.filter(|(_, enclosure)| outside(*enclosure));
        outside.find_map(|(_, enclosure)| self.drive_in(place, *enclosure, lacks, rule))
    }

    fn drive_in(&self, place: u32, enclosure: u32, lacks: i64, rule: Rule) -> Option<u32> {
        let volume = self.table.at(place).0;
        let members = self.table.members(volume);
        let drives = self.sites.drives_in[enclosure as usize].iter().copied();
        let free = drives.filter(|drive| {
            self.sites.role(*drive) == Role::Takes
                && self.lacks(*drive) >= lacks
                && self.has_room(place, *drive)
                && !members.contains(drive)
        });
        let best = free.max_by_key(|drive| (self.lacks(*drive), std::cmp::Reverse(*drive)));
        // All drives of an enclosure are equivalent for spread.
        best.filter(|drive| self.keeps(place, *drive, rule))
    }

    /// Makes a move.
    pub(crate) fn put(&mut self, place: u32, to: u32) {
        let (volume, _) = self.table.at(place);
        let bytes = self.table.bytes[volume];
        let from = self.table.drive(place);
        if from != VACANT {
            self.used[from as usize] -= bytes;
            self.sort(self.sites.enclosure(from));
        }
        self.used[to as usize] += bytes;
        self.sort(self.sites.enclosure(to));
        for changed in self.table.put(place, to).into_iter().flatten() {
            let drive = self.table.drive(changed);
            if drive != VACANT && self.table.is_moving(changed) {
                self.arrived[drive as usize].push(changed);
            }
        }
    }

    /// The places that moved to a drive.
    pub(crate) fn arrived(&self, drive: u32) -> Vec<u32> {
        let places = self.arrived[drive as usize].iter().copied();
        let there = |place: &u32| self.table.drive(*place) == drive && self.table.is_moving(*place);
        let mut places: Vec<u32> = places.filter(there).collect();
        places.sort_unstable();
        places.dedup();
        places
    }

    /// The places that were originally on a drive and still are.
    pub(crate) fn stayed(&mut self, drive: u32) -> Vec<u32> {
        let held = match self.held.take() {
            Some(held) => held,
            None => PlacesByDrive::of(self.sites.len(), self.table.origins_of_all()),
        };
        let places = held.on(drive).iter().copied();
        let there = places.filter(|place| self.table.drive(*place) == drive);
        let places = there.collect();
        self.held = Some(held);
        places
    }

    /// The places on a drive: those moved there, then the original ones.
    pub(crate) fn places(&mut self, drive: u32) -> Vec<u32> {
        let mut places = self.arrived(drive);
        places.extend(self.stayed(drive));
        places
    }
}

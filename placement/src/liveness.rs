//! Derives enclosure states from heartbeats, with a brake on automatic `out` (PROTOCOLS 23).
//!
//! Heartbeats exist only in the leader's memory; [`judge`] returns the state changes to commit. A
//! new leader starts every timeout at its election, but a state improves only after a heartbeat.
//! The drives of an enclosure that was `out` are reconciled first (PROTOCOLS 26).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::choose::{FILL_LIMIT_PERCENT, Fill};
use crate::ids::{ChainId, DriveId, EnclosureId};
use crate::topology::{Enclosure, EnclosureState, Topology};

/// Heartbeat timeouts, and the limits of the brake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Settings {
    /// The timeout after which an enclosure is suspect.
    pub suspect: Duration,
    /// The timeout after which an enclosure is down. At least `suspect`.
    pub down: Duration,
    /// The timeout after which an enclosure is out, unless braked. At least `down`.
    pub out: Duration,
    /// The period over which the brake counts automatic `out` transitions.
    pub window: Duration,
    /// The percentage of total capacity that may go out automatically within the window. A single
    /// enclosure is always allowed, or small clusters would never repair themselves.
    pub capacity_percent: u8,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            suspect: Duration::from_secs(3),
            down: Duration::from_secs(10),
            out: Duration::from_secs(600),
            window: Duration::from_secs(3600),
            capacity_percent: 5,
        }
    }
}

/// The leader's heartbeat observations.
#[derive(Debug, Clone, Default)]
pub struct Observations {
    /// The time since each enclosure's last heartbeat, or since the election if that is more
    /// recent. Unlisted enclosures are not judged.
    pub silence: BTreeMap<EnclosureId, Duration>,
    /// Enclosures that have sent a heartbeat since the election.
    pub heard: BTreeSet<EnclosureId>,
    /// Enclosures under maintenance, which never go out automatically.
    pub held: BTreeSet<EnclosureId>,
    /// The time since each automatic `out`. Entries older than the window may be omitted.
    pub outs: BTreeMap<EnclosureId, Duration>,
}

/// A change of an enclosure's state, to be committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Change {
    /// The enclosure.
    pub enclosure: EnclosureId,
    /// The expected current state; commit only if it still holds.
    pub from: EnclosureState,
    /// Its new state.
    pub to: EnclosureState,
}

/// The reason why an enclosure is not marked out automatically; an operator must decide.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum BrakeReason {
    /// Its chain is silent entirely, or from some position to the tail. A cut link is more likely
    /// than dead enclosures.
    #[error("chain {0} is unreachable, entirely or from one position to its tail")]
    ChainSilent(ChainId),
    /// More than one enclosure, and more than the allowed share of the capacity.
    #[error(
        "{enclosures} enclosures with {percent} % of the capacity would be out within the hour"
    )]
    TooMuch {
        /// The enclosures that are silent, or went out automatically within the window.
        enclosures: usize,
        /// Their share of all capacity, rounded up.
        percent: u8,
    },
    /// The remaining drives would exceed the fill limit for new volumes.
    #[error("the remaining drives would be over {FILL_LIMIT_PERCENT} % full")]
    NoRoom,
}

/// An enclosure that would be out if the brake did not hold it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct BrakedEnclosure {
    /// The enclosure.
    pub enclosure: EnclosureId,
    /// The reason why the brake holds it.
    pub reason: BrakeReason,
}

/// The result of [`judge`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Verdict {
    /// Changes to commit, by enclosure; at most one for each.
    pub changes: Vec<Change>,
    /// Enclosures that the brake holds, by enclosure: raise an alert.
    pub braked: Vec<BrakedEnclosure>,
}

/// Determines each enclosure's state from the time since its last heartbeat.
///
/// Transitions start from committed states. An enclosure goes `out` only from `down`, so even a
/// long silence takes two calls.
pub fn judge(
    topology: &Topology,
    fill: &Fill,
    observed: &Observations,
    settings: &Settings,
) -> Verdict {
    let brake = Brake::new(topology, fill, observed, settings);
    let mut verdict = Verdict::default();
    for enclosure in topology.enclosures.values() {
        let Some(silence) = observed.silence.get(&enclosure.id) else {
            continue;
        };
        let is_heard = observed.heard.contains(&enclosure.id);
        let to = match enclosure.state {
            EnclosureState::Out if is_heard && *silence < settings.suspect => EnclosureState::Up,
            EnclosureState::Out => continue,
            EnclosureState::Down if *silence >= settings.out => {
                if observed.held.contains(&enclosure.id) {
                    continue;
                }
                if let Some(reason) = brake.reason(enclosure) {
                    let enclosure = enclosure.id;
                    verdict.braked.push(BrakedEnclosure { enclosure, reason });
                    continue;
                }
                EnclosureState::Out
            }
            _ if *silence >= settings.down => EnclosureState::Down,
            EnclosureState::Suspect | EnclosureState::Down if !is_heard => continue,
            _ if *silence >= settings.suspect => EnclosureState::Suspect,
            _ => EnclosureState::Up,
        };
        if to != enclosure.state {
            verdict.changes.push(Change {
                enclosure: enclosure.id,
                from: enclosure.state,
                to,
            });
        }
    }
    verdict
}

/// The conditions that block automatic `out`.
struct Brake {
    /// For each chain with a suspected cut, the first position of its silent tail.
    cuts: BTreeMap<ChainId, u32>,
    /// A reason that applies to every enclosure, if any.
    general: Option<BrakeReason>,
}

impl Brake {
    /// Counts enclosures that went out automatically within the window, and those silent long
    /// enough to be down. Including the latter makes the result independent of which times out
    /// first.
    fn new(topology: &Topology, fill: &Fill, observed: &Observations, settings: &Settings) -> Self {
        let recent = observed.outs.iter();
        let recent = recent.filter(|(_, ago)| **ago <= settings.window);
        let recent: BTreeSet<EnclosureId> = recent.map(|(id, _)| *id).collect();
        let silent = topology.enclosures.values().filter(|enclosure| {
            let silence = observed.silence.get(&enclosure.id);
            enclosure.state != EnclosureState::Out
                && silence.is_some_and(|silence| *silence >= settings.down)
        });
        let silent: BTreeSet<EnclosureId> = silent.map(|enclosure| enclosure.id).collect();
        // An enclosure that has returned still counts against the window, but not as absent.
        let state = |id: &EnclosureId| topology.enclosures.get(id).map(|one| one.state);
        let still = recent
            .iter()
            .filter(|id| state(id) == Some(EnclosureState::Out));
        let gone: BTreeSet<EnclosureId> = silent.iter().chain(still).copied().collect();
        let taken = silent.union(&recent);
        let taken = taken.filter(|id| !observed.held.contains(id)).copied();
        let taken: BTreeSet<EnclosureId> = taken.collect();
        Self {
            cuts: cuts(topology, &gone),
            general: too_much(topology, &taken, settings)
                .or_else(|| no_room(topology, fill, &gone)),
        }
    }

    fn reason(&self, enclosure: &Enclosure) -> Option<BrakeReason> {
        let cut = self.cuts.get(&enclosure.chain);
        if cut.is_some_and(|place| enclosure.position >= *place) {
            return Some(BrakeReason::ChainSilent(enclosure.chain));
        }
        self.general
    }
}

/// For each chain, the start of a tail of at least two absent enclosures. One cut strands nothing
/// in a closed chain, so there only total silence counts. Enclosures that went out long ago are
/// skipped, and a single silent tail enclosure is assumed to have failed by itself.
fn cuts(topology: &Topology, gone: &BTreeSet<EnclosureId>) -> BTreeMap<ChainId, u32> {
    let mut chains: BTreeMap<ChainId, Vec<&Enclosure>> = BTreeMap::new();
    for enclosure in topology.enclosures.values() {
        if enclosure.state != EnclosureState::Out || gone.contains(&enclosure.id) {
            chains.entry(enclosure.chain).or_default().push(enclosure);
        }
    }
    let mut cuts = BTreeMap::new();
    for (id, mut enclosures) in chains {
        enclosures.sort_by_key(|enclosure| enclosure.position);
        let from_tail = enclosures.iter().rev();
        let silent = from_tail.take_while(|enclosure| gone.contains(&enclosure.id));
        let silent = silent.count();
        let closed = topology.chains.get(&id).is_some_and(|chain| chain.closed);
        if silent >= 2 && (!closed || silent == enclosures.len()) {
            cuts.insert(id, enclosures[enclosures.len() - silent].position);
        }
    }
    cuts
}

/// Checks the limit on automatic `out`: one enclosure, or a share of total capacity.
fn too_much(
    topology: &Topology,
    taken: &BTreeSet<EnclosureId>,
    settings: &Settings,
) -> Option<BrakeReason> {
    let drives = || topology.drives.values();
    let all: u128 = drives().map(|drive| u128::from(drive.capacity)).sum();
    let part = drives().filter(|drive| taken.contains(&drive.enclosure));
    let part: u128 = part.map(|drive| u128::from(drive.capacity)).sum();
    let allowed = part * 100 <= all * u128::from(settings.capacity_percent);
    if taken.len() <= 1 || allowed {
        return None;
    }
    let percent = (part * 100).div_ceil(all.max(1));
    Some(BrakeReason::TooMuch {
        enclosures: taken.len(),
        percent: u8::try_from(percent).unwrap_or(100),
    })
}

/// Checks that the remaining drives can hold all data, excluding enclosures that went out long ago
/// and were rebuilt elsewhere.
fn no_room(topology: &Topology, fill: &Fill, gone: &BTreeSet<EnclosureId>) -> Option<BrakeReason> {
    let (mut used, mut room) = (0u128, 0u128);
    for drive in topology.drives.values() {
        let lost = gone.contains(&drive.enclosure);
        let state = topology.enclosure_of(drive.id).map(|e| e.state);
        if lost || state.is_some_and(|state| state != EnclosureState::Out) {
            used += u128::from(fill.used_on(drive.id));
        }
        if !lost && topology.is_present(drive.id) {
            room += u128::from(drive.capacity);
        }
    }
    (used * 100 > room * u128::from(FILL_LIMIT_PERCENT)).then_some(BrakeReason::NoRoom)
}

/// The capacity of failed drives that may be treated as lost within an hour without an operator:
/// the largest enclosure's or 5% of the total, whichever is greater.
pub fn avalanche_limit(topology: &Topology) -> u64 {
    let mut by_enclosure = BTreeMap::new();
    for drive in topology.drives.values() {
        *by_enclosure.entry(drive.enclosure).or_insert(0u64) += drive.capacity;
    }
    let all: u64 = by_enclosure.values().sum();
    by_enclosure
        .values()
        .copied()
        .max()
        .unwrap_or(0)
        .max(all / 20)
}

/// An enclosure whose data could not be rebuilt elsewhere for lack of space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shortfall {
    /// The enclosure.
    pub enclosure: EnclosureId,
    /// The bytes that would not fit below the fill limit for new volumes.
    pub bytes: u64,
}

/// The enclosure whose loss would cause the largest shortfall (PROTOCOLS 15); `None` if any one can
/// be rebuilt. `used` returns the used bytes of a drive.
pub fn largest_loss(topology: &Topology, used: impl Fn(DriveId) -> u64) -> Option<Shortfall> {
    let mut held: BTreeMap<EnclosureId, (u128, u128)> = BTreeMap::new();
    for drive in topology.drives.values() {
        let (bytes, room) = held.entry(drive.enclosure).or_default();
        *bytes += u128::from(used(drive.id));
        if topology.is_present(drive.id) {
            *room += u128::from(drive.capacity) * u128::from(FILL_LIMIT_PERCENT) / 100;
        }
    }
    let (all, rooms) = held
        .values()
        .fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
    let lacks = held.iter().filter_map(|(id, (_, room))| {
        let bytes = all.checked_sub(rooms - room).filter(|bytes| *bytes > 0)?;
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        Some(Shortfall {
            enclosure: *id,
            bytes,
        })
    });
    lacks.max_by_key(|one| one.bytes)
}

#[cfg(test)]
mod tests;

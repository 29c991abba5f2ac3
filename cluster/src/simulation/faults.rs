//! What goes wrong: processes end and lose what was not synced, messages are lost or late.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};

use super::device::Device;
use super::process::host;
use super::world::{CLIENTS, World};

/// The time between two faults.
const PAUSE: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(4));
/// How long one lasts.
const LASTS: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));
/// A power cut that comes amid the work of a process comes before so many writes.
const WRITES_MAX: u64 = 60;

/// How messages between two hosts are treated.
#[derive(Debug, Clone, Copy)]
enum Link {
    /// Lost in both directions.
    Cut,
    /// Lost from the first to the second.
    OneWay,
    /// Kept, and delivered later.
    Late,
}

/// Faults that follow from a seed.
pub(super) struct Faults {
    dice: StdRng,
    next: Duration,
    end: Duration,
    over: bool,
    /// Processes that are down, and until when.
    down: BTreeMap<u32, Duration>,
    /// Links that do not work as they should, and until when.
    links: BTreeMap<(String, String), (Link, Duration)>,
}

impl Faults {
    /// Faults between two moments.
    pub(super) fn new(seed: u64, from: Duration, end: Duration) -> Self {
        Self {
            dice: StdRng::seed_from_u64(seed),
            next: from,
            end,
            over: false,
            down: BTreeMap::new(),
            links: BTreeMap::new(),
        }
    }

    /// Does what is due. At the end all is made good.
    pub(super) fn act(&mut self, world: &mut World<'_>) {
        let now = world.sim.elapsed();
        let over = now >= self.end;
        if over && !self.over {
            self.over = true;
            world.note("all is made good");
            let devices = world.processes.values().map(|process| &process.device);
            devices.for_each(Device::spare);
        }
        let processes = world.processes.iter();
        let off = processes.filter(|(_, process)| process.device.is_off());
        for id in off.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.take_down(world, id);
        }
        for (id, _) in self.down.extract_if(.., |_, until| over || *until <= now) {
            world.start(id);
        }
        for ((a, b), (link, _)) in self
            .links
            .extract_if(.., |_, (_, until)| over || *until <= now)
        {
            world.note(&format!("{a} and {b} reach each other"));
            match link {
                Link::Late => world.sim.release(a, b),
                Link::Cut | Link::OneWay => world.sim.repair(a, b),
            }
        }
        if !over && now >= self.next {
            self.next = now + self.dice.random_range(PAUSE.0..PAUSE.1);
            self.begin(world);
        }
    }

    fn lasts(&mut self, world: &World<'_>) -> Duration {
        world.sim.elapsed() + self.dice.random_range(LASTS.0..LASTS.1)
    }

    fn take_down(&mut self, world: &mut World<'_>, id: u32) {
        if self.down.contains_key(&id) {
            return;
        }
        world.end(id);
        let until = self.lasts(world);
        self.down.insert(id, until);
    }

    /// A process, often one that leads.
    fn pick(&mut self, world: &mut World<'_>) -> u32 {
        let leaders = world.leaders();
        let leader = leaders.values().choose(&mut self.dice).copied();
        let any = world.processes.keys().choose(&mut self.dice).copied();
        let any = any.expect("there are processes");
        match self.dice.random_ratio(1, 2) {
            true => leader.unwrap_or(any),
            false => any,
        }
    }

    fn begin(&mut self, world: &mut World<'_>) {
        let one = self.pick(world);
        match self.dice.random_range(0..100) {
            0..20 => self.take_down(world, one),
            20..40 => {
                let writes = self.dice.random_range(0..WRITES_MAX);
                world.note(&format!("process {one} ends after {writes} writes"));
                world.processes[&one].device.cut_after(writes);
            }
            40..45 => {
                for id in world.processes.keys().copied().collect::<Vec<_>>() {
                    self.take_down(world, id);
                }
            }
            // A process is cut off from all others, or some.
            45..70 => {
                let link = self.pick_link();
                let (all, away) = (self.dice.random_ratio(1, 2), self.dice.random_ratio(1, 2));
                for other in world.processes.keys().copied().collect::<Vec<_>>() {
                    if other != one && (all || self.dice.random_ratio(1, 2)) {
                        let hosts = (host(one), host(other));
                        self.disturb(world, hosts, link, away);
                    }
                }
            }
            // Clients are: of a call the question is lost, or only the answer.
            _ => {
                let (link, away) = (self.pick_link(), self.dice.random_ratio(2, 3));
                self.disturb(world, (host(one), CLIENTS.to_owned()), link, away);
            }
        }
    }

    fn pick_link(&mut self) -> Link {
        match self.dice.random_range(0..3) {
            0 => Link::Cut,
            1 => Link::OneWay,
            _ => Link::Late,
        }
    }

    /// Disturbs a link, if it works; `away`: what the first sends is lost, else what it is sent.
    fn disturb(&mut self, world: &World<'_>, hosts: (String, String), link: Link, away: bool) {
        let (a, b) = if away { hosts } else { (hosts.1, hosts.0) };
        let known = [(a.clone(), b.clone()), (b.clone(), a.clone())];
        if known.iter().any(|link| self.links.contains_key(link)) {
            return;
        }
        world.note(&format!("{link:?} from {a} to {b}"));
        match link {
            Link::Cut => world.sim.partition(a.as_str(), b.as_str()),
            Link::OneWay => world.sim.partition_oneway(a.as_str(), b.as_str()),
            Link::Late => world.sim.hold(a.as_str(), b.as_str()),
        }
        let until = self.lasts(world);
        self.links.insert((a, b), (link, until));
    }
}

//! The clock of the model, and the faults that strike at its steps.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::bucket::Objects;
use super::filesystem::{Image, MemoryFileSystem};
use crate::clock::Clock;
use crate::mark::Time;

const START_MS: u64 = 1_800_000_000_000;

/// A call of a trait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    Read,
    Change,
    Request,
}

/// The unsynced changes that survive the end of a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Crash {
    /// All: only the process has ended.
    Kill,
    KeepsNames,
    KeepsData,
    /// A random part of both.
    Mixed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    Crash(Crash),
    /// A request fails without effect.
    Refusal,
    /// A request takes effect, and fails.
    LostResponse,
    /// A client overwrites the file in transition.
    Writer,
    /// A client makes any change.
    Client,
}

impl Fault {
    /// Whether it has an effect of its own at such a step.
    fn suits(self, step: Step) -> bool {
        match self {
            Self::Crash(_) => step != Step::Read,
            Self::Refusal | Self::LostResponse => step == Step::Request,
            Self::Writer | Self::Client => true,
        }
    }
}

/// Runs a client. Returns `false` if that would have to wait for a lock.
pub(crate) type Hook = Arc<dyn Fn(Fault) -> bool + Send + Sync>;

#[derive(Default)]
pub(crate) struct Plan {
    /// The next fault, and the steps that suit it and pass before it.
    pub(crate) fault: Option<(Fault, usize)>,
    pub(crate) hook: Option<Hook>,
    /// Set from a crash until the next start.
    pub(crate) crash: Option<Crash>,
}

pub(crate) struct World {
    elapsed: Mutex<Duration>,
    dice: Mutex<SmallRng>,
    pub(crate) plan: Mutex<Plan>,
    /// The bucket at the writer's site, and the one at the other site.
    pub(crate) objects: Mutex<Objects>,
    pub(crate) elsewhere: Mutex<Objects>,
    /// Broken rules that the disk or the bucket has seen.
    pub(crate) violations: Mutex<Vec<String>>,
}

impl World {
    pub(crate) fn new(seed: u64) -> Arc<Self> {
        Arc::new(Self {
            elapsed: Mutex::default(),
            dice: Mutex::new(SmallRng::seed_from_u64(seed)),
            plan: Mutex::default(),
            objects: Objects::at("a").into(),
            elsewhere: Objects::at("b").into(),
            violations: Mutex::default(),
        })
    }

    /// A new, empty disk.
    pub(crate) fn filesystem(self: &Arc<Self>) -> Arc<MemoryFileSystem> {
        MemoryFileSystem::new(Arc::clone(self), Image::new())
    }

    pub(crate) fn below(&self, end: usize) -> usize {
        self.dice.lock().random_range(0..end)
    }

    pub(crate) fn pick<T>(&self, mut items: Vec<T>) -> Option<T> {
        (!items.is_empty()).then(|| items.swap_remove(self.below(items.len())))
    }

    /// Passes a step. Returns the fault that makes it fail.
    pub(crate) fn step(&self, step: Step) -> Option<Fault> {
        self.sleep(Duration::from_millis(1));
        let mut plan = self.plan.lock();
        if let Some(crash) = plan.crash {
            return Some(Fault::Crash(crash));
        }
        let (fault, left) = plan.fault.take_if(|(fault, _)| fault.suits(step))?;
        match (fault, plan.hook.clone()) {
            _ if left > 0 => plan.fault = Some((fault, left - 1)),
            (Fault::Writer | Fault::Client, hook) => {
                drop(plan);
                if !hook.is_some_and(|run| run(fault)) {
                    self.plan.lock().fault = Some((fault, 0));
                }
            }
            (Fault::Crash(crash), _) => return Some(Fault::Crash(*plan.crash.insert(crash))),
            _ => return Some(fault),
        }
        None
    }
}

// tidy: allow time: it is this crate's own trait, whose sleeps block
impl Clock for World {
    fn now(&self) -> Time {
        Time::from_ms(START_MS + self.elapsed().as_millis() as u64)
    }

    fn elapsed(&self) -> Duration {
        *self.elapsed.lock()
    }

    fn sleep(&self, time: Duration) {
        *self.elapsed.lock() += time;
    }
}

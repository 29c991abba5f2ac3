//! One run: a cluster, its clients and operator, what goes wrong, and what must hold all the same.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use enfilade_meta::api::root::BootstrapParams;
use enfilade_placement::{BucketId, EnclosureId, Profile};
use futures::future::{join, join_all};

use super::agree::disagreement;
use super::clients::{Client, KEYS, remote};
use super::faults::Faults;
use super::history::{Ask, History, Value};
use super::linearizable;
use super::operator::{Operator, Orders};
use super::process::CLUSTER;
use super::trace::{Tell, Trace};
use super::world::{CLIENTS, Start, World};
use crate::raft::memory::MemoryStore;

/// After a start replicas wait until leases of before have run out, then elect leaders.
const SETTLED: Duration = Duration::from_secs(5);

/// At the end it is looked so often at most, and after so many steps, whether all replicas agree.
const AGREED_MAX: u32 = 200;
const STEPS_BETWEEN_LOOKS: u32 = 20;

/// The seed of births. No run has it: its requests would be taken for repeats of those.
const BIRTH: u64 = u64::MAX;

/// What a run is made of; all else follows from its seed.
#[derive(Debug, Clone, Copy)]
pub(super) struct Plan {
    pub(super) processes: u32,
    /// The replicas that each group has at first.
    pub(super) replicas: u32,
    pub(super) orders: Orders,
    /// Clients that work at once.
    pub(super) clients: u32,
    /// How long clients work and things go wrong.
    pub(super) time: Duration,
    /// The longest that a message is under way, while its link works.
    pub(super) latency: Duration,
    /// Whether the devices say that they have synced, and have not.
    pub(super) lies: bool,
}

/// A cluster as its processes hold it after its birth.
struct Template {
    stored: BTreeMap<u32, MemoryStore>,
    bucket: BucketId,
}

/// Clusters that were born already, by processes and replicas.
static TEMPLATES: Mutex<BTreeMap<(u32, u32), Arc<Template>>> = Mutex::new(BTreeMap::new());

fn template(processes: u32, replicas: u32) -> Arc<Template> {
    let mut templates = TEMPLATES.lock().unwrap_or_else(PoisonError::into_inner);
    let made = templates.entry((processes, replicas));
    Arc::clone(made.or_insert_with(|| Arc::new(found(processes, replicas))))
}

/// Lets a cluster be born while nothing goes wrong.
fn found(processes: u32, replicas: u32) -> Template {
    let trace = Trace::default();
    let title = format!("the birth of {processes} processes with {replicas} replicas failed");
    let _tell = Tell {
        title,
        trace: trace.clone(),
    };
    let birth = BootstrapParams {
        cluster: CLUSTER,
        profile: Profile::new(4, 2).expect("a profile"),
        volume_target: 1 << 30,
        open_volumes: 0,
        replicas: (1..=replicas).map(EnclosureId::new).collect(),
    };
    let start = Start {
        seed: BIRTH,
        stored: (1..=processes)
            .map(|id| (id, MemoryStore::default()))
            .collect(),
        birth: Some(birth),
        latency: Duration::from_millis(20),
    };
    let mut world = World::new(&start, trace.clone());
    let founded = Rc::new(Cell::new(None));
    let bucket = Rc::clone(&founded);
    world.sim.client(CLIENTS, async move {
        let mut operator = Operator::new(remote(processes, BIRTH), trace, BIRTH);
        bucket.set(Some(operator.found(processes, replicas).await));
        Ok(())
    });
    while !world.sim.step().expect("nothing goes wrong") {}
    let stored = world.processes.iter();
    Template {
        stored: stored.map(|(id, one)| (*id, one.device.copy())).collect(),
        bucket: founded.get().expect("the cluster was founded"),
    }
}

/// Runs a plan with a seed while all kinds of things go wrong; answers what happened.
///
/// # Panics
/// When something does not hold that must: the seed is printed then.
pub(super) fn run(plan: Plan, seed: u64) -> Vec<String> {
    let mut faults = Faults::new(seed, SETTLED, SETTLED + plan.time);
    run_with(plan, seed, &mut |world| faults.act(world))
}

/// As [`run`]; what goes wrong is done after each step.
pub(super) fn run_with(
    plan: Plan,
    seed: u64,
    faults: &mut dyn FnMut(&mut World<'_>),
) -> Vec<String> {
    let template = template(plan.processes, plan.replicas);
    let trace = Trace::default();
    let _tell = Tell {
        title: format!("seed {seed} failed ({plan:?}): run it again with ENFILADE_SEED={seed}"),
        trace: trace.clone(),
    };
    let start = Start {
        seed,
        stored: template.stored.clone(),
        birth: None,
        latency: plan.latency,
    };
    let mut world = World::new(&start, trace.clone());
    if plan.lies {
        world
            .processes
            .values()
            .for_each(|process| process.device.lie());
    }
    let history = Rc::new(RefCell::new(History::default()));
    let scene = Scene {
        plan,
        seed,
        bucket: template.bucket,
        history: Rc::clone(&history),
        trace: trace.clone(),
    };
    world.sim.client(CLIENTS, scene.play());
    while !world.sim.step().unwrap_or_else(|error| panic!("{error}")) {
        faults(&mut world);
    }
    until_agreed(&mut world);
    for key in 0..KEYS.len() {
        if let Err(left) = linearizable::check(&history.borrow().of(key)) {
            for request in history.borrow().of(key) {
                trace.note_at(Duration::ZERO, &request.to_string());
            }
            let left: Vec<_> = left.iter().map(ToString::to_string).collect();
            panic!("no order explains the answers for key {key}; unexplained: {left:#?}");
        }
    }
    drop(world);
    trace.take()
}

/// Goes on until all replicas have applied the same.
fn until_agreed(world: &mut World<'_>) {
    let mut why = None;
    for _ in 0..AGREED_MAX {
        // The cluster may go on to place replicas elsewhere, by itself.
        let stores = world.processes.iter();
        let stores = stores.map(|(id, one)| (*id, one.device.copy())).collect();
        why = disagreement(&stores, &world.view());
        if why.is_none() {
            return;
        }
        for _ in 0..STEPS_BETWEEN_LOOKS {
            world.sim.step().unwrap_or_else(|error| panic!("{error}"));
        }
    }
    panic!("replicas do not come to agree: {why:?}");
}

/// What the host of the clients needs.
struct Scene {
    plan: Plan,
    seed: u64,
    bucket: BucketId,
    history: Rc<RefCell<History>>,
    trace: Trace,
}

impl Scene {
    fn client(&self, number: u32) -> Client {
        let seed = self.seed ^ (u64::from(number) << 48);
        let (history, trace) = (Rc::clone(&self.history), self.trace.clone());
        let remote = remote(self.plan.processes, seed);
        Client::new(number, remote, self.bucket, history, trace, seed)
    }

    async fn play(self) -> turmoil::Result {
        let (time, orders) = (SETTLED + self.plan.time, self.plan.orders);
        let own = remote(self.plan.processes, self.seed ^ 1);
        let mut operator = Operator::new(own, self.trace.clone(), self.seed);
        let clients = (1..=self.plan.clients).map(|number| self.client(number).work(time));
        join(join_all(clients), operator.work(self.bucket, orders, time)).await;
        // All works again by now: so does the cluster, and what was begun comes to its end.
        operator.until_settled(|replicas| replicas > 0).await;
        let mut last = self.client(0);
        for key in 0..KEYS.len() {
            while !last.act(key, Ask::Get).await {}
            let value = self.history.borrow().requests.len() as Value + 1;
            while !last.act(key, Ask::Put(value)).await {}
            while !last.act(key, Ask::Get).await {}
        }
        self.trace.note(|| "the end".to_owned());
        Ok(())
    }
}

//! The hosts of a simulated cluster, and the network between them.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use enfilade_meta::api::root::{BootstrapParams, RootView};
use enfilade_placement::PartitionId;
use openraft::ServerState;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tempfile::TempDir;
use turmoil::Sim;

use super::device::Device;
use super::network::end_silently;
use super::process::{Process, host};
use super::runtime::Running;
use super::trace::Trace;
use crate::raft::memory::MemoryStore;

/// The host of all clients.
pub(super) const CLIENTS: &str = "clients";

/// A step of the simulation: messages are delivered between two.
const STEP: Duration = Duration::from_millis(10);

/// Nothing takes longer than this, whatever fails.
const TIME_MAX: Duration = Duration::from_secs(900);

/// Thousandths that the clock of a process gains or loses at most: two are up to 10 % apart.
const GAIN_MAX: i32 = 50;

/// Segments that a connection holds, and connections that wait to be accepted.
const SEGMENTS_MAX: usize = 1 << 16;

/// How a cluster is made.
pub(super) struct Start {
    pub(super) seed: u64,
    /// What each process holds at first.
    pub(super) stored: BTreeMap<u32, MemoryStore>,
    /// What the first process is to found; none: the cluster is there.
    pub(super) birth: Option<BootstrapParams>,
    /// The longest that a message is under way.
    pub(super) latency: Duration,
}

/// A simulated cluster.
pub(super) struct World<'a> {
    pub(super) sim: Sim<'a>,
    pub(super) processes: BTreeMap<u32, Process>,
    pub(super) trace: Trace,
    _folder: TempDir,
    /// Last: what is dropped before still runs in the simulation.
    _running: Running,
}

/// A folder in memory, where there is one: nobody waits for a real drive.
fn folder() -> TempDir {
    let memory = Path::new("/dev/shm");
    let made = tempfile::Builder::new()
        .prefix("enfilade-")
        .tempdir_in(memory);
    made.or_else(|_| TempDir::new())
        .expect("a folder can be made")
}

impl World<'_> {
    /// Processes that are about to start.
    pub(super) fn new(start: &Start, trace: Trace) -> Self {
        let (running, folder, seed) = (Running::begin(start.seed), folder(), start.seed);
        let mut builder = turmoil::Builder::new();
        builder
            .rng_seed(seed)
            .epoch(SystemTime::UNIX_EPOCH)
            .simulation_duration(TIME_MAX)
            .tick_duration(STEP)
            .min_message_latency(Duration::from_millis(1))
            .max_message_latency(start.latency)
            .tcp_capacity(SEGMENTS_MAX);
        let mut sim = builder.build();
        let known = u32::try_from(start.stored.len()).expect("few processes");
        let mut processes = BTreeMap::new();
        for (id, stored) in &start.stored {
            let own = seed ^ (u64::from(*id) << 40);
            let gain = StdRng::seed_from_u64(own).random_range(-GAIN_MAX..=GAIN_MAX);
            let device = Device::new(stored, own);
            let folder = folder.path().join(id.to_string());
            let birth = start.birth.clone().filter(|_| *id == 1);
            let process = Process::new(*id, device, folder, known, (own, gain), birth);
            let of_host = process.clone();
            sim.host(host(*id), move || of_host.clone().run());
            processes.insert(*id, process);
        }
        Self {
            sim,
            processes,
            trace,
            _folder: folder,
            _running: running,
        }
    }

    /// Notes what is done to the cluster.
    pub(super) fn note(&self, what: &str) {
        self.trace.note_at(self.sim.elapsed(), what);
    }

    /// Ends a process: the power of its enclosure goes.
    pub(super) fn end(&mut self, id: u32) {
        self.note(&format!("process {id} ends"));
        let process = self.processes[&id].clone();
        process.let_go();
        end_silently(|| self.sim.crash(host(id)));
        process.device.lose();
    }

    /// Starts a process that has ended.
    pub(super) fn start(&mut self, id: u32) {
        self.note(&format!("process {id} starts"));
        self.sim.bounce(host(id));
    }

    /// The newest root state that a process knows of.
    pub(super) fn view(&self) -> Arc<RootView> {
        let services = self.processes.values().filter_map(Process::service);
        let views = services.filter_map(|service| service.known_view());
        let newest = views.max_by_key(|view| view.revision);
        newest.unwrap_or_default()
    }

    /// Whether a split or change of replicas is under way.
    pub(super) fn is_ordered(&self) -> bool {
        let view = self.view();
        !view.splits.is_empty() || !view.replicas.changes.is_empty()
    }

    /// Who leads each group, as the processes see it. Several may in one term, one after another:
    /// openraft orders leaders by term and id.
    pub(super) fn leaders(&self) -> BTreeMap<PartitionId, u32> {
        let mut leaders = BTreeMap::new();
        for (id, process) in &self.processes {
            let Some(service) = process.service() else {
                continue;
            };
            for group in service.groups().all() {
                if group.metrics().state == ServerState::Leader {
                    leaders.insert(group.id, *id);
                }
            }
        }
        leaders
    }
}

//! One process of the simulated cluster.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::root::BootstrapParams;
use enfilade_meta::env::Env;
use enfilade_meta::testing::TestClock;
use enfilade_meta::wire::{Identity, Peers};
use enfilade_placement::{ClusterId, EnclosureId, Incarnation};

use super::device::Device;
use super::network::{self, PORT, address, dial};
use crate::server::{MetadataService, Replica, Storage};
use crate::settings::Settings;

/// The cluster.
pub(super) const CLUSTER: ClusterId = ClusterId::new(7);

/// What processes and clients of the cluster know each other by.
pub(super) fn identity() -> Identity {
    Identity::new(CLUSTER, Incarnation::new(1), "credential").expect("it is printable")
}

/// The name of a process's host.
pub(super) fn host(id: u32) -> String {
    format!("process-{id}")
}

/// The addresses of the first so many processes.
pub(super) fn addresses(processes: u32) -> BTreeMap<EnclosureId, String> {
    let ids = (1..=processes).map(|id| (EnclosureId::new(id), address(&host(id))));
    ids.collect()
}

/// Time of the host that this is called on, and dice that follow from a seed.
pub(super) fn env(seed: u64) -> Env {
    TestClock::at(0).env(seed)
}

/// What a process is started from, again and again. Clones are the same process.
#[derive(Clone)]
pub(super) struct Process {
    pub(super) id: u32,
    pub(super) device: Device,
    settings: Settings,
    seed: u64,
    starts: Rc<Cell<u64>>,
    /// The addresses that it knows at first.
    known: BTreeMap<EnclosureId, String>,
    /// What it founds; none: the cluster is there.
    birth: Option<BootstrapParams>,
    /// The service while it runs.
    service: Rc<RefCell<Option<MetadataService>>>,
}

/// The settings of a process whose clock gains so many thousandths. In its folder it only stages
/// snapshots: of that nothing is read again but what it has synced.
fn settings(folder: PathBuf, gain: i32) -> Settings {
    let mut settings = Settings {
        dir: folder,
        ..Settings::default()
    };
    // Nobody sends heartbeats here; enclosures are what the simulation says.
    let hour = Duration::from_secs(3600);
    (settings.liveness.suspect, settings.liveness.down) = (hour, hour);
    settings.keeper.root_quiet = Duration::from_secs(5);
    settings.keeper.leaders = Duration::from_secs(3);
    // Splits are ordered, and replicas that lag are sent snapshots.
    (settings.keeper.split_size, settings.keeper.split_load) = (0, 0);
    (settings.raft.snapshot_entries, settings.raft.keep_entries) = (50, 10);
    // To its process a fast clock is one by which all its times are over sooner.
    let raft = &mut settings.raft;
    for time in [
        &mut raft.election_min,
        &mut raft.election_max,
        &mut raft.heartbeat,
    ] {
        let passed = f64::from(1000 + gain) / 1000.0;
        *time = time.div_f64(passed);
    }
    settings
}

impl Process {
    /// A process that knows the addresses of the first so many; its dice have this seed, and its
    /// clock gains so many thousandths.
    pub(super) fn new(
        id: u32,
        device: Device,
        folder: PathBuf,
        known: u32,
        (seed, gain): (u64, i32),
        birth: Option<BootstrapParams>,
    ) -> Self {
        Self {
            id,
            device,
            settings: settings(folder, gain),
            seed,
            starts: Rc::default(),
            known: addresses(known),
            birth,
            service: Rc::default(),
        }
    }

    /// The service, while the process runs.
    pub(super) fn service(&self) -> Option<MetadataService> {
        self.service.borrow().clone()
    }

    /// Forgets the service: before its host is stopped, as what is dropped then ends connections.
    pub(super) fn let_go(&self) {
        drop(self.service.take());
    }

    /// Runs until its host is stopped.
    pub(super) async fn run(self) -> turmoil::Result {
        let start = self.starts.get();
        self.starts.set(start + 1);
        let peers = Peers::new(identity(), self.known.clone(), dial());
        let replica = Replica {
            id: EnclosureId::new(self.id),
            address: address(&host(self.id)),
        };
        let (logs, rows) = (Arc::new(self.device.clone()), Arc::new(self.device.clone()));
        let env = env(self.seed.wrapping_add(start << 32));
        let started = MetadataService::start_on(
            Storage::new(logs, rows),
            self.settings.clone(),
            replica,
            peers,
            env,
        );
        let service = match started.await {
            Ok(service) => service,
            // The power went meanwhile.
            Err(_) if self.device.is_off() => return std::future::pending().await,
            Err(error) => return Err(enfilade_meta::read::report(&error).into()),
        };
        *self.service.borrow_mut() = Some(service.clone());
        if let Some(birth) = self.birth {
            let (founder, members) = (service.clone(), self.known);
            // Made again at each start, and does nothing once all is there.
            tokio::spawn(async move { founder.bootstrap(birth, &members).await });
        }
        let listener = turmoil::net::TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).await?;
        service
            .serve_on(Box::pin(network::incoming(listener)))
            .await?;
        Ok(())
    }
}

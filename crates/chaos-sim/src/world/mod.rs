//! The hosts of a simulation, and the loop that runs them.

pub(crate) mod drive;
pub(crate) mod files;
pub(crate) mod machine;
pub(crate) mod network;
pub(crate) mod process;
pub(crate) mod trace;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Result, anyhow};
use enfilade_cluster::simulation::{self as metadata, Monitor};
use enfilade_host::credentials::Token;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use turmoil::Sim;

use self::network::Stall;
use self::process::{Hardware, Process};

pub(crate) const META_PORT: u16 = 7000;
pub(crate) const SHARD_PORT: u16 = 7001;
pub(crate) const S3_PORT: u16 = 9000;
pub(crate) const ADMIN_PORT: u16 = 9001;

/// A step of the simulation. Messages are delivered between two.
const STEP: Duration = Duration::from_millis(10);

const LATENCY_MIN: Duration = Duration::from_millis(1);

/// The interval at which the invariants of Raft are checked.
const OBSERVATION: Duration = Duration::from_millis(100);

/// The pause before a process that has exited starts again.
const RESTART_PAUSE: Duration = Duration::from_secs(1);

/// A host, by the last byte of its address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Host(pub(crate) u8);

impl Host {
    /// The first cluster's gateway without drives. Its enclosures are the hosts from 1.
    pub(crate) const GATEWAY: Self = Self(20);
    /// The only process of the second cluster.
    pub(crate) const SECOND: Self = Self(30);
    /// The operator, the clients and the tiers.
    pub(crate) const OPERATOR: Self = Self(100);

    const fn ip(self) -> IpAddr {
        IpAddr::V4(Ipv4Addr::new(10, 0, 0, self.0))
    }

    pub(crate) const fn port(self, port: u16) -> SocketAddr {
        SocketAddr::new(self.ip(), port)
    }

    const fn at(address: SocketAddr) -> Self {
        match address.ip() {
            IpAddr::V4(ip) => Self(ip.octets()[3]),
            IpAddr::V6(_) => Self(0),
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "host {}", self.0)
    }
}

/// A request of a host to the loop, which acts between two steps.
enum Order {
    /// Replaces the runtime of a host, and starts its process if that is enabled.
    Reset(Host),
    Add(Host),
    PowerOff(Host),
    Jump(Duration),
    Calm,
}

/// The machines, as the scenario controls them.
#[derive(Default)]
pub(crate) struct World {
    processes: RefCell<BTreeMap<Host, Rc<Process>>>,
    orders: RefCell<Vec<Order>>,
    /// The sum of all jumps of time.
    jumped: watch::Sender<Duration>,
    /// Watches the first cluster.
    pub(crate) monitor: RefCell<Monitor>,
}

impl World {
    /// Runs a scenario on the operator's host. The hosts are leaked, because the process ends next.
    pub(crate) fn run<F>(seed: u64, scenario: impl FnOnce(Rc<Self>) -> F) -> Result<()>
    where
        F: Future<Output = Result<()>> + 'static,
    {
        network::install();
        let mut builder = turmoil::Builder::new();
        builder
            .rng_seed(seed)
            .simulation_duration(Duration::from_secs(3 * 3600))
            .tick_duration(STEP)
            .min_message_latency(LATENCY_MIN)
            .max_message_latency(Duration::from_millis(30))
            .ephemeral_ports(10_000..=u16::MAX)
            .tcp_capacity(network::SEGMENTS);
        let (sim, world) = (
            Box::leak(Box::new(builder.build())),
            Rc::new(Self::default()),
        );
        let scenario = scenario(Rc::clone(&world));
        sim.client(Host::OPERATOR.ip(), async move {
            machine::enter(Host::OPERATOR);
            scenario.await.map_err(|error| format!("{error:#}").into())
        });
        while !sim.step().map_err(|error| anyhow!("{error}"))? {
            machine::advance(STEP);
            for order in world.orders.take() {
                world.obey(sim, &order);
            }
        }
        Ok(())
    }

    fn obey(self: &Rc<Self>, sim: &mut Sim<'static>, order: &Order) {
        match *order {
            Order::Add(host) => {
                let world = Rc::clone(self);
                sim.host(host.ip(), move || Rc::clone(&world).host(host));
            }
            Order::Reset(host) => {
                self.end(host, || sim.crash(host.ip()));
                self.process(host).silence.take();
                sim.bounce(host.ip());
            }
            Order::PowerOff(host) => {
                let process = self.process(host);
                let others = self.hosts().into_iter().chain([Host::OPERATOR]);
                let silence = others.map(|other| Stall::new(host, other));
                process.silence.replace(silence.collect());
                for drive in &process.drives {
                    drive.memory.crash(rand::random());
                }
                self.end(host, || sim.crash(host.ip()));
                let cut = files::cut_power(&process.config.folder, &process.meta_folder());
                cut.expect("the files of a host can be changed");
            }
            Order::Calm => sim.set_max_message_latency(LATENCY_MIN),
            Order::Jump(time) => {
                machine::advance(time);
                self.jumped.send_modify(|jumped| *jumped += time);
            }
        }
    }

    fn end(&self, host: Host, crash: impl FnOnce()) {
        let process = self.process(host);
        if process.stop.take().is_some() {
            self.monitor
                .borrow_mut()
                .end(host.0.into(), machine::elapsed());
        }
        metadata::power_off(&process.meta_folder(), crash);
    }

    /// The software of a host. Without a process, the host refuses connections.
    async fn host(self: Rc<Self>, host: Host) -> turmoil::Result {
        machine::enter(host);
        let process = self.process(host);
        if process.is_enabled.get() {
            let stop = CancellationToken::new();
            process.stop.replace(Some(stop.clone()));
            tokio::select! {
                biased;
                breach = self.watch(&process) => return Err(breach.into()),
                exit = process.run(stop) => exit?,
            }
            if process.is_enabled.get() {
                sleep(RESTART_PAUSE).await;
            }
            self.orders.borrow_mut().push(Order::Reset(host));
        }
        std::future::pending().await
    }

    /// Applies jumps to the host's clock. Returns when an invariant of Raft does not hold.
    async fn watch(&self, process: &Process) -> String {
        let (mut jumped, folder) = (self.jumped.subscribe(), process.meta_folder());
        let mut applied = *jumped.borrow();
        loop {
            let _ = tokio::time::timeout(OBSERVATION, jumped.changed()).await;
            let total = *jumped.borrow_and_update();
            if total > applied {
                tokio::time::advance(total - std::mem::replace(&mut applied, total)).await;
            }
            if process.host != Host::SECOND
                && let Err(breach) = self
                    .monitor
                    .borrow_mut()
                    .observe(&folder, machine::elapsed())
            {
                return breach;
            }
        }
    }

    async fn order(&self, order: Order) {
        self.orders.borrow_mut().push(order);
        sleep(2 * STEP).await;
    }

    pub(crate) fn process(&self, host: Host) -> Rc<Process> {
        Rc::clone(&self.processes.borrow()[&host])
    }

    fn hosts(&self) -> Vec<Host> {
        self.processes.borrow().keys().copied().collect()
    }

    /// Installs a host, and starts its process.
    pub(crate) async fn add(
        &self,
        host: Host,
        token: &Token,
        founders: &[Host],
        hardware: &Hardware,
    ) -> Result<()> {
        let process = Process::new(host, token, founders, hardware)?;
        process.is_enabled.set(true);
        self.processes.borrow_mut().insert(host, Rc::new(process));
        self.order(Order::Add(host)).await;
        Ok(())
    }

    /// Starts the process of a host. One that is running is killed first.
    pub(crate) async fn start(&self, host: Host) {
        self.process(host).is_enabled.set(true);
        self.order(Order::Reset(host)).await;
    }

    /// Sends SIGTERM, and kills the process if it has not exited in time.
    pub(crate) async fn stop(&self, host: Host) {
        let process = self.process(host);
        process.is_enabled.set(false);
        process
            .stop
            .borrow()
            .iter()
            .for_each(CancellationToken::cancel);
        for _ in 0..250 {
            if !process.is_running() {
                return;
            }
            sleep(10 * STEP).await;
        }
        self.order(Order::Reset(host)).await;
    }

    /// Cuts the power of a host, which loses its unsynced writes and tells nobody.
    pub(crate) async fn power_off(&self, host: Host) {
        self.process(host).is_enabled.set(false);
        self.order(Order::PowerOff(host)).await;
    }

    /// Delivers all further messages within a step, so that work ends in fewer steps.
    pub(crate) async fn calm(&self) {
        self.order(Order::Calm).await;
    }

    /// Lets a second pass at a fraction of the cost, by a jump that is too short for any timeout.
    pub(crate) async fn hurry(&self) {
        self.order(Order::Jump(85 * STEP)).await;
        sleep(13 * STEP).await;
    }

    /// Advances the clocks of all processes at once. The operator's timers are not affected.
    pub(crate) async fn jump(&self, time: Duration) {
        trace::note(format_args!(
            "time jumps by {}",
            humantime::format_duration(time)
        ));
        self.order(Order::Jump(time)).await;
    }
}

//! Measures limits and guaranteed shares through two gateways.
//!
//! Every case runs the same closed-loop clients first without a policy and then with one. All rates
//! are counted by the clients.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use super::Options;
use super::stage::Stage;
use super::verdict::Verdict;
use crate::check::{Finding, Kind};
use crate::client::keep_alive::Connection;
use crate::cluster::{self, Nodes};

/// The permitted deviation from a limit, and the permitted shortfall of a share.
const TOLERANCE: f64 = 0.1;

/// The guaranteed share, in percent.
const SHARE: u32 = 50;

/// The part of the total throughput that must remain under a share. A scheduler could otherwise
/// meet the share by leaving the cluster idle. If the tenant alone reaches less than that total,
/// its own throughput is the reference: fewer concurrent writes form smaller commit groups.
const TOTAL_KEPT: f64 = 0.7;

/// The time that clients get to connect, and that the gateways get to apply a policy.
const CONNECT: Duration = Duration::from_secs(2);
const CONVERGE: Duration = Duration::from_secs(6);

/// The objects of each tenant.
const KEYS: usize = 16;

const MIB: f64 = 1024.0 * 1024.0;

const TENANT: &str = "tenant";
const NEIGHBOUR: &str = "neighbour";

/// A method and an object size.
#[derive(Clone, Copy)]
struct Request(&'static str, usize);

const LARGE_GET: Request = Request("GET", 1 << 20);
const LARGE_PUT: Request = Request("PUT", 256 << 10);
const SMALL_GET: Request = Request("GET", 4 << 10);

/// The connections to each of the two gateways.
type Connections = [usize; 2];

/// The flag of `qos set`, its value, and the load that exceeds it.
const LIMITS: [(&str, u32, Request, Connections); 3] = [
    ("--bandwidth", 20 << 20, LARGE_GET, [8, 8]),
    ("--bandwidth", 8 << 20, LARGE_PUT, [15, 1]),
    ("--requests", 200, SMALL_GET, [2, 14]),
];

/// The request, and the connections of the guaranteed tenant and of its neighbour.
const SHARES: [(Request, Connections, Connections); 6] = [
    (LARGE_GET, [8, 8], [128, 128]),
    (LARGE_PUT, [8, 8], [128, 128]),
    (SMALL_GET, [8, 8], [128, 128]),
    (LARGE_GET, [16, 0], [0, 256]),
    (LARGE_PUT, [32, 32], [128, 128]),
    (SMALL_GET, [32, 32], [128, 128]),
];

pub(crate) async fn run(options: &Options) -> anyhow::Result<Verdict> {
    let binary = cluster::find(options.binary.as_deref())?;
    let mut stage = Stage::deploy(options, &binary).await?;
    for bucket in [TENANT, NEIGHBOUR] {
        let created = stage.s3.beside(bucket).create_bucket().await;
        created.map_err(|failure| anyhow::anyhow!("cannot create {bucket}: {failure:?}"))?;
    }
    for case in LIMITS {
        measure_limit(&mut stage, case).await?;
    }
    for case in SHARES {
        measure_share(&mut stage, case).await?;
    }
    stage.audit_at_rest("in the end", "").await?;
    stage.end(&[]).await
}

async fn measure_limit(
    stage: &mut Stage<Nodes>,
    (flag, limit, request, connections): (&str, u32, Request, Connections),
) -> anyhow::Result<()> {
    let clients = Clients::start(stage, TENANT, request, connections).await?;
    let ([free], [limited]) = compare(stage, [&clients], flag, limit).await?;
    let unit = if flag == "--requests" { request.1 } else { 1 };
    let [free, limited] = [free, limited].map(|rate| rate / unit as f64 / f64::from(limit));
    let case = format!("{request} with {flag} {limit}, connections {connections:?}");
    stage.say(&format!(
        "{case}: {limited:.3} x the limit ({free:.1} x without it)"
    ));
    if free < 1.0 + 2.0 * TOLERANCE {
        fail(stage, format!("{case}: the machine is too slow for it"));
    } else if (limited - 1.0).abs() > TOLERANCE {
        fail(stage, format!("{case}: {limited:.3} x the limit"));
    }
    clients.stop(stage).await;
    Ok(())
}

async fn measure_share(
    stage: &mut Stage<Nodes>,
    (request, few, many): (Request, Connections, Connections),
) -> anyhow::Result<()> {
    let tenant = Clients::start(stage, TENANT, request, few).await?;
    tokio::time::sleep(CONNECT).await;
    let [alone] = rates([&tenant], stage.options.hold() / 2).await;
    let neighbour = Clients::start(stage, NEIGHBOUR, request, many).await?;
    let (free, shared) = compare(stage, [&tenant, &neighbour], "--share", SHARE).await?;
    let total = |rates: [f64; 2]| rates[0] + rates[1];
    let [free_part, part] = [free, shared].map(|rates| 100.0 * rates[0] / total(rates));
    let kept = part / f64::from(SHARE);
    let total_kept = total(shared) / total(free).min(alone);
    let [alone, free, shared] = [alone, total(free), total(shared)].map(|rate| rate / MIB);
    let case = format!("{request} with --share {SHARE}, connections {few:?} beside {many:?}");
    stage.say(&format!(
        "{case}: {part:.1} % of {shared:.0} MiB/s ({free_part:.1} % of {free:.0} MiB/s without \
         it, {alone:.0} MiB/s alone)"
    ));
    if kept.is_nan() || kept < 1.0 - TOLERANCE {
        fail(stage, format!("{case}: {kept:.2} x the share"));
    }
    if total_kept < TOTAL_KEPT {
        fail(stage, format!("{case}: {total_kept:.2} x the total"));
    }
    tenant.stop(stage).await;
    neighbour.stop(stage).await;
    Ok(())
}

fn fail(stage: &mut Stage<Nodes>, text: String) {
    stage.found(vec![Finding::new(Kind::OverLimit, text)]);
}

/// Returns the bytes per second of each group of clients, without and with a policy on the tenant.
async fn compare<const N: usize>(
    stage: &Stage<Nodes>,
    clients: [&Clients; N],
    flag: &str,
    value: u32,
) -> anyhow::Result<([f64; N], [f64; N])> {
    let (ask, hold) = (stage.cluster.ask_node(3), stage.options.hold());
    tokio::time::sleep(CONNECT).await;
    let free = rates(clients, hold / 2).await;
    let set = ["qos", "set", "--bucket", TENANT, flag, &value.to_string()];
    ask.text(&set).await?;
    tokio::time::sleep(CONVERGE).await;
    let governed = rates(clients, hold * 3 / 2).await;
    ask.text(&["qos", "remove", "--bucket", TENANT]).await?;
    Ok((free, governed))
}

async fn rates<const N: usize>(clients: [&Clients; N], time: Duration) -> [f64; N] {
    let take = || clients.map(|one| one.counters.bytes.swap(0, Ordering::Relaxed));
    take();
    let began = Instant::now();
    tokio::time::sleep(time).await;
    take().map(|bytes| bytes as f64 / began.elapsed().as_secs_f64())
}

impl std::fmt::Display for Request {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} of {} KiB", self.0, self.1 >> 10)
    }
}

#[derive(Default)]
struct Counters {
    bytes: AtomicU64,
    failures: AtomicU64,
    first_failure: std::sync::OnceLock<String>,
}

/// The closed-loop clients of one bucket.
struct Clients {
    bucket: &'static str,
    counters: Arc<Counters>,
    tasks: JoinSet<()>,
}

impl Clients {
    async fn start(
        stage: &Stage<Nodes>,
        bucket: &'static str,
        Request(method, size): Request,
        connections: Connections,
    ) -> anyhow::Result<Self> {
        let (counters, mut tasks) = (Arc::new(Counters::default()), JoinSet::new());
        let body: Arc<[u8]> = vec![0x5a; size].into();
        for (node, count) in (1..).zip(connections) {
            let server = stage.cluster.addresses(node).s3;
            let s3 = stage.s3.beside(bucket).at(server);
            let mut setup = Connection::open(server).await?;
            let mut targets = Vec::new();
            for key in (0..KEYS).map(|number| format!("{size}/{number}")) {
                let put = s3.signed_put(&key).await?;
                setup.send(("PUT", &put), &body, |_| ()).await?;
                targets.push(match method {
                    "PUT" => put,
                    _ => s3.signed_get(&key).await?,
                });
            }
            for target in targets.into_iter().cycle().take(count) {
                let body = (method == "PUT").then(|| Arc::clone(&body));
                let (body, counters) = (body.unwrap_or_default(), Arc::clone(&counters));
                tasks.spawn(async move {
                    loop {
                        let Err(error) = repeat(server, (method, &target), &body, &counters).await;
                        counters.failures.fetch_add(1, Ordering::Relaxed);
                        counters.first_failure.get_or_init(|| format!("{error:#}"));
                        tokio::time::sleep(Duration::from_millis(100)).await;
                    }
                });
            }
        }
        Ok(Self {
            bucket,
            counters,
            tasks,
        })
    }

    /// Stops the clients. Requests must have been delayed, not refused.
    async fn stop(mut self, stage: &mut Stage<Nodes>) {
        self.tasks.shutdown().await;
        if let Some(first) = self.counters.first_failure.get() {
            let count = self.counters.failures.load(Ordering::Relaxed);
            let text = format!("{count} requests of {} failed: {first}", self.bucket);
            stage.found(vec![Finding::new(Kind::Unavailable, text)]);
        }
    }
}

/// Repeats a request on one connection until it fails.
async fn repeat(
    server: SocketAddr,
    request: (&str, &str),
    body: &[u8],
    counters: &Counters,
) -> anyhow::Result<std::convert::Infallible> {
    let count = |bytes: usize| {
        counters.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    };
    let mut connection = Connection::open(server).await?;
    loop {
        connection.send(request, body, count).await?;
        count(body.len());
    }
}

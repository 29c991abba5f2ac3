//! Failures of one node, most of them partial, on the production form and under load on every
//! gateway. Clients of the other nodes must carry on, and the cluster must become healthy again.
//!
//! The victim is always the leader of the first partition, which every request depends on.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::Options;
use super::production::{Errors, SHUTDOWN_LIMIT};
use super::stage::Stage;
use super::verdict::Verdict;
use crate::check::{Finding, Kind};
use crate::client::raw::{self, Pace};
use crate::cluster::{self, Block, Nodes, Sockets, Status};

/// The size of the stalled transfers: more than the socket buffers hold.
const STALLED_BYTES: usize = 32 << 20;

/// Runs one fault in a new cluster. `fault` gets the victim's id, and repairs what it breaks.
pub(super) async fn run(
    options: &Options,
    fault: impl AsyncFnOnce(&mut Stage<Nodes>, u32) -> anyhow::Result<()>,
) -> anyhow::Result<Verdict> {
    let binary = cluster::find(options.binary.as_deref())?;
    let mut stage = Stage::deploy(options, &binary).await?;
    let load = stage.load_every_node();
    stage.hold().await;
    let status = stage.cluster.ask_node(1).status().await?;
    let partition = status.groups.iter().find(|group| group.id != 0);
    let leader = partition.and_then(|group| group.leader);
    fault(
        &mut stage,
        leader.context("the first partition has no leader")?,
    )
    .await?;
    stage.hold().await;
    stage.conclude(load).await
}

/// Nobody can connect to the victim's data port. Its heartbeats continue.
pub(super) async fn block_data_port(stage: &mut Stage<Nodes>, victim: u32) -> anyhow::Result<()> {
    let port = stage.cluster.addresses(victim).data;
    block_port(stage, victim, port).await
}

/// Nobody can connect to the victim's metadata port. It can still reach its followers.
pub(super) async fn block_meta_port(stage: &mut Stage<Nodes>, victim: u32) -> anyhow::Result<()> {
    let port = stage.cluster.addresses(victim).meta;
    block_port(stage, victim, port).await
}

async fn block_port(stage: &mut Stage<Nodes>, victim: u32, port: SocketAddr) -> anyhow::Result<()> {
    let rule = Block {
        from: None,
        to: vec![port],
    };
    let what = format!("blocked {port} of node {victim}");
    let statuses = block(stage, victim, rule, &what).await?;
    let last = statuses.last().context("`status` never answered")?;
    let names = [format!("enclosure {victim}"), format!(":{}", port.port())];
    let named = |reason: &String| names.iter().all(|name| reason.contains(name));
    if last.healthy || !last.failures().iter().any(named) {
        let text = format!(
            "status does not name node {victim} and {port}: {:?}",
            last.failures()
        );
        stage.found(vec![Finding::new(Kind::FalseStatus, text)]);
    }
    Ok(())
}

/// The victim cannot connect to the data port of any other node. Nobody else is affected, so its
/// reports must not take healthy nodes out of service.
pub(super) async fn isolate_gateway(stage: &mut Stage<Nodes>, victim: u32) -> anyhow::Result<()> {
    let others = stage.cluster.others(victim);
    let rule = Block {
        from: Some(Sockets::of(stage.cluster.pid(victim)?)),
        to: others
            .iter()
            .map(|id| stage.cluster.addresses(*id).data)
            .collect(),
    };
    let what = format!("blocked node {victim} from all other data ports");
    let statuses = block(stage, victim, rule, &what).await?;
    ensure!(!statuses.is_empty(), "`status` never answered");
    let evicted: BTreeSet<u32> = statuses
        .iter()
        .flat_map(|status| &status.enclosures)
        .filter(|enclosure| enclosure.id != victim && enclosure.state != "up")
        .map(|enclosure| enclosure.id)
        .collect();
    if !evicted.is_empty() {
        let text = format!("status reported the healthy nodes {evicted:?} as not up");
        stage.found(vec![Finding::new(Kind::FalseStatus, text)]);
    }
    Ok(())
}

/// Applies a rule for the length of an outage. Returns the statuses seen meanwhile.
async fn block(
    stage: &mut Stage<Nodes>,
    victim: u32,
    rule: Block,
    what: &str,
) -> anyhow::Result<Vec<Status>> {
    let from = stage.history.now();
    stage.cluster.set_rules(vec![rule]);
    stage.fault(what);
    let statuses = observe(stage, victim).await;
    stage.check_clients(Some(victim), from, Errors::AtFirst)?;
    stage.cluster.set_rules(Vec::new());
    stage.fault("lifted the block");
    stage.expect_health(true).await;
    Ok(statuses)
}

/// Polls `status` on another node for twice the permitted stall, so that a stall that lasts as
/// long as the fault is noticed.
async fn observe(stage: &Stage<Nodes>, victim: u32) -> Vec<Status> {
    let ask = stage.cluster.ask_node(stage.cluster.others(victim)[0]);
    let (began, mut statuses) = (Instant::now(), Vec::new());
    while began.elapsed().as_secs() / 2 < stage.options.max_stall {
        tokio::time::sleep(Duration::from_secs(2)).await;
        statuses.extend(ask.status().await);
    }
    if let Some(status) = statuses.last() {
        stage.say(&format!("status: {:?}", status.failures()));
    }
    statuses
}

/// The victim is killed. The election may delay requests, but must not fail any.
pub(super) async fn kill_leader(stage: &mut Stage<Nodes>, victim: u32) -> anyhow::Result<()> {
    let from = stage.history.now();
    stage.cluster.kill(victim).await?;
    stage.fault(&format!("killed node {victim}"));
    observe(stage, victim).await;
    stage.restart(victim).await?;
    stage.check_clients(Some(victim), from, Errors::Never)
}

/// The victim loses its metadata folder, and must rejoin without an operator's help.
pub(super) async fn lose_metadata(stage: &mut Stage<Nodes>, victim: u32) -> anyhow::Result<()> {
    let from = stage.history.now();
    stage.cluster.kill(victim).await?;
    stage.cluster.wipe_metadata(victim)?;
    stage.fault(&format!(
        "killed node {victim} and deleted its metadata folder"
    ));
    stage.restart(victim).await?;
    observe(stage, victim).await;
    stage.expect_health(true).await;
    stage.check_clients(Some(victim), from, Errors::AtFirst)
}

/// The victim gets SIGTERM while its clients are stalled and none of its peers answers.
pub(super) async fn stall_shutdown(stage: &mut Stage<Nodes>, victim: u32) -> anyhow::Result<()> {
    let _clients = stalled_clients(stage, victim).await?;
    let ports = |id| {
        let addresses = stage.cluster.addresses(id);
        [addresses.meta, addresses.data]
    };
    let inbound = Block {
        from: None,
        to: ports(victim).to_vec(),
    };
    let outbound = Block {
        from: Some(Sockets::of(stage.cluster.pid(victim)?)),
        to: stage
            .cluster
            .others(victim)
            .into_iter()
            .flat_map(ports)
            .collect(),
    };
    let (from, began) = (stage.history.now(), Instant::now());
    stage.cluster.set_rules(vec![inbound, outbound]);
    stage.fault(&format!("isolated node {victim} and sent it SIGTERM"));
    match stage.cluster.terminate(victim, SHUTDOWN_LIMIT).await? {
        Some(status) => stage.say(&format!("{status} after {:.1?}", began.elapsed())),
        None => {
            let text = format!("node {victim} still ran {SHUTDOWN_LIMIT:?} after SIGTERM");
            stage.found(vec![Finding::new(Kind::Unavailable, text)]);
        }
    }
    stage.cluster.set_rules(Vec::new());
    stage.restart(victim).await?;
    stage.check_clients(Some(victim), from, Errors::AtFirst)
}

/// Opens a paused download, a paused upload, and an unfinished request on every port of a node.
async fn stalled_clients(stage: &Stage<Nodes>, id: u32) -> anyhow::Result<Vec<TcpStream>> {
    let at = stage.cluster.addresses(id);
    let bucket = stage.s3.at(at.s3).beside("stalled");
    let created = bucket.create_bucket().await;
    created.map_err(|failure| anyhow::anyhow!("creating a bucket: {failure:?}"))?;
    let (put, get) = (bucket.signed_put("k").await?, bucket.signed_get("k").await?);
    let status = raw::put(at.s3, &put, STALLED_BYTES, Pace::Full).await?;
    ensure!(
        status == 200,
        "writing the object to download: HTTP {status}"
    );
    let download = raw::open(at.s3, "GET", &get, 0).await?;
    download.readable().await?;
    let mut upload = raw::open(at.s3, "PUT", &put, STALLED_BYTES).await?;
    upload.write_all(&vec![0; STALLED_BYTES / 2]).await?;
    let mut clients = vec![download, upload];
    for address in [at.s3, at.admin, at.meta, at.data] {
        let mut client = TcpStream::connect(address).await?;
        // The start of an HTTP/1 method, and of the HTTP/2 preface.
        client.write_all(b"P").await?;
        clients.push(client);
    }
    Ok(clients)
}

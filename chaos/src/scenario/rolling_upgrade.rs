//! A cluster of an older release is upgraded node by node under load, then raised to the newest
//! cluster level with `upgrade finish`.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;
use serde::Deserialize;

use super::Options;
use super::production::{Errors, SHUTDOWN_LIMIT};
use super::stage::Stage;
use super::verdict::Verdict;
use crate::check::{Finding, Kind};
use crate::cluster::{self, Nodes};

/// The output of `enfilade upgrade finish --json`.
#[derive(Debug, Deserialize)]
struct Levels {
    level: u32,
    newest: u32,
}

pub(super) async fn run(options: &Options) -> anyhow::Result<Verdict> {
    let older = options
        .from
        .as_deref()
        .context("name the older program with --from")?;
    let older = cluster::find(Some(older))?;
    let newer = cluster::find(options.binary.as_deref())?;
    let mut stage = Stage::deploy(options, &older).await?;
    // As after `cluster create`, the two releases must understand each other over mutual TLS.
    let ask = stage.cluster.ask_node(1);
    ask.text(&["cluster", "tls", "enable"]).await?;
    let load = stage.load_every_node();
    stage.hold().await;
    let ids = stage.cluster.ids();
    // Until `upgrade finish`, a node may return to the older release: the first one does, once.
    let rollback = [(ids[0], &newer), (ids[0], &older)];
    for (id, binary) in rollback
        .into_iter()
        .chain(ids.iter().map(|id| (*id, &newer)))
    {
        replace(&mut stage, id, binary).await?;
        if !stage.verdict.findings.is_empty() {
            return stage.conclude(load).await;
        }
    }
    if stage.audit(&load, "before `upgrade finish`").await? {
        finish(&mut stage).await?;
    }
    stage.conclude(load).await
}

/// Restarts one node with another program.
async fn replace(stage: &mut Stage<Nodes>, id: u32, binary: &Path) -> anyhow::Result<()> {
    let from = stage.history.now();
    stage.fault(&format!("restarting node {id} with {}", binary.display()));
    // The older program's shutdown is not under test.
    if stage.cluster.terminate(id, SHUTDOWN_LIMIT).await?.is_none() {
        stage.fault(&format!("killed node {id}, which ignored SIGTERM"));
    }
    stage.cluster.install(id, binary);
    stage.restart(id).await?;
    stage.hold().await;
    stage.check_clients(Some(id), from, Errors::AtFirst)
}

/// Raises the cluster level. The command is refused until the old processes' reports have expired.
async fn finish(stage: &mut Stage<Nodes>) -> anyhow::Result<()> {
    let (from, began) = (stage.history.now(), Instant::now());
    let ask = stage.cluster.ask_node(1);
    loop {
        match ask.json::<Levels>(&["upgrade", "finish", "--json"]).await {
            Ok(Levels { level, newest }) if level == newest => {
                stage.fault(&format!("raised the cluster to level {level}"));
                break;
            }
            last if began.elapsed() > stage.options.patience() => {
                let text = format!("`upgrade finish` does not reach the newest level: {last:?}");
                stage.found(vec![Finding::new(Kind::Unavailable, text)]);
                break;
            }
            _ => tokio::time::sleep(Duration::from_secs(1)).await,
        }
    }
    stage.hold().await;
    stage.expect_health(true).await;
    stage.check_clients(None, from, Errors::Never)
}

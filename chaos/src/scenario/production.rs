//! The set-up and the checks that all scenarios on the production form share.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;

use super::stage::{Ground, Stage};
use super::verdict::Verdict;
use super::{Options, Scenario};
use crate::check::available::seconds;
use crate::check::{Finding, Kind, stall};
use crate::client::Store;
use crate::cluster::{Network, Nodes};
use crate::workload::Load;

/// The time within which a node must exit after SIGTERM, whatever its clients and peers do.
pub(super) const SHUTDOWN_LIMIT: Duration = Duration::from_secs(30);

/// A writer's pause after each request. It leaves CPU time to the nodes, so that stalls are caused
/// by the fault and not by the load.
pub(super) const PAUSE: Duration = Duration::from_millis(50);

/// Whether clients of the other nodes may see errors during a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Errors {
    /// Every request must succeed.
    Never,
    /// Requests may fail during the first `--max-stall` seconds.
    AtFirst,
}

impl Stage<Nodes> {
    /// Starts a healthy cluster of `binary`, and writes the objects that no load changes.
    pub(super) async fn deploy(options: &Options, binary: &Path) -> anyhow::Result<Self> {
        ensure!(
            options.enclosures >= 3 && options.writers >= options.enclosures,
            "this scenario needs three --enclosures or more, and at least as many --writers"
        );
        let seed = options.seed.unwrap_or_else(rand::random);
        let ground = Ground::lay(options, seed, options.scenario.name())?;
        let (shape, login) = (options.shape(), ground.login.clone());
        let network = match options.scenario {
            Scenario::Qos => Network::Direct,
            _ => Network::Relayed,
        };
        let shape = (&shape, network);
        let nodes = Nodes::create(binary, &ground.folder, shape, login, options.patience()).await?;
        let stage = Stage::on(ground, options, nodes, None).await?;
        stage.keep().await?;
        Ok(stage)
    }

    /// Starts the load. The writers are dealt out to the nodes in turn, and never fail over.
    pub(super) fn load_every_node(&self) -> Load {
        let gateway = |id| Arc::new(self.s3.at(self.cluster.addresses(id).s3)) as Arc<dyn Store>;
        let gateways: Vec<_> = self.cluster.ids().into_iter().map(gateway).collect();
        self.say(&format!("load: {} writers", self.options.writers));
        let plan = self.options.plan(self.verdict.seed, 1);
        Load::across(&gateways, &self.history, plan)
    }

    /// Starts a stopped node, and waits until it is ready and the cluster is healthy.
    pub(super) async fn restart(&mut self, id: u32) -> anyhow::Result<()> {
        self.cluster.start(id).await?;
        self.fault(&format!("started node {id}"));
        match self.cluster.await_ready(id, self.options.patience()).await {
            Ok(()) => self.expect_health(true).await,
            Err(error) => self.found(vec![Finding::new(Kind::Unavailable, format!("{error:#}"))]),
        }
        Ok(())
    }

    /// Checks the service that clients of all nodes but `victim` have had since `from`.
    pub(super) fn check_clients(
        &mut self,
        victim: Option<u32>,
        from: u64,
        errors: Errors,
    ) -> anyhow::Result<()> {
        let now = self.history.now();
        let operations = self.history.operations()?;
        let limit = self.options.max_stall.saturating_mul(1_000_000);
        let errors_until = match errors {
            Errors::Never => from,
            Errors::AtFirst => from.saturating_add(limit),
        };
        let (mut findings, mut longest) = (Vec::new(), 0);
        let writers = (0..self.options.writers).zip(self.cluster.ids().into_iter().cycle());
        for (writer, node) in writers.filter(|(_, node)| Some(*node) != victim) {
            let client = format!("writer {writer} on node {node}");
            let stalled = stall::longest(&operations, writer, (from, now));
            longest = longest.max(stalled);
            if stalled > limit {
                let text = format!("{client} stalled for {} s", seconds(stalled));
                findings.push(Finding::new(Kind::Unavailable, text));
            }
            let failures = stall::failures(&operations, writer, (errors_until, now));
            if let Some((number, error)) = failures.first() {
                let count = failures.len();
                let text = format!("{client}: {count} requests failed, first #{number}: {error}");
                findings.push(Finding::new(Kind::Unavailable, text));
            }
        }
        self.say(&format!(
            "longest stall of a client: {} s",
            seconds(longest)
        ));
        self.found(findings);
        Ok(())
    }

    /// Stops the load, reads every object, and checks the history.
    pub(super) async fn conclude(mut self, load: Load) -> anyhow::Result<Verdict> {
        let windows = load.stop().await;
        self.audit_at_rest("in the end", "").await?;
        self.end(&windows).await
    }
}

//! The rounds of load, moves, kills and tier faults.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rand::RngExt;
use rand::seq::SliceRandom;

use super::buckets::Buckets;
use super::{Run, until};
use crate::client::Store;
use crate::tier::Fault;
use crate::workload::Load;

/// The first key of the new partition. It divides a bucket while jobs scan it.
const SPLIT_AT: &str = "versioned/w01/";

/// The longest wait for a request to the tier before a kill.
const AMBUSH: Duration = Duration::from_secs(3);

impl Run {
    /// Returns whether all checks have passed.
    pub(super) async fn rounds(&mut self) -> anyhow::Result<bool> {
        self.operator(1).set_rules().await?;
        for round in 1..=self.stage.options.rounds {
            let load = self.load(round);
            let survived = self.round(round).await;
            self.stop_faults();
            self.windows.extend(load.stop().await);
            survived?;
            if round == self.stage.options.rounds {
                self.power_loss().await?;
            }
            if !self.audit(&format!("after round {round}")).await? {
                return Ok(false);
            }
        }
        let counts =
            Fault::ALL.map(|fault| format!("{} {}", self.tier.injected(fault), fault.name()));
        let counts = counts.join(", ");
        self.stage.say(&format!("requests with faults: {counts}"));
        self.operator(1).remove_rules().await?;
        Ok(true)
    }

    fn load(&self, round: u32) -> Load {
        let nodes = &self.stage.cluster;
        let gateway = |id| Buckets::at(&self.stage.s3, nodes.addresses(id).s3);
        let store = |id| Arc::new(gateway(id)) as Arc<dyn Store>;
        let stores: Vec<_> = nodes.ids().into_iter().map(store).collect();
        let plan = self.stage.options.plan(self.stage.verdict.seed, round);
        Load::across(&stores, &self.stage.history, plan)
    }

    /// Applies every fault of the tier in a random order. One node is dead during three of them.
    async fn round(&mut self, round: u32) -> anyhow::Result<()> {
        let mut faults = Fault::ALL;
        faults.shuffle(&mut self.rng);
        let victim = self.rng.random_range(1..=self.stage.options.enclosures);
        let survivor = self.stage.cluster.others(victim)[0];
        let buckets = Buckets::at(&self.stage.s3, self.stage.cluster.addresses(survivor).s3);
        for (step, fault) in faults.into_iter().enumerate() {
            let before = self.tier.injected(fault);
            self.inject(fault, if fault == Fault::Down { 1.0 } else { 0.2 });
            self.start_moves(survivor).await;
            match step {
                1 if round == 1 => self.split(survivor).await?,
                3 => self.kill(&[victim]).await?,
                6 => {
                    self.stage.cluster.start(victim).await?;
                    self.stage.fault(&format!("started node {victim}"));
                }
                _ => {}
            }
            // A fault that has affected no request has tested nothing.
            let began = Instant::now();
            loop {
                let hold = tokio::time::sleep(self.stage.options.hold() / 4);
                tokio::join!(hold, self.catalog.prune(&buckets, &mut self.rng));
                if self.tier.injected(fault) > before {
                    break;
                }
                let (name, patience) = (fault.name(), self.stage.options.patience());
                ensure!(
                    began.elapsed() < patience,
                    "no request met the fault: {name}"
                );
                self.start_moves(survivor).await;
            }
        }
        let patience = self.stage.options.patience();
        self.stage.cluster.await_ready(victim, patience).await
    }

    /// A command may fail during an election; the next call starts more moves.
    async fn start_moves(&mut self, node: u32) {
        if let Err(error) = self.operator(node).start_moves(&mut self.rng).await {
            self.stage.say(&format!("no move started: {error:#}"));
        }
    }

    async fn split(&self, node: u32) -> anyhow::Result<()> {
        let ask = self.stage.cluster.ask_node(node);
        let groups = ask.status().await?.groups;
        let partition = groups.iter().find(|group| group.id != 0);
        let id = partition.context("there is no partition")?.id.to_string();
        let command = ["partition", "split", &id, "--at", SPLIT_AT];
        ask.text(&command).await?;
        until(self.stage.options.patience(), async || {
            let now = ask.status().await?.groups;
            ensure!(now.len() > groups.len(), "the split does not end");
            Ok(())
        })
        .await?;
        self.stage.fault(&format!("split partition {id}"));
        Ok(())
    }

    /// Kills nodes just after the tier has changed, when a move is most likely half done.
    async fn kill(&mut self, nodes: &[u32]) -> anyhow::Result<()> {
        let before = self.tier.changes();
        let changed = async {
            while self.tier.changes() == before {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        // An idle tier is no reason to spare the nodes.
        let _ = tokio::time::timeout(AMBUSH, changed).await;
        for node in nodes {
            self.stage.cluster.kill(*node).await?;
        }
        self.stage.fault(&format!("killed nodes {nodes:?}"));
        Ok(())
    }

    /// Kills all nodes while they move data, and starts them again.
    async fn power_loss(&mut self) -> anyhow::Result<()> {
        self.start_moves(1).await;
        let nodes = self.stage.cluster.ids();
        self.kill(&nodes).await?;
        for node in &nodes {
            self.stage.cluster.start(*node).await?;
        }
        for node in nodes {
            let patience = self.stage.options.patience();
            self.stage.cluster.await_ready(node, patience).await?;
        }
        Ok(())
    }
}

//! The admin commands of the scenario.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use serde::Deserialize;

use super::buckets::NAMES;
use super::until;
use crate::cluster::Ask;
use crate::tier::Tier;

/// The name of the tier, which is also its storage class.
pub(super) const TIER: &str = "COLD";

/// The keys for which a rule demands a local and a remote copy during the rounds.
const RULED: &str = "w00/";

/// The moves to choose from. Migration is the most frequent, so that clients often read the tier.
const MOVES: [&[&str]; 7] = [
    &["migrate"],
    &["migrate"],
    &["migrate"],
    &["premigrate"],
    &["recall"],
    &["recall"],
    &["recall", "--drop-remote"],
];

/// The moves that run at a time. They may work on the same objects in opposite directions.
const CONCURRENT: usize = 4;

/// The most unfinished moves.
const CONCURRENT_MAX: usize = 16;

/// Runs admin commands on one node.
pub(super) struct Operator {
    pub(super) ask: Ask,
    pub(super) patience: Duration,
}

/// An entry of `job list --json`.
#[derive(Debug, Deserialize)]
struct Job {
    kind: String,
    state: String,
    error: Option<String>,
    backlog: Option<Backlog>,
}

#[derive(Debug, Deserialize)]
struct Backlog {
    entries: u64,
}

/// An object's name without the tier's prefix. A name outside the prefix is unchanged.
pub(super) fn relative(name: &str) -> &str {
    name.strip_prefix("site/").unwrap_or(name)
}

impl Operator {
    pub(super) async fn add_tier(&self, tier: &Tier, folder: &Path) -> anyhow::Result<()> {
        let file = folder.join("tier-credentials");
        let keys = "ENFILADE_TIER_ACCESS_KEY=unchecked\nENFILADE_TIER_SECRET_KEY=unchecked\n";
        std::fs::write(&file, keys).with_context(|| format!("writing {}", file.display()))?;
        let endpoint = format!("--endpoint=http://{}", tier.address);
        let file = format!("--credentials-file={}", file.display());
        let place = ["tier", "add", TIER, "s3://cold/site"];
        let command = [&place[..], &[&endpoint, &file, "--keep-deleted=2s"]].concat();
        self.ask.text(&command).await.map(drop)
    }

    pub(super) async fn set_rules(&self) -> anyhow::Result<()> {
        let copies = format!("--copies=local,{TIER}");
        for bucket in NAMES {
            let target = format!("{bucket}/{RULED}");
            let command = ["tier", "rule", "set", &target, &copies];
            self.ask.text(&command).await?;
        }
        Ok(())
    }

    pub(super) async fn remove_rules(&self) -> anyhow::Result<()> {
        for bucket in NAMES {
            let target = format!("{bucket}/{RULED}");
            self.ask.text(&["tier", "rule", "remove", &target]).await?;
        }
        Ok(())
    }

    /// Starts random moves until enough of them are running. Starts one more if the others may all
    /// be waiting for a backoff or for the lease of a dead node.
    pub(super) async fn start_moves(&self, rng: &mut StdRng) -> anyhow::Result<()> {
        let running = self.moves().await?;
        for _ in running..CONCURRENT.max(running + 1).min(CONCURRENT_MAX) {
            let bucket = NAMES.choose(rng).context("a bucket")?;
            let prefix = ["", "/w", "/shared/"].choose(rng).context("a prefix")?;
            let (action, target) = (MOVES.choose(rng), format!("{bucket}{prefix}"));
            let command = [&["tier"], *action.context("a move")?, &[&target]].concat();
            self.ask.text(&command).await?;
        }
        Ok(())
    }

    /// The number of unfinished jobs that move data on request.
    pub(super) async fn moves(&self) -> anyhow::Result<usize> {
        let is_move =
            |job: &Job| ["migrate", "premigrate", "recall", "rules"].contains(&&*job.kind);
        let jobs = self.jobs().await?.into_iter().filter(is_move);
        let ended = |job: &Job| ["done", "failed", "cancelled"].contains(&&*job.state);
        Ok(jobs.filter(|job| !ended(job)).count())
    }

    /// Waits for the running moves, then migrates all buckets. The tier must be healthy.
    pub(super) async fn migrate_all(&self) -> anyhow::Result<()> {
        until(self.patience, async || {
            let moves = self.moves().await?;
            ensure!(moves == 0, "{moves} moves do not end on a healthy tier");
            Ok(())
        })
        .await?;
        let migrations = NAMES.map(async |bucket| {
            let command = ["tier", "migrate", bucket, "--to", TIER, "--wait"];
            let output = tokio::time::timeout(self.patience, self.ask.text(&command)).await;
            output.with_context(|| format!("the migration of {bucket} does not end"))?
        });
        futures::future::try_join_all(migrations).await.map(drop)
    }

    /// Recovery restores only the state that has reached the tier.
    pub(super) async fn check_queues_are_empty(&self) -> anyhow::Result<()> {
        for job in self.jobs().await? {
            let entries = job.backlog.map_or(0, |backlog| backlog.entries);
            let (kind, error) = (job.kind, job.error);
            ensure!(entries == 0, "{kind} keeps {entries} entries: {error:?}");
        }
        Ok(())
    }

    async fn jobs(&self) -> anyhow::Result<Vec<Job>> {
        self.ask.json(&["job", "list", "--json"]).await
    }
}

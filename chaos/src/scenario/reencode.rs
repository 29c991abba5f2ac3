//! Converts buckets from the cluster's profile to 8+3, under overwrites and kills. Then checks
//! every version, walks the drives, and measures the space that they use.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use serde::Deserialize;

use super::buckets::{Buckets, NAMES};
use super::stage::{Ground, Stage};
use super::verdict::Verdict;
use super::versions::{self, Catalog};
use super::{Options, until};
use crate::check::{Finding, Kind};
use crate::client::{Condition, Store, Version};
use crate::cluster::{self, Ask, Deployment, Network, Nodes};
use crate::walk;
use crate::workload::ops::Plan;
use crate::workload::{Load, body, keep};

const CLASS: &str = "WIDE";

/// The k and m of [`CLASS`].
const PROFILE: (usize, usize) = (8, 3);

/// The largest deviation of the raw bytes from (k+m)/k times the stored ones.
const TOLERANCE: f64 = 0.05;

/// Shorter waits for garbage and orphans, and the compaction of a full drive.
pub(super) const LIMITS: &str = r#"garbage_grace = "90s"
compact_waste = "2%"
orphan_age = "45s"
orphan_interval = "10s"
"#;

/// The time that freed space gets to return: a new root leader's minute, the grace period, and
/// twice as much for a slow machine.
const RECLAMATION: Duration = Duration::from_secs(450);

/// The minimum size of an overwrite. Smaller objects have more overhead than their profile.
pub(super) const SMALLEST: usize = 2 << 20;

/// A writer's pause after each request. Two of the buckets keep every version.
pub(super) const PAUSE: Duration = Duration::from_secs(1);

/// The number and size of the objects that are written before the load.
const PRELOADED: (usize, usize) = (150, 4 << 20);

/// Makes each conversion last several seconds on any machine, so that a kill interrupts it.
const JOB_BANDWIDTH: &str = "--bandwidth=40MiB";

/// The node that is killed while a bucket is converted.
#[derive(Clone, Copy, Debug)]
enum Victim {
    /// Its gateway runs the job.
    Holder,
    /// Any other node.
    Bystander,
    /// It leads the root group.
    Leader,
}

/// One victim for each bucket. The leader is last, because its successor does not keep garbage for
/// the reads of gateways that were killed earlier.
const VICTIMS: [Victim; 3] = [Victim::Holder, Victim::Bystander, Victim::Leader];

/// The output of `bucket set --json`.
#[derive(Debug, Deserialize)]
struct Settings {
    conversion: String,
}

/// The output of `job show --json`.
#[derive(Debug, Deserialize)]
struct Job {
    state: String,
    objects: u64,
    failed: u64,
    notes: Vec<String>,
    error: Option<String>,
    tasks: Vec<Task>,
}

#[derive(Debug, Deserialize)]
struct Task {
    /// The S3 address of the gateway that runs the task.
    holder: Option<String>,
}

/// The state of a run.
struct Run {
    stage: Stage<Nodes>,
    /// The buckets, through the first node.
    buckets: Arc<Buckets>,
    catalog: Catalog,
    rng: StdRng,
    /// The periods in which the load ran.
    windows: Vec<(u64, u64)>,
    folder: PathBuf,
}

/// Runs the scenario.
pub(crate) async fn run(options: &Options) -> anyhow::Result<Verdict> {
    let mut run = Run::start(options).await?;
    if let Err(error) = run.steps().await {
        let finding = Finding::new(Kind::Unavailable, format!("{error:#}"));
        run.stage.found(vec![finding]);
    }
    run.stage.end(&run.windows).await
}

impl Run {
    async fn start(options: &Options) -> anyhow::Result<Run> {
        ensure!(
            options.enclosures >= 5 && options.drives >= 3,
            "this scenario needs five --enclosures or more, with three --drives or more"
        );
        let seed = options.seed.unwrap_or_else(rand::random);
        let ground = Ground::lay(options, seed, options.scenario.name())?;
        let (folder, login) = (std::path::absolute(&ground.folder)?, ground.login.clone());
        let (binary, shape) = (cluster::find(options.binary.as_deref())?, options.shape());
        let nodes = Nodes::create(
            &binary,
            &folder,
            (&shape, Network::Relayed),
            login,
            options.patience(),
        )
        .await?;
        let mut stage = Stage::on(ground, options, nodes, None).await?;
        let buckets = Arc::new(Buckets::at(&stage.s3, stage.cluster.s3()?));
        let created = buckets.create().await;
        created.map_err(|failure| anyhow!("creating the buckets: {failure:?}"))?;
        stage.store = buckets.clone();
        let plan = Plan {
            smallest: PRELOADED.1,
            ..options.plan(seed, 0)
        };
        keep(&stage.store, &stage.history, plan, PRELOADED.0).await?;
        Ok(Run {
            stage,
            buckets,
            catalog: Catalog::default(),
            rng: StdRng::seed_from_u64(seed),
            windows: Vec::new(),
            folder,
        })
    }

    async fn steps(&mut self) -> anyhow::Result<()> {
        let load = self.load(1);
        self.stage.hold().await;
        self.windows.extend(load.stop().await);
        let before = self.check_identities().await?;
        let (stored, raw) = (stored_bytes(&before), walk::raw_bytes(&self.folder)?);
        self.stage.say(&format!("before: {}", usage(stored, raw)));

        let profile = format!("--profile={}+{}", PROFILE.0, PROFILE.1);
        let ask = self.stage.cluster.ask()?;
        ask.text(&["class", "add", CLASS, &profile]).await?;
        ask.text(&["qos", "set", "--jobs", JOB_BANDWIDTH]).await?;
        let load = self.load(2);
        let converted = self.convert_all().await;
        self.windows.extend(load.stop().await);
        converted?;

        let aborted = self.buckets.abort_uploads().await;
        aborted.map_err(|failure| anyhow!("aborting interrupted uploads: {failure:?}"))?;
        let stored = self.audit().await?;
        if self.stage.verdict.findings.is_empty() {
            self.measure(stored).await;
            self.walk(&ask).await?;
        }
        Ok(())
    }

    fn load(&self, round: u32) -> Load {
        let nodes = &self.stage.cluster;
        let gateway = |id| Buckets::at(&self.stage.s3, nodes.addresses(id).s3);
        let store = |id| Arc::new(gateway(id)) as Arc<dyn Store>;
        let stores: Vec<_> = nodes.ids().into_iter().map(store).collect();
        let plan = self.stage.options.plan(self.stage.verdict.seed, round);
        Load::across(&stores, &self.stage.history, plan)
    }

    /// Converts one bucket after the other, and kills a node during each conversion.
    async fn convert_all(&mut self) -> anyhow::Result<()> {
        let (ask, patience) = (self.stage.cluster.ask()?, self.stage.options.patience());
        for (bucket, victim) in NAMES.into_iter().zip(VICTIMS) {
            let command = ["bucket", "set", bucket, "--class", CLASS, "--json"];
            let id = ask.json::<Settings>(&command).await?.conversion;
            self.stage.say(&format!("job {id} converts {bucket}"));
            let (holder, leader) = self.await_copies(&ask, &id).await?;
            let others = self.stage.cluster.others(holder);
            let node = match victim {
                Victim::Holder => holder,
                Victim::Bystander => *others.choose(&mut self.rng).context("another node")?,
                Victim::Leader => leader,
            };
            self.stage.cluster.kill(node).await?;
            let text = format!("killed node {node} ({victim:?}; node {holder} runs the job)");
            self.stage.fault(&text);
            self.stage.hold().await;
            self.stage.restart(node).await?;
            let job = until(patience, async || {
                let job: Job = ask.json(&["job", "show", &id, "--json"]).await?;
                ensure!(job.state != "running", "job {id} does not end: {job:?}");
                Ok(job)
            })
            .await?;
            ensure!(
                job.state == "done" && job.failed == 0,
                "job {id} is {}, with {} failed objects: {:?} {:?}",
                job.state,
                job.failed,
                job.error,
                job.notes
            );
            let objects = job.objects;
            self.stage
                .say(&format!("job {id} converted {objects} versions"));
        }
        Ok(())
    }

    /// Waits until a job is in the middle of its work. Returns the node that runs it, and the root
    /// leader.
    async fn await_copies(&self, ask: &Ask, id: &str) -> anyhow::Result<(u32, u32)> {
        let nodes = &self.stage.cluster;
        let holder = until(self.stage.options.patience(), async || {
            let job: Job = ask.json(&["job", "show", id, "--json"]).await?;
            let holder = job.tasks.into_iter().find_map(|task| task.holder);
            let is_holder = |node: &u32| Some(nodes.addresses(*node).s3.to_string()) == holder;
            let node = nodes.ids().into_iter().find(is_holder);
            let node = node.filter(|_| job.objects > 0);
            node.with_context(|| format!("job {id} was not seen at work; it is {}", job.state))
        });
        let holder = holder.await?;
        let groups = ask.status().await?.groups;
        let root = groups.iter().find(|group| group.id == 0);
        let leader = root
            .and_then(|root| root.leader)
            .context("no root leader")?;
        Ok((holder, leader))
    }

    /// Lists all versions, and compares their ids, ETags and times with earlier listings.
    async fn check_identities(&mut self) -> anyhow::Result<Vec<Version>> {
        let listed = self.list().await?;
        let listed: Vec<Version> = listed.into_iter().map(|(version, _)| version).collect();
        let operations = self.stage.history.operations()?;
        let findings = self.catalog.check(&listed, &operations);
        self.stage.found(findings);
        Ok(listed)
    }

    async fn list(&self) -> anyhow::Result<Vec<(Version, String)>> {
        until(self.stage.options.patience(), async || {
            let listed = self.buckets.versions("").await;
            listed.map_err(|failure| anyhow!("listing the versions: {failure:?}"))
        })
        .await
    }

    /// Reads every key and every version, which must all be in the class. Returns their bytes.
    async fn audit(&mut self) -> anyhow::Result<u64> {
        let patience = self.stage.options.patience();
        // Writes that began before the change are converted after their commit.
        until(patience, async || {
            let listed = self.list().await?;
            let behind = listed.iter().find(|(_, class)| class != CLASS);
            ensure!(behind.is_none(), "a version was not converted: {behind:?}");
            Ok(())
        })
        .await?;
        self.stage.audit_at_rest("after the conversion", "").await?;
        let listed = self.check_identities().await?;
        let operations = self.stage.history.operations()?;
        let findings = versions::read(&self.buckets, &listed, &operations, patience).await;
        self.stage.say(&format!("read {} versions", listed.len()));
        self.stage.found(findings);
        Ok(stored_bytes(&listed))
    }

    /// Waits until the shard logs take no more space than the profile needs for `stored` bytes.
    async fn measure(&mut self, stored: u64) {
        let expected = (PROFILE.0 + PROFILE.1) as f64 / PROFILE.0 as f64;
        let measured = until(RECLAMATION, async || {
            // The grace period runs on the time of the partition, which an idle one advances only
            // once a minute. This object is inline, and in a bucket that no check reads.
            let tick = self
                .stage
                .s3
                .put("tick", body::whole(0, 0, 1), Condition::None);
            tick.await.map_err(|failure| anyhow!("{failure:?}"))?;
            let raw = walk::raw_bytes(&self.folder)?;
            let deviation = raw as f64 / stored as f64 / expected - 1.0;
            let usage = usage(stored, raw);
            ensure!(deviation.abs() <= TOLERANCE, "{usage}, not {expected} x");
            Ok(usage)
        });
        match measured.await {
            Ok(usage) => self.stage.say(&format!("after: {usage}")),
            Err(error) => {
                let finding = Finding::new(Kind::OverLimit, format!("{error:#}"));
                self.stage.found(vec![finding]);
            }
        }
    }

    async fn walk(&mut self, ask: &Ask) -> anyhow::Result<()> {
        self.stage.expect_health(true).await;
        let walked = walk::walk(&self.folder, ask).await?;
        self.stage.say(&format!("walk: {walked}"));
        let mut texts: Vec<_> = walked
            .contradictions
            .iter()
            .map(ToString::to_string)
            .collect();
        if !walked.profiles.keys().eq([&PROFILE]) {
            texts.push(format!("blobs by k and m: {:?}", walked.profiles));
        }
        if walked.counts.faulty + walked.counts.absent > 0 {
            texts.push("the converted blobs lack fragments".to_owned());
        }
        let findings = texts
            .into_iter()
            .map(|text| Finding::new(Kind::Ledger, text));
        self.stage.found(findings.collect());
        Ok(())
    }
}

fn stored_bytes(versions: &[Version]) -> u64 {
    let lengths = versions.iter().map(|version| version.length.unsigned_abs());
    lengths.sum()
}

fn usage(stored: u64, raw: u64) -> String {
    let (ratio, stored, raw) = (raw as f64 / stored as f64, stored >> 20, raw >> 20);
    format!("{stored} MiB of objects take {raw} MiB on the drives, {ratio:.3} x")
}

//! Ages a small cluster by writing its capacity many times over, with every job at work. Then
//! changes its hardware, measures its used space, and restores a backup that predates all that.

mod clients;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use serde::Deserialize;
use serde_json::Value;

use self::clients::{Patient, Sideline};
use super::stage::{Ground, Stage};
use super::verdict::Verdict;
use super::{Options, until};
use crate::check::{Finding, Kind};
use crate::cluster::{Ask, Shape};
use crate::walk;
use crate::workload::Load;
use crate::workload::ops::Plan;

const ENCLOSURES: u32 = 5;
const DRIVES: u32 = 2;
const DRIVE_MIB: u64 = 64;

/// The bytes of objects that fit on the drives at 2+1.
const CAPACITY: u64 = (ENCLOSURES * DRIVES) as u64 * (DRIVE_MIB << 20) * 2 / 3;

/// The largest blob that 2+1 stores as two whole fragments instead of three halves.
const SHORTENED_MAX: u64 = 32 << 10;

/// Shorter objects stay in the metadata.
const MOVED_MIN: u64 = 256;

/// The largest excess of the raw bytes over what the live data needs.
const TOLERANCE: f64 = 0.1;

/// The time for a round of repairs, moves or garbage collection on a slow machine.
const SETTLING: Duration = Duration::from_secs(450);

const TIER: &str = "COLD";

/// An element of `drive list --json`.
#[derive(Debug, Deserialize)]
struct Drive {
    id: String,
    enclosure: u32,
    shards: u64,
}

/// The state of a run.
struct Run {
    stage: Stage,
    ask: Ask,
    store: Arc<Patient>,
    sideline: Arc<Sideline>,
    backup: PathBuf,
}

/// Runs the scenario.
pub(crate) async fn run(options: &Options) -> anyhow::Result<Verdict> {
    let mut run = Run::start(options).await?;
    if let Err(error) = run.steps().await {
        let finding = Finding::new(Kind::Unavailable, format!("{error:#}"));
        run.stage.found(vec![finding]);
    }
    // Writes may wait for space, so their gaps are judged by `Patient` instead.
    run.stage.end(&[]).await
}

impl Run {
    async fn start(options: &Options) -> anyhow::Result<Run> {
        let seed = options.seed.unwrap_or_else(rand::random);
        let ground = Ground::lay(options, seed, options.scenario.name())?;
        let folder = std::path::absolute(&ground.folder)?;
        let shape = Shape {
            enclosures: ENCLOSURES,
            drives: DRIVES,
            profile: "2+1".to_owned(),
            drive_capacity: Some(format!("{DRIVE_MIB}MiB")),
            volume_target: Some("4MiB".to_owned()),
            ..options.shape()
        };
        let mut cluster = ground.cluster(&folder.join("data"), shape);
        for limit in ["garbage_grace=90s", "orphan_age=90s", "orphan_interval=10s"] {
            cluster.limit(limit);
        }
        // The space of the logs is judged, so they are compacted as on a full drive.
        cluster.limit("compact_waste=2%");
        cluster.up(options.patience()).await?;
        let mut stage = Stage::on(ground, options, cluster, None).await?;
        let store = Arc::new(Patient::new(stage.s3.clone()));
        stage.store = store.clone();
        let (ask, tier) = (stage.cluster.ask()?, folder.join("tier"));
        std::fs::create_dir(&tier).context("making the folder of the tier")?;
        let tier = tier.to_string_lossy();
        ask.text(&["tier", "add", TIER, &tier, "--keep-deleted=1s"])
            .await?;
        Ok(Run {
            sideline: Arc::new(Sideline::create(&stage.s3, seed).await?),
            backup: folder.join("backup"),
            stage,
            ask,
            store,
        })
    }

    async fn steps(&mut self) -> anyhow::Result<()> {
        self.age().await?;
        self.audit("after the load").await?;
        self.ask
            .text(&["meta", "backup", &self.backup.to_string_lossy()])
            .await?;
        // No client writes from here on, so the restore must bring back every version.
        self.fail_drive().await?;
        self.exchange_enclosure().await?;
        self.command("bucket set chaos --class STANDARD --wait")
            .await?;
        self.command("meta move-inline --days 0 --wait").await?;
        self.command("tier recall chaos/w00/00/ --drop-remote --wait")
            .await?;
        self.command(&format!("tier migrate chaos/w01/00/ --to {TIER} --wait"))
            .await?;
        self.audit("after the moves").await?;
        self.measure().await;
        self.restore().await?;
        self.audit("after the restore").await
    }

    async fn command(&self, line: &str) -> anyhow::Result<()> {
        self.stage.fault(line);
        let words = Vec::from_iter(line.split(' '));
        self.ask.text(&words).await.map(drop)
    }

    async fn age(&mut self) -> anyhow::Result<()> {
        self.command("settings set --lifecycle-day 20s").await?;
        self.command(&format!("tier watermarks --high 50 --low 30 --to {TIER}"))
            .await?;
        self.command("class add WIDE --profile=3+1").await?;
        // These keys hold most of the capacity, so that the cluster has to spill.
        let plan = Plan {
            writers: 4,
            keys: 200,
            largest: 8 << 20,
            ..self.stage.options.plan(self.stage.verdict.seed, 1)
        };
        self.stage.keep().await?;
        let load = Load::start(&self.stage.store, &self.stage.history, plan);
        let sideline = self.sideline.clone();
        let sideline = tokio::spawn(async move { sideline.work().await });
        let written = self.await_turnover().await;
        self.store.give_up();
        self.sideline.stop();
        load.stop().await;
        let sideline = sideline.await?;
        let conversion = written?;
        sideline?;
        self.command(&format!("job show {conversion} --wait"))
            .await?;
        let aborted = self.stage.s3.abort_uploads().await;
        aborted.map_err(|failure| anyhow!("aborting refused uploads: {failure:?}"))?;
        until(SETTLING, async || self.sideline.check_expired().await).await?;
        // Spilling ends below the high watermark, which leaves room for a rebuild.
        until(SETTLING, async || {
            let raw = walk::raw_bytes(self.stage.cluster.data())?;
            ensure!(raw <= CAPACITY * 3 / 4, "{} MiB stay in use", raw >> 20);
            Ok(())
        })
        .await?;
        self.command("tier watermarks --off").await?;
        let classes = self.list().await?;
        ensure!(
            classes.iter().any(|(_, class)| class == TIER),
            "nothing has spilled"
        );
        Ok(())
    }

    /// Waits until the load has written enough. Returns the conversion that began halfway.
    async fn await_turnover(&self) -> anyhow::Result<String> {
        let (turnover, mut conversion) = (self.stage.options.turnover, String::new());
        for half in 1..=turnover * 2 {
            while self.store.written()? < half * CAPACITY / 2 {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            let (times, status) = (half as f64 / 2.0, self.ask.status().await?);
            self.stage.say(&format!("wrote {times} x the capacity"));
            // No drive has failed, so lack of space is the only possible cause.
            ensure!(
                status.missing.shards == 0,
                "volumes lack members: {:?}",
                status.failures()
            );
            if half == turnover {
                let command = ["bucket", "set", "chaos", "--class", "WIDE", "--json"];
                // Like a write, it is refused while the cluster is full.
                let settings: Value =
                    until(SETTLING, async || self.ask.json(&command).await).await?;
                let id = settings["conversion"].as_str().context("no conversion")?;
                id.clone_into(&mut conversion);
            }
        }
        Ok(conversion)
    }

    async fn drives(&self) -> anyhow::Result<Vec<Drive>> {
        self.ask.json(&["drive", "list", "--json"]).await
    }

    async fn fail_drive(&self) -> anyhow::Result<()> {
        let drives = self.drives().await?.into_iter();
        let failed = drives
            .max_by_key(|drive| drive.shards)
            .context("no drive")?;
        self.command(&format!("drive fail {} --force", failed.id))
            .await?;
        self.await_empty(|drive| drive.id == failed.id).await
    }

    async fn exchange_enclosure(&self) -> anyhow::Result<()> {
        self.command(&format!("enclosure add --drives {DRIVES}"))
            .await?;
        self.command(&format!("enclosure drain {ENCLOSURES}"))
            .await?;
        self.await_empty(|drive| drive.enclosure == ENCLOSURES)
            .await
    }

    /// Waits until some drives hold no shard, and every volume has all its members.
    async fn await_empty(&self, leaving: impl Fn(&Drive) -> bool) -> anyhow::Result<()> {
        until(SETTLING, async || {
            let drives = self.drives().await?.into_iter();
            let left: u64 = drives.filter(&leaving).map(|drive| drive.shards).sum();
            let status = self.ask.status().await?;
            ensure!(
                left + status.missing.shards + status.missing.ranges == 0,
                "{left} shards have not moved; missing: {:?}, {:?}",
                status.missing,
                status.failures()
            );
            Ok(())
        })
        .await
    }

    /// The length and the class of every object that the load has left.
    async fn list(&self) -> anyhow::Result<Vec<(u64, String)>> {
        let listed = self.stage.s3.versions("").await;
        let mut listed = listed.map_err(|failure| anyhow!("listing: {failure:?}"))?;
        listed.extend(self.sideline.list().await?);
        let brief = listed.into_iter();
        Ok(brief
            .map(|(one, class)| (one.length.unsigned_abs(), class))
            .collect())
    }

    /// Waits until the shard logs take little more space than the local objects need at 2+1.
    async fn measure(&mut self) {
        let measured = until(SETTLING, async || {
            let listed = self.list().await?.into_iter();
            let local = listed.filter(|(_, class)| class != TIER);
            let needs = local.map(|(length, _)| match length {
                0..MOVED_MIN => 0,
                MOVED_MIN..=SHORTENED_MAX => length * 2,
                _ => length * 3 / 2,
            });
            let needed: u64 = needs.sum();
            let raw = walk::raw_bytes(self.stage.cluster.data())?;
            let (ratio, needed, raw) = (raw as f64 / needed as f64, needed >> 20, raw >> 20);
            let usage = format!("the live data needs {needed} MiB and takes {raw}, {ratio:.3} x");
            ensure!((ratio - 1.0).abs() <= TOLERANCE, "{usage}");
            Ok(usage)
        });
        match measured.await {
            Ok(usage) => self.stage.say(&usage),
            Err(error) => {
                let finding = Finding::new(Kind::OverLimit, format!("{error:#}"));
                self.stage.found(vec![finding]);
            }
        }
    }

    async fn restore(&mut self) -> anyhow::Result<()> {
        self.stage.fault("restoring the backup");
        let (cluster, patience) = (&mut self.stage.cluster, self.stage.options.patience());
        cluster
            .restore(&self.backup, ENCLOSURES + 1, patience)
            .await?;
        self.ask = cluster.ask()?;
        self.stage.s3.retarget(cluster.s3()?);
        self.sideline.retarget(cluster.s3()?);
        until(SETTLING, async || {
            self.ask.text(&["meta", "restore", "finish"]).await
        })
        .await?;
        self.await_empty(|_| false).await
    }

    async fn audit(&mut self, name: &str) -> anyhow::Result<()> {
        self.sideline.check_film().await?;
        let is_sound = self.stage.audit_at_rest(name, "").await?;
        ensure!(is_sound, "the audit {name} has findings");
        Ok(())
    }
}

//! Migration and recall under load, with kills, a partition split and a faulty tier. The cluster is
//! then deleted, and a new one recovers its objects from the tier.

mod operator;
mod recovery;
mod rounds;

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{anyhow, ensure};
use rand::SeedableRng;
use rand::rngs::StdRng;

use super::buckets::{self, Buckets, NAMES};
use super::stage::{Ground, Stage};
use super::verdict::Verdict;
use super::versions::{self, Catalog};
use super::{Options, until};
use crate::check::{Finding, Kind};
use crate::client::{Failure, Version};
use crate::cluster::{self, Deployment, Login, Network, Nodes};
use crate::history::{Action, Value};
use crate::tier::garbage;
use crate::tier::{Fault, Tier};
use crate::workload::keys::KEPT;
use operator::{Operator, TIER};

/// The state of a run.
struct Run {
    stage: Stage<Nodes>,
    tier: Tier,
    /// The buckets, through the first node.
    buckets: Arc<Buckets>,
    catalog: Catalog,
    rng: StdRng,
    /// The periods in which the load ran.
    windows: Vec<(u64, u64)>,
    folder: PathBuf,
    login: Login,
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
            options.enclosures >= 3,
            "this scenario needs three --enclosures or more"
        );
        let seed = options.seed.unwrap_or_else(rand::random);
        let ground = Ground::lay(options, seed, options.scenario.name())?;
        let (folder, login) = (std::path::absolute(&ground.folder)?, ground.login.clone());
        let tier = Tier::start(seed, &folder.join("tier.log")).await?;
        let nodes = create(options, folder.join("original"), &login).await?;
        let mut stage = Stage::on(ground, options, nodes, None).await?;
        let buckets = Arc::new(Buckets::at(&stage.s3, stage.cluster.s3()?));
        let created = buckets.create().await;
        created.map_err(|failure| anyhow!("creating the buckets: {failure:?}"))?;
        stage.store = buckets.clone();
        stage.keep().await?;
        Ok(Run {
            stage,
            tier,
            buckets,
            catalog: Catalog::default(),
            rng: StdRng::seed_from_u64(seed),
            windows: Vec::new(),
            folder,
            login,
        })
    }

    /// Stops after the first step with a finding, which the later steps would only repeat.
    async fn steps(&mut self) -> anyhow::Result<()> {
        self.operator(1).add_tier(&self.tier, &self.folder).await?;
        if self.migrate_to_a_corrupting_tier().await?
            && self.read_from_a_failed_tier().await?
            && self.rounds().await?
            && self.migrate_everything().await?
        {
            self.recover().await?;
        }
        Ok(())
    }

    /// No load overwrites these objects, so a copy that was not verified is certain to be read.
    async fn migrate_to_a_corrupting_tier(&mut self) -> anyhow::Result<bool> {
        self.audit("before the first migration").await?;
        let faults = [Fault::CorruptUpload, Fault::LostUpload];
        for (bucket, fault) in NAMES.into_iter().zip(faults.into_iter().cycle()) {
            let (operator, before) = (self.operator(1), self.tier.injected(fault));
            self.inject(fault, 0.3);
            operator.ask.text(&["tier", "migrate", bucket]).await?;
            // The job need not end while the tier is faulty.
            until(self.stage.options.patience(), async || {
                let enough = self.tier.injected(fault) >= before + 10;
                ensure!(
                    enough || operator.moves().await? == 0,
                    "the migration stalls"
                );
                Ok(())
            })
            .await?;
        }
        self.stop_faults();
        self.operator(1).migrate_all().await?;
        self.audit("after the first migration").await
    }

    /// A failed tier must give a 5xx or a broken download. HEAD and listings must not need it.
    async fn read_from_a_failed_tier(&mut self) -> anyhow::Result<bool> {
        let kept = self.list_migrated(KEPT).await?;
        let sample: Vec<&Version> = kept.iter().step_by(8).collect();
        let operations = self.stage.history.operations()?.into_iter();
        let written: Vec<Value> = operations
            .filter_map(|operation| match operation.action {
                Action::Put { value, .. } => Some(value),
                _ => None,
            })
            .collect();
        for fault in [Fault::CorruptDownload, Fault::FalseNotFound, Fault::Down] {
            self.inject(fault, 1.0);
            let checks = sample.iter().map(async |version| {
                let bucket = self.buckets.of(&version.key);
                let head = bucket.head_version(version).await;
                let get = bucket.get_version(version).await;
                let (key, fault) = (&version.key, fault.name());
                let text = format!("{key:?}, tier {fault}: HEAD gave {head:?}, GET {get:?}");
                match (head, get) {
                    (Ok(()), Err(Failure::Unknown(why))) if !why.starts_with("no answer") => None,
                    // A flipped bit may miss the bytes that the gateway needs.
                    (Ok(()), Ok(value)) if written.contains(&value) => None,
                    (_, Ok(_)) => Some(Finding::new(Kind::WrongBytes, text)),
                    _ => Some(Finding::new(Kind::Unavailable, text)),
                }
            });
            let findings = futures::future::join_all(checks).await;
            self.stage.found(findings.into_iter().flatten().collect());
        }
        self.list_migrated(KEPT).await?;
        let ask = self.operator(1).ask;
        let reported = until(self.stage.options.patience(), async || {
            let status = ask.text(&["status"]).await?;
            let named = String::from_utf8_lossy(&status).contains(TIER);
            ensure!(named, "status does not report the tier that is down");
            Ok(())
        });
        if let Err(error) = reported.await {
            let finding = Finding::new(Kind::FalseStatus, format!("{error:#}"));
            self.stage.found(vec![finding]);
        }
        self.stop_faults();
        self.audit("after the outage").await
    }

    /// Leaves every version only on the tier, and waits until the tier holds nothing else.
    async fn migrate_everything(&mut self) -> anyhow::Result<bool> {
        self.operator(1).migrate_all().await?;
        let versions = self.list_migrated("").await?.len();
        self.stage.say(&format!("migrated all {versions} versions"));
        let clean = until(self.stage.options.patience(), async || {
            self.operator(1).check_queues_are_empty().await?;
            let names = self.tier.unpacked_names();
            let names: Vec<&str> = names.iter().map(|name| operator::relative(name)).collect();
            garbage::check(&names, versions).map_err(anyhow::Error::msg)
        });
        match clean.await {
            Ok(()) => self.stage.say("the tier holds no garbage"),
            Err(error) => {
                let finding = Finding::new(Kind::Garbage, format!("{error:#}"));
                self.stage.found(vec![finding]);
            }
        }
        self.operator(1).ask.text(&["tier", "audit", TIER]).await?;
        self.stage.expect_health(true).await;
        self.audit("after the last migration").await
    }

    /// Reads every key and every version. Returns whether all checks have passed so far.
    async fn audit(&mut self, name: &str) -> anyhow::Result<bool> {
        if !self.stage.audit_at_rest(name, "").await? {
            return Ok(false);
        }
        let listed = self.list("").await?;
        let listed: Vec<Version> = listed.into_iter().map(|(version, _)| version).collect();
        let operations = self.stage.history.operations()?;
        let mut findings = self.catalog.check(&listed, &operations);
        let patience = self.stage.options.patience();
        findings.extend(versions::read(&self.buckets, &listed, &operations, patience).await);
        self.stage.say(&format!("read {} versions", listed.len()));
        self.stage.found(findings);
        Ok(self.stage.verdict.findings.is_empty())
    }

    async fn list(&self, prefix: &str) -> anyhow::Result<Vec<(Version, String)>> {
        until(self.stage.options.patience(), async || {
            let listed = self.buckets.versions(prefix).await;
            listed.map_err(|failure| anyhow!("listing the versions: {failure:?}"))
        })
        .await
    }

    /// Lists versions that must all have the tier's storage class.
    async fn list_migrated(&self, prefix: &str) -> anyhow::Result<Vec<Version>> {
        let mut versions = Vec::new();
        for (version, class) in self.list(prefix).await? {
            ensure!(class == TIER, "{version:?} is {class} after its migration");
            versions.push(version);
        }
        Ok(versions)
    }

    fn operator(&self, node: u32) -> Operator {
        Operator {
            ask: self.stage.cluster.ask_node(node),
            patience: self.stage.options.patience(),
        }
    }

    fn inject(&self, fault: Fault, share: f64) {
        self.tier.inject(fault, share);
        let (name, percent) = (fault.name(), share * 100.0);
        self.stage.fault(&format!("tier: {name} ({percent:.0} %)"));
    }

    fn stop_faults(&self) {
        self.tier.stop_faults();
        self.stage.fault("tier: healthy");
    }
}

/// Creates an empty cluster in a new folder.
async fn create(options: &Options, folder: PathBuf, login: &Login) -> anyhow::Result<Nodes> {
    std::fs::create_dir(&folder)?;
    let (binary, shape) = (cluster::find(options.binary.as_deref())?, options.shape());
    Nodes::create(
        &binary,
        &folder,
        (&shape, Network::Relayed),
        login.clone(),
        options.patience(),
    )
    .await
}

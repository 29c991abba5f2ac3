//! The operator's procedures after a disaster, as the manual gives them.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use async_trait::async_trait;
use enfilade_cluster::backup;
use enfilade_cluster::simulation::Monitor;
use enfilade_meta::api::encoding::{decode, encode};
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::restore::{ExportPart, ExportQuery};
use enfilade_meta::env::Env;
use futures::future::join_all;
use serde_json::json;
use tokio::time::sleep;

use super::drills::SCRATCH;
use super::model::{IMPORTED, PLAIN};
use super::operator::has_succeeded;
use super::settle::is_idle;
use super::setup::{CLASS, create_bucket};
use super::{ADMIN, DAY, GRACE, SECOND, Scenario, TIERS};
use crate::client::{Admin, elements, request};
use crate::plan::Item;
use crate::world::Host;

/// The folder of the manual backup.
const BACKUP: &str = "backup";

#[async_trait]
impl backup::Source for Admin {
    async fn part(&self, query: ExportQuery) -> Result<ExportPart, MetadataError> {
        let part = self.send("POST", "export", encode(&query)).await;
        let part = part.and_then(|part| Ok(decode(&part)?));
        part.map_err(|error| MetadataError::Unavailable(format!("{error:#}")))
    }
}

/// Whether a tier has a chunk without a manifest.
fn has_strays(names: &[String]) -> bool {
    let objects = names.iter().filter(|name| name.starts_with("objects/"));
    let mut copies = objects.filter_map(|name| name.rsplit_once('.'));
    copies.any(|(copy, _)| !names.contains(&format!("{copy}.json")))
}

/// Describes the blobs that no record names, with their volumes.
async fn newer_blobs() -> Result<String> {
    let (mut text, mut after) = ("newer blobs:".to_owned(), json!(null));
    let volumes = ADMIN.list("volumes").await?;
    loop {
        let mut page = ADMIN.post("restore/newer", json!({"after": after})).await?;
        for blob in page["blobs"].as_array().into_iter().flatten() {
            let volume = volumes.iter().find(|it| it["id"] == blob["volume"]);
            text += &format!(" {blob} in {}", json!(volume));
        }
        after = page["next"].take();
        if after.is_null() {
            return Ok(text);
        }
    }
}

/// The host on which the verdict advises to repeat a restore.
async fn advised_host() -> Result<Option<Host>> {
    let state = ADMIN.get("restore").await?;
    let advice = state["verdict"]["advice"].as_str().unwrap_or_default();
    let named = (advice.strip_prefix("enclosure ")).and_then(|rest| rest.split_once(" holds"));
    Ok(named.map(|(id, _)| id.parse()).transpose()?.map(Host))
}

impl Scenario {
    /// Reopens the drives with bad sectors, and replaces those that stay closed (PROTOCOLS 22).
    /// Otherwise they would fail in the restart of a restore, as one fault too many.
    pub(super) async fn reveal_bad_sectors(&self) -> Result<()> {
        if !self.plan.has(Item::CorruptDrive) || !self.plan.restores() {
            return Ok(());
        }
        let victims = self.agenda.borrow().victims.clone();
        let mut hosts = self.enclosures.borrow().clone();
        hosts.retain(|host| {
            let drives = &self.world.process(*host).drives;
            (drives.iter()).any(|drive| victims.iter().any(|it| it.id == drive.id))
        });
        for host in hosts {
            self.world.stop(host).await;
            self.world.start(host).await;
            self.wait(8).await;
            self.rest().await?;
        }
        Ok(())
    }

    /// Backs up, moves data until its old places are freed, and restores. Clients change nothing in
    /// between, so the model holds throughout (PROTOCOLS 9).
    pub(super) async fn restore(&self) -> Result<()> {
        if !self.plan.has(Item::BackUp) {
            return Ok(());
        }
        let manifest = backup::write(&ADMIN, Path::new(BACKUP), &Env::real()).await?;
        self.occur(
            Item::BackUp,
            format_args!("{} groups", manifest.files.len()),
        );
        if !self.plan.has(Item::Restore) {
            return Ok(());
        }
        let snapshots = self.snapshot_metadata()?;
        self.move_everything().await?;
        let newer = request("PUT", format_args!("{SCRATCH}/newer")).body(vec![1; 40_000]);
        self.within(30, async || newer.clone().expect(Host::GATEWAY).await)
            .await?;
        for _ in 0..2 {
            self.idle(GRACE).await;
            self.wait(8).await;
        }
        let rolls_forward = self.save_changes().await?;
        self.set_metadata_back(&snapshots).await?;
        let (hosts, first) = (self.hosts(), rolls_forward.unwrap_or(Host(1)));
        join_all(hosts.iter().map(|host| self.world.power_off(*host))).await;
        self.occur(Item::Restore, first);
        if rolls_forward.is_some() {
            self.roll_forward(first).await?;
        } else {
            let config = &self.world.process(first).config;
            enfilade::simulation::restore(Path::new(BACKUP), config).await?;
        }
        self.start_restored(first, &hosts).await?;
        let finish = async || ADMIN.post("restore/finish", json!({})).await;
        let mut finished = self.until("the restore can be finished", finish).await;
        // A job may have written a document that only another replica had time to save.
        if finished.is_err()
            && rolls_forward.is_some()
            && let Some(newer) = advised_host().await?
        {
            join_all(hosts.iter().map(|host| self.world.power_off(*host))).await;
            self.say(format_args!("the restore is repeated on {newer}"));
            self.roll_forward(newer).await?;
            self.start_restored(newer, &hosts).await?;
            finished = self.until("the restore can be finished", finish).await;
        }
        let finished = match finished {
            Ok(finished) => finished,
            Err(error) => return Err(error.context(newer_blobs().await?)),
        };
        if finished["expiry_paused"] == true {
            let resume = async || ADMIN.post("jobs/lifecycle/resume", json!({})).await;
            self.within(30, resume).await?;
        }
        self.resume_service().await
    }

    /// Runs `meta restore --latest` on a host.
    pub(super) async fn roll_forward(&self, host: Host) -> Result<()> {
        let process = self.world.process(host);
        let drives = Vec::from_iter(process.drives.iter().map(|drive| drive.folder.clone()));
        enfilade::simulation::roll_forward(&process.config, &drives).await
    }

    /// Starts the host that was restored, and then the others.
    pub(super) async fn start_restored(&self, first: Host, hosts: &[Host]) -> Result<()> {
        self.world.monitor.replace(Monitor::default());
        self.world.start(first).await;
        self.within(30, async || Admin(first).get("restore").await)
            .await?;
        for host in hosts.iter().filter(|host| **host != first) {
            self.world.start(*host).await;
        }
        Ok(())
    }

    /// Takes the tiers back after a restore, and reads everything.
    pub(super) async fn resume_service(&self) -> Result<()> {
        if self.plan.has(Item::TierMoves) {
            self.take_over(ADMIN, &TIERS).await?;
            self.repair_tiers(ADMIN, &TIERS).await?;
        }
        // The data that a restore keeps for a week can fill a small drive.
        let status = ADMIN.get("status").await.unwrap_or_default();
        if self.plan.has(Item::SmallDrives) && status["drives"]["by_state"]["full"].is_u64() {
            let discard = async || {
                ADMIN
                    .post("restore/finish", json!({"discard_newer": true}))
                    .await
            };
            self.until("the kept data is discarded", discard).await?;
        }
        self.rest().await?;
        self.audit(Host::GATEWAY).await
    }

    /// For half of the seeds, waits until all changes are saved, and returns the leader of the root
    /// group.
    async fn save_changes(&self) -> Result<Option<Host>> {
        let saves = !ADMIN.get("status").await?["backups"]["changes_age_seconds"].is_null();
        if !self.plan.has(Item::OldMetadata) && (!saves || self.plan.seed.is_multiple_of(2)) {
            return Ok(None);
        }
        self.rest().await?;
        sleep(15 * SECOND).await;
        let leader = ADMIN.list("groups").await?[0]["leader"].as_u64();
        Ok(Some(Host(
            leader.context("the root group has no leader")?.try_into()?,
        )))
    }

    async fn move_everything(&self) -> Result<()> {
        if self.plan.has(Item::Merge)
            && let Some(id) = self.within(30, async || self.merge(ADMIN).await).await?
        {
            let job = self.await_job(ADMIN, &json!({"id": id})).await?;
            has_succeeded(&job)?;
            self.occur(Item::Merge, job);
        }
        self.run_job(ADMIN, "inline-moves", json!({"bucket": PLAIN, "days": 0}))
            .await?;
        for bucket in self.buckets() {
            if self.plan.has(Item::Classes) {
                self.agenda.borrow_mut().has_converted = true;
                let path = format!("buckets/{bucket}");
                let is_converted = ADMIN.get(&path).await?["class"] == CLASS;
                let class = if is_converted { "STANDARD" } else { CLASS };
                let convert = async || {
                    ADMIN
                        .post(&path, json!({"class": class, "all": true}))
                        .await
                };
                self.until("a bucket can be converted", convert).await?;
            }
            if self.plan.has(Item::TierMoves) {
                let (action, tier) = (self.pick(&["migrate", "recall"]), self.pick(&TIERS));
                let drop_remote = action == "recall";
                let request = json!({
                    "action": action,
                    "bucket": bucket,
                    "tier": tier,
                    "drop_remote": drop_remote,
                });
                self.run_job(ADMIN, "tier-moves", request).await?;
            }
        }
        self.until("the moves end", async || is_idle(ADMIN).await)
            .await
    }

    async fn take_over(&self, admin: Admin, tiers: &[&str]) -> Result<()> {
        for tier in tiers {
            self.run_job(admin, &format!("tiers/{tier}/recover"), json!({}))
                .await?;
        }
        for tier in tiers {
            let claim = async || {
                admin
                    .post(format_args!("tiers/{tier}/claim"), json!({}))
                    .await
            };
            self.until("a tier can be claimed", claim).await?;
        }
        // Only an audit removes what the former owner left half written, once that is old enough.
        if self.tiers[..tiers.len()]
            .iter()
            .any(|tier| has_strays(&tier.unpacked_names()))
        {
            self.idle(2 * DAY).await;
            self.repair_tiers(admin, tiers).await?;
        }
        Ok(())
    }

    /// Recovers the objects into the second cluster from a tier, first as a rehearsal. Returns a
    /// gateway of the cluster that owns the tier afterwards.
    pub(super) async fn recover(&self) -> Result<Host> {
        if !self.plan.has(Item::Recover) {
            return Ok(Host::GATEWAY);
        }
        let (standby, tier) = (Admin(Host::SECOND), TIERS[0]);
        let imported = self.plan.has(Item::Import).then_some(IMPORTED);
        let buckets: Vec<_> = self.buckets().into_iter().chain(imported).collect();
        for bucket in &buckets {
            let copy = json!({"action": "premigrate", "bucket": bucket, "tier": tier});
            self.run_job(ADMIN, "tier-moves", copy).await?;
        }
        self.rest().await?;
        standby
            .post(
                "keyring/adopt",
                ADMIN.post("keyring/export", json!({})).await?,
            )
            .await?;
        self.add_tier(standby, 0).await?;
        self.run_job(standby, &format!("tiers/{tier}/recover"), json!({}))
            .await?;
        self.occur(Item::Recover, tier);
        // A bucket without any object leaves nothing to recover.
        let recovered = standby.list("buckets").await?;
        for bucket in buckets
            .into_iter()
            .filter(|it| !recovered.contains(&json!(it)))
        {
            create_bucket(Host::SECOND, bucket, bucket != PLAIN).await?;
        }
        self.read_all(Host::SECOND)
            .await
            .context("after a recovery")?;
        if !self.plan.has(Item::Claim) {
            return Ok(Host::GATEWAY);
        }
        let names = self.tiers[0].names();
        let listing = request("GET", PLAIN)
            .query("prefix", "a/")
            .expect(Host::SECOND)
            .await?;
        for key in elements(listing.text(), "Key") {
            request("DELETE", format_args!("{PLAIN}/{key}"))
                .expect(Host::SECOND)
                .await?;
        }
        join_all(
            self.hosts()
                .into_iter()
                .map(|host| self.world.power_off(host)),
        )
        .await;
        sleep(3 * SECOND).await;
        let kept = self.tiers[0].names();
        ensure!(
            names.iter().all(|name| kept.contains(name)),
            "a rehearsal changed the tier"
        );
        self.take_over(standby, &[tier]).await?;
        self.occur(Item::Claim, tier);
        self.until("the new owner is idle", async || is_idle(standby).await)
            .await?;
        self.read_all(Host::SECOND).await.context("after a claim")?;
        Ok(Host::SECOND)
    }
}

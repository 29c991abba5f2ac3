//! Drills on a tier of their own: archives, repacking, budgets, and an interrupted transfer.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use chaos_check::tier::Tier;
use futures::future::{join_all, try_join_all};
use serde_json::{Value, json};

use super::drills::SCRATCH;
use super::operator::has_succeeded;
use super::setup::{TIER_PORT, remote};
use super::{ADMIN, DAY, HOUR, Scenario, TIERS};
use crate::client::request;
use crate::plan::Item;
use crate::world::Host;

const TIER: &str = "VAULT";

fn path(key: &str) -> String {
    format!("{SCRATCH}/vault/{key}")
}

fn body(key: &str, len: usize) -> Vec<u8> {
    format!("<body of {key}>")
        .bytes()
        .cycle()
        .take(len)
        .collect()
}

fn moving(action: &str) -> Value {
    json!({"action": action, "bucket": SCRATCH, "prefix": "vault/", "tier": TIER})
}

impl Scenario {
    pub(super) async fn drill_transfers(&self) -> Result<()> {
        let port = TIER_PORT + TIERS.len() as u16;
        let listener = enfilade_net::simulated::bind(Host::OPERATOR.port(port)).await;
        let listener = listener.context("the network is not simulated")??;
        let tier = Tier::start_on(listener, self.plan.seed, Path::new("VAULT.log"))?;
        if self.plan.has(Item::TierChecksums) {
            tier.enforce_checksums();
        }
        let mut settings = remote(TIER, "tier", Host::OPERATOR, port);
        settings["keep_deleted_seconds"] = json!(600);
        settings["erase_days"] = json!(7);
        if self.plan.has(Item::Archive) {
            settings["options"] = json!({"storage_class": "DEEP_ARCHIVE", "minimum_days": 9});
        }
        ADMIN.post("tiers", settings).await?;
        let mut objects = vec![
            ("deleted", 3000),
            // The next member of the pack has bytes, so reading it needs the tier.
            ("kept", 70_000),
            ("own", 300_000),
            ("void", 0),
        ];
        let put = |(key, len): &(&str, usize)| {
            request("PUT", path(key))
                .body(body(key, *len))
                .expect(Host::GATEWAY)
        };
        try_join_all(objects.iter().map(put)).await?;
        self.run_job(ADMIN, "tier-moves", moving("migrate")).await?;
        if self.plan.has(Item::ResumeTransfer) {
            objects.push(("large", (32 << 20) + 1));
            put(&objects[4]).await?;
            self.resume_upload(&tier).await?;
        }
        if self.plan.has(Item::Repack) {
            self.repack(&tier).await?;
            objects.remove(0);
            for (key, _) in &objects {
                let is_recoverable = tier.holds(format!("vault/{key}").as_bytes());
                ensure!(is_recoverable, "a repack lost the manifest of {key}");
            }
            ensure!(tier.holds(b"<body of kept>"), "a repack lost a live member");
        }
        if self.plan.has(Item::Archive) {
            self.restore_archive(&tier).await?;
        }
        if self.plan.has(Item::Budget) {
            self.keep_budget(TIER, &tier).await?;
        }
        for (key, len) in objects {
            let read = async || request("GET", path(key)).expect(Host::GATEWAY).await;
            let read = self
                .until("an object on the tier is readable", read)
                .await?;
            ensure!(read.body == body(key, len), "{key} has wrong bytes");
            request("DELETE", path(key)).expect(Host::GATEWAY).await?;
        }
        self.idle(HOUR).await;
        let remove = async || {
            let names = tier.names();
            let is_data =
                |name: &&String| name.starts_with("objects/") || name.starts_with("erase/");
            let left = names.iter().find(is_data);
            ensure!(left.is_none(), "the tier still has {left:?}");
            ADMIN
                .post(format_args!("tiers/{TIER}/remove"), json!({}))
                .await
        };
        self.until("an empty tier can be removed", remove).await?;
        self.rest().await
    }

    async fn cut_all_power(&self) -> Result<()> {
        let hosts = self.hosts();
        join_all(hosts.iter().map(|host| self.world.power_off(*host))).await;
        for host in hosts {
            self.world.start(host).await;
        }
        let is_up = async || request("HEAD", path("own")).expect(Host::GATEWAY).await;
        self.until("the cluster is back", is_up).await.map(drop)
    }

    /// Chunks that have arrived are not sent again after a crash.
    async fn resume_upload(&self, tier: &Tier) -> Result<()> {
        tier.refuse("PUT objects/", "-3.2");
        let job = ADMIN.post("tier-moves", moving("migrate")).await?;
        let sent = || ["-3.0", "-3.1"].map(|chunk| tier.served("PUT objects/", chunk));
        let has_begun = async || {
            ensure!(!sent().contains(&0), "the first chunks have not arrived");
            Ok(())
        };
        self.until("an upload begins", has_begun).await?;
        self.wait(5).await;
        let before = sent();
        self.cut_all_power().await?;
        tier.stop_faults();
        has_succeeded(&self.await_job(ADMIN, &job).await?)?;
        ensure!(sent() == before, "a resumed upload repeated its chunks");
        self.occur(Item::ResumeTransfer, TIER);
        Ok(())
    }

    /// A deleted member stays for the minimum period, and is then erased.
    async fn repack(&self, tier: &Tier) -> Result<()> {
        request("DELETE", path("deleted"))
            .expect(Host::GATEWAY)
            .await?;
        let is_there = || tier.holds(b"<body of deleted>") || tier.holds(b"vault/deleted");
        for day in 0..20 {
            self.idle(DAY).await;
            self.wait(15).await;
            tier.finish_restores();
            if !is_there() {
                let rewrites = tier.served("PUT objects/", "/data.spare");
                ensure!(
                    day >= 6 || rewrites == 0,
                    "a pack was rewritten on day {day}"
                );
                self.occur(Item::Repack, format_args!("after {day} days"));
                return Ok(());
            }
        }
        anyhow::bail!("a deleted member of a pack was never erased")
    }

    /// A request and a job both wait for the provider, through a power cut.
    async fn restore_archive(&self, tier: &Tier) -> Result<()> {
        let refusal = request("GET", path("own")).send(Host::GATEWAY).await?;
        ensure!(
            refusal.code() == "InvalidObjectState",
            "an archived object gave {}",
            refusal.status
        );
        let restore = request("POST", path("own")).query("restore", "");
        restore.expect(Host::GATEWAY).await?;
        let job = ADMIN.post("tier-moves", moving("recall")).await?;
        self.wait(10).await;
        self.cut_all_power().await?;
        let path = format!("jobs/{}", job["id"].as_str().unwrap_or_default());
        let is_done = async || {
            tier.finish_restores();
            let job = ADMIN.get(&path).await?;
            ensure!(job["state"] != "running", "{job}");
            Ok(job)
        };
        has_succeeded(&self.until("archived objects are recalled", is_done).await?)?;
        self.occur(Item::Archive, TIER);
        Ok(())
    }
}

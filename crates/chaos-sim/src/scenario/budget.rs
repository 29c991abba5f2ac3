//! A recall with a budget, whose holders are killed, cut off or replaced by a split.

use anyhow::{Context as _, Result, ensure};
use chaos_check::tier::{Fault, Tier};
use futures::future::try_join_all;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::drills::SCRATCH;
use super::operator::{has_succeeded, split_at};
use super::{ADMIN, GATEWAYS, SECOND, Scenario, TIERS};
use crate::client::request;
use crate::plan::Item;
use crate::world::Host;
use crate::world::network::Stall;

const OBJECTS: usize = 12;

/// Too long for a pack, so that each object takes one download.
const LEN: usize = 270_000;

/// The price of a read request, in millionths.
const READ: usize = 1_000_000;

fn path(number: usize) -> String {
    format!("{SCRATCH}/paid/{number:02}")
}

impl Scenario {
    /// The tier never serves more downloads than the budget pays for, and a raised budget lets the
    /// job finish.
    pub(super) async fn keep_budget(&self, name: &str, tier: &Tier) -> Result<()> {
        let put = |number| request("PUT", path(number)).body(vec![number as u8; LEN]);
        try_join_all((0..OBJECTS).map(|number| put(number).expect(Host::GATEWAY))).await?;
        let mut moving = json!({"action": "migrate", "bucket": SCRATCH, "prefix": "paid/"});
        moving["tier"] = json!(name);
        self.run_job(ADMIN, "tier-moves", moving.clone()).await?;
        let others = TIERS.into_iter().filter(|_| self.plan.has(Item::TierMoves));
        for name in others.chain([name]) {
            let prices = json!({"options": {"prices": {"read": "1000"}}});
            ADMIN.post(format_args!("tiers/{name}"), prices).await?;
        }
        // Every gateway learns the prices.
        self.wait(3).await;

        let earlier = tier.served("GET objects/", ".0");
        let downloads = || tier.served("GET objects/", ".0") - earlier;
        (moving["action"], moving["budget_micros"]) = (json!("recall"), json!(0));
        let job = ADMIN.post("tier-moves", moving).await?;
        let job_path = format!("jobs/{}", job["id"].as_str().unwrap_or_default());
        let raise = async |reads: usize| {
            let (path, body) = (
                format!("{job_path}/budget"),
                json!({"budget_micros": reads * READ}),
            );
            self.within(60, async || ADMIN.post(&path, body.clone()).await)
                .await
        };
        tier.inject(Fault::Slow, 0.7);
        for budget in [4, 8, OBJECTS - 1] {
            raise(budget).await?;
            self.upset_holder(&job_path, downloads).await;
            let is_paused = async || {
                let job = ADMIN.get(&job_path).await?;
                ensure!(job["state"] != "running", "{job}");
                Ok(job)
            };
            let (job, served) = (self.within(120, is_paused).await?, downloads());
            ensure!(
                served <= budget && job["state"] == "paused",
                "a budget for {budget} downloads has paid for {served}: {job}"
            );
            self.occur(Item::Budget, format_args!("{served} of {budget} downloads"));
        }
        tier.stop_faults();
        // Enough to repeat what the faults have interrupted.
        raise(3 * OBJECTS).await?;
        has_succeeded(&self.await_job(ADMIN, &job).await?)?;

        tier.refuse("GET objects/", "");
        let take = async |number| {
            let read = async || request("GET", path(number)).expect(Host::GATEWAY).await;
            let read = self.within(30, read).await.context("after a recall")?;
            ensure!(
                read.body == vec![number as u8; LEN],
                "a recall has wrong bytes"
            );
            let delete = async || request("DELETE", path(number)).expect(Host::GATEWAY).await;
            self.within(30, delete).await
        };
        for number in 0..OBJECTS {
            take(number).await?;
        }
        tier.stop_faults();
        Ok(())
    }

    /// Takes a lease from its holder, soon after the next download.
    async fn upset_holder(&self, job_path: &str, downloads: impl Fn() -> usize) {
        let (before, mut holder) = (downloads(), None);
        for _ in 0..100 {
            let job: Value = ADMIN.get(job_path).await.unwrap_or_default();
            let tasks = job["tasks"].to_string();
            let holds = |host: &Host| tasks.contains(&format!("{}:", host.port(0).ip()));
            holder = GATEWAYS.into_iter().find(holds);
            if downloads() > before || job["state"] == "paused" {
                break;
            }
            sleep(SECOND / 20).await;
        }
        let Some(holder) = holder else {
            return;
        };
        sleep(self.between(SECOND / 100..SECOND / 2)).await;
        let fault = self.pick(&[
            Item::Restart,
            Item::PowerCut,
            Item::LateReplies,
            Item::Split,
        ]);
        self.say(format_args!("{holder} holds {job_path}: {fault:?}"));
        match fault {
            Item::Restart => self.world.start(holder).await,
            Item::PowerCut => {
                self.world.power_off(holder).await;
                self.world.start(holder).await;
            }
            Item::Split => {
                let at = path(self.pick(&[3, 6, 9]));
                split_at(ADMIN, at).await.ok();
            }
            // It still reaches the tier, for longer than its lease lasts.
            _ => {
                let others = self.hosts().into_iter().filter(|other| *other != holder);
                let _stalls = Vec::from_iter(others.map(|other| Stall::new(holder, other)));
                self.wait(18).await;
            }
        }
    }
}

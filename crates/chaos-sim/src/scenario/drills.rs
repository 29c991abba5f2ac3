//! Short scripts for promises that random faults would excuse or rarely test. They begin on a
//! healthy cluster, bring their own faults, and run beside the clients.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use chaos_check::history::{AUDITOR, Outcome};
use chaos_check::tier::Fault;
use enfilade_placement::profile::UNIT_DEFAULT;
use futures::future::{join, join_all, try_join, try_join_all};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::model::{PLAIN, REPLICA, VERSIONED};
use super::operator::hosts_in;
use super::settle::is_idle;
use super::workload::Session;
use super::{ADMIN, GATEWAYS, GRACE, MINUTE, SECOND, Scenario};
use crate::client::{Admin, request};
use crate::plan::{Item, TRANSFERS};
use crate::world::Host;
use crate::world::network::{Noise, Stall};

/// A bucket whose objects the model ignores.
pub(super) const SCRATCH: &str = "scratch";

/// The time for which clients work beside a drill.
const TRAFFIC: Duration = Duration::from_secs(4);

impl Scenario {
    pub(super) async fn drill(&self) -> Result<()> {
        let has = |item| self.plan.has(item);
        if has(Item::SlowClient) && !has(Item::SmallDrives) {
            self.beside_clients(self.read_slowly()).await?;
        }
        if has(Item::Pause) {
            self.beside_clients(self.drill_pauses()).await?;
        }
        if has(Item::CancelJob) {
            self.beside_clients(self.cancel_job()).await?;
        }
        if !self.plan.among(&TRANSFERS).is_empty() {
            self.beside_clients(self.drill_transfers()).await?;
        }
        if has(Item::UndoSync) {
            self.beside_clients(self.undo_sync()).await?;
        }
        let allows_nas = !has(Item::SmallDrives);
        if has(Item::Split) && has(Item::Versions) && allows_nas {
            self.beside_clients(self.drill_nas()).await?;
        }
        if has(Item::MoveReplica) && has(Item::OneWayPartition) {
            self.beside_clients(self.elect_the_uninformed()).await?;
        }
        if has(Item::DeposedLeader) {
            self.beside_clients(self.read_at_deposed_leader()).await?;
        }
        if has(Item::SplitInDoubt) {
            self.beside_clients(self.split_in_doubt()).await?;
        }
        if has(Item::MergeClass) {
            self.beside_clients(self.merge_class()).await?;
        }
        if has(Item::BusyCompaction) {
            self.beside_clients(self.write_during_compaction()).await?;
        }
        if has(Item::RetainedExpiry) {
            self.beside_clients(self.expire_retained_version()).await?;
        }
        Ok(())
    }

    /// Runs a drill while the clients work, for its first seconds. Small drives lack the room.
    async fn beside_clients(&self, drill: impl Future<Output = Result<()>>) -> Result<()> {
        if self.plan.has(Item::SmallDrives) {
            return drill.await;
        }
        self.has_traffic.set(true);
        let clients = async {
            let result = self.work_all(&GATEWAYS, Instant::now() + TRAFFIC).await;
            self.has_traffic.set(false);
            result
        };
        try_join(Box::pin(drill), clients).await?;
        self.rest().await
    }

    /// A run that fails is appended again, even if a later run of its body succeeds (PROTOCOLS 11).
    /// The clients' bodies rarely have several runs, and repair soon hides a missing fragment.
    pub(super) async fn write_over_corrupt_links(&self) -> Result<()> {
        let has = |item| self.plan.has(item);
        if !has(Item::ShortPages) || !has(Item::CorruptLinks) || has(Item::SmallDrives) {
            return Ok(());
        }
        let stripe = usize::from(self.plan.last_profile().0) * UNIT_DEFAULT as usize;
        let to = |method, number| request(method, format_args!("{SCRATCH}/runs-{number}"));
        let put = |number| {
            let (write, _) = self.prepare((PLAIN, ""), &[4 * stripe], false);
            let put = to("PUT", number).body(write.bytes);
            put.patient(10 * SECOND).send(Host::GATEWAY)
        };
        let noise = Noise::new();
        join_all((0..4).map(put)).await;
        drop(noise);
        let walked = self.check_fragments().await;
        walked.context("after uploads over corrupt links")?;
        let delete = |number| to("DELETE", number).expect(Host::GATEWAY);
        self.within(20, async || try_join_all((0..4).map(delete)).await)
            .await?;
        self.rest().await
    }

    /// Fills the cluster and deletes the large objects, which leaves sparse volumes.
    pub(super) async fn age(&self) -> Result<()> {
        self.rest().await?;
        let to = |method, size, number| request(method, format_args!("{SCRATCH}/{size}-{number}"));
        let put = |size, number| {
            let put = to("PUT", size, number).body(vec![7; size]);
            put.patient(3 * SECOND).send(Host::GATEWAY)
        };
        let (mut count, mut refusals) = (0, 0);
        while count < 100 && refusals < 3 {
            let (large, _) = join(put(250_000, count), put(17_000, count)).await;
            count += 1;
            if !large.is_ok_and(|response| response.status.is_success()) {
                refusals += 1;
                self.wait(1).await;
            }
        }
        let delete = |number| to("DELETE", 250_000, number).expect(Host::GATEWAY);
        self.within(20, async || try_join_all((0..count).map(delete)).await)
            .await?;
        self.say(format_args!(
            "{count} large objects were written and deleted"
        ));
        self.idle(GRACE).await;
        Ok(())
    }

    /// A voter that hears nothing of a move from root may become the leader after it (PROTOCOLS 1).
    async fn elect_the_uninformed(&self) -> Result<()> {
        let groups = ADMIN.list("groups").await?;
        let leader = |index: usize| groups[index]["leader"].as_u64().map(|it| Host(it as u8));
        let (Some(root), Some(leader)) = (leader(0), leader(1)) else {
            return Ok(());
        };
        let (mut voters, mut others) = (hosts_in(&groups[1]["voters"]), self.hosts());
        others.retain(|host| !voters.contains(host) && *host != Host::GATEWAY);
        voters.retain(|host| *host != leader);
        voters.sort_by_key(|host| *host == root);
        let (&[uninformed, from], Some(&to)) = (&voters[..], others.first()) else {
            return Ok(());
        };
        self.say(format_args!(
            "{uninformed} misses a move from {from} to {to}"
        ));
        let unheard = Stall::new(root, uninformed);
        let request = json!({"from": from.0, "to": to.0});
        ADMIN
            .post(format_args!("groups/{}/move", groups[1]["id"]), request)
            .await
            .ok();
        sleep(4 * SECOND).await;
        let silence = [uninformed, to].map(|voter| Stall::new(leader, voter));
        sleep(6 * SECOND).await;
        drop((unheard, silence));
        self.rest().await
    }

    /// A download completes although its object is deleted meanwhile (PROTOCOLS 20).
    async fn read_slowly(&self) -> Result<()> {
        let (write, _) = self.prepare((PLAIN, ""), &[6 << 20], false);
        let to = |method| request(method, format_args!("{SCRATCH}/large"));
        to("PUT")
            .body(write.bytes.clone())
            .expect(Host::GATEWAY)
            .await?;
        let download = to("GET")
            .paced(SECOND / 12)
            .patient(2 * MINUTE)
            .expect(Host::GATEWAY);
        let delete = async {
            sleep(SECOND).await;
            to("DELETE").expect(Host(1)).await
        };
        let result = try_join(download, delete).await;
        let (read, _) = result.context("a slow download of a deleted object failed")?;
        ensure!(read.body == write.bytes, "a slow download has wrong bytes");
        Ok(())
    }

    /// A job that has ended changes nothing, even if its holder's last command arrives late.
    async fn cancel_job(&self) -> Result<()> {
        let keys = (0..12).map(|number| format!("job/{number}"));
        let put = |key| {
            request("PUT", format_args!("{SCRATCH}/{key}"))
                .body("data")
                .expect(Host::GATEWAY)
        };
        try_join_all(keys.clone().map(put)).await?;
        self.tiers[0].inject(Fault::Slow, 0.3);
        let premigrate =
            json!({"action": "premigrate", "bucket": SCRATCH, "prefix": "job/", "tier": "COLD"});
        let job = ADMIN.post("tier-moves", premigrate).await?;
        let path = format!("jobs/{}", job["id"].as_str().unwrap_or_default());
        let find_holder = async || {
            let job = ADMIN.get(&path).await?.to_string();
            let holds = |host: &Host| job.contains(&format!("{}:", host.port(0).ip()));
            GATEWAYS.into_iter().find(holds).context(job)
        };
        let Ok(holder) = self.within(5, find_holder).await else {
            self.tiers[0].stop_faults();
            return self.rest().await;
        };
        let admin = Admin(if holder == Host::GATEWAY {
            Host(1)
        } else {
            Host::GATEWAY
        });
        let stalls: Vec<_> = self
            .hosts()
            .into_iter()
            .map(|to| Stall::new(holder, to))
            .collect();
        self.tiers[0].stop_faults();
        let copies = async |key: String| {
            let found = admin
                .post("objects/where", json!({"bucket": SCRATCH, "key": key}))
                .await;
            found.map(|found| found["copies"].to_string())
        };
        let cancel = async || {
            admin
                .post(format_args!("{path}/cancel"), json!({}))
                .await
                .ok();
            let job = admin.get(&path).await?;
            ensure!(job["state"] != "running", "{job}");
            try_join_all(keys.clone().map(&copies)).await
        };
        let before = self
            .within(60, cancel)
            .await
            .context("a job cannot be cancelled")?;
        self.occur(Item::CancelJob, format_args!("{path}, held by {holder}"));
        drop(stalls);
        sleep(3 * SECOND).await;
        let after = self
            .within(30, async || try_join_all(keys.clone().map(&copies)).await)
            .await?;
        ensure!(
            before == after,
            "a cancelled job changed\n{before:?} to\n{after:?}"
        );
        self.rest().await
    }

    /// A write at the destination survives the source's backlog (PROTOCOLS H).
    pub(super) async fn fail_over(&self) -> Result<()> {
        if !self.plan.has(Item::Failover) {
            return Ok(());
        }
        let stalls: Vec<_> = self
            .hosts()
            .into_iter()
            .map(|from| Stall::new(from, Host::SECOND))
            .collect();
        let (older, body) = self.prepare((VERSIONED, "a/failover"), &[100], false);
        let outcome = self
            .write(Session::new(AUDITOR, Host::GATEWAY), &older, body, false)
            .await?;
        ensure!(
            outcome == Outcome::Acked,
            "a write failed with its destination down: {outcome:?}"
        );
        sleep(SECOND).await;
        let to = |method| request(method, format_args!("{REPLICA}/a/failover"));
        to("PUT").body("newer").expect(Host::SECOND).await?;
        self.occur(Item::Failover, "a client writes to the second cluster");
        drop(stalls);
        self.until("the backlog is delivered", async || is_idle(ADMIN).await)
            .await?;
        let current = to("GET").expect(Host::SECOND).await?;
        ensure!(
            current.body == "newer",
            "replication replaced a newer write"
        );
        Ok(())
    }
}

//! The operator, who works through the admin API while faults are in force. A request may fail;
//! what the plan demands is repeated later.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use chaos_check::history::{Action, Outcome};
use enfilade_meta::api::level::Level;
use enfilade_meta::testing::simulation::NEWEST_LEVEL;
use enfilade_placement::{DriveId, VolumeId};
use rand::seq::SliceRandom as _;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::model::{IMPORTED, SOURCE, Write};
use super::settle::is_idle;
use super::setup::CLASS;
use super::{ADMIN, GATEWAYS, SECOND, Scenario, TIERS};
use crate::client::{Admin, request};
use crate::plan::{Item, Plan};
use crate::world::drive::SimDrive;
use crate::world::{Host, trace};

/// The actions that happen once, and those that the operator repeats.
const ONCE: [Item; 5] = [
    Item::Grow,
    Item::Drain,
    Item::RaiseLevel,
    Item::Import,
    Item::Widen,
];
const REPEATED: [Item; 9] = [
    Item::Split,
    Item::MoveReplica,
    Item::Merge,
    Item::RotateKeys,
    Item::Security,
    Item::Classes,
    Item::TierMoves,
    Item::TierMoves,
    Item::TierMoves,
];

/// The state of the hardware, and the operator's remaining work.
#[derive(Default)]
pub(super) struct Agenda {
    /// The actions of [`ONCE`] that have not succeeded yet.
    pub(super) pending: Vec<Item>,
    /// The path of the drive or the enclosure to drain.
    pub(super) draining: Option<String>,
    /// The objects at the source of the import.
    source: Vec<Write>,
    /// The drives that may lose data, and those of them that are gone for good.
    pub(super) victims: Vec<SimDrive>,
    pub(super) lost: BTreeSet<DriveId>,
    /// The drives with corruption that nothing may have read yet.
    pub(super) rotten: BTreeSet<DriveId>,
    pub(super) has_lost_metadata: bool,
    /// Whether objects may have left the class that their writers named.
    pub(super) has_converted: bool,
    /// The notes of all tier audits.
    pub(super) sweep_notes: String,
    /// Whether each change of the security settings was acknowledged, in order.
    pub(super) security_changes: Vec<bool>,
}

impl Agenda {
    pub(super) fn of(plan: &Plan) -> Self {
        Self {
            pending: plan.among(&ONCE),
            ..Self::default()
        }
    }
}

/// The numbers in a JSON list.
pub(super) fn hosts_in(list: &Value) -> Vec<Host> {
    let numbers = list
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_u64);
    numbers.map(|number| Host(number as u8)).collect()
}

/// Requires that a job has ended, and returns its report.
pub(super) async fn has_ended(admin: Admin, job: &Value) -> Result<Value> {
    let job = admin
        .get(format_args!(
            "jobs/{}",
            job["id"].as_str().unwrap_or_default()
        ))
        .await?;
    ensure!(job["state"] != "running", "{job}");
    Ok(job)
}

pub(super) fn has_succeeded(job: &Value) -> Result<()> {
    ensure!(
        job["state"] == "done" && job["failed"] == 0,
        "a job failed: {job}"
    );
    Ok(())
}

/// The groups, unless there are enough.
async fn splittable(admin: Admin) -> Result<Vec<Value>> {
    let groups = admin.list("groups").await?;
    ensure!(groups.len() < 5, "there are enough partitions");
    Ok(groups)
}

pub(super) async fn split_among(admin: Admin, groups: &[Value], at: String) -> Result<String> {
    let mut result = Ok(Value::Null);
    for group in groups.iter().filter(|group| group["id"] != 0) {
        result = admin
            .post(
                format_args!("groups/{}/split", group["id"]),
                json!({"at": at}),
            )
            .await;
        if result.is_ok() {
            break;
        }
    }
    result.map(|_| at)
}

/// Splits the partition that holds `BUCKET/KEY`.
pub(super) async fn split_at(admin: Admin, at: String) -> Result<String> {
    split_among(admin, &splittable(admin).await?, at).await
}

impl Scenario {
    /// Returns the report of a job at its end. Jumps interrupt it, so they come later.
    pub(super) async fn await_job(&self, admin: Admin, job: &Value) -> Result<Value> {
        for _ in 0..30 {
            match has_ended(admin, job).await {
                Ok(report) => return Ok(report),
                Err(_) => sleep(SECOND * 2 / 3).await,
            }
        }
        self.follow_scan(admin, job).await;
        self.until("a job ends", async || has_ended(admin, job).await)
            .await
    }

    /// Waits while a job's scan advances, for up to an hour. With short pages, it takes longer than
    /// the minutes for which a wait polls between its jumps.
    async fn follow_scan(&self, admin: Admin, job: &Value) {
        let path = format!("jobs/{}", job["id"].as_str().unwrap_or_default());
        let mut scanned = None;
        for _ in 0..360 {
            let report = admin.get(&path).await.unwrap_or_default();
            let now = report["scanned"].as_u64();
            if report["state"] != "running" || now <= scanned {
                return;
            }
            scanned = now;
            self.wait(10).await;
        }
    }

    /// Starts a job, and requires that it ends without a failure.
    pub(super) async fn run_job(&self, admin: Admin, path: &str, body: Value) -> Result<()> {
        let start = async || admin.post(path, body.clone()).await;
        let job = self.until(&format!("{path} {body} starts"), start).await?;
        has_succeeded(&self.await_job(admin, &job).await?)
    }

    pub(super) async fn operate(&self, end: Instant) -> Result<()> {
        loop {
            sleep(self.between(SECOND..4 * SECOND)).await;
            let mut actions = self.agenda.borrow().pending.clone();
            actions.retain(|action| *action != Item::Drain || !self.drains_last());
            actions.extend(self.plan.among(&REPEATED));
            if Instant::now() >= end || actions.is_empty() {
                return Ok(());
            }
            let action = self.pick(&actions);
            if let Err(error) = self.act(Admin(self.pick(&GATEWAYS)), action).await {
                trace::note(format_args!("{action:?} failed: {error:#}"));
            }
            if self.chance(5) {
                self.reorder_chain().await;
            }
        }
    }

    /// Gives the enclosures of the first chain new positions.
    async fn reorder_chain(&self) {
        let admin = Admin(self.pick(&GATEWAYS));
        let Ok(status) = admin.get("status").await else {
            return;
        };
        let chain = &status["chains"][0];
        let mut order = Vec::from_iter(hosts_in(&chain["enclosures"]).iter().map(|it| it.0));
        order.shuffle(&mut *self.dice());
        let path = format!("chains/{}/order", chain["id"]);
        let done = admin.post(path, json!({"enclosures": order})).await;
        trace::note(format_args!("chain order {order:?}: {}", done.is_ok()));
    }

    /// Whether the drain waits until the cluster has been full and emptied again.
    pub(super) fn drains_last(&self) -> bool {
        self.plan.has(Item::Drain)
            && self.plan.has(Item::SmallDrives)
            && self.plan.seed.is_multiple_of(2)
    }

    /// Performs an action, which is safe to repeat.
    pub(super) async fn act(&self, admin: Admin, action: Item) -> Result<()> {
        let bucket = self.pick(&self.buckets());
        let what = match action {
            Item::Grow => self.grow().await?,
            Item::Drain => self.drain(admin).await?,
            Item::Widen => self.widen(admin).await?["after"].to_string(),
            Item::RaiseLevel => self.raise_level(admin).await?,
            Item::Import => self.import(admin).await?,
            Item::Split => self.split(admin, bucket).await?,
            Item::MoveReplica => self.move_replica(admin).await?,
            Item::Merge => self.merge(admin).await?.context("nothing to merge")?,
            Item::RotateKeys => {
                admin.post("keyring/rotate", json!({})).await?["active"].to_string()
            }
            Item::Security => self.change_security(admin).await?,
            Item::Classes => {
                let class =
                    json!({"class": self.pick(&[CLASS, "STANDARD"]), "all": self.chance(50)});
                self.agenda.borrow_mut().has_converted |= class["all"] == true;
                admin
                    .post(format_args!("buckets/{bucket}"), class.clone())
                    .await?;
                format!("{bucket} {class}")
            }
            _ => self.move_objects(admin, bucket).await?,
        };
        self.occur(action, what);
        self.agenda
            .borrow_mut()
            .pending
            .retain(|other| *other != action);
        Ok(())
    }

    async fn grow(&self) -> Result<String> {
        let host = Host(self.plan.enclosures + 1);
        self.add_host(host).await?;
        self.enclosures.borrow_mut().push(host);
        if self.plan.has(Item::GrowUnequally) {
            trace::mark(Item::GrowUnequally);
        }
        Ok(host.to_string())
    }

    /// Drains the last of the first enclosures if the others suffice, or else one of its drives.
    async fn drain(&self, admin: Admin) -> Result<String> {
        let (last, (k, m)) = (self.plan.enclosures, self.plan.last_profile());
        let drives = &self.world.process(Host(last)).drives;
        let victims = self.agenda.borrow().victims.clone();
        let drive = drives
            .iter()
            .find(|drive| victims.iter().any(|it| it.id == drive.id));
        let path = match last > k + m && !self.plan.has(Item::LostDrive) {
            true => format!("enclosures/{last}"),
            false => format!("drives/{}", drive.unwrap_or(&drives[0]).id),
        };
        let path = self
            .agenda
            .borrow_mut()
            .draining
            .get_or_insert(path)
            .clone();
        let is_lost = |id: &DriveId| path == format!("drives/{id}");
        if self.is_disturbed.get() || !self.agenda.borrow().lost.iter().any(is_lost) {
            admin.post(format_args!("{path}/drain"), json!({})).await?;
        }
        Ok(path)
    }

    /// A rolling upgrade to a release that supports the newest level.
    async fn raise_level(&self, admin: Admin) -> Result<String> {
        if NEWEST_LEVEL.replace(Level::NEWEST) != Level::NEWEST {
            for host in self.hosts() {
                self.world.stop(host).await;
                self.world.start(host).await;
                sleep(2 * SECOND).await;
            }
        }
        Ok(admin.post("upgrade/finish", json!({})).await?["level"].to_string())
    }

    async fn import(&self, admin: Admin) -> Result<String> {
        loop {
            let count = self.agenda.borrow().source.len();
            let Some(length) = [100, 20_000, 90_000, 150_000].get(count) else {
                break;
            };
            let (write, _) = self.prepare((IMPORTED, &format!("{count}")), &[*length], false);
            let put = request("PUT", format_args!("{SOURCE}/{count}")).body(write.bytes.clone());
            put.expect(Host::SECOND).await?;
            self.agenda.borrow_mut().source.push(write);
        }
        let path = format!("buckets/{IMPORTED}/import");
        match admin.post(path, json!({"from": "OLD"})).await {
            Ok(job) => has_succeeded(
                &self
                    .within(8, async || has_ended(ADMIN, &job).await)
                    .await?,
            )?,
            // The import is complete, but its response was lost.
            Err(error) if error.to_string().contains("already exists") => is_idle(admin).await?,
            Err(error) => return Err(error),
        }
        // From now on, clients read the objects while they are copied.
        for write in std::mem::take(&mut self.agenda.borrow_mut().source) {
            self.expect_write(&write);
            let (key, value) = (format!("{IMPORTED}/{}", write.key), write.value);
            self.history
                .finish(write.begun, 0, Action::Put { key, value }, Outcome::Acked);
        }
        Ok(IMPORTED.to_owned())
    }

    async fn split(&self, admin: Admin, bucket: &str) -> Result<String> {
        let groups = splittable(admin).await?;
        let at = format!("{bucket}/{}", self.pick(&["a/2", "a/kept", "b/", "b/2"]));
        split_among(admin, &groups, at).await
    }

    async fn move_replica(&self, admin: Admin) -> Result<String> {
        let groups = admin.list("groups").await?;
        ensure!(!groups.is_empty(), "no group is known");
        let group = self.pick(&groups);
        let (mut voters, mut others) =
            (hosts_in(&group["voters"]), self.enclosures.borrow().clone());
        others.retain(|host| !voters.contains(host));
        voters.shuffle(&mut *self.dice());
        let leader = |group: &Value| group["leader"].as_u64().map(|number| Host(number as u8));
        let from = leader(&group)
            .filter(|_| self.chance(50))
            .or(voters.first().copied());
        let (from, to) = from
            .zip(others.first())
            .context("no enclosure can take the replica")?;
        let request = json!({"from": from.0, "to": to.0});
        admin
            .post(format_args!("groups/{}/move", group["id"]), request.clone())
            .await?;
        Ok(format!("group {} {request}", group["id"]))
    }

    /// Starts to merge all sealed volumes, sparse or not. Returns the id of the job, if any.
    pub(super) async fn merge(&self, admin: Admin) -> Result<Option<String>> {
        let volumes = admin.list("volumes").await?;
        let sealed = volumes.iter().filter(|it| it["state"] == "sealed");
        let sealed =
            BTreeSet::from_iter(sealed.filter_map(|it| it["id"].as_u64().map(VolumeId::new)));
        if sealed.is_empty() {
            return Ok(None);
        }
        let process = self.world.process(Host(1));
        Ok(Some(
            enfilade::simulation::merge(&process.config, sealed).await?,
        ))
    }

    async fn move_objects(&self, admin: Admin, bucket: &str) -> Result<String> {
        let action = self.pick(&["migrate", "migrate", "premigrate", "recall"]);
        let request = json!({
            "action": action,
            "bucket": bucket,
            "prefix": self.pick(&["", "a/", "b/"]),
            "tier": self.pick(&TIERS),
            "drop_remote": action == "recall" && self.chance(50),
            "where": self.chance(25).then_some("size > 10000"),
        });
        admin.post("tier-moves", request.clone()).await?;
        Ok(request.to_string())
    }
}

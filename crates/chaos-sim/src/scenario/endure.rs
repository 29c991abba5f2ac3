//! Faults that last, on a cluster that was healthy. Random faults end within seconds and excuse any
//! failed request, so they show neither a stall nor work that takes a grace period to do harm.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use chaos_check::history::{AUDITOR, Operation, Outcome};
use chaos_check::tier::Fault;
use futures::FutureExt as _;
use futures::future::{LocalBoxFuture, try_join_all};
use rand::seq::SliceRandom as _;
use serde_json::json;
use tokio::time::Instant;

use super::model::PLAIN;
use super::settle::is_idle;
use super::workload::Session;
use super::{ADMIN, EXPIRY, GATEWAYS, GRACE, Scenario, TIERS};
use crate::client::request;
use crate::plan::Item;
use crate::world::drive::SimDrive;
use crate::world::network::Stall;
use crate::world::{Host, machine};

/// The faults that a cluster must hide from its clients.
const TOLERABLE: [Item; 5] = [
    Item::PowerCut,
    Item::OneWayPartition,
    Item::HungDrive,
    Item::LostDrive,
    Item::WrongClock,
];

/// The seconds in which a cluster must have adjusted to one of them.
const ADJUSTMENT: u32 = 20;

/// The time for which clients work then.
const WORK: Duration = Duration::from_secs(5);

/// The drives of each enclosure that are in service.
type Shelves = Vec<(Host, Vec<SimDrive>)>;

impl Scenario {
    fn shelves(&self) -> Shelves {
        let shelf = |host: &Host| {
            let mut drives = self.world.process(*host).drives.clone();
            drives.retain(|drive| !self.agenda.borrow().lost.contains(&drive.id));
            (*host, drives)
        };
        let mut shelves = Vec::from_iter(self.enclosures.borrow().iter().map(shelf));
        shelves.shuffle(&mut *self.dice());
        shelves
    }

    /// One drive of each enclosure that has another to take its shards.
    fn replaceable(&self) -> Vec<SimDrive> {
        let mut shelves = self.shelves();
        shelves.retain(|(_, drives)| drives.len() > 1 && !self.plan.has(Item::SmallDrives));
        shelves
            .iter()
            .map(|(_, drives)| self.pick(drives))
            .collect()
    }

    /// Redundancy that has returned must survive another loss.
    pub(super) async fn lose_second_drive(&self) -> Result<()> {
        let drive = self.replaceable().pop();
        let Some(drive) = drive.filter(|_| self.plan.has(Item::SecondLoss)) else {
            return Ok(());
        };
        self.occur(Item::SecondLoss, drive.id);
        drive.set_absent(true);
        self.agenda.borrow_mut().lost.insert(drive.id);
        self.agenda.borrow_mut().victims.push(drive);
        self.rest().await?;
        self.check_fragments().await
    }

    /// Drains half of the drives while all read wrong. That must cost no stripe (PROTOCOLS 21).
    pub(super) async fn drain_during_bad_reads(&self) -> Result<()> {
        let drives = self.replaceable();
        if !self.plan.has(Item::BadReads) || drives.is_empty() {
            return Ok(());
        }
        let ids = Vec::from_iter(drives.iter().map(|drive| drive.id.to_string()));
        let places: usize = self.drives().iter().map(SimDrive::misread).sum();
        let what = format_args!("{places} places, while {ids:?} are drained");
        self.occur(Item::BadReads, what);
        ADMIN.post("moves/drain", json!({"drive_ids": ids})).await?;
        for _ in 0..3 {
            self.wait(12).await;
            self.idle(GRACE).await;
        }
        self.drives().iter().for_each(SimDrive::read_right);
        let undo = json!({"drive_ids": ids, "undo": true});
        let recovers = async {
            self.within(10, async || ADMIN.post("moves/drain", undo.clone()).await)
                .await?;
            self.rest().await?;
            self.check_fragments().await
        };
        recovers.await.context("after bad reads")
    }

    /// Reads and repairs while most downloads from a tier are corrupt. That must cost no copy.
    pub(super) async fn repair_during_bad_downloads(&self) -> Result<()> {
        if !self.plan.has(Item::TierLies) {
            return Ok(());
        }
        let name = TIERS[0];
        let tier = &self.tiers[0];
        let migrate = json!({"action": "migrate", "bucket": PLAIN, "tier": name});
        self.run_job(ADMIN, "tier-moves", migrate).await?;
        self.occur(Item::TierLies, format_args!("{name}, lasting"));
        // With every download corrupt, no job would get past the tier's marker.
        tier.inject(Fault::CorruptDownload, 0.6);
        let mut keys = self.model.borrow().keys.clone();
        keys.retain(|(bucket, _)| *bucket == PLAIN);
        let read = |(bucket, key)| {
            let path = format!("{bucket}/{key}");
            let session = Session::new(AUDITOR, Host::GATEWAY);
            self.read(session, request("GET", &path), path)
        };
        try_join_all(keys.into_iter().map(read)).await?;
        let path = format!("tiers/{name}/audit");
        let repair = async || ADMIN.post(&path, json!({"repair": true})).await;
        // It is refused while the tier counts as down.
        self.within(10, repair).await.ok();
        self.wait(15).await;
        tier.stop_faults();
        let recovers = async {
            self.until("the audit ends", async || is_idle(ADMIN).await)
                .await?;
            self.repair_tiers(ADMIN, &[name]).await?;
            self.rest().await?;
            self.read_all(Host::GATEWAY).await
        };
        recovers.await.context("after bad downloads")
    }

    /// Keeps one tolerable fault in place, or none, and requires that every request succeeds.
    pub(super) async fn endure(&self) -> Result<()> {
        if self.plan.has(Item::SmallDrives) {
            return Ok(());
        }
        let planned = self.plan.among(&TOLERABLE);
        // The rounds are too short for a wrong clock to meet a lifecycle pass.
        let fault = match self.plan.has(Item::WrongClock) && self.plan.has(Item::Lifecycle) {
            true => Some(Item::WrongClock),
            false => (!planned.is_empty()).then(|| self.pick(&planned)),
        };
        let (host, mend) = match fault {
            Some(fault) => self.begin_lasting(fault).await?,
            None => (Host::OPERATOR, async {}.boxed_local()),
        };
        self.wait(ADJUSTMENT * u32::from(fault.is_some())).await;
        let mut gateways = GATEWAYS.to_vec();
        gateways.retain(|gateway| *gateway != host);
        let began = self.history.now();
        self.work_all(&gateways, Instant::now() + WORK).await?;
        let mut operations = self.history.operations()?;
        operations.retain(|operation| operation.start >= began);
        ensure!(operations.iter().any(Operation::is_acked), "nothing works");
        if let Some(failed) = operations.iter().find(|it| has_failed(it)) {
            let (key, outcome) = (failed.action.key(), &failed.outcome);
            bail!("{key:?} is unavailable during a tolerable fault, {fault:?}: {outcome:?}");
        }
        if fault == Some(Item::WrongClock) {
            // Storing the rules starts a pass. A jump would too, but it also changes the leader.
            self.configure_lifecycle().await?;
            self.wait(8).await;
            self.read_all(Host::GATEWAY).await?;
        }
        mend.await;
        self.rest().await?;
        self.check_fragments().await
    }

    /// Returns the host that cannot serve clients now, and the future that ends the fault.
    async fn begin_lasting(&self, fault: Item) -> Result<(Host, LocalBoxFuture<'_, ()>)> {
        let shelves = self.shelves();
        let leader = ADMIN.list("groups").await?[0]["leader"].clone();
        let prefers_leader = fault == Item::WrongClock || self.chance(50);
        let led = shelves.iter().find(|it| prefers_leader && leader == it.0.0);
        let (host, drives) = led.unwrap_or(&shelves[0]).clone();
        let others = shelves.iter().map(|it| it.1.len()).sum::<usize>() - drives.len();
        let (k, m) = self.plan.last_profile();
        let Some(drive) = drives.first().filter(|_| others >= usize::from(k + m)) else {
            // A write needs a drive for each fragment.
            return Ok((Host::OPERATOR, async {}.boxed_local()));
        };
        self.occur(fault, format_args!("{host} or {}, lasting", drive.id));
        let drive = drive.clone();
        Ok(match fault {
            Item::PowerCut => {
                self.world.power_off(host).await;
                (host, self.world.start(host).boxed_local())
            }
            Item::OneWayPartition => {
                let mut others = self.hosts();
                others.retain(|other| *other != host);
                let stalls = Vec::from_iter(others.into_iter().map(|to| Stall::new(host, to)));
                (host, async move { drop(stalls) }.boxed_local())
            }
            Item::HungDrive => {
                let hang = drive.hang();
                (Host::OPERATOR, async move { drop(hang) }.boxed_local())
            }
            Item::LostDrive => {
                drive.set_absent(true);
                let mend = async move { drive.set_absent(false) };
                (Host::OPERATOR, mend.boxed_local())
            }
            _ => {
                machine::skew(host, 400 * 86_400);
                (host, async move { machine::skew(host, 0) }.boxed_local())
            }
        })
    }
}

/// Whether the cluster, and not the request, has caused a failure.
fn has_failed(operation: &Operation) -> bool {
    const CAUSES: [&str; 3] = ["QuotaExceeded", "locked", "beyond the end"];
    match &operation.outcome {
        Outcome::Acked | Outcome::Conflict => false,
        Outcome::Unknown { why } => why != EXPIRY,
        Outcome::Refused { why } => !CAUSES.iter().any(|cause| why.contains(cause)),
    }
}

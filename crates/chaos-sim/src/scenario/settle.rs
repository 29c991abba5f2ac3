//! Liveness and honesty, once the faults have ended: the operator's work completes, redundancy
//! returns, queues drain, the cluster's reports are true, and garbage disappears.

use anyhow::{Result, ensure};
use chaos_check::history::{AUDITOR, Outcome};
use chaos_check::tier::garbage;
use enfilade_cluster::simulation as metadata;
use serde_json::{Value, json};

use super::model::{EXPIRING, LOCKED, Lock, RETENTION};
use super::operator::has_succeeded;
use super::setup::SMALL_DRIVE_BYTES;
use super::workload::Session;
use super::{ADMIN, DAY, GRACE, HOUR, MONTHLY, Scenario, TIERS};
use crate::client::{Admin, element, elements, request};
use crate::plan::Item;
use crate::world::Host;

/// An empty log has only a few records.
const EMPTY_LOG_BYTES: usize = 8 << 10;

/// Requires that no job is under way, and that every queue is empty.
pub(super) async fn is_idle(admin: Admin) -> Result<()> {
    for job in admin.list("jobs").await? {
        let is_running = job["standing"] == false && job["state"] == "running";
        ensure!(
            !is_running && job["backlog"]["entries"].as_u64().unwrap_or(0) == 0,
            "{job}"
        );
    }
    Ok(())
}

/// Requires that `status` reports full redundancy.
pub(super) async fn is_healthy(admin: Admin) -> Result<()> {
    let status = admin.get("status").await?;
    ensure!(status["healthy"] == true, "{}", status["findings"]);
    let (volumes, missing) = (&status["volumes"], &status["missing"]);
    ensure!(
        volumes["whole"] == volumes["total"],
        "healthy with {volumes}"
    );
    ensure!(
        missing["shards"] == 0 && missing["ranges"] == 0,
        "healthy with {missing}"
    );
    let moves = admin.get("moves").await?;
    ensure!(moves["under_way"] == json!([]), "{moves}");
    Ok(())
}

impl Scenario {
    pub(super) async fn settle(&self) -> Result<()> {
        self.make_room().await?;
        self.until("lost drives are rebuilt and removed", async || {
            self.remove_lost_drives().await
        })
        .await?;
        if self.drains_last() {
            self.age().await?;
        }
        let pending = self.agenda.borrow().pending.clone();
        for action in pending {
            let what = format!("the operator can do {action:?}");
            self.until(&what, async || self.act(ADMIN, action).await)
                .await?;
        }
        self.finish_drain().await?;
        if self.plan.has(Item::Security) {
            self.check_security().await?;
        }
        if self.plan.has(Item::TierMoves) {
            self.check_copies().await?;
        }
        if self.plan.has(Item::TierLies) {
            self.repair_tiers(ADMIN, &TIERS).await?;
        }
        self.rest().await
    }

    /// Waits until the first cluster is healthy and idle, and its replicas agree.
    pub(super) async fn rest(&self) -> Result<()> {
        let folder = |host: &Host| self.world.process(*host).meta_folder();
        let folders: Vec<_> = self.enclosures.borrow().iter().map(folder).collect();
        let rests = async || {
            self.remove_lost_drives().await?;
            is_idle(ADMIN).await?;
            is_healthy(ADMIN).await?;
            // Small drives may lack the room to spread a volume again.
            if !self.plan.has(Item::SmallDrives) {
                let volumes = &ADMIN.get("status").await?["volumes"];
                ensure!(volumes["weakened"] == 0, "weakened volumes: {volumes}");
            }
            metadata::disagreement(&folders).map_or(Ok(()), |why| Err(anyhow::Error::msg(why)))
        };
        self.until(
            "redundancy is back, queues are empty and counters are right",
            rests,
        )
        .await
    }

    /// Deletes from small drives what they need to be free for repairs and drains.
    async fn make_room(&self) -> Result<()> {
        if !self.plan.has(Item::SmallDrives) {
            return Ok(());
        }
        let session = Session::new(AUDITOR, Host::GATEWAY);
        let mut allowance = SMALL_DRIVE_BYTES / 3;
        for bucket in self.buckets() {
            self.until("uploads can be aborted", async || {
                abort_uploads(Host::GATEWAY, bucket).await
            })
            .await?;
            let listed = self
                .until("versions can be listed", async || {
                    self.list_versions(bucket).await
                })
                .await?;
            for (key, id, size) in listed {
                let version = self
                    .model
                    .borrow()
                    .versions
                    .iter()
                    .find(|it| it.id == id && it.write.key == key && it.write.bucket == bucket)
                    .cloned();
                if bucket == LOCKED || (key.contains("kept") && size < allowance) {
                    allowance = allowance.saturating_sub(size);
                    continue;
                }
                let is_deleted = async || {
                    if version.as_ref().is_none_or(|version| !version.is_covered) {
                        let outcome = self.delete(session, bucket, &key).await?;
                        ensure!(outcome == Outcome::Acked, "{outcome:?}");
                    }
                    let Some(version) = &version else {
                        return Ok(());
                    };
                    let outcome = self.delete_version(session, version).await?;
                    ensure!(outcome == Outcome::Acked, "{outcome:?}");
                    Ok(())
                };
                self.until("a full cluster accepts a delete", is_deleted)
                    .await?;
            }
        }
        Ok(())
    }

    /// Gives up the drives that are lost, or that an unreadable sector keeps closed (PROTOCOLS 22).
    async fn remove_lost_drives(&self) -> Result<()> {
        let victims = self.agenda.borrow().victims.clone();
        if victims.is_empty() {
            return Ok(());
        }
        let mut failed = Vec::new();
        for listed in ADMIN.list("drives").await? {
            let Some(drive) = victims.iter().find(|it| listed["id"] == it.id.to_string()) else {
                continue;
            };
            if listed["reason"].to_string().contains("a bad sector") {
                drive.set_absent(true);
                self.agenda.borrow_mut().lost.insert(drive.id);
            }
            if self.agenda.borrow().lost.contains(&drive.id) {
                let path = format!("drives/{}", drive.id);
                ADMIN
                    .post(format_args!("{path}/fail"), json!({"force": true}))
                    .await?;
                failed.push(path);
            }
        }
        for path in failed {
            ADMIN.post(format_args!("{path}/remove"), json!({})).await?;
        }
        Ok(())
    }

    async fn finish_drain(&self) -> Result<()> {
        let Some(path) = self.agenda.borrow_mut().draining.take() else {
            return Ok(());
        };
        let drive = self
            .drives()
            .into_iter()
            .find(|it| path == format!("drives/{}", it.id));
        if drive
            .as_ref()
            .is_some_and(|it| self.agenda.borrow().lost.contains(&it.id))
        {
            return Ok(());
        }
        let remove = async || ADMIN.post(format_args!("{path}/remove"), json!({})).await;
        self.until("a drain completes", remove).await?;
        self.say(format_args!("{path} is taken away"));
        if let Some(drive) = drive {
            drive.set_absent(true);
            self.agenda.borrow_mut().lost.insert(drive.id);
        } else {
            let host = Host(self.plan.enclosures);
            self.enclosures.borrow_mut().retain(|other| *other != host);
            self.world.power_off(host).await;
        }
        Ok(())
    }

    /// Reads all confirmed copies before anything repairs them. A tier's lies excuse no damage.
    async fn check_copies(&self) -> Result<()> {
        self.until("the queues are empty", async || is_idle(ADMIN).await)
            .await?;
        for tier in TIERS {
            let audit = async || {
                ADMIN
                    .post(format_args!("tiers/{tier}/audit"), json!({}))
                    .await
            };
            let jobs = self.until("a tier can be audited", audit).await?;
            has_succeeded(&self.await_job(ADMIN, &jobs["copies"]).await?)?;
            self.await_job(ADMIN, &jobs["unreferenced"]).await?;
        }
        Ok(())
    }

    /// Runs `tier audit --repair`.
    pub(super) async fn repair_tiers(&self, admin: Admin, tiers: &[&str]) -> Result<()> {
        for tier in tiers {
            let audit = async || {
                admin
                    .post(format_args!("tiers/{tier}/audit"), json!({"repair": true}))
                    .await
            };
            let jobs = self.until("a tier can be audited", audit).await?;
            has_succeeded(&self.await_job(admin, &jobs["copies"]).await?)?;
            let mut sweep = self.await_job(admin, &jobs["unreferenced"]).await?;
            if self.delete_abandoned_packs(tier, &sweep) {
                let jobs = self.until("a tier can be audited", audit).await?;
                has_succeeded(&self.await_job(admin, &jobs["copies"]).await?)?;
                sweep = self.await_job(admin, &jobs["unreferenced"]).await?;
            }
            self.agenda.borrow_mut().sweep_notes += &sweep["notes"].to_string();
            // A version that expired between a restore and the claim keeps its copy (PROTOCOLS 9).
            let mut notes = sweep["notes"].as_array().into_iter().flatten();
            let has_expired = |note: &Value| note.to_string().contains(EXPIRING);
            if sweep["failed"] != 0 && self.plan.restores() && notes.all(has_expired) {
                self.run_job(admin, &format!("tiers/{tier}/recover"), json!({}))
                    .await?;
            } else {
                has_succeeded(&sweep)?;
            }
        }
        Ok(())
    }

    /// Deletes the corrupted uploads that a sweep leaves to the operator. Returns whether it named
    /// any.
    fn delete_abandoned_packs(&self, tier: &str, sweep: &Value) -> bool {
        let mut stores = TIERS.iter().zip(&self.tiers);
        let Some((_, store)) = stores.find(|(name, _)| **name == tier) else {
            return false;
        };
        let notes = sweep["notes"].to_string();
        let mut names = store.names();
        names.retain(|name| notes.contains(&format!("{name} has no valid table, and its pack")));
        for name in &names {
            self.say(format_args!("the operator deletes {name}"));
            store.delete(name);
        }
        !names.is_empty()
    }

    /// The names on a tier, except the inherited copies that an audit has kept and reported.
    fn objects_on(&self, index: usize) -> Vec<String> {
        let (mut names, agenda) = (self.tiers[index].unpacked_names(), self.agenda.borrow());
        names.retain(|name| {
            let copy = name.rsplit('/').next().and_then(|file| file.get(..32));
            copy.is_none_or(|copy| !agenda.sweep_notes.contains(&format!("kept copy {copy}")))
        });
        names
    }

    /// Requires that a tier holds the copies that the cluster counts, and nothing else.
    pub(super) async fn is_tidy(&self, admin: Admin, index: usize) -> Result<()> {
        let tier = admin.get(format_args!("tiers/{}", TIERS[index])).await?;
        let names = self.objects_on(index);
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let copies = tier["copies"].as_u64().unwrap_or(u64::MAX) as usize;
        garbage::check(&names, copies).map_err(anyhow::Error::msg)
    }

    /// Deletes everything in the cluster of `gateway`. Its drives and tiers must then become empty.
    pub(super) async fn empty(&self, gateway: Host) -> Result<()> {
        self.say("everything is deleted");
        let is_retained = |lock: Lock| lock != Lock::Hold && lock != Lock::None;
        if self
            .model
            .borrow()
            .writes
            .values()
            .any(|it| is_retained(it.lock))
        {
            self.idle(RETENTION + HOUR).await;
        }
        let delete = async || {
            let buckets = request("GET", "").expect(gateway).await?;
            for bucket in elements(buckets.text(), "Name") {
                delete_all(gateway, bucket).await?;
            }
            Ok(())
        };
        self.until("everything can be deleted", delete).await?;
        // Blobs that a restore left unreferenced, or that came back with a snapshot, wait for the
        // monthly reference check.
        if self.plan.restores() || self.plan.has(Item::Rollback) {
            for time in [8 * DAY, 31 * DAY] {
                self.idle(time).await;
                self.wait(5).await;
            }
        }
        // Orphans wait for up to two days.
        for time in [49 * HOUR, GRACE] {
            self.idle(time).await;
        }
        let (mut drives, tiers) = match gateway {
            Host::SECOND => (self.world.process(gateway).drives.clone(), 1),
            _ => (
                self.drives(),
                2 * usize::from(self.plan.has(Item::TierMoves)),
            ),
        };
        drives.retain(|drive| !self.agenda.borrow().lost.contains(&drive.id));
        let is_empty = async || {
            for drive in &drives {
                for (name, log) in drive.logs() {
                    let bytes = log
                        .chunks(512)
                        .filter(|it| *it != &[0; 512][..it.len()])
                        .count()
                        * 512;
                    ensure!(
                        bytes <= EMPTY_LOG_BYTES,
                        "{name} on {} has {bytes} bytes",
                        drive.id
                    );
                }
            }
            for index in 0..tiers {
                garbage_is_gone(&self.objects_on(index))?;
                self.is_tidy(Admin(gateway), index).await?;
            }
            is_idle(Admin(gateway)).await
        };
        self.until_by(MONTHLY, "all garbage is gone", is_empty)
            .await
    }
}

fn garbage_is_gone(names: &[String]) -> Result<()> {
    let left = names.iter().find(|name| name.starts_with("objects/"));
    let count = names.len();
    ensure!(left.is_none(), "a tier still has {left:?}, among {count}");
    Ok(())
}

pub(super) async fn abort_uploads(gateway: Host, bucket: &str) -> Result<()> {
    let uploads = request("GET", bucket)
        .query("uploads", "")
        .expect(gateway)
        .await?;
    for upload in elements(uploads.text(), "Upload") {
        let abort = request(
            "DELETE",
            format_args!("{bucket}/{}", element(upload, "Key")),
        );
        abort
            .query("uploadId", element(upload, "UploadId"))
            .expect(gateway)
            .await?;
    }
    Ok(())
}

/// Deletes the uploads and the versions of a bucket, outside the history.
pub(super) async fn delete_all(gateway: Host, bucket: &str) -> Result<()> {
    abort_uploads(gateway, bucket).await?;
    let listing = request("GET", bucket)
        .query("versions", "")
        .expect(gateway)
        .await?;
    let (versions, mut xml) = (elements(listing.text(), "Version"), String::new());
    for version in versions.iter().filter(|_| bucket == LOCKED) {
        let lift = request("PUT", format_args!("{bucket}/{}", element(version, "Key")))
            .query("legal-hold", "")
            .query("versionId", element(version, "VersionId"));
        lift.body("<LegalHold><Status>OFF</Status></LegalHold>")
            .expect(gateway)
            .await?;
    }
    for version in versions
        .into_iter()
        .chain(elements(listing.text(), "DeleteMarker"))
    {
        let (key, id) = (element(version, "Key"), element(version, "VersionId"));
        xml += &format!("<Object><Key>{key}</Key><VersionId>{id}</VersionId></Object>");
    }
    if !xml.is_empty() {
        let delete = request("POST", bucket)
            .query("delete", "")
            .body(format!("<Delete>{xml}</Delete>"));
        let deleted = delete.expect(gateway).await?;
        ensure!(deleted.code().is_empty(), "{bucket}: {}", deleted.code());
    }
    Ok(())
}

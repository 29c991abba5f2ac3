//! Reads everything back while no client works.

use std::time::SystemTime;

use anyhow::{Context as _, Result, anyhow, ensure};
use chaos_check::history::{AUDITOR, Action, Outcome};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use rand::seq::SliceRandom as _;

use super::model::{
    EXPIRING, IMPORTED, KEPT, PLAIN, REPLICA, VERSIONED, Version, version_register,
};
use super::settle::abort_uploads;
use super::setup::QUOTA_BYTES;
use super::workload::{Session, entries};
use super::{ADMIN, DAY, HOUR, SLOW, Scenario, TIERS};
use crate::client::{element, elements, request};
use crate::plan::Item;
use crate::world::drive::SimDrive;
use crate::world::{Host, trace};

/// The reads that an audit sends at once.
const READS: usize = 8;

fn require(outcome: &Outcome, key: &str) -> Result<()> {
    ensure!(
        *outcome == Outcome::Acked,
        "{key:?} cannot be read: {outcome:?}"
    );
    Ok(())
}

impl Scenario {
    /// Lists and reads all objects of the first cluster, and compares its counters with them.
    pub(super) async fn audit(&self, gateway: Host) -> Result<()> {
        let check = async || {
            let imported = self.plan.has(Item::Import).then_some(IMPORTED);
            for bucket in self.buckets().into_iter().chain(imported) {
                require(
                    &self.list(Session::new(AUDITOR, gateway), bucket).await?,
                    bucket,
                )?;
                self.list_versions(bucket).await?;
                check_usage(bucket).await?;
                check_paging(bucket).await?;
            }
            self.check_expiries().await?;
            for index in (0..TIERS.len()).filter(|_| self.plan.has(Item::TierMoves)) {
                self.is_tidy(ADMIN, index).await?;
            }
            Ok(())
        };
        self.until_by(SLOW, "listings, counters and tiers agree", check)
            .await?;
        self.within(10, async || self.check_import().await).await?;
        self.within(10, async || self.read_all(gateway).await).await
    }

    /// Reads every key and every version. A recovery from a tier brings back no lifecycle rules.
    pub(super) async fn read_all(&self, gateway: Host) -> Result<()> {
        let session = Session::new(AUDITOR, gateway);
        let is_read = |key: &str| gateway != Host::SECOND || !key.starts_with(EXPIRING);
        let (keys, versions) = {
            let model = self.model.borrow();
            (model.keys.clone(), model.versions.clone())
        };
        let keys = keys
            .iter()
            .filter(|it| is_read(&it.1))
            .map(|(bucket, key)| format!("{bucket}/{key}"));
        let keys = keys.map(|key| (request("GET", &key), key));
        let versions = versions
            .iter()
            .filter(|it| is_read(&it.write.key))
            .map(|it| {
                let get = request("GET", format_args!("{}/{}", it.write.bucket, it.write.key));
                (get.query("versionId", &it.id), it.register())
            });
        let read = async |(get, key): (_, String)| {
            require(&self.read(session, get, key.clone()).await?, &key)
        };
        stream::iter(keys.chain(versions))
            .map(Ok)
            .try_for_each_concurrent(READS, read)
            .await
    }

    /// Lists the key, the id and the size of each version, and records the listing. A version that
    /// an unacknowledged write has created joins the model.
    pub(super) async fn list_versions(&self, bucket: &str) -> Result<Vec<(String, String, u64)>> {
        let begun = self.history.begin();
        let listing = request("GET", bucket)
            .query("versions", "")
            .expect(Host::GATEWAY)
            .await?;
        let mut found = Vec::new();
        for xml in elements(listing.text(), "Version") {
            let [key, id, etag] = ["Key", "VersionId", "ETag"].map(|name| element(xml, name));
            found.push((key.to_owned(), id.to_owned(), element(xml, "Size").parse()?));
            let model = self.model.borrow();
            let is_new =
                id != "null" && model.versions.iter().all(|it| it.write.value.etag != etag);
            let write = model.writes.get(etag).filter(|_| is_new).cloned();
            drop(model);
            if let Some(write) = write {
                let why = "found in a listing".to_owned();
                self.add_version(&write, id, AUDITOR, Outcome::Unknown { why });
            }
        }
        if ![PLAIN, IMPORTED].contains(&bucket) {
            let name = |xml: &str| {
                version_register(bucket, element(xml, "Key"), element(xml, "VersionId"))
            };
            let mut listed = entries(listing.text(), "Version", name);
            listed.sort_by(|one, other| one.key.cmp(&other.key));
            let prefix = format!("{bucket}?");
            self.history.finish(
                begun,
                AUDITOR,
                Action::List { prefix, listed },
                Outcome::Acked,
            );
        }
        Ok(found)
    }

    async fn check_expiries(&self) -> Result<()> {
        let expiries = self.model.borrow().expiries.clone();
        for (_, key) in expiries.iter().filter(|(due, _)| *due < SystemTime::now()) {
            let response = request("HEAD", key).send(Host::GATEWAY).await?;
            // The days count from the date that the object's gateway gave it.
            let modified = httpdate::parse_http_date(response.header("last-modified"));
            if self.plan.has(Item::WrongClock) && modified.is_ok_and(|it| it > SystemTime::now()) {
                continue;
            }
            ensure!(response.status == 404, "{key:?} has not expired");
            trace::mark(Item::Lifecycle);
        }
        Ok(())
    }

    /// The days of a noncurrent version begin when it is replaced, however old it is then.
    pub(super) async fn replace_old_version(&self) -> Result<()> {
        let is_kept =
            |it: &&Version| it.write.bucket == VERSIONED && it.write.key.starts_with(KEPT);
        let old = self.model.borrow().versions.iter().find(is_kept).cloned();
        let applies = self.plan.has(Item::Lifecycle) && !self.plan.has(Item::SmallDrives);
        let Some(old) = old.filter(|_| applies) else {
            return Ok(());
        };
        self.idle(2 * DAY).await;
        let session = Session::new(AUDITOR, Host::GATEWAY);
        let replace = async || {
            let (write, body) = self.prepare((VERSIONED, &old.write.key), &[100], false);
            require(&self.write(session, &write, body, false).await?, &write.key)
        };
        self.within(30, replace).await?;
        self.idle(2 * HOUR).await;
        self.wait(8).await;
        let outlasts = async || {
            require(&self.read_version(session, &old).await?, &old.id)?;
            // The history takes operations that meet in one instant for concurrent.
            self.wait(1).await;
            require(&self.delete_version(session, &old).await?, &old.id)
        };
        self.within(30, outlasts).await?;
        self.rest().await
    }

    /// With one gateway at work, a quota admits exactly the bytes that fit.
    pub(super) async fn check_quota(&self) -> Result<()> {
        if !self.plan.has(Item::Quotas) || self.plan.has(Item::SmallDrives) {
            return Ok(());
        }
        let probe = |method, number: usize| request(method, format_args!("{PLAIN}/probe-{number}"));
        let is_exact = async || {
            abort_uploads(Host::GATEWAY, PLAIN).await?;
            self.wait(2).await;
            let listing = request("GET", PLAIN).expect(Host::GATEWAY).await?;
            let objects = entries(listing.text(), "Contents", |_| String::new());
            let used = objects.iter().map(|object| object.length).sum();
            let mut room = QUOTA_BYTES.saturating_sub(used) as usize;
            // The small writes follow each other faster than a gateway reads the counters.
            let mut lengths = vec![room + 1, room.saturating_sub(3000).max(1)];
            lengths.extend([1000; 5]);
            let mut result = Ok(());
            for (number, len) in lengths.iter().copied().enumerate() {
                let put = probe("PUT", number).body(vec![0; len]).send(Host::GATEWAY);
                let code = put.await.map(|response| response.code().to_owned()).ok();
                if code.as_deref() != Some(if len <= room { "" } else { "QuotaExceeded" }) {
                    result = Err(anyhow!("{len} bytes get {code:?} with {room} free"));
                    break;
                }
                room = room.checked_sub(len).unwrap_or(room);
            }
            for number in 0..lengths.len() {
                probe("DELETE", number).expect(Host::GATEWAY).await?;
            }
            result
        };
        let exact = self.within(10, is_exact).await;
        exact.context("a quota is not exact")
    }

    /// The destination of replication must have the current version of every replicated key.
    pub(super) async fn check_replicas(&self) -> Result<()> {
        let keys = self.model.borrow().keys.clone();
        let keys = keys
            .iter()
            .filter(|(bucket, key)| *bucket == VERSIONED && key.starts_with("a/"));
        for (_, key) in keys.filter(|_| self.plan.has(Item::Replication)) {
            let (get, key) = (
                request("GET", format_args!("{REPLICA}/{key}")),
                format!("{VERSIONED}/{key}"),
            );
            require(
                &self
                    .read(Session::new(AUDITOR, Host::SECOND), get, key.clone())
                    .await?,
                &key,
            )?;
            trace::mark(Item::Replication);
        }
        Ok(())
    }

    /// Takes m drives away. `status` must notice, and everything must still be readable.
    pub(super) async fn check_redundancy(&self) -> Result<()> {
        let mut absent = self.drives();
        absent.shuffle(&mut *self.dice());
        // Nothing may have read a drive's corruption yet, so that drive is among them. Any other
        // victim must have been repaired, which only the absence of other drives shows.
        let victims = self.agenda.borrow().victims.clone();
        let is_victim = |drive: &SimDrive| victims.iter().any(|victim| victim.id == drive.id);
        absent.sort_by_key(|drive| is_victim(drive) != self.plan.has(Item::CorruptDrive));
        absent.retain(|drive| !self.agenda.borrow().lost.contains(&drive.id));
        absent.truncate(self.plan.profile.1.into());
        for drive in &absent {
            self.say(format_args!("drive {} is taken out", drive.id));
            drive.set_absent(true);
        }
        self.within(20, async || self.read_all(Host(1)).await)
            .await?;
        let is_noticed = async || {
            let status = ADMIN.get("status").await?;
            ensure!(
                status["healthy"] == false,
                "status is healthy without a drive"
            );
            Ok(())
        };
        self.within(20, is_noticed).await?;
        for drive in &absent {
            drive.set_absent(false);
        }
        self.rest().await
    }
}

/// The counters of a bucket must equal its listing.
async fn check_usage(bucket: &str) -> Result<()> {
    let listing = request("GET", bucket)
        .query("versions", "")
        .expect(Host::GATEWAY)
        .await?;
    let versions = entries(listing.text(), "Version", |_| String::new());
    let bytes = versions.iter().map(|version| version.length).sum();
    let listed = [
        versions.len() as u64,
        bytes,
        elements(listing.text(), "DeleteMarker").len() as u64,
    ];
    let usage = ADMIN.get(format_args!("buckets/{bucket}/usage")).await?;
    let sum = |names: &[&str]| {
        names
            .iter()
            .filter_map(|name| usage[*name].as_u64())
            .sum::<u64>()
    };
    let counted = [
        sum(&["objects", "older_versions"]),
        sum(&["bytes", "older_bytes"]),
        sum(&["delete_markers"]),
    ];
    ensure!(
        counted == listed,
        "{bucket} lists {listed:?} versions, bytes and markers, but counts {usage}"
    );
    Ok(())
}

/// The pages of a listing must add up to the whole.
async fn check_paging(bucket: &str) -> Result<()> {
    let list = request("GET", bucket).query("list-type", "2");
    let whole = list.clone().expect(Host::GATEWAY).await?;
    let mut keys: Vec<String> = Vec::new();
    loop {
        let after = keys.last().map_or("-", String::as_str);
        let page = list.clone().query("max-keys", "7");
        let page = page.query("start-after", after);
        let page = page.expect(Host::GATEWAY).await?;
        keys.extend(elements(page.text(), "Key").into_iter().map(str::to_owned));
        if element(page.text(), "IsTruncated") != "true" {
            break;
        }
    }
    ensure!(
        keys == elements(whole.text(), "Key"),
        "the pages of {bucket} list {keys:?}"
    );
    Ok(())
}

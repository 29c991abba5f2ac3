//! The loss of the metadata during load, with enclosures gone and files damaged (PROTOCOLS 9).
//!
//! The load has keys of its own, because the model allows no acknowledged write to be lost.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use futures::future::{join, join_all};
use rand::RngExt as _;
use rand::seq::SliceRandom as _;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::drills::SCRATCH;
use super::operator::hosts_in;
use super::{ADMIN, SECOND, Scenario};
use crate::client::request;
use crate::plan::Item;
use crate::world::{Host, files, machine};

/// A restore has all writes that are older: two rounds of saving, and one for a new base.
const UNSAVED_MAX: Duration = Duration::from_secs(15);

/// The time that a verdict reports is at most this old, since idle groups save less often. It is
/// earlier for a group that lacks writes, or whose intact replicas do not outnumber its damaged and
/// former ones: a minority of clocks is not believed over the others.
const REPORTED_MAX: Duration = Duration::from_secs(45);

/// An object of this size has a blob, which proves its write once the drives have its mark.
const LARGE: usize = 20_000;
const PROVEN_AFTER: Duration = Duration::from_secs(3);

/// A write, or a delete without a body.
struct Change {
    body: Option<Bytes>,
    acknowledged: Option<SystemTime>,
}

/// The changes of each key, in their order.
type Changes = BTreeMap<String, Vec<Change>>;

impl Scenario {
    pub(super) async fn restore_under_fire(&self) -> Result<()> {
        if !self.plan.has(Item::Disaster) {
            return Ok(());
        }
        self.rest().await?;
        let cut_off = self.set_one_clock_wrong();
        let writers = join_all(["a", "m", "z"].map(|prefix| self.write_until_refused(prefix)));
        let (changes, struck) = join(writers, self.strike()).await;
        let (time, groups) = struck?;
        let changes = Changes::from_iter(changes.into_iter().flatten());
        let (first, gone, is_damaged) = self.destroy(&groups, cut_off)?;
        self.roll_forward(first).await?;
        let mut hosts = self.hosts();
        hosts.retain(|host| !gone.contains(host));
        self.start_restored(first, &hosts).await?;
        let verdict = self.finish_without(&gone).await?;
        self.check_changes(&changes, (time, is_damaged), &verdict)
            .await?;
        self.within(30, async || self.read_all(Host::GATEWAY).await)
            .await?;
        for host in gone {
            self.world.start(host).await;
        }
        self.resume_service().await
    }

    /// Creates, overwrites and deletes keys. A request without a response is the last, since it may
    /// take effect at any time.
    async fn write_until_refused(&self, prefix: &str) -> Changes {
        let mut changes = Changes::new();
        for number in 0u32.. {
            let key = format!(
                "{SCRATCH}/fire/{prefix}{}",
                self.pick(&[number, number % 3])
            );
            let is_roomy = !self.plan.has(Item::SmallDrives);
            let len = self.pick(&[100, 100, if is_roomy { LARGE } else { 200 }]);
            let body = Bytes::from(number.to_le_bytes().repeat(len / 4));
            let body = self.chance(85).then_some(body);
            let sent = match &body {
                Some(body) => request("PUT", &key).body(body.clone()),
                None => request("DELETE", &key),
            };
            let sent = sent.patient(5 * SECOND).expect(Host::GATEWAY).await;
            let acknowledged = sent.is_ok().then(SystemTime::now);
            changes
                .entry(key)
                .or_default()
                .push(Change { body, acknowledged });
            if acknowledged.is_none() {
                break;
            }
            sleep(self.between(SECOND / 10..SECOND)).await;
        }
        changes
    }

    /// Sets the clock of an enclosure ahead, if the plan has that. Returns the enclosure if it is
    /// thereby cut off, because it takes the certificates of its peers for expired.
    fn set_one_clock_wrong(&self) -> Option<Host> {
        if !self.plan.has(Item::WrongClock) || self.plan.profile.1 != 1 {
            return None;
        }
        let host = self.pick(&self.enclosures.borrow());
        machine::skew(host, 400 * 86_400);
        self.plan.has(Item::Tls).then_some(host)
    }

    /// Cuts all power, perhaps soon after a split. Returns the time, and the groups.
    async fn strike(&self) -> Result<(SystemTime, Vec<Value>)> {
        let hosts = self.hosts();
        let groups = async {
            sleep(UNSAVED_MAX + self.between(SECOND..5 * SECOND)).await;
            let groups = ADMIN.list("groups").await?;
            for group in groups.iter().filter(|_| self.plan.has(Item::Split)) {
                let (path, at) = (
                    format!("groups/{}/split", group["id"]),
                    format!("{SCRATCH}/fire/m"),
                );
                ADMIN.post(path, json!({"at": at})).await.ok();
            }
            sleep(self.between(SECOND / 10..12 * SECOND)).await;
            ADMIN.list("groups").await
        };
        let groups = groups.await;
        let time = SystemTime::now();
        join_all(hosts.iter().map(|host| self.world.power_off(*host))).await;
        Ok((time, groups?))
    }

    /// Removes the stores, takes up to m enclosures away, and damages the files of others. Each
    /// group keeps the files of one replica. Returns the root group's, the enclosures that are
    /// gone, and whether half of those with a group's files are damaged or former replicas.
    ///
    /// An enclosure that was `cut_off` during the load counts towards m: new volumes had to do
    /// without it, and may have several members in another.
    fn destroy(&self, groups: &[Value], cut_off: Option<Host>) -> Result<(Host, Vec<Host>, bool)> {
        let mut hosts = self.enclosures.borrow().clone();
        hosts.shuffle(&mut *self.dice());
        let survivor = self.chance(25).then(|| self.pick(&hosts));
        let (mut intact, mut gone) = (hosts.clone(), Vec::new());
        let voters = Vec::from_iter(groups.iter().map(|group| hosts_in(&group["voters"])));
        for host in hosts {
            let process = self.world.process(host);
            if survivor != Some(host) {
                fs::remove_dir_all(process.meta_folder())?;
            }
            let is_spare =
                |voters: &Vec<Host>| voters.iter().any(|it| *it != host && intact.contains(it));
            if !voters.iter().all(is_spare) || self.chance(30) {
                continue;
            }
            intact.retain(|other| *other != host);
            let faulty = BTreeSet::from_iter(gone.iter().copied().chain(cut_off).chain([host]));
            if faulty.len() <= self.plan.profile.1.into() && self.chance(60) {
                gone.push(host);
                continue;
            }
            for drive in process.drives.iter().filter(|drive| drive.folder.is_dir()) {
                self.damage_files(&drive.folder)?;
            }
        }
        let what =
            format_args!("{gone:?} are gone, {intact:?} intact, and {survivor:?} has a store");
        self.occur(Item::Disaster, what);
        let is_damaged = groups.iter().zip(&voters).any(|(group, voters)| {
            let mut witnesses = self.enclosures.borrow().clone();
            witnesses.retain(|host| voters.contains(host) || self.has_changes(*host, group));
            witnesses.retain(|host| !gone.contains(host));
            let is_current = |host: &&Host| voters.contains(host) && intact.contains(host);
            2 * witnesses.iter().filter(is_current).count() <= witnesses.len()
        });
        let first = intact.into_iter().find(|host| voters[0].contains(host));
        Ok((
            first.context("the root group has no voter")?,
            gone,
            is_damaged,
        ))
    }

    /// Whether an enclosure has saved changes of a group. A former replica keeps them for a time.
    fn has_changes(&self, host: Host, group: &Value) -> bool {
        let drives = &self.world.process(host).drives;
        let changes = drives
            .iter()
            .map(|it| it.folder.join("meta-backups/changes"));
        let incarnations = Vec::from_iter(changes.flat_map(fs::read_dir).flatten().flatten());
        let number = |entry: &fs::DirEntry| entry.file_name().to_str()?.parse::<u64>().ok();
        let newest = incarnations.iter().filter_map(number).max();
        let mut current = incarnations.iter().filter(|entry| number(entry) == newest);
        current.any(|entry| entry.path().join(group["id"].to_string()).is_dir())
    }

    fn damage_files(&self, folder: &std::path::Path) -> Result<()> {
        for path in files::below(folder)? {
            let mut content = fs::read(&path)?;
            if content.is_empty() || self.chance(60) {
                continue;
            }
            let offset = self.dice().random_range(0..content.len());
            let how = self.pick(&["removed", "cut", "flipped"]);
            self.say(format_args!("{} is {how} at {offset}", path.display()));
            match how {
                "removed" => fs::remove_file(path)?,
                "cut" => fs::write(path, &content[..offset])?,
                _ => {
                    content[offset] ^= 1;
                    fs::write(path, content)?;
                }
            }
        }
        Ok(())
    }

    /// Finishes the restore with no more consent than its verdict demands, and returns that.
    async fn finish_without(&self, gone: &[Host]) -> Result<Value> {
        for host in gone {
            let out = async || {
                ADMIN
                    .post(format_args!("enclosures/{}/out", host.0), json!({}))
                    .await
            };
            self.within(60, out).await?;
        }
        let judged = async || {
            let state = ADMIN.get("restore").await?;
            let drives = gone
                .iter()
                .map(|host| self.world.process(*host).drives.len());
            let absent = self.agenda.borrow().lost.len() + drives.sum::<usize>();
            let silent = state["drives"].as_u64().zip(state["drives_told"].as_u64());
            let have_told = silent.is_some_and(|(all, told)| all <= told + absent as u64);
            ensure!(
                have_told && state["verdict"]["pending"] == json!([]),
                "{state}"
            );
            Ok(state["verdict"].clone())
        };
        let verdict = self
            .within(200, judged)
            .await
            .context("a restore gets no verdict")?;
        self.say(format_args!("the verdict is {verdict}"));
        let is_incomplete = verdict["state"] == "incomplete";
        ensure!(
            gone.is_empty() || verdict["state"] != "complete",
            "complete without {gone:?}"
        );
        if is_incomplete {
            let forced = ADMIN.post("restore/finish", json!({"force": true})).await;
            ensure!(forced.is_err(), "an incomplete restore needs no consent");
        }
        let finish = async || {
            let verdict = ADMIN.get("restore").await?["verdict"].clone();
            let consents = verdict["state"] == "incomplete";
            let request = json!({"force": !gone.is_empty(), "allow_lost_writes": consents});
            ADMIN.post("restore/finish", request).await.map(|_| verdict)
        };
        self.within(60, finish)
            .await
            .context("a restore cannot be finished")
    }

    /// Each key has its last change from before the reported time, or a later one.
    async fn check_changes(
        &self,
        changes: &Changes,
        (struck, is_damaged): (SystemTime, bool),
        verdict: &Value,
    ) -> Result<()> {
        let reported = verdict["time"]
            .as_u64()
            .map(|seconds| UNIX_EPOCH + Duration::from_secs(seconds));
        let mut losses = verdict["losses"].as_array().into_iter().flatten();
        let is_damaged = is_damaged || losses.any(|loss| loss["to_time"].is_u64());
        let is_recent = |time| is_damaged || struck - REPORTED_MAX < time;
        ensure!(
            reported.is_none_or(|time| is_recent(time) && time <= struck),
            "the verdict is {verdict} on a loss at {struck:?}"
        );
        let holds = reported.unwrap_or(UNIX_EPOCH).max(struck - UNSAVED_MAX);
        let is_complete = verdict["state"] == "complete";
        for (key, changes) in changes {
            let is_kept = |change: &Change| {
                let is_proof =
                    is_complete && change.body.as_ref().is_some_and(|it| it.len() == LARGE);
                let limit = if is_proof {
                    holds.max(struck - PROVEN_AFTER)
                } else {
                    holds
                };
                change.acknowledged.is_some_and(|time| time < limit)
            };
            let get = async || {
                let response = request("GET", key).send(Host::GATEWAY).await?;
                let is_found = response.status.is_success();
                ensure!(
                    is_found || response.code() == "NoSuchKey",
                    "{key}: {}",
                    response.text()
                );
                Ok(is_found.then_some(response.body))
            };
            let read = self.within(30, get).await?;
            let kept = changes.iter().rposition(is_kept);
            let mut allowed = changes[kept.unwrap_or(0)..].iter();
            ensure!(
                allowed.any(|change| change.body == read) || (kept.is_none() && read.is_none()),
                "{key} lacks the change of {:?} after a loss at {struck:?}: {verdict}",
                kept.and_then(|index| changes[index].acknowledged)
            );
        }
        Ok(())
    }
}

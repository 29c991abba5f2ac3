//! A live import from the second cluster. It advances in the rounds, and ends after them if the
//! faults have held it up (PROTOCOLS 4).

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use futures::future::{try_join, try_join_all};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::operator::{has_ended, split_at};
use super::settle::delete_all;
use super::setup::{create_bucket, remote};
use super::{ADMIN, GATEWAYS, SECOND, Scenario};
use crate::client::{Admin, Request, element, elements, request};
use crate::plan::Item;
use crate::world::{Host, S3_PORT, trace};

/// The bucket at the source, and the one that follows it.
const ORIGIN: &str = "origin";
const FOLLOWER: &str = "follower";

/// The keys that clients write in [`FOLLOWER`].
const OWN: &str = "own/";

/// An entry of a listing, as far as an import keeps it. A delete marker has no ETag.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Entry {
    key: String,
    etag: String,
    modified: String,
    is_latest: bool,
}

/// The progress of the import, and what its bucket must hold.
#[derive(Default)]
pub(super) struct LiveImport {
    /// The passes that are yet to run beside writes to the source.
    busy_passes: u32,
    /// Whether the last pass has asked for consent to its deletions.
    needs_consent: bool,
    /// Whether a pass has followed the last write to the source, so that a cut-over is requested.
    is_due: bool,
    is_cut_over: bool,
    /// The versions of the source after its last write.
    original: Option<Vec<(Entry, Bytes)>>,
    /// The paths and bodies of the clients' acknowledged writes.
    written: Vec<(String, Bytes)>,
}

/// Whether a step has kept every promise. The error of an outer result is one that a fault excuses.
type Verdict = Result<()>;

/// The versions and then the delete markers that a pass may have imported, with their ids.
async fn list(gateway: Host, bucket: &str) -> Result<Vec<(Entry, String)>> {
    let listing = request("GET", bucket).query("versions", "");
    let listing = listing.expect(gateway).await?;
    let all = ["Version", "DeleteMarker"].map(|kind| elements(listing.text(), kind));
    let parse = |xml: &str| {
        let [key, etag, modified, id] =
            ["Key", "ETag", "LastModified", "VersionId"].map(|name| element(xml, name).to_owned());
        let entry = Entry {
            key,
            etag,
            modified,
            is_latest: element(xml, "IsLatest") == "true",
        };
        (!entry.key.starts_with(OWN)).then_some((entry, id))
    };
    Ok(all.concat().into_iter().filter_map(parse).collect())
}

fn to_version(method: &'static str, bucket: &str, (entry, id): &(Entry, String)) -> Request {
    request(method, format_args!("{bucket}/{}", entry.key)).query("versionId", id)
}

/// The entries of [`list`], with their bytes.
async fn download(gateway: Host, bucket: &str) -> Result<Vec<(Entry, Bytes)>> {
    let read = async |version: (Entry, String)| {
        if version.0.etag.is_empty() {
            return Ok((version.0, Bytes::new()));
        }
        let response = to_version("GET", bucket, &version).expect(gateway).await?;
        Ok((version.0, response.body))
    };
    try_join_all(list(gateway, bucket).await?.into_iter().map(read)).await
}

/// After a pass, each key that was not `touched` meanwhile equals the source's. No other has lost a
/// version that the source still has.
fn check_pass(
    [before, after, source]: &[Vec<(Entry, String)>; 3],
    touched: &BTreeSet<String>,
) -> Verdict {
    let quiet = |all: &[(Entry, String)]| {
        let entries = all.iter().map(|(entry, _)| entry.clone());
        Vec::from_iter(entries.filter(|entry| !touched.contains(&entry.key)))
    };
    let (ours, theirs) = (quiet(after), quiet(source));
    ensure!(
        ours == theirs,
        "a pass left\n{ours:?} instead of\n{theirs:?}"
    );
    for (entry, _) in before {
        let is_in = |all: &[(Entry, String)]| {
            (all.iter()).any(|(it, _)| (&it.key, &it.modified) == (&entry.key, &entry.modified))
        };
        ensure!(
            is_in(after) || !is_in(source),
            "a pass deleted {entry:?}, which its source has"
        );
    }
    Ok(())
}

impl Scenario {
    /// Fills the source, and runs the first pass.
    pub(super) async fn begin_import(&self) -> Result<()> {
        if !self.plan.has(Item::LiveImport) {
            return Ok(());
        }
        create_bucket(Host::SECOND, ORIGIN, self.chance(70)).await?;
        let source = remote("ORIGIN", ORIGIN, Host::SECOND, S3_PORT);
        ADMIN.post("remotes", source).await?;
        for _ in 0..10 {
            self.change_source(0).await?;
        }
        self.import.borrow_mut().busy_passes = self.pick(&[2, 3, 4]);
        self.within(10, async || self.catch_up(ADMIN).await)
            .await??;
        let code = self.write_to_follower(Host::GATEWAY).await??;
        ensure!(code == "InvalidBucketState", "an early write gets {code:?}");
        Ok(())
    }

    /// The operator advances the import, and a client writes to its bucket.
    pub(super) async fn follow_source(&self, end: Instant) -> Result<()> {
        let is_on = || self.plan.has(Item::LiveImport) && Instant::now() < end;
        let excuse = |error: anyhow::Error| {
            trace::note(format_args!("the live import is held up: {error:#}"));
            sleep(SECOND)
        };
        let operator = async {
            while is_on() {
                match self.advance_import(Admin(self.pick(&GATEWAYS))).await {
                    Ok(verdict) => verdict?,
                    Err(error) => excuse(error).await,
                }
            }
            anyhow::Ok(())
        };
        let client = async {
            while is_on() {
                if let Ok(verdict) = self.write_to_follower(self.pick(&GATEWAYS)).await {
                    verdict?;
                }
                sleep(self.between(SECOND / 5..2 * SECOND)).await;
            }
            Ok(())
        };
        try_join(operator, client).await.map(drop)
    }

    /// Without faults, the cut-over succeeds, every gateway accepts writes, and no pass starts.
    pub(super) async fn finish_import(&self) -> Result<()> {
        if !self.plan.has(Item::LiveImport) {
            return Ok(());
        }
        let finish = async || {
            for _ in 0..10 {
                let verdict = self.advance_import(ADMIN).await?;
                if verdict.is_err() || self.import.borrow().is_cut_over {
                    return Ok(verdict);
                }
            }
            bail!("the passes do not settle")
        };
        self.until("an import is cut over", finish).await??;
        let imports = self.within(30, async || ADMIN.get("imports").await).await?;
        ensure!(
            imports[0]["settled"] == true,
            "an unsettled import was cut over"
        );
        for gateway in GATEWAYS {
            let write = async || {
                let code = self.write_to_follower(gateway).await??;
                ensure!(code.is_empty(), "a write after the cut-over gets {code}");
                Ok(())
            };
            self.within(30, write).await?;
        }
        let is_refused = async || match self.start_pass(ADMIN).await {
            Ok(_) => Ok(false),
            Err(error) if error.to_string().contains("was cut over") => Ok(true),
            Err(error) => Err(error),
        };
        let is_refused = self.within(30, is_refused).await?;
        ensure!(is_refused, "a pass started after the cut-over");
        self.within(30, async || self.check_import().await).await?;
        self.rest().await
    }

    /// The bucket has the versions that its source had, in their order, and the clients' writes.
    pub(super) async fn check_import(&self) -> Result<()> {
        let Some(original) = self.import.borrow().original.clone() else {
            return Ok(());
        };
        let imported = download(Host::GATEWAY, FOLLOWER).await;
        let imported = imported.context("an import differs from its source")?;
        let entries = |all: &[(Entry, Bytes)]| Vec::from_iter(all.iter().map(|it| it.0.clone()));
        ensure!(
            imported == original,
            "an import differs from its source, in the bytes of or between\n{:?} and\n{:?}",
            entries(&imported),
            entries(&original)
        );
        let read = async |(path, body): (String, Bytes)| {
            let read = request("GET", &path).expect(Host::GATEWAY).await?;
            ensure!(read.body == body, "{path} has wrong bytes");
            Ok(())
        };
        let written = self.import.borrow().written.clone();
        let reads = try_join_all(written.into_iter().map(read)).await;
        reads.map(drop).context("a write after a cut-over is lost")
    }

    async fn advance_import(&self, admin: Admin) -> Result<Verdict> {
        if self.import.borrow().is_cut_over {
            sleep(SECOND).await;
            return Ok(match self.start_pass(admin).await {
                Ok(job) => Err(anyhow::anyhow!("a pass started after the cut-over: {job}")),
                Err(_) => Ok(()),
            });
        }
        if self.import.borrow().busy_passes > 0 {
            return self.catch_up(admin).await;
        }
        if self.import.borrow().original.is_none() {
            // No verdict from before this write holds.
            self.change_source(0).await?;
            let original = download(Host::SECOND, ORIGIN).await?;
            self.import.borrow_mut().original = Some(original);
        }
        // The cluster decides whether the last pass suffices.
        let path = format!("imports/{FOLLOWER}/cut-over");
        if self.import.borrow().is_due && admin.post(path, json!({})).await.is_ok() {
            self.occur(Item::LiveImport, "the bucket is cut over");
            // Nothing may depend on the source any more.
            delete_all(Host::SECOND, ORIGIN).await?;
            self.import.borrow_mut().is_cut_over = true;
            return Ok(Ok(()));
        }
        // A pass would restart the copy.
        for job in admin.list("jobs").await? {
            if job["state"] == "running" && job["subject"].to_string().contains(FOLLOWER) {
                poll(admin, &job).await?;
            }
        }
        self.catch_up(admin).await
    }

    async fn start_pass(&self, admin: Admin) -> Result<Value> {
        let allowed = 1000 * u64::from(self.import.borrow().needs_consent);
        let pass = json!({"from": "ORIGIN", "allow_deletes": allowed});
        let path = format!("imports/{FOLLOWER}/passes");
        Ok(admin.post(path, pass).await?["job"].take())
    }

    /// Runs a pass, beside changes to the source and a split unless those have ended.
    async fn catch_up(&self, admin: Admin) -> Result<Verdict> {
        let before = list(admin.0, FOLLOWER).await.unwrap_or_default();
        let job = self.start_pass(admin).await?;
        let is_busy = self.import.borrow().busy_passes > 0;
        let mut touched = BTreeSet::new();
        if is_busy {
            self.import.borrow_mut().busy_passes -= 1;
            let deletions = self.pick(&[30, 30, 90]);
            for _ in 0..6 {
                sleep(self.between(SECOND / 100..SECOND / 4)).await;
                touched.insert(self.change_source(deletions).await?);
            }
            if self.plan.has(Item::Split) && self.chance(50) {
                let at = format!("{FOLLOWER}/{}", self.pick(&[2, 4, 6]));
                split_at(admin, at).await.ok();
            }
        }
        self.import.borrow_mut().is_due |= !is_busy;
        let job = poll(admin, &job).await?;
        self.say(format_args!("a pass has ended: {job}"));
        let needs_consent = job["error"].to_string().contains("--allow-deletes");
        self.import.borrow_mut().needs_consent = needs_consent;
        if job["state"] != "done" {
            return Ok(Ok(()));
        }
        let lists = try_join(list(admin.0, FOLLOWER), list(Host::SECOND, ORIGIN));
        let (after, source) = lists.await?;
        Ok(check_pass(&[before, after, source], &touched))
    }

    /// Writes a key of the source or, with this percentage, deletes a key or a version. Returns the
    /// key.
    async fn change_source(&self, deletions: u32) -> Result<String> {
        let mut key = self.pick(&[0, 1, 2, 3, 4, 5, 6, 7]).to_string();
        let path = format!("{ORIGIN}/{key}");
        let change = if self.chance(deletions) {
            let versions = list(Host::SECOND, ORIGIN).await?;
            if versions.is_empty() || self.chance(30) {
                request("DELETE", path)
            } else {
                let version = self.pick(&versions);
                key.clone_from(&version.0.key);
                to_version("DELETE", ORIGIN, &version)
            }
        } else {
            let len = self.pick(&[100, 100, 20_000, 90_000]);
            request("PUT", path).body(self.prepare((ORIGIN, &key), &[len], false).0.bytes)
        };
        change.expect(Host::SECOND).await?;
        Ok(key)
    }

    /// Writes or deletes a new key, which must fail before the cut-over. Returns the error code.
    async fn write_to_follower(&self, gateway: Host) -> Result<Result<String>> {
        let len = self.pick(&[100, 20_000]);
        let (write, _) = self.prepare((FOLLOWER, &format!("{OWN}#")), &[len], false);
        let (path, deletes) = (format!("{FOLLOWER}/{}", write.key), self.chance(20));
        let change = match deletes {
            true => request("DELETE", &path),
            false => request("PUT", &path).body(write.bytes.clone()),
        };
        let response = change.send(gateway).await?;
        let import = &mut *self.import.borrow_mut();
        if response.status.is_success() {
            if !import.is_due {
                return Ok(Err(anyhow::anyhow!("{path} changed before the cut-over")));
            }
            import
                .written
                .extend((!deletes).then_some((path, write.bytes)));
        }
        Ok(Ok(response.code().to_owned()))
    }
}

/// Returns the report of a job as soon as it ends, within about 10 seconds.
async fn poll(admin: Admin, job: &Value) -> Result<Value> {
    let end = Instant::now() + 10 * SECOND;
    loop {
        match has_ended(admin, job).await {
            Err(_) if Instant::now() < end => sleep(SECOND / 4).await,
            result => return result,
        }
    }
}

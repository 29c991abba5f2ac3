//! The last copy of a version: locks, tiers that expire their objects, and recalls.

use std::sync::Arc;
use std::time::Duration;

use enfilade_gateway::jobs::MoveAction::{Migrate, Premigrate, Recall};
use enfilade_gateway::jobs::{self, JobReport, JobSpec};
use enfilade_gateway::remotes::{self, Remote};
use enfilade_gateway::tiering::rules::{self, Allowance, Policy, Rule};
use enfilade_meta::api::record::Place;
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::root::{LedgerRange, LedgerRow, RootCommand};
use enfilade_meta::api::work::{JobId, Queue};
use enfilade_meta::env::Env;
use enfilade_meta::testing::{Turn, until};
use enfilade_placement::{EnclosureId, EnclosureState};
use enfilade_remote::Credentials;
use tokio::sync::Barrier;

use super::fixture::{COLD, DEEP, Fixture, Options};
use crate::encryption::fixture::{FRAME, noise};
use crate::support::client::{Call, Client, call};
use crate::support::cluster::Cluster;

const CLOUD: RemoteId = RemoteId(3);
const LEN: usize = 4 * FRAME;
const KEYS: [&str; 4] = ["compliance", "governance", "held", "plain"];

fn hold(key: &str, status: &str) -> Call {
    let put = call("PUT", &format!("/data/{key}")).query("legal-hold", "");
    put.body(format!("<LegalHold><Status>{status}</Status></LegalHold>"))
}

fn lifecycle(bucket: &str, filter: &str, action: &str) -> Call {
    call("PUT", bucket).query("lifecycle", "").body(format!(
        "<LifecycleConfiguration><Rule><Filter>{filter}</Filter><Status>Enabled</Status>\
         {action}</Rule></LifecycleConfiguration>"
    ))
}

/// A bucket with object lock, and the unlocked version `plain`.
async fn vault() -> Fixture {
    let fixture = Fixture::start().await;
    let versioning = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    let lock = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>\
                </ObjectLockConfiguration>";
    for (name, xml) in [("versioning", versioning), ("object-lock", lock)] {
        let put = call("PUT", "/data").query(name, "").body(xml);
        fixture.client.send(put).await.expect(200);
    }
    let put = fixture.client.put("/data/plain", noise(LEN, 1));
    put.await.expect(200);
    fixture
}

/// The same with all [`KEYS`].
async fn vault_with_locks() -> Fixture {
    let fixture = vault().await;
    for key in &KEYS[..3] {
        let put = call("PUT", &format!("/data/{key}")).body(noise(LEN, 1));
        let put = match *key {
            "held" => put.header("x-amz-object-lock-legal-hold", "ON"),
            mode => put
                .header("x-amz-object-lock-mode", &mode.to_uppercase())
                .header(
                    "x-amz-object-lock-retain-until-date",
                    "2099-01-01T00:00:00Z",
                ),
        };
        fixture.client.send(put).await.expect(200);
    }
    fixture
}

impl Fixture {
    async fn are_local(&self) -> Vec<bool> {
        let mut all = Vec::new();
        for key in KEYS {
            all.push(self.record(key).await.is_local());
        }
        all
    }

    async fn allow(&self, tier: RemoteId, locked: bool, expiry: bool) {
        let mut allowance = Allowance::default();
        (allowance.locked, allowance.expiry) = (locked, expiry);
        self.cluster.edit(vec![allowance.edit(tier)]).await;
    }

    /// Makes standing jobs run twice a second.
    async fn hurry(&self) {
        let edit = jobs::set_day(Duration::from_secs(1)).unwrap();
        self.cluster.edit(vec![edit]).await;
        self.cluster.run_jobs();
    }

    fn warnings(&self) -> String {
        rules::warnings(&self.cluster.gateway.view().documents()).concat()
    }

    async fn submit(&self, spec: JobSpec) -> JobId {
        let id = jobs::submit(&*self.cluster.metadata, &Env::real(), spec).await;
        self.cluster.run_jobs();
        id.unwrap()
    }

    /// Adds the bucket `cold` of another cluster as the tier `CLOUD`.
    async fn add_cloud(&self, peer: &Client) {
        let credentials = Credentials::Keys {
            access_key: peer.signer.access_key.clone(),
            secret_key: peer.signer.secret_key.clone(),
        };
        let server = format!("http://{}", peer.address);
        (self.add_tier((CLOUD, "CLOUD"), "s3://cold", &server, &credentials)).await;
    }
}

fn skips(job: &JobReport, count: u64, reason: &str) -> bool {
    let start = format!("{count} skipped: ");
    let explains = |note: &String| note.starts_with(&start) && note.contains(reason);
    job.skipped == count && job.notes.iter().any(explains)
}

#[tokio::test(start_paused = true)]
async fn locked_versions_migrate_only_to_a_tier_that_allows_it() {
    let fixture = vault_with_locks().await;
    fixture.run(Premigrate, COLD).await;
    for dry_run in [true, false] {
        let options = Options {
            dry_run,
            ..Options::default()
        };
        let job = fixture.run_with(Migrate, COLD, options).await;
        let reason = "tier allow COLD --locked";
        assert!(job.objects == 1 && skips(&job, 3, reason), "{job:#?}");
    }
    assert_eq!(fixture.are_local().await, [true, true, true, false]);
    fixture.allow(COLD, true, false).await;
    assert_eq!(fixture.run(Migrate, COLD).await.objects, 3);
    assert_eq!(fixture.are_local().await, [false; 4]);
    assert!(skips(&fixture.run(Migrate, DEEP).await, 3, "tier DEEP"));
    assert_eq!(fixture.record("held").await.residency().class, Some(COLD));
}

#[tokio::test(start_paused = true)]
async fn lifecycle_and_tiering_rules_leave_locked_versions_until_the_lock_ends() {
    for spec in [JobSpec::Lifecycle, JobSpec::Tiering] {
        let fixture = vault_with_locks().await;
        if spec == JobSpec::Lifecycle {
            let action = "<Transition><Days>1</Days><StorageClass>COLD</StorageClass></Transition>";
            let put = fixture.client.send(lifecycle("/data", "", action));
            put.await.expect(200);
        } else {
            let (mut policy, mut rule) = (Policy::default(), Rule::default());
            (rule.tier, rule.after_seconds) = (Some(COLD), Some(0));
            policy.set_rule("", rule).unwrap();
            (fixture.cluster.edit(vec![policy.edit(fixture.bucket())])).await;
        }
        fixture.hurry().await;
        let is_done = |job: &JobReport| (job.objects, job.skipped) == (1, 3);
        (fixture
            .cluster
            .job_until(spec.standing_id().unwrap(), is_done))
        .await;
        assert_eq!(fixture.are_local().await, [true, true, true, false]);
        fixture.client.send(hold("held", "OFF")).await.expect(200);
        let has_moved = async || fixture.are_local().await == [true, true, false, false];
        until("the released version migrates", has_moved).await;
    }
}

#[tokio::test(start_paused = true)]
async fn rules_skip_a_read_only_tier_and_catch_up_after_its_claim() {
    let fixture = Fixture::start().await;
    let set_owner = async |owner: String| {
        let tier = Remote::folder(COLD, "COLD", fixture.root(COLD), owner).await;
        let body = String::from_utf8(tier.encode()).unwrap();
        (fixture
            .cluster
            .put_document(remotes::DOCUMENT, "COLD", body))
        .await;
    };
    set_owner("another".to_owned()).await;
    let mut policy = Policy::default();
    for (prefix, tier) in [("cold", COLD), ("deep", DEEP)] {
        let mut rule = Rule::default();
        (rule.tier, rule.after_seconds) = (Some(tier), Some(0));
        policy.set_rule(prefix, rule).unwrap();
    }
    let mut rule = Rule::default();
    (rule.local, rule.copies) = (true, vec![COLD, DEEP]);
    policy.set_rule("both", rule).unwrap();
    (fixture.cluster.edit(vec![policy.edit(fixture.bucket())])).await;
    let action = "<Transition><Days>1</Days><StorageClass>COLD</StorageClass></Transition>";
    let aged = lifecycle("/data", "<Prefix>aged</Prefix>", action);
    fixture.client.send(aged).await.expect(200);
    for key in ["aged", "both", "cold", "deep"] {
        let path = format!("/data/{key}");
        fixture.client.put(&path, noise(LEN, 1)).await.expect(200);
    }

    fixture.hurry().await;
    assert_eq!(fixture.cluster.drain(Queue::Placement).await.failed, 0);
    for (spec, count) in [(JobSpec::Tiering, 2), (JobSpec::Lifecycle, 1)] {
        let explains = |job: &JobReport| job.failed == 0 && skips(job, count, "tier claim COLD");
        let id = spec.standing_id().unwrap();
        fixture.cluster.job_until(id, explains).await;
    }
    let has_copies = |tier: RemoteId, count: usize| fixture.manifests(tier).len() == count;
    until("the other tier is served", async || has_copies(DEEP, 2)).await;
    assert!(fixture.files(COLD, "").is_empty());
    set_owner(remotes::owner_of(&fixture.cluster.gateway.view().root())).await;
    until("the rules catch up", async || has_copies(COLD, 3)).await;
}

#[tokio::test(start_paused = true)]
async fn a_lock_that_arrives_just_before_the_drop_keeps_the_local_data() {
    let fixture = vault().await;
    fixture.run(Premigrate, COLD).await;
    let barrier = Arc::new(Barrier::new(2));
    (fixture.cluster.metadata).next([Turn::Held(Arc::clone(&barrier))]);
    let spec = fixture.spec(Migrate, COLD, Options::default());
    let id = fixture.submit(spec).await;
    barrier.wait().await;
    fixture.client.send(hold("plain", "ON")).await.expect(200);
    barrier.wait().await;
    let job = (fixture.cluster.job_until(id, |job| job.state.has_ended())).await;
    assert!(skips(&job, 1, "legal hold"), "{job:#?}");
    assert!(fixture.record("plain").await.is_local());
}

#[tokio::test(start_paused = true)]
async fn a_migrated_version_that_is_locked_later_is_a_warning_and_its_restore_does_not_expire() {
    let fixture = vault().await;
    fixture.run(Migrate, COLD).await;
    fixture.client.send(hold("plain", "ON")).await.expect(200);
    fixture.hurry().await;
    let warns = async || fixture.warnings().contains("(1, in data)");
    until("the lock is reported", warns).await;
    assert!(!fixture.record("plain").await.is_local());
    let request = "<RestoreRequest><Days>1</Days></RestoreRequest>";
    fixture.restore("plain", request).await.expect(202);
    let id = JobSpec::Tiering.standing_id().unwrap();
    (fixture
        .cluster
        .job_until(id, |job| skips(job, 1, "legal hold")))
    .await;
    assert!(fixture.record("plain").await.is_local());
    until("the warning ends", async || fixture.warnings().is_empty()).await;
    fixture.client.send(hold("plain", "OFF")).await.expect(200);
    let has_expired = async || !fixture.record("plain").await.is_local();
    until("the restore expires", has_expired).await;
}

#[tokio::test(start_paused = true)]
async fn an_expiry_that_is_announced_on_a_write_or_a_later_read_keeps_the_local_data() {
    for is_premigrated in [false, true] {
        let (fixture, cloud) = (vault().await, Cluster::start().await);
        let peer = cloud.bucket("cold").await;
        fixture.add_cloud(&peer).await;
        if is_premigrated {
            fixture.run(Premigrate, CLOUD).await;
        }
        // Only chunks are that large, so neither the marker nor a manifest shows the rule.
        let filter = "<ObjectSizeGreaterThan>100000</ObjectSizeGreaterThan>";
        let rule = lifecycle("/cold", filter, "<Expiration><Days>30</Days></Expiration>");
        peer.send(rule).await.expect(200);
        let job = fixture.run(Migrate, CLOUD).await;
        assert!(skips(&job, 1, "will expire"), "{job:#?}");
        assert!(fixture.record("plain").await.is_local());
        assert!(fixture.warnings().contains("expiry-date"));
        if is_premigrated {
            fixture.allow(CLOUD, false, true).await;
        } else {
            let delete = call("DELETE", "/cold").query("lifecycle", "");
            peer.send(delete).await.expect(204);
            fixture.hurry().await;
        }
        until("the warning ends", async || fixture.warnings().is_empty()).await;
        assert_eq!(fixture.run(Migrate, CLOUD).await.objects, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_remote_copy_is_released_only_once_the_local_data_has_every_fragment() {
    let set = |state| RootCommand::SetEnclosure {
        id: EnclosureId::new(2),
        state,
    };
    for (action, is_corrupt) in [(Migrate, false), (Premigrate, false), (Premigrate, true)] {
        let fixture = vault().await;
        let cluster = &fixture.cluster;
        fixture.run(action, COLD).await;
        let (mut fault, mut repair) = (set(EnclosureState::Down), set(EnclosureState::Up));
        if is_corrupt {
            let record = fixture.record("plain").await;
            let blob = &record.content.in_record().unwrap()[0];
            let Place::Striped { extents, .. } = &blob.place else {
                panic!("the blob is inline");
            };
            let rows = vec![LedgerRow {
                volume: extents[0].volume,
                member: 5,
                what: LedgerRange::stripes(blob.id, 0..=0),
            }];
            let drives = Vec::new();
            fault = RootCommand::ReportFaults(rows.clone());
            repair = RootCommand::CloseFaults { rows, drives };
        }
        cluster.apply(fault).await;
        let options = Options {
            drop_remote: true,
            ..Options::default()
        };
        let id = fixture.submit(fixture.spec(Recall, COLD, options)).await;
        let job = (cluster.job_until(id, |job| job.error.is_some() || job.state.has_ended())).await;
        assert!(job.error.is_some_and(|it| it.contains("all its")));
        assert_eq!(fixture.record("plain").await.residency().copies.len(), 1);
        cluster.apply(repair).await;
        let has_ended = |job: &JobReport| {
            fixture.tick();
            job.state.has_ended()
        };
        let job = cluster.job_until(id, has_ended).await;
        assert_eq!((job.objects, job.failed), (1, 0), "{job:#?}");
        assert!(fixture.record("plain").await.residency().copies.is_empty());
        assert!(fixture.client.get("/data/plain").await.body == noise(LEN, 1));
    }
}

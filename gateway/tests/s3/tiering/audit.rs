//! Audits and sweeps of a tier.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use enfilade_gateway::jobs::MoveAction::{Migrate, Premigrate};
use enfilade_gateway::jobs::{self, JobReport, JobSpec, JobState};
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::residency::CopyState;
use enfilade_meta::api::work::Queue;
use enfilade_meta::env::Env;
use enfilade_meta::testing::until;

use super::fixture::{COLD, Fixture, flip_byte};
use crate::encryption::fixture::noise;
use crate::support::client::call;
use crate::support::cluster::Cluster;

const LEN: usize = 200_000;

pub(super) async fn finished(cluster: &Cluster, spec: JobSpec) -> JobReport {
    let job = cluster.job(spec).await;
    assert_eq!(job.state, JobState::Done, "{job:#?}");
    job
}

/// Waits until the manifests on the tiers are up to date.
pub(super) async fn settle(cluster: &Cluster) {
    let is_settled = async || {
        let partitions = cluster.metadata.work().status().await.unwrap();
        let mut queues = partitions.iter().flat_map(|status| &status.queues);
        !queues.any(|status| matches!(status.queue, Queue::Manifests(_)))
    };
    until("the manifests are written", is_settled).await;
}

async fn audit(fixture: &Fixture, deep: bool, repair: bool) -> JobReport {
    let tier = COLD;
    finished(&fixture.cluster, JobSpec::Audit { tier, deep, repair }).await
}

pub(super) async fn sweep(cluster: &Cluster, repair: bool) -> JobReport {
    finished(cluster, JobSpec::Sweep { tier: COLD, repair }).await
}

/// An object of the copy of a key on COLD.
pub(super) async fn file(fixture: &Fixture, key: &str, suffix: &str) -> PathBuf {
    let record = fixture.record(key).await;
    let name = &record.residency().copies[0].name;
    fixture
        .root(COLD)
        .join(format!("objects/{}/{name}.{suffix}", &name[..2]))
}

pub(super) fn age(file: &Path) {
    File::open(file).unwrap().set_modified(UNIX_EPOCH).unwrap();
}

async fn with_objects(keys: &[&str]) -> Fixture {
    let fixture = Fixture::start().await;
    for key in keys {
        fixture
            .client
            .put(&format!("/data/{key}"), noise(LEN, 1))
            .await
            .expect(200);
    }
    fixture
}

#[tokio::test(start_paused = true)]
async fn an_audit_finds_and_repairs_every_kind_of_damage() {
    let keys = [
        "intact",
        "flipped",
        "missing",
        "truncated",
        "tombstoned",
        "bare",
        "stale",
    ];
    let fixture = with_objects(&keys).await;
    fixture.run(Premigrate, COLD).await;
    let clean = audit(&fixture, true, false).await;
    assert_eq!((clean.objects, clean.failed), (7, 0), "{clean:#?}");

    let stale = file(&fixture, "stale", "json").await;
    let earlier = fs::read(&stale).unwrap();
    let tags = "<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>";
    let tagging = call("PUT", "/data/stale").query("tagging", "").body(tags);
    fixture.client.send(tagging).await.expect(200);
    settle(&fixture.cluster).await;
    fs::write(&stale, earlier).unwrap();
    flip_byte(&file(&fixture, "flipped", "0").await, LEN / 2);
    fs::remove_file(file(&fixture, "missing", "0").await).unwrap();
    fs::write(file(&fixture, "truncated", "0").await, b"short").unwrap();
    fs::write(file(&fixture, "tombstoned", "deleted").await, b"").unwrap();
    fs::remove_file(file(&fixture, "bare", "json").await).unwrap();

    assert_eq!(audit(&fixture, false, false).await.failed, 5);
    let deep = audit(&fixture, true, false).await;
    assert!(
        deep.notes
            .iter()
            .any(|note| note.starts_with("data/flipped:")),
        "{deep:#?}"
    );
    let repaired = audit(&fixture, true, true).await;
    assert_eq!(repaired.failed, 0, "{repaired:#?}");
    let after = audit(&fixture, true, false).await;
    assert_eq!(
        (after.objects, after.failed, after.skipped),
        (7, 0, 0),
        "{after:#?}"
    );
    fixture.run(Migrate, COLD).await;
    for key in keys {
        assert!(fixture.client.get(&format!("/data/{key}")).await.body == noise(LEN, 1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_damaged_last_copy_is_kept_until_its_bytes_return() {
    let fixture = with_objects(&["only"]).await;
    fixture.run(Migrate, COLD).await;
    let state = async || fixture.record("only").await.residency().copies[0].state;
    let chunk = file(&fixture, "only", "0").await;
    flip_byte(&chunk, 5);
    let report = audit(&fixture, true, true).await;
    assert!(
        report.failed == 1 && report.notes[0].contains("no intact copy"),
        "{report:#?}"
    );
    assert_eq!(state().await, CopyState::Damaged);
    assert_eq!(audit(&fixture, false, false).await.failed, 1);
    flip_byte(&chunk, 5);
    assert_eq!(audit(&fixture, true, false).await.failed, 0);
    assert_eq!(state().await, CopyState::Verified);
}

#[tokio::test(start_paused = true)]
async fn an_audit_waits_for_a_tier_that_is_down_and_marks_nothing() {
    let fixture = with_objects(&["key"]).await;
    fixture.run(Migrate, COLD).await;
    let (cluster, before) = (&fixture.cluster, fixture.record("key").await);
    let (tier, deep, repair) = (COLD, true, true);
    let mut id = None;
    let submit = async || {
        let spec = JobSpec::Audit { tier, deep, repair };
        let job = jobs::submit(&*cluster.metadata, &Env::real(), spec)
            .await
            .unwrap();
        cluster
            .job_until(*id.insert(job), |job| job.error.is_some())
            .await;
    };
    fixture.unmounted(COLD, submit).await;
    let has_ended = |job: &JobReport| {
        fixture.tick();
        job.state.has_ended()
    };
    let job = cluster.job_until(id.unwrap(), has_ended).await;
    assert_eq!((job.state, job.objects, job.failed), (JobState::Done, 1, 0));
    assert_eq!(fixture.record("key").await, before);
}

#[tokio::test(start_paused = true)]
async fn a_lost_bucket_description_is_written_again() {
    let fixture = with_objects(&["key"]).await;
    fixture.run(Migrate, COLD).await;
    let folder = fixture.root(COLD).join("buckets");
    let description = fs::read_dir(folder)
        .unwrap()
        .next()
        .unwrap()
        .unwrap()
        .path();
    let before = fs::read(&description).unwrap();
    fs::write(&description, b"{}").unwrap();
    assert_eq!(audit(&fixture, false, true).await.failed, 0);
    assert_eq!(fs::read(&description).unwrap(), before);
}

#[tokio::test(start_paused = true)]
async fn a_sweep_deletes_only_old_unreferenced_objects() {
    let fixture = with_objects(&["live", "bare", "stray", "late", "young"]).await;
    fixture.run(Migrate, COLD).await;
    let mut saved = Vec::new();
    for (key, suffix) in [
        ("stray", "0"),
        ("stray", "json"),
        ("late", "0"),
        ("young", "0"),
    ] {
        let path = file(&fixture, key, suffix).await;
        saved.push((fs::read(&path).unwrap(), path));
    }
    for key in ["stray", "late", "young"] {
        fixture
            .client
            .delete(&format!("/data/{key}"))
            .await
            .expect(204);
    }
    fixture.collect_garbage(COLD, 4).await;
    for (bytes, path) in &saved {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
    fs::remove_file(file(&fixture, "bare", "json").await).unwrap();
    let (late, young) = (&saved[2].1, &saved[3].1);
    let foreign = late.with_file_name("notes.txt");
    fs::write(&foreign, b"not ours").unwrap();
    let files = fixture.files(COLD, "");
    files
        .iter()
        .filter(|file| *file != young)
        .for_each(|file| age(file));

    let report = sweep(&fixture.cluster, false).await;
    assert_eq!(
        (report.scanned, report.objects, report.failed),
        (5, 1, 1),
        "{report:#?}"
    );
    assert_eq!(fixture.files(COLD, "").len(), files.len());
    assert_eq!(sweep(&fixture.cluster, true).await.failed, 0);
    assert!(!late.exists() && saved[0].1.exists());
    age(&saved[0].1.with_extension("deleted"));
    sweep(&fixture.cluster, true).await;
    assert!(!saved[0].1.exists() && young.exists() && foreign.exists());
    for key in ["live", "bare"] {
        assert!(fixture.client.get(&format!("/data/{key}")).await.body == noise(LEN, 1));
    }
}

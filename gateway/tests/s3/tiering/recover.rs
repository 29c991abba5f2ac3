//! Recovery of a new cluster from the tiers of a lost one.

mod claims;
mod images;
mod repeated;

use std::fs;
use std::time::Duration;

use enfilade_gateway::jobs::MoveAction::{Migrate, Premigrate};
use enfilade_gateway::jobs::{self, JobReport, JobSpec};
use enfilade_gateway::remotes::{self, Remote};
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::class::Compression;
use enfilade_meta::api::command::{KeyOp, WriteRequest};
use enfilade_meta::api::extension::Amendment;
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::root::RootCommand;
use enfilade_meta::api::work::Queue;
use enfilade_placement::RequestId;

use super::audit::{age, file, finished, settle, sweep};
use super::fixture::{COLD, DEEP, Fixture, Options, flip_byte};
use super::write_all_kinds;
use crate::support::client::{Client, call};
use crate::support::cluster::Cluster;

/// Stops the fixture's jobs, and starts an empty cluster that has its tiers and its keyring.
async fn successor(fixture: &Fixture, claims: bool) -> Cluster {
    settle(&fixture.cluster).await;
    fixture.cluster.kill_jobs();
    standby(fixture, claims).await
}

/// As [`successor`], while the fixture keeps running.
async fn standby(fixture: &Fixture, claims: bool) -> Cluster {
    settle(&fixture.cluster).await;
    let cluster = fixture.cluster.successor().await;
    let owner = if claims { &cluster } else { &fixture.cluster };
    add_tiers(fixture, &cluster, owner).await;
    cluster
}

/// Gives `cluster` the fixture's tiers, and makes `owner` their owner.
async fn add_tiers(fixture: &Fixture, cluster: &Cluster, owner: &Cluster) {
    let owner = remotes::owner_of(&owner.gateway.view().root());
    for (id, name) in [(COLD, "COLD"), (DEEP, "DEEP")] {
        let tier = Remote::folder(id, name, fixture.root(id), owner.clone()).await;
        let body = String::from_utf8(tier.encode()).unwrap();
        cluster.put_document(remotes::DOCUMENT, name, body).await;
    }
}

async fn recover(cluster: &Cluster, tier: RemoteId) -> JobReport {
    let dry_run = false;
    finished(cluster, JobSpec::Recover { tier, dry_run }).await
}

async fn identities(client: &Client) -> [Vec<String>; 6] {
    let listing = client
        .send(call("GET", "/data").query("versions", ""))
        .await;
    [
        "Key",
        "VersionId",
        "IsLatest",
        "ETag",
        "LastModified",
        "Size",
    ]
    .map(|it| listing.elements(it))
}

async fn enable_versioning(client: &Client) {
    let body = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    let request = call("PUT", "/data").query("versioning", "").body(body);
    client.send(request).await.expect(200);
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_version_is_recovered_with_its_identity() {
    let fixture = Fixture::start().await;
    let (old, objects) = (&fixture.client, write_all_kinds(&fixture).await);
    old.put("/data/versions", "null").await;
    old.put("/data/deleted", "gone").await;
    fixture.run(Migrate, COLD).await;
    old.delete("/data/deleted").await.expect(204);
    enable_versioning(old).await;
    old.put("/data/versions", "first").await;
    old.put("/data/versions", "second").await;
    fixture.run(Premigrate, COLD).await;
    let before = identities(old).await;

    let cluster = successor(&fixture, false).await;
    let (client, files) = (cluster.client(), fixture.files(COLD, ""));
    let (tier, dry_run, count) = (COLD, true, objects.len() as u64 + 3);
    assert_eq!(
        finished(&cluster, JobSpec::Recover { tier, dry_run })
            .await
            .objects,
        count
    );
    client.head("/data").await.expect(404);
    let report = recover(&cluster, COLD).await;
    assert_eq!((report.objects, report.failed), (count, 0));
    assert_eq!(report.notes, ["1 skipped: the copy was deleted"]);
    assert_eq!(identities(&client).await, before);
    for (path, mode, body) in &objects {
        assert!(mode.get(&client, path).await.body == body, "{path}");
    }
    assert_eq!(fixture.files(COLD, "").len(), files.len());
    let (deep, repair) = (true, false);
    let audit = finished(&cluster, JobSpec::Audit { tier, deep, repair }).await;
    assert_eq!((audit.objects, audit.failed), (count, 0), "{audit:#?}");
    assert_eq!(sweep(&cluster, false).await.failed, 0);
    client.put("/data/versions", "third").await.expect(200);
    assert_eq!(client.get("/data/versions").await.text(), "third");
}

#[tokio::test(start_paused = true)]
async fn a_version_whose_successor_is_lost_neither_becomes_current_nor_expires() {
    let fixture = Fixture::start().await;
    enable_versioning(&fixture.client).await;
    let put = fixture.client.put("/data/key", "old").await;
    fixture.run(Migrate, COLD).await;
    fixture.client.delete("/data/key").await.expect(204);
    let cluster = successor(&fixture, false).await;
    recover(&cluster, COLD).await;
    cluster.client().get("/data/key").await.expect(404);

    let rules = "<LifecycleConfiguration><Rule><Filter></Filter><Status>Enabled</Status>\
                 <NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays>\
                 </NoncurrentVersionExpiration></Rule></LifecycleConfiguration>";
    let rules = call("PUT", "/data").query("lifecycle", "").body(rules);
    cluster.client().send(rules).await.expect(200);
    let edits = vec![jobs::set_day(Duration::from_secs(1)).unwrap()];
    let expected = None;
    (cluster.apply(RootCommand::EditDocuments { edits, expected })).await;
    let lifecycle = JobSpec::Lifecycle.standing_id().unwrap();
    let has_decided = |job: &JobReport| job.skipped + job.objects > 0;
    assert_eq!(cluster.job_until(lifecycle, has_decided).await.objects, 0);
    let version = call("GET", "/data/key").query("versionId", put.header("x-amz-version-id"));
    assert_eq!(cluster.client().send(version).await.text(), "old");
}

#[tokio::test(start_paused = true)]
async fn a_later_recovery_adds_copies_and_undoes_no_change_of_the_owner() {
    let fixture = Fixture::start().await;
    for key in ["both", "deleted", "overwritten"] {
        fixture.client.put(&format!("/data/{key}"), key).await;
    }
    fixture.run(Migrate, COLD).await;
    fixture.client.put("/data/both-not", "deep").await;
    let options = Options {
        prefix: "both",
        ..Options::default()
    };
    fixture.run_with(Premigrate, DEEP, options).await;
    let cluster = successor(&fixture, true).await;
    let client = cluster.client();
    recover(&cluster, COLD).await;
    client.delete("/data/deleted").await.expect(204);
    client.put("/data/overwritten", "new").await.expect(200);
    assert_eq!(recover(&cluster, COLD).await.objects, 0);
    assert_eq!(recover(&cluster, DEEP).await.objects, 2);
    client.get("/data/deleted").await.expect(404);
    assert_eq!(client.get("/data/overwritten").await.text(), "new");
    assert_eq!(client.get("/data/both-not").await.text(), "deep");
    let read = async || assert_eq!(client.get("/data/both").await.text(), "both");
    fixture.unmounted(COLD, read).await;
}

#[tokio::test(start_paused = true)]
async fn damage_is_reported_and_the_rest_is_recovered() {
    let fixture = Fixture::start().await;
    for key in ["intact", "corrupt", "hollow", "bare"] {
        fixture.client.put(&format!("/data/{key}"), key).await;
    }
    fixture.run(Migrate, COLD).await;
    let cluster = successor(&fixture, false).await;
    flip_byte(&file(&fixture, "corrupt", "json").await, 100);
    fs::remove_file(file(&fixture, "hollow", "0").await).unwrap();
    fs::remove_file(file(&fixture, "bare", "json").await).unwrap();
    fs::remove_dir_all(fixture.root(COLD).join("buckets")).unwrap();
    let report = recover(&cluster, COLD).await;
    assert_eq!(
        (report.objects, report.failed, report.skipped),
        (1, 2, 1),
        "{report:#?}"
    );
    let client = cluster.client();
    let bucket = client.get("/").await.element("Name").unwrap();
    assert!(bucket.starts_with("recovered-"), "{bucket}");
    assert_eq!(
        client.get(&format!("/{bucket}/intact")).await.text(),
        "intact"
    );
    client.get(&format!("/{bucket}/hollow")).await.expect(503);
}

#[tokio::test(start_paused = true)]
async fn unrecovered_copies_survive_a_name_conflict_and_a_sweep() {
    let fixture = Fixture::start().await;
    fixture.client.put("/data/key", "only copy").await;
    fixture.run(Migrate, COLD).await;
    let cluster = successor(&fixture, true).await;
    let client = cluster.bucket("data").await;
    fixture.files(COLD, "").iter().for_each(|file| age(file));
    let conflict = recover(&cluster, COLD).await;
    assert!(
        conflict.failed == 1 && conflict.notes[0].contains("another bucket"),
        "{conflict:#?}"
    );
    let report = sweep(&cluster, true).await;
    assert!(
        report.failed == 1 && report.notes[0].contains("tier recover"),
        "{report:#?}"
    );

    let manifest = file(&fixture, "key", "json").await;
    let aside = manifest.with_extension("aside");
    fs::rename(&manifest, &aside).unwrap();
    assert_eq!(sweep(&cluster, true).await.skipped, 1);
    fs::rename(&aside, &manifest).unwrap();

    client.delete("/data").await.expect(204);
    assert_eq!(recover(&cluster, COLD).await.objects, 1);
    fs::remove_file(file(&fixture, "key", "json").await).unwrap();
    fs::remove_dir_all(fixture.root(COLD).join("buckets")).unwrap();
    assert_eq!(sweep(&cluster, true).await.objects, 0);
    assert_eq!(client.get("/data/key").await.text(), "only copy");
}

/// Restored metadata may hold an intent whose upload was confirmed after the backup.
#[tokio::test(start_paused = true)]
async fn an_inherited_intent_never_costs_its_copy() {
    let fixture = Fixture::start().await;
    fixture.client.put("/data/key", "bytes").await;
    fixture.run(Premigrate, COLD).await;
    let record = fixture.record("key").await;
    fixture.run(Premigrate, DEEP).await;
    let cluster = successor(&fixture, true).await;
    recover(&cluster, DEEP).await;
    cluster.kill_jobs();
    let (remote, name) = (COLD, || record.residency().copies[0].name.clone());
    let begin = || Amendment::BeginCopy {
        remote,
        name: name(),
    };
    let abandon = Amendment::DropCopy {
        remote,
        name: name(),
        keep: Vec::new(),
    };
    let bucket = cluster.gateway.view().root().buckets["data"].clone();
    for (revision, change) in (0..).zip([begin(), abandon, begin()]) {
        let request = WriteRequest {
            request: RequestId::new(revision.into()),
            bucket: bucket.id,
            revision: bucket.revision,
            key: "key".to_owned(),
            op: KeyOp::Amend {
                stamp: record.stamp,
                revision,
                at_ms: 0,
                change,
            },
        };
        cluster.metadata.write(request).await.unwrap().unwrap();
    }
    cluster.run_jobs();
    settle(&cluster).await;
    assert_eq!(recover(&cluster, COLD).await.objects, 1);
    let read = async || assert_eq!(cluster.client().get("/data/key").await.text(), "bytes");
    fixture.unmounted(DEEP, read).await;
}

#[tokio::test(start_paused = true)]
async fn a_cluster_without_the_class_of_a_recovered_version_recalls_it_to_that_of_the_bucket() {
    let (fixture, class) = (Fixture::start().await, "x-amz-storage-class");
    fixture
        .cluster
        .add_class("SLOW", "4+1", Compression::Zstd)
        .await;
    let put = call("PUT", "/data/key").header(class, "SLOW");
    fixture
        .client
        .send(put.body(vec![7; 1 << 20]))
        .await
        .expect(200);
    fixture.run(Migrate, COLD).await;
    let cluster = successor(&fixture, true).await;
    assert_eq!(recover(&cluster, COLD).await.objects, 1);
    let client = cluster.client();
    assert_eq!(client.head("/data/key").await.header(class), "COLD");
    client
        .send(call("POST", "/data/key").query("restore", ""))
        .await
        .expect(202);
    assert_eq!(cluster.drain(Queue::Recalls).await.failed, 0);
    let read = client.get("/data/key").await;
    assert!(read.header(class).is_empty() && read.body == vec![7; 1 << 20]);
}

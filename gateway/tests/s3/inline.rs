//! The job that moves inline objects into volumes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use enfilade_gateway::inline::{self, MOVED_MIN};
use enfilade_gateway::jobs::{self, JobReport, JobSpec, JobState};
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::command::KeyOp;
use enfilade_meta::api::document::DocumentEdit;
use enfilade_meta::api::extension::{Amendment, NewContent};
use enfilade_meta::api::heartbeat::{DriveHeartbeat, Heartbeat};
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::record::{Blob, Layout, Place};
use enfilade_meta::api::root::RootCommand;
use enfilade_meta::env::Env;
use enfilade_meta::testing::Turn;
use enfilade_placement::{BlobId, RequestId};
use tokio::sync::Barrier;

use crate::encryption::fixture::{MODES, Mode, PART, Upload, noise};
use crate::support::client::{Client, call};
use crate::support::cluster::Cluster;

const ALL: JobSpec = JobSpec::MoveInline {
    bucket: None,
    days: 0,
    dry_run: false,
};

fn at(cluster: &Cluster, key: &str) -> ObjectKey {
    ObjectKey::new(cluster.gateway.view().root().buckets["data"].id, key)
}

async fn blobs(cluster: &Cluster, key: &str) -> Vec<Blob> {
    let record = cluster.metadata.record(&at(cluster, key), None).await;
    let content = record.unwrap().unwrap().content;
    content.in_record().unwrap().to_vec()
}

async fn is_inline(cluster: &Cluster, key: &str) -> bool {
    blobs(cluster, key).await.last().unwrap().place == Place::Inline
}

async fn edit(cluster: &Cluster, edit: Option<DocumentEdit>) {
    let (edits, expected) = (vec![edit.unwrap()], None);
    (cluster.apply(RootCommand::EditDocuments { edits, expected })).await;
}

async fn standing_until(cluster: &Cluster, test: impl Fn(&JobReport) -> bool) -> JobReport {
    cluster.run_jobs();
    let id = JobSpec::Inline.standing_id().unwrap();
    cluster.job_until(id, test).await
}

/// The ids of the standing jobs that are listed.
async fn listed(cluster: &Cluster) -> Vec<String> {
    let (root, documents) = (
        cluster.gateway.view().root(),
        cluster.gateway.view().documents(),
    );
    let all = jobs::reports(&*cluster.metadata, &root, &documents).await;
    let standing = all.unwrap().into_iter().filter(|job| job.standing);
    standing.map(|job| job.id).collect()
}

/// A cluster with the inline object `/data/key`.
async fn with_object() -> (Cluster, Client) {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("data").await;
    client.put("/data/key", noise(3000, 1)).await.expect(200);
    (cluster, client)
}

#[tokio::test(start_paused = true)]
async fn moved_versions_keep_their_bytes_their_identity_and_their_lock() {
    let cluster = Cluster::start().await;
    let client = cluster.client();
    let create = call("PUT", "/data").header("x-amz-bucket-object-lock-enabled", "true");
    client.send(create).await.expect(200);
    let mut versions = Vec::new();
    for (seed, len) in (1..).zip([MOVED_MIN as usize, 5000, 16 << 10]) {
        let body = noise(len, seed);
        let put = client.put("/data/key", body.clone()).await.expect(200);
        let id = put.header("x-amz-version-id");
        let on = |method| call(method, "/data/key").query("versionId", id);
        let hold = on("PUT").query("legal-hold", "");
        let hold = hold.body("<LegalHold><Status>ON</Status></LegalHold>");
        client.send(hold).await.expect(200);
        let before = client.send(on("GET")).await.expect(200);
        versions.push((id.to_owned(), body, before));
    }
    client.delete("/data/key").await.expect(204);
    for (key, len) in [
        ("empty", 0),
        ("tiny", MOVED_MIN as usize - 1),
        ("large", 99_000),
    ] {
        let put = client.put(&format!("/data/{key}"), noise(len, 9)).await;
        put.expect(200);
    }

    let job = cluster.job(ALL).await;
    let expected = (JobState::Done, 3, MOVED_MIN + 5000 + (16 << 10), 0);
    assert_eq!((job.state, job.objects, job.bytes, job.failed), expected);
    assert!(is_inline(&cluster, "empty").await && is_inline(&cluster, "tiny").await);
    assert_eq!(cluster.job(ALL).await.objects, 0);
    for (id, body, before) in versions {
        let on = |method| call(method, "/data/key").query("versionId", &id);
        let after = client.send(on("GET")).await.expect(200);
        assert_eq!(after.body, body);
        for name in ["etag", "last-modified", "x-amz-version-id"] {
            assert_eq!(after.header(name), before.header(name));
        }
        let range = client.send(on("GET").header("range", "bytes=7-200")).await;
        assert_eq!(range.expect(206).body, body.slice(7..=200));
        client.send(on("DELETE")).await.expect(403);
    }
}

#[tokio::test(start_paused = true)]
async fn encrypted_objects_and_inline_last_parts_move_and_other_parts_stay() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("data").await;
    let (first, last) = (noise(PART, 1), noise(2000, 2));
    let mut before = Vec::new();
    for (index, mode) in MODES.into_iter().enumerate() {
        mode.put(&client, &format!("/data/one{index}"), &last).await;
        let create = call("POST", &format!("/data/two{index}"));
        let mut upload = Upload::create(&client, mode, create).await;
        upload.add(1, |part| part.body(first.clone())).await;
        upload.add(2, |part| part.body(last.clone())).await;
        upload.complete().await;
        before.push(blobs(&cluster, &format!("two{index}")).await);
    }
    assert_eq!(cluster.job(ALL).await.objects, 8);
    let whole = Bytes::from([first, last.clone()].concat());
    for (index, mode) in MODES.into_iter().enumerate() {
        assert_eq!(
            mode.get(&client, &format!("/data/one{index}")).await.body,
            last
        );
        let path = format!("/data/two{index}");
        assert!(mode.get(&client, &path).await.body == whole);
        let part = mode.access(call("GET", &path).query("partNumber", "2"));
        assert_eq!(client.send(part).await.body, last);
        let after = blobs(&cluster, &format!("two{index}")).await;
        assert_eq!(after[0], before[index][0]);
        let Place::Striped { layout, .. } = after[1].place else {
            panic!("the last part is still inline");
        };
        assert_eq!(layout, Layout::Full);
    }
}

#[tokio::test(start_paused = true)]
async fn the_last_part_of_an_object_with_content_rows_moves() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("data").await;
    let mut upload = Upload::create(&client, Mode::Plain, call("POST", "/data/key")).await;
    upload.add(1, |part| part.body(noise(PART, 1))).await;
    // Replace the first part, which is never read, by one with too many extents for a record.
    let mut put = cluster.metadata.writes().pop().unwrap();
    put.request = RequestId::new(1);
    if let KeyOp::PutPart { part, .. } = &mut put.op
        && let Place::Striped { extents, .. } = &mut part.blob.place
    {
        part.blob.id = BlobId::new(1);
        *extents = vec![extents[0]; 70];
    }
    cluster.metadata.write(put).await.unwrap().unwrap();
    upload.add(2, |part| part.body(noise(2000, 2))).await;
    upload.complete().await;
    let record = cluster.metadata.record(&at(&cluster, "key"), None).await;
    assert_eq!(record.unwrap().unwrap().content.in_record(), None);

    assert_eq!(cluster.job(ALL).await.bytes, 2000);
    assert_eq!(cluster.job(ALL).await.bytes, 0);
    let tail = call("GET", "/data/key").header("range", "bytes=-2000");
    assert_eq!(client.send(tail).await.body, noise(2000, 2));
}

/// Runs the job, and `race` between the write of the new blob and its commit. Returns the report,
/// and whether that blob is referenced afterwards.
async fn racing(cluster: &Cluster, race: impl Future<Output = ()>) -> (JobReport, bool) {
    let barrier = Arc::new(Barrier::new(2));
    cluster.metadata.next([Turn::Held(Arc::clone(&barrier))]);
    let client = async {
        barrier.wait().await;
        let held = cluster.metadata.writes().pop();
        race.await;
        barrier.wait().await;
        held.unwrap()
    };
    let (job, held) = tokio::join!(cluster.job(ALL), client);
    let KeyOp::Amend {
        change:
            Amendment::Relocate {
                content: NewContent::Blob { blob, .. },
                ..
            },
        ..
    } = held.op.base()
    else {
        panic!("not a relocation: {held:?}");
    };
    let referenced = cluster.metadata.blob(&at(cluster, "key"), blob.id).await;
    assert_eq!((job.state, job.failed), (JobState::Done, 0));
    (job, referenced.unwrap().is_some())
}

#[tokio::test(start_paused = true)]
async fn an_overwrite_or_a_delete_wins_and_the_new_blob_is_an_orphan() {
    let (cluster, client) = with_object().await;
    let overwrite = async { drop(client.put("/data/key", noise(3000, 2)).await.expect(200)) };
    let (job, referenced) = racing(&cluster, overwrite).await;
    assert_eq!((job.objects, job.skipped, referenced), (0, 1, false));
    assert_eq!(client.get("/data/key").await.body, noise(3000, 2));

    let delete = async { drop(client.delete("/data/key").await.expect(204)) };
    let (job, referenced) = racing(&cluster, delete).await;
    assert_eq!((job.objects, job.skipped, referenced), (0, 1, false));
    client.get("/data/key").await.refused(404, "NoSuchKey");
}

#[tokio::test(start_paused = true)]
async fn tags_that_are_set_during_a_move_stay() {
    let (cluster, client) = with_object().await;
    let tagging = |method| call(method, "/data/key").query("tagging", "");
    let xml = "<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>";
    let tag = async { drop(client.send(tagging("PUT").body(xml)).await.expect(200)) };
    let (job, referenced) = racing(&cluster, tag).await;
    assert_eq!((job.objects, referenced), (1, true));
    assert_eq!(client.send(tagging("GET")).await.elements("Value"), ["b"]);
    assert_eq!(client.get("/data/key").await.body, noise(3000, 1));
}

#[tokio::test(start_paused = true)]
async fn a_move_whose_outcome_is_lost_is_not_repeated() {
    let (cluster, client) = with_object().await;
    cluster.metadata.forget_calls();
    cluster.metadata.next([Turn::Lost]);
    assert_eq!(cluster.job(ALL).await.state, JobState::Done);
    assert_eq!(cluster.metadata.writes().len(), 1);
    assert!(!is_inline(&cluster, "key").await);
    assert_eq!(client.get("/data/key").await.body, noise(3000, 1));
}

#[tokio::test(start_paused = true)]
async fn a_submitted_job_respects_its_bucket_its_age_and_a_dry_run() {
    let (cluster, client) = with_object().await;
    cluster.bucket("other").await;
    for key in 0..300 {
        let put = client.put(&format!("/other/{key}"), noise(400, key)).await;
        put.expect(200);
    }
    let other = Some(cluster.gateway.view().root().buckets["other"].id);
    for (bucket, days, dry_run, objects) in [
        (None, 1, false, 0),
        (None, 0, true, 301),
        (other, 0, false, 300),
    ] {
        let job = cluster
            .job(JobSpec::MoveInline {
                bucket,
                days,
                dry_run,
            })
            .await;
        assert_eq!((job.state, job.objects), (JobState::Done, objects));
    }
    assert!(is_inline(&cluster, "key").await);
    for key in 0..300 {
        assert_eq!(
            client.get(&format!("/other/{key}")).await.body,
            noise(400, key)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_schedule_moves_objects_when_they_become_cold() {
    let (cluster, _client) = with_object().await;
    assert!(listed(&cluster).await.is_empty());
    assert!(inline::set_cold_days(Some(inline::COLD_DAYS_MAX + 1)).is_none());
    edit(&cluster, inline::set_cold_days(Some(2))).await;
    edit(&cluster, jobs::set_day(Duration::from_secs(1))).await;
    standing_until(&cluster, |job| job.objects == 1).await;
    assert!(!is_inline(&cluster, "key").await);
    assert_eq!(listed(&cluster).await, ["inline"]);
}

#[tokio::test(start_paused = true)]
async fn a_tight_metadata_device_moves_young_objects_unless_the_schedule_is_off() {
    let (cluster, _client) = with_object().await;
    edit(&cluster, inline::set_cold_days(None)).await;
    cluster.apply(RootCommand::NoteRoom { tight: true }).await;
    let (bucket, days, dry_run) = (None, 0, true);
    let count = cluster
        .job(JobSpec::MoveInline {
            bucket,
            days,
            dry_run,
        })
        .await;
    assert_eq!((count.objects, is_inline(&cluster, "key").await), (1, true));
    cluster.apply(RootCommand::NoteRoom { tight: false }).await;
    edit(&cluster, inline::set_cold_days(Some(30))).await;
    cluster.apply(RootCommand::NoteRoom { tight: true }).await;
    standing_until(&cluster, |job| job.objects == 1).await;
    assert!(!is_inline(&cluster, "key").await);
}

#[tokio::test(start_paused = true)]
async fn objects_wait_for_a_volume_without_vacant_members() {
    let (cluster, client) = with_object().await;
    let root = cluster.gateway.view().root();
    for volume in root.volumes.values() {
        let (volume, epoch) = (volume.id, volume.epoch);
        (cluster.apply(RootCommand::SuspendVolume { volume, epoch })).await;
    }
    let complete = root.volumes.values().next().unwrap();
    let open = |members| RootCommand::OpenVolume {
        profile: complete.profile,
        members,
        violation: false,
    };
    let mut members = complete.members.clone();
    members[5] = None;
    cluster.apply(open(members)).await;
    let id = jobs::submit(&*cluster.metadata, &Env::real(), ALL)
        .await
        .unwrap();
    cluster.run_jobs();
    let job = cluster.job_until(id, |job| job.error.is_some()).await;
    assert!(job.error.unwrap().contains("all its members"));
    assert!(is_inline(&cluster, "key").await);

    cluster.apply(open(complete.members.clone())).await;
    let job = cluster.job_until(id, |job| job.state.has_ended()).await;
    assert_eq!((job.state, job.objects), (JobState::Done, 1));
    for enclosure in [1, 2] {
        cluster.nodes.at(enclosure).stop();
    }
    assert_eq!(client.get("/data/key").await.body, noise(3000, 1));
}

#[tokio::test(start_paused = true)]
async fn the_schedule_defers_without_an_error_while_a_drive_is_nearly_full() {
    let (cluster, _client) = with_object().await;
    let root = cluster.gateway.view().root();
    let drive = root.topology.drives.values().next().unwrap();
    let beat = |percent: u64| Heartbeat {
        cluster: root.cluster,
        incarnation: root.incarnation,
        enclosure: drive.enclosure,
        drives: vec![DriveHeartbeat::new(drive.id, drive.state, 100, percent)],
        shards: Vec::new(),
        leaves: false,
    };
    cluster.metadata.heartbeat(beat(91)).await.unwrap();
    edit(&cluster, inline::set_cold_days(Some(0))).await;
    let job = standing_until(&cluster, |job| job.skipped == 1).await;
    assert_eq!((job.objects, job.failed, job.error), (0, 0, None));
    assert!(job.notes[0].contains("90 % full"));

    cluster.metadata.heartbeat(beat(50)).await.unwrap();
    edit(&cluster, jobs::set_day(Duration::from_secs(1))).await;
    standing_until(&cluster, |job| job.objects == 1).await;
}

//! The conversion of a bucket to another storage class.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use enfilade_gateway::jobs::{self, JobReport, JobSpec, JobState};
use enfilade_gateway::reencode::kind_of;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::class::{BucketStorage, Class, Compression, STANDARD};
use enfilade_meta::api::command::KeyOp;
use enfilade_meta::api::extension::Amendment;
use enfilade_meta::api::heartbeat::{DriveHeartbeat, Heartbeat};
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::record::{Content, Layout, ObjectRecord, Place};
use enfilade_meta::api::root::RootCommand;
use enfilade_meta::api::work::JobId;
use enfilade_meta::env::Env;
use enfilade_meta::testing::{Turn, eventually};
use enfilade_placement::{DriveId, Generation, PoolId};
use tokio::sync::Barrier;

use crate::encryption::fixture::{MODES, Mode, PART, Upload, noise};
use crate::support::client::{Client, call};
use crate::support::cluster::Cluster;

const WIDE: &str = "WIDE";

/// The profile of [`WIDE`].
const PROFILE: &str = "3+3";

/// A cluster with a short view lease, because a conversion first waits for one.
async fn start_cluster() -> Cluster {
    Cluster::with(|settings| {
        settings.view.poll = Duration::from_millis(100);
        settings.view.lease = Duration::from_secs(1);
    })
    .await
}

/// A cluster with the class [`WIDE`] and the bucket `data`.
async fn start() -> (Cluster, Client) {
    let cluster = start_cluster().await;
    cluster.add_class(WIDE, PROFILE, Compression::Off).await;
    let client = cluster.bucket("data").await;
    (cluster, client)
}

/// Gives the bucket a class, and starts its conversion.
async fn begin(cluster: &Cluster, class: &str, all: bool) -> JobId {
    let stored = (class != STANDARD).then(|| class.to_owned());
    cluster.set_storage("data", |it| it.class = stored).await;
    let (bucket, class) = (at(cluster, "").bucket, class.to_owned());
    let spec = JobSpec::Reencode { bucket, class, all };
    let id = jobs::submit(&*cluster.metadata, &Env::real(), spec).await;
    cluster.run_jobs();
    id.unwrap()
}

async fn finish(cluster: &Cluster, id: JobId) -> JobReport {
    let job = cluster.job_until(id, |job| job.state.has_ended()).await;
    assert_eq!((job.state, job.failed), (JobState::Done, 0), "{job:#?}");
    job
}

async fn convert(cluster: &Cluster, class: &str, all: bool) -> JobReport {
    finish(cluster, begin(cluster, class, all).await).await
}

fn at(cluster: &Cluster, key: &str) -> ObjectKey {
    ObjectKey::new(cluster.gateway.view().root().buckets["data"].id, key)
}

async fn record(cluster: &Cluster, key: &str) -> ObjectRecord {
    let record = cluster.metadata.record(&at(cluster, key), None).await;
    record.unwrap().unwrap()
}

/// The class of an object, followed by the profile of each of its blobs.
async fn placement(cluster: &Cluster, key: &str) -> String {
    let record = record(cluster, key).await;
    let blobs = record.content.in_record().unwrap().iter();
    let profile = |blob| kind_of(blob).map_or("inline".into(), |kind| kind.profile.to_string());
    let profiles: Vec<String> = blobs.map(profile).collect();
    format!(
        "{} {}",
        record.extensions().class_name(),
        profiles.join(" ")
    )
}

async fn open_upload(client: &Client, mode: Mode, path: &str, parts: &[Bytes]) -> Upload {
    let mut upload = Upload::create(client, mode, call("POST", path)).await;
    for (number, bytes) in (1..).zip(parts) {
        upload.add(number, |part| part.body(bytes.clone())).await;
    }
    upload
}

#[tokio::test(start_paused = true)]
async fn a_merge_moves_the_blobs_of_its_volumes_and_no_others() {
    let (cluster, client) = start().await;
    let body = noise(PART, 1);
    let volume = async |key: &str| {
        let record = record(&cluster, key).await;
        let blobs = record.content.in_record().unwrap().iter();
        let extents = blobs.flat_map(|blob| match &blob.place {
            Place::Striped { extents, .. } => extents.clone(),
            Place::Inline => Vec::new(),
        });
        std::collections::BTreeSet::from_iter(extents.map(|extent| extent.volume))
    };
    client.put("/data/old", body.clone()).await;
    let volumes = volume("old").await;
    for id in &volumes {
        let old = cluster.gateway.view().root().volumes[id].clone();
        let (volume, epoch, member, bytes) = (*id, old.epoch, 0, 1);
        cluster
            .apply(RootCommand::SealVolume { volume, epoch })
            .await;
        let epoch = cluster.gateway.view().root().volumes[id].epoch;
        cluster
            .apply(RootCommand::VolumeFenced {
                volume,
                epoch,
                member,
                bytes,
            })
            .await;
        let (profile, members, violation) = (old.profile, old.members, true);
        cluster
            .apply(RootCommand::OpenVolume {
                profile,
                members,
                violation,
            })
            .await;
    }
    client.put("/data/new", body.clone()).await;
    let (old, new) = (record(&cluster, "old").await, record(&cluster, "new").await);
    let job = cluster
        .job(JobSpec::Merge {
            volumes: volumes.clone(),
        })
        .await;
    assert_eq!((job.state, job.failed), (JobState::Done, 0), "{job:#?}");
    assert_eq!((job.objects, job.bytes), (1, PART as u64));
    assert!(volume("old").await.is_disjoint(&volumes));
    assert_eq!(record(&cluster, "old").await.stamp, old.stamp);
    assert_eq!(record(&cluster, "new").await, new);
    assert!(client.get("/data/old").await.body == body);
}

/// Starts a conversion, and returns when its command number `index` waits at the barrier.
async fn held(cluster: &Cluster, index: usize) -> (JobId, Arc<Barrier>) {
    let barrier = Arc::new(Barrier::new(2));
    let turns = (0..=index).map(|_| Turn::Held(Arc::clone(&barrier)));
    cluster.metadata.next(turns);
    let id = begin(cluster, WIDE, false).await;
    for _ in 0..=2 * index {
        barrier.wait().await;
    }
    (id, barrier)
}

#[tokio::test(start_paused = true)]
async fn all_versions_keep_their_bytes_their_identity_and_their_lock() {
    let cluster = start_cluster().await;
    cluster.add_class(WIDE, PROFILE, Compression::Off).await;
    let client = cluster.client();
    let create = call("PUT", "/data").header("x-amz-bucket-object-lock-enabled", "true");
    client.send(create).await.expect(200);
    let mut versions = Vec::new();
    for (seed, len) in (1..).zip([0, 3000, 20_000, 700_000]) {
        let put = client.put("/data/key", noise(len, seed)).await.expect(200);
        let id = put.header("x-amz-version-id").to_owned();
        let on = |method| call(method, "/data/key").query("versionId", &id);
        let hold = on("PUT").query("legal-hold", "");
        let hold = hold.body("<LegalHold><Status>ON</Status></LegalHold>");
        client.send(hold).await.expect(200);
        versions.push((client.send(on("GET")).await.expect(200), id));
    }
    client.delete("/data/key").await.expect(204);

    let job = convert(&cluster, WIDE, false).await;
    assert_eq!((job.objects, job.bytes), (4, 723_000));
    // Only 3+3 survives this.
    for enclosure in [1, 2, 3] {
        cluster.nodes.at(enclosure).stop();
    }
    for (before, id) in versions {
        let on = |method| call(method, "/data/key").query("versionId", &id);
        let after = client.send(on("GET")).await.expect(200);
        assert!(after.body == before.body);
        assert_eq!(after.header("x-amz-storage-class"), WIDE);
        for name in ["etag", "last-modified", "x-amz-version-id"] {
            assert_eq!(after.header(name), before.header(name));
        }
        client.send(on("DELETE")).await.expect(403);
    }
}

#[tokio::test(start_paused = true)]
async fn encrypted_and_compressed_parts_move_without_keys() {
    let (cluster, client) = start().await;
    let compress = |settings: &mut BucketStorage| {
        (settings.compression, settings.compress_encrypted) = (Some(Compression::Zstd), true);
    };
    cluster.set_storage("data", compress).await;
    let compressible = [vec![7; PART], noise(PART / 8, 1).to_vec()].concat();
    let parts = [Bytes::from(compressible), noise(2000, 2)];
    let mut before = Vec::new();
    for (index, mode) in MODES.into_iter().enumerate() {
        let upload = open_upload(&client, mode, &format!("/data/{index}"), &parts).await;
        upload.complete().await;
        before.push(record(&cluster, &index.to_string()).await);
    }
    assert_eq!(convert(&cluster, WIDE, false).await.objects, 4);
    for ((index, mode), before) in MODES.into_iter().enumerate().zip(before) {
        let (key, path) = (index.to_string(), format!("/data/{index}"));
        assert_eq!(placement(&cluster, &key).await, "WIDE 3+3 inline");
        assert!(mode.get(&client, &path).await.body == parts.concat());
        let after = record(&cluster, &key).await;
        assert!(after.stored_len() < PART as u64);
        assert_eq!(after.stored_parts(), before.stored_parts());
        let content = before.content.clone();
        assert_eq!(ObjectRecord { content, ..after }, before);
    }
}

#[tokio::test(start_paused = true)]
async fn an_object_with_many_parts_moves_in_few_commits_and_the_last_changes_its_class() {
    let (cluster, client) = start().await;
    // Compressed, these parts are small, but not small enough to be inline.
    let compress = Some(Compression::Zstd);
    (cluster.set_storage("data", |it| it.compression = compress)).await;
    let part = Bytes::from([noise(40_000, 1).to_vec(), vec![0; PART]].concat());
    client.put("/data/part", part.clone()).await.expect(200);
    let mut upload = Upload::create(&client, Mode::Plain, call("POST", "/data/key")).await;
    let source = |request| Mode::Plain.source(request, "/data/part");
    for number in 1..=66 {
        upload.add(number, source).await;
    }
    upload.complete().await;
    client.delete("/data/part").await.expect(204);
    cluster.metadata.forget_calls();

    assert_eq!(convert(&cluster, WIDE, false).await.objects, 1);
    let requests = cluster.metadata.writes();
    let sets_class = requests.iter().map(|request| match request.op.base() {
        KeyOp::Amend { change, .. } => matches!(change, Amendment::Reclassify { .. }),
        other => panic!("not an amendment: {other:?}"),
    });
    let expected = [false, false, false, false, false, false, false, true];
    assert_eq!(sets_class.collect::<Vec<_>>(), expected);
    let record = record(&cluster, "key").await;
    assert_eq!(record.content.stored(), &Content::Rows { blobs: 66 });
    for enclosure in [1, 2, 3] {
        cluster.nodes.at(enclosure).stop();
    }
    for number in ["1", "9", "10", "66"] {
        let get = call("GET", "/data/key").query("partNumber", number);
        assert!(client.send(get).await.body == part);
    }
}

#[tokio::test(start_paused = true)]
async fn chosen_classes_stay_unless_all_are_converted() {
    let (cluster, client) = start().await;
    cluster.add_class("NARROW", "2+1", Compression::Off).await;
    let put = call("PUT", "/data/chosen").header("x-amz-storage-class", "NARROW");
    client.send(put.body(noise(99_000, 1))).await.expect(200);
    client.put("/data/key", noise(99_000, 2)).await.expect(200);

    let job = convert(&cluster, WIDE, false).await;
    assert_eq!((job.objects, job.skipped), (1, 1));
    assert!(job.notes[0].contains("`--all`"), "{job:?}");
    assert_eq!(placement(&cluster, "chosen").await, "NARROW 2+1");
    assert_eq!(placement(&cluster, "key").await, "WIDE 3+3");
    assert_eq!(convert(&cluster, STANDARD, true).await.objects, 2);
    for (seed, key) in (1..).zip(["chosen", "key"]) {
        assert_eq!(placement(&cluster, key).await, "STANDARD 4+2");
        assert!(record(&cluster, key).await.extensions().is_empty());
        assert!(client.get(&format!("/data/{key}")).await.body == noise(99_000, seed));
    }
}

#[tokio::test(start_paused = true)]
async fn an_overwrite_or_a_delete_wins_and_new_tags_stay() {
    let tagging = |method| call(method, "/data/key").query("tagging", "");
    let xml = "<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>";
    let overwrite = call("PUT", "/data/key").body(noise(99_000, 2));
    let races = [
        (overwrite, 0, Some(2)),
        (call("DELETE", "/data/key"), 0, None),
        (tagging("PUT").body(xml), 1, Some(1)),
    ];
    let races = races.map(async |(request, converted, seed)| {
        let (cluster, client) = start().await;
        client.put("/data/key", noise(99_000, 1)).await.expect(200);
        let (id, barrier) = held(&cluster, 0).await;
        assert!(client.send(request).await.status.is_success());
        barrier.wait().await;
        assert_eq!(finish(&cluster, id).await.objects, converted);
        let Some(seed) = seed else {
            return drop(client.get("/data/key").await.expect(404));
        };
        assert!(client.get("/data/key").await.body == noise(99_000, seed));
        assert_eq!(placement(&cluster, "key").await, "WIDE 3+3");
        let tags = client.send(tagging("GET")).await.elements("Value");
        assert_eq!(tags.len() as u64, converted);
    });
    futures::future::join_all(races).await;
}

#[tokio::test(start_paused = true)]
async fn a_second_conversion_returns_the_blobs_that_the_first_has_moved() {
    let (cluster, client) = start().await;
    let parts = [noise(PART, 1), noise(99_000, 2)];
    let upload = open_upload(&client, Mode::Plain, "/data/key", &parts).await;
    upload.complete().await;
    let (first, _barrier) = held(&cluster, 1).await;
    assert_eq!(placement(&cluster, "key").await, "STANDARD 3+3 4+2");
    assert!(client.get("/data/key").await.body == parts.concat());
    let (documents, env) = (cluster.gateway.view().documents(), Env::real());
    let earlier = vec![first];
    let bucket = at(&cluster, "").bucket;
    let spec = JobSpec::Reencode {
        bucket,
        class: STANDARD.to_owned(),
        all: false,
    };
    let edits = vec![BucketStorage::default().put(bucket)];
    let metadata = &*cluster.metadata;
    let planned = jobs::Replacement::plan(metadata, &env, &documents, earlier, vec![spec], edits);
    let (edits, replacement) = planned.await.unwrap();
    cluster.edit(edits).await;
    replacement.finish(metadata).await;
    let second = replacement.started[0];
    assert_eq!(finish(&cluster, second).await.objects, 1);
    let first = cluster.job_until(first, |job| job.state.has_ended()).await;
    assert_eq!(first.state, JobState::Cancelled);
    assert_eq!(placement(&cluster, "key").await, "STANDARD 4+2 4+2");
    assert!(client.get("/data/key").await.body == parts.concat());
}

#[tokio::test(start_paused = true)]
async fn an_upload_that_began_earlier_is_converted_after_its_completion() {
    let (cluster, client) = start().await;
    let parts = [noise(99_000, 1)];
    for (class, expected) in [(WIDE, "WIDE 3+3"), (STANDARD, "STANDARD 4+2")] {
        let upload = open_upload(&client, Mode::Plain, "/data/key", &parts).await;
        convert(&cluster, class, false).await;
        upload.complete().await;
        eventually(async || placement(&cluster, "key").await == expected).await;
        assert!(client.get("/data/key").await.body == parts[0]);
    }
}

/// Starts the conversion of an object to a class without volumes, and waits for this error.
async fn blocked(prepare: impl AsyncFnOnce(&Cluster, &Class), error: &str) -> (Cluster, JobId) {
    let cluster = start_cluster().await;
    let client = cluster.bucket("data").await;
    client.put("/data/key", noise(99_000, 1)).await.expect(200);
    let class = Class::new(WIDE, PROFILE.parse().unwrap(), PoolId::ANY);
    cluster.edit(vec![class.put()]).await;
    prepare(&cluster, &class).await;
    let id = begin(&cluster, WIDE, false).await;
    let job = cluster.job_until(id, |job| job.error.is_some()).await;
    let found = job.error.unwrap();
    assert!(
        found.contains("class WIDE") && found.contains(error),
        "{found}"
    );
    assert_eq!(placement(&cluster, "key").await, "STANDARD 4+2");
    assert!(client.get("/data/key").await.body == noise(99_000, 1));
    (cluster, id)
}

fn drives(cluster: &Cluster) -> Vec<Option<DriveId>> {
    let root = cluster.gateway.view().root();
    root.topology.drives.keys().copied().map(Some).collect()
}

async fn open(cluster: &Cluster, members: Vec<Option<DriveId>>) {
    let command = RootCommand::OpenVolume {
        profile: PROFILE.parse().unwrap(),
        members,
        violation: true,
    };
    cluster.apply(command).await;
}

#[tokio::test(start_paused = true)]
async fn a_conversion_waits_for_a_volume_without_vacant_members() {
    let prepare = async |cluster: &Cluster, _: &Class| {
        let mut members = drives(cluster);
        members[5] = None;
        open(cluster, members).await;
    };
    let (cluster, id) = blocked(prepare, "all its members").await;
    open(&cluster, drives(&cluster)).await;
    assert_eq!(finish(&cluster, id).await.objects, 1);
    assert_eq!(placement(&cluster, "key").await, "WIDE 3+3");
}

#[tokio::test(start_paused = true)]
async fn a_conversion_waits_for_a_volume_that_survives_as_much_as_the_lower_class() {
    let prepare = async |cluster: &Cluster, _: &Class| {
        let mut members = drives(cluster);
        let root = cluster.gateway.view().root();
        let first = root.topology.drives.values().next().unwrap().clone();
        for slot in [1, 2] {
            let drive = DriveId::new(1000 + u128::from(slot));
            let attach = RootCommand::AttachDrive {
                drive,
                enclosure: first.enclosure,
                slot,
                capacity: first.capacity,
                generation: Generation::new(0),
            };
            cluster.apply(attach).await;
            members[slot as usize] = Some(drive);
        }
        open(cluster, members).await;
    };
    blocked(prepare, "spread over enough enclosures").await;
}

#[tokio::test(start_paused = true)]
async fn a_skip_behind_an_object_that_is_retried_counts_once() {
    let prepare = async |cluster: &Cluster, _: &Class| {
        cluster.add_class("NARROW", "2+1", Compression::Off).await;
        for key in ["/data/before", "/data/later"] {
            let put = call("PUT", key).header("x-amz-storage-class", "NARROW");
            let put = put.body(noise(99_000, 2));
            cluster.client().send(put).await.expect(200);
        }
        let mut members = drives(cluster);
        members[5] = None;
        open(cluster, members).await;
    };
    let (cluster, id) = blocked(prepare, "all its members").await;
    open(&cluster, drives(&cluster)).await;
    let job = finish(&cluster, id).await;
    assert_eq!((job.scanned, job.objects, job.skipped), (3, 1, 2));
    assert!(job.notes[0].starts_with("2 skipped"), "{job:?}");
}

#[tokio::test(start_paused = true)]
async fn a_conversion_waits_while_the_class_is_full() {
    let prepare = async |cluster: &Cluster, class: &Class| {
        cluster.open_class(class).await;
        let root = cluster.gateway.view().root();
        let drive = root.topology.drives.values().next().unwrap();
        let beat = Heartbeat {
            cluster: root.cluster,
            incarnation: root.incarnation,
            enclosure: drive.enclosure,
            drives: vec![DriveHeartbeat::new(drive.id, drive.state, 100, 91)],
            shards: Vec::new(),
            leaves: false,
        };
        cluster.metadata.heartbeat(beat).await.unwrap();
    };
    blocked(prepare, "90 % full").await;
}

/// Makes [`WIDE`] the default class, and converts the buckets that follow it.
async fn widen(cluster: &Cluster) -> JobReport {
    let class = Class::new(WIDE, PROFILE.parse().unwrap(), PoolId::ANY);
    cluster.edit(vec![class.make_default()]).await;
    let spec = JobSpec::Widen { class: class.name };
    let id = jobs::submit(&*cluster.metadata, &Env::real(), spec).await;
    cluster.run_jobs();
    finish(cluster, id.unwrap()).await
}

#[tokio::test(start_paused = true)]
async fn widening_converts_the_default_class_and_clients_see_no_difference() {
    let (cluster, client) = start().await;
    cluster.add_class("OWN", "2+2", Compression::Off).await;
    let body = noise(99_000, 1);
    client.put("/data/old", body.clone()).await.expect(200);
    client.put("/data/inline", noise(100, 2)).await.expect(200);
    let chosen = call("PUT", "/data/chosen").header("x-amz-storage-class", "OWN");
    client.send(chosen.body(body.clone())).await.expect(200);
    let upload = open_upload(
        &client,
        Mode::Plain,
        "/data/parts",
        std::slice::from_ref(&body),
    )
    .await;
    let listed = client.get("/data").await.text();

    assert_eq!(widen(&cluster).await.objects, 1);
    assert_eq!(client.get("/data").await.text(), listed);
    client.put("/data/new", body.clone()).await.expect(200);
    upload.complete().await;
    eventually(async || placement(&cluster, "parts").await == "STANDARD 3+3").await;
    for key in ["old", "new", "parts"] {
        assert_eq!(placement(&cluster, key).await, "STANDARD 3+3");
        let read = client.get(&format!("/data/{key}")).await;
        assert!(read.body == body && !read.headers.contains_key("x-amz-storage-class"));
    }
    assert_eq!(placement(&cluster, "chosen").await, "OWN 2+2");
}

#[tokio::test(start_paused = true)]
async fn conversions_and_cold_moves_give_small_blobs_the_layout_that_takes_less_space() {
    let (cluster, client) = start().await;
    let layout = async |key| match record(&cluster, key).await.content.in_record().unwrap()[0].place
    {
        Place::Striped { layout, .. } => Some(layout),
        Place::Inline => None,
    };
    let sizes = [("tiny", 500), ("inline", 12_000), ("short", 30_000)];
    for (key, len) in sizes {
        client
            .put(&format!("/data/{key}"), noise(len, 1))
            .await
            .expect(200);
    }
    assert_eq!(layout("short").await, Some(Layout::Shortened));
    let cold = JobSpec::MoveInline {
        bucket: None,
        days: 0,
        dry_run: false,
    };
    assert_eq!(cluster.job(cold.clone()).await.objects, 3);
    assert_eq!(cluster.job(cold).await.objects, 0);
    for (key, expected) in [
        ("tiny", Layout::Shortened),
        ("inline", Layout::Full),
        ("short", Layout::Full),
    ] {
        assert_eq!(layout(key).await, Some(expected), "{key}");
    }
    convert(&cluster, WIDE, false).await;
    for (key, len) in sizes {
        assert_eq!(layout(key).await, Some(Layout::Full), "{key}");
        assert!(client.get(&format!("/data/{key}")).await.body == noise(len, 1));
    }
}

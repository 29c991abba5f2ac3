//! Transfers that resume, and jobs and queues with a bad entry.

use std::time::Duration;

use enfilade_gateway::jobs::MoveAction::{Migrate, Recall};
use enfilade_gateway::jobs::{self, JobReport, JobSpec};
use enfilade_gateway::tiering::rules::{Policy, Rule};
use enfilade_meta::api::MetadataClient as _;
use enfilade_meta::api::command::{KeyOp, WriteRequest};
use enfilade_meta::api::extension::Amendment;
use enfilade_meta::api::work::Queue;
use enfilade_meta::env::Env;
use enfilade_placement::RequestId;

use super::cloud::{CLOUD, Cloud, body};
use super::fixture::{COLD, KEEP, Options};
use crate::encryption::fixture::{Mode, Upload};
use crate::support::client::call;

/// Three chunks.
const LARGE: usize = (32 << 20) + 1;

/// Stops the jobs as a crash does, and lets their leases end.
fn crash(cloud: &Cloud) {
    cloud.fixture.cluster.kill_jobs();
    cloud
        .fixture
        .cluster
        .metadata
        .advance(Duration::from_secs(20));
}

#[tokio::test(start_paused = true)]
async fn an_upload_keeps_its_chunks_through_a_crash_and_replaces_a_wrong_one() {
    for checksums in [true, false] {
        let cloud = Cloud::start(checksums, None).await;
        cloud.fill(&[LARGE]).await;
        cloud.tier.refuse("PUT objects/", ".2");
        let job = cloud.submit(Migrate).await;
        let has_two = || cloud.objects("").len() == 2;
        cloud
            .pass_until("two chunks arrive", Duration::ZERO, has_two)
            .await;
        crash(&cloud);
        cloud.tier.stop_faults();
        cloud.tier.corrupt(&cloud.objects(".1")[0], 5);
        cloud.fixture.cluster.run_jobs();
        cloud.job_until(job, |job| job.state.has_ended()).await;
        let writes = [".0", ".2"].map(|chunk| cloud.tier.served("PUT objects/", chunk).0);
        assert_eq!((writes, cloud.objects("").len()), ([1, 1], 4));
        assert!(!cloud.fixture.record("0").await.is_local() && cloud.is_intact(0, LARGE).await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_recall_keeps_its_parts_through_a_crash() {
    let (cloud, bytes) = (Cloud::start(true, None).await, body(0, LARGE));
    let client = &cloud.fixture.client;
    let mut upload = Upload::create(client, Mode::Plain, call("POST", "/data/0")).await;
    for (number, part) in (1..).zip(bytes.chunks(16 << 20)) {
        upload
            .add(number, |call| call.body(bytes.slice_ref(part)))
            .await;
    }
    upload.complete().await;
    crash_a_recall(&cloud, ".1").await;
    assert!(cloud.is_intact(0, LARGE).await);
}

#[tokio::test(start_paused = true)]
async fn a_recall_of_one_long_encrypted_part_keeps_its_first_half_through_a_crash() {
    let (cloud, len) = (Cloud::start(true, None).await, (64 << 20) + 1);
    let put = call("PUT", "/data/0").header("x-amz-server-side-encryption", "AES256");
    let client = &cloud.fixture.client;
    client.send(put.body(body(0, len))).await.expect(200);
    crash_a_recall(&cloud, ".3").await;
    assert!(cloud.is_intact(0, len).await);
    let part = client.send(call("GET", "/data/0").query("partNumber", "1"));
    assert_eq!(part.await.body.len(), len);
}

/// Migrates an object, and interrupts its recall at the chunk with this suffix.
async fn crash_a_recall(cloud: &Cloud, chunk: &str) {
    cloud.fixture.run(Migrate, CLOUD).await;
    cloud.tier.refuse("GET objects/", chunk);
    let metadata = &cloud.fixture.cluster.metadata;
    let parts = || {
        metadata
            .writes()
            .iter()
            .filter(|it| format!("{:?}", it.op).contains("PutPart"))
            .count()
    };
    let (before, job) = (parts(), cloud.submit(Recall).await);
    cloud
        .pass_until("a part is staged", Duration::ZERO, || parts() > before)
        .await;
    crash(cloud);
    cloud.tier.stop_faults();
    cloud.fixture.cluster.run_jobs();
    cloud.job_until(job, |job| job.state.has_ended()).await;
    assert_eq!(cloud.tier.served("GET objects/", ".0").0, 1);
    assert!(cloud.fixture.record("0").await.is_local());
}

#[tokio::test(start_paused = true)]
async fn a_move_goes_past_an_object_whose_tier_is_down_and_ends_only_with_it() {
    let cloud = Cloud::start(true, None).await;
    cloud.fill(&[300_000; 40]).await;
    cloud.fixture.run(Migrate, CLOUD).await;
    let first = cloud.fixture.record("0").await.residency().copies[0]
        .name
        .clone();
    cloud.tier.refuse("GET objects/", &format!("{first}.0"));
    let job = cloud.submit(Recall).await;
    let stuck = cloud
        .job_until(job, |job| job.objects == 39 && job.error.is_some())
        .await;
    assert!(stuck.error.unwrap().starts_with("data/0: "));
    cloud.tier.stop_faults();
    let done = cloud.job_until(job, |job| job.state.has_ended()).await;
    assert_eq!((done.objects, done.scanned, done.failed), (40, 40, 0));
}

#[tokio::test(start_paused = true)]
async fn entries_for_a_tier_that_is_down_are_set_aside_listed_and_retried() {
    let cloud = Cloud::start(true, None).await;
    let (fixture, mut policy) = (&cloud.fixture, Policy::default());
    for (prefix, tier) in [("down/", COLD), ("up/", CLOUD)] {
        let mut rule = Rule::default();
        (rule.local, rule.copies) = (true, vec![tier]);
        policy.set_rule(prefix, rule).unwrap();
    }
    let cluster = &fixture.cluster;
    cluster.edit(vec![policy.edit(fixture.bucket())]).await;
    let id = JobSpec::Queue(Queue::Placement).standing_id().unwrap();
    let while_down = async || {
        let keys = (0..300).map(|number| format!("down/{number}"));
        for key in keys.chain(["up/last".to_owned()]) {
            fixture
                .client
                .put(&format!("/data/{key}"), "x")
                .await
                .expect(200);
        }
        let is_aside = |job: &JobReport| {
            job.backlog
                .is_some_and(|it| (it.entries, it.failing) == (300, 300))
        };
        let job = cluster.queue_until(Queue::Placement, is_aside).await;
        assert!(job.error.unwrap().contains("data/down/"));
        assert!(
            fixture
                .record("up/last")
                .await
                .residency()
                .verified_on(CLOUD)
                .is_some()
        );
        let (root, documents) = (
            cluster.gateway.view().root(),
            cluster.gateway.view().documents(),
        );
        let entries = jobs::set_aside(&*cluster.metadata, &root, &documents, id)
            .await
            .unwrap();
        assert_eq!((entries.len(), entries[0].key.as_str()), (300, "down/0"));
        assert!(entries[0].cause.as_ref().unwrap().contains("marker"));
    };
    fixture.unmounted(COLD, while_down).await;
    // Partition time stands still, so only a request ends the backoff.
    enfilade_meta::testing::until("the entries are delivered", async || {
        let documents = cluster.gateway.view().documents();
        let retried = jobs::retry_entries(&*cluster.metadata, &Env::real(), &documents, id).await;
        retried.unwrap();
        cluster.refresh().await;
        cluster.metadata.work().status().await.unwrap()[0]
            .queue(Queue::Placement)
            .is_none()
    })
    .await;
    assert_eq!(fixture.manifests(COLD).len(), 300);
}

#[tokio::test(start_paused = true)]
async fn a_tombstone_that_is_written_again_delays_only_its_own_copy_and_does_not_outlast_it() {
    let cloud = Cloud::start(false, None).await;
    cloud.fill(&[LARGE / 16; 2]).await;
    let (fixture, cluster) = (&cloud.fixture, &cloud.fixture.cluster);
    fixture.run(Migrate, CLOUD).await;
    let first = fixture.record("0").await.residency().copies[0].name.clone();
    // The tombstone arrives, but its read-back fails.
    cloud
        .tier
        .refuse("GET objects/", &format!("{first}.deleted"));
    for path in ["/data/0", "/data/1"] {
        fixture.client.send(call("DELETE", path)).await.expect(204);
    }
    let (manifests, garbage) = (Queue::Manifests(CLOUD), Queue::Garbage(CLOUD));
    let is_tried = |job: &JobReport| job.backlog.is_some_and(|it| it.entries == it.set_aside);
    cluster.queue_until(manifests, is_tried).await;
    cluster.metadata.advance(KEEP);
    cluster.queue_until(garbage, is_tried).await;
    let left = cloud.objects("");
    assert!(left.iter().all(|name| name.contains(&first)), "{left:?}");

    cloud.tier.stop_faults();
    enfilade_meta::testing::until("both queues are empty", async || {
        cluster.metadata.advance(Duration::from_secs(1));
        let status = &cluster.metadata.work().status().await.unwrap()[0];
        status.queue(manifests).is_none() && status.queue(garbage).is_none()
    })
    .await;
    assert_eq!(cloud.objects(""), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_run_of_false_404s_for_a_tombstone_leaves_no_copy_behind() {
    let cloud = Cloud::start(false, None).await;
    cloud.fill(&[LARGE / 16]).await;
    let (fixture, cluster) = (&cloud.fixture, &cloud.fixture.cluster);
    fixture.run(Migrate, CLOUD).await;
    let delete = call("DELETE", "/data/0");
    fixture.client.send(delete).await.expect(204);
    enfilade_meta::testing::until("the tombstone is written", async || {
        cloud.tier.served("GET objects/", ".deleted").0 > 0
    })
    .await;
    cloud.tier.miss(8);
    enfilade_meta::testing::until("the garbage queue is empty", async || {
        cluster.metadata.advance(KEEP);
        let status = &cluster.metadata.work().status().await.unwrap()[0];
        status.queue(Queue::Garbage(CLOUD)).is_none()
    })
    .await;
    assert_eq!(cloud.objects(""), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn two_moves_that_each_meet_an_interrupted_copy_of_the_other_both_end() {
    let cloud = Cloud::start(true, None).await;
    cloud.fill(&[300_000; 2]).await;
    let (fixture, cluster) = (&cloud.fixture, &cloud.fixture.cluster);
    cluster.kill_jobs();
    let (root, mut moves) = (cluster.gateway.view().root(), Vec::new());
    for (prefix, key) in [("0", "1"), ("1", "0")] {
        let spec = fixture.spec(
            Migrate,
            CLOUD,
            Options {
                prefix,
                ..Options::default()
            },
        );
        let job = jobs::submit(&*cluster.metadata, &Env::real(), spec)
            .await
            .unwrap();
        let name = format!(
            "{:032x}-{}-{}-{:x}-1",
            7, root.cluster, root.incarnation, job.0
        );
        let (record, bucket) = (fixture.record(key).await, &root.buckets["data"]);
        let op = KeyOp::Amend {
            stamp: record.stamp,
            revision: 0,
            // As for a large object, the time limit of the upload is far away.
            at_ms: record.modified_ms + 86_400_000,
            change: Amendment::BeginCopy {
                remote: CLOUD,
                name,
            },
        };
        let request = WriteRequest {
            request: RequestId::new(job.0.into()),
            bucket: bucket.id,
            revision: bucket.revision,
            key: key.to_owned(),
            op,
        };
        cluster.metadata.write(request).await.unwrap().unwrap();
        moves.push(job);
    }
    cluster.run_jobs();
    for job in moves {
        let done = cloud.job_until(job, |job| job.state.has_ended()).await;
        assert_eq!((done.objects, done.failed), (1, 0));
    }
}

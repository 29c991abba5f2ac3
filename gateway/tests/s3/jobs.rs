//! The job mechanism: leases, cursors, splits, retries and operators' controls.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use enfilade_gateway::jobs::{self, Control, JobError, JobSpec, JobState, MoveAction};
use enfilade_gateway::remotes::{self, Remote};
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::command::Refusal;
use enfilade_meta::api::document::{DocumentEdit, DocumentKey};
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::key::RowPrefix;
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::root::RootCommand;
use enfilade_meta::api::work::{JobId, ScanCursor, TaskOp};
use enfilade_meta::env::Env;
use enfilade_meta::testing::Turn;
use enfilade_meta::testing::until;
use enfilade_placement::{BucketId, PartitionId};
use tempfile::TempDir;
use tokio::sync::Barrier;
use tokio::time::timeout;

use crate::support::client::call;
use crate::support::cluster::Cluster;

const TIER: RemoteId = RemoteId(77);
const FIRST: PartitionId = PartitionId::new(1);

fn bucket_id(cluster: &Cluster, name: &str) -> BucketId {
    cluster.gateway.view().root().buckets[name].id
}

/// Adds the folder tier `COLD`.
pub(crate) async fn add_tier(cluster: &Cluster) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let owner = remotes::owner_of(&cluster.gateway.view().root());
    let tier = Remote::folder(TIER, "COLD", folder.path(), &owner).await;
    let key = DocumentKey::cluster(remotes::DOCUMENT, "COLD");
    let (edits, expected) = (vec![DocumentEdit::put(key, tier.encode())], None);
    (cluster.apply(RootCommand::EditDocuments { edits, expected })).await;
    folder
}

/// Splits the first partition before a key.
pub(crate) async fn split(cluster: &Cluster, bucket: &str, key: &str) {
    let split = RootCommand::BeginSplit {
        partition: FIRST,
        epoch: cluster.gateway.view().root().partitions[&FIRST].epoch,
        at: RowPrefix::of_keys_from(bucket_id(cluster, bucket), key),
    };
    cluster.apply(split).await;
}

/// Starts a job, and splits the first partition while the job's first write is in flight.
pub(crate) async fn split_during_write(
    cluster: &Cluster,
    (bucket, key): (&str, &str),
    start: impl Future<Output = JobId>,
) -> JobId {
    let barrier = Arc::new(Barrier::new(2));
    cluster.metadata.next([Turn::Held(Arc::clone(&barrier))]);
    let job = start.await;
    cluster.run_jobs();
    let arrival = timeout(Duration::from_secs(60), barrier.wait()).await;
    arrival.expect("the job writes");
    split(cluster, bucket, key).await;
    // A task that has noticed the end of its lease has dropped the write.
    timeout(Duration::from_secs(1), barrier.wait()).await.ok();
    job
}

/// A cluster with a tier and the keys `00` to `19`, and a job for them that no gateway runs yet.
async fn submitted(dry_run: bool) -> (Cluster, JobId, TempDir) {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    for key in 0..20 {
        let put = client.put(&format!("/bucket/{key:02}"), "data").await;
        put.expect(200);
    }
    let folder = add_tier(&cluster).await;
    let spec = JobSpec::Move {
        bucket: bucket_id(&cluster, "bucket"),
        prefix: String::new(),
        condition: None,
        action: MoveAction::Migrate,
        tier: Some(TIER),
        drop_remote: false,
        dry_run,
    };
    let id = jobs::submit(&*cluster.metadata, &Env::real(), spec).await;
    (cluster, id.unwrap(), folder)
}

async fn control(cluster: &Cluster, id: JobId, change: Control) -> Result<(), JobError> {
    cluster.refresh().await;
    let documents = cluster.gateway.view().documents();
    jobs::control(&*cluster.metadata, &Env::real(), &documents, id, change).await
}

#[tokio::test(start_paused = true)]
async fn a_crashed_task_resumes_at_its_cursor_on_both_sides_of_a_split() {
    let (cluster, id, _tier) = submitted(true).await;
    let work = cluster.metadata.work();
    let claim = TaskOp::Claim {
        holder: "crashed".to_owned(),
        lease_ms: 10_000,
        fence: 0,
        restart: false,
    };
    let advance = TaskOp::Advance {
        fence: 1,
        lease_ms: 10_000,
        cursor: Some(ScanCursor::before(bucket_id(&cluster, "bucket"), "05")),
        state: Bytes::new(),
        done: false,
        ack: None,
    };
    for op in [claim, advance.clone()] {
        work.task(FIRST, id, op).await.unwrap().unwrap();
    }
    cluster.run_jobs();
    let job = cluster.job_until(id, |_| true).await;
    assert_eq!(job.tasks[0].holder.as_deref(), Some("crashed"));
    assert_eq!(job.total, Some(20));
    split(&cluster, "bucket", "12").await;
    let job = cluster.job_until(id, |job| job.state.has_ended()).await;
    assert_eq!(
        (job.state, job.objects, job.bytes),
        (JobState::Done, 15, 60)
    );
    let late = work.task(FIRST, id, advance).await.unwrap();
    assert_eq!(late, Err(Refusal::LeaseLost));
}

#[tokio::test(start_paused = true)]
async fn an_expired_lease_is_taken_over() {
    let (cluster, id, _tier) = submitted(false).await;
    let claim = TaskOp::Claim {
        holder: "crashed".to_owned(),
        lease_ms: 10_000,
        fence: 0,
        restart: false,
    };
    let claimed = cluster.metadata.work().task(FIRST, id, claim).await;
    claimed.unwrap().unwrap();
    cluster.metadata.advance(Duration::from_secs(11));
    cluster.run_jobs();
    let job = cluster.job_until(id, |job| job.state.has_ended()).await;
    assert_eq!((job.state, job.objects), (JobState::Done, 20));
}

#[tokio::test(start_paused = true)]
async fn a_task_shows_its_error_and_retries_without_skipping_an_object() {
    let (cluster, id, _tier) = submitted(false).await;
    let error = MetadataError::Unavailable("no leader".to_owned());
    cluster.metadata.next(vec![Turn::Fail(error); 20]);
    cluster.run_jobs();
    let job = cluster.job_until(id, |job| job.error.is_some()).await;
    assert!(job.error.unwrap().contains("no leader"));
    let job = cluster.job_until(id, |job| job.state.has_ended()).await;
    assert_eq!((job.scanned, job.objects, job.failed), (20, 20, 0));
    assert_eq!((job.state, job.error), (JobState::Done, None));
}

#[tokio::test(start_paused = true)]
async fn paused_and_cancelled_jobs_do_not_run() {
    let (cluster, paused, _tier) = submitted(false).await;
    control(&cluster, paused, Control::Pause).await.unwrap();
    cluster.refresh().await;
    let (_, mut spec) = jobs::unfinished(&cluster.gateway.view().documents()).remove(0);
    let cancelled = jobs::submit(&*cluster.metadata, &Env::real(), spec.clone()).await;
    let cancelled = cancelled.unwrap();
    for _ in 0..2 {
        control(&cluster, cancelled, Control::Cancel).await.unwrap();
    }
    let ended = control(&cluster, cancelled, Control::Resume).await;
    assert!(ended.unwrap_err().to_string().contains("already ended"));
    if let JobSpec::Move { dry_run, .. } = &mut spec {
        *dry_run = true;
    }
    // The runner has seen both older jobs by the time that this one ends.
    assert_eq!(cluster.job(spec).await.objects, 20);
    assert_eq!(cluster.job_until(paused, |_| true).await.scanned, 0);
    control(&cluster, paused, Control::Resume).await.unwrap();
    let job = cluster.job_until(paused, |job| job.state.has_ended()).await;
    assert_eq!(job.objects, 20);
    let standing = JobSpec::Tiering.standing_id().unwrap();
    let refused = control(&cluster, standing, Control::Cancel).await;
    assert!(refused.unwrap_err().to_string().contains("pause it"));
}

#[tokio::test(start_paused = true)]
async fn only_the_newest_ended_jobs_are_kept() {
    let (cluster, oldest, _tier) = submitted(true).await;
    cluster.refresh().await;
    let (_, spec) = jobs::unfinished(&cluster.gateway.view().documents()).remove(0);
    control(&cluster, oldest, Control::Cancel).await.unwrap();
    for _ in 0..203 {
        let id = jobs::submit(&*cluster.metadata, &Env::real(), spec.clone()).await;
        (control(&cluster, id.unwrap(), Control::Cancel).await).unwrap();
    }
    cluster.run_jobs();
    let purged = async || {
        let status = cluster.metadata.work().status().await.unwrap();
        let documents = cluster.gateway.view().documents();
        documents.of_kind("job").count() == 200 && status[0].task(oldest).is_none()
    };
    until("old jobs and their rows are gone", purged).await;
}

#[tokio::test(start_paused = true)]
async fn a_bucket_is_read_only_while_it_is_listed_and_removable_afterwards() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    client.put("/bucket/key", "data").await.expect(200);
    let bucket = bucket_id(&cluster, "bucket");
    let spec = JobSpec::Import {
        bucket: Some(bucket),
        source: TIER,
        dry_run: false,
    };
    let mark = DocumentEdit::put(DocumentKey::bucket(bucket, jobs::READ_ONLY), "");
    let id = jobs::submit_with(&*cluster.metadata, &Env::real(), spec, vec![mark]).await;
    cluster.refresh().await;
    client.get("/bucket/key").await.expect(200);
    for (method, path) in [
        ("PUT", "/bucket/a"),
        ("DELETE", "/bucket/key"),
        ("DELETE", "/bucket"),
    ] {
        let answer = client.send(call(method, path)).await;
        let answer = answer.refused(409, "InvalidBucketState");
        assert!(answer.text().contains("enfilade job show"));
    }
    (control(&cluster, id.unwrap(), Control::Cancel).await).unwrap();
    cluster.refresh().await;
    let put = client.put("/bucket/a", "data").await;
    put.refused(409, "InvalidBucketState");
    client.delete("/bucket/key").await.expect(204);
    client.delete("/bucket").await.expect(204);
}

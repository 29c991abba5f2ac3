//! The work that follows a change of a bucket's rules.

use std::time::Duration;

use enfilade_gateway::jobs::TaskPhase;
use enfilade_gateway::jobs::{self, JobReport, JobSpec};
use enfilade_gateway::tiering::rules::Policy;
use enfilade_meta::call::{Call, WorkCall};
use enfilade_meta::testing::until;
use enfilade_placement::BucketId;

use crate::jobs::split;
use crate::lifecycle::{PAST, listed, pass, rules};
use crate::support::client::call;
use crate::support::cluster::Cluster;

fn id_of(cluster: &Cluster, bucket: &str) -> BucketId {
    cluster.gateway.view().root().buckets[bucket].id
}

/// The number of requests that have scanned a bucket.
fn scans(cluster: &Cluster, bucket: &str) -> usize {
    let id = id_of(cluster, bucket);
    cluster.metadata.count(
        |call| matches!(call, Call::Work { call: WorkCall::Scan(query), .. } if query.bucket == id),
    )
}

/// Gives a bucket new rules for a job. They act on nothing.
async fn change(cluster: &Cluster, spec: &JobSpec, bucket: &str, number: usize) {
    if *spec == JobSpec::Tiering {
        let mut policy = Policy::default();
        policy.pin(&format!("pin-{number}/")).unwrap();
        let edit = policy.edit(id_of(cluster, bucket));
        return cluster.edit(vec![edit]).await;
    }
    let xml = format!(
        "<LifecycleConfiguration><Rule><Filter></Filter><Status>Enabled</Status><Expiration>\
         <Days>{}</Days></Expiration></Rule></LifecycleConfiguration>",
        100 + number
    );
    let put = call("PUT", &format!("/{bucket}")).query("lifecycle", "");
    cluster.client().send(put.body(xml)).await.expect(200);
}

/// A cluster whose job has passed over the buckets `busy` and `quiet`, with one object each.
async fn after_a_pass(spec: &JobSpec) -> Cluster {
    let cluster = Cluster::start().await;
    for bucket in ["busy", "quiet"] {
        let client = cluster.bucket(bucket).await;
        let path = format!("/{bucket}/key");
        client.put(&path, "data").await.expect(200);
        change(&cluster, spec, bucket, 0).await;
    }
    cluster.run_jobs();
    await_scanned(&cluster, spec, 2).await;
    cluster.metadata.forget_calls();
    cluster
}

async fn await_scanned(cluster: &Cluster, spec: &JobSpec, count: u64) {
    let is_done = |job: &JobReport| {
        job.scanned == count && job.tasks.iter().all(|it| it.state == TaskPhase::Done)
    };
    let id = spec.standing_id().unwrap();
    cluster.job_until(id, is_done).await;
}

#[tokio::test(start_paused = true)]
async fn a_change_of_one_bucket_rescans_no_other() {
    for spec in [JobSpec::Lifecycle, JobSpec::Tiering] {
        let cluster = after_a_pass(&spec).await;
        for number in 1..=3 {
            change(&cluster, &spec, "busy", number).await;
            await_scanned(&cluster, &spec, 2 + number as u64).await;
        }
        assert_eq!([scans(&cluster, "busy"), scans(&cluster, "quiet")], [3, 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn frequent_changes_do_not_postpone_the_pass_over_other_buckets() {
    let spec = JobSpec::Lifecycle;
    let cluster = after_a_pass(&spec).await;
    // A pass is due every three seconds.
    let day = jobs::set_day(Duration::from_secs(72)).unwrap();
    cluster.edit(vec![day]).await;
    let mut number = 0;
    until("the other bucket is scanned", async || {
        number += 1;
        change(&cluster, &spec, "busy", number).await;
        scans(&cluster, "quiet") > 0
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn prefixes_in_a_range_without_keys_share_a_request() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let kept = ["a", "p050", "p1500", "z"];
    for key in ["p003/", "p100/a", "p101/a", "p101/b", "p199/é"]
        .iter()
        .chain(&kept)
    {
        client.put(&format!("/bucket/{key}"), "1").await.expect(200);
    }
    split(&cluster, "bucket", "p101/b").await;
    let filters = Vec::from_iter((0..200).map(|number| format!("<Prefix>p{number:03}/</Prefix>")));
    let all = Vec::from_iter(filters.iter().map(|filter| (filter.as_str(), PAST)));
    client.send(rules(&all)).await.expect(200);
    let job = pass(&cluster).await;
    assert_eq!((job.scanned, job.objects), (5, 5));
    assert_eq!(listed(&client, "versions", "Key").await, kept);
    // Three requests for each key at most, instead of 200 in each partition.
    assert!(scans(&cluster, "bucket") <= 27);
}

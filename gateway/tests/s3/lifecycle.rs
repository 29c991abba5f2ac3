//! The execution of lifecycle rules.

use std::time::Duration;

use enfilade_gateway::jobs::TaskPhase;
use enfilade_gateway::jobs::{self, JobReport, JobSpec};
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::root::RootCommand;
use enfilade_meta::api::work::JobId;
use enfilade_meta::testing::{Turn, until};

use crate::jobs::{add_tier, split};
use crate::support::client::{Call, Client, call};
use crate::support::cluster::Cluster;

pub(crate) const PAST: &str = "<Expiration><Date>2020-01-01T00:00:00Z</Date></Expiration>";
pub(crate) const NONCURRENT: &str =
    "<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration>";

fn id() -> JobId {
    JobSpec::Lifecycle.standing_id().unwrap()
}

/// A configuration with one enabled rule per filter and actions.
pub(crate) fn rules(rules: &[(&str, &str)]) -> Call {
    let rule = |(filter, actions): &(&str, &str)| {
        format!("<Rule><Filter>{filter}</Filter><Status>Enabled</Status>{actions}</Rule>")
    };
    let rules: String = rules.iter().map(rule).collect();
    let xml = format!("<LifecycleConfiguration>{rules}</LifecycleConfiguration>");
    call("PUT", "/bucket").query("lifecycle", "").body(xml)
}

pub(crate) async fn shorten_day(cluster: &Cluster) {
    let edits = vec![jobs::set_day(Duration::from_secs(1)).unwrap()];
    let expected = None;
    (cluster.apply(RootCommand::EditDocuments { edits, expected })).await;
}

pub(crate) async fn versioned(cluster: &Cluster) -> Client {
    let client = cluster.bucket("bucket").await;
    let xml = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    let enable = call("PUT", "/bucket").query("versioning", "").body(xml);
    client.send(enable).await.expect(200);
    client
}

pub(crate) async fn listed(client: &Client, resource: &str, element: &str) -> Vec<String> {
    let list = call("GET", "/bucket").query(resource, "");
    client.send(list).await.expect(200).elements(element)
}

/// Runs the job until every partition has completed a pass.
pub(crate) async fn pass(cluster: &Cluster) -> JobReport {
    cluster.run_jobs();
    let is_done = |job: &JobReport| job.tasks.iter().all(|task| task.state == TaskPhase::Done);
    cluster.job_until(id(), is_done).await
}

#[tokio::test(start_paused = true)]
async fn only_objects_that_match_a_due_rule_expire() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    for key in ["log/a", "log/z", "logs", "later/a", "size/small"] {
        client.put(&format!("/bucket/{key}"), "1").await.expect(200);
    }
    client.put("/bucket/size/large", "123").await.expect(200);
    for (key, tags) in [("tag/yes", "k=v&o=p"), ("tag/no", "k=other")] {
        let put = call("PUT", &format!("/bucket/{key}")).header("x-amz-tagging", tags);
        client.send(put).await.expect(200);
    }
    split(&cluster, "bucket", "log/m").await;
    let large = "<And><Prefix>size/</Prefix><ObjectSizeGreaterThan>1</ObjectSizeGreaterThan></And>";
    let all = rules(&[
        ("<Prefix>log/</Prefix>", PAST),
        (
            "<Prefix>la</Prefix>",
            "<Expiration><Days>1</Days></Expiration>",
        ),
        (large, PAST),
        ("<Tag><Key>k</Key><Value>v</Value></Tag>", PAST),
    ]);
    client.send(all).await.expect(200);
    let job = pass(&cluster).await;
    assert_eq!(
        (job.scanned, job.objects, job.bytes, job.failed),
        (8, 4, 5, 0)
    );
    let left = listed(&client, "versions", "Key").await;
    assert_eq!(left, ["later/a", "logs", "size/small", "tag/no"]);
}

#[tokio::test(start_paused = true)]
async fn a_versioned_key_gets_a_marker_then_loses_its_versions_and_the_marker() {
    let cluster = Cluster::start().await;
    let client = versioned(&cluster).await;
    let mut kept = Vec::new();
    for _ in 0..5 {
        client.put("/bucket/gone", "data").await.expect(200);
        let put = client.put("/bucket/kept", "data").await.expect(200);
        kept.insert(0, put.header("x-amz-version-id").to_owned());
    }
    let gone = format!("<Expiration><Days>1</Days></Expiration>{NONCURRENT}");
    let two = "</NoncurrentDays><NewerNoncurrentVersions>2</NewerNoncurrentVersions>";
    let two = NONCURRENT.replace("</NoncurrentDays>", two);
    let all = rules(&[("<Prefix>g</Prefix>", &gone), ("<Prefix>k</Prefix>", &two)]);
    client.send(all).await.expect(200);
    shorten_day(&cluster).await;
    cluster.run_jobs();
    let left = async || listed(&client, "versions", "VersionId").await == kept[..3];
    until("three versions remain", left).await;
    // One marker was written, and it and seven versions were deleted, in several passes.
    cluster.job_until(id(), |job| job.objects == 9).await;
    let gone = client.head("/bucket/gone").await.expect(404);
    assert_eq!(gone.header("x-amz-delete-marker"), "false");
}

#[tokio::test(start_paused = true)]
async fn a_short_day_does_not_shorten_object_lock() {
    let cluster = Cluster::start().await;
    let client = versioned(&cluster).await;
    let lock = call("PUT", "/bucket").query("object-lock", "");
    let enabled = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>";
    let end = "</ObjectLockConfiguration>";
    let plain = lock.clone().body(format!("{enabled}{end}"));
    client.send(plain).await.expect(200);
    client.put("/bucket/free", "data").await.expect(200);
    let held = call("PUT", "/bucket/held").header("x-amz-object-lock-legal-hold", "ON");
    client.send(held).await.expect(200);
    shorten_day(&cluster).await;
    let rule = "<Rule><DefaultRetention><Mode>GOVERNANCE</Mode><Days>1</Days></DefaultRetention>\
                </Rule>";
    let retain = lock.body(format!("{enabled}{rule}{end}"));
    client.send(retain).await.expect(200);
    client.put("/bucket/retained", "data").await.expect(200);
    let actions = format!("<Expiration><Days>1</Days></Expiration>{NONCURRENT}");
    client.send(rules(&[("", &actions)])).await.expect(200);
    cluster.run_jobs();
    let spared = |job: &JobReport| job.skipped == 2 && job.scanned == 4;
    let job = cluster.job_until(id(), spared).await;
    let reason = "2 skipped: under retention or a legal hold, so not expired";
    assert_eq!(job.notes, [reason]);
    let left = listed(&client, "versions", "Size").await;
    assert_eq!(left, ["0", "4"]);
    client.get("/bucket/retained").await.expect(404);
}

#[tokio::test(start_paused = true)]
async fn abandoned_uploads_are_aborted_in_every_partition() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    for key in ["keep", "tmp/a", "tmp/m", "tmp/z"] {
        let create = call("POST", &format!("/bucket/{key}")).query("uploads", "");
        client.send(create).await.expect(200);
    }
    split(&cluster, "bucket", "tmp/m").await;
    let abort = "<AbortIncompleteMultipartUpload><DaysAfterInitiation>1</DaysAfterInitiation>\
                 </AbortIncompleteMultipartUpload>";
    let all = rules(&[("<Prefix>tmp/</Prefix>", abort)]);
    client.send(all).await.expect(200);
    assert_eq!(pass(&cluster).await.objects, 0);
    shorten_day(&cluster).await;
    let left = async || listed(&client, "uploads", "Key").await == ["keep"];
    until("one upload remains", left).await;
}

#[tokio::test(start_paused = true)]
async fn a_transition_needs_a_tier_and_leaves_the_object_readable() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let data = vec![7; 128 << 10];
    let put = client.put("/bucket/large", data.clone()).await.expect(200);
    client.put("/bucket/small", "data").await.expect(200);
    let cool = "<Transition><Date>2020-01-01T00:00:00Z</Date><StorageClass>COLD</StorageClass>\
                </Transition>";
    let refused = client.send(rules(&[("", cool)])).await;
    refused.refused(400, "InvalidStorageClass");
    let _tier = add_tier(&cluster).await;
    client.send(rules(&[("", cool)])).await.expect(200);
    let documents = cluster.gateway.view().documents();
    assert!(enfilade_gateway::transitions_to(&documents, "COLD").is_some());
    assert_eq!(pass(&cluster).await.objects, 1);
    let classes = listed(&client, "versions", "StorageClass").await;
    assert_eq!(classes, ["COLD", "STANDARD"]);
    let get = client.get("/bucket/large").await.expect(200);
    assert_eq!(get.header("etag"), put.header("etag"));
    assert!(get.body == data);
}

#[tokio::test(start_paused = true)]
async fn a_failure_is_reported_and_the_next_pass_repeats_it() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    client.put("/bucket/key", "data").await.expect(200);
    client.send(rules(&[("", PAST)])).await.expect(200);
    let error = MetadataError::Unavailable("no leader".to_owned());
    cluster.metadata.next([Turn::Fail(error)]);
    let job = pass(&cluster).await;
    assert_eq!((job.objects, job.failed), (0, 1));
    assert_eq!(
        job.notes,
        ["bucket/key: metadata service unavailable: no leader"]
    );
    shorten_day(&cluster).await;
    let job = cluster.job_until(id(), |job| job.objects == 1).await;
    assert_eq!(job.failed, 0);
}

//! The bucket of a NAS volume.

use std::time::Duration;

use enfilade_gateway::nas::{Volume, Volumes};
use enfilade_gateway::subject::Subject;
use enfilade_iam::ROOT_ACCOUNT;
use enfilade_meta::api::MetadataClient as _;
use enfilade_meta::api::root::RootCommand;
use enfilade_meta::api::work::Queue;

use crate::lifecycle::{NONCURRENT, PAST, listed, pass, rules, shorten_day, versioned};
use crate::support::client::call;
use crate::support::cluster::Cluster;

pub(crate) const EVERYTHING: &str =
    r#"{"Statement": [{"Effect": "Allow", "Action": "s3:*", "Resource": "*"}]}"#;

/// Attaches volume 1 with the user `nas`, beside the read-only volume 2.
pub(crate) async fn attach(cluster: &Cluster, bucket: &str) {
    let volume = |id, user: &str| Volume {
        id,
        epoch: 1,
        principal: format!("arn:aws:iam::{ROOT_ACCOUNT}:user/{user}"),
        attached: id == 1,
    };
    let view = cluster.metadata.watch(0, Duration::ZERO).await.unwrap();
    let volumes = Volumes(vec![volume(1, "nas"), volume(2, "reader")]);
    let edits = volumes.edits(view.buckets[bucket].id, 0);
    let expected = None;
    (cluster.apply(RootCommand::EditDocuments { edits, expected })).await;
}

async fn changes(cluster: &Cluster, volume: u64) -> Vec<String> {
    let work = cluster.metadata.work();
    let partition = work.status().await.unwrap()[0].partition;
    let entries = work.outbox(partition, Queue::Changes(volume), 0, 100).await;
    entries.unwrap().into_iter().map(|one| one.key).collect()
}

#[tokio::test(start_paused = true)]
async fn only_the_attached_volume_deletes_versions_and_it_hears_of_other_writes() {
    let cluster = Cluster::start().await;
    let root = versioned(&cluster).await;
    let nas = cluster.user("nas", Some(EVERYTHING)).await;
    attach(&cluster, "bucket").await;
    let own = nas.put("/bucket/own", "1").await.expect(200);
    let version = own.header("x-amz-version-id");
    root.put("/bucket/other", "2").await.expect(200);
    root.delete("/bucket/own").await.expect(204);

    let delete = || call("DELETE", "/bucket/own").query("versionId", version);
    root.send(delete()).await.refused(403, "AccessDenied");
    let many =
        format!("<Delete><Object><Key>own</Key><VersionId>{version}</VersionId></Object></Delete>");
    let many = root.send(call("POST", "/bucket").query("delete", "").body(many));
    assert_eq!(many.await.expect(200).elements("Code"), ["AccessDenied"]);
    root.put("/bucket/.enfilade/volume", "3")
        .await
        .refused(403, "AccessDenied");
    root.delete("/bucket/.enfilade/volume")
        .await
        .refused(403, "AccessDenied");
    let suspend = "<VersioningConfiguration><Status>Suspended</Status></VersioningConfiguration>";
    let suspend = call("PUT", "/bucket").query("versioning", "").body(suspend);
    nas.send(suspend).await.refused(409, "InvalidBucketState");

    nas.send(delete()).await.expect(204);
    assert_eq!(changes(&cluster, 1).await, ["other", "own"]);
    assert_eq!(changes(&cluster, 2).await, ["own", "other", "own", "own"]);
}

#[tokio::test(start_paused = true)]
async fn lifecycle_rules_expire_nothing_in_an_attached_bucket() {
    let cluster = Cluster::start().await;
    let client = versioned(&cluster).await;
    for body in ["old", "new"] {
        client.put("/bucket/key", body).await.expect(200);
    }
    attach(&cluster, "bucket").await;
    let before = listed(&client, "versions", "VersionId").await;
    shorten_day(&cluster).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    client
        .send(rules(&[("", PAST), ("", NONCURRENT)]))
        .await
        .expect(200);
    assert!(pass(&cluster).await.skipped >= 2);
    assert_eq!(listed(&client, "versions", "VersionId").await, before);
}

#[tokio::test(start_paused = true)]
async fn a_full_quota_admits_only_the_catalogs_and_the_marker_of_an_attached_volume() {
    let cluster = Cluster::start().await;
    let root = versioned(&cluster).await;
    let nas = cluster.user("nas", Some(EVERYTHING)).await;
    root.put("/bucket/full", "1").await.expect(200);
    let id = cluster.gateway.view().root().buckets["bucket"].id;
    crate::quotas::set(&cluster, Subject::Bucket(id), Some(1), Some(1)).await;
    let own = [
        "/bucket/.enfilade/catalog/1/manifest",
        "/bucket/.enfilade/volume",
    ];
    nas.put(own[0], "2").await.refused(403, "QuotaExceeded");
    attach(&cluster, "bucket").await;
    for path in own {
        nas.put(path, "2").await.expect(200);
        root.put(path, "2").await.refused(403, "AccessDenied");
    }
    for path in ["/bucket/file", "/bucket/.enfilade/files/1"] {
        nas.put(path, "2").await.refused(403, "QuotaExceeded");
    }
}

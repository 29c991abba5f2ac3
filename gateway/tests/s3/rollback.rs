//! The job that returns a versioned bucket to an earlier time.

use std::time::Duration;

use bytes::Bytes;
use enfilade_gateway::jobs::{JobReport, JobSpec, JobState};
use enfilade_gateway::rollback::obstacle;
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::env::Env;

use crate::compression::set_compression;
use crate::encryption::fixture::{MODES, PART, Upload, noise};
use crate::support::client::{Client, call};
use crate::support::cluster::Cluster;

async fn set_versioning(client: &Client, status: &str) {
    let xml =
        format!("<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>");
    let put = call("PUT", "/data").query("versioning", "").body(xml);
    client.send(put).await.expect(200);
}

async fn versioned() -> (Cluster, Client) {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("data").await;
    set_versioning(&client, "Enabled").await;
    (cluster, client)
}

/// A Unix time that lies strictly between the earlier and the later writes.
fn moment() -> u64 {
    std::thread::sleep(Duration::from_millis(2));
    let now_ms = Env::real().clock.wall_ms();
    std::thread::sleep(Duration::from_millis(2));
    now_ms
}

async fn roll_back(cluster: &Cluster, (to_ms, began_ms): (u64, u64), dry_run: bool) -> JobReport {
    let spec = JobSpec::Rollback {
        bucket: cluster.gateway.view().root().buckets["data"].id,
        prefix: "in/".to_owned(),
        to_ms,
        began_ms,
        dry_run,
    };
    let job = cluster.job(spec).await;
    assert_eq!(job.state, JobState::Done, "{job:?}");
    job
}

/// The numbers of versions and of delete markers.
async fn counts(client: &Client) -> [usize; 2] {
    let listed = client
        .send(call("GET", "/data").query("versions", ""))
        .await;
    ["<Version>", "<DeleteMarker>"].map(|element| listed.text().matches(element).count())
}

#[tokio::test(start_paused = true)]
async fn each_key_returns_to_its_state_without_losing_a_version() {
    let (cluster, client) = versioned().await;
    for key in [
        "in/same",
        "in/changed",
        "in/deleted",
        "in/both",
        "in/late",
        "in/gone",
        "out",
    ] {
        client
            .put(&format!("/data/{key}"), "good")
            .await
            .expect(200);
    }
    client.delete("/data/in/gone").await.expect(204);
    let to_ms = moment();
    for key in ["in/changed", "in/both", "in/new", "in/gone", "out"] {
        client.put(&format!("/data/{key}"), "bad").await.expect(200);
    }
    for key in ["in/deleted", "in/deleted", "in/both"] {
        client.delete(&format!("/data/{key}")).await.expect(204);
    }
    let times = (to_ms, moment());
    client.put("/data/in/late", "wanted").await.expect(200);
    let before = counts(&client).await;
    for dry_run in [true, false] {
        assert_eq!(counts(&client).await, before);
        let job = roll_back(&cluster, times, dry_run).await;
        assert_eq!(
            (job.objects, job.bytes, job.skipped, job.failed),
            (5, 8, 1, 0)
        );
    }
    for (key, body) in [
        ("in/same", "good"),
        ("in/changed", "good"),
        ("in/deleted", "good"),
        ("in/both", "good"),
        ("in/late", "wanted"),
        ("out", "bad"),
    ] {
        assert_eq!(
            client.get(&format!("/data/{key}")).await.text(),
            body,
            "{key}"
        );
    }
    for key in ["in/new", "in/gone"] {
        client.get(&format!("/data/{key}")).await.expect(404);
    }
    // Two copies and two markers were added, and two markers removed.
    assert_eq!(counts(&client).await, [before[0] + 2, before[1]]);
    let again = roll_back(&cluster, times, false).await;
    assert_eq!((again.objects, again.skipped), (0, 1));
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_copy_has_the_bytes_etag_and_parts_of_any_kind_of_version() {
    let (cluster, client) = versioned().await;
    set_compression(&cluster, "data", true, true).await;
    let zeros = Bytes::from(vec![0; PART]);
    let mut written = Vec::new();
    for (number, mode) in MODES.into_iter().enumerate() {
        for body in [
            Bytes::new(),
            noise(300, 1),
            noise(200_000, 2),
            zeros.slice(..300_000),
        ] {
            let path = format!("/data/in/{number}-{}", body.len());
            mode.put(&client, &path, &body).await;
            written.push((mode, mode.get(&client, &path).await, path));
        }
        let path = format!("/data/in/{number}-parts");
        let mut upload = Upload::create(&client, mode, call("POST", &path)).await;
        upload.add(1, |part| part.body(zeros.clone())).await;
        upload.add(7, |part| part.body(noise(3000, 3))).await;
        upload.complete().await;
        written.push((mode, mode.get(&client, &path).await, path));
    }
    let to_ms = moment();
    for (.., path) in &written {
        client.put(path, "bad").await.expect(200);
    }
    let job = roll_back(&cluster, (to_ms, moment()), false).await;
    assert_eq!(
        (job.objects, job.failed),
        (written.len() as u64, 0),
        "{job:?}"
    );
    for (mode, before, path) in written {
        let after = mode.get(&client, &path).await;
        assert!(after.body == before.body, "{path}");
        assert_eq!(after.header("etag"), before.header("etag"), "{path}");
    }
    let part = call("HEAD", "/data/in/0-parts").query("partNumber", "2");
    assert_eq!(client.send(part).await.header("content-length"), "3000");
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn markers_stay_if_a_replica_would_keep_them_and_a_differing_replica_is_named() {
    let ((cluster, client), peer) = (versioned().await, Cluster::start().await);
    let there = peer.bucket("there").await;
    cluster
        .add_remote(RemoteId(1), "PEER", "s3://there", Some(&there))
        .await;
    let rule = "<ReplicationConfiguration><Role></Role><Rule><Status>Enabled</Status><Destination>\
                <Bucket>arn:aws:s3:::PEER</Bucket></Destination></Rule></ReplicationConfiguration>";
    let filtered = "</Status><Filter></Filter><DeleteMarkerReplication><Status>Disabled</Status>\
                    </DeleteMarkerReplication>";
    let rule = rule.replace("</Status>", filtered);
    let put = call("PUT", "/data").query("replication", "").body(rule);
    client.send(put).await.expect(200);
    client.put("/data/in/deleted", "good").await.expect(200);
    let to_ms = moment();
    client.delete("/data/in/deleted").await.expect(204);
    client.put("/data/in/new", "bad").await.expect(200);
    let job = roll_back(&cluster, (to_ms, moment()), false).await;
    assert!(
        job.notes[0].starts_with("replica PEER will differ"),
        "{job:?}"
    );
    assert_eq!(client.get("/data/in/deleted").await.text(), "good");
    assert_eq!(counts(&client).await, [3, 2]);
    cluster.stop().await;
    peer.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_bucket_that_does_not_keep_the_versions_is_refused_and_loses_none() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("data").await;
    let refusal = async |prefix, days: u64| {
        cluster.refresh().await;
        let (root, documents) = (
            cluster.gateway.view().root(),
            cluster.gateway.view().documents(),
        );
        obstacle(
            &documents,
            (&root.buckets["data"], prefix),
            0,
            days * 86_400_000,
        )
    };
    assert!(
        refusal("", 0)
            .await
            .unwrap()
            .contains("meta restore --latest --until")
    );
    client.put("/data/in/null", "only").await.expect(200);
    set_versioning(&client, "Enabled").await;
    let rule = "<LifecycleConfiguration><Rule><Status>Enabled</Status><Prefix>tmp/</Prefix>\
                <NoncurrentVersionExpiration><NoncurrentDays>3</NoncurrentDays>\
                </NoncurrentVersionExpiration></Rule></LifecycleConfiguration>";
    client
        .send(call("PUT", "/data").query("lifecycle", "").body(rule))
        .await
        .expect(200);
    for (prefix, days, is_refused) in [
        ("", 3, false),
        ("", 4, true),
        ("tmp/a", 4, true),
        ("in/", 4, false),
    ] {
        assert_eq!(
            refusal(prefix, days).await.is_some(),
            is_refused,
            "{prefix} {days}"
        );
    }
    let to_ms = moment();
    client.put("/data/in/null", "bad").await.expect(200);
    // As if it were suspended while the job runs: a write would replace the `null` version.
    set_versioning(&client, "Suspended").await;
    assert_eq!(
        roll_back(&cluster, (to_ms, moment()), false).await.failed,
        1
    );
    let null = call("GET", "/data/in/null").query("versionId", "null");
    assert_eq!(client.send(null).await.text(), "only");
    assert_eq!(counts(&client).await, [2, 0]);
    cluster.stop().await;
}

//! Replication between two gateways.

mod conflicts;
mod foreign;
mod keys;
mod outages;
mod tags;

use std::time::Duration;

use enfilade_gateway::jobs::{JobReport, JobSpec};
use enfilade_meta::api::MetadataClient as _;
use enfilade_meta::api::class::Compression;
use enfilade_meta::api::command::{KeyOp, WriteRequest};
use enfilade_meta::api::extension::{Amendment, Extension};
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::work::Queue;
use enfilade_placement::RequestId;

use crate::support::client::{Call, Client, call};
use crate::support::cluster::Cluster;

const MARKERS: &str = "<DeleteMarkerReplication><Status>Enabled</Status></DeleteMarkerReplication>";
const DELETES: &str = "<DeleteReplication><Status>Enabled</Status></DeleteReplication>";
const STATUS: &str = "x-amz-replication-status";
const ORIGIN: &str = "x-enfilade-replica";

/// A cluster with one bucket, and a remote `PEER` that is the other site's bucket.
struct Site {
    cluster: Cluster,
    client: Client,
    bucket: &'static str,
}

async fn sites(versioned: [bool; 2]) -> (Site, Site) {
    let short_lease = |settings: &mut enfilade_gateway::GatewaySettings| {
        settings.view.lease = Duration::from_secs(1);
        settings.view.poll = Duration::from_millis(100);
    };
    let (here, there) = (Cluster::with(short_lease).await, Cluster::start().await);
    // The clusters have the same id, so their buckets need different ones.
    there.bucket("first").await;
    let (here, there) = (
        Site::new(here, "here").await,
        Site::new(there, "there").await,
    );
    for ((site, peer), is_versioned) in [(&here, &there), (&there, &here)]
        .into_iter()
        .zip(versioned)
    {
        let url = format!("s3://{}", peer.bucket);
        site.cluster
            .add_remote(RemoteId(1), "PEER", &url, Some(&peer.client))
            .await;
        if is_versioned {
            let xml = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
            site.ok(site.call("PUT", "").query("versioning", "").body(xml))
                .await;
        }
    }
    (here, there)
}

fn rules(remote: &str, options: &str) -> String {
    format!(
        "<ReplicationConfiguration><Role></Role><Rule><Status>Enabled</Status>{options}\
         <Destination><Bucket>arn:aws:s3:::{remote}</Bucket></Destination></Rule>\
         </ReplicationConfiguration>"
    )
}

impl Site {
    async fn new(cluster: Cluster, bucket: &'static str) -> Self {
        let client = cluster.bucket(bucket).await;
        Self {
            cluster,
            client,
            bucket,
        }
    }

    fn call(&self, method: &'static str, key: &str) -> Call {
        call(method, &format!("/{}/{key}", self.bucket))
    }

    /// Sends a request that must succeed, and returns its version id, if any.
    async fn ok(&self, call: Call) -> String {
        let answer = self.client.send(call).await;
        assert!(answer.status.is_success(), "{}", answer.text());
        let version = answer.headers.get("x-amz-version-id");
        version.map_or_else(String::new, |id| id.to_str().unwrap().to_owned())
    }

    async fn put(&self, key: &str, body: &'static str) -> String {
        self.ok(self.call("PUT", key).body(body)).await
    }

    async fn replicate(&self, options: &str) {
        let put = self.call("PUT", "").query("replication", "");
        self.ok(put.body(rules("PEER", options))).await;
    }

    async fn status(&self, key: &str) -> Option<String> {
        let answer = self.client.send(self.call("HEAD", key)).await.expect(200);
        let status = answer.headers.get(STATUS);
        status.map(|value| value.to_str().unwrap().to_owned())
    }

    /// The contents of a key's versions, oldest first, with `-` for a delete marker.
    async fn history(&self, key: &str) -> Vec<String> {
        let list = self
            .call("GET", "")
            .query("versions", "")
            .query("prefix", key);
        let mut ids = self
            .client
            .send(list)
            .await
            .expect(200)
            .elements("VersionId");
        ids.sort_by_key(|id| (id.len(), id.clone()));
        let mut contents = Vec::new();
        for id in ids {
            let answer = self
                .client
                .send(self.call("GET", key).query("versionId", &id))
                .await;
            let is_marker = answer.status == 405;
            contents.push(if is_marker {
                "-".to_owned()
            } else {
                answer.expect(200).text()
            });
        }
        contents
    }

    async fn drain(&self) -> JobReport {
        self.cluster.drain(Queue::Replication(RemoteId(1))).await
    }

    async fn backfill(&self, recheck: bool, dry_run: bool) -> JobReport {
        let bucket = self.cluster.gateway.view().root().buckets[self.bucket].id;
        let report = self
            .cluster
            .job(JobSpec::Backfill {
                bucket,
                recheck,
                dry_run,
            })
            .await;
        assert_eq!((report.failed, &report.error), (0, &None));
        self.drain().await;
        report
    }
}

#[tokio::test(start_paused = true)]
async fn the_configuration_names_a_registered_remote_and_needs_a_grant() {
    let (here, _there) = sites([false; 2]).await;
    let (client, at) = (&here.client, |method| {
        here.call(method, "").query("replication", "")
    });
    let unknown = client.send(at("PUT").body(rules("OTHER", ""))).await;
    assert!(
        unknown
            .refused(400, "InvalidArgument")
            .text()
            .contains("remote add")
    );
    here.replicate(MARKERS).await;
    let stored = client.send(at("GET")).await.expect(200);
    assert_eq!(stored.element("Bucket").unwrap(), "arn:aws:s3:::PEER");
    client.send(at("DELETE")).await.expect(204);
    client.send(at("GET")).await.expect(404);

    let tenant = here.cluster.account("tenant").await;
    tenant.send(call("PUT", "/own")).await.expect(200);
    let put = call("PUT", "/own")
        .query("replication", "")
        .body(rules("PEER", ""));
    tenant.send(put).await.refused(403, "AccessDenied");
}

#[tokio::test(start_paused = true)]
async fn objects_arrive_with_their_keys_attributes_and_encryption() {
    let (here, there) = sites([true, true]).await;
    here.replicate("<Filter><Prefix>in</Prefix></Filter>").await;
    let key = "in//../a b+é/";
    let headers = [
        ("content-type", "text/plain"),
        ("x-amz-meta-colour", "=?UTF-8?B?Z3LDvG4=?="),
        ("x-amz-server-side-encryption", "AES256"),
    ];
    let put = here
        .call("PUT", key)
        .header("x-amz-tagging", "a=b%26c")
        .body("secret");
    here.ok(headers
        .iter()
        .fold(put, |put, (name, value)| put.header(name, value)))
        .await;
    here.put("in/empty", "").await;
    here.put("out", "stays").await;
    assert_eq!(here.status(key).await.unwrap(), "PENDING");
    assert_eq!(here.drain().await.objects, 2);

    let replica = there.client.send(there.call("GET", key)).await.expect(200);
    assert_eq!(
        (replica.text().as_str(), replica.header(STATUS)),
        ("secret", "REPLICA")
    );
    for (name, value) in headers {
        assert_eq!(replica.header(name), value);
    }
    assert!(!replica.headers.contains_key("x-amz-meta-enfilade-origin"));
    let tags = there
        .client
        .send(there.call("GET", key).query("tagging", ""))
        .await;
    assert_eq!(tags.element("Value").unwrap(), "b&amp;c");
    assert_eq!(here.status(key).await.unwrap(), "COMPLETED");
    assert_eq!(there.history("in/empty").await, [""]);
    assert_eq!(
        (here.status("out").await, there.history("out").await),
        (None, vec![])
    );
}

#[tokio::test(start_paused = true)]
async fn a_multipart_object_keeps_its_etag() {
    let (here, there) = sites([false; 2]).await;
    // The first part is compressed at the source only.
    crate::compression::set_compression(&here.cluster, "here", true, false).await;
    here.replicate("").await;
    let created = here
        .client
        .send(here.call("POST", "big").query("uploads", ""))
        .await;
    let (upload, mut parts) = (created.element("UploadId").unwrap(), String::new());
    for (number, body) in [("1", vec![1; 5 << 20]), ("2", vec![2; 3])] {
        let put = here
            .call("PUT", "big")
            .query("uploadId", &upload)
            .query("partNumber", number);
        let part = here.client.send(put.body(body)).await.expect(200);
        let etag = part.header("etag");
        parts += &format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>");
    }
    let xml = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
    here.ok(here
        .call("POST", "big")
        .query("uploadId", &upload)
        .body(xml))
        .await;
    here.drain().await;
    let (ours, theirs) = (
        here.client.get("/here/big").await,
        there.client.get("/there/big").await,
    );
    assert_eq!(
        (theirs.header("etag"), theirs.header(STATUS)),
        (ours.header("etag"), "REPLICA")
    );
    assert!(theirs.body == ours.body);
}

#[tokio::test(start_paused = true)]
async fn deletes_are_replicated_only_on_request() {
    let (here, there) = sites([true, true]).await;
    let delete_version = |id: &str| here.ok(here.call("DELETE", "k").query("versionId", id));
    here.replicate("").await;
    let versions = [here.put("k", "1").await, here.put("k", "2").await];
    here.drain().await;
    here.ok(here.call("DELETE", "k")).await;
    delete_version(&versions[0]).await;
    here.put("k", "3").await;
    here.drain().await;
    assert_eq!(there.history("k").await, ["1", "2", "3"]);

    here.replicate(&[MARKERS, DELETES].concat()).await;
    let marker = here.ok(here.call("DELETE", "k")).await;
    delete_version(&versions[1]).await;
    here.drain().await;
    assert_eq!(there.history("k").await, ["1", "3", "-"]);
    delete_version(&marker).await;
    here.drain().await;
    assert_eq!(there.history("k").await, ["1", "3"]);
}

#[tokio::test(start_paused = true)]
async fn a_delete_marker_erases_a_replica_only_under_a_rule_with_permanent_deletes() {
    for is_suspended in [false, true] {
        let (here, there) = sites([true, is_suspended]).await;
        if is_suspended {
            let xml = "<VersioningConfiguration><Status>Suspended</Status>\
                       </VersioningConfiguration>";
            let suspend = there.call("PUT", "").query("versioning", "");
            there.ok(suspend.body(xml)).await;
        }
        let read = async || there.client.send(there.call("GET", "k")).await;
        here.replicate(MARKERS).await;
        here.put("k", "1").await;
        here.ok(here.call("DELETE", "k")).await;
        let job = here.drain().await;
        assert_eq!((job.skipped, job.failed), (1, 0));
        assert!(job.notes[0].contains("--permanent-deletes"), "{job:#?}");
        here.backfill(true, false).await;
        here.drain().await;
        assert_eq!(read().await.expect(200).text(), "1");

        here.replicate(&[MARKERS, DELETES].concat()).await;
        here.backfill(false, false).await;
        here.drain().await;
        read().await.expect(404);
    }
}

#[tokio::test(start_paused = true)]
async fn an_unversioned_delete_spares_the_objects_of_others() {
    let (here, there) = sites([false; 2]).await;
    here.replicate(DELETES).await;
    for key in ["ours", "theirs"] {
        here.put(key, "1").await;
    }
    here.drain().await;
    there.put("theirs", "own").await;
    for key in ["ours", "theirs"] {
        here.ok(here.call("DELETE", key)).await;
    }
    here.drain().await;
    assert!(there.history("ours").await.is_empty());
    assert_eq!(there.history("theirs").await, ["own"]);
}

#[tokio::test(start_paused = true)]
async fn tags_change_on_the_same_version() {
    let (here, there) = sites([true, true]).await;
    here.replicate("").await;
    let old = here.put("k", "1").await;
    here.put("k", "2").await;
    here.drain().await;
    let xml = "<Tagging><TagSet><Tag><Key>k</Key><Value>v</Value></Tag></TagSet></Tagging>";
    here.ok(here
        .call("PUT", "k")
        .query("tagging", "")
        .query("versionId", &old)
        .body(xml))
        .await;
    here.drain().await;
    assert_eq!(there.history("k").await, ["1", "2"]);
    let listed = there
        .client
        .send(there.call("GET", "").query("versions", ""))
        .await;
    let mut values = Vec::new();
    for id in listed.elements("VersionId") {
        let get = there
            .call("GET", "k")
            .query("tagging", "")
            .query("versionId", &id);
        values.push(there.client.send(get).await.element("Value"));
    }
    assert_eq!(values, [None, Some("v".to_owned())]);
}

#[tokio::test(start_paused = true)]
async fn a_lock_is_strengthened_but_never_weakened() {
    let (here, there) = sites([true, true]).await;
    let enabled = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>\
                   </ObjectLockConfiguration>";
    for site in [&here, &there] {
        site.ok(site.call("PUT", "").query("object-lock", "").body(enabled))
            .await;
    }
    here.replicate(DELETES).await;
    let version = here.put("k", "1").await;
    here.drain().await;
    for status in ["ON", "OFF"] {
        let xml = format!("<LegalHold><Status>{status}</Status></LegalHold>");
        here.ok(here.call("PUT", "k").query("legal-hold", "").body(xml))
            .await;
        here.drain().await;
        let replica = there.client.head("/there/k").await;
        assert_eq!(replica.header("x-amz-object-lock-legal-hold"), "ON");
    }
    here.ok(here.call("DELETE", "k").query("versionId", &version))
        .await;
    assert_eq!(here.drain().await.failed, 1);
    assert_eq!(there.history("k").await, ["1"]);
}

#[tokio::test(start_paused = true)]
async fn a_backfill_keeps_the_order_of_versions_and_the_newest_current() {
    let (here, there) = sites([true, true]).await;
    for key in ["hidden", "late", "plain"] {
        here.put(key, "1").await;
        here.ok(here.call("DELETE", key)).await;
        here.put(key, "2").await;
    }
    here.ok(here.call("DELETE", "hidden")).await;
    here.replicate(MARKERS).await;
    here.put("late", "3").await;
    here.drain().await;
    assert_eq!(here.backfill(false, true).await.objects, 10);
    assert!(there.history("plain").await.is_empty());

    here.backfill(false, false).await;
    for _ in 0..2 {
        assert_eq!(there.history("hidden").await, ["1", "-", "2", "-"]);
        assert_eq!(there.history("late").await, ["3", "1", "-", "2", "3"]);
        assert_eq!(there.history("plain").await, ["1", "-", "2"]);
        assert_eq!(here.backfill(false, true).await.objects, 0);
        here.backfill(true, false).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_recheck_replaces_a_lost_replica() {
    let (here, there) = sites([false; 2]).await;
    here.replicate("").await;
    here.put("k", "1").await;
    here.drain().await;
    there.ok(there.call("DELETE", "k")).await;
    here.backfill(true, false).await;
    assert_eq!(there.history("k").await, ["1"]);
}

#[tokio::test(start_paused = true)]
async fn the_backlog_waits_for_the_destination() {
    let (here, there) = sites([true, true]).await;
    here.replicate("").await;
    let policy = r#"{"Statement": {"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject",
        "Resource": "arn:aws:s3:::there/*"}}"#;
    there
        .ok(there.call("PUT", "").query("policy", "").body(policy))
        .await;
    here.put("k", "1").await;
    here.put("k", "2").await;
    let queue = Queue::Replication(RemoteId(1));
    let stalled = here
        .cluster
        .queue_until(queue, |job| job.error.is_some())
        .await;
    assert_eq!((stalled.backlog.unwrap().entries, stalled.failed), (2, 0));
    assert_eq!(here.status("k").await.unwrap(), "PENDING");
    there.ok(there.call("DELETE", "").query("policy", "")).await;
    here.drain().await;
    assert_eq!(there.history("k").await, ["1", "2"]);
}

#[tokio::test(start_paused = true)]
async fn a_customer_key_fails_visibly_until_no_rule_applies() {
    let (here, there) = sites([false; 2]).await;
    here.replicate("").await;
    let sealed = |call: Call| {
        let name = |end| format!("x-amz-server-side-encryption-customer-{end}");
        call.header(&name("algorithm"), "AES256")
            .header(&name("key"), &format!("{}=", "A".repeat(43)))
            .header(&name("key-md5"), "cLyPS3KoaSFGi/joRB3OUQ==")
    };
    here.ok(sealed(here.call("PUT", "sealed").body("1"))).await;
    here.put("after", "2").await;
    let report = here.drain().await;
    assert!(
        report.failed == 1 && report.notes[0].contains("SSE-C"),
        "{report:?}"
    );
    let head = || here.client.send(sealed(here.call("HEAD", "sealed")));
    assert_eq!(head().await.header(STATUS), "FAILED");
    assert!(there.history("sealed").await.is_empty());
    assert_eq!(there.history("after").await, ["2"]);
    here.ok(here.call("DELETE", "").query("replication", ""))
        .await;
    here.backfill(false, false).await;
    assert!(!head().await.expect(200).headers.contains_key(STATUS));
}

#[tokio::test(start_paused = true)]
async fn an_object_with_a_corrupt_key_fails_and_holds_up_no_other() {
    let (here, there) = sites([true, true]).await;
    here.replicate("").await;
    let put = here.call("PUT", "key").body("1");
    here.ok(put.header("x-amz-server-side-encryption", "AES256"))
        .await;
    let metadata = &here.cluster.metadata.inner;
    let bucket = here.cluster.gateway.view().root().buckets[here.bucket].clone();
    let at = ObjectKey::new(bucket.id, "key");
    let record = metadata.record(&at, None).await.unwrap().unwrap();
    let mut encryption = record.extensions().encryption().unwrap().clone();
    *encryption.wrapped_key.last_mut().unwrap() ^= 1;
    let corrupt = WriteRequest {
        request: RequestId::new(1),
        bucket: bucket.id,
        revision: bucket.revision,
        key: at.key,
        op: KeyOp::Amend {
            stamp: record.stamp,
            revision: record.revision(),
            at_ms: record.modified_ms,
            change: Amendment::Extension(Extension::Encryption(encryption)),
        },
    };
    metadata.write(corrupt).await.unwrap().unwrap();
    here.put("key", "2").await;

    let report = here.drain().await;
    assert_eq!(report.failed, 1, "{report:?}");
    assert!(
        format!("{report:?}").contains("wrapped key is corrupt"),
        "{report:?}"
    );
    assert_eq!(there.history("key").await, ["2"]);
}

#[tokio::test(start_paused = true)]
async fn buckets_that_replicate_to_each_other_converge() {
    let (here, there) = sites([true, true]).await;
    for (site, body) in [(&here, "1"), (&there, "2")] {
        site.replicate(MARKERS).await;
        site.put("both", body).await;
        site.put(site.bucket, body).await;
    }
    here.ok(here.call("DELETE", "here")).await;
    let failed = here.drain().await.failed + there.drain().await.failed;
    here.drain().await;
    assert_eq!(failed, 1, "exactly one write loses the conflict");
    assert_eq!(
        here.history("both").await.last(),
        there.history("both").await.last()
    );
    for site in [&here, &there] {
        assert_eq!(site.history("here").await, ["1", "-"]);
        assert_eq!(site.history("there").await, ["2"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_destination_refuses_duplicate_stale_and_unauthorized_replicas() {
    let (_here, there) = sites([true, true]).await;
    let origin = |n: u64| format!("elsewhere/{}/{n}", enfilade_placement::Stamp::new(n));
    let put = |n: u64| {
        there
            .call("PUT", "k")
            .header(ORIGIN, &origin(n))
            .body(n.to_string())
    };
    there.ok(put(2)).await;
    there.client.send(put(2)).await.expect(412);
    there
        .client
        .send(put(1))
        .await
        .refused(400, "ReplicaSuperseded");
    there
        .ok(there.call("DELETE", "k").header(ORIGIN, &origin(4)))
        .await;
    there
        .client
        .send(put(3))
        .await
        .refused(400, "ReplicaSuperseded");
    let malformed = there.call("PUT", "k").header(ORIGIN, "a/b");
    there
        .client
        .send(malformed)
        .await
        .refused(400, "InvalidArgument");
    let policy = r#"{"Statement": {"Effect": "Allow", "Action": "s3:PutObject", "Resource": "*"}}"#;
    let writer = there.cluster.user("writer", Some(policy)).await;
    writer.send(put(5)).await.refused(403, "AccessDenied");
    assert_eq!(there.history("k").await, ["2", "-"]);
}

#[tokio::test(start_paused = true)]
async fn a_replica_gets_the_class_of_the_rule_or_else_that_of_its_bucket() {
    let ((here, there), class) = (sites([true, true]).await, "x-amz-storage-class");
    here.cluster
        .add_class("FAST", "2+2", Compression::Off)
        .await;
    there
        .cluster
        .add_class("SLOW", "4+1", Compression::Off)
        .await;
    let named = "</Bucket><StorageClass>SLOW</StorageClass>";
    for (key, destination, expected) in [("a", "</Bucket>", ""), ("b", named, "SLOW")] {
        let xml = rules("PEER", "").replace("</Bucket>", destination);
        here.ok(here.call("PUT", "").query("replication", "").body(xml))
            .await;
        here.ok(here.call("PUT", key).header(class, "FAST").body("data"))
            .await;
        here.cluster.drain(Queue::Replication(RemoteId(1))).await;
        let replica = there.client.send(there.call("HEAD", key)).await.expect(200);
        assert_eq!(replica.header(class), expected);
    }
}

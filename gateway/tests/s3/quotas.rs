//! Quotas of buckets and users, through one gateway and through two.

use std::sync::Arc;

use enfilade_gateway::quota::Quota;
use enfilade_gateway::subject::{QUOTA, Subject};
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::document::DocumentEdit;
use enfilade_meta::call::Call as MetadataCall;
use enfilade_meta::testing::Turn;
use enfilade_placement::BucketId;
use futures::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Barrier;

use crate::forms;
use crate::multipart::{begin, complete, etag, part};
use crate::support::client::{Answer, Call, Client, Payload, call};
use crate::support::cluster::Cluster;
use crate::versions::versioning;

const ALLOW_ALL: &str = r#"{"Version": "2012-10-17",
    "Statement": [{"Effect": "Allow", "Action": "s3:*", "Resource": "*"}]}"#;

fn id(cluster: &Cluster, bucket: &str) -> BucketId {
    cluster.gateway.view().root().buckets[bucket].id
}

pub(crate) async fn set(
    cluster: &Cluster,
    subject: Subject,
    bytes: Option<u64>,
    objects: Option<u64>,
) {
    let body = serde_json::to_vec(&Quota { bytes, objects }).unwrap();
    let edit = DocumentEdit::put(subject.key(QUOTA), body);
    cluster.edit(vec![edit]).await;
}

/// A cluster with one bucket that has this quota.
async fn limited(name: &str, bytes: Option<u64>, objects: Option<u64>) -> (Cluster, Client) {
    let cluster = Cluster::start().await;
    let client = cluster.bucket(name).await;
    set(
        &cluster,
        Subject::Bucket(id(&cluster, name)),
        bytes,
        objects,
    )
    .await;
    (cluster, client)
}

fn exceeded(answer: Answer) -> Answer {
    answer.refused(403, "QuotaExceeded")
}

/// Sends the head of a request with one more header, and then `body`.
async fn start_request(client: &Client, call: Call, header: &str, body: &[u8]) -> TcpStream {
    let request = client.signed(&call.payload(Payload::Unsigned));
    let mut head = format!("PUT {} HTTP/1.1\r\n{header}\r\n", request.uri());
    for (name, value) in request.headers() {
        if name != "content-length" {
            head.push_str(&format!("{name}: {}\r\n", value.to_str().unwrap()));
        }
    }
    let mut stream = TcpStream::connect(client.address).await.unwrap();
    let bytes = [head.as_bytes(), b"\r\n", body].concat();
    stream.write_all(&bytes).await.unwrap();
    stream
}

async fn expect_refusal(mut stream: TcpStream) {
    let mut response = Vec::new();
    while !response.ends_with(b"</Error>") {
        response.push(stream.read_u8().await.unwrap());
    }
    let response = String::from_utf8(response).unwrap();
    assert!(response.starts_with("HTTP/1.1 403"), "{response}");
    assert!(response.contains("QuotaExceeded"), "{response}");
}

#[tokio::test(start_paused = true)]
async fn a_full_bucket_refuses_growth_and_serves_everything_else() {
    let (cluster, client) = limited("bucket", Some(100_000), Some(3)).await;
    exceeded(client.put("/bucket/a", vec![1; 100_001]).await);
    client.put("/bucket/a", vec![1; 60_000]).await.expect(200);
    client.put("/bucket/b", vec![2; 40_000]).await.expect(200);
    let refusal = exceeded(client.put("/bucket/c", "x").await);
    assert!(
        refusal
            .text()
            .contains("size quota (97.6 KiB) of the bucket")
    );
    exceeded(client.put("/bucket/b", vec![3; 40_001]).await);
    assert_eq!(client.get("/bucket/b").await.body, vec![2; 40_000]);
    let copy = |to| call("PUT", to).header("x-amz-copy-source", "/bucket/b");
    exceeded(client.send(copy("/bucket/c")).await);
    client.put("/bucket/b", vec![3; 40_000]).await.expect(200);
    client.put("/bucket/empty", "").await.expect(200);
    let refusal = exceeded(client.put("/bucket/another", "").await);
    assert!(refusal.text().contains("object quota (3)"));

    client.delete("/bucket/a").await.expect(204);
    client.send(copy("/bucket/c")).await.expect(200);
    // Above a lowered quota, an object can still be replaced by one that is no larger.
    set(
        &cluster,
        Subject::Bucket(id(&cluster, "bucket")),
        Some(1),
        Some(1),
    )
    .await;
    client.put("/bucket/c", vec![4; 39_000]).await.expect(200);
    exceeded(client.put("/bucket/c", vec![4; 39_001]).await);

    let families = cluster.registry.gather();
    let metrics = prometheus::TextEncoder::new().encode_to_string(&families);
    let counted = "quota_refusals_total{resource=\"bytes\",scope=\"bucket\"} 5\n";
    assert!(metrics.unwrap().contains(counted));
}

#[tokio::test(start_paused = true)]
async fn a_body_is_refused_before_it_is_sent_or_as_soon_as_it_is_too_long() {
    let (_cluster, client) = limited("forms", Some(1000), None).await;
    let put = || call("PUT", "/forms/up/key");
    let announced = "content-length: 1001\r\nexpect: 100-continue";
    expect_refusal(start_request(&client, put(), announced, b"").await).await;
    // The body never ends.
    let chunks = format!("258\r\n{}\r\n", "x".repeat(600)).repeat(2);
    let chunked = "transfer-encoding: chunked";
    expect_refusal(start_request(&client, put(), chunked, chunks.as_bytes()).await).await;

    let fields = forms::signed(&client, &[], &[("key", "up/key")]);
    exceeded(forms::post(&client, &fields, &[1; 1001]).await);
    client.head("/forms/up/key").await.expect(404);
    for _ in 0..2 {
        forms::post(&client, &fields, &[1; 1000]).await.expect(204);
    }
}

#[tokio::test(start_paused = true)]
async fn parts_count_and_an_upload_completes_at_the_quota() {
    let (_cluster, client) = limited("bucket", Some(1000), Some(2)).await;
    client.put("/bucket/source", vec![1; 400]).await.expect(200);
    let upload = begin(&client, "/bucket/key").await;
    let create = call("POST", "/bucket/other").query("uploads", "");
    exceeded(client.send(create).await);
    let part = |number| part("/bucket/key", &upload, number);
    client.send(part("1").body(vec![2; 600])).await.expect(200);
    exceeded(client.send(part("2").body("x")).await);
    let copy = part("2").header("x-amz-copy-source", "/bucket/source");
    exceeded(client.send(copy).await);
    exceeded(client.put("/bucket/source", vec![1; 401]).await);
    let again = client.send(part("1").body(vec![3; 600])).await.expect(200);
    let complete = complete("/bucket/key", &upload, &[("1", &etag(&again))]);
    client.send(complete).await.expect(200);
    assert_eq!(client.get("/bucket/key").await.body, vec![3; 600]);
}

#[tokio::test(start_paused = true)]
async fn noncurrent_versions_count_and_delete_markers_do_not() {
    let (_cluster, client) = limited("bucket", Some(30), Some(3)).await;
    let put = async || client.put("/bucket/key", vec![1; 10]).await;
    put().await.expect(200);
    versioning(&client, "Enabled").await.expect(200);
    put().await.expect(200);
    let newest = put().await.expect(200);
    exceeded(put().await);
    client.delete("/bucket/key").await.expect(204);
    exceeded(put().await);
    // The write replaces the first version, which is the null version.
    versioning(&client, "Suspended").await.expect(200);
    put().await.expect(200);
    exceeded(client.put("/bucket/other", "x").await);
    let version = newest.header("x-amz-version-id");
    let delete = call("DELETE", "/bucket/key").query("versionId", version);
    client.send(delete).await.expect(204);
    client.put("/bucket/other", "x").await.expect(200);
}

#[tokio::test(start_paused = true)]
async fn a_user_is_charged_for_its_buckets_whoever_writes_to_them() {
    let cluster = Cluster::start().await;
    let root = cluster.bucket("shared").await;
    let alice = cluster.user("alice", Some(ALLOW_ALL)).await;
    let tenant = cluster.account("tenant").await;
    for (name, client) in [("alice", &alice), ("tenant", &tenant)] {
        for bucket in [format!("/{name}-1"), format!("/{name}-2")] {
            client.send(call("PUT", &bucket)).await.expect(200);
        }
        let put = async |to: &str, len| client.put(&format!("/{name}-{to}"), vec![1; len]).await;
        put("1/a", 60).await.expect(200);
        set(&cluster, Subject::User(name.to_owned()), Some(100), None).await;
        exceeded(put("2/a", 41).await);
        put("2/a", 40).await.expect(200);
    }
    let refusal = exceeded(root.put("/alice-1/b", "x").await);
    assert!(refusal.text().contains("of the user who owns the bucket"));
    alice.put("/shared/a", vec![1; 500]).await.expect(200);
    // The root user owns the account of alice's buckets, but not the tenant's.
    set(&cluster, Subject::User("root".to_owned()), Some(601), None).await;
    root.put("/shared/b", "x").await.expect(200);
    exceeded(root.put("/shared/c", "x").await);
}

#[tokio::test(start_paused = true)]
async fn a_write_that_is_committing_holds_its_space_after_its_client_has_gone() {
    let (cluster, client) = limited("bucket", Some(10), None).await;
    let barrier = Arc::new(Barrier::new(2));
    cluster.metadata.next([Turn::Held(Arc::clone(&barrier))]);
    let put = call("PUT", "/bucket/first");
    let first = start_request(&client, put, "content-length: 10", &[1; 10]).await;
    barrier.wait().await;
    drop(first);
    let release = async {
        client.head("/bucket/first").await.expect(404);
        barrier.wait().await;
    };
    let (second, ()) = tokio::join!(client.put("/bucket/second", vec![2; 10]), release);
    exceeded(second);
    client.head("/bucket/first").await.expect(200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_writers_on_two_gateways_stay_within_the_documented_overshoot() {
    // The bound is the larger of 1 % of the quota and one write.
    for (bytes, objects, len, filled, bound) in [
        (Some(200_000), None, 1000, 200, 202),
        (Some(200_000), None, 20_000, 10, 11),
        (None, Some(50), 1, 50, 51),
    ] {
        let (cluster, first) = limited("bucket", bytes, objects).await;
        let second = cluster.add_gateway().await;
        let write_until_refused = async |writer: usize| {
            let client = [&first, &second][writer % 2];
            for number in 0..=bound {
                let path = format!("/bucket/{writer}-{number}");
                let answer = client.put(&path, vec![1; len]).await;
                if answer.status != 200 {
                    exceeded(answer);
                    break;
                }
            }
        };
        join_all((0..16).map(write_until_refused)).await;
        let usage = cluster.metadata.usage(id(&cluster, "bucket")).await;
        let stored = usage.unwrap().objects;
        assert!(
            (filled..=bound).contains(&stored),
            "{stored} of {len} bytes"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn one_object_may_take_all_the_space_that_another_gateway_has_freed() {
    let (cluster, first) = limited("bucket", Some(50_000), None).await;
    let second = cluster.add_gateway().await;
    for (one, other) in [(&first, &second), (&second, &first)] {
        one.put("/bucket/a", vec![1; 50_000]).await.expect(200);
        exceeded(other.put("/bucket/b", vec![1; 501]).await);
        one.delete("/bucket/a").await.expect(204);
        other.put("/bucket/b", vec![1; 50_000]).await.expect(200);
        other.delete("/bucket/b").await.expect(204);
    }
}

#[tokio::test(start_paused = true)]
async fn a_bucket_without_a_quota_makes_no_extra_request() {
    let (cluster, client) = limited("limited", Some(1), None).await;
    cluster.bucket("free").await;
    cluster.account("tenant").await;
    set(&cluster, Subject::User("tenant".to_owned()), Some(1), None).await;
    let is_usage = |call: &MetadataCall| {
        matches!(
            call,
            MetadataCall::Usage { .. } | MetadataCall::Usages { .. }
        )
    };
    let before = cluster.metadata.count(is_usage);
    client.put("/free/key", "unlimited").await.expect(200);
    assert_eq!(cluster.metadata.count(is_usage), before);
    client.put("/limited/key", "x").await.expect(200);
    assert!(cluster.metadata.count(is_usage) > before);
}

//! Requests whose client leaves (PROTOCOLS 2).

use std::time::Duration;

use enfilade_gateway::subject::Subject;
use enfilade_meta::api::document::DocumentEdit;
use enfilade_meta::api::qos::QOS;
use enfilade_meta::api::qos::{BANDWIDTH_MIN, QosPolicy};
use enfilade_meta::testing::eventually;
use futures::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::sleep;

use crate::faults::raw;
use crate::multipart::{begin, complete, etag, part};
use crate::quotas;
use crate::support::client::{Call, Client, Payload, call};
use crate::support::cluster::Cluster;

async fn limited(policy: QosPolicy) -> (Cluster, Client) {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    client.put("/bucket/key", "kept").await.expect(200);
    let bucket = Subject::Bucket(cluster.gateway.view().root().buckets["bucket"].id);
    let edit = DocumentEdit::put(bucket.key(QOS), policy.body());
    cluster.edit(vec![edit]).await;
    sleep(Duration::from_secs(5)).await;
    (cluster, client)
}

/// Sends a whole request, and closes the sending direction, as a client that leaves does. The
/// gateway runs on the same thread, so like a paused one it finds both in its socket.
async fn hang_up(client: &Client, call: &Call) -> String {
    hang_up_after(Duration::ZERO, client, call).await
}

/// As [`hang_up`], with a pause before the body.
async fn hang_up_after(pause: Duration, client: &Client, call: &Call) -> String {
    let len = raw(client, call, 0).await.1.len();
    let (head, body) = raw(client, call, len).await;
    let mut stream = TcpStream::connect(client.address).await.unwrap();
    stream.write_all(&head).await.unwrap();
    if !pause.is_zero() && !body.is_empty() {
        sleep(pause).await;
    }
    stream.write_all(&body).await.unwrap();
    stream.shutdown().await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    answer
}

fn is_abandoned(answer: &str) -> bool {
    answer.starts_with("HTTP/1.1 503") && answer.contains("client closed the connection")
}

#[tokio::test(start_paused = true)]
async fn a_delayed_upload_commits_only_while_its_client_waits() {
    let (_cluster, client) = limited(QosPolicy {
        bandwidth: Some(BANDWIDTH_MIN),
        ..QosPolicy::default()
    })
    .await;
    let body = "x".repeat(192 << 10);
    for payload in [Payload::Whole, Payload::Unsigned] {
        let put = call("PUT", "/bucket/key").body(body.clone());
        let answer = hang_up(&client, &put.payload(payload)).await;
        assert!(is_abandoned(&answer), "{answer}");
        assert_eq!(client.get("/bucket/key").await.expect(200).body, "kept");
    }
    client.put("/bucket/key", body).await.expect(200);
}

#[tokio::test(start_paused = true)]
async fn a_delayed_delete_deletes_nothing_once_its_client_has_left() {
    let (_cluster, client) = limited(QosPolicy {
        requests: Some(1),
        ..QosPolicy::default()
    })
    .await;
    let ahead = join_all((0..4).map(|_| client.get("/bucket/key")));
    let (_, answer) = tokio::join!(ahead, async {
        sleep(Duration::from_secs(1)).await;
        hang_up(&client, &call("DELETE", "/bucket/key")).await
    });
    assert!(is_abandoned(&answer), "{answer}");
    client.get("/bucket/key").await.expect(200);
}

#[tokio::test(start_paused = true)]
async fn no_write_takes_effect_once_its_client_has_left() {
    const KEY: &str = "/bucket/key";
    let slow = Duration::from_millis(700);
    for (quota, pause) in [
        (None, Duration::ZERO),
        (None, slow),
        (Some(1 << 30), Duration::ZERO),
        (Some(1 << 30), slow),
    ] {
        let cluster = Cluster::start().await;
        let client = cluster.bucket("bucket").await;
        client.put(KEY, "kept").await.expect(200);
        if quota.is_some() {
            let bucket = cluster.gateway.view().root().buckets["bucket"].id;
            quotas::set(&cluster, Subject::Bucket(bucket), quota, None).await;
        }
        let upload = begin(&client, KEY).await;
        let first = client.send(part(KEY, &upload, "1").body("part")).await;
        let first = etag(&first.expect(200));
        let tags = "<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>";
        cluster.metadata.forget_calls();
        for write in [
            call("PUT", KEY).body("late"),
            call("PUT", KEY).body(vec![1; 300_000]),
            call("PUT", KEY).query("tagging", "").body(tags),
            part(KEY, &upload, "1").body("late"),
            complete(KEY, &upload, &[("1", &first)]),
            call("DELETE", KEY).query("uploadId", &upload),
            call("DELETE", KEY),
            call("PUT", "/bucket/copy").header("x-amz-copy-source", KEY),
        ] {
            let answer = hang_up_after(pause, &client, &write).await;
            assert!(is_abandoned(&answer), "{answer}");
        }
        assert_eq!(cluster.metadata.writes(), []);
        assert_eq!(client.get(KEY).await.expect(200).body, "kept");
    }
}

#[tokio::test(start_paused = true)]
async fn no_change_of_a_bucket_takes_effect_once_its_client_has_left() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let tags = "<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>";
    let enable = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    cluster.metadata.forget_calls();
    for change in [
        call("PUT", "/other"),
        call("DELETE", "/bucket"),
        call("DELETE", "/bucket").query("policy", ""),
        call("PUT", "/bucket").query("tagging", "").body(tags),
        call("PUT", "/bucket").query("versioning", "").body(enable),
    ] {
        let answer = hang_up(&client, &change).await;
        assert!(is_abandoned(&answer), "{answer}");
    }
    assert_eq!(cluster.metadata.count(|call| call.writes()), 0);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_closes_its_sending_direction_can_still_read() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    client.put("/bucket/key", "kept").await.expect(200);
    let answer = hang_up(&client, &call("GET", "/bucket/key")).await;
    assert!(answer.ends_with("\r\n\r\nkept"), "{answer}");
}

/// An HTTP/2 frame.
fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let len = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&len[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// An anonymous HTTP/2 DELETE, in literal headers without compression.
fn delete_frame(stream: u32, path: &str) -> Vec<u8> {
    const HEADERS: u8 = 1;
    const END_STREAM_AND_HEADERS: u8 = 5;
    let mut block = Vec::new();
    for (name, value) in [
        (":method", "DELETE"),
        (":scheme", "http"),
        (":authority", "localhost"),
        (":path", path),
    ] {
        block.push(0);
        for text in [name, value] {
            block.push(u8::try_from(text.len()).unwrap());
            block.extend(text.as_bytes());
        }
    }
    frame(HEADERS, END_STREAM_AND_HEADERS, stream, &block)
}

#[tokio::test(start_paused = true)]
async fn a_write_whose_stream_was_reset_takes_no_effect_on_an_open_connection() {
    const RESET: u8 = 3;
    const SETTINGS: u8 = 4;
    const CANCEL: u32 = 8;
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let policy = r#"{"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Principal": "*",
        "Action": "s3:DeleteObject", "Resource": "arn:aws:s3:::bucket/*"}]}"#;
    let open = call("PUT", "/bucket").query("policy", "").body(policy);
    client.send(open).await.expect(204);
    for path in ["/bucket/abandoned", "/bucket/awaited"] {
        client.put(path, "data").await.expect(200);
    }
    let conversation = [
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
        frame(SETTINGS, 0, 0, &[]),
        delete_frame(1, "/bucket/abandoned"),
        frame(RESET, 0, 1, &CANCEL.to_be_bytes()),
        delete_frame(3, "/bucket/awaited"),
    ];
    let mut stream = TcpStream::connect(client.address).await.unwrap();
    stream.write_all(&conversation.concat()).await.unwrap();
    eventually(async || client.get("/bucket/awaited").await.status == 404).await;
    client.get("/bucket/abandoned").await.expect(200);
}

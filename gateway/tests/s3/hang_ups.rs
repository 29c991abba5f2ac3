//! Slow requests whose client leaves.

use std::time::Duration;

use enfilade_core::api::document::DocumentEdit;
use enfilade_core::api::qos::{BANDWIDTH_MIN, QosPolicy};
use enfilade_gateway::subject::{QOS, Subject};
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

/// Sends a whole request, and closes the sending direction, as a client that leaves does.
async fn hang_up(client: &Client, call: &Call) -> String {
    hang_up_after(Duration::ZERO, client, call).await
}

/// As [`hang_up`], with a pause before the body.
async fn hang_up_after(pause: Duration, client: &Client, call: &Call) -> String {
    let len = raw(client, call, 0).await.1.len();
    let (head, body) = raw(client, call, len).await;
    let mut stream = TcpStream::connect(client.address).await.unwrap();
    stream.write_all(&head).await.unwrap();
    sleep(pause).await;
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
    let quick = call("PUT", "/bucket/quick").body("data");
    let answer = hang_up(&client, &quick).await;
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");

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
async fn no_slow_write_takes_effect_once_its_client_has_left() {
    const KEY: &str = "/bucket/key";
    for quota in [None, Some(1 << 30)] {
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
        ] {
            let answer = hang_up_after(Duration::from_millis(700), &client, &write).await;
            assert!(is_abandoned(&answer), "{answer}");
        }
        assert_eq!(cluster.metadata.writes(), []);
        assert_eq!(client.get(KEY).await.expect(200).body, "kept");
    }
}

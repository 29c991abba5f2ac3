//! XML request bodies: their syntax, their size, and clients that do not finish them.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::faults::raw;
use crate::support::client::{Call, Payload, call};
use crate::support::cluster::Cluster;

fn delete(object: &str) -> Call {
    let body = format!("<Delete><Object>{object}</Object></Delete>");
    call("POST", "/bucket").query("delete", "").body(body)
}

fn with_xml() -> [Call; 4] {
    [
        call("PUT", "/other"),
        call("PUT", "/bucket").query("versioning", ""),
        call("POST", "/bucket").query("delete", ""),
        call("POST", "/bucket/key").query("uploadId", "1"),
    ]
    .map(|request| request.payload(Payload::Unsigned))
}

#[tokio::test(start_paused = true)]
async fn a_multi_delete_deletes_exactly_the_key_that_its_xml_names() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    client.put("/bucket/a", "kept").await.expect(200);
    for (key, object) in [
        ("a&b", "<Key>a<![CDATA[&b]]></Key>"),
        ("a<&lt;", "<Key><![CDATA[a<&lt;]]></Key>"),
        ("a\u{1F600}", "<Key>a&#x1F600;</Key>"),
        ("a\r", "<Key>a&#13;</Key>"),
        ("ab", "<Key>a<!-- comment -->b</Key><ETag>*</ETag>"),
    ] {
        for payload in [Payload::Whole, Payload::Chunks(7)] {
            client.put(&format!("/bucket/{key}"), "x").await.expect(200);
            client
                .send(delete(object).payload(payload))
                .await
                .expect(200);
            assert_eq!(
                client.get("/bucket").await.elements("Key"),
                ["a"],
                "{object}"
            );
        }
    }
    let mut forged = client.signed(&delete("<Key>b</Key>"));
    *forged.body_mut() = delete("<Key>a</Key>").body.into();
    client
        .exchange(forged)
        .await
        .refused(400, "XAmzContentSHA256Mismatch");
    client.head("/bucket/a").await.expect(200);
}

#[tokio::test(start_paused = true)]
async fn a_bucket_is_created_with_its_tags() {
    let cluster = Cluster::start().await;
    let client = cluster.client();
    let body = "<CreateBucketConfiguration><Tags><Tag><Key>a</Key><Value>b</Value></Tag></Tags>\
                </CreateBucketConfiguration>";
    client.put("/bucket", body).await.expect(200);
    let tags = client
        .send(call("GET", "/bucket").query("tagging", ""))
        .await;
    assert_eq!(
        [tags.elements("Key"), tags.elements("Value")],
        [["a"], ["b"]]
    );
}

#[tokio::test(start_paused = true)]
async fn oversized_xml_is_refused_before_it_arrives() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    for request in with_xml() {
        let (head, _) = raw(&client, &request, 1 << 30).await;
        let mut stream = TcpStream::connect(client.address).await.unwrap();
        stream.write_all(&head).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        assert!(answer.starts_with("HTTP/1.1 400"), "{answer}");
        assert!(answer.contains("MaxMessageLengthExceeded"), "{answer}");
    }
}

#[tokio::test(start_paused = true)]
async fn unfinished_xml_bodies_hold_up_no_other_request() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let (spaces, mut unfinished) = (vec![b' '; 2 << 20], Vec::new());
    // Together they exceed the budget.
    for request in with_xml().iter().cycle().take(40) {
        let (head, _) = raw(&client, request, 8 << 20).await;
        let mut stream = TcpStream::connect(client.address).await.unwrap();
        stream
            .write_all(&[&head[..], &spaces].concat())
            .await
            .unwrap();
        unfinished.push(stream);
    }
    let deleted = client.send(delete("<Key>a</Key>")).await.expect(200);
    assert_eq!(deleted.elements("Deleted").len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_carriage_return_is_escaped_in_responses_but_not_in_objects() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    client.put("/bucket/a\r", "b\r").await.expect(200);
    assert_eq!(client.get("/bucket").await.elements("Key"), ["a&#13;"]);
    assert_eq!(client.get("/bucket/a\r").await.text(), "b\r");
}

//! Requests as clients send them: what is ignored, what is stored, and what is refused.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::faults::raw;
use crate::support::client::{Payload, call};
use crate::support::cluster::Cluster;

#[tokio::test(start_paused = true)]
async fn headers_and_parameters_that_ask_for_nothing_are_ignored() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    for (name, value) in [
        ("x-amz-api-version", "2006-03-01"),
        ("x-amz-tagging", ""),
        ("x-amz-acl", ""),
        ("x-amz-acl", "private"),
        ("x-amz-storage-class", ""),
        ("x-amz-security-token", ""),
        ("x-amz-server-side-encryption", ""),
        ("x-amz-object-lock-legal-hold", "OFF"),
        ("x-amz-bypass-governance-retention", "TRUE"),
    ] {
        for (method, status) in [("PUT", 200), ("GET", 200), ("DELETE", 204)] {
            let request = call(method, "/bucket/key")
                .query("viewer", "17")
                .header(name, value);
            client.send(request).await.expect(status);
        }
    }
    client.put("/bucket/key", "hello").await.expect(200);
    for (method, path) in [("GET", "/"), ("GET", "/bucket"), ("HEAD", "/bucket/key")] {
        let read = call(method, path)
            .query("nocache", "")
            .query("max-keys", "");
        client
            .send(read.header("x-amz-something-new", "1"))
            .await
            .expect(200);
    }
}

#[tokio::test(start_paused = true)]
async fn what_would_change_the_meaning_of_a_write_is_refused() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    client.put("/bucket/key", "kept").await.expect(200);
    let (put, delete) = (
        || call("PUT", "/bucket/key"),
        || call("DELETE", "/bucket/key"),
    );
    for refused in [
        put().header("x-amz-write-offset-bytes", "4"),
        put().header("x-amz-rename-source", ""),
        delete().header("x-amz-server-side-encryption-customer-key", "AAAA"),
        delete().header("x-amz-object-lock-legal-hold", "ON"),
        delete().header("x-amz-grant-read", "id=x"),
        put().header("x-amz-checksum-sha512", "AAAA"),
        put().header("x-amz-something-new", "1"),
        delete().query("X-Amz-Tagging", "a=b"),
        put().query("partNumber", "1"),
        put().query("uploadId", "1"),
        delete().query("something-new", ""),
        delete().query("retention", "1"),
        delete().query("policy", "1"),
        put().query("position", "4"),
        put().header("x-amz-copy-source-range", "bytes=0-1"),
        put()
            .header("x-amz-copy-source", "bucket/a")
            .header("x-amz-checksum-crc32", "AAAAAQ=="),
        delete().query("versionid", "1"),
        delete().header("x-amz-if-match-size", "1"),
        delete().header("x-amz-mfa", "1 2"),
        call("DELETE", "/bucket").query("something-new", "1"),
        call("DELETE", "/bucket").header("if-match", "*"),
        put().header("x-amz-bucket-object-lock-enabled", "true"),
        call("PUT", "/other").header("x-amz-server-side-encryption", "AES256"),
    ] {
        client.send(refused).await.refused(501, "NotImplemented");
    }
    for invalid in [
        put().header("content-range", "bytes 0-0/4").body("x"),
        put().header("x-amz-copy-source", ""),
        put().header("x-amz-checksum-algorithm", "SHA512"),
        put().query("x-amz-meta-a", "\n"),
        put().header("x-amz-server-side-encryption-customer-key", "AAAA"),
        put().header("x-amz-object-lock-legal-hold", "ON"),
        put().header("x-amz-grant-read", "id=x"),
        call("GET", "/bucket/key").header("x-amz-server-side-encryption-customer-key", "AAAA"),
    ] {
        client.send(invalid).await.expect(400);
    }
    assert_eq!(client.get("/bucket/key").await.text(), "kept");
    let families = cluster.registry.gather();
    let errors = families
        .iter()
        .find(|family| family.name().ends_with("gateway_errors_total"));
    let labels = errors
        .unwrap()
        .get_metric()
        .iter()
        .filter(|metric| metric.get_counter().get_value() > 0.0)
        .flat_map(|metric| metric.get_label());
    let mut classes = labels.filter(|label| label.name() == "class");
    assert!(classes.all(|class| class.value() == "client"));
}

#[tokio::test(start_paused = true)]
async fn invalid_ranges_and_dates_are_ignored() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    client.put("/bucket/key", "0123456789").await.expect(200);
    for (name, value) in [
        ("range", "bytes=9-2"),
        ("range", "bytes=0-1,4-5"),
        ("range", "bytes=-"),
        ("range", "lines=1-2"),
        ("if-modified-since", "2090-02-01T10:00:00Z"),
        ("if-unmodified-since", "0"),
    ] {
        let got = client
            .send(call("GET", "/bucket/key").header(name, value))
            .await;
        assert_eq!(got.expect(200).text(), "0123456789", "{value}");
    }
    let obsolete =
        call("GET", "/bucket/key").header("if-unmodified-since", "Sun Nov  6 08:49:37 1994");
    client.send(obsolete).await.expect(412);
}

#[tokio::test(start_paused = true)]
async fn standard_headers_are_stored_as_text() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    for (name, value) in [
        ("expires", "0"),
        ("expires", "2030-01-01T00:00:00Z"),
        (
            "content-disposition",
            "attachment; filename=\"r\u{e9}sum\u{e9} \u{65e5}.pdf\"",
        ),
        ("content-encoding", "deflate, gzip"),
        ("content-type", "Multipart/Form-Data; boundary=x"),
    ] {
        client
            .send(call("PUT", "/bucket/key").header(name, value))
            .await
            .expect(200);
        let copy = call("PUT", "/bucket/copy").header("x-amz-copy-source", "bucket/key");
        client.send(copy).await.expect(200);
        let upload = call("POST", "/bucket/key")
            .query("uploads", "")
            .header(name, value);
        client.send(upload).await.expect(200);
        for method in ["GET", "HEAD"] {
            let read = call(method, "/bucket/copy");
            assert_eq!(client.send(read.clone()).await.header(name), value);
            let overridden = read.query(&format!("response-{name}"), "-1");
            assert_eq!(client.send(overridden).await.header(name), "-1");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn text_beyond_ascii_passes_from_a_query_into_a_header() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let text = "r\u{e9}sum\u{e9}-\u{65e5}";
    let put =
        call("PUT", "/bucket/key").query("x-amz-website-redirect-location", &format!("/{text}"));
    client.send(put).await.expect(200);
    let read = call("GET", "/bucket/key").query("response-content-disposition", text);
    let read = client.send(read).await.expect(200);
    assert_eq!(read.header("content-disposition"), text);
    assert_eq!(
        read.header("x-amz-website-redirect-location"),
        format!("/{text}")
    );
}

#[tokio::test(start_paused = true)]
async fn headers_are_limited_by_size_not_by_number() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let put = call("PUT", "/bucket/key");
    let long = "a".repeat(8192);
    for huge in [
        put.clone().header("cache-control", &long),
        put.clone().query("x-amz-website-redirect-location", &long),
    ] {
        client
            .send(huge)
            .await
            .refused(400, "RequestHeaderSectionTooLarge");
    }
    let many = (0..200).fold(put, |put, n| {
        put.header(&format!("x-amz-meta-k{n:03}"), "v")
    });
    client.send(many).await.expect(200);
    assert_eq!(
        client.head("/bucket/key").await.header("x-amz-meta-k199"),
        "v"
    );
}

#[tokio::test(start_paused = true)]
async fn a_response_in_place_of_100_continue_closes_the_connection() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let put = call("PUT", "/bucket/key").header("expect", "100-continue");
    assert_eq!(
        client
            .send(put.clone())
            .await
            .expect(200)
            .header("connection"),
        "close"
    );
    assert_eq!(
        client
            .send(put.body("x"))
            .await
            .expect(200)
            .header("connection"),
        ""
    );
}

async fn response_head(stream: &mut TcpStream) -> String {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    String::from_utf8(head).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_response_before_the_end_of_the_body_announces_that_the_connection_closes() {
    let cluster = Cluster::with(|settings| settings.s3.body.idle = Duration::from_millis(50)).await;
    let client = cluster.bucket("bucket").await;
    let refused = call("PUT", "/bucket/key").header("content-md5", "no digest");
    for (request, length, status) in [
        (refused.clone(), 100, "400"),
        (refused, 1 << 30, "400"),
        (call("PUT", "/bucket/stalled"), 100, "400"),
        (call("DELETE", "/bucket/key"), 100, "204"),
    ] {
        let request = request.body("x").payload(Payload::Unsigned);
        let (head, body) = raw(&client, &request, length).await;
        let mut stream = TcpStream::connect(client.address).await.unwrap();
        stream.write_all(&[head, body].concat()).await.unwrap();
        let head = response_head(&mut stream).await;
        assert_eq!(&head[9..12], status, "{head}");
        assert!(head.contains("\r\nConnection: close\r\n"), "{head}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_reads_only_after_sending_a_large_body_gets_its_refusal() {
    let cluster = Cluster::start().await;
    let client = cluster.client();
    let put = call("PUT", "/missing/key").payload(Payload::Unsigned);
    let body = vec![7; 40 << 20];
    for request in [put.clone(), put.header("expect", "100-continue")] {
        let (head, _) = raw(&client, &request, body.len()).await;
        let mut stream = TcpStream::connect(client.address).await.unwrap();
        stream.write_all(&head).await.unwrap();
        stream.write_all(&body).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        assert!(response.contains("NoSuchBucket"), "{response}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_body_is_not_read_forever() {
    let cluster = Cluster::with(|settings| settings.s3.head_time = Duration::from_millis(50)).await;
    let put = call("PUT", "/missing/key").payload(Payload::Unsigned);
    let client = cluster.client();
    let (head, _) = raw(&client, &put, 1 << 30).await;
    let mut stream = TcpStream::connect(client.address).await.unwrap();
    stream.write_all(&head).await.unwrap();
    assert_eq!(&response_head(&mut stream).await[9..12], "404");
    for _ in 0..1000 {
        if stream.write_all(b"x").await.is_err() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    panic!("the connection is still open");
}

#[tokio::test(start_paused = true)]
async fn a_complete_body_that_is_refused_or_ignored_leaves_the_connection_open() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let mut stream = TcpStream::connect(client.address).await.unwrap();
    for (method, status) in [("HEAD", "404"), ("DELETE", "204"), ("HEAD", "404")] {
        let request = call(method, "/bucket/key").body(vec![7; 30_000]);
        let (head, body) = raw(&client, &request, 30_000).await;
        stream.write_all(&[head, body].concat()).await.unwrap();
        let head = response_head(&mut stream).await;
        assert_eq!(&head[9..12], status, "{head}");
        assert!(!head.contains("Connection: close"), "{head}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_body_is_requested_before_authentication() {
    let cluster = Cluster::start().await;
    let mut client = cluster.bucket("bucket").await;
    client.signer.secret_key = "another-secret-key".to_owned();
    for request in [
        call("POST", "/bucket").query("delete", ""),
        call("PUT", "/bucket").query("policy", ""),
        call("PUT", "/bucket/key"),
    ] {
        let request = request.header("expect", "100-continue");
        let (head, _) = raw(&client, &request, 1 << 20).await;
        let mut stream = TcpStream::connect(client.address).await.unwrap();
        stream.write_all(&head).await.unwrap();
        let mut line = [0; 12];
        stream.read_exact(&mut line).await.unwrap();
        assert_eq!(&line[9..], b"403");
    }
}

#[tokio::test(start_paused = true)]
async fn errors_carry_the_request_id_and_attributes_a_bare_etag() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let missing = client.get("/bucket/key").await.expect(404);
    assert_eq!(
        missing.element("RequestId").unwrap(),
        missing.header("x-amz-request-id")
    );
    client.put("/bucket/key", "a").await.expect(200);
    let get = call("GET", "/bucket/key").query("attributes", "");
    let got = client
        .send(get.header("x-amz-object-attributes", "ETag,ObjectSize"))
        .await;
    assert_eq!(
        got.element("ETag").unwrap(),
        "0cc175b9c0f1b6a831c399e269772661"
    );
    assert_eq!(got.element("ObjectSize").unwrap(), "1");
}

//! Who gets in, and who does not.

use crate::support::client::{Payload, call};
use crate::support::cluster::Cluster;

#[tokio::test(start_paused = true)]
async fn a_wrong_signature_an_unknown_key_and_a_skewed_clock_are_told_apart() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let mut wrong = client.clone();
    wrong.signer.secret_key = "another-secret-key".to_owned();
    wrong
        .put("/bucket/key", "x")
        .await
        .refused(403, "SignatureDoesNotMatch");
    let mut unknown = client.clone();
    unknown.signer.access_key = "nobody".to_owned();
    unknown
        .put("/bucket/key", "x")
        .await
        .refused(403, "InvalidAccessKeyId");
    for skew in [-3600, 3600] {
        let mut skewed = client.clone();
        skewed.signer.skew = skew;
        skewed
            .put("/bucket/key", "x")
            .await
            .refused(403, "RequestTimeTooSkewed");
    }
    let mut anonymous = client.signed(&call("GET", "/bucket/key"));
    anonymous.headers_mut().clear();
    let host = client.address.to_string().parse().unwrap();
    anonymous.headers_mut().insert("host", host);
    client
        .exchange(anonymous)
        .await
        .refused(403, "AccessDenied");
    client.get("/bucket/key").await.refused(404, "NoSuchKey");
}

#[tokio::test(start_paused = true)]
async fn presigned_urls_work_until_they_expire_and_only_as_signed() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let put = call("PUT", "/bucket/k\u{e9}y")
        .query("x-amz-meta-colour", "red")
        .body("hello");
    client
        .exchange(client.presigned(&put, 60))
        .await
        .expect(200);
    // The checksum of no bytes, as SDKs write it that do not know the body yet, and another one.
    for (sum, status) in [("AAAAAA==", 200), ("AAAAAQ==", 400)] {
        let put = call("PUT", "/bucket/later")
            .query("x-amz-checksum-crc32", sum)
            .query("x-amz-sdk-checksum-algorithm", "CRC32")
            .body("hello");
        let put = client.exchange(client.presigned(&put, 60)).await;
        put.expect(status);
    }
    let get = call("GET", "/bucket/k\u{e9}y").query("response-content-type", "text/html");
    let got = client
        .exchange(client.presigned(&get, 60))
        .await
        .expect(200);
    assert_eq!(
        (got.text().as_str(), got.header("content-type")),
        ("hello", "text/html")
    );
    assert_eq!(got.header("x-amz-meta-colour"), "red");

    let mut past = client.clone();
    past.signer.skew = -120;
    let expired = past.presigned(&get, 60);
    client.exchange(expired).await.refused(403, "AccessDenied");
    // Whoever holds a URL for a put must not make a copy of another object with it.
    let mut copy = call("PUT", "/bucket/mine");
    copy.unsigned_headers.push((
        "x-amz-copy-source".to_owned(),
        "/bucket/k%C3%A9y".to_owned(),
    ));
    client
        .exchange(client.presigned(&copy, 60))
        .await
        .refused(403, "AccessDenied");
    client.get("/bucket/mine").await.refused(404, "NoSuchKey");
}

#[tokio::test(start_paused = true)]
async fn a_body_that_is_not_what_was_signed_leaves_nothing() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let mut request = client.signed(&call("PUT", "/bucket/key").body("as signed"));
    *request.body_mut() = http_body_util::Full::new("as forged".into());
    client
        .exchange(request)
        .await
        .refused(400, "XAmzContentSHA256Mismatch");
    let put = call("PUT", "/bucket/key").body("0123456789".repeat(2000));
    let mut request = client.signed(&put.payload(Payload::Chunks(8192)));
    let mut body = body_of(request.body_mut()).await;
    let at = body.len() / 2;
    body[at] ^= 1;
    *request.body_mut() = http_body_util::Full::new(body.into());
    client
        .exchange(request)
        .await
        .refused(403, "SignatureDoesNotMatch");
    client.get("/bucket/key").await.refused(404, "NoSuchKey");
}

async fn body_of(body: &mut http_body_util::Full<bytes::Bytes>) -> Vec<u8> {
    use http_body_util::BodyExt;
    body.collect().await.unwrap().to_bytes().to_vec()
}

#[tokio::test(start_paused = true)]
async fn what_is_not_offered_is_not_implemented_and_changes_nothing() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    client.put("/bucket/key", "kept").await.expect(200);
    for refused in [
        call("PUT", "/bucket").query("something-new", ""),
        call("DELETE", "/bucket").query("metadataConfiguration", ""),
        call("GET", "/bucket").query("analytics", ""),
        call("PUT", "/bucket").query("website", ""),
        call("PUT", "/bucket/key").query("renameObject", ""),
        call("PUT", "/bucket/key").header("x-amz-storage-class", "GLACIER"),
        call("POST", "/bucket/key").header("content-type", "multipart/form-data; boundary=x"),
    ] {
        client.send(refused).await.refused(501, "NotImplemented");
    }
    assert_eq!(client.get("/bucket/key").await.expect(200).text(), "kept");
}

#[tokio::test(start_paused = true)]
async fn buckets_are_hosts_under_a_domain_and_paths_elsewhere() {
    let rules = enfilade_gateway::ingress::Rules {
        domain: Some("s3.test".to_owned()),
        ..Default::default()
    };
    let cluster = Cluster::with(|settings| settings.s3.ingress.set_rules(rules)).await;
    let client = cluster.bucket("bucket").await;
    let mut put = call("PUT", "/key").body("hosted");
    put.host = Some(format!("bucket.s3.test:{}", client.address.port()));
    client.send(put).await.expect(200);
    assert_eq!(client.get("/bucket/key").await.expect(200).text(), "hosted");
    let mut get = call("GET", "/bucket/key");
    get.host = Some("localhost:9000".to_owned());
    assert_eq!(client.send(get).await.expect(200).text(), "hosted");
}

#[tokio::test(start_paused = true)]
async fn any_signing_region_is_accepted_and_verified() {
    let cluster = Cluster::start().await;
    let mut client = cluster.bucket("bucket").await;
    for region in ["US", "", "auto", "my_region.1"] {
        client.signer.region = region;
        for payload in [Payload::Whole, Payload::Chunks(2)] {
            let put = call("PUT", "/bucket/key").body("hello").payload(payload);
            client.send(put).await.expect(200);
        }
        let get = client.presigned(&call("GET", "/bucket/key"), 60);
        assert_eq!(client.exchange(get).await.expect(200).text(), "hello");
        let mut wrong = client.clone();
        wrong.signer.secret_key = "another-secret-key".to_owned();
        wrong
            .get("/bucket/key")
            .await
            .refused(403, "SignatureDoesNotMatch");
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_whole_signature_is_accepted() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    for (digits, suffix, status) in [
        (64, "", 200),
        (0, "", 403),
        (62, "", 403),
        (63, "", 403),
        (63, "g", 403),
        (64, "00", 403),
    ] {
        let mut request = client.signed(&call("GET", "/bucket"));
        let headers = request.headers_mut();
        let authorization = headers["authorization"].to_str().unwrap();
        let (fields, signature) = authorization.split_once("Signature=").unwrap();
        let changed = format!("{fields}Signature={}{suffix}", &signature[..digits]);
        headers.insert("authorization", changed.parse().unwrap());
        client.exchange(request).await.expect(status);
    }
}

#[tokio::test(start_paused = true)]
async fn white_space_in_a_signed_header_counts_as_one_space() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    for (signed, sent, status) in [
        ("a b c", "a  b \t c", 200),
        ("a b", "a\u{a0} b", 200),
        ("a b", "a\u{2003}b", 200),
        ("a b", "ab", 403),
        ("ab", "a b", 403),
    ] {
        let mut request = client.signed(&call("GET", "/bucket").header("x-note", signed));
        let sent = http::HeaderValue::from_bytes(sent.as_bytes()).unwrap();
        request.headers_mut().insert("x-note", sent);
        client.exchange(request).await.expect(status);
    }
}

#[tokio::test(start_paused = true)]
async fn a_header_cannot_be_added_by_extending_the_list_of_signed_headers() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    client.put("/bucket/secret", "secret").await.expect(200);
    for name in ["X-Amz-Copy-Source", "x-amz-copy-source"] {
        let mut request = client.signed(&call("PUT", "/bucket/mine"));
        let headers = request.headers_mut();
        let authorization = headers["authorization"].to_str().unwrap();
        let extended = authorization.replace("=host;", &format!("=host;{name};"));
        headers.insert("authorization", extended.parse().unwrap());
        headers.insert("x-amz-copy-source", "bucket/secret".parse().unwrap());
        client.exchange(request).await.expect(403);
    }
    client.get("/bucket/mine").await.expect(404);
}

#[tokio::test(start_paused = true)]
async fn ignored_headers_and_parameters_are_still_covered_by_the_signature() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let get = call("GET", "/bucket")
        .query("viewer", "17")
        .header("x-amz-api-version", "1");
    let mut request = client.signed(&get);
    *request.uri_mut() = "/bucket?viewer=18".parse().unwrap();
    client
        .exchange(request)
        .await
        .refused(403, "SignatureDoesNotMatch");
    let mut request = client.signed(&get);
    request.headers_mut().remove("x-amz-api-version");
    client
        .exchange(request)
        .await
        .refused(403, "SignatureDoesNotMatch");
}

#[tokio::test(start_paused = true)]
async fn a_chunked_body_needs_its_last_chunk_and_authentic_trailers() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let put = call("PUT", "/bucket/key")
        .body("hello")
        .payload(Payload::ChunksTrailer(8));
    let put = put.trailer("x-amz-checksum-crc32", "NhCmhg==");
    let body_until = async |end: &str| {
        let mut request = client.signed(&put);
        let body = String::from_utf8(body_of(request.body_mut()).await).unwrap();
        let body = body[..body.find(end).unwrap()].to_owned();
        *request.body_mut() = http_body_util::Full::new(body.into());
        client.exchange(request).await
    };
    body_until("0;chunk").await.refused(400, "IncompleteBody");
    body_until("x-amz-trailer-signature")
        .await
        .refused(403, "SignatureDoesNotMatch");
    client.get("/bucket/key").await.expect(404);
    client.send(put).await.expect(200);
}

#[tokio::test(start_paused = true)]
async fn session_tokens_and_version_2_headers_are_refused() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let session = call("GET", "/bucket").header("x-amz-security-token", "t");
    client.send(session).await.refused(400, "InvalidToken");
    let session = call("GET", "/bucket").query("X-Amz-Security-Token", "t");
    client
        .exchange(client.presigned(&session, 60))
        .await
        .refused(400, "InvalidToken");
    let mut old = client.signed(&call("GET", "/bucket"));
    old.headers_mut()
        .insert("authorization", "Bearer token".parse().unwrap());
    client.exchange(old).await.refused(400, "InvalidRequest");
}

#[tokio::test(start_paused = true)]
async fn a_trailer_that_is_not_announced_is_refused() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let put = call("PUT", "/bucket/key").body("hello");
    let mut request = client.signed(&put.payload(Payload::UnsignedTrailer(8)));
    *request.body_mut() = "5\r\nhello\r\n0\r\nx-amz-checksum-crc32:AAAAAQ==\r\n\r\n".into();
    client
        .exchange(request)
        .await
        .refused(400, "InvalidRequest");
    client.get("/bucket/key").await.expect(404);
}

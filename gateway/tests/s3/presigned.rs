//! Version 2 signatures as boto3 makes them, and the lifetime of version 4 URLs.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use enfilade_meta::env::Env;
use hmac::{Hmac, KeyInit, Mac};
use http::Request;
use http_body_util::Full;

use crate::support::client::{ACCESS_KEY, Answer, Client, SECRET_KEY, call};
use crate::support::cluster::Cluster;
use crate::support::sign::{encode, sha256_hex};

fn in_an_hour() -> u64 {
    Env::real().clock.wall_ms() / 1000 + 3600
}

/// A version 2 URL with a signature over `text`, in which `{}` stands for the expiry.
fn url(target: &str, text: &str, expires: u64) -> String {
    let mac = Hmac::<sha1::Sha1>::new_from_slice(SECRET_KEY.as_bytes()).unwrap();
    let mac = mac.chain_update(text.replace("{}", &expires.to_string()));
    let signature = encode(&STANDARD.encode(mac.finalize().into_bytes()), false);
    format!("{target}&AWSAccessKeyId={ACCESS_KEY}&Expires={expires}&Signature={signature}")
}

async fn send(client: &Client, method: &str, url: &str, headers: &[(&str, &str)]) -> Answer {
    let mut request = Request::builder().method(method).uri(url);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let body = Bytes::from(if method == "PUT" { "hello" } else { "" });
    let request = request.header("host", "localhost").body(Full::new(body));
    client.exchange(request.unwrap()).await
}

#[tokio::test(start_paused = true)]
async fn version_2_parameters_stand_for_signed_headers() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let put = url(
        "/bucket/key?content-type=image%2Fpng&x-amz-meta-colour=dark%20red",
        "PUT\n\nimage/png\n{}\nx-amz-meta-colour:dark red\n/bucket/key",
        in_an_hour(),
    );
    let headers = [
        ("content-type", "image/png"),
        ("x-amz-meta-colour", "dark red"),
    ];
    for sent in [&headers[..0], &headers[..1], &headers] {
        send(&client, "PUT", &put, sent).await.expect(200);
        let head = client.head("/bucket/key").await;
        assert_eq!(headers.map(|(name, _)| (name, head.header(name))), headers);
        client.delete("/bucket/key").await.expect(204);
    }
    send(&client, "PUT", &put, &[("content-type", "text/html")])
        .await
        .expect(403);
    send(&client, "PUT", &put.replace("dark", "pale"), &[])
        .await
        .expect(403);
    send(
        &client,
        "PUT",
        &format!("{put}&X-Amz-Copy-Source=bucket/a"),
        &[],
    )
    .await
    .expect(403);
    client.head("/bucket/key").await.expect(404);
}

#[tokio::test(start_paused = true)]
async fn a_version_2_url_expires_and_cannot_become_another_operation() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    client.put("/bucket/key", "hello").await.expect(200);
    let get = |expires| url("/bucket/key?viewer=17", "GET\n\n\n{}\n/bucket/key", expires);
    assert_eq!(
        send(&client, "GET", &get(in_an_hour()), &[]).await.text(),
        "hello"
    );
    send(&client, "GET", &get(1), &[])
        .await
        .refused(403, "AccessDenied");
    for added in [
        "tagging",
        "tagging&tagging",
        "retention",
        "legal-hold",
        "versionId=null",
    ] {
        let changed = format!("{}&{added}", get(in_an_hour()));
        send(&client, "GET", &changed, &[]).await.expect(403);
    }
    let merged = url(
        "/bucket/key?response-expires=0%26versionId%3D1",
        "GET\n\n\n{}\n/bucket/key?response-expires=0&versionId=1",
        in_an_hour(),
    );
    send(&client, "GET", &merged, &[]).await.expect(403);
}

#[tokio::test(start_paused = true)]
async fn a_version_2_url_lists_nothing_because_its_prefix_is_not_signed() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let get = async |target: &str, resource: &str| {
        let link = url(target, &format!("GET\n\n\n{{}}\n{resource}"), in_an_hour());
        send(&client, "GET", &link, &[]).await
    };
    for (target, resource) in [
        ("/bucket?prefix=alice", "/bucket/"),
        ("/bucket?list-type=2", "/bucket/"),
        ("/bucket?versions", "/bucket/?versions"),
        ("/bucket?uploads", "/bucket/?uploads"),
        ("/?prefix=alice", "/"),
    ] {
        let answer = get(target, resource).await.refused(403, "AccessDenied");
        assert!(answer.text().contains("s3v4"), "{}", answer.text());
    }
    get("/bucket?location", "/bucket/?location")
        .await
        .expect(200);
}

#[tokio::test(start_paused = true)]
async fn a_version_2_upload_is_compared_with_its_claimed_sha256() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let hash = sha256_hex(b"other");
    let sum = STANDARD.encode(hex::decode(&hash).unwrap());
    let text = format!(
        "PUT\n\n\n{{}}\nx-amz-checksum-sha256:{sum}\nx-amz-content-sha256:{hash}\n/bucket/key"
    );
    let headers = [
        ("x-amz-checksum-sha256", &*sum),
        ("x-amz-content-sha256", &*hash),
    ];
    let put = url("/bucket/key?", &text, in_an_hour());
    send(&client, "PUT", &put, &headers)
        .await
        .refused(400, "BadDigest");
    client.head("/bucket/key").await.expect(404);
}

#[tokio::test(start_paused = true)]
async fn a_version_4_url_lasts_at_most_seven_days() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let list = |seconds| client.exchange(client.presigned(&call("GET", "/bucket"), seconds));
    list(-1).await.refused(403, "AccessDenied");
    list(604_800).await.expect(200);
    list(604_801)
        .await
        .refused(400, "AuthorizationQueryParametersError");
}

#[tokio::test(start_paused = true)]
async fn a_version_2_header_covers_the_date_the_headers_and_the_operation() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let authorization = |text: String| {
        let mac = Hmac::<sha1::Sha1>::new_from_slice(SECRET_KEY.as_bytes()).unwrap();
        let signature = STANDARD.encode(mac.chain_update(text).finalize().into_bytes());
        format!("AWS {ACCESS_KEY}:{signature}")
    };
    let now = httpdate::fmt_http_date(std::time::SystemTime::now());
    let put = authorization(format!("PUT\n\n\n{now}\n/bucket/key"));
    let headers = [("date", now.as_str()), ("authorization", &put)];
    send(&client, "PUT", "/bucket/key", &headers)
        .await
        .expect(200);
    for url in [
        "/bucket/other",
        "/bucket/key?acl",
        "/bucket/key?x-amz-acl=public-read",
    ] {
        send(&client, "PUT", url, &headers)
            .await
            .refused(403, "SignatureDoesNotMatch");
    }
    let get = authorization(format!("GET\n\n\n\nx-amz-date:{now}\n/bucket/key"));
    let headers = [("x-amz-date", now.as_str()), ("authorization", &get)];
    assert_eq!(
        send(&client, "GET", "/bucket/key", &headers).await.text(),
        "hello"
    );

    let old = "Sun, 06 Nov 1994 08:49:37 GMT";
    let replayed = authorization(format!("GET\n\n\n{old}\n/bucket/key"));
    for (date, authorization, status, code) in [
        (old, replayed.as_str(), 403, "RequestTimeTooSkewed"),
        ("yesterday", &replayed, 403, "AccessDenied"),
        (&now, "AWS no-signature", 400, "InvalidArgument"),
        (&now, "AWS nobody:AAAA", 403, "InvalidAccessKeyId"),
    ] {
        let headers = [("date", date), ("authorization", authorization)];
        send(&client, "GET", "/bucket/key", &headers)
            .await
            .refused(status, code);
    }
}

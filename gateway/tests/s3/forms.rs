//! Uploads from HTML forms.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use enfilade_meta::api::class::Compression;
use hmac::{Hmac, KeyInit, Mac};
use http_body_util::Full;
use hyper::Request;
use serde_json::{Value, json};

use crate::support::client::{Answer, Client, call};
use crate::support::cluster::Cluster;

type Fields = Vec<(&'static str, String)>;

/// The fields of a form for keys under `up/`, signed with version 2.
pub(crate) fn signed(
    client: &Client,
    conditions: &[Value],
    fields: &[(&'static str, &str)],
) -> Fields {
    let mut all = vec![
        json!({"bucket": "forms"}),
        json!(["starts-with", "$key", "up/"]),
    ];
    all.extend_from_slice(conditions);
    let policy = json!({"expiration": "2999-01-01T00:00:00Z", "conditions": all});
    let policy = STANDARD.encode(policy.to_string());
    let mac = Hmac::<sha1::Sha1>::new_from_slice(client.signer.secret_key.as_bytes()).unwrap();
    let signature = STANDARD.encode(mac.chain_update(&policy).finalize().into_bytes());
    let mut form = vec![
        ("AWSAccessKeyId", client.signer.access_key.clone()),
        ("policy", policy),
        ("signature", signature),
    ];
    form.extend(fields.iter().map(|&(name, value)| (name, value.to_owned())));
    form
}

fn encode(fields: &Fields, file: &[u8]) -> Vec<u8> {
    let part = "--boundary\r\nContent-Disposition: form-data; name=";
    let mut text = String::new();
    for (name, value) in fields {
        text.push_str(&format!("{part}\"{name}\"\r\n\r\n{value}\r\n"));
    }
    text.push_str(&format!("{part}\"file\"; filename=\"a<b.txt\"\r\n\r\n"));
    [text.as_bytes(), file, b"\r\n--boundary--\r\n"].concat()
}

async fn send(client: &Client, bucket: &str, body: Vec<u8>) -> Answer {
    let request = Request::post(format!("/{bucket}"))
        .header("host", client.address.to_string())
        .header("content-type", "multipart/form-data; boundary=boundary");
    let request = request.body(Full::new(Bytes::from(body))).unwrap();
    client.exchange(request).await
}

pub(crate) async fn post(client: &Client, fields: &Fields, file: &[u8]) -> Answer {
    send(client, "forms", encode(fields, file)).await
}

#[tokio::test(start_paused = true)]
async fn a_signed_form_stores_its_file_and_attributes() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("forms").await;
    let fields = [
        ("Content-Type", "text/plain"),
        ("x-amz-meta-colour", "blue"),
        ("x-amz-server-side-encryption", "AES256"),
        ("success_action_status", "201"),
    ];
    let conditions = fields.map(|(name, value)| json!({name: value}));
    let mut form = signed(&client, &conditions, &fields);
    form.push(("key", "up/${filename}".to_owned()));
    for len in [0, 5, 3 << 20] {
        let file: Vec<u8> = (0..len).map(|index: u32| (index % 251) as u8).collect();
        let answer = post(&client, &form, &file).await.expect(201);
        assert_eq!(answer.element("Key").unwrap(), "up/a&lt;b.txt");
        assert!(answer.header("location").ends_with("/forms/up/a%3Cb.txt"));
        let stored = client.get("/forms/up/a<b.txt").await.expect(200);
        assert!(stored.body == file);
        assert_eq!(stored.header("etag"), answer.header("etag"));
        for (name, value) in &fields[..3] {
            assert_eq!(stored.header(name), *value);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_that_is_too_short_too_long_or_truncated_replaces_nothing() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("forms").await;
    let range = json!(["content-length-range", 3, 1 << 20]);
    let form = signed(&client, &[range], &[("key", "up/k")]);
    post(&client, &form, &vec![1; 1 << 20]).await.expect(204);
    post(&client, &form, b"old").await.expect(204);
    for (len, code) in [
        (0, "EntityTooSmall"),
        (2, "EntityTooSmall"),
        ((1 << 20) + 1, "EntityTooLarge"),
    ] {
        post(&client, &form, &vec![2; len]).await.refused(400, code);
    }
    let mut body = encode(&form, b"new content");
    body.truncate(body.len() - 4);
    let answer = send(&client, "forms", body).await;
    answer.refused(400, "MalformedPOSTRequest");
    assert_eq!(client.get("/forms/up/k").await.text(), "old");
}

#[tokio::test(start_paused = true)]
async fn a_form_can_do_only_what_its_policy_and_its_signer_may() {
    let cluster = Cluster::start().await;
    let root = cluster.bucket("forms").await;
    cluster.bucket("other").await;
    let stranger = cluster.user("stranger", None).await;
    let key = [("key", "up/k")];
    for form in [
        vec![("key", "up/k".to_owned())],
        signed(&stranger, &[], &key),
        signed(&root, &[], &[("key", "elsewhere")]),
        signed(&root, &[], &[key[0], ("acl", "public-read")]),
    ] {
        post(&root, &form, b"x").await.refused(403, "AccessDenied");
    }
    let redirected = signed(&root, &[], &[key[0], ("bucket", "forms")]);
    let answer = send(&root, "other", encode(&redirected, b"x")).await;
    answer.refused(403, "AccessDenied");

    let mut altered = signed(&root, &[json!(["content-length-range", 0, 0])], &key);
    altered[1] = signed(&root, &[], &key).remove(1);
    let answer = post(&root, &altered, b"x").await;
    answer.refused(403, "SignatureDoesNotMatch");
    altered.remove(2);
    let answer = post(&root, &altered, b"x").await;
    answer.refused(400, "InvalidArgument");
    for bucket in ["/forms", "/other"] {
        assert_eq!(root.get(bucket).await.expect(200).element("Key"), None);
    }
}

#[tokio::test(start_paused = true)]
async fn an_anonymous_form_follows_the_bucket_policy_and_redirects() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("forms").await;
    let policy = json!({"Version": "2012-10-17", "Statement": {
        "Effect": "Allow", "Principal": "*", "Action": "s3:PutObject",
        "Resource": "arn:aws:s3:::forms/up/*",
    }});
    let put = call("PUT", "/forms").query("policy", "");
    client.send(put.body(policy.to_string())).await.expect(204);
    let form = |key: &str, name, value: &str| vec![("key", key.into()), (name, value.into())];
    let (field, target) = ("success_action_redirect", "https://example.com/done");
    let answer = post(&client, &form("up/a b", field, target), b"x").await;
    let answer = answer.expect(303);
    let expected = format!("{target}?bucket=forms&key=up/a%20b&etag=%22");
    assert!(answer.header("location").starts_with(&expected));

    let text = format!("{target}#r\u{e9}sum\u{e9}");
    let mut accented = form("up/a b", field, &text);
    accented.push(("content-disposition", text.clone()));
    let answer = post(&client, &accented, b"x").await.expect(303);
    assert!(answer.header("location").ends_with("#r\u{e9}sum\u{e9}"));
    let stored = client.head("/forms/up/a b").await.expect(200);
    assert_eq!(stored.header("content-disposition"), text);

    let tags = "<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>";
    let padding = "x".repeat(21 << 10);
    for (form, status) in [
        (form("down/k", field, target), 403),
        (form("up/k", "acl", "public-read"), 403),
        (form("up/k", "tagging", tags), 403),
        (form("up/k", "x-amz-copy-source", "forms/secret"), 400),
        (form("up/k", "x-amz-meta-a", "b\r\nc: d"), 400),
        (form("up/k", "x-ignore-a", &padding), 400),
    ] {
        post(&client, &form, b"x").await.expect(status);
    }
    client.head("/forms/up/k").await.expect(404);
}

#[tokio::test(start_paused = true)]
async fn a_form_chooses_the_storage_class() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("forms").await;
    cluster.add_class("SLOW", "4+1", Compression::Off).await;
    let name = "x-amz-storage-class";
    for (class, status) in [("SLOW", 204), ("GLACIER", 400)] {
        let form = signed(
            &client,
            &[json!({name: class})],
            &[(name, class), ("key", "up/a")],
        );
        post(&client, &form, b"data").await.expect(status);
        assert_eq!(client.head("/forms/up/a").await.header(name), "SLOW");
    }
}

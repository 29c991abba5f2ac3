//! The attributes that a copy inherits, and copies of an object onto itself.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::command::Refusal;
use enfilade_meta::testing::Turn;
use enfilade_placement::RequestId;
use s3s::crypto::{Checksum, Sha256};

use crate::encryption::fixture::{FRAME, MODES, Mode, PART, Upload, noise, written_bytes};
use crate::support::client::{Call, Client, call};
use crate::support::cluster::Cluster;

const PATH: &str = "/bucket/key";

/// The request that s3fs sends for `chmod`.
fn chmod(from: Mode) -> Call {
    let copy = from.source(call("PUT", PATH), PATH);
    copy.header("x-amz-metadata-directive", "REPLACE")
        .header("x-amz-meta-mode", "600")
}

async fn tag_values(client: &Client, path: &str) -> Vec<String> {
    let get = call("GET", path).query("tagging", "");
    client.send(get).await.expect(200).elements("Value")
}

#[tokio::test(start_paused = true)]
async fn a_metadata_copy_onto_itself_writes_no_data() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    for mode in MODES {
        for len in [0, 100, 5 * FRAME] {
            let body = noise(len, 1);
            let put = call("PUT", PATH).header("x-amz-meta-old", "1");
            let put = mode.create(put.header("x-amz-tagging", "a=b").body(body.clone()));
            let put = client.send(put).await.expect(200);
            let before = written_bytes(&cluster);
            mode.reported(client.send(mode.create(chmod(mode))).await);
            // Without encryption headers, the object stays encrypted.
            mode.reported(client.send(mode.access(chmod(mode))).await);
            assert_eq!(written_bytes(&cluster), before, "{mode:?} {len}");
            let got = mode.get(&client, PATH).await;
            assert!(got.body == body);
            assert_eq!(got.header("etag"), put.header("etag"));
            assert_eq!(got.header("x-amz-meta-mode"), "600");
            assert_eq!(got.header("x-amz-meta-old"), "");
            assert_eq!(tag_values(&client, PATH).await, ["b"]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_multipart_object_keeps_its_etag_parts_and_part_checksums() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let parts = [noise(PART + 1, 1), noise(10, 2)];
    let sums = parts
        .each_ref()
        .map(|part| STANDARD.encode(Sha256::checksum(part)));
    for mode in MODES {
        let create = call("POST", PATH).header("x-amz-checksum-algorithm", "SHA256");
        let mut upload = Upload::create(&client, mode, create).await;
        for (number, part) in (1..).zip(&parts) {
            upload.add(number, |put| put.body(part.clone())).await;
        }
        upload.complete().await;
        let attributes = mode.access(call("GET", PATH).query("attributes", ""));
        let attributes = attributes.header("x-amz-object-attributes", "ETag,Checksum,ObjectParts");
        let described = client.send(attributes.clone()).await.expect(200);
        assert_eq!(described.elements("ChecksumSHA256")[1..], sums);
        let before = written_bytes(&cluster);
        mode.reported(client.send(mode.create(chmod(mode))).await);
        assert_eq!(written_bytes(&cluster), before);
        assert_eq!(client.send(attributes).await.text(), described.text());
        let get = mode.access(call("GET", PATH).query("partNumber", "2"));
        let got = client
            .send(get.header("x-amz-checksum-mode", "ENABLED"))
            .await;
        assert_eq!(got.body, parts[1]);
        assert_eq!(got.header("x-amz-checksum-sha256"), sums[1]);
        assert_eq!(got.header("x-amz-checksum-type"), "COMPOSITE");
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_onto_itself_with_another_key_or_checksum_rewrites_the_data() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let body = noise(FRAME + 1, 1);
    Mode::Plain.put(&client, PATH, &body).await;
    let (first, second) = (Mode::Customer(1), Mode::Customer(2));
    for pair in [Mode::Plain, Mode::S3, Mode::Kms, first, second, Mode::Plain].windows(2) {
        let (from, to, before) = (pair[0], pair[1], written_bytes(&cluster));
        let copy = to.create(from.source(call("PUT", PATH), PATH));
        to.reported(client.send(copy).await);
        assert!(written_bytes(&cluster) > before, "{pair:?}");
        assert!(to.get(&client, PATH).await.body == body);
    }
    let copy = chmod(Mode::Plain).header("x-amz-checksum-algorithm", "SHA256");
    let sha256 = client
        .send(copy)
        .await
        .expect(200)
        .element("ChecksumSHA256");
    assert_eq!(sha256, Some(STANDARD.encode(Sha256::checksum(&body))));
}

#[tokio::test(start_paused = true)]
async fn a_copy_onto_itself_rewrites_the_data_with_versioning() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    client.put(PATH, "data").await.expect(200);
    let xml = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    let enable = call("PUT", "/bucket").query("versioning", "").body(xml);
    client.send(enable).await.expect(200);
    client.send(chmod(Mode::Plain)).await.expect(200);
    assert_eq!(written_bytes(&cluster), 8);
    assert_eq!(client.get(PATH).await.header("x-amz-meta-mode"), "600");
    let old = client
        .send(call("GET", PATH).query("versionId", "null"))
        .await;
    assert_eq!(old.expect(200).header("x-amz-meta-mode"), "");
}

#[tokio::test(start_paused = true)]
async fn a_copy_onto_itself_that_loses_a_race_leaves_the_new_object_alone() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    Mode::S3.put(&client, PATH, &noise(100, 1)).await;
    cluster.metadata.next([Turn::Refuse(Refusal::StaleVersion)]);
    client.send(chmod(Mode::S3)).await.expect(200);
    assert_eq!(client.get(PATH).await.header("x-amz-meta-mode"), "600");

    // The first attempt, for the old object and with its key, arrives after an overwrite.
    let mut late = cluster.metadata.writes()[1].clone();
    late.request = RequestId::new(7);
    let newer = noise(100, 2);
    Mode::S3.put(&client, PATH, &newer).await;
    let outcome = cluster.metadata.write(late).await.unwrap();
    assert_eq!(outcome, Err(Refusal::StaleVersion));
    let got = Mode::S3.get(&client, PATH).await;
    assert_eq!((got.header("x-amz-meta-mode"), &got.body), ("", &newer));

    for round in 0..20 {
        let body = noise(100, round);
        let (copied, _) = tokio::join!(
            client.send(chmod(Mode::S3)),
            Mode::S3.put(&client, PATH, &body)
        );
        copied.expect(200);
        assert_eq!(Mode::S3.get(&client, PATH).await.body, body);
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_onto_itself_honors_preconditions() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    client.put(PATH, "data").await.expect(200);
    for (name, value) in [
        ("if-match", "other"),
        ("if-none-match", "*"),
        ("x-amz-copy-source-if-match", "other"),
    ] {
        let copy = client.send(chmod(Mode::Plain).header(name, value)).await;
        copy.refused(412, "PreconditionFailed");
    }
    assert_eq!(client.get(PATH).await.header("x-amz-meta-mode"), "");
}

#[tokio::test(start_paused = true)]
async fn a_copy_inherits_tags_unless_replaced_but_never_the_acl() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let put = call("PUT", PATH).header("x-amz-acl", "public-read");
    let put = put.header("x-amz-tagging", "a=old");
    client.send(put).await.expect(200);
    client.anonymous(call("GET", PATH)).await.expect(200);
    for path in ["/bucket/copy", PATH] {
        for (directive, expected) in [("COPY", "old"), ("REPLACE", "new")] {
            let copy = Mode::Plain
                .source(call("PUT", path), PATH)
                .header("x-amz-metadata-directive", "REPLACE")
                .header("x-amz-tagging-directive", directive)
                .header("x-amz-tagging", "a=new");
            client.send(copy).await.expect(200);
            assert_eq!(tag_values(&client, path).await, [expected]);
            client.anonymous(call("GET", path)).await.expect(403);
        }
    }
    let copy = chmod(Mode::Plain).header("x-amz-tagging-directive", "MERGE");
    client.send(copy).await.refused(400, "InvalidArgument");
}

#[tokio::test(start_paused = true)]
async fn a_copy_reveals_no_tags_that_the_caller_may_not_read() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let put = call("PUT", PATH).header("x-amz-tagging", "a=b");
    client.send(put).await.expect(200);
    let policy = r#"{"Version": "2012-10-17", "Statement": {"Effect": "Allow", "Resource": "*",
        "Action": ["s3:GetObject", "s3:PutObject", "s3:PutObjectTagging"]}}"#;
    let user = cluster.user("alice", Some(policy)).await;
    let copy = Mode::Plain.source(call("PUT", "/bucket/copy"), PATH);
    user.send(copy.clone()).await.refused(403, "AccessDenied");
    let untagged = copy.header("x-amz-tagging-directive", "REPLACE");
    user.send(untagged).await.expect(200);
    assert!(tag_values(&client, "/bucket/copy").await.is_empty());
}

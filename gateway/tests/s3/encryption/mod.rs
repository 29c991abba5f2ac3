//! Server-side encryption through the whole stack.

mod defaults;
pub(crate) mod fixture;
mod secrecy;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest, Md5};
use s3s::crypto::{Checksum, Crc32, Crc64Nvme, Sha256};

use self::fixture::{FRAME, MODES, Mode, PART, SSE, Upload, noise};
use crate::support::client::{Client, Payload, call};
use crate::support::cluster::Cluster;

const PATH: &str = "/bucket/key";

/// Reads the bytes on both sides of each of `boundaries`.
async fn check_ranges(client: &Client, mode: Mode, body: &[u8], boundaries: &[usize]) {
    for &at in boundaries.iter().filter(|at| **at < body.len()) {
        for (first, last) in [(at.saturating_sub(1), at), (at, at), (at, at + FRAME)] {
            let get = call("GET", PATH).header("range", &format!("bytes={first}-{last}"));
            let got = client.send(mode.access(get)).await.expect(206);
            let expected = &body[first..body.len().min(last + 1)];
            assert!(got.body == expected, "{mode:?} {first}-{last}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn objects_of_every_mode_and_size_round_trip() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let inline = 16 << 10;
    let sizes = [
        0,
        1,
        inline - 32,
        inline,
        FRAME - 1,
        FRAME,
        FRAME + 1,
        4 * FRAME,
        9 * FRAME + 3,
    ];
    for mode in MODES {
        for len in sizes {
            let body = noise(len, 1);
            let put = mode.put(&client, PATH, &body).await;
            let got = mode.get(&client, PATH).await;
            assert!(got.body == body, "{mode:?} {len}");
            let etag = got.header("etag").trim_matches('"');
            assert_eq!(etag.len(), 32);
            let is_md5 = etag == hex::encode(Md5::digest(&body));
            assert_eq!(is_md5, !matches!(mode, Mode::Customer(_)), "{mode:?}");
            assert_eq!(put.header("etag"), got.header("etag"));
            let head = mode.reported(client.send(mode.access(call("HEAD", PATH))).await);
            assert_eq!(head.header("content-length"), len.to_string());
            let listed = client.get("/bucket").await.expect(200);
            assert_eq!(listed.elements("Size"), [len.to_string()]);
            let boundaries = [0, FRAME, 4 * FRAME, len.saturating_sub(1)];
            check_ranges(&client, mode, &body, &boundaries).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_body_without_a_declared_length_is_stored_only_if_its_hash_matches() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let body = noise(2 * FRAME, 1);
    for mode in MODES {
        for (sent, status) in [(body.clone(), 200), (body.slice(..FRAME), 400)] {
            let mut put = client.signed(&mode.create(call("PUT", PATH).body(body.clone())));
            let chunked = "chunked".parse().unwrap();
            put.headers_mut().insert("transfer-encoding", chunked);
            *put.body_mut() = sent.into();
            client.exchange(put).await.expect(status);
            assert!(mode.get(&client, PATH).await.body == body);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn client_checksums_cover_the_plaintext() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let (body, other) = (noise(5 * FRAME + 1, 1), noise(5 * FRAME + 1, 2));
    let claims = [
        ("content-md5", Md5::digest(&body).to_vec()),
        ("x-amz-checksum-crc32", Crc32::checksum(&body).to_vec()),
        (
            "x-amz-checksum-crc64nvme",
            Crc64Nvme::checksum(&body).to_vec(),
        ),
        ("x-amz-checksum-sha256", Sha256::checksum(&body).to_vec()),
    ];
    for mode in MODES {
        for (name, value) in &claims {
            let value = STANDARD.encode(value);
            let put = mode.create(call("PUT", PATH).header(name, &value));
            let wrong = put.clone().payload(Payload::Unsigned).body(other.clone());
            client.send(put.body(body.clone())).await.expect(200);
            client.send(wrong).await.refused(400, "BadDigest");
            let get = call("GET", PATH).header("x-amz-checksum-mode", "ENABLED");
            let got = client.send(mode.access(get)).await.expect(200);
            assert!(got.body == body);
            assert!(
                *name == "content-md5" || got.header(name) == value,
                "{mode:?} {name}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn multipart_objects_of_every_mode_are_read_by_range_and_part() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let parts = [noise(PART, 1), noise(PART + 1, 2), noise(77, 3)];
    let whole = parts.concat();
    for mode in MODES {
        let mut upload = Upload::create(&client, mode, call("POST", PATH)).await;
        for (number, part) in [1, 2, 7].into_iter().zip(&parts) {
            upload.add(number, |put| put.body(part.clone())).await;
        }
        // A part that is sent again keeps its ETag.
        let again = mode.access(upload.part(7).body(parts[2].clone()));
        client.send(again).await.expect(200);
        let list = call("GET", PATH).query("uploadId", &upload.id);
        let sizes = client.send(list).await.expect(200).elements("Size");
        assert_eq!(sizes, parts.each_ref().map(|part| part.len().to_string()));
        let completed = upload.complete().await;
        let crc = STANDARD.encode(Crc64Nvme::checksum(&whole));
        let expected = (!matches!(mode, Mode::Customer(_))).then_some(crc);
        assert_eq!(completed.element("ChecksumCRC64NVME"), expected);
        assert!(mode.get(&client, PATH).await.body == whole);
        let boundaries = [PART, PART + FRAME, 2 * PART, 2 * PART + 1];
        check_ranges(&client, mode, &whole, &boundaries).await;
        for (number, part) in ["1", "2", "3"].iter().zip(&parts) {
            let get = mode.access(call("GET", PATH).query("partNumber", number));
            assert!(client.send(get).await.expect(206).body == part);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_minimum_part_size_counts_plaintext() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let mut upload = Upload::create(&client, Mode::S3, call("POST", PATH)).await;
    upload.add(1, |put| put.body(noise(PART - 1, 1))).await;
    upload.add(2, |put| put.body("end")).await;
    let completed = client.send(upload.completion()).await;
    completed.refused(400, "EntityTooSmall");
}

#[tokio::test(start_paused = true)]
async fn copies_and_part_copies_convert_between_any_two_modes() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    for len in [0, 100, 2 * FRAME + 1] {
        let body = noise(len, 1);
        for from in MODES {
            from.put(&client, "/bucket/source", &body).await;
            for to in [Mode::Plain, Mode::S3, Mode::Kms, Mode::Customer(b'x')] {
                let copy = from.source(call("PUT", PATH), "/bucket/source");
                to.reported(client.send(to.create(copy)).await);
                assert!(to.get(&client, PATH).await.body == body, "{from:?} {to:?}");
                if len == 0 {
                    continue;
                }
                let mut upload = Upload::create(&client, to, call("POST", PATH)).await;
                let range = format!("bytes=7-{}", len - 2);
                let copy = |put| from.source(put, "/bucket/source");
                upload
                    .add(1, |put| copy(put).header("x-amz-copy-source-range", &range))
                    .await;
                upload.complete().await;
                let got = to.get(&client, PATH).await;
                assert!(got.body == body[7..len - 1], "{from:?} {to:?}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn every_access_to_a_customer_encrypted_object_needs_its_key() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let mode = Mode::Customer(1);
    mode.put(&client, PATH, &noise(100, 1)).await;
    let create = call("POST", PATH).header("x-amz-checksum-algorithm", "CRC32");
    let mut upload = Upload::create(&client, mode, create).await;
    upload.add(1, |put| put.body("part")).await;
    let attributes = call("GET", PATH).query("attributes", "");
    let attributes = attributes.header("x-amz-object-attributes", "ETag");
    for wrong in [Mode::Plain, Mode::Customer(2)] {
        let self_copy = call("PUT", PATH).header("x-amz-metadata-directive", "REPLACE");
        for request in [
            wrong.access(call("GET", PATH)),
            wrong.access(call("HEAD", PATH)),
            wrong.access(attributes.clone()),
            wrong.access(upload.part(2).body("part")),
            wrong.access(upload.completion()),
            wrong.source(call("PUT", "/bucket/copy"), PATH),
            mode.create(wrong.source(self_copy, PATH)),
        ] {
            client.send(request).await.expect(400);
        }
    }
    upload.complete().await;
    for other in [Mode::Plain, Mode::S3] {
        other.put(&client, PATH, &noise(100, 1)).await;
        let get = client.send(mode.access(call("GET", PATH))).await;
        get.refused(400, "InvalidRequest");
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_that_cannot_be_encrypted_as_asked_stores_nothing() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let put = || call("PUT", PATH).body("data");
    let upload = Upload::create(&client, Mode::Plain, call("POST", PATH)).await;
    let unknown_key = put().header(&format!("{SSE}-aws-kms-key-id"), "unknown");
    for request in [
        Mode::Kms.create(unknown_key),
        Mode::S3.create(Mode::Customer(1).create(put())),
        put().header(SSE, "AES128"),
        Mode::S3.create(upload.part(1).body("data")),
        Mode::Customer(1).create(upload.part(1).body("data")),
    ] {
        client.send(request).await.expect(400);
    }
    assert_eq!(fixture::written_bytes(&cluster), 0);
}

//! Compression through the whole stack.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::class::{BucketStorage, Compression};
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::record::{Layout, ObjectRecord, Place};
use md5::{Digest, Md5};
use s3s::crypto::{Checksum, Crc32, Crc64Nvme};

use crate::encryption::fixture::{FRAME, MODES, Mode, PART, Upload, noise};
use crate::support::client::{Call, Client, call};
use crate::support::cluster::Cluster;

const PATH: &str = "/data/key";

/// Hexadecimal digits, which compress to half.
pub(crate) fn digits(len: usize, seed: u64) -> Bytes {
    Bytes::from(hex::encode(noise(len / 2 + 1, seed))).slice(..len)
}

/// Sets the compression of a bucket, and whether it applies to encrypted objects.
pub(crate) async fn set_compression(cluster: &Cluster, bucket: &str, on: bool, encrypted: bool) {
    let settings = BucketStorage {
        compression: on.then_some(Compression::Zstd),
        compress_encrypted: encrypted,
        ..BucketStorage::default()
    };
    let edits = vec![settings.put(cluster.gateway.view().root().buckets[bucket].id)];
    cluster.edit(edits).await;
}

async fn start() -> (Cluster, Client) {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("data").await;
    set_compression(&cluster, "data", true, false).await;
    (cluster, client)
}

async fn record(cluster: &Cluster) -> ObjectRecord {
    let at = ObjectKey::new(cluster.gateway.view().root().buckets["data"].id, "key");
    let found = cluster.metadata.inner.object(&at, None).await;
    found.unwrap().unwrap().record
}

/// Whether each part is compressed.
fn compressed_parts(record: &ObjectRecord) -> Vec<bool> {
    record.part_lengths().map(|part| part.1.is_some()).collect()
}

fn counter(cluster: &Cluster, name: &str) -> u64 {
    let (families, name) = (
        cluster.registry.gather(),
        format!("enfilade_gateway_{name}_total"),
    );
    let family = families.iter().find(|family| family.name() == name);
    family.unwrap().get_metric()[0].get_counter().get_value() as u64
}

#[tokio::test(start_paused = true)]
async fn clients_see_their_own_bytes_lengths_and_digests() {
    let (cluster, client) = start().await;
    let body = digits(20 * FRAME + 7, 1);
    let put = client.put(PATH, body.clone()).await.expect(200);
    assert_eq!(
        put.header("etag"),
        format!("\"{}\"", hex::encode(Md5::digest(&body)))
    );
    let get = call("GET", PATH).header("x-amz-checksum-mode", "ENABLED");
    let get = client.send(get).await.expect(200);
    assert!(get.body == body);
    let crc64 = STANDARD.encode(Crc64Nvme::checksum(&body));
    assert_eq!(get.header("x-amz-checksum-crc64nvme"), crc64);
    let listing = client.get("/data").await;
    assert_eq!(listing.element("Size"), Some(body.len().to_string()));

    let stored = record(&cluster).await.stored_len();
    assert!(stored < body.len() as u64 * 6 / 10, "{stored}");
    assert_eq!(
        counter(&cluster, "compression_input_bytes"),
        body.len() as u64
    );
    assert_eq!(counter(&cluster, "compression_output_bytes"), stored);

    let (before, at) = (counter(&cluster, "read_bytes"), 9 * FRAME + 5);
    let range = call("GET", PATH).header("range", &format!("bytes={at}-{}", at + 9));
    assert_eq!(client.send(range).await.expect(206).body, body[at..at + 10]);
    let fetched = counter(&cluster, "read_bytes") - before;
    assert!(fetched < stored / 19, "{fetched} of {stored}");
}

#[tokio::test(start_paused = true)]
async fn incompressible_and_tiny_bodies_have_the_records_of_an_uncompressed_bucket() {
    let (cluster, client) = start().await;
    for body in [
        noise(5000, 1),
        noise(9 * FRAME, 1),
        digits(100, 1),
        Bytes::new(),
    ] {
        client.put(PATH, body.clone()).await.expect(200);
        let record = record(&cluster).await;
        assert!(record.extensions().is_empty() && record.stored_len() == record.len);
        assert!(client.get(PATH).await.body == body);
    }
    assert_eq!(counter(&cluster, "compression_skips"), 2);
}

#[tokio::test(start_paused = true)]
async fn the_compressed_length_decides_between_inline_and_volumes() {
    let (cluster, client) = start().await;
    let place = async |body: Bytes| {
        client.put(PATH, body.clone()).await.expect(200);
        assert!(client.get(PATH).await.body == body);
        record(&cluster).await.content.in_record().unwrap()[0]
            .place
            .clone()
    };
    assert_eq!(place(vec![0; 2 << 20].into()).await, Place::Inline);
    let small = place(
        [digits(40_000, 1).to_vec(), vec![0; 1 << 20]]
            .concat()
            .into(),
    )
    .await;
    assert!(
        matches!(
            small,
            Place::Striped {
                layout: Layout::Shortened,
                ..
            }
        ),
        "{small:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn encrypted_objects_are_compressed_only_on_request() {
    let (cluster, client) = start().await;
    let body = digits(5 * FRAME + 3, 1);
    for opted_in in [false, true] {
        set_compression(&cluster, "data", true, opted_in).await;
        for mode in MODES {
            mode.put(&client, PATH, &body).await;
            let expected = opted_in || mode == Mode::Plain;
            assert_eq!(
                compressed_parts(&record(&cluster).await),
                [expected],
                "{mode:?}"
            );
            assert!(mode.get(&client, PATH).await.body == body, "{mode:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_body_that_does_not_match_its_digest_stores_nothing() {
    let (_cluster, client) = start().await;
    let md5 = STANDARD.encode(Md5::digest(b"other"));
    for (name, value) in [
        ("content-md5", md5.as_str()),
        ("x-amz-checksum-crc32", "AAAAAA=="),
    ] {
        let put = call("PUT", PATH)
            .body(digits(5 * FRAME, 1))
            .header(name, value);
        let answer = client.send(put).await;
        assert_eq!(answer.element("Code").as_deref(), Some("BadDigest"));
        client.head(PATH).await.expect(404);
    }
}

#[tokio::test(start_paused = true)]
async fn the_parts_of_an_upload_may_differ_and_may_be_replaced() {
    let (cluster, client) = start().await;
    let parts = [
        vec![7; PART + 1].into(),
        noise(PART, 1),
        digits(3 * FRAME, 2),
    ];
    let mut upload = Upload::create(&client, Mode::Plain, call("POST", PATH)).await;
    for (number, replaced) in [(1, noise(1000, 3)), (2, digits(1000, 3))] {
        client
            .send(upload.part(number).body(replaced))
            .await
            .expect(200);
    }
    for (number, part) in (1..).zip(&parts) {
        // Clients send a CRC-32 even if the upload has no algorithm.
        let crc32 = STANDARD.encode(Crc32::checksum(part));
        let fill = |call: Call| {
            call.body(part.clone())
                .header("x-amz-checksum-crc32", &crc32)
        };
        upload.add(number, fill).await;
    }
    let sizes = parts.each_ref().map(|part| part.len().to_string());
    let listed = client.send(call("GET", PATH).query("uploadId", &upload.id));
    assert_eq!(listed.await.elements("Size"), sizes);
    let (completed, whole) = (upload.complete().await, parts.concat());
    let crc64 = STANDARD.encode(Crc64Nvme::checksum(&whole));
    assert_eq!(completed.element("ChecksumCRC64NVME"), Some(crc64));

    let record = record(&cluster).await;
    assert_eq!(compressed_parts(&record), [true, false, true]);
    let blobs = record.content.in_record().unwrap();
    assert!(blobs.iter().all(|blob| blob.place != Place::Inline));
    assert!(client.get(PATH).await.body == whole);
    for (number, part) in (1..).zip(&parts) {
        let get = call("GET", PATH).query("partNumber", &format!("{number}"));
        assert!(client.send(get).await.body == part, "part {number}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_follows_the_setting_and_a_change_of_metadata_keeps_the_bytes() {
    let (cluster, client) = start().await;
    let body = digits(3 * FRAME, 1);
    client.put(PATH, body.clone()).await.expect(200);
    client.put("/data/source", body.clone()).await.expect(200);
    set_compression(&cluster, "data", false, false).await;
    for (source, is_compressed) in [(PATH, true), ("/data/source", false)] {
        let copy = Mode::Plain.source(call("PUT", PATH), source);
        let copy = copy.header("x-amz-metadata-directive", "REPLACE");
        client.send(copy).await.expect(200);
        assert_eq!(compressed_parts(&record(&cluster).await), [is_compressed]);
        assert!(client.get(PATH).await.body == body);
    }
}

//! Checksums, and the set-ups that companies require of their buckets.

use std::sync::Arc;

use bytes::Bytes;
use http::{Method, Request};
use parking_lot::Mutex;

use super::{at, keys};
use crate::mock::{Loss, MockBucket, MockServer, error, header, response};
use crate::s3::S3Client;
use crate::{Checksum, Credentials, Endpoint, Location, Meter, Options, Seal, TierStore};

fn open(endpoint: &Endpoint, credentials: &Credentials, options: &Options) -> TierStore {
    TierStore::open_with(endpoint, credentials, options, Meter::default()).unwrap()
}

/// A server that accepts everything, and its requests.
async fn recorder() -> (MockServer, Arc<Mutex<Vec<Request<Bytes>>>>) {
    let requests = Arc::new(Mutex::new(Vec::new()));
    let shared = Arc::clone(&requests);
    let server = MockServer::start(move |request| {
        let status = if request.method() == Method::CONNECT {
            403
        } else {
            200
        };
        shared.lock().push(request);
        response(status, &[("etag", "\"0\"")], "")
    });
    (server.await, requests)
}

#[tokio::test]
async fn only_a_checksum_that_is_enforced_is_trusted_and_it_is_bound_to_the_name() {
    for (url, credentials, wanted) in [
        ("s3://bucket", keys(), Checksum::Crc64Nvme),
        ("gs://bucket", Credentials::None, Checksum::Crc32c),
    ] {
        let (bucket, mut options) = (MockBucket::new("bucket"), Options::default());
        let server = bucket.serve().await;
        let mut endpoint = Endpoint::from(url.parse::<Location>().unwrap());
        endpoint.endpoint = Some(server.url.clone());
        let tier = open(&endpoint, &credentials, &options);
        assert_eq!(tier.probe_checksum(1).await, Ok(None));
        bucket.enforce_checksums();
        options.checksum = tier.probe_checksum(2).await.unwrap();
        assert_eq!(
            (options.checksum, bucket.names()),
            (Some(wanted), Vec::new())
        );

        let tier = open(&endpoint, &credentials, &options);
        bucket.garble(Method::PUT);
        tier.write_data("a", "content".into()).await.unwrap();
        assert!(bucket.holds(b"content") && bucket.served("GET a", "").0 == 0);
        assert_eq!(tier.inspect("a").await.unwrap().seal, Seal::Intact);
        assert_eq!(tier.ensure_data("a", "content".into()).await, Ok(false));
        bucket.corrupt("a", 0);
        assert_eq!(tier.inspect("a").await.unwrap().seal, Seal::Broken);
        assert_eq!(tier.ensure_data("a", "content".into()).await, Ok(true));
    }
}

#[tokio::test]
async fn an_acknowledged_upload_counts_only_once_the_tier_shows_it() {
    let classes = [None, Some("DEEP_ARCHIVE".to_owned())];
    let checksums = [None, Some(Checksum::Crc64Nvme)];
    for (storage_class, checksum) in classes.iter().flat_map(|it| checksums.map(|sum| (it, sum))) {
        let bucket = MockBucket::new("bucket");
        bucket.enforce_checksums();
        let server = bucket.serve().await;
        let options = Options {
            storage_class: storage_class.clone(),
            checksum,
            ..Options::default()
        };
        let tier = open(&at(&server.url), &keys(), &options);
        for loss in [Loss::Dropped, Loss::Truncated, Loss::Altered] {
            // An earlier object of the same length is no proof either.
            tier.write("old", "first".into()).await.unwrap();
            bucket.lose("", loss);
            let name = format!("{loss:?}");
            let results = [
                tier.write("old", "other".into()).await,
                tier.write_data(&name, "content".into()).await,
                tier.ensure_data(&name, "content".into()).await.map(drop),
            ];
            assert!(results.iter().all(Result::is_err), "{loss:?}: {results:?}");
            bucket.stop_faults();
            assert_eq!(tier.ensure_data(&name, "content".into()).await, Ok(true));
        }
    }
}

#[tokio::test]
async fn an_upload_is_read_back_if_its_etag_is_not_its_md5_or_its_seal_is_gone() {
    let options = Options {
        checksum: Some(Checksum::Md5),
        ..Options::default()
    };
    let md5_of_x = "9dd4e461268c8034f5c8564e155c67a6";
    for (etag, stored, is_accepted) in [
        (md5_of_x.to_owned(), "not downloaded", true),
        ("ab".repeat(16), "x", true),
        ("ab".repeat(16), "y", false),
        ("opaque".to_owned(), "x", true),
        ("opaque".to_owned(), "y", false),
    ] {
        let server = MockServer::start(move |request| {
            let etag = ("etag", etag.as_str());
            let time = ("last-modified", "Tue, 01 Dec 2026 00:00:00 GMT");
            match *request.method() {
                Method::PUT => response(200, &[etag], ""),
                Method::HEAD => response(200, &[etag, time, ("content-length", "1")], ""),
                _ => response(200, &[etag, time], stored),
            }
        });
        let server = server.await;
        let tier = open(&at(&server.url), &keys(), &options);
        assert_eq!(tier.write("a", "x".into()).await.is_ok(), is_accepted);
    }
}

#[tokio::test]
async fn a_bucket_that_retains_its_objects_passes_the_probe() {
    let written = Mutex::new(Vec::new());
    let server = MockServer::bucket("bucket", move |request| {
        let (mut written, path) = (written.lock(), request.uri().path().to_owned());
        let is_change = matches!(*request.method(), Method::PUT | Method::DELETE);
        if request.method() == Method::PUT && header(request, "content-md5").is_empty() {
            return Some(error(400, "InvalidRequest"));
        } else if is_change && written.contains(&path) {
            return Some(error(403, "RetentionPolicyNotMet"));
        }
        written.extend(is_change.then_some(path));
        None
    });
    let server = server.await;
    let tier = open(&at(&server.url), &keys(), &Options::default());
    tier.probe(1).await.unwrap();
    for (content, is_accepted) in [("one", true), ("one", true), ("two", false)] {
        assert_eq!(tier.write("a", content.into()).await.is_ok(), is_accepted);
    }
}

#[tokio::test]
async fn a_proxy_gets_the_virtual_host_and_signed_encryption_and_class_headers() {
    let (proxy, requests) = recorder().await;
    let options = Options {
        proxy: Some(proxy.url.clone()),
        virtual_hosted: true,
        kms_key: Some("alias/cold".to_owned()),
        storage_class: Some("GLACIER_IR".to_owned()),
        checksum: Some(Checksum::Md5),
        ..Options::default()
    };
    let tier = open(&at("http://store.invalid:9"), &keys(), &options);
    // The recorder stores nothing.
    tier.write_data("a", "x".into()).await.unwrap_err();
    let put = requests.lock().remove(0);
    assert_eq!(put.uri(), "http://bucket.store.invalid:9/p/a");
    for (name, value) in [
        ("content-md5", "ndTkYSaMgDT1yFZOFVxnpg=="),
        ("x-amz-server-side-encryption", "aws:kms"),
        ("x-amz-server-side-encryption-aws-kms-key-id", "alias/cold"),
        ("x-amz-storage-class", "GLACIER_IR"),
    ] {
        assert_eq!(header(&put, name), value);
        assert!(header(&put, "authorization").contains(name), "{name}");
    }
    let secure = at("https://store.invalid");
    let bucket = S3Client::open_with(&secure, &keys(), &options, Meter::default()).unwrap();
    let error = bucket.without_retries().probe().await.unwrap_err();
    assert!(error.to_string().contains("the proxy"), "{error}");
    assert_eq!(
        requests.lock().pop().unwrap().uri(),
        "bucket.store.invalid:443"
    );
}

#[tokio::test]
async fn a_shared_access_signature_is_sent_once_and_never_shown() {
    let (server, requests) = recorder().await;
    let mut endpoint = Endpoint::from("az://container".parse::<Location>().unwrap());
    endpoint.endpoint = Some(server.url.clone());
    let credentials = Credentials::Keys {
        access_key: "account".to_owned(),
        secret_key: "?sv=2024-11-04&sig=hunter2%3D".to_owned(),
    };
    let tier = open(&endpoint, &credentials, &Options::default());
    tier.put("a", vec!["x".into()]).await.unwrap();
    let put = requests.lock().pop().unwrap();
    assert_eq!(put.uri().query(), Some("sv=2024-11-04&sig=hunter2%3D"));
    assert_eq!(header(&put, "authorization"), "");
    drop(server);
    let error = tier.head("a").await.unwrap_err().to_string();
    assert!(!error.contains("hunter2"), "{error}");
}

#[tokio::test]
async fn an_object_that_google_would_decompress_is_read_as_it_is_stored() {
    let server = MockServer::start(|request| {
        let stored = ("x-goog-stored-content-encoding", "gzip");
        match header(&request, "accept-encoding") {
            "gzip" => response(200, &[stored, ("content-encoding", "gzip")], "zip"),
            _ => response(200, &[stored], "decompressed"),
        }
    });
    let server = server.await;
    let bucket = S3Client::open(&at(&server.url), &keys()).unwrap();
    let (_, body) = bucket.get("a", None, Some(0..3), None).await.unwrap();
    assert_eq!(crate::transport::collect(body, 100).await.unwrap(), "zip");
}

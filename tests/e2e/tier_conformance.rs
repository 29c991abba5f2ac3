//! The conformance suite of tiers: first the client alone, then a cluster that uses the tier.
//!
//! `make test-slow` runs it on a folder, a second cluster and a mock of Google Cloud Storage.
//! `tests/clients/test_tiers.py` runs it on MinIO and Azurite, through [`TARGET`].

use std::collections::BTreeSet;

use aws_sdk_s3::Client;
use aws_sdk_s3::types::{
    BucketVersioningStatus, CompletedMultipartUpload, CompletedPart, ServerSideEncryption,
    VersioningConfiguration,
};
use bytes::Bytes;
use enfilade_meta::testing::eventually;
use enfilade_remote::RemoteError::{Changed, NotFound, Unavailable};
use enfilade_remote::mock::MockServer;
use enfilade_remote::s3::S3Client;
use enfilade_remote::{ByteStream, Credentials, Endpoint, Location, MARKER, Marker, TierStore};
use futures::TryStreamExt as _;
use http::HeaderMap;
use jsonwebtoken::{Algorithm, DecodingKey, Validation};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::cluster::{Cluster, PASSWORD, USER, bytes};
use crate::refused;

/// The variable that holds a [`Target`] as JSON, to test instead of a folder.
const TARGET: &str = "ENFILADE_TEST_TIER";

/// The flags of a cluster whose drives are not under test.
pub(crate) const SMALL: &[&str] = &["--enclosures", "3", "--drives", "1", "--profile", "2+1"];

/// An empty place.
#[derive(Deserialize)]
struct Target {
    url: String,
    endpoint: Option<String>,
    credentials: Credentials,
}

impl Target {
    fn below(&self, folder: &str) -> Endpoint {
        let location: Location = format!("{}/{folder}", self.url).parse().unwrap();
        Endpoint {
            endpoint: self.endpoint.clone(),
            ..location.into()
        }
    }

    fn open(&self, folder: &str) -> TierStore {
        TierStore::open(&self.below(folder), &self.credentials).unwrap()
    }

    /// Runs `tier add` for the folder `cluster`.
    async fn add(&self, cluster: &Cluster, name: &str) -> Result<Value, String> {
        let (url, file) = (
            format!("{}/cluster", self.url),
            tempfile::NamedTempFile::new().unwrap(),
        );
        let mut command = vec!["tier", "add", name, &url, "--keep-deleted", "1s"];
        if let Some(endpoint) = &self.endpoint {
            command.extend(["--endpoint", endpoint]);
        }
        let text = match &self.credentials {
            Credentials::Keys {
                access_key,
                secret_key,
            } => format!("access_key = {access_key}\nsecret_key = {secret_key}\n"),
            Credentials::Secret(json) => json.clone(),
            _ => String::new(),
        };
        if !text.is_empty() {
            std::fs::write(&file, text).unwrap();
            command.extend(["--credentials-file", file.path().to_str().unwrap()]);
        }
        cluster.admin(&command).await
    }

    async fn conforms(&self) {
        the_client_stores_lists_and_deletes(&self.open("client é+&")).await;
        if self.url.starts_with("s3://") {
            let bucket = S3Client::open(&self.below("bucket"), &self.credentials).unwrap();
            the_s3_client_keeps_keys_and_bytes(&bucket, "a b/é+&%2F?#<").await;
        }
        a_cluster_moves_checks_and_recovers_objects(self).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_folder_or_the_given_target_conforms() {
    let folder = tempfile::tempdir().unwrap();
    let target = match std::env::var(TARGET) {
        Ok(json) => serde_json::from_str(&json).unwrap(),
        Err(_) => Target {
            url: folder.path().to_str().unwrap().to_owned(),
            endpoint: None,
            credentials: Credentials::None,
        },
    };
    target.conforms().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_cluster_conforms() {
    let second = Cluster::start(SMALL).await;
    let create = second.client().create_bucket().bucket("cold");
    create.send().await.unwrap();
    let target = Target {
        url: "s3://cold/site".to_owned(),
        endpoint: Some(format!("http://{}", second.s3)),
        credentials: Credentials::Keys {
            access_key: USER.to_owned(),
            secret_key: PASSWORD.to_owned(),
        },
    };
    let error = target.add(&second, "SELF").await.unwrap_err();
    assert!(error.contains("bucket of this cluster"), "{error}");
    target.conforms().await;
    let bucket = S3Client::open(&target.below("bucket"), &target.credentials).unwrap();
    the_s3_client_keeps_keys_and_bytes(&bucket, "/a//../. /").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mock_of_google_cloud_storage_conforms() {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256).unwrap();
    let public = DecodingKey::from_rsa_der(key.public_key_raw());
    let validation = Validation::new(Algorithm::RS256);
    let is_valid =
        move |token: &str| jsonwebtoken::decode::<Value>(token, &public, &validation).is_ok();
    let server = MockServer::gcs("cold", is_valid).await;
    let account = json!({
        "type": "service_account",
        "client_email": "tier@example.invalid",
        "private_key_id": "1",
        "private_key": key.serialize_pem(),
    });
    let target = Target {
        url: "gs://cold".to_owned(),
        endpoint: Some(server.url.clone()),
        credentials: Credentials::Secret(account.to_string()),
    };
    target.conforms().await;
}

async fn collect(body: ByteStream) -> Vec<u8> {
    body.try_collect::<Vec<Bytes>>().await.unwrap().concat()
}

async fn names(tier: &TierStore, folder: &str, after: Option<&str>) -> BTreeSet<String> {
    let listed = tier.list(folder, after).map_ok(|listed| listed.name);
    listed.try_collect().await.unwrap()
}

async fn the_client_stores_lists_and_deletes(tier: &TierStore) {
    assert_eq!(tier.marker().await, Ok(None));
    tier.probe(1).await.unwrap();
    assert!(names(tier, "", None).await.is_empty());
    let marker = Marker {
        tier: u64::MAX,
        owner: "owner".to_owned(),
    };
    tier.set_marker(&marker).await.unwrap();
    let (tier, other) = (
        tier.clone().expecting(marker.tier),
        tier.clone().expecting(1),
    );

    let content = Bytes::from(bytes(1, 3 << 20));
    let len = content.len() as u64;
    let pieces = vec![content.slice(..5), Bytes::new(), content.slice(5..)];
    tier.put("a/large", vec!["replaced".into()]).await.unwrap();
    tier.put("a/large", pieces).await.unwrap();
    tier.put("a/empty", Vec::new()).await.unwrap();
    assert_eq!(tier.head("a/large").await.unwrap().len, len);
    assert_eq!(tier.get_bytes("a/empty", 0).await.unwrap(), "");
    for range in [0..len, 0..1, 7..7, 1000..len - 1, len - 1..len] {
        let read = collect(tier.get("a/large", Some(range.clone())).await.unwrap()).await;
        assert!(read == content[range.start as usize..range.end as usize]);
    }
    for range in [len - 1..len + 1, len + 5..len + 6] {
        let result = tier.get("a/large", Some(range)).await.map(drop);
        assert!(matches!(result, Err(Changed(_))), "{result:?}");
    }
    assert!(matches!(
        tier.get_bytes("a/large", 99).await,
        Err(Changed(_))
    ));
    assert!(matches!(
        tier.get_bytes("a/absent", 9).await,
        Err(NotFound(_))
    ));
    assert!(matches!(tier.head("a/absent").await, Err(NotFound(_))));
    assert!(matches!(other.head("a/absent").await, Err(Unavailable(_))));

    let many: BTreeSet<String> = (10..30)
        .map(|n| format!("ab/{}/{n}.json", n / 10))
        .collect();
    for name in &many {
        tier.put(name, vec![name.clone().into()]).await.unwrap();
    }
    assert_eq!(names(&tier, "ab", None).await, many);
    assert_eq!(names(&tier, "a/", None).await.len(), 2);
    let rest = names(&tier, "ab", Some("ab/1/14.json")).await;
    assert!(rest.iter().eq(many.iter().skip(5)), "{rest:?}");
    assert!(
        other
            .list("ab", None)
            .try_collect::<Vec<_>>()
            .await
            .is_err()
    );

    for name in names(&tier, "", None)
        .await
        .iter()
        .filter(|name| *name != MARKER)
    {
        tier.delete(name).await.unwrap();
        tier.delete(name).await.unwrap();
    }
    assert!(names(&tier, "", None).await.iter().eq([MARKER]));
}

async fn the_s3_client_keeps_keys_and_bytes(bucket: &S3Client, key: &str) {
    let none = HeaderMap::new;
    assert!(!bucket.is_versioned().await.unwrap());
    let mut headers = none();
    headers.insert("x-amz-meta-color", "dark  red".parse().unwrap());
    bucket
        .put(key, headers, vec!["0123".into(), "456".into()])
        .await
        .unwrap();
    let entries = bucket.list(None).await.unwrap().entries;
    assert_eq!(
        (entries.len(), &*entries[0].key, entries[0].len),
        (1, key, 7)
    );
    assert_eq!(
        bucket.list_versions(None).await.unwrap().entries[0].key,
        key
    );
    let etag = Some(entries[0].etag.as_str());
    let (headers, body) = bucket.get(key, None, Some(2..5), etag).await.unwrap();
    assert_eq!(headers["x-amz-meta-color"], "dark  red");
    assert_eq!(collect(body).await, b"234");
    let tags = [("a b".to_owned(), "c+d".to_owned())];
    bucket.put_tags(key, None, &tags).await.unwrap();
    assert_eq!(bucket.tags(key, None).await.unwrap(), tags);

    let upload = bucket.create_upload(key, none()).await.unwrap();
    let part = bucket.put_part(key, &upload, 1, none(), vec!["part".into()]);
    let etags = [part.await.unwrap()["etag"].to_str().unwrap().to_owned()];
    let completed = bucket.complete_upload(key, &upload, &etags, none()).await;
    assert!(completed.unwrap().1.ends_with("-1"));
    assert!(matches!(
        bucket
            .get(key, None, None, etag)
            .await
            .map_err(|it| it.error),
        Err(Changed(_))
    ));
    bucket.delete(key, None, none()).await.unwrap();
    assert!(matches!(
        bucket.head(key, None).await.map_err(|it| it.error),
        Err(NotFound(_))
    ));
}

/// A version as a client wrote it.
struct Written {
    key: &'static str,
    version: String,
    etag: String,
    body: Vec<u8>,
}

async fn write_objects(client: &Client) -> Vec<Written> {
    client.create_bucket().bucket("data").send().await.unwrap();
    let enabled = VersioningConfiguration::builder().status(BucketVersioningStatus::Enabled);
    let versioning = client.put_bucket_versioning().bucket("data");
    let versioning = versioning.versioning_configuration(enabled.build());
    versioning.send().await.unwrap();
    let mut written = Vec::new();
    let lens = [
        ("empty", 0),
        ("é //../x", 9),
        ("é //../x", 70_000),
        ("sealed", 200_000),
    ];
    for (key, len) in lens {
        let body = bytes(len as u64, len);
        let sealed = (key == "sealed").then_some(ServerSideEncryption::Aes256);
        let put = client.put_object().bucket("data").key(key);
        let put = put
            .set_server_side_encryption(sealed)
            .body(body.clone().into());
        let put = put.send().await.unwrap();
        let (version, etag) = (put.version_id.unwrap(), put.e_tag.unwrap());
        written.push(Written {
            key,
            version,
            etag,
            body,
        });
    }
    // It fills more than one chunk on the tier.
    let (key, body) = ("parts", bytes(5, 17 << 20));
    let create = client.create_multipart_upload().bucket("data").key(key);
    let upload = create.send().await.unwrap().upload_id.unwrap();
    let mut parts = CompletedMultipartUpload::builder();
    for (number, part) in (1..).zip(body.chunks(9 << 20)) {
        let put = client
            .upload_part()
            .bucket("data")
            .key(key)
            .upload_id(&upload);
        let put = put.part_number(number).body(part.to_vec().into());
        let part = CompletedPart::builder().set_e_tag(put.send().await.unwrap().e_tag);
        parts = parts.parts(part.part_number(number).build());
    }
    let complete = client.complete_multipart_upload().bucket("data").key(key);
    let complete = complete.upload_id(upload).multipart_upload(parts.build());
    let done = complete.send().await.unwrap();
    let (version, etag) = (done.version_id.unwrap(), done.e_tag.unwrap());
    written.push(Written {
        key,
        version,
        etag,
        body,
    });
    written
}

async fn check_objects(client: &Client, written: &[Written], class: Option<&str>) {
    for Written {
        key,
        version,
        etag,
        body,
    } in written
    {
        let get = || {
            client
                .get_object()
                .bucket("data")
                .key(*key)
                .version_id(version)
        };
        let whole = get().send().await.unwrap();
        assert_eq!(whole.e_tag(), Some(etag.as_str()), "{key}");
        assert_eq!(whole.storage_class().map(|class| class.as_str()), class);
        assert!(
            whole.body.collect().await.unwrap().to_vec() == *body,
            "{key}"
        );
        if !body.is_empty() {
            let first = body.len() * 9 / 10;
            let end = get().range(format!("bytes={first}-")).send().await.unwrap();
            assert!(end.body.collect().await.unwrap().to_vec() == body[first..]);
        }
    }
}

async fn a_cluster_moves_checks_and_recovers_objects(target: &Target) {
    let mut cluster = Cluster::start(SMALL).await;
    let (client, tier) = (cluster.client(), target.open("cluster"));
    assert_eq!(target.add(&cluster, "COLD").await.unwrap()["state"], "up");
    let error = target.add(&cluster, "AGAIN").await.unwrap_err();
    assert!(error.contains("already tier COLD"), "{error}");
    let written = write_objects(&client).await;
    let migrated = cluster.admin(&["tier", "migrate", "data", "--wait"]).await;
    assert_eq!(migrated.unwrap()["objects"], written.len());
    check_objects(&client, &written, Some("COLD")).await;
    cluster.admin(&["tier", "audit", "COLD"]).await.unwrap();
    let error = cluster
        .admin(&["tier", "remove", "COLD"])
        .await
        .unwrap_err();
    assert!(error.contains("holds 5 copies"), "{error}");

    // A changed or missing chunk is a server error, and the version reads again once it is back.
    let listed: Vec<_> = tier.list("objects", None).try_collect().await.unwrap();
    let chunk = &listed.iter().max_by_key(|one| one.len).unwrap().name;
    let original = tier.get_bytes(chunk, usize::MAX).await.unwrap();
    let get = || client.get_object().bucket("data").key("parts").send();
    tier.put(chunk, vec!["X".into(), original.slice(1..)])
        .await
        .unwrap();
    assert_eq!(refused(get().await).0, 503);
    let error = cluster.admin(&["tier", "audit", "COLD"]).await.unwrap_err();
    assert!(error.contains("open finding"), "{error}");
    tier.delete(chunk).await.unwrap();
    assert_eq!(refused(get().await).0, 503);
    tier.put(chunk, vec![original]).await.unwrap();
    cluster
        .admin(&["tier", "audit", "COLD", "--repair"])
        .await
        .unwrap();

    // Another cluster recovers the objects from the tier and the keyring.
    let keys = tempfile::NamedTempFile::new().unwrap();
    let keys = keys.path().to_str().unwrap();
    cluster.admin(&["keyring", "export", keys]).await.unwrap();
    cluster.stop().await;
    let heir = Cluster::start(SMALL).await;
    heir.admin(&["keyring", "import", keys, "--other-cluster"])
        .await
        .unwrap();
    assert_eq!(
        target.add(&heir, "COLD").await.unwrap()["state"],
        "read-only"
    );
    heir.admin(&["tier", "recover", "COLD"]).await.unwrap();
    check_objects(&heir.client(), &written, Some("COLD")).await;
    assert_eq!(
        heir.admin(&["tier", "claim", "COLD"]).await.unwrap()["state"],
        "up"
    );

    let recall = ["tier", "recall", "data", "--drop-remote", "--wait"];
    assert_eq!(heir.admin(&recall).await.unwrap()["objects"], written.len());
    eventually(|| async { names(&tier, "objects", None).await.is_empty() }).await;
    check_objects(&heir.client(), &written, None).await;
}

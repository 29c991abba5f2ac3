//! Checks that a cluster holds all that its release stored. Nothing here changes it.

use std::collections::{BTreeSet, HashMap};

use aws_sdk_s3::Client;
use aws_sdk_s3::primitives::ByteStream;
use enfilade_meta::testing::eventually;
use md5::{Digest as _, Md5};

use super::archive::{Archive, Headers, Version};
use crate::cluster::{Cluster, PASSWORD, client};
use crate::{answer, refused};

/// Checks every version, and the features of the archive's level.
pub(super) async fn verify(cluster: &Cluster, archive: &Archive) {
    if archive.level >= 2 {
        verify_level_2(cluster).await;
    }
    if archive.level >= 4 {
        verify_identities(cluster).await;
        verify_remotes(cluster).await;
    }
    let client = cluster.client();
    let versions = &archive.manifest.versions;
    let buckets = client.list_buckets().send().await.unwrap();
    let names = BTreeSet::from_iter(buckets.buckets().iter().map(|it| it.name().unwrap()));
    assert_eq!(names, versions.iter().map(|it| &*it.bucket).collect());
    for bucket in names {
        verify_bucket(&client, bucket, versions).await;
    }
}

/// Checks that a bucket lists exactly those of `versions` that are its own, and serves each as it
/// was sent.
pub(super) async fn verify_bucket(client: &Client, bucket: &str, versions: &[Version]) {
    let expected = Vec::from_iter(versions.iter().filter(|it| it.bucket == bucket));
    assert!(!expected.is_empty(), "the manifest lacks {bucket}");
    let list = client.list_object_versions().bucket(bucket);
    let page = list.send().await.unwrap();
    let objects = page.versions().iter();
    let objects = objects.map(|v| (v.key(), v.version_id(), v.is_latest(), v.e_tag()));
    let markers = page.delete_markers().iter();
    let markers = markers.map(|m| (m.key(), m.version_id(), m.is_latest(), None));
    let entries = expected.iter().map(|v| {
        let etag = v.etag.as_deref();
        (Some(&*v.key), Some(&*v.id), Some(v.latest), etag)
    });
    assert_eq!(
        BTreeSet::from_iter(objects.chain(markers)),
        BTreeSet::from_iter(entries),
        "{bucket}"
    );

    for version in expected {
        let Some(md5) = &version.md5 else { continue };
        let headers = version.headers.clone().unwrap_or_else(|| Headers {
            content_type: "application/x-test".to_owned(),
            metadata: HashMap::from([("origin".to_owned(), bucket.to_owned())]),
        });
        let get = client.get_object().bucket(bucket).key(&version.key);
        let object = get.version_id(&version.id).send().await.unwrap();
        assert_eq!(object.e_tag, version.etag);
        assert_eq!(object.content_type, Some(headers.content_type));
        assert_eq!(object.metadata.unwrap_or_default(), headers.metadata);
        assert_eq!(digest(object.body).await, *md5, "{}", version.key);
    }
}

/// Checks the release's user, and the classes, encryption, tags and locks of its objects.
async fn verify_level_2(cluster: &Cluster) {
    let root = cluster.client();
    let get = |key: &str| root.get_object().bucket("guarded").key(key).send();
    let migrated = eventually(|| get("migrated/encrypted")).await;
    assert_eq!(migrated.storage_class().unwrap().as_str(), "COLD");
    assert!(migrated.server_side_encryption().is_some());

    let reader = client(cluster.s3, "reader", PASSWORD);
    let narrow = reader.get_object().bucket("guarded").key("narrow");
    let narrow = narrow.send().await.unwrap();
    assert_eq!(narrow.storage_class().unwrap().as_str(), "NARROW");
    assert_eq!(get("retained").await.unwrap().tag_count(), Some(1));
    for key in ["retained", "migrated/held"] {
        let id = get(key).await.unwrap().version_id;
        let delete = root.delete_object().bucket("guarded").key(key);
        assert_eq!(refused(delete.set_version_id(id).send().await).0, 403);
    }
}

async fn verify_identities(cluster: &Cluster) {
    let limited = client(cluster.s3, "limited", PASSWORD);
    let get = |key: &str| limited.get_object().bucket("guarded").key(key).send();
    get("local/plain").await.unwrap();
    assert_eq!(refused(get("narrow").await), answer(403, "AccessDenied"));
    let keys = cluster.admin(&["key", "list", "reader"]).await.unwrap();
    let mut keys = keys.as_array().unwrap().iter();
    let key = keys.find(|key| key["access_key"] == "limited").unwrap();
    assert_eq!(key["expires"], "2100-01-01T00:00:00Z");

    // Her policy allows every bucket, but the import has denied those that were here before.
    let imported = client(cluster.s3, "ann", PASSWORD);
    let get = |bucket: &str, key: &str| imported.get_object().bucket(bucket).key(key).send();
    get("plain", "é folder/inline").await.unwrap();
    let denied = refused(get("guarded", "narrow").await);
    assert_eq!(denied, answer(403, "AccessDenied"));

    let providers = cluster.admin(&["oidc", "list"]).await.unwrap();
    assert_eq!(providers[0]["proxy"], "http://127.0.4.2:9400/");
}

/// Checks the state of the packs, of replication and of the live import.
async fn verify_remotes(cluster: &Cluster) {
    let client = cluster.client();
    let tier = cluster.admin(&["tier", "show", "CLOUD"]).await.unwrap();
    assert_eq!(tier["erase_days"], 90);
    assert_eq!(tier["options"]["prices"]["write"], "0.05");
    verify_pack_members(&client).await;
    let settings = cluster.admin(&["settings", "show"]).await.unwrap();
    assert_eq!(settings["backup_tier"], "COLD");

    for status in ["COMPLETED", "FAILED", "PENDING"] {
        let key = status.to_lowercase();
        let found = replication_status(&client, &key).await;
        assert_eq!(found.as_deref(), Some(status));
    }
    let replication = ["replication", "status", "replicated"];
    let replication = eventually(|| cluster.admin(&replication)).await;
    let rule = &replication["rules"][0];
    assert_eq!(rule["remote"], "DR");
    assert_eq!(rule["delete_markers"], true);
    assert_eq!(rule["permanent_deletes"], true);
    let destination = &replication["destinations"][0];
    assert_eq!(destination["paused"], true);
    assert_eq!(destination["backlog"], 2);

    let put = client.put_object().bucket("imported").key("new");
    assert_eq!(refused(put.send().await), answer(409, "InvalidBucketState"));
}

/// Checks the members whose manifests say more than their bytes.
pub(super) async fn verify_pack_members(client: &Client) {
    let get = |key: &str| client.get_object().bucket("packed").key(key).send();
    let encrypted = eventually(|| get("encrypted")).await;
    assert_eq!(encrypted.storage_class().unwrap().as_str(), "CLOUD");
    assert!(encrypted.server_side_encryption().is_some());
    assert_eq!(get("tagged").await.unwrap().tag_count(), Some(1));
}

/// The status of a key's newest version in the bucket `replicated`.
pub(super) async fn replication_status(client: &Client, key: &str) -> Option<String> {
    let head = client.head_object().bucket("replicated").key(key);
    let status = head.send().await.unwrap().replication_status;
    status.map(|status| status.as_str().to_owned())
}

pub(super) async fn digest(body: ByteStream) -> String {
    md5(&body.collect().await.unwrap().to_vec())
}

pub(super) fn md5(bytes: &[u8]) -> String {
    hex::encode(Md5::digest(bytes))
}

//! Data that a release stored opens in this program. See `tests/released/README.md`.

use std::collections::BTreeSet;
use std::path::Path;

use aws_sdk_s3::Client;
use aws_sdk_s3::primitives::ByteStream;
use aws_sdk_s3::types::{
    CompletedMultipartUpload, CompletedPart, ServerSideEncryption, Tag, Tagging,
};
use enfilade_cluster::api::level::Level;
use enfilade_core::testing::eventually;
use md5::{Digest as _, Md5};
use serde::Deserialize;
use tempfile::TempDir;

use crate::cluster::{Cluster, PASSWORD, bytes, client, run};
use crate::refused;

/// The writes that the release acknowledged.
#[derive(Deserialize)]
struct Manifest {
    cluster: String,
    versions: Vec<Version>,
    upload: Upload,
}

/// A version of an object, or a delete marker, which has neither an ETag nor an MD5.
#[derive(Deserialize)]
struct Version {
    bucket: String,
    key: String,
    id: String,
    latest: bool,
    etag: Option<String>,
    md5: Option<String>,
}

/// The open multipart upload of `plain/open`.
#[derive(Deserialize)]
struct Upload {
    id: String,
    md5: String,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_folder_of_version_1_is_whole_before_and_after_the_upgrade() {
    let (folder, manifest) = unpack("version-1.tar.gz");
    let mut cluster = Cluster::start_in(folder, &[]).await;
    cluster.await_health(true).await;
    let levels = cluster.admin(&["upgrade", "status"]).await.unwrap();
    assert_eq!(levels["level"], 1, "only an operator raises the level");
    let error = cluster.admin(&["user", "add", "alice"]).await.unwrap_err();
    assert!(error.contains("enfilade upgrade finish"), "{error}");
    verify(&cluster.client(), &manifest).await;
    for refused in use_level_2(&cluster).await {
        let error = refused.unwrap_err();
        assert!(error.contains("enfilade upgrade finish"), "{error}");
    }

    let levels = cluster.admin(&["upgrade", "finish"]).await.unwrap();
    assert_eq!(levels["level"], Level::NEWEST.get());
    // The gateway learns the level, and the cluster activates its first key, in the background.
    eventually(|| async {
        let results = use_level_2(&cluster).await;
        results.into_iter().collect::<Result<(), _>>()
    })
    .await;
    cluster.admin(&["user", "add", "alice"]).await.unwrap();
    verify(&cluster.client(), &manifest).await;

    cluster.stop().await;
    cluster.up().await;
    cluster.await_health(true).await;
    verify(&cluster.client(), &manifest).await;
    write(&cluster.client(), &manifest.upload).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_folder_of_version_2_is_whole_before_and_after_the_upgrade() {
    upgrade("version-2.tar.gz", 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_folder_of_version_3_is_whole_before_and_after_the_upgrade() {
    upgrade("version-3.tar.gz", 3).await;
}

/// Checks the cluster of an archive at its own level, which is at least 2, and at the newest.
async fn upgrade(archive: &str, level: u32) {
    let (folder, manifest) = unpack(archive);
    let mut cluster = Cluster::start_in(folder, &[]).await;
    move_tier(&cluster).await;
    cluster.await_health(true).await;
    let levels = cluster.admin(&["upgrade", "status"]).await.unwrap();
    assert_eq!(levels["level"], level, "only an operator raises the level");
    verify_level_2(&cluster, &manifest).await;

    let levels = cluster.admin(&["upgrade", "finish"]).await.unwrap();
    assert_eq!(levels["level"], Level::NEWEST.get());
    cluster.stop().await;
    cluster.up().await;
    cluster.await_health(true).await;
    verify_level_2(&cluster, &manifest).await;
    write(&cluster.client(), &manifest.upload).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_version_1_restores_every_object() {
    let (mut cluster, manifest) = restore("version-1.tar.gz", 1).await;
    verify(&cluster.client(), &manifest).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_version_2_restores_every_object() {
    let (mut cluster, manifest) = restore("version-2.tar.gz", 2).await;
    verify_level_2(&cluster, &manifest).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_version_3_restores_every_object() {
    let (mut cluster, manifest) = restore("version-3.tar.gz", 3).await;
    verify_level_2(&cluster, &manifest).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_saved_changes_of_version_3_restore_every_object() {
    let (folder, manifest) = unpack("version-3.tar.gz");
    let data = folder.path().join("data");
    let data = data.to_str().unwrap();
    let output = run(&[
        "meta",
        "restore",
        "--latest",
        "--data",
        data,
        "--replace",
        &manifest.cluster,
    ])
    .await;
    assert!(output.status.success(), "{output:?}");
    let mut cluster = finish_restore(folder, 3).await;
    verify_level_2(&cluster, &manifest).await;
    let status = cluster.admin(&["status"]).await.unwrap();
    assert_eq!(status["chains"][0]["enclosures"][0], 6);
    cluster.stop().await;
}

/// Starts the cluster of an archive from its backup, which has the given level.
async fn restore(archive: &str, level: u32) -> (Cluster, Manifest) {
    let (folder, manifest) = unpack(archive);
    let [backup, data] = ["backup", "data"].map(|name| folder.path().join(name));
    let (backup, data) = (backup.to_str().unwrap(), data.to_str().unwrap());
    let restore = [
        "meta",
        "restore",
        backup,
        "--data",
        data,
        "--replace",
        &manifest.cluster,
    ];
    for command in [&["meta", "verify", backup][..], &restore] {
        let output = run(command).await;
        assert!(output.status.success(), "{output:?}");
    }
    (finish_restore(folder, level).await, manifest)
}

async fn finish_restore(folder: TempDir, level: u32) -> Cluster {
    let cluster = Cluster::start_in(folder, &[]).await;
    eventually(|| cluster.admin(&["meta", "restore", "finish"])).await;
    if level >= 2 {
        move_tier(&cluster).await;
    }
    cluster.await_health(true).await;
    let levels = cluster.admin(&["upgrade", "status"]).await.unwrap();
    assert_eq!(levels["level"], level, "a restore keeps the backup's level");
    cluster
}

/// Points the tier to its unpacked folder. Until then, the cluster lacks the only copy of some
/// objects, and is not healthy.
async fn move_tier(cluster: &Cluster) {
    let tier = cluster.data().with_file_name("tier");
    let update = ["tier", "update", "COLD", "--url", tier.to_str().unwrap()];
    eventually(|| cluster.admin(&update)).await;
}

/// Checks every version as the release's user, and the features that the release gave them.
async fn verify_level_2(cluster: &Cluster, manifest: &Manifest) {
    let root = cluster.client();
    let get = |key: &str| root.get_object().bucket("guarded").key(key).send();
    let migrated = eventually(|| get("migrated/encrypted")).await;
    assert_eq!(migrated.storage_class().unwrap().as_str(), "COLD");
    assert!(migrated.server_side_encryption().is_some());
    verify(&root, manifest).await;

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

/// Tags a bucket and an object of the release, and writes and deletes an encrypted object. Leaves
/// the manifest's versions as they are.
async fn use_level_2(cluster: &Cluster) -> [Result<(), String>; 3] {
    fn outcome<T>(result: Result<T, impl std::error::Error>) -> Result<(), String> {
        result.map(drop).map_err(|error| format!("{error:?}"))
    }
    let client = cluster.client();
    let tag = Tag::builder().key("team").value("storage").build().unwrap();
    let tags = Tagging::builder().tag_set(tag).build().unwrap();
    let bucket = client.put_bucket_tagging().bucket("plain");
    let bucket = outcome(bucket.tagging(tags.clone()).send().await);

    let listed = client.list_objects_v2().bucket("plain").send().await;
    let key = listed.unwrap().contents()[0].key.clone();
    let object = client.put_object_tagging().bucket("plain").set_key(key);
    let object = outcome(object.tagging(tags).send().await);

    let put = client.put_object().bucket("plain").key("encrypted");
    let put = put.server_side_encryption(ServerSideEncryption::Aes256);
    let encrypted = outcome(put.body(bytes(2, 100).into()).send().await);
    let delete = client.delete_object().bucket("plain").key("encrypted");
    delete.send().await.unwrap();
    [bucket, object, encrypted]
}

fn unpack(name: &str) -> (TempDir, Manifest) {
    let archive = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/released")
        .join(name);
    let folder = tempfile::tempdir().unwrap();
    let mut tar = std::process::Command::new("tar");
    tar.arg("-xzf").arg(archive).arg("-C").arg(folder.path());
    assert!(tar.status().unwrap().success());
    let manifest = std::fs::read(folder.path().join("manifest.json")).unwrap();
    (folder, serde_json::from_slice(&manifest).unwrap())
}

/// Checks that the cluster lists exactly the manifest's versions, and serves each as it was sent.
async fn verify(client: &Client, manifest: &Manifest) {
    let mut listed = BTreeSet::new();
    for bucket in client.list_buckets().send().await.unwrap().buckets() {
        let bucket = bucket.name().unwrap();
        let page = client
            .list_object_versions()
            .bucket(bucket)
            .send()
            .await
            .unwrap();
        let versions = page.versions().iter();
        let versions = versions.map(|v| (v.key(), v.version_id(), v.is_latest(), v.e_tag()));
        let markers = page.delete_markers().iter();
        let markers = markers.map(|m| (m.key(), m.version_id(), m.is_latest(), None));
        for (key, id, latest, etag) in versions.chain(markers) {
            let name = format!("{bucket}/{} {}", key.unwrap(), id.unwrap());
            listed.insert((name, latest.unwrap(), etag.map(str::to_owned)));
        }
    }
    let expected = manifest.versions.iter().map(|v| {
        let name = format!("{}/{} {}", v.bucket, v.key, v.id);
        (name, v.latest, v.etag.clone())
    });
    assert_eq!(listed, expected.collect());

    for version in &manifest.versions {
        let Some(md5) = &version.md5 else { continue };
        let get = client
            .get_object()
            .bucket(&version.bucket)
            .key(&version.key);
        let object = get.version_id(&version.id).send().await.unwrap();
        assert_eq!(object.e_tag, version.etag);
        assert_eq!(object.content_type(), Some("application/x-test"));
        assert_eq!(object.metadata().unwrap()["origin"], version.bucket);
        assert_eq!(digest(object.body).await, *md5, "{}", version.key);
    }
}

/// Completes the upload that the release left open, and writes a new object.
async fn write(client: &Client, upload: &Upload) {
    let list = client.list_parts().bucket("plain").key("open");
    let listed = list.upload_id(&upload.id).send().await.unwrap();
    let parts = listed.parts().iter().map(|part| {
        let completed = CompletedPart::builder().set_part_number(part.part_number());
        completed.e_tag(part.e_tag().unwrap()).build()
    });
    let parts = CompletedMultipartUpload::builder().set_parts(Some(parts.collect()));
    let complete = client
        .complete_multipart_upload()
        .bucket("plain")
        .key("open");
    let complete = complete
        .upload_id(&upload.id)
        .multipart_upload(parts.build());
    complete.send().await.unwrap();

    let new = bytes(1, 300_000);
    let new_md5 = hex::encode(Md5::digest(&new));
    let put = client.put_object().bucket("plain").key("new");
    put.body(new.into()).send().await.unwrap();
    for (key, md5) in [("open", &upload.md5), ("new", &new_md5)] {
        let object = client.get_object().bucket("plain").key(key).send().await;
        assert_eq!(digest(object.unwrap().body).await, *md5, "{key}");
    }
}

async fn digest(body: ByteStream) -> String {
    hex::encode(Md5::digest(body.collect().await.unwrap().to_vec()))
}

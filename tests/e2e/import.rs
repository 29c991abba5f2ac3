//! `enfilade bucket import`, from another bucket of the same cluster through its S3 endpoint.

use aws_sdk_s3::Client;
use aws_sdk_s3::types::{BucketVersioningStatus, VersioningConfiguration};
use enfilade_meta::testing::eventually;
use serde_json::Value;

use crate::cluster::{Cluster, PASSWORD, USER, bytes, program};

/// Keys that a client library would normalise or mangle.
const KEYS: [&str; 5] = ["a//b", "a/../c", "folder/", "q?x=1&y +%41", "ü/日本"];

async fn put(client: &Client, bucket: &str, key: &str, body: Vec<u8>) {
    let put = client.put_object().bucket(bucket).key(key);
    let put = put.content_type("text/x-test").metadata("colour", "red");
    put.tagging("a=b").body(body.into()).send().await.unwrap();
}

async fn get(client: &Client, bucket: &str, key: &str, version: Option<&str>) -> Vec<u8> {
    let get = client.get_object().bucket(bucket).key(key);
    let got = get.set_version_id(version.map(str::to_owned)).send().await;
    let got = got.unwrap();
    assert_eq!(got.content_type(), Some("text/x-test"), "{key}");
    assert_eq!(got.metadata().unwrap()["colour"], "red");
    assert_eq!(got.tag_count(), Some(1));
    got.body.collect().await.unwrap().to_vec()
}

/// Every version and delete marker in order, with all that an import must keep.
async fn contents(client: &Client, bucket: &str) -> Vec<(String, Vec<u8>)> {
    let listed = client.list_object_versions().bucket(bucket).send().await;
    let (listed, mut all) = (listed.unwrap(), Vec::new());
    for one in listed.versions() {
        let (key, time) = (one.key().unwrap(), one.last_modified());
        let facts = format!("{key} {:?} {:?} {time:?}", one.is_latest(), one.e_tag());
        all.push((facts, get(client, bucket, key, one.version_id()).await));
    }
    for one in listed.delete_markers() {
        let facts = format!("{:?}", (one.key(), one.is_latest(), one.last_modified()));
        all.push((facts, Vec::new()));
    }
    all
}

async fn import(cluster: &Cluster, arguments: &[&str]) -> Result<Value, String> {
    let admin = format!("http://{}", cluster.admin);
    let mut command = program(&["bucket", "import", "--json", "--admin", &admin]);
    command.env("ENFILADE_TIER_ACCESS_KEY", USER);
    command.env("ENFILADE_TIER_SECRET_KEY", PASSWORD);
    let output = command.args(arguments).output().await.unwrap();
    match output.status.success() {
        true => Ok(serde_json::from_slice(&output.stdout).unwrap()),
        false => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_imported_bucket_has_every_version_and_outlives_its_source() {
    let mut cluster = Cluster::start(&[]).await;
    let client = cluster.client();
    client.create_bucket().bucket("old").send().await.unwrap();
    put(&client, "old", "history", b"null version".to_vec()).await;
    let enabled = VersioningConfiguration::builder().status(BucketVersioningStatus::Enabled);
    let enable = client.put_bucket_versioning().bucket("old");
    let enable = enable.versioning_configuration(enabled.build());
    enable.send().await.unwrap();
    for (seed, key) in (0..).zip(KEYS) {
        put(&client, "old", key, bytes(seed, seed as usize * 400_000)).await;
    }
    for key in ["history", "deleted"] {
        put(&client, "old", key, bytes(7, 10)).await;
        let delete = client.delete_object().bucket("old").key(key);
        delete.send().await.unwrap();
    }
    put(&client, "old", "history", bytes(8, 10)).await;
    let original = contents(&client, "old").await;

    let endpoint = format!("http://{}", cluster.s3);
    let source = ["new", "s3://old", "--endpoint", &endpoint];
    let counted = import(&cluster, &[&source[..], &["--dry-run"]].concat()).await;
    let counted = counted.unwrap();
    assert_eq!(counted["objects"], 9);
    assert_eq!(counted["bytes"], 4_000_042);
    let head = client.head_bucket().bucket("new").send().await;
    assert_eq!(crate::refused(head).0, 404);
    for (arguments, cause) in [
        (["old", "--from", "import-new"], "already exists"),
        (["new", "--from", "nowhere"], "no remote bucket"),
        (["N/w", "--from", "import-new"], "invalid bucket name"),
    ] {
        let error = import(&cluster, &arguments).await.unwrap_err();
        assert!(error.contains(cause), "{error}");
    }

    let done = import(&cluster, &[&source[..], &["--wait"]].concat()).await;
    assert_eq!(done.unwrap()["listing"]["scanned"], 11);
    assert!(
        contents(&client, "old").await == original,
        "the source changed"
    );
    eventually(|| cluster.admin(&["remote", "remove", "import-new"])).await;
    assert!(
        contents(&client, "new").await == original,
        "the copy differs"
    );
    put(&client, "new", "history", bytes(9, 10)).await;
    assert_eq!(get(&client, "new", "history", None).await, bytes(9, 10));
    cluster.stop().await;
}

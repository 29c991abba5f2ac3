//! The procedures of docs/operations/tier-recovery.md, on a cluster with every kind of version.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use aws_sdk_s3::primitives::{ByteStream, DateTime};
use aws_sdk_s3::types::{
    ObjectLockLegalHold, ObjectLockLegalHoldStatus, ObjectLockRetention, ObjectLockRetentionMode,
    ServerSideEncryption, StorageClass, Tag, Tagging,
};
use enfilade_meta::testing::eventually;
use serde_json::Value;
use tempfile::TempDir;

use crate::cluster::Findings as _;
use crate::cluster::{self, Cluster, bytes};
use crate::refused;
use crate::tier_conformance::SMALL;

const LEN: usize = 70_000;
/// The keys of the unversioned bucket `data`.
const PLAIN: [&str; 4] = ["class", "gone", "plain", "secret"];
/// The keys of the bucket `vault`, which has object lock.
const LOCKABLE: [&str; 2] = ["held", "retained"];

async fn try_run(cluster: &Cluster, line: &str) -> Result<Value, String> {
    cluster.admin(&Vec::from_iter(line.split(' '))).await
}

async fn run(cluster: &Cluster, line: &str) -> Value {
    let result = try_run(cluster, line).await;
    result.unwrap_or_else(|error| panic!("{line}: {error}"))
}

async fn refuse(cluster: &Cluster, line: &str, cause: &str) {
    let error = try_run(cluster, line).await.expect_err(line);
    assert!(error.contains(cause), "{line}: {error}");
}

fn body(key: &str) -> Vec<u8> {
    bytes(key.bytes().map(u64::from).sum(), LEN)
}

async fn put(cluster: &Cluster, bucket: &str, key: &str, body: Vec<u8>) {
    let put = cluster.client().put_object().bucket(bucket).key(key);
    let put = match key {
        "class" => put.storage_class(StorageClass::from("NARROW")),
        "secret" | "retained" => put.server_side_encryption(ServerSideEncryption::Aes256),
        _ => put,
    };
    put.body(ByteStream::from(body)).send().await.unwrap();
}

async fn delete(cluster: &Cluster, key: &str) {
    let delete = cluster.client().delete_object().bucket("data").key(key);
    delete.send().await.unwrap();
}

async fn tag(cluster: &Cluster, value: &str) {
    let tag = Tag::builder().key("by").value(value).build().unwrap();
    let tagging = Tagging::builder().tag_set(tag).build().unwrap();
    let request = cluster.client().put_object_tagging().bucket("data");
    request.key("secret").tagging(tagging).send().await.unwrap();
}

/// Places a legal hold, compliance retention and a tag.
async fn protect(cluster: &Cluster) {
    let client = cluster.client();
    let hold = ObjectLockLegalHold::builder().status(ObjectLockLegalHoldStatus::On);
    let request = client.put_object_legal_hold().bucket("vault").key("held");
    request.legal_hold(hold.build()).send().await.unwrap();
    let retention = ObjectLockRetention::builder()
        .mode(ObjectLockRetentionMode::Compliance)
        .retain_until_date(DateTime::from_secs(4_000_000_000));
    let request = client.put_object_retention().bucket("vault");
    let request = request.key("retained").retention(retention.build());
    request.send().await.unwrap();
    tag(cluster, "owner").await;
}

async fn assert_protected(cluster: &Cluster) {
    let client = cluster.client();
    for key in LOCKABLE {
        let get = client.get_object().bucket("vault").key(key);
        let got = get.send().await.unwrap();
        let delete = client.delete_object().bucket("vault").key(key);
        let delete = delete.set_version_id(got.version_id.clone());
        assert_eq!(refused(delete.send().await).0, 403, "{key}");
        assert!(got.body.collect().await.unwrap().to_vec() == body(key));
    }
    let tags = client.get_object_tagging().bucket("data").key("secret");
    assert_eq!(tags.send().await.unwrap().tag_set[0].value, "owner");
}

async fn assert_reads(cluster: &Cluster, keys: &[&str]) {
    for key in keys {
        let get = cluster.client().get_object().bucket("data").key(*key);
        let got = get.send().await.unwrap().body.collect().await.unwrap();
        assert!(got.to_vec() == body(key), "{key}");
    }
}

async fn assert_read_only(cluster: &Cluster) {
    let warnings = async || cluster.status().await.warnings().to_string();
    eventually(|| async { warnings().await.contains("tier COLD is read-only") }).await;
    cluster.await_health(true).await;
    refuse(cluster, "tier audit COLD --repair", "tier claim").await;
}

/// Waits until the cluster has applied or discarded all that it has queued for the tier.
async fn settle(cluster: &Cluster) {
    eventually(|| async { run(cluster, "tier show COLD").await["queued"] == 0 }).await;
}

/// A folder with the tier COLD, and the other files that outlive a cluster.
struct Site(TempDir);

impl Site {
    /// Starts a cluster, and migrates all its objects.
    async fn start() -> (Self, Cluster) {
        let (site, cluster) = (
            Self(tempfile::tempdir().unwrap()),
            Cluster::start(SMALL).await,
        );
        site.add_tier(&cluster).await;
        run(&cluster, "class add NARROW --profile 2+1").await;
        for (bucket, keys) in [("data", &PLAIN[..]), ("vault", &LOCKABLE[..])] {
            let create = cluster.client().create_bucket().bucket(bucket);
            let create = create.object_lock_enabled_for_bucket(bucket == "vault");
            create.send().await.unwrap();
            for key in keys {
                put(&cluster, bucket, key, body(key)).await;
            }
            run(&cluster, &format!("tier migrate {bucket} --wait")).await;
        }
        (site, cluster)
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    async fn add_tier(&self, cluster: &Cluster) {
        let line = format!("tier add COLD {} --keep-deleted 1s", self.path("tier"));
        run(cluster, &line).await;
    }

    /// The chunks, manifests and tombstones on the tier.
    fn objects(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let list = |folder: PathBuf| fs::read_dir(folder).unwrap().map(|it| it.unwrap().path());
        let files = list(self.path("tier/objects").into()).flat_map(list);
        let read = |file: PathBuf| (file.clone(), fs::read(file).unwrap());
        files.map(read).collect()
    }

    /// The manifest of a key's copy.
    fn manifest(&self, key: &str) -> PathBuf {
        let is_wanted = |json: &[u8]| {
            serde_json::from_slice::<Value>(json).is_ok_and(|it| it["body"]["key"] == key)
        };
        let mut objects = self.objects().into_iter();
        objects.find(|(_, json)| is_wanted(json)).unwrap().0
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rehearsal_costs_nothing_in_the_recovery_that_follows() {
    let ((site, mut live), mut standby) = tokio::join!(Site::start(), Cluster::start(SMALL));
    let keys = site.path("keys.json");
    run(&live, &format!("keyring export {keys}")).await;
    run(&standby, &format!("keyring import {keys} --other-cluster")).await;
    site.add_tier(&standby).await;
    run(&standby, "class add NARROW --profile 2+1").await;
    for line in ["tier recover COLD --dry-run", "tier recover COLD"] {
        assert_eq!(run(&standby, line).await["objects"], 6);
    }
    run(&standby, "tier audit COLD --quick").await;
    assert_reads(&standby, &PLAIN).await;
    assert_read_only(&standby).await;

    // The deletions stay in their queue until the claim.
    run(&standby, "tier update COLD --keep-deleted 1d").await;
    delete(&standby, "plain").await;
    put(&standby, "data", "class", b"rehearsal".to_vec()).await;
    tag(&standby, "standby").await;
    protect(&live).await;
    delete(&live, "gone").await;
    settle(&live).await;
    live.stop().await;
    let archive = site.objects();

    refuse(&standby, "tier recover COLD", "failed on 1 object").await;
    delete(&standby, "class").await;
    run(&standby, "tier recover COLD").await;
    run(&standby, "tier audit COLD --quick").await;
    assert_eq!(run(&standby, "tier claim COLD").await["discarded"], 3);
    run(&standby, "tier update COLD --keep-deleted 1s").await;
    settle(&standby).await;
    run(&standby, "tier audit COLD --repair").await;
    assert!(site.objects() == archive);
    assert_reads(&standby, &["class", "plain", "secret"]).await;
    assert_protected(&standby).await;
    let gone = standby.client().get_object().bucket("data").key("gone");
    assert_eq!(refused(gone.send().await).0, 404);

    // The former owner returns. Not even a later claim applies what it deletes meanwhile.
    live.up().await;
    delete(&live, "plain").await;
    assert_read_only(&live).await;
    run(&live, "tier claim COLD").await;
    settle(&live).await;
    refuse(&live, "tier audit COLD --repair", "1 open finding").await;
    assert!(site.objects() == archive);
    assert_eq!(run(&live, "tier recover COLD").await["objects"], 1);
    assert_reads(&live, &["plain"]).await;
    delete(&live, "plain").await;
    settle(&live).await;
    assert_eq!(site.objects().len(), archive.len() - 2);
    tokio::join!(live.stop(), standby.stop());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copied_cluster_reads_until_it_claims_and_a_moved_one_stays_the_owner() {
    let (site, mut first) = Site::start().await;
    first.stop().await;
    let [moved, copied] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let mut cp = std::process::Command::new("cp");
    let cp = cp.arg("-a").arg(first.data()).arg(copied.path());
    assert!(cp.status().unwrap().success());
    fs::rename(first.data(), moved.path().join("data")).unwrap();
    let (mut original, mut copy) = tokio::join!(
        Cluster::start_in(moved, SMALL),
        Cluster::start_in(copied, SMALL)
    );
    put(&original, "data", "later", body("later")).await;
    run(&original, "tier migrate data --wait").await;
    protect(&original).await;
    settle(&original).await;
    let archive = site.objects();

    assert_read_only(&copy).await;
    delete(&copy, "gone").await;
    tag(&copy, "copy").await;
    run(&copy, "tier recall data/plain --drop-remote --wait").await;
    settle(&copy).await;
    copy.stop().await;
    copy.up().await;
    assert_read_only(&copy).await;

    // A claim without a recovery: the repair leaves what the original has written.
    run(&copy, "tier claim COLD").await;
    refuse(&copy, "tier audit COLD --repair", "6 open finding").await;
    assert!(site.objects() == archive);
    run(&copy, "tier recover COLD").await;
    assert_reads(&copy, &["gone", "later"]).await;
    assert_protected(&copy).await;
    settle(&copy).await;
    run(&copy, "tier audit COLD").await;

    delete(&original, "secret").await;
    assert_read_only(&original).await;
    settle(&original).await;
    assert_reads(&copy, &PLAIN).await;
    tokio::join!(original.stop(), copy.stop());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_and_its_original_issue_different_bucket_and_version_ids() {
    let (_site, mut original) = Site::start().await;
    original.stop().await;
    let copied = tempfile::tempdir().unwrap();
    let mut cp = std::process::Command::new("cp");
    let cp = cp.arg("-a").arg(original.data()).arg(copied.path());
    assert!(cp.status().unwrap().success());
    original.up().await;
    let mut copy = Cluster::start_in(copied, SMALL).await;
    for (cluster, name) in [(&original, "first"), (&copy, "second")] {
        put(cluster, "vault", "both", body(name)).await;
        let create = cluster.client().create_bucket().bucket(name);
        create.send().await.unwrap();
        put(cluster, name, "key", body(name)).await;
    }
    run(&original, "tier migrate vault --wait").await;
    run(&original, "tier migrate first --wait").await;
    settle(&original).await;
    original.stop().await;

    // Equal stamps would fail the recovery, and equal bucket ids the migration.
    run(&copy, "tier recover COLD").await;
    run(&copy, "tier claim COLD").await;
    run(&copy, "tier migrate second --wait").await;
    let list = copy.client().list_object_versions().bucket("vault");
    let list = list.prefix("both").send().await.unwrap();
    assert_eq!(list.versions().len(), 2);
    copy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_audit_repairs_the_tier_and_a_restored_cluster_takes_it_back() {
    let (site, mut cluster) = Site::start().await;
    put(&cluster, "data", "local", body("local")).await;
    run(&cluster, "tier premigrate data --wait").await;
    fs::write(site.manifest("local").with_extension("0"), b"short").unwrap();
    fs::remove_file(site.manifest("plain")).unwrap();
    refuse(&cluster, "tier audit COLD --quick", "2 open finding").await;
    run(&cluster, "tier audit COLD --repair").await;
    settle(&cluster).await;
    run(&cluster, "tier audit COLD").await;

    let (backup, data) = (site.path("backup"), cluster.data());
    run(&cluster, "tier update COLD --keep-deleted 1d").await;
    run(&cluster, &format!("meta backup {backup}")).await;
    put(&cluster, "data", "later", body("later")).await;
    run(&cluster, "tier migrate data/later --wait").await;
    protect(&cluster).await;
    let tombstone = site.manifest("gone").with_extension("deleted");
    delete(&cluster, "gone").await;
    eventually(|| async { run(&cluster, "tier show COLD").await["queued"] == 1 }).await;
    assert!(tombstone.exists());
    let status = cluster.status().await;
    cluster.stop().await;
    let (data, id) = (data.to_str().unwrap(), status["cluster"].as_str().unwrap());
    let restore = ["meta", "restore", &backup, "--data", data, "--replace", id];
    let output = cluster::run(&restore).await;
    assert!(output.status.success(), "{output:?}");
    cluster.up().await;
    eventually(|| try_run(&cluster, "meta restore finish")).await;
    assert_read_only(&cluster).await;

    delete(&cluster, "plain").await;
    for line in ["recover COLD", "claim COLD", "audit COLD --repair"] {
        run(&cluster, &format!("tier {line}")).await;
    }
    assert_reads(&cluster, &PLAIN).await;
    assert_reads(&cluster, &["later", "local"]).await;
    assert_protected(&cluster).await;
    run(&cluster, "tier audit COLD").await;
    cluster.stop().await;
}

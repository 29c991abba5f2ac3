//! The packs, the replication and the live import that a release left unfinished carry on.

use enfilade_meta::testing::eventually;

use super::archive::Archive;
use super::contents::{replication_status, verify_bucket, verify_pack_members};
use crate::cluster::Cluster;
use crate::objects::{get, put};
use crate::tier_conformance::SMALL;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_remotes_of_version_4_carry_on_after_the_upgrade() {
    let (archive, mut cluster) = Archive::start(4).await;
    cluster.admin(&["upgrade", "finish"]).await.unwrap();
    let site = archive.site();
    for bucket in ["imported", "replicated"] {
        verify_bucket(&site.client(), bucket, &archive.manifest.site).await;
    }
    let classes = site.admin(&["class", "list"]).await.unwrap();
    let mut classes = classes["classes"].as_array().unwrap().iter();
    let default = classes.find(|class| class["default"] == true).unwrap();
    assert_eq!(default["profile"], "3+1", "the site was widened");

    for tier in ["CLOUD", "COLD"] {
        cluster.admin(&["tier", "audit", tier]).await.unwrap();
    }
    deliver_the_backlog(&cluster, site).await;
    cut_over(&cluster, &archive).await;
    cluster.stop().await;
}

async fn deliver_the_backlog(cluster: &Cluster, site: &Cluster) {
    let here = cluster.client();
    let there = site.client();
    let resume = ["job", "resume", "replication-DR"];
    cluster.admin(&resume).await.unwrap();
    eventually(|| async {
        let status = cluster.admin(&["replication", "status", "replicated"]);
        status.await.unwrap()["destinations"][0]["backlog"] == 0
    })
    .await;
    let status = replication_status(&here, "pending").await;
    assert_eq!(status.as_deref(), Some("COMPLETED"));
    // Replicas are found by their origin. Without it, the queued delete would miss `withdrawn`, and
    // the recheck would send `completed` again.
    let recheck = [
        "replication",
        "backfill",
        "replicated",
        "--recheck",
        "--wait",
    ];
    cluster.admin(&recheck).await.unwrap();
    let list = there.list_object_versions().bucket("replicated");
    let listed = list.send().await.unwrap();
    let keys = Vec::from_iter(listed.versions().iter().map(|it| it.key().unwrap()));
    assert_eq!(keys, ["completed", "failed", "pending"]);
    for key in ["completed", "pending"] {
        let status = replication_status(&there, key).await;
        assert_eq!(status.as_deref(), Some("REPLICA"));
        assert!(get(&there, "replicated", key).await == get(&here, "replicated", key).await);
    }
}

/// The last pass must recognise the imported versions by their ids at the source.
async fn cut_over(cluster: &Cluster, archive: &Archive) {
    let map = archive.path("new-map.jsonl");
    let import = ["import", "--bucket", "imported", "--cut-over"];
    let import = [&import[..], &["--version-map", &map]].concat();
    archive.admin_with_site(cluster, &import).await;
    let released = std::fs::read_to_string(archive.path("version-map.jsonl")).unwrap();
    assert_eq!(std::fs::read_to_string(map).unwrap(), released);
    let client = cluster.client();
    verify_bucket(&client, "imported", &archive.manifest.versions).await;
    put(&client, "imported", "new", b"writable").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pack_of_version_4_alone_recovers_its_members_but_not_the_deleted_ones() {
    let (archive, _folder) = Archive::unpack(4).await;
    let mut cluster = Cluster::start(SMALL).await;
    let keys = archive.path("keys.json");
    let import = ["keyring", "import", &keys, "--other-cluster"];
    eventually(|| cluster.admin(&import)).await;
    let add = ["tier", "add", "CLOUD", "s3://cloud"];
    archive.admin_with_site(&cluster, &add).await;
    let job = cluster.admin(&["tier", "recover", "CLOUD"]).await.unwrap();
    assert_eq!(job["skipped"], 3, "two tombstones name three members");
    let client = cluster.client();
    verify_pack_members(&client).await;
    verify_bucket(&client, "packed", &archive.manifest.versions).await;
    cluster.stop().await;
}

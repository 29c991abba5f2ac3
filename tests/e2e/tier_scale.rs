//! Jobs that are divided into slices, and packs, together with splits and backups.

use enfilade_meta::testing::{check, eventually};
use enfilade_remote::mock::MockBucket;
use serde_json::json;

use crate::cluster::{Cluster, bytes};
use crate::objects::{get, put};
use crate::restore::{restore, until_told};

/// A cluster with the bucket `data`, and the tier `COLD` on a server.
async fn start(url: &str, flags: &[&str]) -> Cluster {
    let cluster = Cluster::start(&[]).await;
    let create = cluster.client().create_bucket().bucket("data");
    create.send().await.unwrap();
    let add = [
        "tier",
        "add",
        "COLD",
        "s3://cold",
        "--anonymous",
        "--endpoint",
        url,
    ];
    let tier = cluster.admin(&[&add, flags].concat()).await.unwrap();
    assert_eq!(tier["verification"], "crc64nvme");
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_divided_job_misses_nothing_when_its_partition_splits() {
    let bucket = MockBucket::new("cold");
    bucket.enforce_checksums();
    let server = bucket.serve().await;
    let mut cluster = start(&server.url, &["--price", "write=5,storage=0.5"]).await;
    let (client, body) = (cluster.client(), bytes(1, 16 << 20));
    for key in 10..22 {
        put(&client, "data", &key.to_string(), &body).await;
    }
    let dry_run = ["tier", "migrate", "data", "--dry-run"];
    let bill = &cluster.admin(&dry_run).await.unwrap()["bill"];
    assert_eq!(
        (&bill["write_requests"], &bill["cost"]["once_micros"]),
        (&json!(24), &json!(120_000))
    );

    bucket.refuse("PUT objects/", "");
    let job = cluster.admin(&["tier", "migrate", "data"]).await.unwrap();
    let id = job["id"].as_str().unwrap();
    let await_tasks = async |count| {
        let tasks = async || cluster.admin(&["job", "show", id]).await.unwrap()["tasks"].clone();
        eventually(async || check(tasks().await, |it| it.as_array().unwrap().len() >= count)).await;
    };
    await_tasks(3).await;
    let split = ["partition", "split", "1", "--at", "data/12"];
    cluster.admin(&split).await.unwrap();
    await_tasks(4).await;
    bucket.stop_faults();
    let job = cluster.admin(&["job", "show", id, "--wait"]).await.unwrap();
    assert_eq!(job["failed"], 0);
    let tier = cluster.admin(&["tier", "show", "COLD"]).await.unwrap();
    assert_eq!(
        (&tier["migrated"], &tier["copies"]),
        (&json!(12), &json!(12))
    );
    assert_eq!(bucket.served("GET objects/", ".0"), (0, 0));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_from_before_a_repack_restores_every_unchanged_version() {
    let bucket = MockBucket::new("cold");
    bucket.enforce_checksums();
    let server = bucket.serve().await;
    let mut cluster = start(&server.url, &["--keep-deleted", "1s"]).await;
    for (flags, days) in [(&[][..], 180), (&["--erase-days", "7"], 7), (&[], 7)] {
        let update = [&["tier", "update", "COLD", "--keep-deleted", "1s"], flags].concat();
        assert_eq!(cluster.admin(&update).await.unwrap()["erase_days"], days);
    }
    let (client, body) = (cluster.client(), |key: u64| bytes(key + 1, 40_000));
    for key in 0..10 {
        put(&client, "data", &key.to_string(), &body(key)).await;
    }
    let migrate = ["tier", "migrate", "data", "--wait"];
    cluster.admin(&migrate).await.unwrap();
    let backup = cluster.data().with_file_name("backup");
    let backup = backup.to_str().unwrap();
    let made = cluster.admin(&["meta", "backup", backup]).await.unwrap();

    for key in ["0", "5"] {
        let delete = client.delete_object().bucket("data").key(key);
        delete.send().await.unwrap();
    }
    let day = ["settings", "set", "--lifecycle-day", "1s"];
    cluster.admin(&day).await.unwrap();
    eventually(async || [0, 5].iter().all(|key| !bucket.holds(&body(*key)[..64]))).await;
    cluster.stop().await;
    restore(&cluster.data(), backup, made["cluster"].as_str().unwrap()).await;
    cluster.up().await;
    until_told(&cluster).await;
    let client = cluster.client();
    for key in (0..10).filter(|key| key % 5 != 0) {
        assert!(
            get(&client, "data", &key.to_string()).await == body(key),
            "{key}"
        );
    }
    let erased = client.get_object().bucket("data").key("5").send().await;
    assert_eq!(crate::refused(erased).0, 503);
    cluster.stop().await;
}

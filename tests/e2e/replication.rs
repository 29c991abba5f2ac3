//! Replication to a second cluster, from the command line, across crashes of both.

#[path = "replication/procedures.rs"]
mod procedures;

use aws_sdk_s3::primitives::ByteStream;
use enfilade_meta::testing::eventually;
use serde_json::Value;

use crate::cluster::{Cluster, PASSWORD, USER, bytes, program};

async fn admin(cluster: &Cluster, line: &str) -> Result<Value, String> {
    cluster.admin(&line.split(' ').collect::<Vec<_>>()).await
}

async fn put(cluster: &Cluster, key: &str, seed: u64) {
    let client = cluster.client();
    let put = || client.put_object().bucket("photos").key(key);
    eventually(|| put().body(ByteStream::from(bytes(seed, 300_000))).send()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backlog_survives_crashes_and_a_backfill_adds_older_objects() {
    let flags = ["--drives", "1"];
    let (mut here, mut there) = tokio::join!(Cluster::start(&flags), Cluster::start(&flags));
    for cluster in [&here, &there] {
        let client = cluster.client();
        eventually(|| client.create_bucket().bucket("photos").send()).await;
    }
    put(&here, "old", 1).await;
    let refusal = admin(&here, "replication set photos --to DR").await;
    assert!(refusal.unwrap_err().contains("remote add"));
    let line = format!(
        "remote add DR s3://photos/copy --endpoint http://{} --admin http://{}",
        there.s3, here.admin
    );
    let mut add = program(&line.split(' ').collect::<Vec<_>>());
    add.env("ENFILADE_TIER_ACCESS_KEY", USER)
        .env("ENFILADE_TIER_SECRET_KEY", PASSWORD);
    let added = add.output().await.unwrap();
    assert!(added.status.success(), "{added:?}");
    admin(&here, "replication set photos --to DR")
        .await
        .unwrap();
    let refusal = admin(&here, "replication set photos/other --to DR").await;
    assert!(refusal.unwrap_err().contains("--replace"));
    let refusal = admin(&here, "remote remove DR").await;
    assert!(refusal.unwrap_err().contains("replication"));

    there.kill_all().await;
    // Another test's cluster must not get the port, and with it the backlog.
    let reserved = tokio::net::TcpSocket::new_v4().unwrap();
    reserved.set_reuseaddr(true).unwrap();
    eventually(|| std::future::ready(reserved.bind(there.s3))).await;
    let client = here.client();
    let get = || client.get_bucket_replication().bucket("photos").send();
    assert_eq!(
        eventually(get)
            .await
            .replication_configuration
            .unwrap()
            .rules
            .len(),
        1
    );
    put(&here, "new", 2).await;
    here.kill_all().await;
    here.up().await;
    let destination = async || {
        let status = eventually(|| admin(&here, "replication status photos")).await;
        status["destinations"][0].clone()
    };
    assert!(destination().await["backlog"].as_u64() >= Some(1));
    there.up().await;
    let moved = format!("remote update DR --endpoint http://{}", there.s3);
    eventually(|| admin(&here, &moved)).await;
    eventually(|| async { destination().await["backlog"] == 0 }).await;
    let dry_run = admin(&here, "replication backfill photos --dry-run").await;
    assert_eq!(dry_run.unwrap()["objects"], 1);
    admin(&here, "replication backfill photos --wait")
        .await
        .unwrap();
    for (key, seed) in [("copy/old", 1), ("copy/new", 2)] {
        let get = there.client().get_object().bucket("photos").key(key);
        let replica = get.send().await.unwrap();
        assert_eq!(replica.replication_status.unwrap().as_str(), "REPLICA");
        assert!(replica.body.collect().await.unwrap().to_vec() == bytes(seed, 300_000));
    }
    tokio::join!(here.stop(), there.stop());
}

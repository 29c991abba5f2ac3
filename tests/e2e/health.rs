//! Health signals follow the state of the cluster: space, durability, readiness and metrics.

use std::net::SocketAddr;

use enfilade_meta::testing::eventually;
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::cluster::Findings as _;
use crate::cluster::{Cluster, bytes, run};
use crate::drives::{await_state, drive_in, folder};
use crate::objects::put;

const MIB: u64 = 1 << 20;

/// The whole HTTP response to a GET.
async fn get(admin: SocketAddr, path: &str) -> String {
    let mut stream = TcpStream::connect(admin).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nhost: {admin}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

/// Waits until the response to a GET contains `text`.
async fn await_text(cluster: &Cluster, path: &str, text: &str) {
    eventually(|| async { get(cluster.admin, path).await.contains(text) }).await;
}

/// Whether `enfilade status` with these flags exits with 0.
async fn succeeds(cluster: &Cluster, flags: &[&str]) -> bool {
    let url = format!("http://{}", cluster.admin);
    let output = run(&[&["status", "--admin", &url], flags].concat()).await;
    output.status.success()
}

fn space(of: &Value, name: &str) -> u64 {
    of["space"][name].as_u64().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn space_follows_writes_and_deletes_and_one_device_limits_durability() {
    let mut cluster = Cluster::start(&["--drives", "1", "--drive-capacity", "128MiB"]).await;
    let client = cluster.client();
    eventually(|| async { client.create_bucket().bucket("space").send().await }).await;
    for key in ["kept", "deleted"] {
        put(&client, "space", key, &bytes(1, 4 << 20)).await;
    }
    eventually(|| async { space(&cluster.status().await, "used") >= 12 * MIB }).await;
    assert_eq!(space(&cluster.status().await, "reclaimable"), 0);
    let delete = client.delete_object().bucket("space").key("deleted");
    delete.send().await.unwrap();
    eventually(|| async { space(&cluster.status().await, "reclaimable") == 6 * MIB }).await;
    for list in ["drive", "enclosure"] {
        let listed = cluster.admin(&[list, "list"]).await.unwrap();
        assert_eq!(space(&listed[0], "reclaimable"), MIB, "{listed}");
        assert!(space(&listed[0], "usable") > 0, "{listed}");
    }
    cluster.await_health(true).await;
    let status = cluster.status().await;
    assert_eq!(status["durability"]["nines"], 1.96, "{status}");
    let warnings = status.warnings().to_string();
    assert!(warnings.contains("6 drives share 1 device"), "{warnings}");
    await_text(&cluster, "/metrics", "durability_nines 1.96\n").await;

    // A log that is set aside is named, until the operator deletes it.
    let aside = folder(&cluster, 1, 0).join("set-aside");
    let is_named = async || {
        let warnings = cluster.status().await.warnings().to_string();
        warnings.contains("keeps 1 shard log without a valid head")
    };
    std::fs::create_dir(&aside).unwrap();
    std::fs::write(aside.join("1-0.log"), "records").unwrap();
    eventually(is_named).await;
    std::fs::remove_dir_all(&aside).unwrap();
    eventually(async || !is_named().await).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readiness_and_the_exit_status_follow_the_quorum() {
    let flags = [
        "--processes",
        "--enclosures",
        "3",
        "--drives",
        "1",
        "--profile",
        "2+1",
    ];
    let mut cluster = Cluster::start(&flags).await;
    eventually(|| succeeds(&cluster, &["--check"])).await;
    await_text(&cluster, "/health/ready", "200 OK").await;

    cluster.kill(3).await;
    await_text(&cluster, "/metrics", "volumes{health=\"whole\"} 0\n").await;
    let status = cluster.status().await;
    let port = &status["unreachable_ports"][0];
    assert_eq!(port["address"], cluster.enclosures()[2]["shard_address"]);
    assert!(succeeds(&cluster, &[]).await);
    assert!(!succeeds(&cluster, &["--check"]).await);

    cluster.kill(2).await;
    await_text(&cluster, "/health/ready", "503 Service Unavailable").await;
    assert!(get(cluster.admin, "/health/live").await.contains("200 OK"));

    for id in ["2", "3"] {
        cluster.admin(&["enclosure", "start", id]).await.unwrap();
    }
    await_text(&cluster, "/health/ready", "200 OK").await;
    await_text(&cluster, "/metrics", "enfilade_admin_healthy 1\n").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drive_that_moved_and_was_removed_leaves_no_metrics() {
    let mut cluster = Cluster::start(&["--enclosures", "7", "--drives", "2"]).await;
    let moved = drive_in(&cluster, 1, 0).await.unwrap();
    std::fs::rename(folder(&cluster, 1, 0), folder(&cluster, 2, 9)).unwrap();
    await_state(&cluster, (2, 9), &moved["id"], "healthy").await;
    cluster
        .admin(&["enclosure", "drain", "2", "--force"])
        .await
        .unwrap();
    eventually(|| async { cluster.admin(&["enclosure", "remove", "2"]).await.is_ok() }).await;
    eventually(|| async {
        let metrics = get(cluster.admin, "/metrics").await;
        let states = metrics
            .lines()
            .filter(|line| line.starts_with("enfilade_storage_node_drive_state"));
        let states: Vec<&str> = states.filter(|line| line.ends_with(" 1")).collect();
        states.len() == 11 && states.iter().all(|line| !line.contains("gone"))
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_process_is_not_ready_while_too_few_drives_are_present() {
    let flags = ["--enclosures", "3", "--drives", "1", "--profile", "2+1"];
    let mut cluster = Cluster::start(&flags).await;
    await_text(&cluster, "/health/ready", "200 OK").await;
    for id in 1..=2 {
        let drive = cluster.data().join(format!("enclosures/{id}/drives/0"));
        std::fs::rename(drive, cluster.data().join(format!("away-{id}"))).unwrap();
    }
    await_text(&cluster, "/health/ready", "too few drives").await;
    let started = get(cluster.admin, "/health/started").await;
    assert!(started.contains("200 OK"), "{started}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_process_reports_its_version_and_commit() {
    let (version, commit) = (env!("CARGO_PKG_VERSION"), env!("ENFILADE_BUILD_COMMIT"));
    let printed = String::from_utf8(run(&["--version"]).await.stdout).unwrap();
    assert_eq!(printed, format!("enfilade {version} ({commit})\n"));
    let shape = ["--enclosures", "4", "--drives", "1", "--profile", "2+1"];
    let mut cluster = Cluster::start(&[&["--processes"], &shape[..]].concat()).await;
    let series = format!("enfilade_build_info{{commit=\"{commit}\",version=\"{version}\"}} 1");
    await_text(&cluster, "/metrics", &series).await;
    // The parent comes last, and has no enclosure.
    let reporting = async || {
        let status = cluster.status().await;
        let processes = status["processes"].as_array().unwrap().iter();
        let known = processes.filter(|one| one["version"] == version && one["commit"] == commit);
        Vec::from_iter(known.map(|one| one["enclosure"].as_u64()))
    };
    eventually(|| async { reporting().await == [Some(1), Some(2), Some(3), Some(4), None] }).await;
    cluster.kill(4).await;
    eventually(|| async { reporting().await == [Some(1), Some(2), Some(3), None] }).await;
    cluster.stop().await;
}

//! Corruption that parity cannot repair.

use std::os::unix::fs::FileExt as _;
use std::path::Path;

use enfilade_meta::testing::{check, eventually};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::cluster::Findings as _;
use crate::objects::{get, put};

const TEXT: &[u8] = b"a frame of the film ";

/// Changes a byte in each file that holds the text. Returns their number.
fn corrupt(path: &Path) -> usize {
    if let Ok(entries) = std::fs::read_dir(path) {
        return entries.flatten().map(|one| corrupt(&one.path())).sum();
    }
    let bytes = std::fs::read(path).unwrap_or_default();
    let Some(at) = bytes.windows(TEXT.len()).position(|window| window == TEXT) else {
        return 0;
    };
    let file = std::fs::File::options().write(true).open(path).unwrap();
    file.write_all_at(b"?", at as u64).unwrap();
    file.sync_all().unwrap();
    1
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_status_reports_a_stripe_with_more_corrupt_fragments_than_parity() {
    let mut cluster =
        Cluster::start(&["--profile", "2+1", "--enclosures", "3", "--drives", "1"]).await;
    let client = cluster.client();
    let create = client.create_bucket().bucket("film");
    let create = create.object_lock_enabled_for_bucket(true);
    create.send().await.unwrap();
    put(&client, "film", "frame", &TEXT.repeat(6000)).await;
    let located = cluster.admin(&["object", "where", "film/frame"]).await;
    let version = located.unwrap()["version_id"].as_str().unwrap().to_owned();
    let drives = (1..=3).map(|id| cluster.data().join(format!("enclosures/{id}/drives")));
    assert!(drives.map(|folder| corrupt(&folder)).sum::<usize>() >= 2);
    let read = client.get_object().bucket("film").key("frame").send().await;
    assert_eq!(
        read.unwrap_err().raw_response().unwrap().status().as_u16(),
        503
    );
    put(&client, "film", "frame", b"a newer version").await;
    eventually(|| async { cluster.status().await["volumes"]["partly_unreadable"] == 1 }).await;
    let status = cluster.status().await;
    assert_eq!(status["tolerance_left"]["m"], 0);
    assert_eq!(status["volumes"]["at_risk"], 1);
    names(&cluster, &format!("\"film/frame\" (version {version})")).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_corrupt_object_with_a_copy_on_a_tier_is_repaired_without_an_operator() {
    let mut cluster =
        Cluster::start(&["--profile", "2+1", "--enclosures", "3", "--drives", "1"]).await;
    let (client, tier) = (cluster.client(), tempfile::tempdir().unwrap());
    let run = async |line: &str| {
        let arguments = Vec::from_iter(line.split(' '));
        cluster.admin(&arguments).await.unwrap();
    };
    client.create_bucket().bucket("film").send().await.unwrap();
    let bytes = TEXT.repeat(6000);
    put(&client, "film", "frame", &bytes).await;
    run(&format!("tier add COLD {}", tier.path().display())).await;
    run("tier premigrate film --to COLD --wait").await;
    let drives = (1..=3).map(|id| cluster.data().join(format!("enclosures/{id}/drives")));
    assert!(drives.map(|folder| corrupt(&folder)).sum::<usize>() >= 2);
    assert!(get(&client, "film", "frame").await == bytes);
    let is_repair = |job: &Value| job["kind"] == "repair" && job["objects"] == 1;
    eventually(async || {
        let jobs = cluster.admin(&["job", "list"]).await.unwrap();
        check(jobs, |all| all.as_array().unwrap().iter().any(is_repair))
    })
    .await;
    eventually(async || check(cluster.status().await, |it| it["healthy"] == true)).await;
    std::fs::remove_dir_all(tier.path().join("objects")).unwrap();
    assert!(get(&client, "film", "frame").await == bytes);
    cluster.stop().await;
}

/// Waits until a reason in the status contains a text.
async fn names(cluster: &Cluster, text: &str) {
    let has_text = |reason: &Value| reason.as_str().unwrap().contains(text);
    eventually(|| async {
        let reasons = cluster.status().await.failures();
        check(reasons, |all| all.as_array().unwrap().iter().any(has_text))
    })
    .await;
}

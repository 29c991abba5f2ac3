//! A cluster of eight enclosures follows the suggestion of `status`.

use enfilade_meta::testing::eventually;

use crate::cluster::Findings as _;
use crate::cluster::{Cluster, bytes};
use crate::objects::{get, put};

const BUCKET: &str = "films";
const LEN: usize = 900_000;

#[tokio::test]
async fn eight_enclosures_reach_70_percent_and_survive_the_loss_of_any_two() {
    let flags =
        "--processes --enclosures 8 --drives 3 --drive-capacity 256MiB --backup-interval off";
    let mut cluster = Cluster::start(&Vec::from_iter(flags.split(' '))).await;
    let client = cluster.client();
    client.create_bucket().bucket(BUCKET).send().await.unwrap();
    for key in 0..4 {
        put(&client, BUCKET, &key.to_string(), &bytes(key, LEN)).await;
    }
    cluster.await_health(true).await;
    let status = cluster.status().await;
    let command = status["class_suggestions"][0]["commands"][0]
        .as_str()
        .unwrap();
    assert_eq!(command, "enfilade class widen --profile 12+4");
    let preview = cluster
        .admin(&["class", "widen", "--dry-run"])
        .await
        .unwrap();
    assert_eq!(preview["rewrite_bytes"], 4 * LEN);
    assert_eq!(
        cluster.status().await["classes"].as_array().unwrap().len(),
        1
    );
    let weaker = cluster
        .admin(&["class", "widen", "--profile", "14+2"])
        .await;
    assert!(weaker.unwrap_err().contains("--force"));

    let words = Vec::from_iter(command.split(' ').skip(1).chain(["--wait"]));
    assert_eq!(cluster.admin(&words).await.unwrap()["objects"], 4);
    let status = cluster.status().await;
    let share = status["space"]["usable"].as_f64().unwrap()
        / status["drives"]["capacity"].as_f64().unwrap();
    assert!(share > 0.7, "{share}");
    assert_eq!(status["class_suggestions"], serde_json::json!([]));
    assert_eq!(status["survives"]["enclosures"], 2);
    assert!(!status.warnings().to_string().contains("failure domains"));
    let removal = cluster.admin(&["class", "remove", "WIDE"]).await;
    assert!(removal.unwrap_err().contains("default class"));

    for stopped in [["1", "2"], ["3", "8"]] {
        for id in stopped {
            cluster.admin(&["enclosure", "stop", id]).await.unwrap();
        }
        for key in 0..4 {
            assert!(get(&client, BUCKET, &key.to_string()).await == bytes(key, LEN));
        }
        eventually(|| async { cluster.status().await["survives"]["enclosures"] == 0 }).await;
        for id in stopped {
            cluster.admin(&["enclosure", "start", id]).await.unwrap();
        }
        cluster.await_health(true).await;
    }
    cluster.stop().await;
}

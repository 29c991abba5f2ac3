//! A cluster that grows by an enclosure, gives one up, and loses drives.

use std::collections::BTreeMap;
use std::path::PathBuf;

use aws_sdk_s3::Client;
use enfilade_meta::testing::eventually;
use serde_json::Value;

use crate::cluster::Findings as _;
use crate::cluster::{Cluster, bytes, run};
use crate::drives::drive_in;
use crate::objects::{get, put};

const BUCKET: &str = "growth";
const LEN: usize = 1 << 20;
/// Volumes that are to be sealed before the cluster grows, and the objects that surely seal them.
const SEALED: usize = 20;
const OBJECTS_MAX: u64 = 1000;

/// Small volumes, so that some are sealed soon. Small drives, because a drive that is larger than
/// the free space of its file system counts other files as its own usage, which changes the plans.
const SMALL: [&str; 10] = [
    "--drive-capacity",
    "1GiB",
    "--profile",
    "2+1",
    "--enclosures",
    "4",
    "--drives",
    "2",
    "--volume-target",
    "1MiB",
];

pub(crate) async fn and_shrinkage_and_repair(flags: &[&str]) {
    let mut cluster = Cluster::start(&[&SMALL[..], flags].concat()).await;
    let client = cluster.client();
    let objects = write(&cluster, &client).await;
    cluster.await_health(true).await;
    settle(&cluster).await;

    // A plan says what would be moved, and moves nothing.
    cluster.admin(&["rebalance", "cancel"]).await.unwrap();
    // The periodic planner may have started to rebalance the last writes.
    eventually(|| async { moves(&cluster).await["under_way"] == serde_json::json!([]) }).await;
    let total = |moves: &Value| moves["moved_bytes_total"].as_u64().unwrap();
    let before = total(&moves(&cluster).await);
    let plan = cluster
        .admin(&["plan", "add", "--drives", "4"])
        .await
        .unwrap();
    let number = |value: &Value, name: &str| value[name].as_u64().unwrap();
    assert!(number(&plan, "bytes") > 0, "{plan}");
    assert!(
        number(&plan, "bound_bytes") <= number(&plan, "bytes"),
        "{plan}"
    );
    assert_eq!(total(&moves(&cluster).await), before);
    for side in ["before", "after"] {
        let nines = plan[side]["durability"]["nines"].as_f64().unwrap();
        // All drives are on one device, which fails with a probability of 1.1 % a year.
        assert_eq!(nines, 1.96, "{plan}");
    }
    let status = cluster.status().await;
    assert_eq!(status["durability"]["nines"], 1.96, "{status}");

    // Grows: the new enclosure gets its share, once it may, and then nothing moves any more.
    cluster
        .admin(&["enclosure", "add", "--drives", "4"])
        .await
        .unwrap();
    eventually(|| async { number(&moves(&cluster).await, "backlog_bytes") > 0 }).await;
    assert_eq!(total(&moves(&cluster).await), before, "moves are held");
    cluster.admin(&["rebalance", "resume"]).await.unwrap();
    watch(&cluster).await;
    eventually(|| async { total(&moves(&cluster).await) > before }).await;
    settle(&cluster).await;
    assert!(shards_in(&cluster, 5).await > 0);
    check(&client, &objects).await;
    cluster.await_health(true).await;

    // Shrinks: an enclosure is emptied, and that moves what its plan said.
    let planned = cluster.admin(&["plan", "drain", "2"]).await.unwrap();
    let before = total(&moves(&cluster).await);
    // A shard that has just moved may report its new size between the two plans.
    cluster.admin(&["rebalance", "pause"]).await.unwrap();
    eventually(|| async {
        let planned = cluster.admin(&["plan", "drain", "2"]).await.unwrap();
        let drained = cluster.admin(&["enclosure", "drain", "2"]).await.unwrap();
        assert_eq!(drained["plan"]["unplaced"], 0, "{drained}");
        assert!(number(&planned, "bytes") > 0, "{planned}");
        drained["plan"]["bytes"] == planned["bytes"]
    })
    .await;
    cluster.admin(&["rebalance", "resume"]).await.unwrap();
    eventually(|| async { shards_in(&cluster, 2).await == 0 }).await;
    settle(&cluster).await;
    let (planned, moved) = (
        number(&planned, "bytes"),
        total(&moves(&cluster).await) - before,
    );
    assert!(
        moved.abs_diff(planned) < planned / 4,
        "{moved} of {planned}"
    );
    check(&client, &objects).await;
    cluster.await_health(true).await;

    // A drive is unplugged for good: what it held is rebuilt.
    let drives = cluster.admin(&["drive", "list"]).await.unwrap();
    let mut drives = drives.as_array().unwrap().iter();
    let lost = drives.find(|drive| drive["enclosure"] == 3 && drive["slot"] == 1);
    let id = lost.unwrap()["id"].as_str().unwrap().to_owned();
    std::fs::rename(folder(&cluster, 3, 1), cluster.data().join("lost")).unwrap();
    cluster.await_health(false).await;
    check(&client, &objects).await;
    let drained = cluster.admin(&["drive", "drain", "--force", &id]).await;
    assert!(drained.is_ok(), "{drained:?}");
    eventually(|| async { cluster.status().await["missing"]["shards"] == 0 }).await;
    assert!(number(&moves(&cluster).await, "rebuilt_bytes_total") > 0);
    check(&client, &objects).await;

    // Another drive takes its slot, and all is well.
    let place = folder(&cluster, 3, 1);
    let replaced = cluster
        .admin(&["drive", "replace", &id, place.to_str().unwrap()])
        .await;
    assert!(replaced.is_ok(), "{replaced:?}");
    cluster.await_health(true).await;

    maintenance(&cluster).await;
    ring(&cluster).await;
    removal(&mut cluster, &id).await;
    check(&cluster.client(), &objects).await;

    // All of it over a restart.
    cluster.stop().await;
    cluster.up().await;
    check(&cluster.client(), &objects).await;
    cluster.await_health(true).await;
    assert_eq!(shards_in(&cluster, 2).await, 0);
    failure(&cluster).await;
    check(&cluster.client(), &objects).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repair_that_lacks_drives_says_so_until_one_is_added() {
    let three = ["--profile", "2+1", "--enclosures", "3", "--drives", "1"];
    let mut cluster = Cluster::start(&[&SMALL[..2], &three[..]].concat()).await;
    let (client, body) = (cluster.client(), bytes(1, LEN));
    client.create_bucket().bucket(BUCKET).send().await.unwrap();
    put(&client, BUCKET, "object", &body).await;
    let drives = cluster.admin(&["drive", "list"]).await.unwrap();
    let id = drives[0]["id"].as_str().unwrap();
    let cause = "too few drives: 2+1 needs 3, and 2 drives remain";
    let refused = cluster.admin(&["drive", "drain", id]).await.unwrap_err();
    assert!(refused.contains(cause), "{refused}");

    let fail = ["drive", "fail", id, "--force"];
    cluster.admin(&fail).await.unwrap();
    let watched = cluster.admin(&["rebalance", "status", "--watch"]).await;
    let undone = watched.unwrap_err();
    assert!(undone.contains(cause), "{undone}");
    let status = cluster.status().await;
    assert_eq!(status["missing"]["blocked"][0]["cause"], "too_few_drives");
    assert!(status.failures().to_string().contains(cause), "{status}");

    cluster.admin(&["enclosure", "add"]).await.unwrap();
    eventually(|| async { cluster.status().await["missing"]["shards"] == 0 }).await;
    watch(&cluster).await;
    assert!(get(&client, BUCKET, "object").await == body);
    cluster.stop().await;
}

/// Progress is shown until nothing is left.
async fn watch(cluster: &Cluster) {
    let url = format!("http://{}", cluster.admin);
    let shown = run(&["rebalance", "status", "--watch", "--admin", &url]).await;
    assert!(
        shown.status.success() && !shown.stdout.is_empty(),
        "{shown:?}"
    );
}

/// A chain is closed to a ring, and opened again.
async fn ring(cluster: &Cluster) {
    for (verb, closed) in [("close", true), ("open", false)] {
        cluster.admin(&["chain", verb, "1"]).await.unwrap();
        assert_eq!(cluster.status().await["chains"][0]["closed"], closed);
    }
    let unknown = cluster.admin(&["chain", "close", "9"]).await;
    assert!(unknown.unwrap_err().contains("chain 9"));
}

/// A drive that works is given up only by force where that takes the last redundancy.
async fn failure(cluster: &Cluster) {
    let drive = drive_in(cluster, 4, 0).await.unwrap();
    let id = drive["id"].as_str().unwrap().to_owned();
    let refused = cluster.admin(&["drive", "fail", &id]).await;
    let refused = refused.unwrap_err();
    assert!(refused.contains("--force"), "{refused}");
    cluster
        .admin(&["drive", "fail", "--force", &id])
        .await
        .unwrap();
    eventually(|| async {
        drive_in(cluster, 4, 0)
            .await
            .is_none_or(|drive| drive["shards"] == 0)
    })
    .await;
    eventually(|| async { cluster.status().await["missing"]["shards"] == 0 }).await;
}

/// An enclosure is under maintenance until that is ended.
async fn maintenance(cluster: &Cluster) {
    let seconds = |status: &Value| {
        let mut enclosures = status["enclosures"].as_array().unwrap().iter();
        let third = enclosures.find(|enclosure| enclosure["id"] == 3);
        third.unwrap()["maintenance_seconds"].as_u64()
    };
    let order = ["enclosure", "maintenance", "3", "--for", "30m"];
    cluster.admin(&order).await.unwrap();
    let status = cluster.status().await;
    assert!(
        (1700..=1800).contains(&seconds(&status).unwrap()),
        "{status}"
    );
    assert!(
        status.warnings().to_string().contains("maintenance"),
        "{status}"
    );
    let end = ["enclosure", "maintenance", "3", "--end"];
    cluster.admin(&end).await.unwrap();
    assert_eq!(seconds(&cluster.status().await), None);
}

/// What holds nothing any more is taken out for good, and not before.
async fn removal(cluster: &mut Cluster, lost: &str) {
    let refused = cluster.admin(&["enclosure", "remove", "1"]).await;
    assert!(refused.unwrap_err().contains("metadata replicas"));
    cluster.admin(&["drive", "remove", lost]).await.unwrap();
    // It has shards, and perhaps metadata replicas, which are evened out.
    let says_why = |text: &str| {
        ["drain it", "metadata replicas"]
            .iter()
            .any(|why| text.contains(why))
    };
    let refused = cluster.admin(&["enclosure", "remove", "5"]).await;
    assert!(says_why(&refused.unwrap_err()));
    let plan = cluster.admin(&["plan", "remove", "--enclosure", "5"]).await;
    assert!(says_why(&plan.unwrap()["refusals"].to_string()));
    cluster.admin(&["enclosure", "drain", "5"]).await.unwrap();
    eventually(|| async { shards_in(cluster, 5).await == 0 }).await;
    settle(cluster).await;
    // Its metadata replicas leave by themselves, too.
    let remove = ["enclosure", "remove", "5"];
    eventually(|| async { cluster.admin(&remove).await.is_ok() }).await;
    let enclosures = cluster.status().await["enclosures"].clone();
    let mut enclosures = enclosures.as_array().unwrap().iter();
    assert!(enclosures.all(|one| one["id"] != 5));
    cluster.await_health(true).await;
}

/// Objects, until enough volumes are sealed.
async fn write(cluster: &Cluster, client: &Client) -> BTreeMap<String, Vec<u8>> {
    client.create_bucket().bucket(BUCKET).send().await.unwrap();
    let mut objects = BTreeMap::new();
    for number in 0..OBJECTS_MAX {
        let (key, body) = (format!("object/{number}"), bytes(number, LEN));
        put(client, BUCKET, &key, &body).await;
        objects.insert(key, body);
        if number % 8 == 0 && sealed(cluster).await >= SEALED {
            return objects;
        }
    }
    panic!("{} volumes are sealed", sealed(cluster).await);
}

async fn sealed(cluster: &Cluster) -> usize {
    let volumes = cluster.admin(&["volume", "list"]).await.unwrap();
    let volumes = volumes.as_array().unwrap().iter();
    volumes.filter(|volume| volume["state"] == "sealed").count()
}

async fn check(client: &Client, objects: &BTreeMap<String, Vec<u8>>) {
    for (key, body) in objects {
        assert!(get(client, BUCKET, key).await == *body, "{key}");
    }
}

async fn moves(cluster: &Cluster) -> Value {
    cluster.admin(&["rebalance", "status"]).await.unwrap()
}

/// Waits until nothing is on its way, and nothing is to be.
async fn settle(cluster: &Cluster) {
    eventually(|| async {
        let moves = moves(cluster).await;
        moves["under_way"].as_array().unwrap().is_empty() && moves["backlog_bytes"] == 0
    })
    .await;
}

async fn shards_in(cluster: &Cluster, enclosure: u64) -> u64 {
    let drives = cluster.admin(&["drive", "list"]).await.unwrap();
    let drives = drives.as_array().unwrap().iter();
    let here = drives.filter(|drive| drive["enclosure"] == enclosure);
    here.map(|drive| drive["shards"].as_u64().unwrap()).sum()
}

fn folder(cluster: &Cluster, enclosure: u64, slot: u64) -> PathBuf {
    let drives = format!("enclosures/{enclosure}/drives/{slot}");
    cluster.data().join(drives)
}

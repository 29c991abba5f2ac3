//! Writes reach all drives, however many there are.

use std::collections::BTreeSet;
use std::fs::DirEntry;
use std::path::Path;

use aws_sdk_s3::Client;
use enfilade_meta::testing::eventually;
use futures::future::join_all;

use crate::cluster::{Cluster, bytes};
use crate::objects::{get, put};

const BUCKET: &str = "coverage";
const WRITERS: u64 = 32;
/// Large enough to have fragments on every member of a volume.
const LEN: usize = 256 << 10;

pub(crate) async fn of_48_drives() {
    let mut cluster = Cluster::start(&["--drives", "8"]).await;
    let client = cluster.client();
    client.create_bucket().bucket(BUCKET).send().await.unwrap();
    eventually(|| async { covered(&cluster).await == 48 }).await;
    let written = write(&cluster, &client, (6, 8)).await;
    assert!(written * 100 >= 48 * 80, "{written} of 48 drives");
    cluster.stop().await;
}

pub(crate) async fn of_added_enclosures() {
    let mut cluster = Cluster::start(&[]).await;
    let client = cluster.client();
    client.create_bucket().bucket(BUCKET).send().await.unwrap();
    let early = bytes(0, LEN);
    put(&client, BUCKET, "early", &early).await;
    // Only clients may write to the new drives.
    cluster.admin(&["rebalance", "pause"]).await.unwrap();
    for _ in 0..3 {
        let add = ["enclosure", "add", "--drives", "4"];
        cluster.admin(&add).await.unwrap();
    }
    eventually(|| async { covered(&cluster).await == 36 }).await;
    let written = write(&cluster, &client, (9, 4)).await;
    assert!(written * 100 >= 36 * 80, "{written} of 36 drives");
    assert!(get(&client, BUCKET, "early").await == early);
    cluster.stop().await;
}

/// The number of drives that are members of an open volume.
async fn covered(cluster: &Cluster) -> usize {
    let volumes = cluster.admin(&["volume", "list"]).await.unwrap();
    let volumes = volumes.as_array().unwrap().iter();
    let open = volumes.filter(|volume| volume["state"] == "open");
    let members = open.flat_map(|volume| volume["members"].as_array().unwrap());
    let drives = members.filter_map(|member| member["drive"].as_str());
    drives.collect::<BTreeSet<_>>().len()
}

/// Writes two objects per writer, and returns the number of drives whose logs grew by a fragment.
async fn write(cluster: &Cluster, client: &Client, (enclosures, slots): (u32, u32)) -> usize {
    let sizes = || -> Vec<u64> {
        let drives = (1..=enclosures).flat_map(|id| (0..slots).map(move |slot| (id, slot)));
        let folder = |(id, slot)| format!("enclosures/{id}/drives/{slot}/shards");
        drives
            .map(|drive| bytes_in(&cluster.data().join(folder(drive))))
            .collect()
    };
    let before = sizes();
    let writer = |writer: u64| async move {
        for number in [2 * writer, 2 * writer + 1] {
            put(client, BUCKET, &number.to_string(), &bytes(number, LEN)).await;
        }
    };
    join_all((0..WRITERS).map(writer)).await;
    let grew = |(before, after): &(u64, u64)| *after >= before + LEN as u64 / 4;
    before.into_iter().zip(sizes()).filter(grew).count()
}

/// The size of the files below a folder. Empty volumes may be retired meanwhile.
fn bytes_in(folder: &Path) -> u64 {
    let entries = std::fs::read_dir(folder).unwrap().flatten();
    let size = |entry: DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => bytes_in(&entry.path()),
        Ok(found) => found.len(),
        Err(_) => 0,
    };
    entries.map(size).sum()
}

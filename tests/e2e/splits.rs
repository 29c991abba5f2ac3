//! Partitions are split while clients write, and nobody notices.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use aws_sdk_s3::Client;
use enfilade_meta::testing::eventually;
use tokio::task::JoinHandle;

use crate::cluster::{Cluster, bytes};
use crate::objects::{get, put};

const BUCKET: &str = "splits";

/// Kept inside records.
const LEN: usize = 500;

/// Every writer has keys in all parts of the bucket.
fn key(writer: u64, number: u64) -> String {
    format!("{:02}-{writer}-{number:06}", number * 37 % 100)
}

/// Writes until it is told to stop; answers how many it wrote, and how long the longest took. Each
/// request is made once: none may be refused.
fn write(client: Client, writer: u64, stop: &Arc<AtomicBool>) -> JoinHandle<(u64, Duration)> {
    let stop = Arc::clone(stop);
    tokio::spawn(async move {
        let (mut number, mut longest) = (0, Duration::ZERO);
        while !stop.load(Ordering::Relaxed) {
            let began = Instant::now();
            put(&client, BUCKET, &key(writer, number), &bytes(number, LEN)).await;
            longest = longest.max(began.elapsed());
            number += 1;
        }
        (number, longest)
    })
}

/// The listed key ranges, in order. They must cover every key exactly once, also during a split.
async fn partitions(cluster: &Cluster) -> Vec<(String, String)> {
    let list = cluster.admin(&["partition", "list"]).await.unwrap();
    let mut ranges: Vec<(String, String)> = list.as_array().unwrap()[1..]
        .iter()
        .map(|partition| serde_json::from_value(partition["range"].clone()).unwrap())
        .collect();
    ranges.sort();
    let mut next = "";
    for (index, (start, end)) in ranges.iter().enumerate() {
        let is_last = index + 1 == ranges.len();
        assert!(start == next && end.is_empty() == is_last, "{ranges:?}");
        next = end;
    }
    ranges
}

async fn keys(client: &Client) -> Vec<String> {
    let (mut keys, mut token) = (Vec::new(), None);
    loop {
        let page = client.list_objects_v2().bucket(BUCKET);
        let page = page.set_continuation_token(token).send().await.unwrap();
        let found = page.contents().iter();
        keys.extend(found.map(|object| object.key().unwrap().to_owned()));
        token = page.next_continuation_token().map(str::to_owned);
        if token.is_none() {
            return keys;
        }
    }
}

pub(crate) async fn go_unnoticed_by_clients() {
    let flags = [
        "--processes",
        "--drives",
        "1",
        "--profile",
        "2+1",
        "--enclosures",
        "3",
    ];
    let mut cluster = Cluster::start(&flags).await;
    let client = cluster.client();
    client.create_bucket().bucket(BUCKET).send().await.unwrap();
    let stop = Arc::new(AtomicBool::new(false));
    let writers = [0, 1].map(|writer| write(client.clone(), writer, &stop));
    eventually(|| async { keys(&client).await.len() > 20 }).await;

    // At a key, in the middle of what there is, and the new one again.
    let at = format!("{BUCKET}/50");
    let begun = cluster
        .admin(&["partition", "split", "1", "--at", &at])
        .await;
    assert_eq!(begun.unwrap()["child"], 2);
    eventually(|| async { partitions(&cluster).await.len() == 2 }).await;
    for (partition, count) in [("1", 3), ("2", 4)] {
        let split = || async {
            let begun = cluster.admin(&["partition", "split", partition]).await;
            begun.is_ok()
        };
        eventually(split).await;
        eventually(|| async { partitions(&cluster).await.len() == count }).await;
    }
    assert_eq!(partitions(&cluster).await[2].0, at);
    stop.store(true, Ordering::Relaxed);
    let mut written = Vec::new();
    for writer in writers {
        let (count, longest) = writer.await.unwrap();
        println!("{count} writes, the longest took {longest:?}");
        written.push(count);
    }

    // All is there, also after a crash of everything.
    for crash in [true, false] {
        let client = cluster.client();
        let mut expected = Vec::new();
        for (writer, count) in (0..).zip(&written) {
            expected.extend((0..*count).map(|number| key(writer, number)));
            for number in (0..*count).step_by(7) {
                let got = get(&client, BUCKET, &key(writer, number)).await;
                assert!(got == bytes(number, LEN), "object {number} of {writer}");
            }
        }
        expected.sort();
        assert_eq!(keys(&client).await, expected);
        if crash {
            cluster.kill_all().await;
            cluster.up().await;
        }
    }
    cluster.stop().await;
}

//! Bits that flip on drives while the program runs.

use std::collections::BTreeMap;
use std::fs::File;
use std::net::SocketAddr;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use enfilade_meta::testing::eventually;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::cluster::{Cluster, bytes};
use crate::objects::{get, put};

const REBUILT: &str = "enfilade_storage_node_rebuilt_fragments_total";
const DEGRADED: &str = "enfilade_gateway_degraded_stripes_total";
const FAULTS: &str = "enfilade_gateway_fragment_faults_total";

/// Found by a reader, entered, rebuilt from the others, closed; the reader never sees wrong bytes.
pub(crate) async fn is_repaired_under_a_running_cluster() {
    let mut cluster = Cluster::start(&[]).await;
    let client = cluster.client();
    client.create_bucket().bucket("rot").send().await.unwrap();
    let body = bytes(17, 9_000_000);
    put(&client, "rot", "object", &body).await;
    cluster.await_health(true).await;

    // One byte per member, each in another stripe. A read follows each flip in the four data
    // members, because the repair of one fault may find the others before a reader does.
    let logs = longest_volume(&cluster.data());
    assert_eq!(logs.len(), 6);
    for (member, log) in (0u64..).zip(&logs) {
        let mut offsets = (100_000 + member * 70_000..2_100_000).step_by(420_000);
        if member < 4 {
            while !reader_finds(&cluster, (log, offsets.next().unwrap()), &body).await {}
        } else {
            flip(log, offsets.next().unwrap());
            assert!(get(&client, "rot", "object").await == body);
        }
    }
    let degraded = metric(cluster.admin, DEGRADED).await;
    assert!(degraded >= 4, "{degraded}");
    // No fragment fails after the repairs. `DEGRADED` would also count reads that are only slow.
    let faults = metric(cluster.admin, FAULTS).await;
    assert!(faults >= 4, "{faults}");
    assert!(get(&client, "rot", "object").await == body);
    assert_eq!(metric(cluster.admin, FAULTS).await, faults);

    // A whole log goes: nobody needs to read it for that to be noticed.
    let rebuilt = metric(cluster.admin, REBUILT).await;
    std::fs::remove_file(&logs[5]).unwrap();
    eventually(|| async { metric(cluster.admin, REBUILT).await > rebuilt + 10 }).await;
    cluster.await_health(true).await;
    assert!(logs[5].exists());

    cluster.stop().await;
    cluster.up().await;
    assert!(get(&cluster.client(), "rot", "object").await == body);
    cluster.await_health(true).await;
    cluster.stop().await;
}

/// Flips a bit, and reads until it is repaired. Returns `false` if the fault was reported so late
/// that the reader had decoded the stripe from parity already.
async fn reader_finds(cluster: &Cluster, (log, offset): (&Path, u64), body: &[u8]) -> bool {
    let degraded = metric(cluster.admin, DEGRADED).await;
    let faults = metric(cluster.admin, FAULTS).await;
    let rebuilt = metric(cluster.admin, REBUILT).await;
    flip(log, offset);
    eventually(|| async {
        assert!(get(&cluster.client(), "rot", "object").await == body);
        metric(cluster.admin, REBUILT).await > rebuilt
    })
    .await;
    assert!(metric(cluster.admin, DEGRADED).await > degraded);
    cluster.await_health(true).await;
    metric(cluster.admin, FAULTS).await > faults
}

/// The logs of the volume that has the longest, by member.
fn longest_volume(data: &Path) -> Vec<PathBuf> {
    let mut volumes: BTreeMap<String, BTreeMap<String, PathBuf>> = BTreeMap::new();
    let mut longest = (0, String::new());
    let mut folders = vec![data.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            // Scheduled backups come and go during the walk.
            if path.is_dir() && !path.ends_with("meta-backups") {
                folders.push(path);
                continue;
            }
            let name = path.file_name().unwrap().to_string_lossy().into_owned();
            let shard = name.strip_suffix(".log").and_then(|n| n.split_once('-'));
            let Some((volume, member)) =
                shard.filter(|_| path.parent().unwrap().ends_with("shards"))
            else {
                continue;
            };
            longest = longest.max((path.metadata().unwrap().len(), volume.to_owned()));
            let members = volumes.entry(volume.to_owned()).or_default();
            members.insert(member.to_owned(), path);
        }
    }
    volumes[&longest.1].values().cloned().collect()
}

fn flip(path: &Path, offset: u64) {
    let file = File::options().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[byte[0] ^ 0x10], offset).unwrap();
}

/// The sum of a metric as a process shows it.
async fn metric(admin: SocketAddr, name: &str) -> u64 {
    let mut stream = TcpStream::connect(admin).await.unwrap();
    let request = format!("GET /metrics HTTP/1.1\r\nHost: {admin}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await.unwrap();
    let answer = String::from_utf8(answer).unwrap();
    let of_it = |line: &&str| line.split(['{', ' ']).next() == Some(name);
    let values = answer.lines().filter(of_it);
    let value = |line: &str| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap();
    values.map(value).sum()
}

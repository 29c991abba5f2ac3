//! Corruption that parity cannot repair.

use std::os::unix::fs::FileExt as _;
use std::path::Path;

use enfilade_core::testing::eventually;

use crate::cluster::Cluster;
use crate::objects::put;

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
    client.create_bucket().bucket("film").send().await.unwrap();
    put(&client, "film", "frame", &TEXT.repeat(6000)).await;
    let drives = (1..=3).map(|id| cluster.data().join(format!("enclosures/{id}/drives")));
    assert!(drives.map(|folder| corrupt(&folder)).sum::<usize>() >= 2);
    let read = client.get_object().bucket("film").key("frame").send().await;
    assert_eq!(
        read.unwrap_err().raw_response().unwrap().status().as_u16(),
        503
    );
    eventually(|| async { cluster.status().await["volumes"]["partly_unreadable"] == 1 }).await;
    let status = cluster.status().await;
    assert_eq!(status["tolerance_left"]["m"], 0);
    assert_eq!(status["volumes"]["at_risk"], 1);
    let reasons = status["reasons"].to_string();
    assert!(reasons.contains("film/frame"), "{reasons}");
    cluster.stop().await;
}

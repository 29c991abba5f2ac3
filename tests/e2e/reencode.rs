//! `bucket set --class` through the command line, across a restart.

use enfilade_meta::testing::eventually;

use crate::cluster::{Cluster, bytes, run};
use crate::objects::{get, put};

const BUCKET: &str = "films";
const LEN: usize = 3 << 20;

#[tokio::test]
async fn a_bucket_is_converted_to_a_wider_class_across_a_restart() {
    let flags = ["--drives", "1", "--profile", "1+1", "--enclosures", "4"];
    let mut cluster = Cluster::start(&flags).await;
    let client = cluster.client();
    client.create_bucket().bucket(BUCKET).send().await.unwrap();
    let mut etags = Vec::new();
    for seed in 0..4 {
        etags.push(put(&client, BUCKET, &seed.to_string(), &bytes(seed, LEN)).await);
    }
    let add = ["class", "add", "WIDE", "--profile", "3+1"];
    cluster.admin(&add).await.unwrap();
    let set = async |cluster: &Cluster, flags: &[&str]| {
        let command = [&["bucket", "set", BUCKET], flags].concat();
        cluster.admin(&command).await
    };
    for (flags, expected) in [
        (&["--class", "NONE"][..], "NONE"),
        (&["--all", "--etag", "fast"], "--class"),
        (&[], "required"),
    ] {
        let error = set(&cluster, flags).await.unwrap_err();
        assert!(error.contains(expected), "{error}");
    }

    let estimate = set(&cluster, &["--class", "WIDE", "--dry-run"]).await;
    let estimate = estimate.unwrap();
    let sizes = ["rewrite_bytes", "raw_bytes_before", "raw_bytes_after"];
    assert_eq!(
        sizes.map(|name| &estimate[name]),
        [12 << 20, 24 << 20, 16 << 20]
    );
    assert!(estimate["warning"].is_null());
    let show = ["bucket", "show", BUCKET];
    assert_eq!(cluster.admin(&show).await.unwrap()["class"], "STANDARD");

    // The conversion cannot end before the restart.
    let limit = ["qos", "set", "--jobs", "--bandwidth", "64KiB"];
    cluster.admin(&limit).await.unwrap();
    let first = set(&cluster, &["--class", "WIDE"]).await.unwrap();
    let first = first["conversion"].as_str().unwrap();
    cluster.admin(&["job", "pause", first]).await.unwrap();
    let second = set(&cluster, &["--class", "WIDE", "--compression", "zstd"]).await;
    let second = second.unwrap()["conversion"].as_str().unwrap().to_owned();
    let first = cluster.admin(&["job", "show", first]).await.unwrap();
    assert_eq!(first["state"], "cancelled");
    cluster.stop().await;
    cluster.up().await;
    cluster.admin(&["qos", "remove", "--jobs"]).await.unwrap();
    let job = cluster.admin(&["job", "show", &second, "--wait"]).await;
    assert_eq!(job.unwrap()["subject"], "films to WIDE");

    let client = cluster.client();
    for (seed, etag) in (0..).zip(etags) {
        let key = format!("{seed}");
        let head = eventually(|| client.head_object().bucket(BUCKET).key(&key).send()).await;
        assert_eq!(head.e_tag(), Some(&*etag));
        assert_eq!(head.storage_class().unwrap().as_str(), "WIDE");
        assert!(get(&client, BUCKET, &key).await == bytes(seed, LEN));
    }
    let url = format!("--admin=http://{}", cluster.admin);
    let extents = run(&["bucket", "extents", BUCKET, &url]).await.stdout;
    assert_eq!(
        String::from_utf8(extents).unwrap().matches(" 3+1 ").count(),
        4
    );
    let settings = cluster.admin(&show).await.unwrap();
    assert_eq!(settings["class"], "WIDE");
    assert_eq!(settings["compression"], "zstd");
    assert!(settings["conversion"].is_null());
    let add = ["class", "add", "SAFE", "--profile", "2+2"];
    cluster.admin(&add).await.unwrap();
    set(&cluster, &["--class", "SAFE"]).await.unwrap();
    let back = set(&cluster, &["--class", "WIDE", "--dry-run"]).await;
    let warning = back.unwrap()["warning"].to_string();
    assert!(warning.contains("1 drive") && warning.contains("2 drives"));
    cluster.stop().await;
}

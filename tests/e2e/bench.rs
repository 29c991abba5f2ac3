//! `enfilade bench s3` against a cluster, and against servers that misbehave.

use std::process::{Output, Stdio};
use std::sync::Arc;

use enfilade_meta::testing::eventually;
use enfilade_remote::mock::{MockServer, error, response};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::process::Command;

use crate::cluster::{Cluster, program};
use crate::tier_conformance::SMALL;

fn bench(flags: &str) -> Command {
    let mut command = program(&["bench", "s3"]);
    command.args(flags.split(' '));
    command.env_remove("AWS_ACCESS_KEY_ID");
    command.env("AWS_EC2_METADATA_DISABLED", "true");
    command
}

#[track_caller]
fn assert_failed(output: &Output, cause: &str) {
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && text.contains(cause), "{text}");
}

async fn buckets(cluster: &Cluster) -> Vec<String> {
    let listed = cluster.client().list_buckets().send().await.unwrap();
    let names = listed.buckets().iter().filter_map(|bucket| bucket.name());
    names.map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_benchmark_reports_every_load_and_removes_only_its_bucket() {
    let cluster = Cluster::start(SMALL).await;
    let create = cluster.client().create_bucket().bucket("data");
    create.send().await.unwrap();
    let mut command = bench("--size 300KiB --clients 3 --objects 7 --duration 1s --json --data");
    let output = command.arg(cluster.data()).output().await.unwrap();
    assert!(output.status.success(), "{output:?}");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    let results = report["results"].as_array().unwrap();
    let mut loads: Vec<_> = results.iter().map(|one| &one["load"]).collect();
    loads.dedup();
    assert_eq!(loads, ["put", "get", "mixed"]);
    for result in results {
        let number = |name: &str| result[name].as_f64().unwrap();
        let mib = number("requests") * 300.0 / 1024.0;
        assert!((number("mib_per_second") * number("seconds") - mib).abs() < 1e-6);
        assert!(mib > 0.0 && result["errors"] == 0, "{result}");
        assert!(number("p50_ms") <= number("p99_ms") && number("p99_ms") <= number("max_ms"));
    }
    assert_eq!(buckets(&cluster).await, ["data"]);

    let mut command = bench("--load head,list --size 1KiB --duration 1s --json --data");
    let output = command.arg(cluster.data()).output().await.unwrap();
    assert!(output.status.success(), "{output:?}");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    for (index, operation) in ["HEAD", "LIST"].into_iter().enumerate() {
        let result = &report["results"][index];
        assert_eq!(result["operation"], operation);
        assert!(result["requests"] != 0 && result["mib_per_second"] == 0.0);
    }
    // scripts/benchmark/load.py starts to count CPU time at this line.
    assert!(String::from_utf8_lossy(&output.stderr).contains("Running the step 'head'\n"));

    let endpoint = format!("--endpoint http://{}", cluster.s3);
    let mut command = bench(&format!("{endpoint} --size 20KiB --duration 1h"));
    let running = command.stdout(Stdio::null()).stderr(Stdio::piped());
    let running = running.spawn().unwrap();
    eventually(|| async { buckets(&cluster).await.len() == 2 }).await;
    let pid = rustix::process::Pid::from_raw(running.id().unwrap() as i32).unwrap();
    rustix::process::kill_process(pid, rustix::process::Signal::INT).unwrap();
    assert_failed(&running.wait_with_output().await.unwrap(), "interrupted");
    assert_eq!(buckets(&cluster).await, ["data"]);

    for (flags, cause) in [
        ("--size 6GiB", "5GiB"),
        ("--duration 2d", "1d"),
        ("--clients 0", "--clients"),
        ("--load copy", "mixed"),
    ] {
        let output = bench(&format!("{endpoint} {flags}")).output().await;
        assert_failed(&output.unwrap(), cause);
    }
    let mut command = bench(&endpoint);
    command.env("AWS_ACCESS_KEY_ID", "nobody");
    command.env("AWS_SECRET_ACCESS_KEY", "wrong");
    assert_failed(&command.output().await.unwrap(), "InvalidAccessKeyId");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ranges_of_an_object_that_was_uploaded_in_parts_have_its_bytes() {
    let cluster = Cluster::start(SMALL).await;
    let flags = "--load multipart,range --size 9MiB --clients 1 --objects 1 --duration 1s --pause";
    let mut command = bench(&format!("{flags} --json --data"));
    let command = command.arg(cluster.data()).stdin(Stdio::null());
    let output = command.output().await.unwrap();
    assert!(output.status.success(), "{output:?}");
    // scripts/benchmark/load.py stops a node at this line.
    assert!(String::from_utf8_lossy(&output.stderr).contains("\nPaused;"));
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    for (index, mib) in [9.0, 1.0].into_iter().enumerate() {
        let number = |name: &str| report["results"][index][name].as_f64().unwrap();
        assert!((number("mib_per_second") / number("requests_per_second") - mib).abs() < 1e-6);
    }
    assert!(buckets(&cluster).await.is_empty());
}

#[tokio::test]
async fn wrong_bytes_and_refused_uploads_fail_the_benchmark_after_its_cleanup() {
    for (refuses_uploads, cause) in [(false, "wrong bytes"), (true, "AccessDenied")] {
        let deleted = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&deleted);
        let server = MockServer::start(move |request| {
            let path = request.uri().path();
            match (request.method().as_str(), path.contains("/object-")) {
                ("PUT", true) if refuses_uploads => return error(403, "AccessDenied"),
                ("GET", true) => return response(200, &[], "0123"),
                ("DELETE", _) => seen.lock().push(path.to_owned()),
                _ => {}
            }
            let empty = "<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>";
            response(200, &[], empty)
        })
        .await;
        let flags = format!(
            "--endpoint {} --load get --size 4 --duration 1s",
            server.url
        );
        assert_failed(&bench(&flags).output().await.unwrap(), cause);
        let deleted = deleted.lock();
        assert!(matches!(&deleted[..], [path] if path.starts_with("/enfilade-bench-")));
    }
}

//! How the program starts, and how it refuses to.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Output, Stdio};

use enfilade_meta::testing::eventually;
use serde_json::Value;
use tokio::process::Child;

use crate::cluster::{
    Cluster, PASSWORD, USER, bytes, client, files_in, lives, program, run, signal,
};
use crate::objects::{get, put};

const TINY: [&str; 6] = ["--profile", "2+1", "--enclosures", "3", "--drives", "1"];

fn complaint(output: &Output) -> String {
    assert!(!output.status.success(), "it must not start");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

async fn up(data: &str, flags: &[&str]) -> Output {
    let basis = [
        "up",
        "--data",
        data,
        "--s3",
        "127.0.0.1:0",
        "--admin",
        "127.0.0.1:0",
    ];
    run(&[&basis, flags].concat()).await
}

pub(crate) async fn are_refused_in_words() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let text = data.to_str().unwrap();
    let wide = complaint(&up(text, &["--profile", "8+4", "--enclosures", "2"]).await);
    assert!(wide.contains("profile 8+4 needs 12 drives"), "{wide}");
    let odd = complaint(&up(text, &["--profile", "4-2"]).await);
    assert!(odd.contains("4-2"), "{odd}");
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let output = run(&[
        "up",
        "--data",
        text,
        "--s3",
        &address,
        "--admin",
        "127.0.0.1:0",
    ])
    .await;
    let port = complaint(&output);
    assert!(
        port.contains(&format!("cannot serve S3 on {address}")),
        "{port}"
    );
    assert!(!data.exists(), "nothing was made");

    std::fs::write(folder.path().join("file"), b"mine").unwrap();
    let file = folder.path().join("file/data");
    let below_a_file = complaint(&up(file.to_str().unwrap(), &[]).await);
    assert!(below_a_file.contains("file/data"), "{below_a_file}");
    let foreign = complaint(&up(folder.path().to_str().unwrap(), &[]).await);
    assert!(foreign.contains("not empty"), "{foreign}");
    assert_eq!(files_in(folder.path()), 1);

    let nobody = run(&["status", "--admin", "http://127.0.0.1:1"]).await;
    assert!(complaint(&nobody).contains("cannot reach the admin API"));
    let config = folder.path().join("file");
    let config = run(&["node", "--config", config.to_str().unwrap()]).await;
    assert!(complaint(&config).contains("file"));
    let mut lonely = program(&["up", "--data", text]);
    lonely.env_remove("ENFILADE_ROOT_PASSWORD");
    let lonely = lonely.output().await.unwrap();
    assert!(complaint(&lonely).contains("ENFILADE_ROOT_PASSWORD is not"));
}

pub(crate) async fn are_exclusive() {
    let mut cluster = Cluster::start(&["--processes", "--drives", "1"]).await;
    let data = cluster.data();
    let text = data.to_str().unwrap();
    let second = complaint(&up(text, &[]).await);
    assert!(
        second.contains(&format!("in use by process {}", cluster.parent_pid())),
        "{second}"
    );

    // One child is held: its standard input stays open here when its parent is gone.
    let enclosures = cluster.enclosures();
    let held = u32::try_from(enclosures[3]["pid"].as_u64().unwrap()).unwrap();
    let others: Vec<u32> = enclosures
        .iter()
        .map(|enclosure| u32::try_from(enclosure["pid"].as_u64().unwrap()).unwrap())
        .filter(|pid| *pid != held)
        .collect();
    let input = std::fs::OpenOptions::new()
        .write(true)
        .open(format!("/proc/{held}/fd/0"))
        .unwrap();
    kill("-KILL", cluster.parent_pid());
    eventually(|| async { !others.iter().any(|pid| lives(*pid)) }).await;
    let survivor = complaint(&up(text, &[]).await);
    assert!(
        survivor.contains("still running") && survivor.contains(&held.to_string()),
        "{survivor}"
    );
    drop(input);
    eventually(|| async { !lives(held) }).await;
    cluster.abandon().await;
    cluster.up().await;
    cluster.await_health(true).await;
    for secret in ["token", "credentials"] {
        let Ok(file) = std::fs::metadata(data.join(secret)) else {
            continue;
        };
        assert_eq!(file.permissions().mode() & 0o777, 0o600, "{secret}");
    }
    cluster.stop().await;
}

fn kill(signal: &str, pid: u32) {
    let status = std::process::Command::new("kill")
        .args([signal, &pid.to_string()])
        .status();
    assert!(status.unwrap().success(), "kill {signal} {pid}");
}

/// Starts `up` with these output streams; returns it with its `run.json` once it is ready.
async fn start_with(data: &Path, flags: &[&str], [out, log]: [Stdio; 2]) -> (Child, Value) {
    let mut command = program(&["up", "--s3", "127.0.0.1:0", "--admin", "127.0.0.1:0"]);
    command.args(flags).arg("--data").arg(data);
    let child = command.stdout(out).stderr(log).spawn().unwrap();
    let run_file = eventually(|| async {
        assert!(lives(child.id().unwrap()), "`up` has ended");
        let text = std::fs::read(data.join("run.json")).unwrap_or_default();
        let run: Value = serde_json::from_slice(&text).unwrap_or_default();
        (run["pid"] == child.id().unwrap()).then_some(run).ok_or(())
    })
    .await;
    let s3 = s3_of(&run_file);
    eventually(|| s3.list_buckets().send()).await;
    (child, run_file)
}

fn s3_of(run_file: &Value) -> aws_sdk_s3::Client {
    let address = run_file["s3"].as_str().unwrap().parse().unwrap();
    client(address, USER, PASSWORD)
}

async fn stop(mut child: Child) {
    kill("-TERM", child.id().unwrap());
    assert!(child.wait().await.unwrap().success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_that_is_interrupted_leaves_no_process_behind() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let mut command = program(&["up", "--s3", "127.0.0.1:0", "--admin", "127.0.0.1:0"]);
    command
        .args(TINY)
        .args(["--processes", "--data"])
        .arg(&data);
    let parent = command.stdout(Stdio::null()).spawn().unwrap();
    let pids = eventually(|| async {
        let text = std::fs::read(data.join("run.json")).unwrap_or_default();
        let run: Value = serde_json::from_slice(&text).unwrap_or_default();
        let pid = |at: usize| u32::try_from(run["enclosures"][at]["pid"].as_u64()?).ok();
        (0..3).map(pid).collect::<Option<Vec<_>>>().ok_or(())
    })
    .await;
    // A suspended child holds up the start, and is slow to exit.
    kill("-STOP", pids[0]);
    stop(parent).await;
    assert!(!pids.iter().any(|pid| lives(*pid)), "{pids:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn output_that_is_full_closed_or_blocked_does_not_stop_the_server() {
    let full = || std::fs::File::create("/dev/full").unwrap().into();
    let closed = || std::io::pipe().unwrap().1.into();
    // A socket whose buffer is full, and that nobody reads.
    let (mut blocked, _unread) = std::os::unix::net::UnixStream::pair().unwrap();
    blocked.set_nonblocking(true).unwrap();
    while std::io::Write::write(&mut blocked, &[0; 512]).is_ok() {}
    blocked.set_nonblocking(false).unwrap();
    let blocked = || std::os::fd::OwnedFd::from(blocked.try_clone().unwrap()).into();
    let folder = tempfile::tempdir().unwrap();
    let streams = [
        [full(), full()],
        [closed(), closed()],
        [blocked(), blocked()],
    ];
    for (number, streams) in streams.into_iter().enumerate() {
        let (child, run_file) = start_with(folder.path(), &TINY, streams).await;
        let (s3, bucket) = (s3_of(&run_file), format!("bucket-{number}"));
        s3.create_bucket().bucket(&bucket).send().await.unwrap();
        stop(child).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_of_a_running_cluster_starts_and_stays_apart_from_it() {
    for form in [&[][..], &["--processes"]] {
        let flags = [&TINY[..], &["--backup-interval", "off"], form].concat();
        let mut original = Cluster::start(&flags).await;
        let first = original.client();
        first.create_bucket().bucket("both").send().await.unwrap();
        put(&first, "both", "key", &bytes(1, 100_000)).await;
        let copy = original.data().with_file_name("copy");
        let pids = original.enclosures();
        let pids = pids.iter().map(|one| one["pid"].as_u64().unwrap() as u32);
        // Frozen, as by a snapshot.
        pids.clone().for_each(|pid| kill("-STOP", pid));
        let mut cp = std::process::Command::new("cp");
        let copied = cp.arg("-a").arg(original.data()).arg(&copy).status();
        pids.for_each(|pid| kill("-CONT", pid));
        assert!(copied.unwrap().success());

        let (child, run_file) = start_with(&copy, &flags, [Stdio::null(), Stdio::inherit()]).await;
        let second = s3_of(&run_file);
        assert_eq!(get(&second, "both", "key").await, bytes(1, 100_000));
        put(&second, "both", "key", &bytes(2, 100_000)).await;
        assert_eq!(get(&first, "both", "key").await, bytes(1, 100_000));
        put(&first, "both", "key", &bytes(3, 100_000)).await;
        original.stop().await;
        assert_eq!(get(&second, "both", "key").await, bytes(2, 100_000));
        stop(child).await;
        let token = |data: &Path| std::fs::read(data.join("token")).unwrap();
        assert_eq!(token(&copy) == token(&original.data()), form.is_empty());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn processes_start_when_all_their_ports_have_changed() {
    let mut cluster = Cluster::start(&[&TINY[..], &["--processes"]].concat()).await;
    let s3 = cluster.client();
    s3.create_bucket().bucket("moved").send().await.unwrap();
    put(&s3, "moved", "key", &bytes(1, 100_000)).await;
    let addresses = |cluster: &Cluster| -> Vec<String> {
        let names = ["admin", "meta_address", "shard_address"];
        let of = |one: Value| names.map(|name| one[name].as_str().unwrap().to_owned());
        cluster.enclosures().into_iter().flat_map(of).collect()
    };
    let old = addresses(&cluster);
    cluster.stop().await;
    // Binding fails only if another test has taken the port, which has the same effect.
    let _taken = std::net::TcpListener::bind(&old[1]);
    cluster.up().await;
    assert!(addresses(&cluster).iter().all(|new| !old.contains(new)));
    assert_eq!(
        get(&cluster.client(), "moved", "key").await,
        bytes(1, 100_000)
    );
    cluster.await_health(true).await;
    cluster.stop().await;
}

/// The root leader opens the first volumes without an enclosure that is paused during the start.
pub(crate) async fn wait_for_a_late_enclosure() {
    let folder = tempfile::tempdir().unwrap();
    let run_file = folder.path().join("data/run.json");
    let pause = async {
        let pid = || async {
            let text = std::fs::read(&run_file).unwrap_or_default();
            let run: Value = serde_json::from_slice(&text).unwrap_or_default();
            let pid = run["enclosures"][5]["pid"].as_u64();
            pid.map(|pid| u32::try_from(pid).unwrap()).ok_or("no pid")
        };
        let pid = eventually(pid).await;
        signal("-STOP", &[pid]).await;
        tokio::time::sleep(std::time::Duration::from_secs(8)).await;
        signal("-CONT", &[pid]).await;
    };
    let start = Cluster::start_in(folder, &["--processes", "--drives", "2"]);
    let (mut cluster, ()) = tokio::join!(start, pause);
    let volumes = cluster.admin(&["volume", "list"]).await.unwrap();
    let volumes = volumes.as_array().unwrap().iter();
    let open: Vec<&Value> = volumes.filter(|one| one["state"] == "open").collect();
    assert!(!open.is_empty(), "the cluster is ready for writes");
    for volume in open {
        let members = volume["members"].as_array().unwrap().iter();
        let enclosures = members.filter_map(|member| member["enclosure"].as_u64());
        let enclosures: std::collections::BTreeSet<u64> = enclosures.collect();
        assert_eq!(enclosures.len(), 6, "{volume}");
    }
    cluster.stop().await;
}

/// RocksDB's exit handlers abort a process in which a thread is still closing a database.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_exit_runs_the_handlers_of_libraries() {
    let folder = tempfile::tempdir().unwrap();
    let missing = folder.path().join("missing");
    let failing = ["meta", "verify", missing.to_str().unwrap()];
    for (arguments, code) in [(&["completions", "bash"][..], 0), (&failing, 1)] {
        // The dynamic loader reports each handler that it calls.
        let output = program(arguments).env("LD_DEBUG", "files").output();
        let output = output.await.unwrap();
        let report = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{report}");
        assert!(report.contains("calling init"), "{report}");
        assert!(!report.contains("calling fini"), "{report}");
    }
}

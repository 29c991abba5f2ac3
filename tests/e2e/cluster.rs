//! A cluster of the real program, in a folder of its own.

use std::io::Write as _;
use std::net::SocketAddr;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{self as unix, UnixDatagram};
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::sync::Once;
use std::time::Duration;

use aws_sdk_s3::Client;
use aws_sdk_s3::config::retry::RetryConfig;
use aws_sdk_s3::config::{
    BehaviorVersion, Config, Credentials, Region, StalledStreamProtectionConfig,
};
use enfilade_meta::testing::{eventually, until};
use serde_json::Value;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};

use crate::connector::Connector;

/// The root user of clusters under test.
pub(crate) const USER: &str = "tester";
pub(crate) const PASSWORD: &str = "a-password-of-tests";

/// For anything that a healthy machine does in a few seconds: a loaded one takes many times as
/// long, and only what never comes true is to fail.
pub(crate) const PATIENCE: Duration = Duration::from_secs(240);

/// A cluster that runs, or did. Dropping it kills the parent; children end with it.
pub(crate) struct Cluster {
    folder: TempDir,
    flags: Vec<String>,
    parent: Option<Child>,
    reserved: Vec<UnixDatagram>,
    pub(crate) s3: SocketAddr,
    pub(crate) admin: SocketAddr,
}

/// Also writes each panic to the real stderr, where it appears in order with the clusters' logs.
/// The test harness prints its own copy only after the last test.
fn log_panics() {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| {
        let default = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            let thread = std::thread::current();
            let line = format!("{} {panic}\n", thread.name().unwrap_or("a thread"));
            let _ = std::io::stderr().write_all(line.as_bytes());
            default(panic);
        }));
    });
}

/// The texts of the findings in the JSON of a status, as a list.
pub(crate) trait Findings {
    fn texts(&self, severity: &str) -> Value;

    fn failures(&self) -> Value {
        self.texts("failure")
    }

    fn warnings(&self) -> Value {
        self.texts("warning")
    }
}

impl Findings for Value {
    fn texts(&self, severity: &str) -> Value {
        let all = self["findings"].as_array().unwrap().iter();
        let text = |it: &Self| {
            ["problem", "detail"]
                .map(|part| it[part].as_str().unwrap_or_default())
                .concat()
        };
        all.filter(|it| it["severity"] == severity)
            .map(text)
            .collect()
    }
}

/// The program under test, with credentials and nothing else of our environment.
pub(crate) fn program(arguments: &[&str]) -> Command {
    log_panics();
    let mut command = Command::new(env!("CARGO_BIN_EXE_enfilade"));
    command
        .args(arguments)
        .env("ENFILADE_ROOT_USER", USER)
        .env("ENFILADE_ROOT_PASSWORD", PASSWORD)
        // Lets a user other than root open its file descriptors.
        .env("ENFILADE_DUMPABLE", "1")
        .env_remove("ENFILADE_ADMIN")
        .stdin(Stdio::null())
        .kill_on_drop(true);
    command
}

/// Runs the program to its end.
pub(crate) async fn run(arguments: &[&str]) -> Output {
    let output = tokio::time::timeout(PATIENCE, program(arguments).output()).await;
    output
        .unwrap_or_else(|_| panic!("{arguments:?} does not end"))
        .unwrap()
}

impl Cluster {
    /// Starts one in a new folder, and returns when it says that it is ready.
    pub(crate) async fn start(flags: &[&str]) -> Self {
        Self::start_in(tempfile::tempdir().unwrap(), flags).await
    }

    /// Starts one on `data` in the given folder, which may already hold a cluster.
    pub(crate) async fn start_in(folder: TempDir, flags: &[&str]) -> Self {
        let mut cluster = Self {
            folder,
            flags: flags.iter().map(|flag| (*flag).to_owned()).collect(),
            parent: None,
            reserved: Vec::new(),
            s3: "127.0.0.1:1".parse().unwrap(),
            admin: "127.0.0.1:1".parse().unwrap(),
        };
        cluster.up().await;
        cluster
    }

    /// Starts it again on its folder.
    pub(crate) async fn up(&mut self) {
        self.up_with_log(Stdio::inherit()).await;
    }

    /// Like [`Self::up`], with another destination for the logs of all its processes.
    pub(crate) async fn up_with_log(&mut self, log: Stdio) {
        assert!(self.parent.is_none(), "it runs");
        let data = self.data();
        let mut command = program(&["up", "--s3", "127.0.0.1:0", "--admin", "127.0.0.1:0"]);
        command
            .arg("--data")
            .arg(&data)
            .args(&self.flags)
            .stdout(Stdio::piped())
            .stderr(log);
        let mut child = command.spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let ready = async {
            while let Some(line) = lines.next_line().await.unwrap() {
                if line.contains("ready") {
                    return true;
                }
            }
            false
        };
        let ready = tokio::time::timeout(PATIENCE * 2, ready).await;
        assert_eq!(ready, Ok(true), "`up` said that it is ready");
        self.parent = Some(child);
        let run = self.run_file();
        self.s3 = run["s3"].as_str().unwrap().parse().unwrap();
        self.admin = run["admin"].as_str().unwrap().parse().unwrap();
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.folder.path().join("data")
    }

    pub(crate) fn parent_pid(&self) -> u32 {
        self.parent.as_ref().unwrap().id().unwrap()
    }

    /// `run.json`.
    pub(crate) fn run_file(&self) -> Value {
        let text = std::fs::read(self.data().join("run.json")).unwrap();
        serde_json::from_slice(&text).unwrap()
    }

    /// The enclosures of `run.json`.
    pub(crate) fn enclosures(&self) -> Vec<Value> {
        self.run_file()["enclosures"].as_array().unwrap().clone()
    }

    /// Stops it by SIGTERM, as an operator does.
    pub(crate) async fn stop(&mut self) {
        signal("-TERM", &[self.parent_pid()]).await;
        let mut parent = self.parent.take().unwrap();
        let status = tokio::time::timeout(PATIENCE, parent.wait())
            .await
            .unwrap()
            .unwrap();
        assert!(status.success(), "{status}");
        self.reserve_ports();
    }

    /// Takes over the port reservations of `up`, so that the clusters of other tests leave the
    /// ports alone until this one restarts.
    fn reserve_ports(&mut self) {
        let run = std::fs::read(self.data().join("run.json")).unwrap_or_default();
        let run: Value = serde_json::from_slice(&run).unwrap_or_default();
        for enclosure in run["enclosures"].as_array().into_iter().flatten() {
            for field in ["admin", "meta_address", "shard_address"] {
                let port = enclosure[field].as_str().unwrap().rsplit(':').next();
                let name = format!("enfilade-port-{}", port.unwrap());
                let name = unix::SocketAddr::from_abstract_name(name).unwrap();
                self.reserved.extend(UnixDatagram::bind_addr(&name));
            }
        }
    }

    /// Kills the process of an enclosure (SIGKILL), and returns when it is gone.
    pub(crate) async fn kill(&self, id: u64) {
        let enclosures = self.enclosures();
        let enclosure = enclosures
            .iter()
            .find(|enclosure| enclosure["id"] == id)
            .unwrap();
        let pid = u32::try_from(enclosure["pid"].as_u64().unwrap()).unwrap();
        signal("-KILL", &[pid]).await;
        eventually(|| async { !lives(pid) }).await;
    }

    /// Kills the parent and all enclosures at once.
    pub(crate) async fn kill_all(&mut self) {
        let mut pids: Vec<u32> = self
            .enclosures()
            .iter()
            .filter_map(|enclosure| enclosure["pid"].as_u64())
            .map(|pid| u32::try_from(pid).unwrap())
            .collect();
        pids.push(self.parent_pid());
        signal("-KILL", &pids).await;
        self.abandon().await;
        eventually(|| async { !pids.iter().any(|pid| lives(*pid)) }).await;
    }

    /// Forgets a parent that was killed.
    pub(crate) async fn abandon(&mut self) {
        self.parent.take().unwrap().wait().await.unwrap();
        self.reserve_ports();
    }

    /// An admin command, and what it printed as JSON.
    pub(crate) async fn admin(&self, arguments: &[&str]) -> Result<Value, String> {
        let url = format!("http://{}", self.admin);
        let all = [arguments, &["--json", "--admin", &url]].concat();
        let mut output = run(&all).await;
        // Another program's writes can stall every process of the machine for longer than a read
        // may take. A second timeout is the cluster's own.
        let is_read = arguments.contains(&"list") || arguments.contains(&"status");
        if is_read && String::from_utf8_lossy(&output.stderr).contains("timed out while reading") {
            output = run(&all).await;
        }
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).into_owned());
        }
        Ok(serde_json::from_slice(&output.stdout).unwrap())
    }

    /// `enfilade status --json`.
    pub(crate) async fn status(&self) -> Value {
        self.admin(&["status"]).await.unwrap()
    }

    /// Waits until the status says `healthy` as expected.
    pub(crate) async fn await_health(&self, healthy: bool) {
        until("the health is as expected", async || {
            let status = self.status().await;
            (status["healthy"] == healthy)
                .then_some(())
                .ok_or_else(|| status.failures())
        })
        .await;
    }

    /// A client that tries each request once.
    pub(crate) fn client(&self) -> Client {
        client(self.s3, USER, PASSWORD)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let Some(parent) = &mut self.parent else {
            return;
        };
        let _ = parent.start_kill();
        // Children end by themselves when their parent is gone; make sure of it.
        let run = std::fs::read(self.folder.path().join("data/run.json")).unwrap_or_default();
        let run: Value = serde_json::from_slice(&run).unwrap_or_default();
        let enclosures = run["enclosures"].as_array().cloned().unwrap_or_default();
        let pids = enclosures
            .iter()
            .filter_map(|enclosure| enclosure["pid"].as_u64());
        for pid in pids.filter(|pid| run["pid"] != *pid) {
            let _ = std::process::Command::new("kill")
                .args(["-KILL", &pid.to_string()])
                .output();
        }
    }
}

pub(crate) fn client(s3: SocketAddr, user: &str, password: &str) -> Client {
    let config = Config::builder()
        .behavior_version(BehaviorVersion::latest())
        .region(Region::new("us-east-1"))
        .endpoint_url(format!("http://{s3}"))
        .credentials_provider(Credentials::new(user, password, None, None, "tests"))
        .force_path_style(true)
        .retry_config(RetryConfig::disabled())
        .stalled_stream_protection(StalledStreamProtectionConfig::disabled())
        .http_client(Connector::new())
        .build();
    Client::from_conf(config)
}

pub(crate) async fn signal(signal: &str, pids: &[u32]) {
    let mut command = Command::new("kill");
    command.arg(signal).args(pids.iter().map(u32::to_string));
    assert!(
        command.status().await.unwrap().success(),
        "kill {signal} {pids:?}"
    );
}

/// Whether any thread of a process still runs. The main thread can be a zombie while another one
/// holds the process's files and locks.
pub(crate) fn lives(pid: u32) -> bool {
    let Ok(threads) = std::fs::read_dir(format!("/proc/{pid}/task")) else {
        return false;
    };
    threads.flatten().any(|thread| {
        let stat = std::fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        let state = stat
            .rsplit_once(')')
            .and_then(|(_, rest)| rest.trim_start().chars().next());
        !matches!(state, Some('Z' | 'X') | None)
    })
}

/// Bytes that no other seed gives, and that do not compress.
pub(crate) fn bytes(seed: u64, len: usize) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut bytes = Vec::with_capacity(len + 8);
    while bytes.len() < len {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        bytes.extend_from_slice(&state.to_le_bytes());
    }
    bytes.truncate(len);
    bytes
}

/// The names of files in a folder, and below.
pub(crate) fn files_in(path: &Path) -> usize {
    std::fs::read_dir(path).map_or(0, |entries| entries.count())
}

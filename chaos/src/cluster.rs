//! A real cluster in processes: `enfilade up --processes` and its children.

mod ask;
mod binary;
mod nodes;
mod process;
mod relay;
mod run_file;
mod sockets;

use std::fs::{File, OpenOptions};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use tokio::process::{Child, Command};

use crate::client::raw;
pub(crate) use ask::{Ask, Status};
pub(crate) use binary::find;
pub(crate) use nodes::{Network, Nodes};
use process::Process;
pub(crate) use relay::Block;
pub(crate) use run_file::Enclosure;
use run_file::RunFile;
pub(crate) use sockets::Sockets;

/// Polling interval while waiting for a cluster.
const LOOK: Duration = Duration::from_millis(200);

/// The root credentials of the cluster under test.
#[derive(Clone, Debug)]
pub(crate) struct Login {
    pub(crate) user: String,
    pub(crate) password: String,
}

/// The topology and limits of a cluster.
#[derive(Clone, Debug)]
pub(crate) struct Shape {
    pub(crate) enclosures: u32,
    pub(crate) drives: u32,
    /// `k+m`
    pub(crate) profile: String,
    /// Whether each enclosure is a process of its own.
    pub(crate) processes: bool,
    /// The open file limit; `None` inherits it.
    pub(crate) files: Option<u64>,
    /// The shard size at which a volume is sealed; `None` for the default.
    pub(crate) volume_target: Option<String>,
    /// The capacity of each drive; `None` for a share of the file system.
    pub(crate) drive_capacity: Option<String>,
    /// The `[limits]` of each `enfilade node`, as lines of TOML.
    pub(crate) node_limits: &'static str,
}

/// A running cluster in either form: `enfilade up`, or `enfilade node` processes.
pub(crate) trait Deployment {
    /// The address of a gateway.
    fn s3(&self) -> anyhow::Result<SocketAddr>;

    /// A client for admin commands.
    fn ask(&self) -> anyhow::Result<Ask>;

    /// Stops every process with SIGTERM. Fails unless each exits cleanly within `patience`.
    async fn stop(self, patience: Duration) -> anyhow::Result<()>;
}

impl Deployment for Cluster {
    fn s3(&self) -> anyhow::Result<SocketAddr> {
        Cluster::s3(self)
    }

    fn ask(&self) -> anyhow::Result<Ask> {
        Cluster::ask(self)
    }

    async fn stop(self, patience: Duration) -> anyhow::Result<()> {
        Cluster::stop(self, patience).await
    }
}

/// A cluster that this process started. Dropping it kills the parent; children end with it.
#[derive(Debug)]
pub(crate) struct Cluster {
    binary: PathBuf,
    /// The folder of the log.
    folder: PathBuf,
    /// The data folder.
    data: PathBuf,
    shape: Shape,
    /// The `--limit` flags.
    limits: Vec<String>,
    login: Login,
    parent: Option<Child>,
    run: RunFile,
}

impl Cluster {
    /// A cluster that does not run yet, with its log in `folder` and the rest in `data`.
    pub(crate) fn new(
        binary: &Path,
        folder: &Path,
        data: &Path,
        shape: Shape,
        login: Login,
    ) -> Cluster {
        Cluster {
            binary: binary.to_owned(),
            folder: folder.to_owned(),
            data: data.to_owned(),
            shape,
            limits: Vec::new(),
            login,
            parent: None,
            run: RunFile::default(),
        }
    }

    /// Declares the memory of the machine, from the next start on.
    pub(crate) fn declare_memory(&mut self, bytes: u64) {
        self.limit(&format!("memory={}MiB", bytes >> 20));
    }

    /// Adds a `NAME=VALUE` of `--limit`, from the next start on.
    pub(crate) fn limit(&mut self, setting: &str) {
        self.limits.push(format!("--limit={setting}"));
    }

    /// Starts the cluster, creating it if necessary, and waits until it is healthy.
    pub(crate) async fn up(&mut self, patience: Duration) -> anyhow::Result<()> {
        self.launch()?;
        self.ready(patience, |status| status.healthy).await
    }

    /// Kills the cluster, replaces its metadata by a backup, and starts it with that many
    /// enclosures. Returns when it answers; the restore is not finished then.
    pub(crate) async fn restore(
        &mut self,
        backup: &Path,
        enclosures: u32,
        patience: Duration,
    ) -> anyhow::Result<()> {
        let id = self.status().await?.cluster;
        self.kill_all().await?;
        self.await_unlocked(patience).await?;
        let mut command = Command::new(&self.binary);
        command.args(["meta", "restore", "--replace", &id]);
        let output = command.arg(backup).arg("--data").arg(&self.data).output();
        let output = output.await.context("`enfilade meta restore`")?;
        let complaint = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.success(),
            "`enfilade meta restore`: {complaint}"
        );
        self.shape.enclosures = enclosures;
        self.launch()?;
        self.ready(patience, |status| status.cluster == id).await
    }

    /// Waits until no enclosure's folder is locked. A killed process counts as gone once its main
    /// thread has ended, but keeps its lock until all threads have.
    async fn await_unlocked(&self, patience: Duration) -> anyhow::Result<()> {
        let began = Instant::now();
        for folder in std::fs::read_dir(self.data.join("enclosures"))? {
            let path = folder?.path().join("lock");
            let Ok(lock) = File::open(&path) else {
                continue;
            };
            while lock.try_lock().is_err() {
                let path = path.display();
                ensure!(began.elapsed() < patience, "{path} stays locked");
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        }
        Ok(())
    }

    /// Starts the cluster, and does not wait.
    pub(crate) fn launch(&mut self) -> anyhow::Result<()> {
        ensure!(self.parent.is_none(), "the cluster runs");
        let log = self.log()?;
        let mut command = match self.shape.files {
            None => Command::new(&self.binary),
            Some(files) => {
                let mut shell = Command::new("sh");
                let limited = format!("ulimit -n {files} && exec \"$@\"");
                shell.args(["-c", &limited, "sh"]).arg(&self.binary);
                shell
            }
        };
        let target = self.shape.volume_target.as_deref();
        let target = target.map(|target| ["--volume-target", target]);
        let capacity = self.shape.drive_capacity.as_deref();
        let capacity = capacity.map(|capacity| ["--drive-capacity", capacity]);
        command
            .arg("up")
            .args(&self.limits)
            .args(capacity.into_iter().flatten())
            .arg("--data")
            .arg(&self.data)
            .args(["--enclosures", &self.shape.enclosures.to_string()])
            .args(["--drives", &self.shape.drives.to_string()])
            .args(["--profile", &self.shape.profile])
            .args(["--s3", "127.0.0.1:0", "--admin", "127.0.0.1:0"])
            .args(self.shape.processes.then_some("--processes"))
            .args(target.iter().flatten())
            .env("ENFILADE_ROOT_USER", &self.login.user)
            .env("ENFILADE_ROOT_PASSWORD", &self.login.password)
            // Lets a user other than root read its file descriptors.
            .env("ENFILADE_DUMPABLE", "1")
            .stdin(Stdio::null())
            .stdout(log.try_clone().context("the log of the cluster")?)
            .stderr(log)
            .kill_on_drop(true);
        let parent = command
            .spawn()
            .with_context(|| format!("starting {command:?}"))?;
        self.parent = Some(parent);
        self.run = RunFile::default();
        Ok(())
    }

    /// Waits until the cluster that was launched has started and has the wanted status. The status
    /// describes the enclosures, and can be healthy while the parent still refuses commands.
    async fn ready(
        &mut self,
        patience: Duration,
        wanted: impl Fn(&Status) -> bool,
    ) -> anyhow::Result<()> {
        let parent = self.parent.as_ref().and_then(Child::id);
        let pid = parent.context("the cluster ended at once")?;
        let began = Instant::now();
        loop {
            if let Some(parent) = &mut self.parent
                && let Some(status) = parent.try_wait().context("waiting for the cluster")?
            {
                self.parent = None;
                bail!("`enfilade up` ended with {status}:\n{}", self.log_tail());
            }
            // The file of an earlier run names another process.
            let run = RunFile::read(&self.data).unwrap_or_default();
            if let Some(admin) = run.admin.filter(|_| run.pid == pid) {
                self.run = run;
                let probe = tokio::time::timeout(patience, raw::get(admin, "/health/started"));
                if matches!(probe.await, Ok(Ok((200, _))))
                    && self.status().await.is_ok_and(|status| wanted(&status))
                {
                    return Ok(());
                }
            }
            if began.elapsed() > patience {
                let tail = self.log_tail();
                bail!("the cluster is not ready after {patience:?}:\n{tail}");
            }
            tokio::time::sleep(LOOK).await;
        }
    }

    /// The process of the cluster, or the parent of its processes.
    pub(crate) fn pid(&self) -> anyhow::Result<u32> {
        let parent = self.parent.as_ref().and_then(Child::id);
        parent.context("the cluster does not run")
    }

    /// The output of `enfilade memory` for this cluster and number of clients.
    pub(crate) async fn explain_memory(&self, clients: u32) -> anyhow::Result<String> {
        let drives = self.shape.enclosures * self.shape.drives;
        let output = Command::new(&self.binary)
            .arg("memory")
            .args(&self.limits)
            .args(["--drives", &drives.to_string()])
            .args(["--clients", &clients.to_string()])
            .output();
        let output = output.await.context("`enfilade memory`")?;
        let complaint = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "`enfilade memory`: {complaint}");
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// The S3 address.
    pub(crate) fn s3(&self) -> anyhow::Result<SocketAddr> {
        self.run.s3.context("run.json names no address of S3")
    }

    /// The enclosures as `run.json` has them now.
    pub(crate) fn enclosures(&mut self) -> anyhow::Result<&[Enclosure]> {
        self.run = RunFile::read(&self.data)?;
        Ok(&self.run.enclosures)
    }

    /// Kills the process of an enclosure, and returns when the parent can start it again.
    pub(crate) async fn kill(&mut self, id: u32) -> anyhow::Result<()> {
        let enclosures = self.enclosures()?;
        let enclosure = enclosures.iter().find(|enclosure| enclosure.id == id);
        let enclosure = enclosure.with_context(|| format!("there is no enclosure {id}"))?;
        let process = enclosure
            .process()
            .with_context(|| format!("enclosure {id} does not run"))?;
        process::kill(&[process]).await?;
        let began = Instant::now();
        let is_killed = |enclosure: &Enclosure| enclosure.process() == Some(process);
        while self.enclosures()?.iter().any(is_killed) {
            ensure!(
                began.elapsed() < process::GONE,
                "the parent has not recorded the exit of enclosure {id}"
            );
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Ok(())
    }

    /// Kills the parent and every enclosure at once, and returns when all are gone.
    pub(crate) async fn kill_all(&mut self) -> anyhow::Result<()> {
        let mut parent = self.parent.take().context("the cluster does not run")?;
        let pid = parent.id().context("the parent has ended")?;
        let mut processes: Vec<Process> = vec![Process::of(pid)?];
        let enclosures = self.enclosures()?.iter();
        processes.extend(enclosures.filter_map(Enclosure::process));
        let killed = process::kill(&processes).await;
        parent.wait().await.context("waiting for the parent")?;
        killed
    }

    /// Kills a single-process cluster whose file system may hang. Calls `killed` after sending the
    /// signal and waits for the exit. Returns the exit status if the process had already ended.
    pub(crate) async fn kill_only(
        &mut self,
        killed: impl FnOnce(),
    ) -> anyhow::Result<Option<std::process::ExitStatus>> {
        let mut parent = self.parent.take().context("the cluster does not run")?;
        let ended = parent.try_wait().context("waiting for the cluster")?;
        if ended.is_none() {
            parent.start_kill().context("killing the cluster")?;
        }
        killed();
        parent.wait().await.context("waiting for the cluster")?;
        Ok(ended)
    }

    /// A client for admin commands.
    pub(crate) fn ask(&self) -> anyhow::Result<Ask> {
        let admin = self.run.admin.context("run.json names no admin address")?;
        Ok(Ask::new(&self.binary, &self.data, admin, Some(&self.login)))
    }

    /// The data folder.
    pub(crate) fn data(&self) -> &Path {
        &self.data
    }

    /// `enfilade enclosure start`: the process comes back with the same ports and folder.
    pub(crate) async fn start_enclosure(&mut self, id: u32) -> anyhow::Result<()> {
        let ask = self.ask()?;
        ask.text(&["enclosure", "start", &id.to_string()]).await?;
        Ok(())
    }

    /// The cluster's status.
    pub(crate) async fn status(&self) -> anyhow::Result<Status> {
        self.ask()?.status().await
    }

    /// Stops the cluster with SIGTERM. Fails unless it exits cleanly within `patience`.
    pub(crate) async fn stop(mut self, patience: Duration) -> anyhow::Result<()> {
        let Some(mut parent) = self.parent.take() else {
            return Ok(());
        };
        let pid = parent.id().context("the parent has ended by itself")?;
        process::terminate(&Process::of(pid)?).await?;
        match tokio::time::timeout(patience, parent.wait()).await {
            Ok(status) => {
                let status = status.context("waiting for the parent")?;
                ensure!(
                    status.success(),
                    "stopped with {status}:\n{}",
                    self.log_tail()
                );
                Ok(())
            }
            // Dropping the handle kills the process.
            Err(_) => bail!(
                "still running {patience:?} after SIGTERM:\n{}",
                self.log_tail()
            ),
        }
    }

    fn log(&self) -> anyhow::Result<File> {
        let path = self.folder.join("up.log");
        let file = OpenOptions::new().create(true).append(true).open(&path);
        file.with_context(|| format!("opening {}", path.display()))
    }

    pub(crate) fn log_tail(&self) -> String {
        let text = std::fs::read(self.folder.join("up.log")).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(15)..].join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_kill_waits_for_a_slow_parent() {
        let (folder, patience) = (tempfile::tempdir().unwrap(), Duration::from_secs(240));
        let login = Login {
            user: "chaos".to_owned(),
            password: "chaos-chaos-chaos".to_owned(),
        };
        let shape = Shape {
            enclosures: 3,
            drives: 1,
            profile: "2+1".to_owned(),
            processes: true,
            files: None,
            drive_capacity: None,
            node_limits: "",
            volume_target: None,
        };
        let (program, data) = (find(None).unwrap(), folder.path().join("data"));
        let mut cluster = Cluster::new(&program, folder.path(), &data, shape, login);
        cluster.launch().unwrap();
        // The first status precedes the end of the start, which `ready` must await by itself.
        cluster.ready(patience, |_| true).await.unwrap();
        let parent = [Process::of(cluster.parent.as_ref().unwrap().id().unwrap()).unwrap()];
        process::signal("-STOP", &parent).await.unwrap();
        let kill = async {
            cluster.kill(2).await.unwrap();
            cluster.enclosures().unwrap()[1].process()
        };
        let resume = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            process::signal("-CONT", &parent).await.unwrap();
        };
        assert_eq!(tokio::join!(kill, resume).0, None);
        cluster.start_enclosure(2).await.unwrap();
        cluster.stop(patience).await.unwrap();
    }
}

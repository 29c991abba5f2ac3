//! Starts, monitors and stops enclosure processes. They are never restarted automatically.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use enfilade_admin::client::AdminClient;
use enfilade_host::layout::Layout;
use enfilade_host::os;
use enfilade_host::run_file::{ProcessState, RunEnclosure, RunFile};
use enfilade_host::settings::OVERRIDE_PREFIX;
use enfilade_host::transport::Transport;
use parking_lot::Mutex;
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

/// The time a process has to pass its health check after starting.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The grace period between a stop request and SIGKILL.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// The interval between health checks of a starting process.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How to stop a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stop {
    /// Send SIGTERM: the rest of the cluster keeps running.
    Ask,
    /// Close its standard input: the whole cluster is stopping.
    WithAll,
    /// SIGKILL.
    Kill,
}

/// The enclosure processes, and the `run.json` that lists them.
pub(crate) struct Children {
    layout: Layout,
    program: PathBuf,
    transport: Transport,
    state: Mutex<State>,
}

struct State {
    run: RunFile,
    handles: BTreeMap<u32, Handle>,
}

/// A child process that has not been reaped yet.
struct Handle {
    pid: u32,
    /// Closing this pipe stops the child, even if the parent is killed.
    _stdin: Option<ChildStdin>,
    kill: mpsc::Sender<()>,
    ended: watch::Receiver<bool>,
}

impl Children {
    /// Tracks the enclosures in `run`, without starting any.
    ///
    /// # Errors
    /// When the path of this executable is unknown.
    pub(crate) fn new(layout: Layout, transport: Transport, run: RunFile) -> Result<Self> {
        let program = std::env::current_exe().context("cannot locate the enfilade executable")?;
        let state = Mutex::new(State {
            run,
            handles: BTreeMap::new(),
        });
        Ok(Self {
            layout,
            program,
            transport,
            state,
        })
    }

    /// The current content of `run.json`.
    pub(crate) fn run(&self) -> RunFile {
        self.state.lock().run.clone()
    }

    /// Adds an enclosure to `run.json`.
    ///
    /// # Errors
    /// When `run.json` cannot be written.
    pub(crate) fn register(&self, enclosure: RunEnclosure) -> Result<()> {
        let mut state = self.state.lock();
        state.run.enclosures.push(enclosure);
        state.run.write(&self.layout)
    }

    /// Removes an enclosure whose process has exited from `run.json`.
    ///
    /// # Errors
    /// When `run.json` cannot be written.
    pub(crate) fn forget(&self, id: u32) -> Result<()> {
        let mut state = self.state.lock();
        state.run.enclosures.retain(|enclosure| enclosure.id != id);
        state.run.write(&self.layout)
    }

    /// Whether an enclosure's process is running; `None` if the enclosure is unknown.
    pub(crate) fn is_alive(&self, id: u32) -> Option<bool> {
        let state = self.state.lock();
        let known = state
            .run
            .enclosures
            .iter()
            .any(|enclosure| enclosure.id == id);
        known.then(|| state.handles.contains_key(&id))
    }

    /// Starts an enclosure's process without waiting for readiness, and returns its pid.
    ///
    /// # Errors
    /// When the process is already running or cannot be started.
    pub(crate) fn spawn(self: &Arc<Self>, id: u32) -> Result<u32> {
        let config = self
            .layout
            .node_config(enfilade_placement::EnclosureId::new(id));
        let mut command = Command::new(&self.program);
        command
            .arg("node")
            .arg("--config")
            .arg(&config)
            .arg("--supervised");
        // A separate process group: Ctrl-C reaches only the parent, which shuts down in order.
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .process_group(0);
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with(OVERRIDE_PREFIX) {
                command.env_remove(name);
            }
        }
        let mut state = self.state.lock();
        if state.handles.contains_key(&id) {
            bail!("enclosure {id} is already running");
        }
        let mut child = command
            .spawn()
            .with_context(|| format!("cannot start the process of enclosure {id}"))?;
        let pid = child.id().context("the new enclosure process has no pid")?;
        let (kill, killed) = mpsc::channel(1);
        let (end, ended) = watch::channel(false);
        let handle = Handle {
            pid,
            _stdin: child.stdin.take(),
            kill,
            ended,
        };
        state.handles.insert(id, handle);
        let noted = state.record(id, Some(pid), ProcessState::Starting, &self.layout);
        drop(state);
        tokio::spawn(Arc::clone(self).watch(id, child, killed, end));
        noted?;
        Ok(pid)
    }

    /// Waits for a process to exit, and records the exit in `run.json`.
    async fn watch(
        self: Arc<Self>,
        id: u32,
        mut child: Child,
        mut killed: mpsc::Receiver<()>,
        end: watch::Sender<bool>,
    ) {
        let ending = loop {
            tokio::select! {
                ending = child.wait() => break ending,
                Some(()) = killed.recv() => {
                    if let Err(error) = child.start_kill() {
                        tracing::warn!(id, %error, "failed to kill an enclosure process");
                    }
                }
            }
        };
        let mut state = self.state.lock();
        state.handles.remove(&id);
        let stopped = state.state_of(id) == Some(ProcessState::Stopped);
        let becomes = if stopped {
            ProcessState::Stopped
        } else {
            ProcessState::Exited
        };
        if let Err(error) = state.record(id, None, becomes, &self.layout) {
            tracing::error!(
                id,
                error = format!("{error:#}"),
                "failed to record a process exit in run.json"
            );
        }
        drop(state);
        match ending {
            _ if stopped => tracing::info!(id, "enclosure stopped"),
            Ok(status) => tracing::error!(id, %status, "enclosure process exited unexpectedly"),
            Err(error) => tracing::error!(id, %error, "failed to wait for an enclosure process"),
        }
        end.send_replace(true);
    }

    /// Waits until a process has started, and records it as running.
    ///
    /// # Errors
    /// When the process exits first, or the wait times out.
    pub(crate) async fn wait_ready(&self, id: u32) -> Result<()> {
        self.wait_for(id, "started").await?;
        let mut state = self.state.lock();
        let pid = state.handles.get(&id).map(|handle| handle.pid);
        if pid.is_some() {
            state.record(id, pid, ProcessState::Running, &self.layout)?;
        }
        Ok(())
    }

    /// Waits until `/health/PART` of a process succeeds.
    ///
    /// # Errors
    /// When the process exits first, or the wait times out.
    pub(crate) async fn wait_for(&self, id: u32, part: &str) -> Result<()> {
        let client = self.client(id)?;
        let ended = self
            .state
            .lock()
            .handles
            .get(&id)
            .map(|handle| handle.ended.clone());
        let Some(mut ended) = ended else {
            bail!("the process of enclosure {id} exited")
        };
        let answers = async {
            while !client.is(part).await {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            answered = timeout(START_TIMEOUT, answers) => {
                answered.with_context(|| format!("enclosure {id}: /health/{part} timed out"))
            }
            _ = ended.wait_for(|ended| *ended) => {
                bail!("the process of enclosure {id} exited; see its log")
            }
        }
    }

    /// A client of the admin API of an enclosure's process.
    ///
    /// # Errors
    /// When there is no such enclosure.
    pub(crate) fn client(&self, id: u32) -> Result<AdminClient> {
        let state = self.state.lock();
        let enclosure = state
            .run
            .enclosures
            .iter()
            .find(|enclosure| enclosure.id == id);
        let address = &enclosure
            .with_context(|| format!("enclosure {id} does not exist"))?
            .admin;
        Ok(AdminClient::peer(address, &self.transport, false)?
            .signed_with(&self.transport.root_credentials()))
    }

    /// Stops a process and waits for its exit. Does nothing if it is not running.
    pub(crate) async fn stop(&self, id: u32, how: Stop) {
        let (kill, mut ended) = {
            let mut state = self.state.lock();
            let Some(handle) = state.handles.get_mut(&id) else {
                return;
            };
            // No start time check is needed: the pid cannot be reused before the child is reaped.
            let asked = (how == Stop::Ask).then(|| os::terminate(handle.pid));
            if let Some(Err(error)) = &asked {
                tracing::warn!(id, %error, "failed to send SIGTERM to an enclosure process");
            }
            if !matches!(asked, Some(Ok(_))) {
                handle._stdin = None;
            }
            let (kill, ended) = (handle.kill.clone(), handle.ended.clone());
            let pid = Some(handle.pid);
            if let Err(error) = state.record(id, pid, ProcessState::Stopped, &self.layout) {
                tracing::error!(
                    id,
                    error = format!("{error:#}"),
                    "failed to record a stop in run.json"
                );
            }
            (kill, ended)
        };
        if how != Stop::Kill
            && timeout(STOP_TIMEOUT, ended.wait_for(|ended| *ended))
                .await
                .is_ok()
        {
            return;
        }
        if how != Stop::Kill {
            tracing::warn!(id, "enclosure did not stop in time; killing it");
        }
        let _ = kill.send(()).await;
        let _ = ended.wait_for(|ended| *ended).await;
    }

    /// Stops all processes concurrently.
    pub(crate) async fn stop_all(&self) {
        let ids: Vec<u32> = self.state.lock().handles.keys().copied().collect();
        futures::future::join_all(ids.into_iter().map(|id| self.stop(id, Stop::WithAll))).await;
    }
}

impl State {
    fn state_of(&self, id: u32) -> Option<ProcessState> {
        self.run
            .enclosures
            .iter()
            .find(|enclosure| enclosure.id == id)
            .map(|e| e.state)
    }

    fn record(
        &mut self,
        id: u32,
        pid: Option<u32>,
        becomes: ProcessState,
        layout: &Layout,
    ) -> Result<()> {
        if let Some(enclosure) = self.run.enclosure_mut(id) {
            enclosure.pid = pid;
            enclosure.started = pid.and_then(os::process_start);
            enclosure.state = becomes;
        }
        self.run.write(layout)
    }
}

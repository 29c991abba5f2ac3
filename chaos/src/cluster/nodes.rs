//! A cluster in the production form: one `enfilade node` process for each enclosure, configured
//! and initialized as the manual describes.

use std::fmt::Write as _;
use std::fs::OpenOptions;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use tokio::net::TcpSocket;
use tokio::process::{Child, Command};
use tokio::sync::watch;

use super::process::{self, Process};
use super::relay::{Block, Relay};
use super::{Ask, Deployment, LOOK, Login, Shape};
use crate::client::raw;

/// The number of nodes that hold the first metadata replicas, if the cluster has that many.
const FOUNDERS: u32 = 5;

/// How peers reach a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Network {
    /// Through relays, which can block its ports.
    Relayed,
    /// Without the CPU time and the delay that a relay adds to each message.
    Direct,
}

/// The addresses of a node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Addresses {
    pub(crate) s3: SocketAddr,
    pub(crate) admin: SocketAddr,
    /// The advertised metadata address, which a relay may serve.
    pub(crate) meta: SocketAddr,
    /// The advertised data address, which a relay may serve.
    pub(crate) data: SocketAddr,
    meta_listen: SocketAddr,
    data_listen: SocketAddr,
}

#[derive(Debug)]
struct Node {
    addresses: Addresses,
    binary: PathBuf,
    /// The relays live as long as the process, so that a dead node refuses connections.
    running: Option<(Child, Vec<Relay>)>,
}

/// The nodes of a cluster, with enclosure ids from 1. Dropping it kills all of them.
#[derive(Debug)]
pub(crate) struct Nodes {
    folder: PathBuf,
    login: Login,
    nodes: Vec<Node>,
    rules: watch::Sender<Vec<Block>>,
}

impl Nodes {
    /// Creates a cluster in `folder`, and waits until it is healthy.
    pub(crate) async fn create(
        binary: &Path,
        folder: &Path,
        (shape, network): (&Shape, Network),
        login: Login,
        patience: Duration,
    ) -> anyhow::Result<Nodes> {
        ensure!(shape.enclosures > 0, "a cluster needs an enclosure");
        let mut nodes = Vec::new();
        for id in 1..=shape.enclosures {
            let host = u8::try_from(id).context("too many enclosures")?;
            let [s3, admin, meta, data, meta_listen, data_listen] = free_addresses(host)?;
            let (meta, data) = match network {
                Network::Relayed => (meta, data),
                Network::Direct => (meta_listen, data_listen),
            };
            nodes.push(Node {
                addresses: Addresses {
                    s3,
                    admin,
                    meta,
                    data,
                    meta_listen,
                    data_listen,
                },
                binary: binary.to_owned(),
                running: None,
            });
        }
        let mut cluster = Nodes {
            folder: folder.to_owned(),
            login,
            nodes,
            rules: watch::Sender::new(Vec::new()),
        };
        cluster.initialize(shape, patience).await?;
        let healthy = cluster.ask_node(1).await_health(true, patience).await;
        healthy.map_err(|last| anyhow::anyhow!("the new cluster is not healthy: {last}"))?;
        Ok(cluster)
    }

    async fn initialize(&mut self, shape: &Shape, patience: Duration) -> anyhow::Result<()> {
        let founders = 1..=(shape.enclosures.min(FOUNDERS) - 1) | 1;
        let init = ["cluster", "init", "--config", "cluster.toml"];
        let mut config = format!("profile = \"{}\"\ntoken_file = \"token\"\n", shape.profile);
        std::fs::write(self.folder.join("cluster.toml"), &config)?;
        self.run(1, &init).await?;
        let mut seeds = String::new();
        for id in founders {
            let Addresses { meta, admin, .. } = self.addresses(id);
            write!(seeds, "{{ enclosure = {id}, address = \"{meta}\" }}, ")?;
            writeln!(config, "[[replicas]]\nenclosure = {id}")?;
            writeln!(config, "address = \"{meta}\"\nadmin = \"http://{admin}\"")?;
        }
        for id in self.ids() {
            self.configure(id, &seeds, shape).await?;
            self.start(id).await?;
        }
        for id in self.ids() {
            self.await_probe(id, "/health/live", patience).await?;
        }
        std::fs::write(self.folder.join("cluster.toml"), &config)?;
        self.run(1, &init).await?;
        for id in self.ids() {
            self.await_ready(id, patience).await?;
        }
        Ok(())
    }

    /// Writes the configuration of a node and formats its drives.
    async fn configure(&self, id: u32, seeds: &str, shape: &Shape) -> anyhow::Result<()> {
        let Addresses {
            s3,
            admin,
            meta,
            data,
            meta_listen,
            data_listen,
        } = self.addresses(id);
        let config = format!(
            r#"folder = "state"
roles = ["meta", "node", "gateway"]
chain = 1
enclosure = {id}
metadata = [{seeds}]
token_file = "../token"
[admin]
listen = "{admin}"
[meta]
listen = "{meta_listen}"
advertise = "{meta}"
folder = "meta"
[node]
listen = "{data_listen}"
advertise = "{data}"
shelf = "shelf"
[gateway]
listen = "{s3}"
"#
        );
        let file = format!("node-{id}/node.toml");
        std::fs::create_dir_all(self.node_folder(id))?;
        let config = match shape.node_limits {
            "" => config,
            limits => format!("{config}[limits]\n{limits}"),
        };
        std::fs::write(self.folder.join(&file), config)?;
        for slot in 0..shape.drives {
            let drive = format!("node-{id}/shelf/{slot}");
            std::fs::create_dir_all(self.folder.join(&drive))?;
            self.run(id, &["drive", "add", "--config", &file, &drive])
                .await?;
        }
        Ok(())
    }

    pub(crate) fn ids(&self) -> Vec<u32> {
        (1..).take(self.nodes.len()).collect()
    }

    /// The ids of all nodes but one.
    pub(crate) fn others(&self, id: u32) -> Vec<u32> {
        self.ids()
            .into_iter()
            .filter(|other| *other != id)
            .collect()
    }

    pub(crate) fn addresses(&self, id: u32) -> Addresses {
        self.node(id).addresses
    }

    pub(crate) fn pid(&self, id: u32) -> anyhow::Result<u32> {
        let pid = self
            .node(id)
            .running
            .as_ref()
            .and_then(|(child, _)| child.id());
        pid.with_context(|| format!("node {id} does not run"))
    }

    /// Sends admin commands to one node.
    pub(crate) fn ask_node(&self, id: u32) -> Ask {
        let Node {
            binary, addresses, ..
        } = self.node(id);
        Ask::new(binary, &self.folder, addresses.admin, Some(&self.login))
    }

    /// Replaces the firewall rules of the whole cluster. They also apply to open connections.
    pub(crate) fn set_rules(&self, rules: Vec<Block>) {
        self.rules.send_replace(rules);
    }

    /// Sets the program that a node runs from its next start on.
    pub(crate) fn install(&mut self, id: u32, binary: &Path) {
        self.node_mut(id).binary = binary.to_owned();
    }

    /// Deletes the metadata folder of a stopped node, as the loss of its device would.
    pub(crate) fn wipe_metadata(&self, id: u32) -> anyhow::Result<()> {
        let meta = self.node_folder(id).join("meta");
        std::fs::remove_dir_all(&meta).with_context(|| format!("removing {}", meta.display()))
    }

    /// Kills all nodes and deletes their state, metadata and drives. Their logs remain.
    pub(crate) async fn destroy(&mut self) -> anyhow::Result<()> {
        for id in self.ids() {
            self.kill(id).await?;
            for name in ["state", "meta", "shelf"] {
                let folder = self.node_folder(id).join(name);
                let removed = std::fs::remove_dir_all(&folder);
                removed.with_context(|| format!("removing {}", folder.display()))?;
            }
        }
        Ok(())
    }

    /// Starts a node without waiting for it.
    pub(crate) async fn start(&mut self, id: u32) -> anyhow::Result<()> {
        let at = self.addresses(id);
        let mut relays = Vec::new();
        for (advertised, listen) in [(at.meta, at.meta_listen), (at.data, at.data_listen)] {
            if advertised != listen {
                relays.push(Relay::start(advertised, listen, self.rules.subscribe()).await?);
            }
        }
        let path = self.node_folder(id).join("node.log");
        let log = OpenOptions::new().create(true).append(true).open(&path);
        let log = log.with_context(|| format!("opening {}", path.display()))?;
        let mut command = self.command(id)?;
        command.args(["node", "--config", &format!("node-{id}/node.toml")]);
        let child = command.stdout(log.try_clone()?).stderr(log).spawn();
        let child = child.with_context(|| format!("starting node {id}"))?;
        self.node_mut(id).running = Some((child, relays));
        Ok(())
    }

    /// Waits until a node reports that it is ready.
    pub(crate) async fn await_ready(&mut self, id: u32, patience: Duration) -> anyhow::Result<()> {
        self.await_probe(id, "/health/ready", patience).await
    }

    async fn await_probe(&mut self, id: u32, path: &str, patience: Duration) -> anyhow::Result<()> {
        let (admin, began) = (self.addresses(id).admin, Instant::now());
        let log = self.node_folder(id).join("node.log");
        loop {
            let probe = tokio::time::timeout(patience, raw::get(admin, path)).await;
            if matches!(probe, Ok(Ok((200, _)))) {
                return Ok(());
            }
            let (child, _) = self.node_mut(id).running.as_mut().context("no process")?;
            if let Some(status) = child.try_wait()? {
                bail!("node {id} ended with {status}; see {}", log.display());
            }
            ensure!(
                began.elapsed() < patience,
                "node {id} fails {path} after {patience:?}; see {}",
                log.display()
            );
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Kills a node with SIGKILL, and returns when it is gone.
    pub(crate) async fn kill(&mut self, id: u32) -> anyhow::Result<()> {
        let running = self.node_mut(id).running.take();
        let (mut child, relays) = running.with_context(|| format!("node {id} does not run"))?;
        drop(relays);
        child
            .kill()
            .await
            .with_context(|| format!("killing node {id}"))
    }

    /// Sends SIGTERM to a node. Returns its exit status, or `None` if it was still running after
    /// `limit` and had to be killed.
    pub(crate) async fn terminate(
        &mut self,
        id: u32,
        limit: Duration,
    ) -> anyhow::Result<Option<ExitStatus>> {
        process::terminate(&Process::of(self.pid(id)?)?).await?;
        self.await_exit(id, limit).await
    }

    async fn await_exit(&mut self, id: u32, limit: Duration) -> anyhow::Result<Option<ExitStatus>> {
        let running = self.node_mut(id).running.take();
        let (mut child, _relays) = running.with_context(|| format!("node {id} does not run"))?;
        match tokio::time::timeout(limit, child.wait()).await {
            Ok(status) => Ok(Some(status?)),
            Err(_) => Ok(child.kill().await.map(|()| None)?),
        }
    }

    /// Runs a command of a node's program to its end.
    async fn run(&self, id: u32, arguments: &[&str]) -> anyhow::Result<()> {
        let output = self.command(id)?.args(arguments).output().await?;
        let error = String::from_utf8_lossy(&output.stderr);
        let command = arguments.join(" ");
        ensure!(
            output.status.success(),
            "`enfilade {command}`: {}",
            error.trim()
        );
        Ok(())
    }

    fn command(&self, id: u32) -> anyhow::Result<Command> {
        let mut command = Command::new(std::path::absolute(&self.node(id).binary)?);
        command
            .current_dir(&self.folder)
            .env("ENFILADE_ROOT_USER", &self.login.user)
            .env("ENFILADE_ROOT_PASSWORD", &self.login.password)
            // Lets a user other than root read its file descriptors.
            .env("ENFILADE_DUMPABLE", "1")
            .stdin(Stdio::null())
            .kill_on_drop(true);
        Ok(command)
    }

    fn node_folder(&self, id: u32) -> PathBuf {
        self.folder.join(format!("node-{id}"))
    }

    fn node(&self, id: u32) -> &Node {
        &self.nodes[id as usize - 1]
    }

    fn node_mut(&mut self, id: u32) -> &mut Node {
        &mut self.nodes[id as usize - 1]
    }
}

impl Deployment for Nodes {
    fn s3(&self) -> anyhow::Result<SocketAddr> {
        Ok(self.addresses(1).s3)
    }

    fn ask(&self) -> anyhow::Result<Ask> {
        Ok(self.ask_node(1))
    }

    async fn stop(mut self, patience: Duration) -> anyhow::Result<()> {
        for id in self.ids() {
            process::terminate(&Process::of(self.pid(id)?)?).await?;
        }
        for id in self.ids() {
            let status = self.await_exit(id, patience).await?;
            let status = status.with_context(|| format!("node {id} ignored SIGTERM"))?;
            ensure!(status.success(), "node {id} stopped with {status}");
        }
        Ok(())
    }
}

/// Unused ports on a loopback address that belongs to this process and `host`. Outgoing
/// connections use 127.0.0.1, so none of them takes such a port while its node is down.
pub(super) fn free_addresses<const N: usize>(host: u8) -> anyhow::Result<[SocketAddr; N]> {
    let [.., high, low] = std::process::id().to_be_bytes();
    let ip = Ipv4Addr::new(127, high.clamp(1, 254), low, host);
    let mut addresses = [SocketAddr::from((ip, 0)); N];
    let mut held = Vec::new();
    for address in &mut addresses {
        // A child process of another thread holds a copy of the socket until it calls exec. With
        // `SO_REUSEADDR`, the copy blocks the port only if it listens.
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket
            .bind(*address)
            .with_context(|| format!("binding {ip}"))?;
        *address = socket.local_addr()?;
        held.push(socket);
    }
    Ok(addresses)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::process::Command;

    use super::free_addresses;

    #[test]
    fn free_addresses_can_be_bound_while_another_thread_starts_processes() {
        let spawner = std::thread::spawn(|| {
            for _ in 0..100 {
                Command::new("true").status().unwrap();
            }
        });
        while !spawner.is_finished() {
            let [address] = free_addresses(202).unwrap();
            TcpListener::bind(address).unwrap();
        }
        spawner.join().unwrap();
    }
}

//! A process of a cluster, with its configuration and its drives.

use std::cell::{Cell, RefCell};
use std::path::PathBuf;

use anyhow::{Result, bail};
use enfilade_host::credentials::{RootCredentials, Token};
use enfilade_host::settings::NodeConfig;
use enfilade_storage_node::agent::DriveSpec;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::drive::SimDrive;
use super::network::Stall;
use super::{ADMIN_PORT, Host, META_PORT, S3_PORT, SHARD_PORT, files, trace};
use crate::client::{PASSWORD, USER};

/// The hardware and the roles of a process.
pub(crate) struct Hardware {
    /// The number of drives; without any, the process is only a gateway.
    pub(crate) drives: u16,
    /// The bytes of each drive.
    pub(crate) capacity: u64,
    pub(crate) has_gateway: bool,
    /// Whether it looks for orphans every few seconds, and not every hour.
    pub(crate) is_tidy: bool,
}

pub(crate) struct Process {
    pub(crate) host: Host,
    pub(crate) config: NodeConfig,
    pub(crate) drives: Vec<SimDrive>,
    /// Its SIGTERM while it runs.
    pub(super) stop: RefCell<Option<CancellationToken>>,
    /// Whether it starts again after it has exited, as under systemd.
    pub(super) is_enabled: Cell<bool>,
    /// Keeps the other hosts from noticing that it has no power.
    pub(super) silence: RefCell<Vec<Stall>>,
}

impl Process {
    /// Writes the files of a new process. Its enclosure has the number of its host.
    pub(super) fn new(
        host: Host,
        token: &Token,
        founders: &[Host],
        hardware: &Hardware,
    ) -> Result<Self> {
        let folder = PathBuf::from(format!("host-{}", host.0));
        std::fs::create_dir_all(&folder)?;
        let credentials = folder.join("credentials");
        RootCredentials::new(USER.to_owned(), PASSWORD.to_owned())?.write(&credentials)?;
        let founder = |it: &Host| json!({"enclosure": it.0, "address": it.port(META_PORT)});
        let mut config = json!({
            "folder": folder,
            "metadata": founders.iter().map(founder).collect::<Vec<_>>(),
            "token": token.text(),
            "credentials_file": credentials,
            "plaintext_from": ["0.0.0.0/0"],
            "admin": {"listen": host.port(ADMIN_PORT)},
            "limits": {"memory": "1 GiB"},
        });
        let drive = |slot| {
            let number = u16::from(host.0) << 8 | slot;
            let folder = folder.join(format!("{slot}"));
            SimDrive::new(token.cluster, number, hardware.capacity, folder)
        };
        let drives: Vec<_> = (0..hardware.drives).map(drive).collect::<Result<_>>()?;
        let mut roles = Vec::new();
        if hardware.drives > 0 {
            roles.extend(["meta", "node"]);
            config["enclosure"] = json!(host.0);
            config["meta"] = json!({"listen": host.port(META_PORT), "folder": folder.join("meta")});
            // The process finds saved changes there. It is given the drives themselves in `run`.
            let listed = |drive: &SimDrive| json!({"folder": drive.folder, "uuid": drive.id});
            let listed = Vec::from_iter(drives.iter().map(listed));
            config["node"] = json!({"listen": host.port(SHARD_PORT), "drives": listed});
        }
        if hardware.has_gateway {
            roles.push("gateway");
            config["gateway"] = json!({"listen": host.port(S3_PORT)});
        }
        if hardware.is_tidy {
            config["limits"]["orphan_interval"] = json!("5s");
        }
        config["roles"] = json!(roles);
        files::sync_all(&folder)?;
        Ok(Self {
            host,
            config: serde_json::from_value(config)?,
            drives,
            stop: RefCell::default(),
            is_enabled: Cell::new(false),
            silence: RefCell::default(),
        })
    }

    pub(crate) fn meta_folder(&self) -> PathBuf {
        self.config.folder.join("meta")
    }

    pub(crate) fn is_running(&self) -> bool {
        self.stop.borrow().is_some()
    }

    /// Runs the process until it exits. Fails unless it was asked to, or has missed a restore.
    pub(super) async fn run(&self, stop: CancellationToken) -> Result<()> {
        let spec =
            |(slot, drive): (u32, &SimDrive)| DriveSpec::memory(drive.id, slot, &drive.plugged());
        let specs = (0..).zip(&self.drives).map(spec).collect();
        let node = enfilade::simulation::node(self.config.clone(), specs, stop.clone());
        let exit = Box::pin(node).await.map_err(|error| format!("{error:#}"));
        trace::note(format_args!("the process exits: {exit:?}"));
        match exit {
            Ok(()) if stop.is_cancelled() => Ok(()),
            Err(error) if error.contains("restart this process to rejoin") => Ok(()),
            exit => bail!("{} exits unexpectedly: {exit:?}", self.host),
        }
    }
}

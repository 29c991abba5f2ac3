//! `enfilade drive watch`: the privileged half of a node. It mounts drives that come back, holds
//! their reservations, reads their health, trims them and switches LEDs. It never touches their
//! data.

mod trim;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use enfilade_host::hardware::nvme::Namespace;
use enfilade_host::hardware::service::{self, Request, Response, SOCKET};
use enfilade_host::hardware::{DeviceHealth, Sysfs};
use enfilade_host::lock::FolderLock;
use enfilade_host::settings::NodeConfig;
use enfilade_meta::env::{self, Env};
use enfilade_placement::DriveId;
use parking_lot::Mutex;
use rustix::io::Errno;
use tokio::net::UnixListener;
use tokio::task::JoinHandle;

use super::drives::device::{program, run as run_program};
use super::drives::mounts::{Entry, Mounts};
use super::drives::sharing::reserve;
use super::node::LocalNode;
use crate::role::CONFIG_DEFAULT;
use crate::role::owner::Owner;
use enfilade_recovery::catalog::drive_folders;

/// The interval between looks at the mounts.
const PERIOD: Duration = Duration::from_secs(5);

/// The interval of commands to a device, and of attempts to connect to targets.
const DEVICE_PERIOD: Duration = Duration::from_secs(30);

/// The pause before a device is mounted again grows up to this, until it is plugged in anew.
const RETRY_MAX: Duration = Duration::from_secs(1800);

/// The targets that `nvme connect-all` connects to.
const DISCOVERY: &str = "/etc/nvme/discovery.conf";

/// The last health log of each working drive folder, with the device number of its file system.
type Logs = Arc<Mutex<BTreeMap<PathBuf, (u64, DeviceHealth)>>>;

/// Flags of `drive watch`.
#[derive(Debug, Clone, Args)]
pub(crate) struct WatchArgs {
    /// Configuration of the node.
    #[arg(long, value_name = "FILE", default_value = CONFIG_DEFAULT)]
    config: PathBuf,
}

/// Runs until the process is stopped. Each drive has its own thread, because any may hang.
///
/// # Errors
/// When it cannot start.
pub(crate) async fn run(args: &WatchArgs) -> Result<()> {
    ensure!(
        rustix::process::geteuid().is_root(),
        "cannot watch drives: run the command as root"
    );
    let mut config = NodeConfig::load(&args.config)?;
    let (_lock, listener) = listen().with_context(|| format!("cannot listen on {SOCKET}"))?;
    let (logs, clock) = (Logs::default(), Env::real().clock);
    tokio::spawn(answer(listener, Arc::clone(&logs), args.config.clone()));
    let mut drives: BTreeMap<PathBuf, JoinHandle<Watched>> = BTreeMap::new();
    let (mut connecting, mut connect_at) = (None::<JoinHandle<()>>, Duration::ZERO);
    loop {
        config = NodeConfig::load(&args.config).unwrap_or(config);
        let (folders, now) = (drive_folders(&config), clock.now());
        drives.retain(|folder, _| folders.contains(folder));
        logs.lock().retain(|folder, _| folders.contains(folder));
        let mounts = Mounts::read()?;
        let is_away = |it: &Entry| it.has_option("_netdev") && it.device().is_none();
        if folders
            .iter()
            .filter_map(|it| mounts.entry(it))
            .any(is_away)
            && now >= connect_at
            && connecting.as_ref().is_none_or(JoinHandle::is_finished)
        {
            (connecting, connect_at) = (Some(env::spawn_blocking(connect)), now + DEVICE_PERIOD);
        }
        for folder in folders {
            let mut drive = match drives.remove(&folder) {
                Some(running) if !running.is_finished() => {
                    drives.insert(folder, running);
                    continue;
                }
                Some(done) => done.await.unwrap_or_default(),
                None => Watched::default(),
            };
            let (path, logs) = (folder.clone(), Arc::clone(&logs));
            let round = move || {
                drive.round(&path, now, &logs);
                drive
            };
            drives.insert(folder, env::spawn_blocking(round));
        }
        clock.sleep(PERIOD).await;
    }
}

fn listen() -> Result<(FolderLock, UnixListener)> {
    let socket = Path::new(SOCKET);
    let folder = socket.parent().unwrap_or(socket);
    fs::create_dir_all(folder)?;
    fs::set_permissions(folder, fs::Permissions::from_mode(0o700))?;
    let lock = FolderLock::acquire(&folder.join("lock"))?;
    let _ = fs::remove_file(socket);
    let listener = UnixListener::bind(socket)?;
    fs::set_permissions(socket, fs::Permissions::from_mode(0o600))?;
    Owner::find()
        .iter()
        .try_for_each(|owner| owner.hand_over(socket))?;
    fs::set_permissions(folder, fs::Permissions::from_mode(0o755))?;
    Ok((lock, listener))
}

/// Serves one request at a time.
async fn answer(listener: UnixListener, logs: Logs, config: PathBuf) {
    loop {
        let Ok((mut stream, _)) = listener.accept().await else {
            tokio::time::sleep(PERIOD).await;
            continue;
        };
        let exchange = async {
            let request = service::receive(&mut stream).await?;
            let (logs, config) = (Arc::clone(&logs), config.clone());
            let respond = move || match request {
                Request::Health => Ok(logs.lock().values().copied().collect()),
                Request::Locate { bay, on } => {
                    Sysfs::default().set_led(&bay, on).map(|()| BTreeMap::new())
                }
                Request::Moved(drive) => release(&config, drive).map(|()| BTreeMap::new()),
            };
            let response = env::spawn_blocking(respond).await?;
            let response: Response = response.map_err(|error| format!("{error:#}"));
            service::send(&mut stream, &response).await
        };
        let _ = tokio::time::timeout(service::TIMEOUT, exchange).await;
    }
}

/// A drive that is mounted stays: it may be on its way to this enclosure.
fn release(config: &Path, drive: DriveId) -> Result<()> {
    let (node, mounts) = (LocalNode::load(config)?, Mounts::read()?);
    let is_away = |it: &&PathBuf| mounts.at(it).is_none() && mounts.entry(it).is_some();
    if let Some(folder) = node.folder_of(drive).filter(is_away) {
        node.release(drive, folder)?;
        tracing::info!(%drive, "released a drive that has moved to another enclosure");
    }
    Ok(())
}

/// Connects to the listed targets. The kernel gives one up after its `ctrl_loss_tmo`.
fn connect() {
    let targets = fs::read_to_string(DISCOVERY).unwrap_or_default();
    if targets
        .lines()
        .any(|line| line.trim_start().starts_with('-'))
        && let Err(error) = run_program(program("nvme").arg("connect-all"), "nvme-cli")
    {
        tracing::warn!(
            error = format!("{error:#}"),
            "cannot connect to a target; will retry"
        );
    }
}

/// The state of one drive folder.
#[derive(Default)]
struct Watched {
    /// The device that was last seen mounted and working, with its plug count. If it is no longer
    /// mounted, that was an operator's decision.
    working: Option<(u64, u64)>,
    /// The device that was last mounted here, the time of the next attempt, and the last pause.
    retry: ((u64, u64), Duration, Duration),
    commands_at: Duration,
    trims: trim::Trims,
    /// The last error, which is not logged again.
    error: Option<String>,
}

impl Watched {
    fn round(&mut self, folder: &Path, now: Duration, logs: &Logs) {
        let error = self.tend(folder, now, logs).err();
        let error = error.map(|error| format!("{error:#}"));
        if error.is_some() && error != self.error {
            let folder = folder.display();
            tracing::warn!(%folder, error, "cannot look after a drive; will retry");
            self.error = error;
        }
    }

    fn tend(&mut self, folder: &Path, now: Duration, logs: &Logs) -> Result<()> {
        let (mounts, sysfs) = (Mounts::read()?, Sysfs::default());
        let plugged = |number| Some((number, sysfs.plug_count(number)?));
        let entry = mounts
            .entry(folder)
            .filter(|entry| !entry.has_option("noauto"));
        let mounted = mounts.at(folder).map(|mount| mount.device);
        // The kernel gives the number of a removed device to the next one.
        if mounted.and_then(plugged) != self.working {
            logs.lock().remove(folder);
        }
        let Some(number) = mounted else {
            return match entry.and_then(Entry::device).and_then(plugged) {
                Some(device) if self.working != Some(device) => self.mount(folder, device, now),
                _ => Ok(()),
            };
        };
        let is_removed = rustix::fs::major(number) != 0 && plugged(number).is_none();
        if is_removed || rustix::fs::stat(folder).err() == Some(Errno::IO) {
            self.working = None;
            // Without a line in /etc/fstab, nothing could mount it again.
            if entry.is_some() {
                run_program(program("umount").arg("--lazy").arg(folder), "mount")?;
                tracing::warn!(folder = %folder.display(), "unmounted a dead file system");
            }
            return Ok(());
        }
        if self.working != plugged(number) || now >= self.commands_at {
            (self.working, self.commands_at) = (plugged(number), now + DEVICE_PERIOD);
            let device = sysfs.describe(number).filter(|it| it.transport.is_some());
            if let Some(path) = device.and_then(|device| device.device) {
                let health = Namespace::open(Path::new(&path)).and_then(|it| it.health());
                match &health {
                    Ok(health) => logs.lock().insert(folder.to_owned(), (number, *health)),
                    Err(_) => logs.lock().remove(folder),
                };
                // A target may forget reservations when it restarts.
                reserve(number, false)?;
                health.with_context(|| format!("cannot read the health log of {path}"))?;
            }
        }
        let mut fstrim = program("fstrim");
        fstrim.arg("--quiet-unsupported").arg(folder);
        self.trims.tend(number, now, &mut fstrim)
    }

    fn mount(&mut self, folder: &Path, device: (u64, u64), now: Duration) -> Result<()> {
        let (tried, at, pause) = self.retry;
        if tried == device && now < at {
            return Ok(());
        }
        let is_recent = tried == device && now < at + RETRY_MAX;
        let pause = if is_recent {
            RETRY_MAX.min(pause * 3 / 2)
        } else {
            PERIOD
        };
        self.retry = (device, now + pause, pause);
        reserve(device.0, false)?;
        run_program(program("mount").arg(folder), "mount")?;
        tracing::info!(folder = %folder.display(), "mounted a drive that has returned");
        self.error = None;
        Ok(())
    }
}

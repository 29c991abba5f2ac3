//! Mounts a volume, and runs its workers.

use std::ffi::CString;
use std::fs::{self, File};
use std::net::TcpListener;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use fuser::{Session, SessionACL};
use rustix::fs::IFlags;
use rustix::mount::{MountFlags, UnmountFlags};

use crate::backing::{Backing, FileId};
use crate::bucket::Cluster;
use crate::config::{Config, Folder, Settings};
use crate::control;
use crate::fuse::Overlay;
use crate::ledger::Ledger;
use crate::metrics::Metrics;
use crate::pending::Pending;
use crate::volume::Volume;

/// The file of the ledger, in the volume's own folder.
pub(crate) const LEDGER: &str = "ledger";

/// A request that syncs occupies one of them.
const FUSE_THREADS: usize = 16;

/// A mount waits this long for the bucket's objects. A longer listing continues behind it.
const LISTING_WAIT: Duration = Duration::from_secs(30);

const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_INTERVAL: Duration = Duration::from_secs(15);

/// An unchanged tree gets a new catalog after this time, before a rule can archive the last one.
const CATALOG_AGE_MAX: Duration = Duration::from_secs(12 * 3600);

/// Ends [`Daemon::wait`].
#[derive(Clone)]
pub struct Stopper(SyncSender<Result<()>>);

impl Stopper {
    /// The first result counts.
    pub fn stop(&self, result: Result<()>) {
        let _ = self.0.try_send(result);
    }
}

/// A mounted volume. Its threads end only with the process.
pub struct Daemon {
    volume: Arc<Volume>,
    mount_point: PathBuf,
    stopper: Stopper,
    stopped: Receiver<Result<()>>,
    _folder: Folder,
}

impl Daemon {
    /// Mounts the volume in `folder`. It needs no cluster to do so.
    pub fn start(
        (folder, config): (Folder, Config),
        cluster: Cluster,
        settings: Settings,
        mount_point: &Path,
    ) -> Result<Self> {
        let name = folder.path().display();
        ensure!(
            !config.restoring,
            "the restore into {name} is unfinished: repeat `enfilade nas restore`"
        );
        ensure!(
            !folder.is_copy()?,
            "{name} is a copy of a volume: run `enfilade nas init` on it, which fences the original"
        );
        let mount_point = prepare(mount_point, folder.path(), settings.protect_mount_point)
            .with_context(|| format!("cannot mount on {}", mount_point.display()))?;
        let bind = |at| TcpListener::bind(at).context(format!("cannot serve metrics on {at}"));
        let metrics = settings.metrics.map(bind).transpose()?;
        let backing = Backing::new(folder.path()).with_context(|| format!("cannot open {name}"))?;
        // A full file system must not prevent a mount.
        let _ = backing.mirror_root();
        let ((recalls, queued), (sender, stopped)) = (sync_channel(1024), sync_channel(1));
        let volume = Arc::new(Volume {
            ledger: Ledger::new(backing.state(LEDGER)),
            pending: Pending::new(settings.idle),
            metrics: Metrics::new(&config.bucket)?,
            files: Default::default(),
            nodes: Default::default(),
            space: Default::default(),
            importer: Default::default(),
            namespace: Default::default(),
            uncatalogued: Default::default(),
            cataloguing: Default::default(),
            fault: Default::default(),
            is_detaching: Default::default(),
            notifier: Default::default(),
            config,
            settings,
            backing,
            cluster,
            recalls,
        });
        let daemon = Self {
            volume,
            mount_point,
            stopper: Stopper(sender),
            stopped,
            _folder: folder,
        };
        daemon.spawn("space", |volume| volume.keep_space())?;
        let (followed, has_followed) = sync_channel(1);
        daemon.spawn("import", move |volume| follow(&volume, &followed))?;
        let is_new = !daemon
            .volume
            .ledger
            .progress()
            .is_ok_and(|it| it.listed.is_some());
        let _ = has_followed.recv_timeout(if is_new {
            LISTING_WAIT
        } else {
            Duration::from_secs(2)
        });
        daemon.start_workers(queued, metrics)?;
        daemon.mount()?;
        Ok(daemon)
    }

    /// Runs a worker. If it fails or panics, the daemon stops rather than work without it.
    fn spawn(
        &self,
        name: &'static str,
        work: impl FnOnce(Arc<Volume>) -> Result<()> + Send + 'static,
    ) -> Result<()> {
        let (volume, stopper) = (Arc::clone(&self.volume), self.stopper());
        thread::Builder::new()
            .name(format!("nas-{name}"))
            .spawn(move || {
                let result =
                    std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| work(volume)));
                if let Err(error) = result.unwrap_or_else(|_| Err(anyhow!("it panicked"))) {
                    stopper.stop(Err(
                        error.context(format!("the volume's {name} worker failed"))
                    ));
                }
            })?;
        Ok(())
    }

    fn start_workers(&self, recalls: Receiver<FileId>, metrics: Option<TcpListener>) -> Result<()> {
        let (listener, mount_point) = (control::listen(&self.volume)?, self.mount_point.clone());
        let stopper = self.stopper();
        self.spawn("control", move |volume| {
            control::serve(&volume, &listener, &mount_point, &stopper)
        })?;
        self.spawn("recall", move |volume| {
            for id in recalls {
                let _ = volume
                    .recall(id)
                    .inspect_err(|error| volume.report("recall", error));
            }
            Ok(())
        })?;
        self.spawn("streams", |volume| {
            loop {
                thread::sleep(Duration::from_secs(5));
                let streams = volume.files.all().into_iter();
                let streams = streams.filter_map(|file| file.state.try_lock()?.stream.clone());
                streams.for_each(|stream| stream.drop_idle_spans());
            }
        })?;
        self.spawn("survey", |volume| {
            repeat(&volume, "survey", volume.survey_interval(), || {
                volume.survey()?;
                volume.collect()
            })
        })?;
        if !self.volume.config.read_only {
            self.spawn("upload", |volume| volume.upload_due())?;
            self.spawn("catalog", |volume| catalogue(&volume))?;
        }
        self.spawn("metrics", move |volume| {
            for client in metrics.iter().flat_map(TcpListener::incoming).flatten() {
                let _ = volume.serve_metrics(client);
            }
            Ok(())
        })
    }

    /// Mounts without fuser's help, which would unmount the path again when the session ends.
    fn open_session(&self) -> Result<Session<Overlay>> {
        let (config, device) = (
            &self.volume.config,
            File::options().read(true).write(true).open("/dev/fuse")?,
        );
        let data = CString::new(format!(
            "fd={},rootmode=40000,user_id=0,group_id=0,default_permissions,allow_other",
            device.as_raw_fd()
        ))?;
        let flags = if config.read_only {
            MountFlags::RDONLY
        } else {
            MountFlags::empty()
        };
        let source = format!("enfilade:{}", config.bucket);
        rustix::mount::mount(source, &self.mount_point, "fuse", flags, data.as_c_str())?;
        let (overlay, mut options) = (
            Overlay::new(Arc::clone(&self.volume)),
            fuser::Config::default(),
        );
        options.n_threads = Some(FUSE_THREADS);
        Ok(Session::from_fd(
            overlay,
            device.into(),
            SessionACL::All,
            options,
        )?)
    }

    fn mount(&self) -> Result<()> {
        let session = self.open_session().with_context(|| {
            let path = self.mount_point.display();
            format!("cannot mount on {path}; check that /dev/fuse is usable")
        })?;
        let _ = self.volume.notifier.set(session.notifier());
        let stopper = self.stopper();
        self.spawn("fuse", move |volume| {
            session.run()?;
            if !volume.is_detaching() {
                stopper.stop(Ok(()));
            }
            Ok(())
        })?;
        // The default of 128 KiB makes eight times the requests for a stub.
        let device = rustix::fs::stat(&self.mount_point)?.st_dev;
        let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
        let _ = fs::write(
            format!("/sys/class/bdi/{major}:{minor}/read_ahead_kb"),
            "1024",
        );
        Ok(())
    }

    /// A handle with which another thread ends the daemon.
    pub fn stopper(&self) -> Stopper {
        self.stopper.clone()
    }

    /// Serves until the volume is stopped, unmounted or detached. The caller must then exit.
    pub fn wait(self) -> Result<()> {
        let result = self.stopped.recv()?;
        if is_fuse(&self.mount_point) {
            let _ = rustix::mount::unmount(&self.mount_point, UnmountFlags::DETACH);
        }
        // Workers still run, so the lock must last until the process ends.
        std::mem::forget(self._folder);
        result
    }
}

fn is_fuse(path: &Path) -> bool {
    rustix::fs::statfs(path).is_ok_and(|found| found.f_type == 0x6573_5546)
}

/// Removes the mount of a killed daemon, and returns the absolute path.
fn prepare(mount_point: &Path, backing: &Path, protects: bool) -> Result<PathBuf> {
    while rustix::fs::statfs(mount_point).is_err_and(|error| error == rustix::io::Errno::NOTCONN) {
        rustix::mount::unmount(mount_point, UnmountFlags::DETACH)?;
    }
    fs::create_dir_all(mount_point)?;
    let path = fs::canonicalize(mount_point)?;
    ensure!(
        !path.starts_with(backing) && !backing.starts_with(&path),
        "it overlaps the backing folder; choose another folder"
    );
    let is_empty = fs::read_dir(&path)?.next().is_none();
    ensure!(
        is_empty && !is_fuse(&path),
        "it is not empty, or in use; choose an empty folder"
    );
    if protects && let Err(error) = set_immutable(&path, true) {
        tracing::warn!(%error, "the bare mount point stays writable: start exporters after it");
    }
    Ok(path)
}

/// Keeps an exporter from storing files in the bare mount point.
pub(crate) fn set_immutable(path: &Path, is_immutable: bool) -> std::io::Result<()> {
    let folder = File::open(path)?;
    let mut flags = rustix::fs::ioctl_getflags(&folder)?;
    flags.set(IFlags::IMMUTABLE, is_immutable);
    Ok(rustix::fs::ioctl_setflags(&folder, flags)?)
}

/// Repeats a task. It takes at most a fifth of the time, and a failure is tried again sooner.
fn repeat(
    volume: &Volume,
    name: &'static str,
    interval: Duration,
    mut task: impl FnMut() -> Result<()>,
) -> Result<()> {
    let mut retry = Duration::ZERO;
    loop {
        let began = Instant::now();
        let result = if volume.is_detaching() {
            Ok(())
        } else {
            task()
        };
        retry = match &result {
            Ok(()) => Duration::ZERO,
            Err(_) => (2 * retry).clamp(Duration::from_secs(2), Duration::from_secs(300)),
        };
        let pause = result
            .inspect_err(|error| volume.report(name, error))
            .map_or(retry, |()| interval);
        thread::sleep(pause.max((4 * began.elapsed()).min(interval)));
    }
}

fn follow(volume: &Volume, followed: &SyncSender<()>) -> Result<()> {
    let (mut last_error, mut probed) = (None, None::<Instant>);
    loop {
        let mut round = || {
            if volume.is_detaching() {
                return Ok(());
            }
            volume.follow(false)?;
            // The changes come from the admin API, which says nothing about the gateway.
            if probed.is_none_or(|at| at.elapsed() > PROBE_INTERVAL) {
                volume.cluster.wait(volume.cluster.s3.probe())?;
                probed = Some(Instant::now());
            }
            anyhow::Ok(())
        };
        let error = round().err();
        let text = error.as_ref().map(|error| format!("{error:#}"));
        if let Some(error) = error.filter(|_| text != last_error) {
            volume.report("import", &error);
        }
        volume.fault.lock().clone_from(&text);
        last_error = text;
        let _ = followed.try_send(());
        thread::sleep(FOLLOW_INTERVAL * if last_error.is_some() { 3 } else { 1 });
    }
}

fn catalogue(volume: &Volume) -> Result<()> {
    // The last run may have changed names after its last catalog.
    volume.changed();
    let mut written = Instant::now();
    repeat(volume, "catalog", volume.settings.catalog_interval, || {
        ensure!(
            volume.importer.has_listed(),
            "the bucket has not been listed yet"
        );
        if volume.uncatalogued.lock().since_ms.is_some() || written.elapsed() > CATALOG_AGE_MAX {
            volume.write_catalog()?;
            written = Instant::now();
        }
        volume.settle_intents()
    })
}

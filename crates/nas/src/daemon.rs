//! Mounts a volume, and runs its workers.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, Result, anyhow, ensure};
use enfilade_net::Backoff;
use fuser::{Session, SessionACL};
use serde_json::{Value, json};

use crate::audit::{self, Audit};
use crate::cluster::Cluster;
use crate::cluster::routes::Routes;
use crate::config::{Config, Discovery, Folder, Settings};
use crate::control::{self, Paths};
use crate::filesystem::linux::Linux;
use crate::fuse::{Overlay, mounting};
use crate::volume::Volume;

/// A request that syncs occupies one of them.
const FUSE_THREADS: usize = 16;

/// A mount waits this long for the bucket's objects. A longer listing continues behind it.
const LISTING_WAIT: Duration = Duration::from_secs(30);

const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);
const PRESENCE_INTERVAL: Duration = Duration::from_secs(2);
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(30);
const PROBE_INTERVAL: Duration = Duration::from_secs(15);

/// An unchanged tree gets a new catalog after this time, before a rule can archive the last one.
const CATALOG_AGE_MAX: Duration = Duration::from_secs(12 * 3600);

/// A stop waits this long for its last catalog.
const FAREWELL_WAIT: Duration = Duration::from_secs(20);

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
    audit: Option<Arc<Audit>>,
    stopper: Stopper,
    stopped: Receiver<Result<()>>,
    /// Set once the cluster must hear no more from this server.
    is_silent: Arc<AtomicBool>,
    /// Workers run until the process ends, and keep the folder locked until then.
    folder: Arc<Folder>,
}

impl Daemon {
    /// Mounts the volume in `folder`. It needs no cluster to do so.
    pub fn start(
        (folder, config): (Folder, Config),
        routes: Arc<Routes>,
        settings: Settings,
        mount_point: &Path,
    ) -> Result<Self> {
        let name = folder.path().display();
        ensure!(
            !config.restoring,
            "the restore into {name} is unfinished: repeat `enfilade nas {}`",
            if config.follows { "promote" } else { "restore" }
        );
        ensure!(
            !folder.is_copy()?,
            "{name} is a copy of a volume: run `enfilade nas init` on it, which fences the original"
        );
        let mount_point =
            mounting::prepare(mount_point, folder.path(), settings.protect_mount_point)
                .with_context(|| format!("cannot mount on {}", mount_point.display()))?;
        let bind = |at| TcpListener::bind(at).context(format!("cannot serve metrics on {at}"));
        let metrics = settings.metrics.map(bind).transpose()?;
        let (sender, stopped) = sync_channel(1);
        let cluster = Cluster::new(&config, Arc::clone(&routes));
        let open = || Volume::new((config, settings), Linux::open(folder.path())?, cluster);
        let volume = Arc::new(open().with_context(|| format!("cannot open {name}"))?);
        let audit = open_audit(&volume, [folder.path(), &mount_point])?;
        // A full file system must not prevent a mount.
        let _ = volume.backing.mirror_root();
        routes.learn(&folder.addresses());
        let daemon = Self {
            volume,
            mount_point,
            audit,
            stopper: Stopper(sender),
            stopped,
            is_silent: Arc::default(),
            folder: Arc::new(folder),
        };
        daemon.spawn("space", |volume| volume.keep_space())?;
        let has_followed = daemon.start_contact(Arc::clone(&routes))?;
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
        daemon.start_workers(metrics)?;
        daemon.mount(routes)?;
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

    /// Starts the workers that talk to the admin API. The result tells of each round of imports.
    fn start_contact(&self, routes: Arc<Routes>) -> Result<Receiver<()>> {
        let (followed, has_followed) = sync_channel(1);
        let is_silent = Arc::clone(&self.is_silent);
        self.spawn("import", move |it| follow(&it, &is_silent, &followed))?;
        let is_silent = Arc::clone(&self.is_silent);
        let folder = Arc::clone(&self.folder);
        let mount_point = self.mount_point.clone();
        self.spawn("presence", move |it| attend(&it, &mount_point, &is_silent))?;
        self.spawn("discovery", move |it| discover(&it, &routes, &folder))?;
        Ok(has_followed)
    }

    fn start_workers(&self, metrics: Option<TcpListener>) -> Result<()> {
        let paths = Paths {
            backing: self.folder.path().to_owned(),
            mount_point: self.mount_point.clone(),
        };
        let listener = control::listen(&self.volume, &paths)?;
        let stopper = self.stopper();
        self.spawn("control", move |volume| {
            control::serve(&volume, &listener, &paths, &stopper)
        })?;
        self.spawn("recall", |volume| volume.keep_recalling())?;
        self.spawn("streams", |volume| {
            loop {
                thread::sleep(Duration::from_secs(2));
                volume.end_idle_streams();
            }
        })?;
        if let Some(audit) = self.audit.clone() {
            self.spawn("audit", move |volume| keep_logging(&volume, &audit))?;
        }
        self.spawn("survey", |volume| {
            repeat(&volume, "survey", volume.survey_interval(), || {
                volume.survey()?;
                volume.collect()
            })
        })?;
        if !self.volume.config.read_only {
            self.spawn("upload", |volume| volume.keep_uploading())?;
            self.spawn("catalog", |volume| catalogue(&volume))?;
        }
        self.spawn("metrics", move |volume| {
            for client in metrics.iter().flat_map(TcpListener::incoming).flatten() {
                let _ = volume.serve_metrics(client);
            }
            Ok(())
        })
    }

    fn mount(&self, routes: Arc<Routes>) -> Result<()> {
        let backing = self.folder.path().into();
        let overlay = Overlay::new(
            (Arc::clone(&self.volume), routes),
            backing,
            self.audit.clone(),
        );
        let mut options = fuser::Config::default();
        options.n_threads = Some(FUSE_THREADS);
        let start = |requests: std::fs::File| {
            Ok(Session::from_fd(
                overlay,
                requests.into(),
                SessionACL::All,
                options,
            )?)
        };
        let session = mounting::mount(&self.volume, &self.mount_point).and_then(start);
        let session = session.with_context(|| {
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
        mounting::raise_read_ahead(&self.mount_point)
    }

    /// A handle with which another thread ends the daemon.
    pub fn stopper(&self) -> Stopper {
        self.stopper.clone()
    }

    /// Serves until the volume is stopped, unmounted or detached. The caller must then exit.
    pub fn wait(self) -> Result<()> {
        let result = self.stopped.recv()?;
        mounting::unmount(&self.mount_point);
        if let Some(Err(error)) = self.audit.as_ref().map(|it| it.flush(SystemTime::now())) {
            self.volume.report("audit", &error.into());
        }
        if result.is_ok() && !self.volume.is_detaching() && self.volume.fault().is_none() {
            let (done, is_done) = sync_channel(1);
            let is_silent = Arc::clone(&self.is_silent);
            self.spawn("farewell", move |it| {
                Ok(done.send(take_leave(&it, &is_silent))?)
            })?;
            let left = is_done.recv_timeout(FAREWELL_WAIT);
            if let Err(error) = left.unwrap_or_else(|_| Err(anyhow!("the last catalog is late"))) {
                self.volume.report("catalog", &error);
            }
        }
        std::mem::forget(self.folder);
        result
    }
}

/// Writes a last catalog, and tells the cluster that a restore would interrupt nobody.
fn take_leave(volume: &Volume, is_silent: &AtomicBool) -> Result<()> {
    let changes = volume.uncatalogued.lock();
    let is_behind = changes.since_ms.or(changes.writing_since_ms).is_some();
    drop(changes);
    if is_behind && volume.importer.has_listed() && !volume.config.read_only {
        volume.write_catalog()?;
    }
    is_silent.store(true, SeqCst);
    volume.cluster.announce(true, None)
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
        let result = if volume.is_detaching() || volume.is_fenced() {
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

/// The access log, which must not be among the files that it reports on.
fn open_audit(volume: &Volume, own: [&Path; 2]) -> Result<Option<Arc<Audit>>> {
    let Some(path) = &volume.settings.audit_log else {
        return Ok(None);
    };
    let open = || {
        let path = std::path::absolute(path)?;
        let folder = std::fs::canonicalize(path.parent().context("it is no file")?)?;
        let is_inside = own.iter().any(|own| folder.starts_with(own));
        ensure!(!is_inside, "it is in the volume; choose a file outside");
        Ok(Audit::open(&path, volume.metrics.audit_drops.clone())?)
    };
    let audit = open().with_context(|| format!("cannot open the access log {path:?}"))?;
    Ok(Some(Arc::new(audit)))
}

fn keep_logging(volume: &Volume, audit: &Audit) -> Result<()> {
    let mut was_failing = false;
    loop {
        thread::sleep(audit::INTERVAL);
        let written = audit.flush(SystemTime::now());
        let is_first = !std::mem::replace(&mut was_failing, written.is_err());
        if let (Err(error), true) = (written, is_first) {
            volume.report("audit", &anyhow!("cannot write the access log: {error}"));
        }
    }
}

/// The state of a volume, as its cluster keeps it.
fn describe(volume: &Volume, mount_point: &Path) -> Result<Value> {
    let mut health = volume.health()?;
    let unusable = std::mem::take(&mut health.unusable_keys).len();
    let mut state = serde_json::to_value(health)?;
    state["unusable_keys"] = json!(unusable);
    state["host"] = json!(rustix::system::uname().nodename().to_string_lossy());
    state["mount_point"] = json!(mount_point.to_string_lossy());
    Ok(state)
}

/// Tells the cluster that this server runs, and how. While requests fail, it also asks whether it
/// is fenced.
fn attend(volume: &Volume, mount_point: &Path, is_silent: &AtomicBool) -> Result<()> {
    let mut reported = None::<Instant>;
    while !volume.is_fenced() && !is_silent.load(SeqCst) {
        if volume.fault.lock().is_some() && !volume.config.read_only {
            let _ = volume.look_for_successor();
        }
        let is_due = reported.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL);
        let state = is_due.then(|| describe(volume, mount_point).ok()).flatten();
        reported = is_due.then(Instant::now).or(reported);
        // The next round repeats it, and the volume reports an outage by itself.
        let _ = volume.cluster.announce(false, state);
        thread::sleep(PRESENCE_INTERVAL);
    }
    Ok(())
}

/// Learns the cluster's addresses, and stores them for a start without the configured ones.
fn discover(volume: &Volume, routes: &Routes, folder: &Folder) -> Result<()> {
    let mut known = folder.addresses();
    // A cluster that has just started does not know all its processes yet.
    let mut backoff = Backoff::new(Duration::from_secs(1), DISCOVERY_INTERVAL);
    while volume.config.discovery != Discovery::Off && !volume.is_fenced() {
        if let Ok(newer) = volume.cluster.addresses().map(|it| known.updated(it))
            && newer != known
        {
            routes.learn(&newer);
            if folder.save_addresses(&newer).is_ok() {
                known = newer;
            }
        }
        thread::sleep(backoff.failed());
    }
    Ok(())
}

fn follow(volume: &Volume, is_silent: &AtomicBool, followed: &SyncSender<()>) -> Result<()> {
    let (mut last_error, mut probed) = (None, None::<Instant>);
    loop {
        let mut round = || {
            if volume.is_detaching() || volume.is_fenced() || is_silent.load(SeqCst) {
                return Ok(());
            }
            volume.follow(false)?;
            // The changes come from the admin API, which says nothing about the gateway.
            if probed.is_none_or(|at| at.elapsed() > PROBE_INTERVAL) {
                volume.cluster.bucket.probe()?;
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
            return Ok(());
        }
        volume.settle_intents()
    })
}

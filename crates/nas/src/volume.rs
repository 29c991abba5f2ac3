//! The state that a mount and its workers share.

use std::collections::HashSet;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use anyhow::{Result, ensure};
use parking_lot::{Mutex, RwLock};
use rustix::io::Errno;

use crate::backing::{Backing, Place};
use crate::clock::Clock;
use crate::cluster::Cluster;
use crate::config::{Config, Settings};
use crate::file::Files;
use crate::filesystem::{FileId, FileSystem};
use crate::follower::Follower;
use crate::heirs::Vacancies;
use crate::import::Importer;
use crate::ledger::Ledger;
use crate::metrics::Metrics;
use crate::nodes::Nodes;
use crate::pending::Pending;
use crate::recalls::Recalls;
use crate::space::Space;
use crate::stream::frames::Frames;

/// An attribute of the volume's own folder: the epoch of the server that has taken over, as text.
const SUCCESSOR: &str = "trusted.enfilade.successor";

pub(crate) const FENCED: &str = "another server has taken the volume over, so this one refuses \
    writes. Copy out what was never uploaded, and use the other server";

/// The changes to names and attributes that no catalog has yet.
#[derive(Default)]
pub(crate) struct Uncatalogued {
    /// The time of the oldest.
    pub(crate) since_ms: Option<u64>,
    /// The same for those before a catalog that is being written.
    pub(crate) writing_since_ms: Option<u64>,
    /// The names that the walk of that catalog must visit again.
    pub(crate) revisit: Option<HashSet<Place>>,
    /// Why the last catalog has failed.
    pub(crate) fault: Option<String>,
}

/// Locks are taken in this order: a file's transition, the namespace, a file's state, the rest.
pub(crate) struct Volume {
    pub(crate) config: Config,
    pub(crate) settings: Settings,
    pub(crate) backing: Backing,
    pub(crate) cluster: Cluster,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) ledger: Ledger,
    pub(crate) files: Files,
    pub(crate) nodes: Nodes,
    pub(crate) pending: Pending,
    pub(crate) vacancies: Vacancies,
    pub(crate) space: Space,
    pub(crate) importer: Importer,
    pub(crate) metrics: Metrics,
    /// Held for reading while a client changes a name, and briefly for writing to exclude that.
    pub(crate) namespace: RwLock<()>,
    pub(crate) uncatalogued: Mutex<Uncatalogued>,
    /// Held while a catalog is written or deleted.
    pub(crate) cataloguing: Mutex<()>,
    /// Held while a recovery uses the staging folder.
    pub(crate) recovering: Mutex<()>,
    pub(crate) recalls: Recalls,
    pub(crate) frames: Frames,
    pub(crate) follower: Follower,
    /// The error of the last request for the bucket's changes.
    pub(crate) fault: Mutex<Option<String>>,
    pub(crate) is_detaching: AtomicBool,
    is_fenced: AtomicBool,
    pub(crate) notifier: OnceLock<fuser::Notifier>,
}

impl Volume {
    pub(crate) fn new(
        (config, settings): (Config, Settings),
        filesystem: Arc<dyn FileSystem>,
        cluster: Cluster,
    ) -> Result<Self> {
        let backing = Backing::new(filesystem)?;
        let clock = Arc::clone(&cluster.clock);
        let successor = backing.state.attribute(SUCCESSOR.as_ref())?;
        let successor = successor.and_then(|text| String::from_utf8(text).ok()?.parse().ok());
        Ok(Self {
            ledger: Ledger::new(Arc::clone(&backing.filesystem)),
            pending: Pending::new(Arc::clone(&clock), settings.idle, settings.max_delay),
            metrics: Metrics::new(&config.bucket)?,
            is_fenced: AtomicBool::new(successor > Some(config.epoch)),
            recalls: Recalls::default(),
            frames: Frames::default(),
            follower: Follower::new(config.follows),
            files: Files::default(),
            nodes: Nodes::default(),
            vacancies: Vacancies::default(),
            space: Space::default(),
            importer: Importer::default(),
            namespace: RwLock::default(),
            uncatalogued: Mutex::default(),
            cataloguing: Mutex::default(),
            recovering: Mutex::default(),
            fault: Mutex::default(),
            is_detaching: AtomicBool::default(),
            notifier: OnceLock::new(),
            config,
            settings,
            backing,
            cluster,
            clock,
        })
    }

    pub(crate) fn is_detaching(&self) -> bool {
        self.is_detaching.load(Ordering::SeqCst)
    }

    pub(crate) fn is_fenced(&self) -> bool {
        self.is_fenced.load(Ordering::SeqCst)
    }

    /// Refuses a client's change once the volume is fenced, because it could never be uploaded.
    pub(crate) fn check_fence(&self) -> io::Result<()> {
        match self.is_fenced() {
            true => Err(Errno::ROFS.into()),
            false => Ok(()),
        }
    }

    /// Fails unless the volume may write to its bucket.
    pub(crate) fn check_attached(&self) -> Result<()> {
        ensure!(!self.config.read_only, "the volume is read-only");
        ensure!(!self.is_fenced(), FENCED);
        ensure!(!self.is_detaching(), "the volume is being detached");
        Ok(())
    }

    /// Fences the volume for good if the cluster has it in a higher epoch.
    pub(crate) fn look_for_successor(&self) -> Result<()> {
        let epoch = self.cluster.bucket.epoch()?;
        if let Some(epoch) = epoch.filter(|epoch| *epoch > self.config.epoch) {
            self.is_fenced.store(true, Ordering::SeqCst);
            tracing::error!(epoch, "{FENCED}");
            let state = &self.backing.state;
            let text = epoch.to_string();
            state.set_attribute(SUCCESSOR.as_ref(), Some(text.as_bytes()))?;
            state.sync()?;
        }
        Ok(())
    }

    /// Why the volume cannot follow the bucket.
    pub(crate) fn fault(&self) -> Option<String> {
        let fenced = self.is_fenced().then(|| FENCED.to_owned());
        fenced
            .or_else(|| self.cluster.bucket.outage())
            .or_else(|| self.fault.lock().clone())
    }

    /// Records a change that the next catalog must have.
    pub(crate) fn changed(&self) {
        let now_ms = self.clock.now_ms();
        self.uncatalogued.lock().since_ms.get_or_insert(now_ms);
    }

    /// Records that something has entered or left a name. The caller holds the namespace.
    pub(crate) fn moved(&self, place: &Place) {
        self.changed();
        if let Some(revisit) = &mut self.uncatalogued.lock().revisit {
            revisit.insert(place.clone());
        }
    }

    /// Makes the kernel look up a name again. The caller holds no lock that a request could need.
    pub(crate) fn invalidate(&self, place: &Place) {
        if let Some(notifier) = self.notifier.get() {
            // It fails if the kernel does not know the folder.
            let _ = notifier.inval_entry(self.backing.node(place.folder.inode), &place.name);
        }
    }

    /// Makes the kernel ask for an inode's attributes again.
    pub(crate) fn invalidate_attributes(&self, id: FileId) {
        if let Some(notifier) = self.notifier.get() {
            let _ = notifier.inval_inode(self.backing.node(id.inode), -1, 0);
        }
    }

    /// Logs and counts a failure.
    pub(crate) fn report(&self, operation: &'static str, error: &anyhow::Error) {
        self.metrics.errors.with_label_values(&[operation]).inc();
        let error = format!("{error:#}");
        tracing::warn!(operation, error, "an operation of the NAS volume failed");
    }
}

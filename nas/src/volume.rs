//! The state that a mount and its workers share.

use std::collections::HashSet;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::SyncSender;

use parking_lot::{Mutex, RwLock};

use crate::backing::{Backing, FileId, Place};
use crate::bucket::Cluster;
use crate::config::{Config, Settings};
use crate::file::Files;
use crate::import::Importer;
use crate::ledger::Ledger;
use crate::mark::now_ms;
use crate::metrics::Metrics;
use crate::nodes::Nodes;
use crate::pending::Pending;
use crate::space::Space;

/// The changes to names and attributes that no catalog has yet.
#[derive(Default)]
pub(crate) struct Uncatalogued {
    /// The time of the oldest.
    pub(crate) since_ms: Option<u64>,
    /// The same for those before a catalog that is being written.
    pub(crate) writing_since_ms: Option<u64>,
    /// The names that the walk of that catalog must visit again.
    pub(crate) revisit: Option<HashSet<Place>>,
}

/// Locks are taken in this order: a file's transition, the namespace, a file's state, the rest.
pub(crate) struct Volume {
    pub(crate) config: Config,
    pub(crate) settings: Settings,
    pub(crate) backing: Backing,
    pub(crate) cluster: Cluster,
    pub(crate) ledger: Ledger,
    pub(crate) files: Files,
    pub(crate) nodes: Nodes,
    pub(crate) pending: Pending,
    pub(crate) space: Space,
    pub(crate) importer: Importer,
    pub(crate) metrics: Metrics,
    /// Held for reading while a client changes a name, and briefly for writing to exclude that.
    pub(crate) namespace: RwLock<()>,
    pub(crate) uncatalogued: Mutex<Uncatalogued>,
    /// Held while a catalog is written.
    pub(crate) cataloguing: Mutex<()>,
    /// Files to recall in the background.
    pub(crate) recalls: SyncSender<FileId>,
    /// The error of the last request for the bucket's changes.
    pub(crate) fault: Mutex<Option<String>>,
    pub(crate) is_detaching: AtomicBool,
    pub(crate) notifier: OnceLock<fuser::Notifier>,
}

impl Volume {
    pub(crate) fn is_detaching(&self) -> bool {
        self.is_detaching.load(Ordering::SeqCst)
    }

    /// Records a change that the next catalog must have.
    pub(crate) fn changed(&self) {
        self.uncatalogued.lock().since_ms.get_or_insert_with(now_ms);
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

    /// Logs and counts a failure.
    pub(crate) fn report(&self, operation: &'static str, error: &anyhow::Error) {
        self.metrics.errors.with_label_values(&[operation]).inc();
        let error = format!("{error:#}");
        tracing::warn!(operation, error, "an operation of the NAS volume failed");
    }
}

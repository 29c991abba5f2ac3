//! The documents that the metadata service itself acts on: storage classes, pools, and the mark of
//! a cluster that spills to tiers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use enfilade_meta::api::class::{CLASS_KIND, ClassCatalog, DEFAULT_KIND, POOL_KIND};
use enfilade_meta::api::document::{DocumentKey, Documents, SPACE_SHORTAGE, SPACE_WANTED};
use enfilade_meta::api::pools::CATALOG_KINDS;
use enfilade_meta::api::root::RootView;
use enfilade_meta::api::{MetadataClient, Result, space};
use enfilade_meta::client::documents::DocumentCache;
use enfilade_meta::root::documents;
use enfilade_placement::{PartitionId, Profile};
use parking_lot::Mutex;

use super::{MetadataService, read};

/// The kinds of documents that a [`ShortageWatch`] reads.
const WATCHED_KINDS: &[&str] = &[
    CLASS_KIND,
    DEFAULT_KIND,
    POOL_KIND,
    SPACE_SHORTAGE,
    SPACE_WANTED,
];

/// How long a class must lack volumes before that counts as a shortage. A new class has none.
const LACK_MIN: Duration = Duration::from_secs(10);

/// The results that a service derives from documents.
#[derive(Default)]
pub(super) struct ClassState {
    /// The catalog in the local rows, and the revision of the documents at which it was read.
    catalog: Mutex<Option<(u64, Arc<ClassCatalog>)>>,
    /// The results of the last [`ShortageWatch::check`].
    shortage: AtomicBool,
    is_spilling: AtomicBool,
}

impl MetadataService {
    /// The classes and pools as this replica has applied them. `profile` is the cluster's.
    pub(super) fn local_catalog(&self, profile: Profile) -> Result<Arc<ClassCatalog>> {
        let group = self.group(PartitionId::ROOT)?;
        let mut cached = self.0.views.classes.catalog.lock();
        group.with_rows(|rows| {
            let revision = documents::revision(rows).map_err(read::failed)?;
            if let Some((_, catalog)) = cached.as_ref().filter(|(at, _)| *at == revision) {
                return Ok(Arc::clone(catalog));
            }
            let found = documents::of_kinds(rows, CATALOG_KINDS).map_err(read::failed)?;
            let catalog = Arc::new(ClassCatalog::new(&found, profile));
            *cached = Some((revision, Arc::clone(&catalog)));
            Ok(catalog)
        })
    }

    /// Whether the cluster spills to tiers.
    pub(super) fn is_spilling(&self) -> bool {
        self.0.views.classes.is_spilling.load(Ordering::Relaxed)
    }

    /// Whether a class has run out of volumes, or a conversion waits for space (PROTOCOLS 20).
    pub(super) fn has_shortage(&self) -> bool {
        self.0.views.classes.shortage.load(Ordering::Relaxed)
    }
}

/// Keeps [`MetadataService::has_shortage`] up to date.
pub(super) struct ShortageWatch {
    /// Used only while the local rows do not track the root state.
    remote: DocumentCache,
    /// The root revision of the last successful check.
    checked: u64,
    /// The time since which a class has lacked volumes.
    lack_began: Option<Duration>,
    /// The revision of the document [`SPACE_WANTED`] at the last check; 0 without one.
    wanted: Option<u64>,
    /// The time until which its last change counts as a shortage.
    wanted_until: Duration,
}

impl ShortageWatch {
    pub(super) fn new(client: Arc<dyn MetadataClient>) -> Self {
        Self {
            remote: DocumentCache::of_kinds(client, WATCHED_KINDS),
            checked: 0,
            lack_began: None,
            wanted: None,
            wanted_until: Duration::ZERO,
        }
    }

    /// Reads the documents if the root state has changed, from the local rows if `is_local`. After
    /// a failure, the next call tries again.
    pub(super) async fn check(&mut self, service: &MetadataService, is_local: bool) {
        let is_new = |view: &Arc<RootView>| view.revision != self.checked;
        let view = service.known_view().filter(is_new);
        let now = service.0.env.clock.now();
        if let Some(view) = view
            && let Some(profile) = view.profile
            && let Some(found) = self.read(service, is_local).await
        {
            let catalog = ClassCatalog::new(&found, profile);
            let lacks = space::has_run_out(&view, &catalog);
            self.lack_began = lacks.then(|| self.lack_began.unwrap_or(now));
            let mark = DocumentKey::cluster(SPACE_SHORTAGE, "");
            let is_spilling = &service.0.views.classes.is_spilling;
            is_spilling.store(found.get(&mark).is_some(), Ordering::Relaxed);
            let wanted = found.get(&DocumentKey::cluster(SPACE_WANTED, ""));
            let wanted = wanted.map_or(0, |document| document.revision);
            if self
                .wanted
                .replace(wanted)
                .is_some_and(|last| last < wanted)
            {
                self.wanted_until = now + LACK_MIN;
            }
            self.checked = view.revision;
        }
        let lasts = |began: Duration| now.saturating_sub(began) >= LACK_MIN;
        let is_short = self.lack_began.is_some_and(lasts) || now < self.wanted_until;
        let shortage = &service.0.views.classes.shortage;
        shortage.store(is_short, Ordering::Relaxed);
    }

    async fn read(&self, service: &MetadataService, is_local: bool) -> Option<Arc<Documents>> {
        if !is_local {
            let refresh = service.0.stop.run_until_cancelled(self.remote.refresh());
            return refresh.await?.ok();
        }
        let group = service.group(PartitionId::ROOT).ok()?;
        let found =
            group.with_rows(|rows| documents::of_kinds(rows, WATCHED_KINDS).map_err(read::failed));
        found.ok().map(Arc::new)
    }
}

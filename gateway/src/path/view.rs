//! The gateway's cached copy of the root state and its documents, valid under a lease.
//!
//! A worker long-polls the metadata service for changes. Each response confirms the view as of the
//! time that its request was sent. A view not confirmed within the lease must not be used, because
//! a bucket, policy or volume may have changed (PROTOCOLS 6). Requests then wait for the next
//! confirmation, so an election only delays them. Each request also names the revision that is in
//! force here, which lets the root leader acknowledge a change before the lease has ended.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::class::ClassCatalog;
use enfilade_meta::api::document::Documents;
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::root::{Bucket, RootView};
use enfilade_meta::api::watch::LeaseHolder;
use enfilade_meta::client::documents::DocumentCache;
use enfilade_meta::env::Env;
use enfilade_meta::workers::Supervisor;
use enfilade_placement::{BucketId, Epoch, GatewayId, Volume, VolumeId, VolumeState};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::path::settings::ViewSettings;

/// How many leases a request waits for a stale view to be confirmed: longer than an election.
const WAIT_LEASES: u32 = 4;

/// The view was not confirmed in time: refuse the request (S3: 503).
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the metadata service has not confirmed the cluster's state for {0:?}")]
pub struct StaleView(pub Duration);

/// The last known root state, and a cache of the volumes that it omits.
pub struct View {
    shared: Arc<Shared>,
    _workers: Supervisor,
}

struct Shared {
    id: GatewayId,
    settings: ViewSettings,
    env: Env,
    metadata: Arc<dyn MetadataClient>,
    root: watch::Sender<Arc<RootView>>,
    documents: DocumentCache,
    /// The classes and pools, and the revision of the documents from which they were parsed.
    catalog: ArcSwapOption<(u64, Arc<ClassCatalog>)>,
    /// The send time of the latest request that confirmed the view.
    confirmed: watch::Sender<Option<Duration>>,
    volumes: Mutex<VolumeCache>,
    bucket_names: Mutex<BucketNames>,
}

impl View {
    /// Starts a supervised worker that follows the root state until the view is dropped.
    ///
    /// Must be called within a tokio runtime.
    pub fn start(settings: ViewSettings, env: Env, metadata: Arc<dyn MetadataClient>) -> Arc<Self> {
        let shared = Arc::new(Shared {
            id: GatewayId::new(env.random.next_u128()),
            volumes: Mutex::new(VolumeCache::new(settings.volumes_max)),
            bucket_names: Mutex::default(),
            catalog: ArcSwapOption::empty(),
            documents: DocumentCache::new(Arc::clone(&metadata)),
            settings,
            env,
            metadata,
            root: watch::Sender::new(Arc::default()),
            confirmed: watch::Sender::new(None),
        });
        let workers = Supervisor::new(Arc::clone(&shared.env.clock), CancellationToken::new());
        let followed = Arc::clone(&shared);
        workers.spawn("gateway_view", move || follow(Arc::clone(&followed)));
        Arc::new(Self {
            shared,
            _workers: workers,
        })
    }

    /// The last known root state, however stale; revision 0 before the first response.
    pub fn root(&self) -> Arc<RootView> {
        Arc::clone(&self.shared.root.borrow())
    }

    /// The documents. They are at least as new as any root state returned before, so the lease
    /// covers them: call [`View::fresh`] or [`View::wait_fresh`] first.
    pub fn documents(&self) -> Arc<Documents> {
        self.shared.documents.current()
    }

    /// The storage classes and pools in [`View::documents`]; `None` before the first root state.
    pub fn catalog(&self) -> Option<Arc<ClassCatalog>> {
        let documents = self.documents();
        if let Some(cached) = &*self.shared.catalog.load()
            && cached.0 == documents.revision()
        {
            return Some(Arc::clone(&cached.1));
        }
        let catalog = Arc::new(ClassCatalog::new(&documents, self.root().profile?));
        let entry = (documents.revision(), Arc::clone(&catalog));
        self.shared.catalog.store(Some(Arc::new(entry)));
        Some(catalog)
    }

    /// The root state, if it was confirmed within the lease.
    ///
    /// # Errors
    /// When the lease has expired; no decision may rely on the view then (PROTOCOLS 6).
    pub fn fresh(&self) -> Result<Arc<RootView>, StaleView> {
        let confirmed = *self.shared.confirmed.borrow();
        let now = self.shared.env.clock.now();
        let age = confirmed.map_or(Duration::MAX, |at| now.saturating_sub(at));
        if age > self.shared.settings.lease {
            Err(StaleView(age))
        } else {
            Ok(self.root())
        }
    }

    /// As [`View::fresh`], but waits for a confirmation, by default up to 20 seconds.
    ///
    /// # Errors
    /// When none arrives in that time.
    pub async fn wait_fresh(&self) -> Result<Arc<RootView>, StaleView> {
        if let Ok(root) = self.fresh() {
            return Ok(root);
        }
        let mut confirmations = self.shared.confirmed.subscribe();
        let confirmed =
            async { while self.fresh().is_err() && confirmations.changed().await.is_ok() {} };
        tokio::select! {
            () = confirmed => {}
            () = self.shared.env.clock.sleep(self.shared.settings.lease * WAIT_LEASES) => {}
        }
        self.fresh()
    }

    /// The longest time for which a gateway acts on a state that has changed.
    pub(crate) fn lease(&self) -> Duration {
        self.shared.settings.lease
    }

    /// Subscribes to changes of the root state.
    pub fn changes(&self) -> watch::Receiver<Arc<RootView>> {
        self.shared.root.subscribe()
    }

    /// Fetches the current root state and documents.
    ///
    /// # Errors
    /// When the metadata request fails.
    pub async fn refresh(&self) -> Result<Arc<RootView>, MetadataError> {
        self.shared.ask(0, Duration::ZERO).await?;
        Ok(self.root())
    }

    /// Looks up a bucket by id in the last known root state.
    pub(crate) fn bucket(&self, id: BucketId) -> Option<Bucket> {
        let root = self.root();
        self.shared.bucket_names.lock().find(&root, id).cloned()
    }

    /// Looks up a volume; `None` if it never existed or is retired.
    ///
    /// # Errors
    /// When it is not cached and the metadata request fails.
    pub async fn volume(&self, id: VolumeId) -> Result<Option<Arc<Volume>>, MetadataError> {
        if let Some(volume) = self.known(id) {
            return Ok(Some(volume));
        }
        self.fetch(id).await
    }

    /// Like [`View::volume`], after a node has reported that `epoch` is stale or that a member has
    /// moved. Queries the metadata service unless a newer epoch is cached.
    ///
    /// # Errors
    /// When the metadata request fails.
    pub async fn volume_after(
        &self,
        id: VolumeId,
        epoch: Epoch,
    ) -> Result<Option<Arc<Volume>>, MetadataError> {
        match self.known(id) {
            Some(volume) if volume.epoch > epoch => Ok(Some(volume)),
            _ => self.fetch(id).await,
        }
    }

    fn known(&self, id: VolumeId) -> Option<Arc<Volume>> {
        let open = self.shared.root.borrow().volumes.get(&id).cloned();
        let remembered = self.shared.volumes.lock().get(id);
        match (open, remembered) {
            (Some(open), Some(other)) if other.epoch > open.epoch => Some(other),
            (Some(open), _) => Some(Arc::new(open)),
            (None, other) => other,
        }
    }

    async fn fetch(&self, id: VolumeId) -> Result<Option<Arc<Volume>>, MetadataError> {
        let found = self.shared.metadata.volumes(&[id]).await?;
        let is_there = |one: &Volume| one.id == id && one.state != VolumeState::Retired;
        let Some(volume) = found.into_iter().find(is_there) else {
            return Ok(None);
        };
        let volume = Arc::new(volume);
        self.shared.volumes.lock().insert(Arc::clone(&volume));
        Ok(Some(volume))
    }
}

impl Shared {
    /// Requests a root state newer than `since`, and applies the response.
    async fn ask(&self, since: u64, wait: Duration) -> Result<(), MetadataError> {
        let asked = self.env.clock.now();
        let holder = LeaseHolder {
            gateway: self.id,
            in_force: self.root.borrow().revision,
        };
        let heard = self.metadata.lease_view(holder, since, wait).await?;
        let order = |root: &RootView| (root.incarnation, root.revision);
        // Every document change raises the revision. Documents are published first, so that no
        // request sees a bucket without its policy, or a confirmed view with a revoked key.
        let changed = order(&heard) > order(&self.root.borrow());
        if changed {
            self.documents.refresh().await?;
        }
        let mut current = false;
        self.root.send_if_modified(|root| {
            let change = order(&heard).cmp(&order(root));
            current = change.is_ge();
            if change.is_gt() {
                *root = heard;
            }
            change.is_gt()
        });
        if current {
            self.confirmed
                .send_modify(|confirmed| *confirmed = (*confirmed).max(Some(asked)));
        }
        Ok(())
    }
}

/// Follows the root state until the task is aborted.
async fn follow(shared: Arc<Shared>) {
    let mut wait = shared.settings.poll;
    loop {
        let (since, asked) = (shared.root.borrow().revision, shared.env.clock.now());
        let answer = shared.ask(since, wait).await;
        // A slow response confirms only an old state, and requests may be waiting, so the next
        // request must not long-poll.
        let late = shared.env.clock.now().saturating_sub(asked) > shared.settings.lease / 2;
        wait = match late {
            true => Duration::ZERO,
            false => shared.settings.poll,
        };
        if let Err(error) = answer {
            tracing::warn!(%error, "failed to refresh the cluster view; retrying");
            shared.env.clock.sleep(shared.settings.retry).await;
        }
    }
}

/// The names of the buckets that were looked up by id. Only the first lookup scans the view.
#[derive(Default)]
struct BucketNames(HashMap<BucketId, String>);

impl BucketNames {
    fn find<'a>(&mut self, root: &'a RootView, id: BucketId) -> Option<&'a Bucket> {
        if let Some(name) = self.0.get(&id) {
            // A bucket is never renamed, but its name may be reused.
            return root.buckets.get(name).filter(|bucket| bucket.id == id);
        }
        let bucket = root.buckets.values().find(|bucket| bucket.id == id)?;
        if self.0.len() >= 2 * root.buckets.len() {
            self.0.clear();
        }
        self.0.insert(id, bucket.name.clone());
        Some(bucket)
    }
}

/// A bounded, two-generation cache of volumes. The old generation is evicted when the young one is
/// full.
struct VolumeCache {
    half: usize,
    young: HashMap<VolumeId, Arc<Volume>>,
    old: HashMap<VolumeId, Arc<Volume>>,
}

impl VolumeCache {
    fn new(max: usize) -> Self {
        Self {
            half: (max / 2).max(1),
            young: HashMap::new(),
            old: HashMap::new(),
        }
    }

    fn get(&mut self, id: VolumeId) -> Option<Arc<Volume>> {
        if let Some(volume) = self.young.get(&id) {
            return Some(Arc::clone(volume));
        }
        let volume = self.old.remove(&id)?;
        self.insert(Arc::clone(&volume));
        Some(volume)
    }

    /// Keeps the newest epoch.
    fn insert(&mut self, volume: Arc<Volume>) {
        let known = self
            .young
            .get(&volume.id)
            .or_else(|| self.old.get(&volume.id));
        if known.is_some_and(|known| known.epoch > volume.epoch) {
            return;
        }
        if self.young.len() >= self.half {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(volume.id, volume);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::path::tests::{Cluster, profile};
    use enfilade_meta::api::document::{DocumentEdit, DocumentKey};
    use enfilade_meta::api::root::RootCommand;
    use enfilade_meta::testing::eventually;
    use enfilade_placement::Profile;

    fn volume(id: u64, epoch: u64) -> Arc<Volume> {
        Arc::new(Volume {
            id: VolumeId::new(id),
            profile: Profile::new(2, 1).unwrap(),
            members: vec![None; 3],
            epoch: Epoch::new(epoch),
            state: enfilade_placement::VolumeState::Sealed,
            bytes: 0,
            violation: false,
        })
    }

    #[test]
    fn remembered_volumes_are_bounded_and_those_in_use_stay() {
        let mut remembered = VolumeCache::new(8);
        for id in 0..100 {
            remembered.insert(volume(id, 1));
            assert!(remembered.get(VolumeId::new(0)).is_some(), "{id}");
            assert!(remembered.young.len() + remembered.old.len() <= 8);
        }
        assert!(remembered.get(VolumeId::new(50)).is_none());
    }

    #[test]
    fn a_bucket_is_not_found_through_a_reused_name_and_names_are_bounded() {
        let (mut root, mut names) = (RootView::default(), BucketNames::default());
        for number in 1..20 {
            let bucket = Bucket {
                id: BucketId::new(number),
                name: "reused".to_owned(),
                owner: String::new(),
                created_ms: 0,
                revision: 1,
                versioning: enfilade_meta::api::command::Versioning::Off,
                deleting: false,
                etag: Default::default(),
                pending: None,
            };
            root.buckets.insert(bucket.name.clone(), bucket.clone());
            assert_eq!(names.find(&root, BucketId::new(number - 1)), None);
            for _ in 0..2 {
                assert_eq!(names.find(&root, bucket.id), Some(&bucket));
            }
            assert!((1..=2).contains(&names.0.len()));
        }
    }

    #[test]
    fn an_older_epoch_does_not_replace_a_newer() {
        let mut remembered = VolumeCache::new(8);
        remembered.insert(volume(1, 3));
        remembered.insert(volume(1, 2));
        assert_eq!(
            remembered.get(VolumeId::new(1)).unwrap().epoch,
            Epoch::new(3)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_view_that_is_not_confirmed_in_time_is_refused_until_it_is_again() {
        let cluster = Cluster::bare(profile("2+1"), 3, |_| {}).await;
        let settings = ViewSettings {
            poll: Duration::from_millis(10),
            retry: Duration::from_millis(5),
            lease: Duration::from_millis(300),
            ..ViewSettings::default()
        };
        let view = View::start(settings, Env::real(), cluster.metadata.clone());
        assert!(view.fresh().is_err());
        eventually(async || view.fresh().is_ok()).await;
        cluster.metadata.set_silent(true);
        eventually(async || view.fresh().is_err()).await;
        assert!(view.root().revision > 0);
        cluster.metadata.set_silent(false);
        eventually(async || view.fresh().is_ok()).await;
    }

    /// PROTOCOLS 6.
    #[tokio::test(start_paused = true)]
    async fn a_request_waits_through_an_election_and_not_for_ever() {
        let cluster = Cluster::bare(profile("2+1"), 3, |_| {}).await;
        cluster.metadata.set_silent(true);
        let view = |lease| {
            let settings = ViewSettings {
                lease,
                ..ViewSettings::default()
            };
            View::start(settings, Env::real(), cluster.metadata.clone())
        };
        assert!(view(Duration::from_millis(10)).wait_fresh().await.is_err());
        let patient = view(Duration::from_secs(60));
        let election = async {
            tokio::time::sleep(Duration::from_millis(50)).await;
            cluster.metadata.set_silent(false);
        };
        let (root, ()) = tokio::join!(patient.wait_fresh(), election);
        assert!(root.unwrap().revision > 0);
    }

    /// PROTOCOLS 6.
    #[tokio::test(start_paused = true)]
    async fn a_root_state_is_never_published_before_its_documents() {
        let cluster = Cluster::bare(profile("2+1"), 3, |_| {}).await;
        let key = DocumentKey::cluster("user", "alice");
        for edit in [
            DocumentEdit::put(key.clone(), "{}"),
            DocumentEdit::delete(key.clone()),
        ] {
            let exists = edit.body.is_some();
            let (edits, expected) = (vec![edit], None);
            cluster
                .root(RootCommand::EditDocuments { edits, expected })
                .await;
            let now = cluster.metadata.watch(0, Duration::ZERO).await.unwrap();
            let mut changes = cluster.view.changes();
            let heard = changes.wait_for(|root| root.revision >= now.revision);
            drop(heard.await.unwrap());
            assert_eq!(cluster.view.documents().get(&key).is_some(), exists);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn changes_are_heard_and_volumes_that_left_the_view_are_asked_for() {
        let cluster = Cluster::bare(profile("2+1"), 3, |_| {}).await;
        let opened = cluster.open(0, &[]).await;
        eventually(async || cluster.view.root().volumes.contains_key(&opened.id)).await;
        cluster
            .root(RootCommand::SealVolume {
                volume: opened.id,
                epoch: opened.epoch,
            })
            .await;
        let (volume, epoch) = (opened.id, opened.epoch.next());
        cluster
            .root(RootCommand::VolumeFenced {
                volume,
                epoch,
                member: 0,
                bytes: 1,
            })
            .await;
        eventually(async || !cluster.view.root().volumes.contains_key(&opened.id)).await;
        let sealed = cluster.view.volume(opened.id).await.unwrap().unwrap();
        assert_eq!(
            (sealed.epoch, sealed.members.clone()),
            (epoch, opened.members)
        );
        assert_eq!(cluster.view.volume(VolumeId::new(99)).await.unwrap(), None);
        cluster.metadata.set_silent(true);
        assert_eq!(cluster.view.volume(opened.id).await.unwrap(), Some(sealed));
        assert!(cluster.view.volume_after(opened.id, epoch).await.is_err());
    }
}

//! A gateway's clients of the remotes, and their health.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use enfilade_crypto::Keyring;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::document::{DocumentEdit, Documents};
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::root::RootCommand;
use enfilade_meta::env::{self, Env};
use enfilade_meta::workers::Supervisor;
use enfilade_placement::RequestId;
use enfilade_remote::s3::S3Client;
use enfilade_remote::webhook::Webhook;
use enfilade_remote::{Meter, RemoteError, TierStore};
use parking_lot::Mutex;
use prometheus::Registry;
use tokio::sync::OnceCell;
use tokio_util::sync::CancellationToken;

use super::metrics::{RemoteMetrics, Traffic};
use super::progress::{BUSY_PERIOD, IDLE_PERIOD, LATER_STATE, Progress, Watch};
use super::{Remote, RemoteKind, Tally, identity};
use crate::path::view::View;

/// The time between checks of each tier. A check is one small read.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// The time for which a marker's owner is trusted. A former owner stops writing after it.
pub const OWNER_LEASE: Duration = Duration::from_secs(2);
/// The further reads that must name an unexpected owner. The marker has no checksum, and one
/// corrupt download must not make a tier read-only.
const CONFIRMATIONS: usize = 2;

/// The remotes as this gateway sees them.
pub struct Remotes {
    env: Env,
    view: Arc<View>,
    metadata: Arc<dyn MetadataClient>,
    keyring: Keyring,
    metrics: RemoteMetrics,
    cache: Mutex<Cache>,
    workers: Supervisor,
}

#[derive(Default)]
struct Cache {
    /// The snapshot that the entries were parsed from.
    documents: Weak<Documents>,
    entries: BTreeMap<RemoteId, Arc<Entry>>,
}

/// The state of one remote. It is replaced when the remote's document changes.
struct Entry {
    remote: Arc<Remote>,
    client: OnceCell<Client>,
    /// The marker's owner, and the start of the read that found it.
    owner: Mutex<Option<(String, Duration)>>,
    /// The start and the result of the last read on behalf of writers, which all wait for one.
    asked: tokio::sync::Mutex<Option<(Duration, Result<String, RemoteError>)>>,
    progress: Watch,
    fault: Mutex<Option<String>>,
    /// The time of the first failure since the last success.
    failing_since: Mutex<Option<Duration>>,
    traffic: Arc<Traffic>,
}

impl Entry {
    fn new(remote: Remote, metrics: &RemoteMetrics) -> Self {
        Self {
            traffic: Arc::new(metrics.traffic(&remote)),
            remote: Arc::new(remote),
            client: OnceCell::new(),
            owner: Mutex::default(),
            asked: tokio::sync::Mutex::default(),
            progress: Watch::default(),
            fault: Mutex::default(),
            failing_since: Mutex::default(),
        }
    }

    async fn read_owner(&self, env: &Env, store: &TierStore) -> Result<String, RemoteError> {
        let start = env.clock.now();
        let owner = store.expected_marker().await?.owner;
        if owner != self.remote.owner {
            for _ in 0..CONFIRMATIONS {
                if store.expected_marker().await?.owner != owner {
                    return Err(RemoteError::Unavailable(format!(
                        "cannot read the owner of tier {}: its marker differs from one read to \
                         the next; retry shortly",
                        self.remote.name
                    )));
                }
            }
        }
        *self.owner.lock() = Some((owner.clone(), start));
        Ok(owner)
    }

    /// The owner in the document, unless that is `us`; then the owner in the marker.
    async fn owner(&self, env: &Env, store: &TierStore, us: &str) -> Result<String, RemoteError> {
        if self.remote.owner != us {
            return Ok(self.remote.owner.clone());
        }
        let trusted = || {
            let (owner, at) = self.owner.lock().clone()?;
            (env.clock.now().saturating_sub(at) < OWNER_LEASE).then_some(owner)
        };
        if let Some(owner) = trusted() {
            return Ok(owner);
        }
        let (arrived, mut asked) = (env.clock.now(), self.asked.lock().await);
        match (trusted(), &*asked) {
            (Some(owner), _) => Ok(owner),
            (None, Some((start, result))) if *start > arrived => result.clone(),
            _ => {
                let (start, result) = (env.clock.now(), self.read_owner(env, store).await);
                *asked = Some((start, result.clone()));
                result
            }
        }
    }

    fn require(&self, owner: &str, us: &str) -> Result<(), RemoteError> {
        let name = &self.remote.name;
        match owner == us {
            true => Ok(()),
            false => Err(RemoteError::Denied(format!(
                "tier {name} is read-only: it belongs to {owner}, and this cluster is {us}; take \
                 it over with `enfilade tier claim {name}`"
            ))),
        }
    }
}

#[derive(Clone)]
enum Client {
    Tier(TierStore),
    Bucket(S3Client),
    Webhook(Webhook),
}

impl Remotes {
    /// Creates the cache. It contacts no remote until one is used, or [`Self::start_checks`].
    pub(crate) fn new(
        env: Env,
        view: Arc<View>,
        metadata: Arc<dyn MetadataClient>,
        keyring: Keyring,
        registry: &Registry,
    ) -> prometheus::Result<Arc<Self>> {
        let clock = Arc::clone(&env.clock);
        Ok(Arc::new(Self {
            metrics: RemoteMetrics::new(registry)?,
            cache: Mutex::default(),
            workers: Supervisor::new(clock, CancellationToken::new()),
            env,
            view,
            metadata,
            keyring,
        }))
    }

    /// Starts a worker that checks the remotes until this is dropped.
    pub(crate) fn start_checks(self: &Arc<Self>) {
        let (weak, clock) = (Arc::downgrade(self), Arc::clone(&self.env.clock));
        self.workers.spawn("gateway_remotes", move || {
            let (weak, clock) = (weak.clone(), Arc::clone(&clock));
            async move {
                loop {
                    clock.sleep(PROBE_INTERVAL).await;
                    match weak.upgrade() {
                        Some(remotes) => remotes.check_all().await,
                        None => return,
                    }
                }
            }
        });
    }

    /// The remotes whose last operation failed, by name, with the error.
    pub fn faults(&self) -> BTreeMap<String, String> {
        let fault = |one: &Arc<Entry>| Some((one.remote.name.clone(), one.fault.lock().clone()?));
        self.with_entries(|entries| entries.values().filter_map(fault).collect())
    }

    /// Whether the last operation on a remote failed.
    pub(crate) fn is_failing(&self, id: RemoteId) -> bool {
        self.fault(id).is_some()
    }

    /// The time for which every operation of this gateway on a remote has failed.
    pub(crate) fn outage(&self, id: RemoteId) -> Option<Duration> {
        let since = (*self.cached(id)?.failing_since.lock())?;
        Some(self.env.clock.now().saturating_sub(since))
    }

    /// The error of the last operation on a remote, if that failed.
    pub(crate) fn fault(&self, id: RemoteId) -> Option<String> {
        self.cached(id)?.fault.lock().clone()
    }

    /// Whether a remote responds to a request that concerns no object. A webhook has none, so its
    /// last response counts.
    pub(crate) async fn responds(&self, id: RemoteId) -> bool {
        match self.client(id).await {
            Ok((_, Client::Tier(store))) => store.expected_marker().await.is_ok(),
            Ok((_, Client::Bucket(client))) => client.probe().await.is_ok(),
            Ok((_, Client::Webhook(_))) => !self.is_failing(id),
            Err(_) => false,
        }
    }

    /// Gives this gateway an equal part of a remote's bandwidth limit.
    pub(crate) fn share_bandwidth(&self, id: RemoteId, gateways: u64) {
        if let Some(entry) = self.cached(id) {
            entry.traffic.gateways.store(gateways, Ordering::Relaxed);
        }
    }

    /// Looks up a remote in the cached documents.
    pub(crate) fn get(&self, id: RemoteId) -> Option<Arc<Remote>> {
        self.cached(id).map(|entry| Arc::clone(&entry.remote))
    }

    /// Looks up a remote by its exact name.
    pub(crate) fn named(&self, name: &str) -> Option<Arc<Remote>> {
        self.all().into_iter().find(|remote| remote.name == name)
    }

    /// All remotes, by id.
    pub(crate) fn all(&self) -> Vec<Arc<Remote>> {
        let remote = |entry: &Arc<Entry>| Arc::clone(&entry.remote);
        self.with_entries(|entries| entries.values().map(remote).collect())
    }

    /// The client of a tier, for reads.
    pub(crate) async fn tier(&self, id: RemoteId) -> Result<TierStore, RemoteError> {
        match self.client(id).await? {
            (_, Client::Tier(store)) => Ok(store),
            (entry, _) => Err(wrong_kind(&entry.remote, RemoteKind::Tier)),
        }
    }

    /// The client of a tier, for writes and deletes. Both the document and the marker must name
    /// this cluster. That holds only for [`OWNER_LEASE`], so call it again before a later change.
    ///
    /// Call it after committing the intent of a copy: either the call then sees the tier's removal,
    /// or the removal sees the copy.
    pub(crate) async fn owned_tier(&self, id: RemoteId) -> Result<TierStore, RemoteError> {
        let root = self.view.wait_fresh().await;
        let root = root.map_err(|error| RemoteError::Unavailable(error.to_string()))?;
        let (entry, store) = match self.client(id).await? {
            (entry, Client::Tier(store)) => (entry, store),
            (entry, _) => return Err(wrong_kind(&entry.remote, RemoteKind::Tier)),
        };
        let (name, us) = (&entry.remote.name, identity(&root, &self.view.documents()));
        if entry.remote.removing {
            let text = format!("tier {name} is being removed");
            return Err(RemoteError::Unavailable(text));
        }
        // All jobs share these checks, so the one that happens to run them does not pay for them.
        let owner = Tally::exempt(entry.owner(&self.env, &store, &us)).await;
        let owner = owner.inspect_err(|error| self.report(id, Err(&error.to_string())))?;
        entry.require(&owner, &us)?;
        if !entry.progress.is_fresh(self.env.clock.now(), BUSY_PERIOD)
            && Tally::exempt(Box::pin(self.is_behind(&entry, &store, BUSY_PERIOD))).await?
        {
            entry.require(LATER_STATE, &us)?;
        }
        Ok(store)
    }

    /// Whether this cluster is an older image of the owner that the marker names.
    async fn is_behind(
        &self,
        entry: &Entry,
        store: &TierStore,
        period: Duration,
    ) -> Result<bool, RemoteError> {
        let (tier, root) = (&*entry.remote, self.view.root());
        let us = identity(&root, &self.view.documents());
        let progress = Progress::of(self.metadata.as_ref(), tier, store, &us);
        entry.progress.is_behind(&progress, &self.env, period).await
    }

    /// Whether the cached document of a tier names this cluster as its owner.
    pub(crate) fn owns(&self, id: RemoteId) -> bool {
        let is_owned = |tier: Arc<Remote>| tier.is_owned(&self.view.root(), &self.view.documents());
        self.get(id).is_some_and(is_owned)
    }

    /// As [`Self::owns`], from the latest document and marker.
    pub(crate) async fn confirm_owner(&self, id: RemoteId) -> Result<bool, RemoteError> {
        let refreshed = self.view.refresh().await;
        refreshed.map_err(|error| RemoteError::Unavailable(error.to_string()))?;
        let (entry, client) = self.client(id).await?;
        match client {
            Client::Tier(store) if self.owns(id) => {
                let owned = self.check_owner(&entry, &store).await;
                owned.inspect_err(|error| self.report(id, Err(&error.to_string())))
            }
            _ => Ok(false),
        }
    }

    /// The client of a remote bucket.
    pub(crate) async fn bucket(&self, id: RemoteId) -> Result<S3Client, RemoteError> {
        match self.client(id).await? {
            (_, Client::Bucket(client)) => Ok(client),
            (entry, _) => Err(wrong_kind(&entry.remote, RemoteKind::Bucket)),
        }
    }

    /// The client of a webhook.
    pub(crate) async fn webhook(&self, id: RemoteId) -> Result<Webhook, RemoteError> {
        match self.client(id).await? {
            (_, Client::Webhook(client)) => Ok(client),
            (entry, _) => Err(wrong_kind(&entry.remote, RemoteKind::Webhook)),
        }
    }

    /// Records the outcome of an operation for the metrics and `status`. Only changes are logged.
    pub(crate) fn report(&self, id: RemoteId, outcome: Result<(), &str>) {
        let Some(entry) = self.cached(id) else {
            return;
        };
        let (remote, metrics) = (entry.remote.name.as_str(), &self.metrics);
        let mut fault = entry.fault.lock();
        match (outcome, fault.is_some()) {
            (Err(error), false) => tracing::warn!(remote, error, "a remote failed"),
            (Ok(()), true) => tracing::info!(remote, "a remote works again"),
            _ => {}
        }
        *fault = outcome.err().map(str::to_owned);
        let mut since = entry.failing_since.lock();
        *since = (outcome.is_err()).then(|| since.unwrap_or_else(|| self.env.clock.now()));
        let (up, errors) = (&metrics.up, &metrics.errors);
        up.with_label_values(&[remote]).set(outcome.is_ok().into());
        errors
            .with_label_values(&[remote])
            .inc_by(outcome.is_err().into());
    }

    fn cached(&self, id: RemoteId) -> Option<Arc<Entry>> {
        self.with_entries(|entries| entries.get(&id).cloned())
    }

    fn with_entries<T>(&self, read: impl FnOnce(&BTreeMap<RemoteId, Arc<Entry>>) -> T) -> T {
        let mut cache = self.cache.lock();
        let documents = self.view.documents();
        if !std::ptr::eq(cache.documents.as_ptr(), Arc::as_ptr(&documents)) {
            let mut old = std::mem::take(&mut cache.entries);
            for remote in super::all(&documents) {
                let id = remote.id;
                let unchanged = old.get(&id).is_some_and(|entry| *entry.remote == remote);
                let kept = unchanged.then(|| old.remove(&id)).flatten();
                let entry = kept.unwrap_or_else(|| Arc::new(Entry::new(remote, &self.metrics)));
                cache.entries.insert(id, entry);
            }
            for entry in old.values() {
                let name = &entry.remote.name;
                self.metrics.forget(name);
                if cache.entries.values().all(|new| new.remote.name != *name) {
                    self.metrics.forget_traffic(name);
                }
            }
            cache.documents = Arc::downgrade(&documents);
        }
        read(&cache.entries)
    }

    async fn client(&self, id: RemoteId) -> Result<(Arc<Entry>, Client), RemoteError> {
        // A record can name a remote that was added after the last refresh.
        if self.cached(id).is_none() {
            let refreshed = self.view.refresh().await;
            refreshed.map_err(|error| RemoteError::Unavailable(error.to_string()))?;
        }
        let unknown = || RemoteError::Unavailable(format!("remote {id} is not registered"));
        let entry = self.cached(id).ok_or_else(unknown)?;
        let client = entry.client.get_or_try_init(|| async {
            let (remote, keyring) = (Arc::clone(&entry.remote), self.keyring.clone());
            let meter = Meter::new(Arc::<Traffic>::clone(&entry.traffic));
            // Opening reads the system's certificates.
            let opened = env::spawn_blocking(move || open(&remote, &keyring, meter)).await;
            opened.map_err(|error| RemoteError::Unavailable(error.to_string()))?
        });
        let client = client.await.cloned();
        let client = client.inspect_err(|error| self.report(id, Err(&error.to_string())))?;
        Ok((entry, client))
    }

    /// Reads the marker, and returns whether this cluster owns the tier. If another cluster has
    /// claimed it, the document records that, so that only a new claim ends the read-only state.
    async fn check_owner(&self, entry: &Entry, store: &TierStore) -> Result<bool, RemoteError> {
        // A claim writes the marker before the document, so they are read in the opposite order.
        let documents = self.view.documents();
        let mut owner = entry.read_owner(&self.env, store).await?;
        let tier = super::by_id(&documents, entry.remote.id);
        let Some(mut tier) = tier.filter(|tier| tier.is_owned(&self.view.root(), &documents))
        else {
            return Ok(false);
        };
        if tier.owner == owner {
            if !Box::pin(self.is_behind(entry, store, IDLE_PERIOD)).await? {
                return Ok(true);
            }
            LATER_STATE.clone_into(&mut owner);
        }
        tracing::warn!(tier = tier.name, owner, "another cluster claimed a tier");
        tier.owner = owner;
        let revision = documents.get(&tier.key()).map_or(0, |one| one.revision);
        let edits = vec![DocumentEdit::put(tier.key(), tier.encode()).expecting(revision)];
        let (request, expected) = (RequestId::new(self.env.random.next_u128()), None);
        let command = RootCommand::EditDocuments { edits, expected };
        let stored = self.metadata.root(request, command).await;
        match stored.and(self.view.refresh().await) {
            Ok(_) if !self.owns(tier.id) => Ok(false),
            _ => Err(RemoteError::Unavailable(format!(
                "the owner of tier {} is changing; retry shortly",
                tier.name
            ))),
        }
    }

    pub(super) async fn check_all(&self) {
        let remotes = self.all();
        let tiers = || remotes.iter().filter(|one| one.kind == RemoteKind::Tier);
        if tiers().next().is_some()
            && let Ok(partitions) = self.metadata.work().status().await
        {
            let (usage, metrics) = (super::usage(&partitions), &self.metrics);
            for tier in tiers() {
                let usage = usage.get(&tier.id).copied().unwrap_or_default();
                let name = [tier.name.as_str()];
                metrics.bytes.with_label_values(&name).set(usage.bytes);
                metrics.damaged.with_label_values(&name).set(usage.damaged);
                let days = tier.options.billed_days(&tier.endpoint.location);
                metrics
                    .minimum_days
                    .with_label_values(&name)
                    .set(days.into());
            }
        }
        futures::future::join_all(remotes.iter().map(|remote| self.check(remote))).await;
    }

    /// Checks a tier, or a bucket that has failed. A webhook cannot be checked without an event.
    async fn check(&self, remote: &Remote) {
        // A counter must exist before its first error, or Prometheus computes no increase.
        let name = [remote.name.as_str()];
        self.metrics.errors.with_label_values(&name).inc_by(0);
        let outcome = match self.client(remote.id).await {
            Ok((entry, Client::Tier(store))) => {
                let (owned, gauge) = (self.check_owner(&entry, &store).await, &self.metrics.owned);
                owned.map(|owned| gauge.with_label_values(&name).set(owned.into()))
            }
            Ok((entry, Client::Bucket(client))) if entry.fault.lock().is_some() => {
                client.probe().await.map_err(RemoteError::from)
            }
            _ => return,
        };
        match outcome {
            Ok(()) => self.report(remote.id, Ok(())),
            // The check of a tier also needs the metadata service.
            Err(_) if self.view.refresh().await.is_err() && self.responds(remote.id).await => {}
            Err(error) => self.report(remote.id, Err(&error.to_string())),
        }
    }
}

fn open(remote: &Remote, keyring: &Keyring, meter: Meter) -> Result<Client, RemoteError> {
    let (endpoint, options) = (&remote.endpoint, &remote.options);
    let credentials = || remote.credentials(keyring);
    match remote.kind {
        RemoteKind::Tier => remote.metered_tier(keyring, meter).map(Client::Tier),
        RemoteKind::Bucket => {
            S3Client::open_with(endpoint, &credentials()?, options, meter).map(Client::Bucket)
        }
        RemoteKind::Webhook => {
            let endpoint = &remote.unsealed_endpoint(keyring)?;
            Webhook::open_with(endpoint, &credentials()?, options, meter).map(Client::Webhook)
        }
    }
}

fn wrong_kind(remote: &Remote, wanted: RemoteKind) -> RemoteError {
    let Remote { name, kind, .. } = remote;
    RemoteError::Rejected(format!("{name} is a {kind}, not a {wanted}"))
}

#[cfg(test)]
mod tests {
    use enfilade_remote::mock::{MockServer, response};
    use enfilade_remote::{Credentials, Location};

    use super::*;

    /// The owner that the cluster `us` learns from a tier whose successive responses name `owners`.
    async fn learnt(owners: &[&'static str]) -> Option<String> {
        let owners = Mutex::new(Vec::from(owners).into_iter());
        let server = MockServer::start(move |_| {
            let owner = owners.lock().next().expect("no read is needless");
            let marker = format!(r#"{{"format":1,"tier":"0000000000000000","owner":"{owner}"}}"#);
            let modified = ("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT");
            response(200, &[("etag", "\"0\""), modified], marker)
        });
        let server = server.await;
        let location: Location = "s3://bucket/prefix".parse().unwrap();
        let mut remote = Remote::new(RemoteId(1), "COLD", RemoteKind::Tier, location.into());
        (remote.owner, remote.endpoint.endpoint) = ("us".to_owned(), Some(server.url.clone()));
        let keys = Credentials::Keys {
            access_key: "access".to_owned(),
            secret_key: "secret".to_owned(),
        };
        let store = TierStore::open(&remote.endpoint, &keys).unwrap();
        let entry = Entry::new(remote, &RemoteMetrics::new(&Registry::new()).unwrap());
        let read = entry.read_owner(&Env::seeded(1), &store).await.ok();
        assert_eq!(entry.owner.into_inner().map(|(owner, _)| owner), read);
        read
    }

    #[tokio::test(start_paused = true)]
    async fn a_corrupt_download_of_the_marker_is_not_a_claim() {
        enfilade_meta::testing::pace();
        assert_eq!(learnt(&["us"]).await.unwrap(), "us");
        assert_eq!(learnt(&["them"; 3]).await.unwrap(), "them");
        for corrupt in [&["u3", "us"][..], &["u3", "5s"], &["u3", "u3", "us"]] {
            assert_eq!(learnt(corrupt).await, None, "{corrupt:?}");
        }
    }
}

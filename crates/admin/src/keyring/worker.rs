//! Reconciles the keys of this process with the manifest.
//!
//! A key is announced in the manifest before it is stored, so only one of several enclosures that
//! generate a key at once keeps its own. It is stored before its holder is recorded, and recorded
//! on m+1 enclosures before it is used.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use enfilade_crypto::{DataKey, KeyId};
use enfilade_meta::api::document::DocumentEdit;
use enfilade_meta::api::restore::FIRST_LIFE;
use enfilade_meta::api::root::{RootRefusal, RootView};
use enfilade_meta::workers::Supervisor;
use enfilade_placement::{Enclosure, EnclosureId, EnclosureState};
use futures::StreamExt as _;
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use super::Custodian;
use super::file::{KeyFile, Keys, MasterKey};
use super::manifest::{Entry, Manifest, cluster_size, guaranteed_holders, required_holders};
use super::notes::Notes;
use crate::model::keyring::KeyringStatus;

/// The pause between steps while nothing is left to do.
const PERIOD: Duration = Duration::from_secs(1);
/// The shortest pause between steps.
const PAUSE: Duration = Duration::from_millis(10);
/// The shortest time between two surveys of all enclosures by one process.
const SURVEY_PERIOD: Duration = Duration::from_secs(3);
/// A key that was never used is replaced if it cannot be obtained for this long.
pub(super) const ABANDON_AFTER: Duration = Duration::from_secs(20);
/// How long a new key waits before it replaces the active one, so that every running gateway can
/// read what the others encrypt with it.
const LEAD_TIME: Duration = Duration::from_millis(2500);
/// The number of enclosures that are contacted at once.
const CONCURRENCY: usize = 16;

/// The worker's state between steps.
#[derive(Default)]
pub(super) struct Progress {
    /// A generated key whose announcement may not have been committed.
    candidate: Option<MasterKey>,
    /// When all enclosures were last surveyed.
    surveyed: Option<Duration>,
    /// The key that is to replace the active one, and since when this process has held it.
    successor: Option<(KeyId, Duration)>,
    /// An unused key that could not be obtained, and since when.
    unobtainable: Option<(KeyId, Duration)>,
}

/// The outcome of a step.
pub(super) struct Step {
    /// The revision of the root state that it saw.
    revision: u64,
    /// Whether this process has nothing left to wait for.
    pub(super) settled: bool,
    /// Whether waiting briefly cannot help: a used key is missing, or enclosures are down.
    stuck: bool,
}

impl Custodian {
    /// Starts the worker, which runs until the result is dropped.
    pub fn start(self: &Arc<Self>) -> Supervisor {
        let workers = Supervisor::new(Arc::clone(&self.env.clock), CancellationToken::new());
        let custodian = Arc::clone(self);
        workers.spawn("keyring", move || Arc::clone(&custodian).run());
        workers
    }

    async fn run(self: Arc<Self>) {
        loop {
            match self.step().await {
                Ok(step) if step.settled || (step.stuck && self.keyring.active().is_some()) => {
                    self.env.clock.sleep(PERIOD).await;
                }
                Ok(step) => self.await_change(&step, PERIOD).await,
                Err(error) => {
                    tracing::debug!(error = format!("{error:#}"), "cannot update the keyring");
                    self.env.clock.sleep(PERIOD).await;
                }
            }
        }
    }

    /// Waits until this process holds all keys and the newest is active. It gives up after
    /// `patience`, or as soon as that needs an operator.
    pub async fn settle(&self, patience: Duration) {
        let settled = async {
            loop {
                match self.step().await {
                    Ok(step) if step.settled || step.stuck => return,
                    Ok(step) => self.await_change(&step, 20 * PAUSE).await,
                    Err(_) => self.env.clock.sleep(20 * PAUSE).await,
                }
            }
        };
        let _ = tokio::time::timeout(patience, settled).await;
    }

    async fn await_change(&self, step: &Step, timeout: Duration) {
        self.env.clock.sleep(PAUSE).await;
        // The next step reports a failure.
        let _ = self.metadata.watch_shared(step.revision, timeout).await;
    }

    /// Fetches missing keys, generates one if that is due, and updates the manifest.
    pub(super) fn step(&self) -> BoxFuture<'_, Result<Step>> {
        Box::pin(async move {
            let mut progress = self.progress.lock().await;
            let view = self.metadata.watch_shared(0, Duration::ZERO).await?;
            let (mut current, revision) = self.manifest().await?;
            self.keyring.set_active(current.active);
            if let Some(key) = &progress.candidate
                && current.keys.iter().any(|entry| entry.id == key.secret.id())
            {
                self.hold(Keys::from([(key.secret.id(), key.clone())]));
                progress.candidate = None;
            }
            let complete = self.fetch(&view, &current, &mut progress).await;
            let stored = self.sync_files().await;
            let held = self.held();

            let mut next = current.clone();
            next.adopt(&held);
            self.abandon(&mut next, &held, complete, &mut progress);
            for (enclosure, keys) in &stored {
                next.record(&view, *enclosure, keys);
            }
            if self.is_due(&next, &held, &mut progress) {
                next.activate(&view);
            }
            // The first key is generated only if a survey has shown that no earlier one exists.
            let may_generate = complete || !next.keys.is_empty();
            if let Some(creator) = stored
                .keys()
                .next()
                .filter(|_| next.wants_key() && may_generate)
            {
                Self::announce(&mut next, *creator, &mut progress);
            }
            if next != current {
                if self.publish(&next, revision).await? {
                    log_changes(&view, &current, &next);
                }
                current = self.manifest().await?.0;
                self.keyring.set_active(current.active);
            }
            let status = self.report(&view, &current);
            let lost = |entry: &Entry| entry.used && !held.contains_key(&entry.id) && complete;
            let live = view.topology.enclosures.values();
            let live = live.filter(|one| one.state < EnclosureState::Down);
            let recorded = stored.keys().all(|id| {
                let mut expected = current.clone();
                expected.record(&view, *id, &held.keys().copied().collect());
                expected == current
            });
            Ok(Step {
                revision: view.revision,
                settled: status.active.is_some()
                    && !status.rotating
                    && status.keys.iter().all(|key| key.held_here)
                    && (recorded || !self.file_errors.lock().is_empty()),
                stuck: current.keys.iter().any(lost) || live.count() < status.required_holders,
            })
        })
    }

    /// Reads the current manifest and its revision.
    pub(super) async fn manifest(&self) -> Result<(Manifest, u64)> {
        Manifest::read(&*self.documents.refresh().await?)
    }

    /// Replaces the manifest. Returns false if another process has changed it since `revision`.
    pub(super) async fn publish(&self, manifest: &Manifest, revision: u64) -> Result<bool> {
        let edit = DocumentEdit::put(Manifest::key(), serde_json::to_vec(manifest)?);
        match self
            .documents
            .edit(&self.env, vec![edit.expecting(revision)], None)
            .await?
        {
            Ok(_) => Ok(true),
            Err(RootRefusal::StaleDocument) => Ok(false),
            Err(refusal) => bail!("cannot update the keyring document: {refusal}"),
        }
    }

    /// Updates the metrics and the warnings of `enfilade status`.
    pub(super) fn report(&self, view: &RootView, manifest: &Manifest) -> KeyringStatus {
        // Notes that cannot be decoded prove no export.
        let (notes, _) = Notes::read(&self.documents.current()).unwrap_or_default();
        let mut status = manifest.status(view, &self.held(), &notes);
        status
            .warnings
            .extend(self.file_errors.lock().iter().cloned());
        self.metrics.set(&status);
        self.status.lock().clone_from(&status);
        status
    }

    /// Asks holders for the keys that this process lacks, and then all enclosures. Returns whether
    /// so many responded to such a survey that it has found every key that was ever used.
    async fn fetch(&self, view: &RootView, manifest: &Manifest, progress: &mut Progress) -> bool {
        let lacks = |entry: &&Entry| !self.held.lock().contains_key(&entry.id);
        let mut asked = BTreeSet::new();
        for entry in &manifest.keys {
            let holders = entry.live_holders(view);
            for peer in self.peers(view).filter(|peer| holders.contains(&peer.id)) {
                if lacks(&entry) && asked.len() <= required_holders(view) && asked.insert(peer.id) {
                    self.exchange(peer, &Keys::new()).await;
                }
            }
        }
        let (held, now) = (self.held(), self.env.clock.now());
        let is_enclosure = self.folders.lock().keys().any(Option::is_some);
        // A key without holders has usually just been announced.
        let mut lacking = manifest.keys.iter().filter(lacks);
        let overdue = progress
            .unobtainable
            .is_some_and(|(_, since)| now >= since + SURVEY_PERIOD);
        let searches = lacking.any(|entry| entry.used || overdue)
            || (manifest.keys.is_empty() && held.is_empty() && is_enclosure);
        // Nobody fetches from a gateway, so it offers the keys that the enclosures have lost.
        let is_orphan = |entry: &Entry| entry.holders.is_empty() && held.contains_key(&entry.id);
        let offers = !is_enclosure && manifest.keys.iter().any(is_orphan);
        let period = if manifest.keys.is_empty() {
            10 * PAUSE
        } else {
            SURVEY_PERIOD
        };
        if !(searches || offers) || progress.surveyed.is_some_and(|at| now < at + period) {
            return false;
        }
        progress.surveyed = Some(now);
        let responses = self
            .survey(view, &if offers { held } else { Keys::new() })
            .await;
        let local = self.folders.lock().keys().flatten().count();
        let readable = local.saturating_sub(self.file_errors.lock().len());
        responses + readable + guaranteed_holders(view) > cluster_size(view)
    }

    /// Exchanges keys with every other enclosure, and returns the number that responded.
    pub(super) async fn survey(&self, view: &RootView, offer: &Keys) -> usize {
        let exchanges: Vec<_> = self
            .peers(view)
            .map(|peer| self.exchange(peer, offer))
            .collect();
        let responses = futures::stream::iter(exchanges).buffer_unordered(CONCURRENCY);
        responses
            .fold(0, |count, responded| async move {
                count + usize::from(responded)
            })
            .await
    }

    /// The enclosures that run in other processes.
    fn peers<'a>(&self, view: &'a RootView) -> impl Iterator<Item = &'a Enclosure> + use<'a> {
        let local: BTreeSet<_> = self.folders.lock().keys().flatten().copied().collect();
        view.topology.enclosures.values().filter(move |one| {
            let embedded = one.shard_address.is_empty() && one.meta_address.is_empty();
            !local.contains(&one.id) && !embedded
        })
    }

    async fn exchange(&self, peer: &Enclosure, offer: &Keys) -> bool {
        let offer = KeyFile::new(self.cluster, offer);
        let reply = self.courier.exchange(&peer.admin_address, &offer).await;
        match reply.and_then(|file| file.verify(self.cluster)) {
            Ok(keys) => {
                self.hold(keys);
                true
            }
            Err(error) => {
                let error = format!("{error:#}");
                tracing::debug!(enclosure = %peer.id, error, "cannot exchange master keys");
                false
            }
        }
    }

    /// Drops a key that was never used and that no enclosure can supply, because its creator was
    /// lost right after announcing it. Another key is then generated in its place.
    fn abandon(&self, next: &mut Manifest, held: &Keys, complete: bool, progress: &mut Progress) {
        let now = self.env.clock.now();
        let lost = next
            .keys
            .iter()
            .find(|entry| !entry.used && !held.contains_key(&entry.id));
        progress.unobtainable = lost.map(|entry| match progress.unobtainable {
            Some((id, since)) if id == entry.id => (id, since),
            _ => (entry.id, now),
        });
        let Some((id, since)) = progress.unobtainable else {
            return;
        };
        if complete && now >= since + ABANDON_AFTER {
            tracing::warn!(key = %id, "replacing a master key that was lost before its first use");
            next.keys.retain(|entry| entry.id != id);
        } else {
            tracing::trace!(target: "guard", "a master key that may still arrive is kept");
        }
    }

    /// Whether the pending key may become active, once it has enough holders.
    fn is_due(&self, next: &Manifest, held: &Keys, progress: &mut Progress) -> bool {
        let Some(pending) = next.pending().filter(|entry| held.contains_key(&entry.id)) else {
            return false;
        };
        let now = self.env.clock.now();
        let known = progress.successor.filter(|(id, _)| *id == pending.id);
        let (_, since) = *progress
            .successor
            .insert(known.unwrap_or((pending.id, now)));
        next.active.is_none() || now >= since + LEAD_TIME
    }

    fn announce(next: &mut Manifest, creator: EnclosureId, progress: &mut Progress) {
        let generation = next.requested.max(1);
        let key = progress
            .candidate
            .take()
            .filter(|key| key.generation == generation);
        let key = key.unwrap_or_else(|| MasterKey {
            generation,
            secret: DataKey::generate(),
        });
        let (id, creator) = (key.secret.id(), Some(creator));
        next.add(Entry {
            id,
            generation,
            creator,
            used: false,
            holders: BTreeSet::new(),
        });
        progress.candidate = Some(key);
    }
}

fn log_changes(view: &RootView, before: &Manifest, after: &Manifest) {
    let generated = after.keys.iter().all(|entry| entry.creator.is_some());
    if before.keys.is_empty() && generated && view.incarnation != FIRST_LIFE {
        tracing::warn!(
            "the restored cluster has no keyring, so a new one is created; if it had one, add its \
             keys with `enfilade keyring import`"
        );
    }
    if let Some(key) = after.active.filter(|_| after.active != before.active) {
        tracing::info!(%key, "activated a master key; back it up with `enfilade keyring export`");
    }
}

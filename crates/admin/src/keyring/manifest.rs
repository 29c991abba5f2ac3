//! The public record of the keyring in the metadata: ids, holders and the active key.

use std::collections::BTreeSet;

use anyhow::Result;
use enfilade_crypto::KeyId;
use enfilade_meta::api::document::TypedDocument as _;
use enfilade_meta::api::document::from_json;
use enfilade_meta::api::document::{DocumentKey, Documents};
use enfilade_meta::api::root::RootView;
use enfilade_meta::typed_document;
use enfilade_placement::{Enclosure, EnclosureId, EnclosureState, Profile};
use serde::{Deserialize, Serialize};

use super::file::Keys;
use super::notes::Notes;
use crate::model::keyring::{KeyStatus, KeyringStatus};
use crate::model::states::KeyState;

/// Every enclosure stores every key, but only this many are recorded, or twice the required number
/// if that is more. This bounds the size of the document and the contention for it.
const RECORDED_HOLDERS: usize = 16;

/// The document `("keyring", "")`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Manifest {
    /// Ordered by generation, then by id.
    pub(super) keys: Vec<Entry>,
    pub(super) active: Option<KeyId>,
    /// The generation that the last rotation asked for.
    pub(super) requested: u32,
}

typed_document!(Manifest, "keyring", from_json);

/// A master key, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) id: KeyId,
    pub(super) generation: u32,
    pub(super) creator: Option<EnclosureId>,
    /// Whether data may depend on the key. Such an entry is never removed.
    pub(super) used: bool,
    /// Enclosures that have synced the key to their state folder.
    pub(super) holders: BTreeSet<EnclosureId>,
}

impl Entry {
    /// The holders that are presumed to be running.
    pub(super) fn live_holders(&self, view: &RootView) -> Vec<EnclosureId> {
        let is_live = |one: &Enclosure| {
            // An enclosure with only the metadata role sends no heartbeats.
            let silent = one.shard_address.is_empty() && !one.meta_address.is_empty();
            one.state < EnclosureState::Down || silent
        };
        let holders = self.holders.iter().copied();
        holders
            .filter(|id| view.topology.enclosures.get(id).is_some_and(is_live))
            .collect()
    }
}

/// The number of enclosures, including initial metadata replicas that have not joined yet.
pub(super) fn cluster_size(view: &RootView) -> usize {
    view.topology.enclosures.len().max(view.replicas.root.len())
}

/// The number of holders that a key needs: m+1 for the largest m of any storage class, or every
/// enclosure of a smaller cluster.
pub(super) fn required_holders(view: &RootView) -> usize {
    holders_for(view.largest_parity(), view)
}

/// The number of holders that every used key had, even if it is older than all added classes.
pub(super) fn guaranteed_holders(view: &RootView) -> usize {
    holders_for(view.profile.map_or(0, Profile::m), view)
}

fn holders_for(m: usize, view: &RootView) -> usize {
    (m + 1).min(cluster_size(view)).max(1)
}

/// The newest master key that has a copy outside the cluster, and was not given up.
pub(crate) fn newest_exported(documents: &Documents) -> Option<KeyId> {
    let (manifest, _) = Manifest::read(documents).ok()?;
    let (notes, _) = Notes::read(documents).ok()?;
    let mut ids = manifest.keys.iter().map(|entry| entry.id);
    ids.rfind(|id| notes.exported.contains(id) && !notes.abandoned.contains(id))
}

impl Manifest {
    pub(super) fn key() -> DocumentKey {
        DocumentKey::cluster(Self::KIND, "")
    }

    /// Returns the manifest and its revision, which is 0 if there is none.
    pub(super) fn read(documents: &Documents) -> Result<(Self, u64)> {
        let stored = documents.read("")?;
        Ok((
            stored.unwrap_or_default(),
            documents.revision_of(&Self::key()),
        ))
    }

    /// The highest generation, or 0.
    pub(super) fn generation(&self) -> u32 {
        self.keys.last().map_or(0, |entry| entry.generation)
    }

    /// The newest key, if it has not become active yet.
    pub(super) fn pending(&self) -> Option<&Entry> {
        self.keys
            .last()
            .filter(|entry| Some(entry.id) != self.active)
    }

    /// Whether an enclosure should generate a key.
    pub(super) fn wants_key(&self) -> bool {
        self.requested.max(1) > self.generation()
    }

    pub(super) fn add(&mut self, entry: Entry) {
        self.keys.push(entry);
        self.keys.sort_by_key(|entry| (entry.generation, entry.id));
    }

    /// Lists held keys that the metadata lacks, as after a restore from an older backup. Their
    /// history is unknown, so they count as used.
    pub(super) fn adopt(&mut self, held: &Keys) {
        for (id, key) in held {
            if self.keys.iter().all(|entry| entry.id != *id) {
                let (id, generation, holders) = (*id, key.generation, BTreeSet::new());
                self.add(Entry {
                    id,
                    generation,
                    creator: None,
                    used: true,
                    holders,
                });
            }
        }
    }

    /// Records which keys an enclosure has stored.
    pub(super) fn record(&mut self, view: &RootView, id: EnclosureId, stored: &BTreeSet<KeyId>) {
        let limit = RECORDED_HOLDERS.max(2 * required_holders(view));
        for entry in &mut self.keys {
            if !stored.contains(&entry.id) {
                entry.holders.remove(&id);
            } else if entry.live_holders(view).len() < limit {
                entry.holders.insert(id);
            }
            entry
                .holders
                .retain(|holder| view.topology.enclosures.contains_key(holder));
        }
    }

    /// Activates the newest key once it has enough holders.
    pub(super) fn activate(&mut self, view: &RootView) {
        if let Some(newest) = self.keys.last_mut()
            && newest.live_holders(view).len() >= required_holders(view)
        {
            newest.used = true;
            self.active = Some(newest.id);
        }
    }

    /// Describes the keyring as a process sees it that holds `held`.
    pub(super) fn status(&self, view: &RootView, held: &Keys, notes: &Notes) -> KeyringStatus {
        let pending = self.pending().map(|entry| entry.id);
        let describe = |entry: &Entry| KeyStatus {
            id: entry.id,
            generation: entry.generation,
            state: match Some(entry.id) {
                id if id == self.active => KeyState::Active,
                id if id == pending => KeyState::Pending,
                _ => KeyState::Retired,
            },
            creator: entry.creator.map(EnclosureId::get),
            holders: entry
                .live_holders(view)
                .into_iter()
                .map(EnclosureId::get)
                .collect(),
            held_here: held.contains_key(&entry.id),
            exported: notes.exported.contains(&entry.id),
            abandoned: notes.abandoned.contains(&entry.id) && !held.contains_key(&entry.id),
        };
        let required = required_holders(view);
        let keys: Vec<_> = self.keys.iter().map(describe).collect();
        KeyringStatus {
            active: self.active,
            required_holders: required,
            rotating: self.active.is_some() && (pending.is_some() || self.wants_key()),
            warnings: keys
                .iter()
                .filter(|key| !key.abandoned)
                .filter_map(|key| warning(key, required))
                .collect(),
            keys,
        }
    }
}

fn warning(key: &KeyStatus, required: usize) -> Option<String> {
    let (id, holders) = (key.id, key.holders.len());
    if key.state == KeyState::Pending
        && holders < required
        && (holders > 0 || key.creator.is_some())
    {
        Some(format!(
            "master key {id} is not in use yet: {holders} of the required {required} enclosures \
             hold it; start the enclosures that are down"
        ))
    } else if key.is_missing() {
        Some(format!(
            "master key {id} is missing, so the objects and access keys that it encrypts cannot \
             be used; start an enclosure that holds it, or run `enfilade keyring import`"
        ))
    } else if holders < required {
        Some(format!(
            "master key {id} is held by only {holders} of the required {required} enclosures; \
             start or add enclosures, and keep a copy from `enfilade keyring export`"
        ))
    } else if !key.held_here {
        Some(format!(
            "this process has not received master key {id}; check that it can reach the admin \
             ports of the enclosures, or run `enfilade keyring import`"
        ))
    } else {
        None
    }
}

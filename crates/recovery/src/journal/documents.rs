//! Brings back the classes, pools and remotes that moved data needs and a backup lacks. Pure.

use std::collections::{BTreeMap, BTreeSet};

use enfilade_gateway::remotes::{self, Remote};
use enfilade_meta::api::class::{CLASS_KIND, Class, POOL_KIND, Pool};
use enfilade_meta::api::document::{Document, DocumentEdit, DocumentKey, Documents};
use enfilade_meta::api::encoding::{decode, encode};
use enfilade_meta::api::journal::Location;
use enfilade_meta::api::residency::RemoteId;
use enfilade_placement::{Incarnation, PoolId};

/// The kinds of documents that the journal holds.
pub(super) const KINDS: &[&str] = &[CLASS_KIND, POOL_KIND, remotes::DOCUMENT];

/// The kind of the documents that hold an [`Origin`].
const ORIGIN: &str = "journal-origin";

/// The kinds that [`Targets::edits`] reads.
pub(super) const KINDS_AND_ORIGINS: &[&str] = &[CLASS_KIND, POOL_KIND, remotes::DOCUMENT, ORIGIN];

/// The incarnation that took a document from the journal, and the revision that it had there. With
/// it, the newest one wins in whatever order the drives replay.
type Origin = (Incarnation, u64);

/// The places that the entries of a journal name, and the newest description of each.
#[derive(Default)]
pub(super) struct Targets {
    classes: BTreeMap<String, (u64, Class)>,
    pools: BTreeMap<PoolId, (u64, Pool)>,
    remotes: BTreeMap<RemoteId, (u64, Remote)>,
    needed_classes: BTreeSet<String>,
    needed_remotes: BTreeSet<RemoteId>,
}

fn keep_newest<K: Ord, V>(all: &mut BTreeMap<K, (u64, V)>, key: K, revision: u64, value: V) {
    if all.get(&key).is_none_or(|(known, _)| *known < revision) {
        all.insert(key, (revision, value));
    }
}

impl Targets {
    /// Takes note of the documents of a frame.
    pub(super) fn learn(&mut self, documents: Vec<(DocumentKey, Document)>) {
        for (key, Document { revision, body }) in documents {
            if key.kind == CLASS_KIND
                && let Ok(class) = decode::<Class>(&body)
            {
                keep_newest(&mut self.classes, key.name, revision, class);
            } else if key.kind == POOL_KIND
                && let Ok(pool) = decode::<Pool>(&body)
            {
                keep_newest(&mut self.pools, pool.id, revision, pool);
            } else if let Ok(remote) = serde_json::from_slice::<Remote>(&body) {
                keep_newest(&mut self.remotes, remote.id, revision, remote);
            }
        }
    }

    /// Takes note of the places of a version.
    pub(super) fn need(&mut self, location: &Location) {
        let class = location.class.iter().map(|class| class.name.clone());
        self.needed_classes.extend(class);
        let remotes = location.copies.iter().map(|copy| copy.remote);
        self.needed_remotes.extend(remotes);
    }

    /// The edits that add what is needed to `current`, or bring it up to date.
    pub(super) fn edits(&self, current: &Documents, life: Incarnation) -> Vec<DocumentEdit> {
        let mut edits = Vec::new();
        let mut offer = |revision: u64, edit: DocumentEdit| {
            let name = format!("{}/{}", edit.key.kind, edit.key.name);
            let key = DocumentKey::cluster(ORIGIN, &name);
            let origin = current.get(&key).map(|one| decode::<Origin>(&one.body));
            let known = match origin {
                Some(Ok((by, revision))) if by == life => Some(revision),
                _ => current.get(&edit.key).map(|document| document.revision),
            };
            if known.is_none_or(|known| known < revision) {
                edits.extend([edit, DocumentEdit::put(key, encode(&(life, revision)))]);
            }
        };
        let classes = self.needed_classes.iter();
        let mut has_pool = false;
        for (revision, class) in classes.filter_map(|name| self.classes.get(name)) {
            has_pool |= class.pool != PoolId::ANY;
            offer(*revision, class.put());
        }
        // All of them, because a drive that has changed its label must be in only one.
        for (revision, pool) in self.pools.values().filter(|_| has_pool) {
            offer(*revision, pool.put());
        }
        let mut names: BTreeMap<String, RemoteId> = (remotes::all(current).into_iter())
            .map(|remote| (remote.name, remote.id))
            .collect();
        let needed = self.needed_remotes.iter();
        for (revision, remote) in needed.filter_map(|id| self.remotes.get(id)) {
            let mut remote = remote.clone();
            let known = names.iter().find(|(_, id)| **id == remote.id);
            if let Some((name, _)) = known {
                remote.name.clone_from(name);
            } else if names.contains_key(&remote.name) {
                // The name was given to another remote after the backup's one was removed.
                remote.name = format!("{:.46}-{}", remote.name, remote.id);
            }
            names.insert(remote.name.clone(), remote.id);
            remote.removing = false;
            offer(*revision, DocumentEdit::put(remote.key(), remote.encode()));
        }
        edits
    }
}

#[cfg(test)]
mod tests {
    use enfilade_gateway::remotes::RemoteKind;
    use enfilade_meta::api::extension::StoredClass;
    use enfilade_meta::api::key::ObjectKey;
    use enfilade_meta::api::residency::{CopyState, RemoteCopy};
    use enfilade_placement::{BucketId, Stamp};

    use super::*;

    const LIFE: Incarnation = Incarnation::new(9);

    fn stored(revision: u64, edit: DocumentEdit) -> (DocumentKey, Document) {
        let body = edit.body.unwrap();
        (edit.key, Document { revision, body })
    }

    fn tier(revision: u64, id: u64, name: &str) -> (DocumentKey, Document) {
        let folder = enfilade_remote::Location::Folder(format!("/{revision}").into());
        let remote = Remote::new(RemoteId(id), name, RemoteKind::Tier, folder.into());
        stored(revision, DocumentEdit::put(remote.key(), remote.encode()))
    }

    /// Replays a journal with one version in class FAST and on tier 2.
    fn replay(current: &Documents, journal: Vec<(DocumentKey, Document)>) -> Documents {
        let mut targets = Targets::default();
        targets.learn(journal);
        targets.need(&Location {
            at: ObjectKey::new(BucketId::new(1), "k"),
            stamp: Stamp::new(1),
            etag: String::new(),
            order: (LIFE, 1),
            local: None,
            class: Some(StoredClass {
                name: "FAST".to_owned(),
                chosen: false,
            }),
            copies: vec![RemoteCopy {
                remote: RemoteId(2),
                name: "copy".to_owned(),
                state: CopyState::Verified,
                since_ms: 0,
            }],
            tier: Some(RemoteId(2)),
            restored_until_ms: None,
        });
        let old = current.iter().map(|(key, one)| (key.clone(), one.clone()));
        let edits = targets.edits(current, LIFE).into_iter();
        old.chain(edits.map(|edit| stored(1 << 32, edit))).collect()
    }

    #[test]
    fn the_newest_description_of_what_is_needed_returns_and_displaces_no_namesake() {
        let backup: Documents = [tier(1, 1, "COLD")].into_iter().collect();
        let pool = Pool {
            id: PoolId::new(1),
            label: "ssd".to_owned(),
            drives: BTreeSet::new(),
        };
        let class = Class::new("FAST", "2+1".parse().unwrap(), pool.id);
        let stale = vec![tier(5, 2, "COLD")];
        let fresh = vec![
            tier(6, 2, "COLD"),
            tier(7, 3, "UNUSED"),
            stored(8, pool.put()),
            stored(9, class.put()),
        ];
        for (first, second) in [(&stale, &fresh), (&fresh, &stale)] {
            let restored = replay(&replay(&backup, first.clone()), second.clone());
            let tiers = remotes::all(&restored).into_iter();
            let tiers: Vec<_> = tiers.map(|one| (one.id.0, one.name)).collect();
            let renamed = "COLD-0000000000000002".to_owned();
            assert_eq!(tiers, [(1, "COLD".to_owned()), (2, renamed)]);
            let location = remotes::by_id(&restored, RemoteId(2)).unwrap().endpoint;
            assert!(location.location.to_string().contains("/6"));
            for edit in [class.put(), pool.put()] {
                assert_eq!(restored.get(&edit.key).unwrap().body, edit.body.unwrap());
            }
        }
    }
}

//! Checks of all versions. The checks of the history see only the current ones.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures::{StreamExt, stream};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::buckets::{Buckets, is_versioned};
use crate::check::{Finding, Kind, register};
use crate::client::{Failure, Version};
use crate::history::{Operation, Value};

/// Versions that are read at a time.
const READERS: usize = 16;

/// The prefixes under which noncurrent versions are deleted.
const PRUNED: [&str; 4] = ["shared/", "once/", "w00/", "w01/"];

/// The most versions that are deleted at a time.
const PRUNED_MAX: usize = 16;

/// The versions that the scenario has seen and deleted.
#[derive(Debug, Default)]
pub(super) struct Catalog {
    /// The first listing of each write, by key and ETag.
    first: BTreeMap<(String, String), Version>,
    /// Permanent deletes by key and ETag, and whether they were acknowledged.
    deleted: BTreeMap<(String, String), bool>,
}

fn name(version: &Version) -> (String, String) {
    (version.key.clone(), version.etag.clone())
}

impl Catalog {
    /// Permanently deletes a few noncurrent versions, which changes no key's value.
    pub(super) async fn prune(&mut self, buckets: &Buckets, rng: &mut StdRng) {
        let prefix = PRUNED[rng.random_range(0..PRUNED.len())];
        let listed = buckets.versions(prefix).await.unwrap_or_default();
        let mut older = Vec::new();
        for (version, _) in listed {
            self.first.entry(name(&version)).or_insert(version.clone());
            older.extend((!version.current).then_some(version));
        }
        let deletes = older.sample(rng, PRUNED_MAX).map(async |version| {
            let deleted = buckets.of(&version.key).delete_version(version).await;
            (name(version), deleted.is_ok())
        });
        for (name, acked) in futures::future::join_all(deletes).await {
            *self.deleted.entry(name).or_default() |= acked;
        }
    }

    /// Compares a complete listing, taken while nothing writes, with the history and with earlier
    /// listings.
    pub(super) fn check(&mut self, listed: &[Version], operations: &[Operation]) -> Vec<Finding> {
        let mut findings = Vec::new();
        let mut present = BTreeSet::new();
        for version in listed {
            let first = self.first.entry(name(version)).or_insert(version.clone());
            first.current = version.current;
            if first != version {
                let text = format!("{first:?} became {version:?}");
                findings.push(Finding::new(Kind::WrongBytes, text));
            }
            if self.deleted.get(&name(version)) == Some(&true) {
                let text = format!("{version:?} exists after its deletion");
                findings.push(Finding::new(Kind::Phantom, text));
            }
            present.insert(name(version));
        }
        for (key, register) in register::by_key(operations) {
            let acked = register.writes.iter().filter(|write| write.acked);
            for (write, value) in acked.filter_map(|write| Some((write.number, write.value?))) {
                let name = (key.to_owned(), value.etag.clone());
                let expected = is_versioned(key) && !self.deleted.contains_key(&name);
                if expected && !present.contains(&name) {
                    let text = format!("{key:?}: the version of operation {write} is gone");
                    findings.push(Finding::new(Kind::LostAck, text));
                }
            }
        }
        findings
    }
}

/// Reads each version by its id, and compares it with the write that has its ETag.
pub(super) async fn read(
    buckets: &Buckets,
    listed: &[Version],
    operations: &[Operation],
    patience: Duration,
) -> Vec<Finding> {
    let (registers, began) = (&register::by_key(operations), Instant::now());
    let reads = stream::iter(listed).map(|version| async move {
        let register = registers.get(version.key.as_str());
        let writes = register.iter().flat_map(|register| &register.writes);
        let mut values = writes.filter_map(|write| write.value);
        let written = values.find(|value| value.etag == version.etag);
        let (kind, text) = match read_one(buckets, version, began + patience).await {
            Ok(value) if Some(&value) == written => return None,
            Ok(value) => (Kind::WrongBytes, format!("{value:?}, not {written:?}")),
            Err(failure) => (Kind::Unreadable, format!("{failure:?}")),
        };
        let Version { key, id, .. } = version;
        Some(Finding::new(kind, format!("{key:?}, version {id}: {text}")))
    });
    let findings: Vec<_> = reads.buffer_unordered(READERS).collect().await;
    findings.into_iter().flatten().collect()
}

async fn read_one(buckets: &Buckets, version: &Version, until: Instant) -> Result<Value, Failure> {
    loop {
        match buckets.of(&version.key).get_version(version).await {
            Err(Failure::Unknown(_)) if Instant::now() < until => {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Action, Outcome};

    fn fixture() -> (Version, Vec<Operation>) {
        let (key, etag) = ("a".to_owned(), "e".to_owned());
        assert!(is_versioned(&key));
        let version = Version {
            key: key.clone(),
            id: "1".to_owned(),
            current: true,
            etag: etag.clone(),
            length: 3,
            modified: None,
        };
        let value = Value {
            length: 3,
            digest: String::new(),
            etag,
        };
        let put = Operation {
            number: 1,
            client: 0,
            start: 0,
            end: 1,
            action: Action::Put { key, value },
            outcome: Outcome::Acked,
        };
        (version, vec![put])
    }

    #[test]
    fn lost_changed_and_resurrected_versions_are_found() {
        let ((version, history), mut catalog) = (fixture(), Catalog::default());
        let kinds = |catalog: &mut Catalog, listed: &[&Version]| -> Vec<Kind> {
            let listed: Vec<Version> = listed.iter().copied().cloned().collect();
            let findings = catalog.check(&listed, &history);
            findings.iter().map(|finding| finding.kind).collect()
        };
        assert_eq!(kinds(&mut catalog, &[&version]), []);
        assert_eq!(kinds(&mut catalog, &[]), [Kind::LostAck]);
        let mut renamed = version.clone();
        renamed.id.push('0');
        assert_eq!(kinds(&mut catalog, &[&renamed]), [Kind::WrongBytes]);
        catalog.deleted.insert(name(&version), false);
        assert_eq!(kinds(&mut catalog, &[]), []);
        assert_eq!(kinds(&mut catalog, &[&version]), []);
        catalog.deleted.insert(name(&version), true);
        assert_eq!(kinds(&mut catalog, &[&version]), [Kind::Phantom]);
    }
}

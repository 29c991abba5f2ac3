//! Buckets of this cluster that replicate to the same keys.

use std::collections::{BTreeMap, BTreeSet};

use enfilade_meta::api::document::Documents;
use enfilade_meta::api::root::{Bucket, RootView};
use enfilade_remote::Location;

use super::delivery::Delivery;
use super::destination::{Current, Replica};
use crate::jobs::JobError;
use crate::store::Store;
use crate::store::remotes::{self, Remote};
use crate::store::replication::origin;
use crate::store::rules::replication::Rules;

/// The bucket of a remote, and its folder there.
fn place(remote: &Remote) -> Option<(&str, &str)> {
    match &remote.endpoint.location {
        Location::S3 { bucket, prefix } => Some((bucket, prefix)),
        _ => None,
    }
}

/// The other bucket of this cluster that wrote a replica and still replicates to the same
/// destination. Buckets that also replicate to each other hold one set of keys, and are no rivals.
fn rival(store: &Store, (bucket, remote): (&Bucket, &Remote), replica: &Replica) -> Option<String> {
    let writer = &replica.origin.as_ref()?.cluster;
    let root = store.view.root();
    if *writer == origin::source(store, bucket.id) || !writer.starts_with(&root.cluster.to_string())
    {
        return None;
    }
    let mut buckets = root.buckets.values();
    let other = buckets.find(|other| origin::source(store, other.id) == *writer)?;
    let rules = store.config::<Rules>(other).ok()??;
    let replicates_to = |wanted: &str| {
        let enabled = rules.0.iter().filter(|rule| rule.enabled);
        let mut targets = enabled.filter_map(|rule| store.remotes.named(&rule.remote));
        targets.any(|target| place(&target).is_some_and(|(name, _)| name == wanted))
    };
    let (shared, _) = place(remote)?;
    let is_peer = shared != bucket.name && replicates_to(&bucket.name);
    (replicates_to(shared) && !is_peer).then(|| other.name.clone())
}

impl Delivery<'_> {
    /// # Errors
    /// `Failed` if the key at the destination belongs to another bucket of this cluster.
    pub(super) fn check_rival(&self, current: &Current) -> Result<(), JobError> {
        let (store, bucket) = (self.local.task.store(), self.local.bucket);
        let write = current.write.as_ref().filter(|write| !write.is_original);
        match write.and_then(|write| rival(store, (bucket, self.remote), write)) {
            Some(other) => Err(JobError::Failed(format!(
                "bucket {other} has replicated the same key to {}; give each bucket a remote with \
                 its own prefix",
                self.remote.name
            ))),
            None => Ok(()),
        }
    }
}

/// Describes the groups of buckets whose rules cover the same keys of a destination. `only` limits
/// them to those with one bucket.
pub fn overlaps(root: &RootView, documents: &Documents, only: Option<&str>) -> Vec<String> {
    let remotes = remotes::all(documents);
    // The buckets by server and by the path below which they write.
    let mut writers = BTreeMap::<_, BTreeSet<&str>>::new();
    for bucket in root.buckets.values() {
        let rules = documents.read_of::<Rules>(bucket.id).ok().flatten();
        for rule in rules
            .iter()
            .flat_map(|all| &all.0)
            .filter(|one| one.enabled)
        {
            if let Some(remote) = remotes.iter().find(|remote| remote.name == rule.remote) {
                let path = format!("{}/{}", remote.endpoint.location, rule.prefix);
                let server = remote.endpoint.endpoint.as_deref().unwrap_or_default();
                let names = writers.entry((server.trim_end_matches('/'), path));
                names.or_default().insert(&bucket.name);
            }
        }
    }
    let mut warnings = BTreeSet::new();
    let mut outer: Vec<(&(&str, String), &BTreeSet<&str>)> = Vec::new();
    for (at, names) in &writers {
        outer.retain(|(above, _)| above.0 == at.0 && at.1.starts_with(&above.1));
        outer.push((at, names));
        let all: BTreeSet<&str> = outer.iter().flat_map(|one| one.1).copied().collect();
        if all.len() > 1 && only.is_none_or(|name| all.contains(name)) {
            warnings.insert(format!(
                "buckets {} all replicate to {:?}: an object fails if another of them has \
                 replicated the same key; give each a remote with its own prefix",
                Vec::from_iter(all).join(", "),
                at.1
            ));
        }
    }
    warnings.into_iter().collect()
}

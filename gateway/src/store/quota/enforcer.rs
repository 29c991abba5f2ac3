//! Finds the quotas that apply to a bucket, and keeps their meters.

use std::collections::HashMap;
use std::sync::Arc;

use enfilade_meta::api::document::Documents;
use enfilade_meta::api::root::Bucket;
use enfilade_placement::units::ByteSize;
use parking_lot::Mutex;
use prometheus::{IntCounterVec, Registry};

use super::meter::Meter;
use super::{Excess, Quota, metrics, owners};
use crate::store::identity::Identities;
use crate::store::subject::{QUOTA, Subject};
use crate::store::{StoreError, StoreResult};

/// A gateway's state for all quotas.
pub(crate) struct Enforcer {
    meters: Mutex<HashMap<Subject, Arc<Meter>>>,
    users: Mutex<UserIndex>,
    refusals: IntCounterVec,
}

/// The users that have a quota, by the owner id of their buckets.
#[derive(Default)]
struct UserIndex {
    revision: u64,
    by_owner: HashMap<String, Vec<Subject>>,
}

/// A quota that applies to a write.
pub(super) struct Limit {
    pub(super) subject: Subject,
    pub(super) quota: Quota,
    /// The revision of the quota's document.
    pub(super) revision: u64,
    pub(super) meter: Arc<Meter>,
}

impl Enforcer {
    /// # Errors
    /// When the registry already holds the metrics of an enforcer.
    pub(crate) fn new(registry: &Registry) -> prometheus::Result<Self> {
        Ok(Self {
            meters: Mutex::default(),
            users: Mutex::default(),
            refusals: metrics::refusals(registry)?,
        })
    }

    /// The quotas of a bucket and its owners.
    ///
    /// # Errors
    /// When a quota does not parse. Treating it as absent would lift it.
    pub(super) fn limits(
        &self,
        identities: &Identities,
        documents: &Documents,
        bucket: &Bucket,
    ) -> StoreResult<Vec<Limit>> {
        let mut limits = Vec::new();
        for subject in self.subjects(identities, documents, bucket) {
            let key = subject.key(QUOTA);
            let revision = documents.revision_of(&key);
            let Some(quota) = documents.read_at::<Quota>(key)? else {
                continue;
            };

            limits.push(Limit {
                meter: self.meter(documents, &subject),
                subject,
                quota,
                revision,
            });
        }
        Ok(limits)
    }

    /// Counts a refusal and returns its error. The message does not name the user, because the
    /// caller may be anonymous.
    pub(super) fn refuse(&self, subject: &Subject, excess: Excess) -> StoreError {
        let (resource, limit) = match excess {
            Excess::Bytes(max) => ("bytes", format!("size quota ({})", ByteSize::bytes(max))),
            Excess::Objects(max) => ("objects", format!("object quota ({max})")),
        };
        let labels = [subject.scope(), resource];
        self.refusals.with_label_values(&labels).inc();
        let holder = match subject {
            Subject::Bucket(_) => "the bucket",
            Subject::User(_) => "the user who owns the bucket",
        };
        let text = format!(
            "The request would exceed the {limit} of {holder}. Delete objects, noncurrent \
             versions or incomplete uploads, or ask an administrator to raise the quota"
        );
        StoreError::QuotaExceeded(text)
    }

    /// The bucket and those of its owners that have a quota. All writes take their meters in this
    /// order, so two writes never wait for each other.
    fn subjects(
        &self,
        identities: &Identities,
        documents: &Documents,
        bucket: &Bucket,
    ) -> Vec<Subject> {
        let mut subjects = vec![Subject::Bucket(bucket.id)];
        if documents.of_kind(QUOTA).next().is_none() {
            return subjects;
        }
        let mut index = self.users.lock();
        if index.revision < documents.revision() {
            let directory = identities.directory(documents);
            index.revision = documents.revision();
            index.by_owner.clear();
            for (name, _) in documents.of_kind(QUOTA) {
                if let Some(owner) = owners::of_user(&directory, name) {
                    let users = index.by_owner.entry(owner.to_owned()).or_default();
                    users.push(Subject::User(name.to_owned()));
                }
            }
        }
        for owner in owners::of_bucket(documents, bucket) {
            subjects.extend(index.by_owner.get(owner).into_iter().flatten().cloned());
        }
        subjects.sort();
        subjects
    }

    fn meter(&self, documents: &Documents, subject: &Subject) -> Arc<Meter> {
        let mut meters = self.meters.lock();
        if let Some(meter) = meters.get(subject) {
            return Arc::clone(meter);
        }
        if meters.len() == meters.capacity() {
            meters.retain(|subject, meter| {
                Arc::strong_count(meter) > 1 || documents.get(&subject.key(QUOTA)).is_some()
            });
        }
        Arc::clone(meters.entry(subject.clone()).or_default())
    }
}

//! The most recent requests of one gateway.

use std::collections::VecDeque;
use std::sync::Arc;

use enfilade_gateway::access::AccessRecord;
use parking_lot::Mutex;

use super::usage::milliseconds;
use super::{microseconds, sample};
use crate::activity::model::{RECENT_MAX, RecentQuery, RecentRequest};

/// Failed requests have their own ring, so that successful ones do not displace them.
#[derive(Default)]
pub(super) struct RecentRequests {
    all: Ring,
    failed: Ring,
}

#[derive(Default)]
struct Ring(Mutex<VecDeque<Arc<AccessRecord>>>);

impl Ring {
    fn push(&self, record: Arc<AccessRecord>) {
        let mut records = self.0.lock();
        let is_full = records.len() >= RECENT_MAX;
        let oldest = is_full.then(|| records.pop_back());
        records.push_front(record);
        // Frees the oldest record without the lock.
        drop(records);
        drop(oldest);
    }
}

impl RecentRequests {
    pub(super) fn record(&self, record: &Arc<AccessRecord>) {
        let mut record = Arc::clone(record);
        if !record.deletions.is_empty() {
            // The keys of a batch delete can take a megabyte.
            Arc::make_mut(&mut record).deletions = Vec::new();
        }
        if record.status.is_some_and(|status| status >= 400) {
            self.failed.push(Arc::clone(&record));
        }
        self.all.push(record);
    }

    /// The matching requests, newest first.
    pub(super) fn list(&self, query: &RecentQuery, gateway: &str) -> Vec<RecentRequest> {
        let ring = match query.errors_only {
            true => &self.failed,
            false => &self.all,
        };
        let records = ring.0.lock().clone();
        records
            .iter()
            .filter(|record| query.bucket.is_none() || query.bucket == record.bucket)
            .filter(|record| {
                query
                    .user
                    .as_deref()
                    .is_none_or(|user| user == record.user())
            })
            .take(query.limit)
            .map(|record| describe(record, gateway))
            .collect()
    }
}

fn describe(record: &AccessRecord, gateway: &str) -> RecentRequest {
    let sample = sample(record);
    RecentRequest {
        time_ms: record.time_ms,
        request_id: format!("{:016X}", record.request_id),
        gateway: gateway.to_owned(),
        user: record.user().into_owned(),
        client: record.client.map(|ip| ip.to_string()).unwrap_or_default(),
        operation: record.operation.to_owned(),
        bucket: record.bucket.clone().unwrap_or_default(),
        key: record.key.clone().unwrap_or_default(),
        status: sample.status,
        error: record.error.clone().unwrap_or_default(),
        bytes_in: sample.bytes_in,
        bytes_out: sample.bytes_out,
        latency_ms: milliseconds(sample.latency_us),
        duration_ms: milliseconds(microseconds(record.duration)),
    }
}

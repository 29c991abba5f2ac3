//! Resumes bucket changes that their clients left unfinished (PROTOCOLS 6).

use std::collections::BTreeMap;
use std::time::Duration;

use enfilade_meta::api::root::{Bucket, RootView};
use enfilade_meta::client::in_process;
use enfilade_placement::BucketId;

use crate::server::MetadataService;

/// Scans of the buckets per timeout, at most.
const SCANS: u32 = 6;

/// The root leader's record of pending deletions and versioning changes.
#[derive(Default)]
pub(super) struct BucketChanges {
    /// For each changing bucket: its revision and when it was first seen.
    pending: BTreeMap<BucketId, (u64, Duration)>,
    /// The root revision and the time of the last scan.
    scanned: Option<(u64, Duration)>,
}

impl BucketChanges {
    /// Resumes the overdue changes, each in a separate task.
    pub(super) fn keep(&mut self, service: &MetadataService, view: &RootView, now: Duration) {
        for bucket in self.overdue(view, now, service.0.settings.keeper.deletion_max) {
            let (client, stop) = (in_process::client(service), service.0.stop.clone());
            service.0.tasks.spawn(async move {
                let resume = async {
                    match bucket.deleting {
                        true => client.resume_deletion(&bucket).await,
                        false => client.resume_versioning(&bucket).await,
                    }
                };
                match stop.run_until_cancelled(resume).await {
                    Some(Ok(outcome)) => {
                        tracing::info!(bucket = bucket.name, ?outcome, "resumed a bucket change");
                    }
                    Some(Err(error)) => {
                        tracing::warn!(bucket = bucket.name, %error,
                            "failed to resume a bucket change; will retry");
                    }
                    None => {}
                }
            });
        }
    }

    /// Returns the buckets whose change has been pending for `timeout`. An idle cluster's buckets
    /// are not scanned.
    fn overdue(&mut self, view: &RootView, now: Duration, timeout: Duration) -> Vec<Bucket> {
        let skips = |(revision, at): (u64, Duration)| {
            let idle = revision == view.revision && self.pending.is_empty();
            idle || now.saturating_sub(at) < timeout / SCANS
        };
        if self.scanned.is_some_and(skips) {
            return Vec::new();
        }
        self.scanned = Some((view.revision, now));
        let (before, mut overdue) = (std::mem::take(&mut self.pending), Vec::new());
        let changing = |bucket: &&Bucket| bucket.deleting || bucket.pending.is_some();
        for bucket in view.buckets.values().filter(changing) {
            let mut since = match before.get(&bucket.id) {
                Some((revision, since)) if *revision == bucket.revision => *since,
                _ => now,
            };
            if now.saturating_sub(since) >= timeout {
                // Wait a full timeout before the next attempt.
                since = now;
                overdue.push(bucket.clone());
            }
            self.pending.insert(bucket.id, (bucket.revision, since));
        }
        overdue
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn buckets_are_scanned_rarely_and_never_while_idle() {
        let (mut changes, mut view) = (BucketChanges::default(), RootView::default());
        let mut scans = |seconds: std::ops::Range<u64>, step: u64| {
            let mut seen = BTreeSet::new();
            for now in seconds.map(Duration::from_secs) {
                view.revision += step;
                assert_eq!(changes.overdue(&view, now, Duration::from_secs(30)), []);
                seen.insert(changes.scanned);
            }
            seen.len()
        };
        assert_eq!(scans(0..60, 0), 1);
        assert_eq!(scans(60..120, 1), 12);
    }
}

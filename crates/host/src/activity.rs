//! The busiest users, buckets and prefixes, and the most recent requests.
//!
//! Each gateway counts its own requests in bounded memory; the admin API merges the counts.

mod metrics;
pub mod model;
mod recent;
mod sketch;
mod summary;
#[cfg(test)]
mod tests;
mod usage;
mod window;

use std::sync::Arc;
use std::time::Duration;

use enfilade_gateway::access::{AccessObserver, AccessRecord};
use enfilade_meta::env::Clock;

use self::recent::RecentRequests;
pub use self::summary::Summary;
use self::usage::Sample;
use self::window::{Names, Window};
use crate::activity::model::{RecentQuery, RecentRequest, Subject, TopQuery};

/// The requests of this process's gateway.
pub struct Activity {
    clock: Arc<dyn Clock>,
    /// The wall-clock time at which the monotonic clock was zero.
    origin_ms: u64,
    window: Window,
    recent: RecentRequests,
}

impl Activity {
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        let now_ms = clock.wall_ms();
        Self {
            origin_ms: now_ms.saturating_sub(clock.now().as_millis() as u64),
            clock,
            window: Window::new(now_ms),
            recent: RecentRequests::default(),
        }
    }

    fn now_ms(&self) -> u64 {
        self.origin_ms + self.clock.now().as_millis() as u64
    }

    /// The most recent requests, marked with the `address` of this gateway.
    pub fn recent(&self, query: &RecentQuery, address: &str) -> Vec<RecentRequest> {
        self.recent.list(query, address)
    }

    /// The counts within the window of `query`.
    pub fn summary(&self, subject: Subject, query: &TopQuery) -> Summary {
        self.window.summary(self.now_ms(), subject, query)
    }
}

impl AccessObserver for Activity {
    fn observe(&self, record: &Arc<AccessRecord>) {
        let user = record.user();
        let names = names(record, &user);
        self.window.record(self.now_ms(), names, sample(record));
        self.recent.record(record);
    }
}

/// Leaves out the names that a client without permissions can invent, so that no number of such
/// requests displaces a real bucket or prefix.
fn names<'a>(record: &'a AccessRecord, user: &'a str) -> Names<'a> {
    let code = record.error.as_deref();
    let succeeded = record.status.is_some_and(|status| status < 400);
    let is_authorized = record.caller.is_some() && record.is_admitted;
    let is_refused =
        record.status == Some(403) || matches!(code, Some("NoSuchBucket" | "InvalidBucketName"));
    let is_served = succeeded || (is_authorized && !is_refused);
    // A CORS preflight succeeds for any key, without credentials.
    let has_prefix = is_served && record.operation != "Preflight";
    let is_real = is_served || code == Some("NoSuchKey");
    let bucket = record.bucket.as_deref();
    Names {
        user,
        bucket: bucket.filter(|bucket| is_real && !bucket.contains('/')),
        key: has_prefix.then(|| record.key.as_deref().unwrap_or_default()),
    }
}

fn sample(record: &AccessRecord) -> Sample {
    Sample {
        status: record.status.unwrap_or(0),
        bytes_in: record.received,
        bytes_out: record.sent,
        latency_us: microseconds(record.first_byte.unwrap_or(record.duration)),
    }
}

fn microseconds(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

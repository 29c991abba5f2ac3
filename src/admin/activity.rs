//! The busiest users, buckets and prefixes, and the most recent requests.
//!
//! Each gateway counts its own requests in bounded memory. A query merges the counts of all
//! gateways, so nothing crosses the network while nobody watches.

mod metrics;
mod recent;
mod sketch;
mod summary;
#[cfg(test)]
mod tests;
mod usage;
mod window;

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use enfilade_core::env::Clock;
use enfilade_gateway::access::{AccessObserver, AccessRecord};
use serde::{Deserialize, Serialize};

use self::recent::RecentRequests;
pub(super) use self::summary::Summary;
use self::usage::Sample;
use self::window::{Names, Window};
use crate::admin::api::routes::{Admin, Starting};
use crate::admin::model::activity::{
    ROWS_MAX, Recent, RecentQuery, RecentRequest, Subject, Top, TopQuery,
};

/// The internal route that returns the [`Summary`] of one process.
pub(super) const LOCAL_TOP: &str = "activity/local/top";

/// The internal route that returns the recent requests of one process.
pub(super) const LOCAL_REQUESTS: &str = "activity/local/requests";

/// The most names that a process sends. A name may rank higher in the cluster than on a gateway.
const SENT_MAX: usize = 2 * ROWS_MAX;

/// The body of a request to [`LOCAL_TOP`].
#[derive(Serialize, Deserialize)]
pub(super) struct LocalTopQuery {
    pub(super) subject: Subject,
    pub(super) query: TopQuery,
}

/// The requests of this process's gateway.
pub(crate) struct Activity {
    clock: Arc<dyn Clock>,
    /// The wall-clock time at which the monotonic clock was zero.
    origin_ms: u64,
    window: Window,
    recent: RecentRequests,
}

impl Activity {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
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

    fn summary(&self, subject: Subject, query: &TopQuery) -> Summary {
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

/// Ranks the requests of all gateways.
///
/// # Errors
/// When this process has not learned the topology yet.
pub(super) async fn top(admin: &Admin, subject: Subject, query: TopQuery) -> Result<Top, Starting> {
    let local = LocalTopQuery { subject, query };
    let mut responses = admin.directory.ask_others(LOCAL_TOP, || &local).await?;
    responses.received.push(local_top(admin, &local));
    let (mut sum, mut gateways) = (Summary::default(), 0);
    for summary in responses.received.into_iter().flatten() {
        sum.merge(&summary);
        gateways += 1;
    }
    Ok(Top {
        gateways,
        silent: responses.silent,
        ..sum.report(local.query.by, local.query.limit)
    })
}

/// This process's part of a ranking, or `None` if it has no gateway.
pub(super) fn local_top(admin: &Admin, local: &LocalTopQuery) -> Option<Summary> {
    admin.s3.get()?;
    let mut summary = admin.activity.summary(local.subject, &local.query);
    summary.truncate(local.query.by, SENT_MAX);
    Some(summary)
}

/// Lists the most recent requests of all gateways.
///
/// # Errors
/// When this process has not learned the topology yet.
pub(super) async fn recent(admin: &Admin, query: &RecentQuery) -> Result<Recent, Starting> {
    let mut responses = admin.directory.ask_others(LOCAL_REQUESTS, || query).await?;
    responses.received.push(local_recent(admin, query));
    let gateways = responses.received.iter().flatten().count();
    let mut requests: Vec<_> = responses.received.into_iter().flatten().flatten().collect();
    requests.sort_by_key(|one| Reverse(one.time_ms.saturating_add(one.duration_ms as u64)));
    requests.truncate(query.limit);
    Ok(Recent {
        gateways,
        silent: responses.silent,
        requests,
    })
}

/// This process's most recent requests, or `None` if it has no gateway.
pub(super) fn local_recent(admin: &Admin, query: &RecentQuery) -> Option<Vec<RecentRequest>> {
    admin.s3.get()?;
    let address = admin.directory.own_address().unwrap_or_default();
    Some(admin.activity.recent.list(query, &address))
}

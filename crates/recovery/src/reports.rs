//! The state of the backups of this process's enclosures, and requests for a backup.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use enfilade_meta::env::Env;
use enfilade_placement::EnclosureId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::{metrics, progress};

/// The latest report of each enclosure of this process.
static REPORTS: Mutex<BTreeMap<u32, Report>> = Mutex::new(BTreeMap::new());

/// A backup is due unless one began at or after this time, in milliseconds of Unix time.
static REQUESTED_MS: LazyLock<watch::Sender<u64>> = LazyLock::new(|| watch::Sender::new(0));

/// The backups of one enclosure: an element of `GET /admin/v1/backups`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The enclosure.
    pub enclosure: u32,
    /// The time between backups; none if they are off, or paused by a recovery.
    pub interval_seconds: Option<u64>,
    /// The Unix time at which its newest backup began.
    pub newest_time: Option<u64>,
    /// The same in milliseconds.
    pub newest_ms: Option<u64>,
    /// Whether full backups are rare for their size, so that a restore relies on saved changes.
    pub rolls_forward: bool,
    /// The saved changes of the enclosure's replicas.
    pub changes: Option<progress::Changes>,
}

/// The body of `POST /admin/v1/backups`. It holds an age, so that clocks need not agree.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Request {
    /// Starts a backup unless one began within this time.
    pub max_age_ms: Option<u64>,
}

pub fn publish(report: Report) {
    let label = report.enclosure.to_string();
    let gauge = |value: Option<u64>| i64::try_from(value.unwrap_or(0)).unwrap_or(i64::MAX);
    let timestamp = metrics::TIMESTAMP.with_label_values(&[&label]);
    timestamp.set(gauge(report.newest_time));
    let interval = metrics::INTERVAL.with_label_values(&[&label]);
    interval.set(gauge(report.interval_seconds));
    metrics::FAILURES.with_label_values(&[&label]).inc_by(0);
    REPORTS.lock().insert(report.enclosure, report);
}

pub fn withdraw(enclosure: EnclosureId) {
    let label = enclosure.to_string();
    let _ = metrics::TIMESTAMP.remove_label_values(&[&label]);
    let _ = metrics::INTERVAL.remove_label_values(&[&label]);
    REPORTS.lock().remove(&enclosure.get());
    progress::withdraw(enclosure);
}

/// The reports of the enclosures of this process.
pub fn local_reports() -> Vec<Report> {
    let complete = |report: &Report| Report {
        changes: progress::local(EnclosureId::new(report.enclosure)),
        ..*report
    };
    REPORTS.lock().values().map(complete).collect()
}

/// The time, in milliseconds of Unix time, since which a backup must have begun.
pub fn requested() -> watch::Receiver<u64> {
    REQUESTED_MS.subscribe()
}

/// Passes a request to the enclosures of this process. Returns the age of their newest backup.
pub fn request_locally(request: Request) -> Option<u64> {
    let now_ms = Env::real().clock.wall_ms();
    let newest = local_reports().into_iter().filter_map(|one| one.newest_ms);
    let age_ms = newest.filter_map(|begun| now_ms.checked_sub(begun)).min();
    if let Some(max) = request
        .max_age_ms
        .filter(|max| age_ms.is_none_or(|age| age > *max))
    {
        REQUESTED_MS.send_modify(|ms| *ms = now_ms.saturating_sub(max).max(*ms).min(now_ms));
    }
    age_ms
}

/// The report of an enclosure, if it is in this process.
pub fn local_report(enclosure: EnclosureId) -> Option<Report> {
    REPORTS.lock().get(&enclosure.get()).copied()
}

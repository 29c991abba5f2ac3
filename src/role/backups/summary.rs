//! The state of scheduled backups, for metrics and `status`.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use enfilade_core::api::root::RootView;
use enfilade_core::env::Env;
use enfilade_placement::EnclosureId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::metrics;
use super::scheduler::chosen;
use crate::admin::client::AdminClient;
use crate::admin::status::duration;
use crate::role::transport::Transport;

/// `status` waits this long for the report of another process.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// The latest report of each enclosure of this process.
static REPORTS: Mutex<BTreeMap<u32, Report>> = Mutex::new(BTreeMap::new());

/// The backups of one enclosure: an element of `GET /admin/v1/backups`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    /// The enclosure.
    pub(crate) enclosure: u32,
    /// The time between backups; none if they are off, or paused by a recovery.
    pub(crate) interval_seconds: Option<u64>,
    /// The Unix time at which its newest backup began.
    pub(crate) newest_time: Option<u64>,
}

/// The backups of the cluster, in `status`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Summary {
    /// The time between backups; none if they are off, or paused by a recovery.
    pub(crate) interval_seconds: Option<u64>,
    /// The age of the newest backup.
    pub(crate) age_seconds: Option<u64>,
    /// The enclosures that take backups and hold one.
    pub(crate) enclosures: Vec<u32>,
    /// The number of enclosures that take backups.
    pub(crate) wanted: usize,
}

pub(super) fn publish(report: Report) {
    let label = report.enclosure.to_string();
    let gauge = |value: Option<u64>| i64::try_from(value.unwrap_or(0)).unwrap_or(i64::MAX);
    let timestamp = metrics::TIMESTAMP.with_label_values(&[&label]);
    timestamp.set(gauge(report.newest_time));
    let interval = metrics::INTERVAL.with_label_values(&[&label]);
    interval.set(gauge(report.interval_seconds));
    metrics::FAILURES.with_label_values(&[&label]).inc_by(0);
    REPORTS.lock().insert(report.enclosure, report);
}

pub(super) fn withdraw(enclosure: EnclosureId) {
    let label = enclosure.to_string();
    let _ = metrics::TIMESTAMP.remove_label_values(&[&label]);
    let _ = metrics::INTERVAL.remove_label_values(&[&label]);
    REPORTS.lock().remove(&enclosure.get());
}

/// The reports of the enclosures of this process.
pub(crate) fn local_reports() -> Vec<Report> {
    REPORTS.lock().values().copied().collect()
}

/// Collects reports from the enclosures that take backups; `None` if none responds.
pub(crate) async fn summary(view: &RootView, transport: &Transport) -> Option<Summary> {
    let ask = async |id: EnclosureId| {
        let local = REPORTS.lock().get(&id.get()).copied();
        if local.is_some() {
            return local;
        }
        let address = &view.topology.enclosures.get(&id)?.admin_address;
        let client = AdminClient::peer(address, transport, false).ok()?;
        let asked = tokio::time::timeout(REPORT_TIMEOUT, client.get::<Vec<Report>>("backups"));
        let mut reports = asked.await.ok()?.ok()?.into_iter();
        reports.find(|report| report.enclosure == id.get())
    };
    let answers = futures::future::join_all(chosen(view).into_iter().map(&ask)).await;
    summarize(&answers, Env::real().clock.wall_ms() / 1000)
}

fn summarize(answers: &[Option<Report>], now: u64) -> Option<Summary> {
    let reports = || answers.iter().flatten();
    reports().next()?;
    let newest = reports().filter_map(|report| report.newest_time).max();
    let holders = reports().filter(|report| report.newest_time.is_some());
    Some(Summary {
        interval_seconds: reports().filter_map(|one| one.interval_seconds).min(),
        age_seconds: newest.map(|time| now.saturating_sub(time)),
        enclosures: holders.map(|report| report.enclosure).collect(),
        wanted: answers.len(),
    })
}

impl Summary {
    /// A warning when the newest backup is more than three intervals old.
    pub(crate) fn warning(&self) -> Option<String> {
        let overdue = self.interval_seconds?.saturating_mul(3);
        let age = duration(self.age_seconds.filter(|age| *age > overdue)?);
        Some(format!(
            "scheduled metadata backups are failing, and the newest is {age} old: check the free \
             space of the drives and the logs of the nodes"
        ))
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (holders, wanted) = (self.enclosures.len(), self.wanted);
        match self.age_seconds.map(duration) {
            Some(age) => write!(
                f,
                "newest is {age} old, on {holders} of {wanted} enclosures"
            )?,
            None => write!(f, "none yet")?,
        }
        match self.interval_seconds.map(duration) {
            Some(interval) => write!(f, "; taken every {interval}"),
            None => write!(f, "; the schedule is off or paused"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_has_the_age_of_the_newest_backup_and_counts_its_holders() {
        let report = |enclosure, newest_time| {
            Some(Report {
                enclosure,
                interval_seconds: Some(600),
                newest_time,
            })
        };
        assert_eq!(summarize(&[None, None], 1000), None);
        let answers = [report(1, Some(400)), report(2, None), report(3, Some(880))];
        assert_eq!(
            summarize(&answers, 1000).unwrap().to_string(),
            "newest is 2 min old, on 2 of 3 enclosures; taken every 10 min"
        );
        assert_eq!(summarize(&answers, 2680).unwrap().warning(), None);
        let warning = summarize(&answers, 2681).unwrap().warning().unwrap();
        assert!(warning.contains("backups are failing"), "{warning}");
    }
}

//! Turns the reports of processes into findings. Every function here is pure.

mod hosts;

use std::collections::{BTreeMap, BTreeSet};

pub use self::hosts::{devices, host};
use enfilade_host::plural::duration;

use crate::model::doctor::{Diagnosis, Examination};
use crate::model::health::ClientService;
use crate::model::health::Severity::{Failure, Warning};
use crate::model::health::{Finding, Severity};
use crate::model::states::DriveStatus;
use crate::model::{Drive, LocalReport, Status};
use crate::status::codes::{self, Code};

/// A clock that is this far from the median is not synchronized.
const SKEW_WARNING_MS: u64 = 2_000;

/// Two clocks that are this far from the median can be a minute apart, which stops lifecycle rules.
const SKEW_FAILURE_MS: u64 = 30_000;

/// The remedy for any problem with a clock.
pub const CLOCK_ADVICE: &str = "run a time service such as chrony or systemd-timesyncd on \
    every host, with the same servers; lifecycle rules stop at a difference of 1 minute, and S3 \
    signatures fail at 15";

/// The outcome of asking one process for its report.
#[derive(Debug, Clone)]
pub(crate) struct Observation {
    /// `None` for the responding process, unless it is that of an enclosure with its own ports.
    pub(crate) enclosure: Option<u32>,
    /// Whether the enclosure is out or in maintenance, and so may be stopped.
    pub(crate) excused: bool,
    pub(crate) clock: Option<ClockOffset>,
    /// The report, or the address and the reason why there is none.
    pub(crate) report: Result<LocalReport, String>,
}

impl Observation {
    fn name(&self) -> String {
        let name = self.enclosure.map(|id| format!("enclosure {id}"));
        let name = name.unwrap_or_else(|| "the responding process".to_owned());
        match self.report.as_ref().ok().and_then(|one| one.host.as_ref()) {
            Some(host) => format!("{name} ({host})"),
            None => name,
        }
    }
}

/// The lead of a clock over that of the responding process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct ClockOffset {
    ahead_ms: i64,
    /// The largest possible error: half of the time that the messages spent in transit.
    error_ms: u64,
}

impl ClockOffset {
    /// Computes the offset from the local times at which the request left and the report arrived.
    pub(crate) fn measure(sent_ms: u64, peer: &Examination, arrived_ms: u64) -> Self {
        let most = peer.received_ms.wrapping_sub(sent_ms).cast_signed();
        let least = peer.replied_ms.wrapping_sub(arrived_ms).cast_signed();
        Self {
            ahead_ms: most.midpoint(least),
            error_ms: most.abs_diff(least).div_ceil(2),
        }
    }
}

/// Collects the findings of `doctor`.
#[derive(Debug, Default)]
pub struct Findings(Vec<Finding>);

impl Findings {
    /// Records that `subject` has a problem.
    pub fn add(
        &mut self,
        (severity, code): (Severity, Code),
        subject: &str,
        problem: impl Into<String>,
        advice: impl Into<String>,
    ) {
        self.0.push(Finding {
            severity,
            advice: Some(advice.into()),
            ..code.of(subject, problem.into())
        });
    }

    /// The findings, failures first. Those that differ only in their subjects are adjacent.
    pub fn finish(mut self) -> Vec<Finding> {
        (self.0).sort_by_cached_key(|it| (it.severity, it.code.clone(), it.problem.clone()));
        self.0
    }
}

/// Judges a cluster by the reports of its processes, its drives and its status.
pub(crate) fn cluster(
    observations: &[Observation],
    drives: &[Drive],
    status: &Status,
) -> Diagnosis {
    let (mut findings, mut examined) = (Findings::default(), Vec::new());
    let mut machines: BTreeMap<String, Vec<_>> = BTreeMap::new();
    for one in observations {
        let Some((report, examination)) = node(&mut findings, one) else {
            continue;
        };
        host(&mut findings, &one.name(), &examination.host);
        examined.push(one.name());
        // A process that cannot identify its machine is assumed to have it to itself.
        let machine = Some(report.machine.clone()).filter(|id| !id.is_empty());
        let machine = machine.unwrap_or_else(|| one.name());
        let sharing = machines.entry(machine).or_default();
        sharing.push((one.name(), &examination.host, report.enclosures.len()));
    }
    for sharing in machines.values() {
        let hosts = sharing.iter().map(|(name, host, _)| (name.as_str(), *host));
        devices(&mut findings, hosts);
        let count: usize = sharing.iter().map(|(_, _, enclosures)| enclosures).sum();
        for (name, ..) in sharing.iter().filter(|one| count > 1 && one.2 > 0) {
            let problem = format!("{count} enclosures run on one machine, and fail together");
            let advice = "in production, run each enclosure on its own machine";
            findings.add((Warning, codes::SHARED_HARDWARE), name, problem, advice);
        }
    }
    faulty_drives(&mut findings, drives, observations);
    data(&mut findings, status);
    ports(&mut findings, observations);
    clocks(&mut findings, observations);
    Diagnosis {
        examined,
        findings: findings.finish(),
        ..Diagnosis::default()
    }
}

/// Judges whether a process responds and is part of the cluster. Returns its examination, if any.
fn node<'a>(
    findings: &mut Findings,
    one: &'a Observation,
) -> Option<(&'a LocalReport, &'a Examination)> {
    let name = one.name();
    let report = match &one.report {
        Ok(report) => report,
        Err(error) => {
            let severity = if one.excused { Warning } else { Failure };
            let problem = format!("the node sent no report from {error}");
            let advice = "run `enfilade doctor` on that host; start its node, or open its admin \
                          port to the other enclosures";
            findings.add((severity, codes::NODE_SILENT), &name, problem, advice);
            return None;
        }
    };
    let examination = report.examination.as_ref()?;
    if !examination.quorum {
        let problem = "the process cannot reach a quorum of the metadata replicas";
        let advice = "start the nodes that hold metadata replicas, and open their metadata ports; \
                      if they run, see their own status or logs";
        findings.add(
            (Failure, codes::METADATA_UNAVAILABLE),
            &name,
            problem,
            advice,
        );
    }
    Some((report, examination))
}

/// Judges the drives by their states, their health and the probes that their nodes have just made.
fn faulty_drives(findings: &mut Findings, drives: &[Drive], observations: &[Observation]) {
    let reports = observations
        .iter()
        .filter_map(|one| one.report.as_ref().ok());
    let examinations = reports.filter_map(|report| report.examination.as_ref());
    let probed: BTreeMap<_, _> = examinations.flat_map(|one| &one.drive_faults).collect();
    for drive in drives {
        let problem = match (drive.state, probed.get(&drive.id)) {
            (DriveStatus::Replaced, _) => continue,
            (DriveStatus::Foreign, _) if !drive.reason.is_empty() => drive.reason.clone(),
            (DriveStatus::Gone | DriveStatus::Foreign, _) => {
                "the node does not find the drive in its folder".to_owned()
            }
            (DriveStatus::Unreported, _) => "the node does not report the drive".to_owned(),
            (_, Some(fault)) => format!("the drive fails a probe: {fault}"),
            (DriveStatus::Failing | DriveStatus::Slow, _) => {
                format!("the drive is {}: {}", drive.state, drive.reason)
            }
            _ if drive.predicts_failure => {
                format!(
                    "the drive predicts its failure: {}",
                    drive.warnings.join(", ")
                )
            }
            _ => continue,
        };
        let is_retired = drive.draining && drive.shards == 0;
        let severity = if is_retired { Warning } else { Failure };
        let advice = "see `enfilade drive list` for the cause; mount the drive again, or use \
                      `enfilade drive replace`";
        findings.add(
            (severity, codes::DRIVE_FAILED),
            &drive.description,
            problem,
            advice,
        );
    }
}

/// Reports the failures of the status that stop clients, or that are events. The checks of `doctor`
/// itself cover nodes, drives, ports, clocks and keys.
fn data(findings: &mut Findings, status: &Status) {
    let is_reported = |code: &&Code| {
        let stops_clients = code.clients != ClientService::default();
        let is_security = codes::OF_SECURITY.iter().any(|it| it.name == code.name);
        is_security || (code.severity == Failure && (stops_clients || code.end.is_some()))
    };
    for found in status.findings.iter().filter(|it| !it.is(codes::KEY_LOST)) {
        if Code::named(&found.code).filter(is_reported).is_some() {
            // A detail needs more permissions than `doctor`.
            let (cause, detail) = (None, None);
            findings.0.push(Finding {
                cause,
                detail,
                ..found.clone()
            });
        }
    }
}

/// Judges the probes of every process against every enclosure.
fn ports(findings: &mut Findings, observations: &[Observation]) {
    let reports = observations.iter();
    let reports: Vec<_> = reports
        .filter_map(|one| Some((one, one.report.as_ref().ok()?)))
        .collect();
    let live: BTreeSet<u32> = reports.iter().filter_map(|one| one.0.enclosure).collect();
    let excused = observations.iter().filter(|one| one.excused);
    let excused: BTreeSet<u32> = excused.filter_map(|one| one.enclosure).collect();
    for (from, report) in &reports {
        // The ports of a silent node are covered by the finding about that node.
        let failed = report.unreachable.iter();
        let failed: Vec<_> = failed.filter(|one| live.contains(&one.enclosure)).collect();
        let missed: BTreeSet<u32> = failed.iter().map(|one| one.enclosure).collect();
        let others: Vec<_> = (live.iter().filter(|id| Some(**id) != from.enclosure)).collect();
        if others.len() > 2 && others.iter().all(|id| missed.contains(id)) {
            let kinds: BTreeSet<_> = failed.iter().map(|one| one.port.to_string()).collect();
            let kinds = Vec::from_iter(kinds).join(", ");
            let problem = format!("connections to every other enclosure fail (ports: {kinds})");
            let advice = "allow these ports in the firewalls of all hosts, outgoing and \
                          incoming, and check the routes of the hosts listed";
            findings.add(
                (Failure, codes::PORT_UNREACHABLE),
                &from.name(),
                problem,
                advice,
            );
            continue;
        }
        for one in failed {
            let (id, port) = (one.enclosure, &one.port);
            let severity = if excused.contains(&id) {
                Warning
            } else {
                Failure
            };
            let problem = format!(
                "cannot connect to the {port} port of enclosure {id} at {}: {}",
                one.address, one.error
            );
            let advice = format!(
                "allow TCP from the hosts listed to {}, and check that `listen` and `advertise` \
                 of enclosure {id} name an address that they can reach",
                one.address
            );
            findings.add(
                (severity, codes::PORT_UNREACHABLE),
                &from.name(),
                problem,
                advice,
            );
        }
    }
}

/// Compares each clock with the median, so that the result does not depend on the process asked.
fn clocks(findings: &mut Findings, observations: &[Observation]) {
    let mut offsets: Vec<_> = observations.iter().filter_map(|one| one.clock).collect();
    offsets.sort_by_key(|offset| offset.ahead_ms);
    let Some(median) = offsets.get(offsets.len() / 2) else {
        return;
    };
    for one in observations {
        let Some(offset) = one.clock else { continue };
        let skew_ms = offset.ahead_ms.abs_diff(median.ahead_ms);
        let severity = match skew_ms.saturating_sub(offset.error_ms.saturating_add(median.error_ms))
        {
            SKEW_FAILURE_MS.. => Failure,
            SKEW_WARNING_MS.. => Warning,
            _ => continue,
        };
        let side = match offset.ahead_ms > median.ahead_ms {
            true => "ahead of",
            false => "behind",
        };
        let skew = duration(skew_ms.saturating_add(500) / 1000);
        let problem = format!("the clock is {skew} {side} the cluster's median");
        findings.add(
            (severity, codes::WRONG_CLOCK),
            &one.name(),
            problem,
            CLOCK_ADVICE,
        );
    }
}

#[cfg(test)]
mod tests;

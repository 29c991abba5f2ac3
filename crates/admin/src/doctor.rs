//! The cluster's part of `enfilade doctor`. Every process examines its host ([`host`]) and probes
//! the ports of every enclosure; [`judge`] is a pure function of their reports.
//!
//! The checks of hosts and ports also work without a quorum of the metadata replicas.

pub mod host;
pub mod judge;
pub(crate) mod rules;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use enfilade_host::limits::Limits;
use enfilade_meta::api::document::{Documents, Scope, Unreadable};
use enfilade_meta::api::root::Bucket;
use enfilade_meta::api::root::RootView;
use enfilade_meta::client::documents::DocumentCache;
use enfilade_meta::env::{self, Env};
use enfilade_placement::{Enclosure, EnclosureState};
use futures::StreamExt as _;

use self::judge::{ClockOffset, Findings, Observation};
use crate::api::identity::review;
use crate::api::routes::Admin;
use crate::client::AdminClient;
use crate::hardware::Inventory;
use crate::health::Sources;
use crate::local;
use crate::model::doctor::{Diagnosis, Examination};
use crate::model::health::{Finding, Severity};
use crate::model::{Drive, LocalQuery, LocalReport, Status};
use crate::status::codes;
use crate::status::gather::Volumes;
use crate::status::{self, Facts, ports};
use crate::unreadable;

/// The time that a process has for its report. It covers its probes and [`host::examine`].
const REPORT_TIMEOUT: Duration = Duration::from_secs(8);

impl Admin {
    /// Examines this process and the process of every enclosure.
    pub(super) async fn diagnose(self: &Arc<Self>) -> Diagnosis {
        let view = self.monitor.view();
        let all = &view.topology.enclosures;
        let query = LocalQuery {
            probe: all.keys().map(|id| id.get()).collect(),
            examine: true,
        };
        // The enclosures of a single-process cluster have no ports of their own.
        let remote: Vec<&Enclosure> = all.values().filter(|one| ports::has_any(one)).collect();
        let mut requests = Vec::new();
        for one in &remote {
            requests.push(self.observe(&view, one, &query));
        }
        let requests = futures::stream::iter(requests).buffer_unordered(ports::IN_FLIGHT);
        let (own, mut observations, (drives, status)) = tokio::join!(
            self.examine(&query),
            requests.collect::<Vec<_>>(),
            self.state()
        );
        observations.sort_by_key(|one| one.enclosure);
        let is_own = |one: &&Enclosure| own.enclosures.contains(&one.id.get());
        if !remote.iter().any(is_own) {
            observations.push(Observation {
                enclosure: None,
                excused: false,
                clock: Some(ClockOffset::default()),
                report: Ok(own),
            });
        }
        let mut diagnosis = judge::cluster(&observations, &drives, &status);
        diagnosis.enclosures = all.len();
        let documents = self.documents().map(DocumentCache::current);
        let (admin, documents) = (Arc::clone(self), documents.unwrap_or_default());
        let stored = env::spawn_blocking(move || {
            let mut findings = review::findings(&admin, &view, &documents);
            findings.extend(rules::findings(&view, &documents));
            findings.extend(unreadable_settings(&view, &documents));
            findings
        });
        diagnosis.findings.extend(stored.await.unwrap_or_default());
        diagnosis.findings.extend(self.key_findings());
        diagnosis.findings.sort_by_key(|finding| finding.severity);
        diagnosis
    }

    fn key_findings(&self) -> Vec<Finding> {
        let mut findings = Findings::default();
        for risk in self
            .custodian
            .get()
            .into_iter()
            .flat_map(|keys| keys.risks())
        {
            let kind = match risk.is_lost {
                true => (Severity::Failure, codes::KEY_LOST),
                false => (Severity::Warning, codes::KEYS_AT_RISK),
            };
            findings.add(kind, "cluster", risk.problem, risk.advice);
        }
        findings.finish()
    }

    /// The drives and the status. Without a quorum, only the last known states of the drives.
    async fn state(&self) -> (Vec<Drive>, Status) {
        let processes = self.processes();
        if self.has_quorum().await
            && let facts = self.facts_with(Volumes::Sums, Sources::Processes)
            && let (Ok(facts), status) = tokio::join!(facts, self.status())
        {
            return (status::drives::list(&facts, &processes), status);
        }
        let documents = self.documents().map(DocumentCache::current);
        let facts = Facts {
            view: RootView::clone(&self.monitor.view()),
            inventory: Inventory::new(&documents.unwrap_or_default()),
            ..Facts::default()
        };
        (status::drives::list(&facts, &processes), Status::default())
    }

    /// Examines this process's host, and probes all ports of the enclosures that the query names.
    pub(super) async fn examine(&self, query: &LocalQuery) -> LocalReport {
        let clock = Env::real().clock;
        let (received_ms, view) = (clock.wall_ms(), self.monitor.view());
        let probed = view.topology.enclosures.values();
        let probed = probed.filter(|one| query.probe.contains(&one.id.get()));
        let (limits, folders) = (Limits::of_process(), self.local.folders());
        let (drive_faults, host, unreachable, quorum) = tokio::join!(
            self.local.faults(&view),
            host::examine(&limits, folders),
            ports::unreachable_with_admin(probed.collect()),
            self.has_quorum(),
        );
        LocalReport {
            machine: local::machine(),
            host: Some(local::host_name()),
            enclosures: self.local.enclosures(),
            unreachable,
            examination: Some(Examination {
                host,
                quorum,
                received_ms,
                drive_faults,
                replied_ms: clock.wall_ms(),
            }),
            ..LocalReport::default()
        }
    }

    async fn has_quorum(&self) -> bool {
        match self.metadata.get() {
            Some(metadata) => self.monitor.confirm(metadata.as_ref()).await,
            None => false,
        }
    }

    /// Requests the report of an enclosure's process, and compares its clock with this one.
    async fn observe(&self, view: &RootView, of: &Enclosure, query: &LocalQuery) -> Observation {
        let maintained = view.maintenance.get(&of.id);
        let maintained = maintained.is_some_and(|until| until.0 > view.time.0);
        let clock = Env::real().clock;
        let sent_ms = clock.wall_ms();
        let report = self.request_report(of, query).await;
        let examination = report
            .as_ref()
            .ok()
            .and_then(|one| one.examination.as_ref());
        Observation {
            enclosure: Some(of.id.get()),
            excused: maintained || of.state == EnclosureState::Out,
            clock: examination.map(|one| ClockOffset::measure(sent_ms, one, clock.wall_ms())),
            report: report.map_err(|error| format!("{}: {}", of.admin_address, error.root_cause())),
        }
    }

    async fn request_report(&self, of: &Enclosure, query: &LocalQuery) -> Result<LocalReport> {
        let client = AdminClient::peer(&of.admin_address, &self.transport, false)?;
        let report = tokio::time::timeout(REPORT_TIMEOUT, client.post("local", query)).await;
        let report: LocalReport = report.ok().context("the request timed out")??;
        // An address such as 127.0.0.1 leads to another process than the one that registered it.
        anyhow::ensure!(
            report.enclosures.is_empty() || report.enclosures.contains(&of.id.get()),
            "another enclosure responds at this address"
        );
        Ok(report)
    }
}

fn unreadable_settings(view: &RootView, documents: &Documents) -> Vec<Finding> {
    let mut findings = Findings::default();
    for Unreadable { key, cause } in unreadable::all(view, documents) {
        let is_owner = |bucket: &&Bucket| key.scope == Scope::Bucket(bucket.id);
        let subject = match view.buckets.values().find(is_owner) {
            Some(bucket) => format!("bucket {}", bucket.name),
            None => "cluster".to_owned(),
        };
        let problem = format!("the stored setting {key} is unreadable: {cause}");
        let advice = format!(
            "run the release that wrote it, or `enfilade settings discard {key}` and set it again"
        );
        findings.add(
            (Severity::Failure, codes::SETTING_UNREADABLE),
            &subject,
            problem,
            advice,
        );
    }
    findings.finish()
}

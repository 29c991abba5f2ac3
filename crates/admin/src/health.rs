//! Computes the readiness, health metrics, status and local report that the admin API serves.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use enfilade_gateway::tiering::rules::{self, Shortage};
use enfilade_meta::api::level::Level;
use enfilade_meta::api::root::RootView;
use enfilade_meta::env::Env;
use enfilade_placement::Profile;
use prometheus::proto::MetricFamily;
use tokio::time::timeout;

use crate::api::cluster::jobs;
use crate::api::remotes;
use crate::api::routes::Admin;
use crate::backups;
use crate::hardware::{self, Inventory};
use crate::status::gather::{FEW_VOLUMES, Volumes, gather};
use crate::status::{self, Facts};
use crate::status::{codes, metrics, ports};
use crate::{api, model, quotas};

/// The timeout for gathering facts. It covers a leader election, which takes a few seconds.
pub(super) const FACTS_TIMEOUT: Duration = Duration::from_secs(10);

/// The sources to query for facts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sources {
    /// Only the metadata service.
    Metadata,
    /// Also every process, which takes seconds when one of them does not respond.
    Processes,
}

/// Whether fewer drives are present than a read needs. A cluster that is still being set up, and
/// has never had that many, is ready for its next node.
fn lacks_drives(view: &RootView) -> bool {
    let (topology, needed) = (&view.topology, view.profile.map_or(0, Profile::k));
    let present = topology
        .drives
        .keys()
        .filter(|id| topology.is_present(**id));
    topology.drives.len() >= needed && present.count() < needed
}

impl Admin {
    /// The reason why this process cannot serve requests, or `None` if it is ready.
    pub(super) async fn unready(&self) -> Option<&'static str> {
        let Some(metadata) = self.ready.get().and(self.metadata.get()) else {
            return Some("starting\n");
        };
        if !self.monitor.confirm(metadata.as_ref()).await {
            return Some("not ready: cannot reach a quorum of the metadata replicas\n");
        }
        lacks_drives(&self.monitor.view())
            .then_some("not ready: too few drives are available to read objects\n")
    }

    /// Whether this process exports the cluster status in `/metrics`. The root leader and `up` do.
    pub(super) fn exports_status(&self) -> bool {
        let leads = enfilade_cluster::metrics::metrics().leads_root();
        self.ready.get().is_some() && (leads || !self.processes().is_empty())
    }

    /// The metrics that follow from readiness and the status.
    pub(super) fn health_metrics(&self) -> prometheus::Result<Vec<MetricFamily>> {
        let ready = self.ready.get().is_some() && self.monitor.is_confirmed();
        let ready = ready && !lacks_drives(&self.monitor.view());
        let mut families = metrics::gather(ready, self.monitor.status().as_deref())?;
        let (devices, view) = (self.local.devices.lock().clone(), self.monitor.view());
        families.extend(hardware::metrics::gather(devices, &view.topology)?);
        Ok(families)
    }

    /// The gauges of the fullest quotas, if this process exports the status.
    pub(super) fn quota_metrics(&self, name_users: bool) -> prometheus::Result<Vec<MetricFamily>> {
        quotas::metrics::gather(&self.monitor.quotas(), name_users)
    }

    /// The status of the cluster, as far as this process can find out in bounded time.
    pub async fn status(&self) -> model::Status {
        let known = self.monitor.view();
        let mut outdated = None;
        let facts = async {
            let facts = self.facts_with(Volumes::SumsIfFew, Sources::Processes);
            let mut facts = facts.await?;
            if facts.view.sealed_volumes > FEW_VOLUMES {
                let (metadata, processes) = (self.metadata()?, self.processes());
                outdated = self.census.fill(metadata, &processes, &mut facts).await?;
            }
            anyhow::Ok(facts)
        };
        let (facts, backups, security) =
            tokio::join!(facts, self.backups(&known), self.security_findings());
        let mut status = match &facts {
            Ok(facts) => status::build(facts, &self.processes()),
            Err(error) => self.unknown_status(error).await,
        };
        let awaited = self.awaited.lock().clone();
        let awaited = awaited.filter(|_| self.ready.get().is_none());
        let is_below_floor = |facts: &Facts| Level::new(facts.view.level) < Level::FLOOR;
        if awaited.is_some() && facts.as_ref().is_ok_and(is_below_floor) {
            // No drive is served yet, so the other findings would advise giving drives up.
            status.findings.clear();
        }
        let waits = |error| format!("this process is waiting to start: {error}");
        status.add(codes::STARTING, awaited.map(waits));
        if let Some(fault) = self.replica_fault.get().and_then(|fault| fault()) {
            status.findings.insert(0, codes::REPLICA_FAULT.found(fault));
        }
        if let Ok(facts) = &facts
            && status.volumes.partly_unreadable > 0
        {
            status.findings.extend(self.unreadable_objects(facts).await);
        }
        if let Ok(facts) = &facts {
            status::growth::report(facts, Env::real().clock.wall_ms(), &mut status);
        }
        let overdue = backups.iter().flat_map(backups::Summary::warnings);
        status.add(codes::BACKUPS_FAILING, overdue);
        status.add(codes::CENSUS_OUTDATED, outdated);
        self.report_keys(&mut status);
        status.findings.extend(security);
        if let Ok(documents) = self.documents() {
            // Without the metadata service, the last known documents apply.
            if let Ok(facts) = &facts {
                let remotes = remotes::findings(self, facts, &documents.current()).await;
                status.findings.extend(remotes);
            }
            let documents = documents.current();
            status.add(codes::TIERING_STALLED, rules::warnings(&documents));
            status.add(codes::JOB_SETTINGS, jobs::warnings(&documents));
            status.add(codes::TIERING_STALLED, Shortage::problem(&documents));
        }
        let mut measured = Vec::new();
        if let (Ok(facts), Ok(documents)) = (&facts, self.documents()) {
            measured = api::tenants::quotas::report(self, &facts.view, documents.current()).await;
        }
        status.add(codes::QUOTA_FULL, quotas::warning(&measured));
        status.conclude();
        self.monitor.set_quotas(quotas::metrics::fullest(measured));
        status.backups = backups;
        if self.exports_status() {
            self.monitor.set_status(Some(status.clone()));
        }
        status
    }

    /// The status without facts. A blocked port may be the cause of `error`.
    async fn unknown_status(&self, error: &anyhow::Error) -> model::Status {
        let (view, processes) = (self.monitor.view(), self.processes());
        let failed = ports::unreachable(view.topology.enclosures.values().collect()).await;
        let mut status = status::unknown(&format!("{error:#}"), &processes);
        status.findings.extend(failed.iter().map(ports::finding));
        status.unreachable_ports = failed;
        status
    }

    async fn backups(&self, view: &enfilade_meta::api::root::RootView) -> Option<backups::Summary> {
        let summary = backups::summary(view, &self.transport).await?;
        let is_unrecoverable = self.documents().is_ok_and(|cache| {
            let documents = cache.current();
            let exported = crate::keyring::newest_exported(&documents);
            enfilade_recovery::mirror::is_unrecoverable(&documents, exported)
        });
        Some(backups::Summary {
            tier_unrecoverable: is_unrecoverable,
            ..summary
        })
    }

    fn report_keys(&self, status: &mut model::Status) {
        let Some(keys) = self.custodian.get() else {
            return;
        };
        status.add(codes::KEYS_AT_RISK, keys.warnings());
        for risk in keys.risks() {
            let code = match risk.is_lost {
                true => codes::KEY_LOST,
                false => codes::KEYS_AT_RISK,
            };
            status.add(code, [format!("{}: {}", risk.problem, risk.advice)]);
        }
    }

    async fn unreadable_objects(&self, facts: &Facts) -> Option<model::health::Finding> {
        let inventory = enfilade_recovery::inventory::Inventory {
            view: facts.view.clone(),
            metadata: Arc::clone(self.metadata.get()?),
            nodes: Arc::clone(self.nodes.get()?),
        };
        status::unreadable::finding(&inventory, facts).await
    }

    /// Describes this process, and probes the ports of the enclosures that the query names.
    pub(super) async fn local_report(
        &self,
        query: &model::LocalQuery,
    ) -> Result<model::LocalReport> {
        if query.examine {
            return Ok(self.examine(query).await);
        }
        let metadata = self.metadata()?;
        let view = self.monitor.view();
        let probed = view.topology.enclosures.values();
        let probed = probed.filter(|one| query.probe.contains(&one.id.get()));
        let (report, unreachable) = tokio::join!(
            timeout(FACTS_TIMEOUT, self.local.report(metadata.as_ref(), &view)),
            ports::unreachable(probed.collect()),
        );
        Ok(model::LocalReport {
            unreachable,
            remote_faults: self.remote_faults(),
            ..report.context("timed out while querying the local drives")?
        })
    }

    /// Gathers facts within [`FACTS_TIMEOUT`].
    pub(super) async fn facts_with(&self, volumes: Volumes, sources: Sources) -> Result<Facts> {
        let metadata = self.metadata()?;
        let processes = self.processes();
        let inspector = (sources == Sources::Processes).then_some((&self.inspector, &*self.local));
        let gathered = async {
            let mut facts = gather(metadata.as_ref(), &processes, volumes, inspector).await?;
            facts.documents = self.documents()?.refresh().await?;
            facts.inventory = Inventory::new(&facts.documents).with(&facts.inspection);
            anyhow::Ok(facts)
        };
        let gathered = timeout(FACTS_TIMEOUT, gathered).await;
        gathered.context("timed out while reading the cluster state")?
    }
}

//! Compares the security of all processes, and derives the findings.

use std::collections::{BTreeMap, BTreeSet};

use enfilade_crypto::tls::peer::Mode;
use enfilade_gateway::ingress::{ExposedClient, Exposure};
use enfilade_host::security::{Concern, host_of, now};
use enfilade_host::transport::policy::Policy;
use enfilade_meta::api::level::Level;
use enfilade_meta::api::root::RootView;
use serde::{Deserialize, Serialize};

use crate::api::routes::Admin;
use crate::join::token::hmac_sha256;
use crate::model::health::Finding;
use crate::model::security::OpenClient;
use crate::status::codes;

/// The internal route of a process's own report.
pub(crate) const LOCAL_ROUTE: &str = "local/security";

/// The most clients or processes that a finding names.
const NAMED_MAX: usize = 8;

/// The body of a request to that route.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct ProcessQuery {
    /// Whether the process first applies the latest settings.
    pub(crate) follows: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ProcessReport {
    address: String,
    concerns: Vec<(Concern, String)>,
    clients: Vec<ExposedClient>,
    /// Whether it keeps an audit log; `None` if it serves no S3.
    audits: Option<bool>,
    /// Whether it has `tls.required`; `None` if it serves no S3.
    requires_tls: Option<bool>,
    /// A MAC of the root credentials, keyed by the cluster token.
    root: String,
}

/// The reports of all processes.
pub(crate) struct Survey {
    reports: Vec<ProcessReport>,
    /// The admin addresses of those that did not respond.
    pub(crate) silent: Vec<String>,
}

impl Admin {
    pub(crate) fn own_security(&self) -> ProcessReport {
        let (root, token) = (self.transport.root_credentials(), self.transport.token());
        let root = format!("root {}:{}", root.user, root.password);
        ProcessReport {
            address: self
                .directory
                .own_address()
                .unwrap_or_else(|| "this process".to_owned()),
            concerns: self.security.concerns(now()),
            clients: self.security.ingress.exposed(self.clock.wall_ms()),
            audits: self.s3.get().map(|_| self.security.audit.log().is_some()),
            requires_tls: self.s3.get().map(|_| self.transport.requires_tls()),
            root: hex::encode(hmac_sha256(token.text().as_bytes(), root.as_bytes())),
        }
    }

    /// Asks every process. A starting one knows no others.
    pub(crate) async fn survey_security(&self, query: ProcessQuery) -> Survey {
        let others = self.directory.ask_others(LOCAL_ROUTE, || query).await.ok();
        let (mut reports, silent) = others.map_or_default(|it| (it.received, it.silent));
        reports.push(self.own_security());
        reports.sort_by(|a, b| a.address.cmp(&b.address));
        Survey { reports, silent }
    }

    /// The findings about the whole cluster.
    pub(crate) async fn security_findings(&self) -> Vec<Finding> {
        let policy = || Policy::read(&self.documents().ok()?.current()).ok();
        let before = policy();
        let survey = self.survey_security(ProcessQuery { follows: false }).await;
        let (view, mut findings) = (self.monitor.view(), survey.concerns());
        // The MACs also differ during a change of the token or of the password.
        let steady = before.filter(|it| it.phase.is_none() && Some(it) == policy().as_ref());
        findings.extend(steady.as_ref().and_then(|_| survey.different_roots()));
        if steady.is_some_and(|policy| policy.mode == Mode::Off) && spans_hosts(&view) {
            let problem = "objects and the cluster token travel between the processes in \
                           plaintext: run `enfilade cluster tls enable`, then `enfilade cluster \
                           token rotate`";
            findings.push(codes::PEERS_IN_PLAINTEXT.found(problem.to_owned()));
        }
        if Level::new(view.level) >= Level::FIFTH {
            findings.extend(survey.weaker_gateways());
            if self.security.settings().is_open {
                findings.push(open_finding(&self.open_clients(&survey)));
            }
        }
        findings
    }

    /// The clients that any process has listed, once each, and the latest first.
    pub(crate) fn open_clients(&self, survey: &Survey) -> Vec<OpenClient> {
        let settings = self.security.settings();
        let mut all = Vec::from_iter(survey.reports.iter().flat_map(|it| &it.clients));
        all.sort_by_key(|client| std::cmp::Reverse(client.last_ms));
        let mut seen = BTreeSet::new();
        all.retain(|client| settings.is_open && seen.insert((client.address, client.exposure)));
        let is_named = |address| {
            settings
                .plaintext_from
                .iter()
                .any(|it| it.contains(address))
        };
        let describe = |client: &ExposedClient| OpenClient {
            address: client
                .address
                .map_or("unknown".to_owned(), |it| it.to_string()),
            uses: client.exposure,
            agent: client.agent.clone(),
            last_ms: client.last_ms,
            is_in_named_network: client.address.is_some_and(is_named),
        };
        all.into_iter().map(describe).collect()
    }
}

fn spans_hosts(view: &RootView) -> bool {
    let is_remote = |address: &String| match host_of(address) {
        "" | "localhost" => false,
        host => !enfilade_gateway::ingress::is_loopback(host.parse().ok()),
    };
    let mut enclosures = view.topology.enclosures.values();
    enclosures.any(|it| is_remote(&it.shard_address) || is_remote(&it.meta_address))
}

/// The first few of a list.
fn some_of(names: &[impl ToString]) -> String {
    let mut shown = Vec::from_iter(names.iter().take(NAMED_MAX).map(ToString::to_string));
    if names.len() > NAMED_MAX {
        shown.push(format!("and {} more", names.len() - NAMED_MAX));
    }
    shown.join(", ")
}

impl std::fmt::Display for OpenClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let uses = match self.uses {
            Exposure::S3 => "S3 in plaintext",
            Exposure::Admin => "the admin port in plaintext",
            Exposure::Metrics => "metrics without credentials",
        };
        write!(f, "{} ({uses})", self.address)
    }
}

fn open_finding(clients: &[OpenClient]) -> Finding {
    let users = match clients {
        [] => "no other host has used them lately".to_owned(),
        _ => format!("they are still used by {}", some_of(clients)),
    };
    codes::OPEN_TO_PLAINTEXT.found(format!(
        "any host may use plain HTTP, and read the metrics; {users}. Close both with `enfilade \
         security close`"
    ))
}

impl Survey {
    /// The addresses of the processes, grouped by what `keys` gives for each.
    fn group<'a, K: Ord, I: IntoIterator<Item = K>>(
        &'a self,
        keys: impl Fn(&'a ProcessReport) -> I,
    ) -> BTreeMap<K, Vec<&'a str>> {
        let mut groups: BTreeMap<K, Vec<&str>> = BTreeMap::new();
        for report in &self.reports {
            for key in keys(report) {
                groups.entry(key).or_default().push(&report.address);
            }
        }
        groups
    }

    fn concerns(&self) -> Vec<Finding> {
        let finding = |((kind, text), addresses): (&(Concern, String), Vec<&str>)| {
            let code = match kind {
                Concern::CertificateInvalid => codes::CERTIFICATE_INVALID,
                Concern::CertificateExpiring => codes::CERTIFICATE_EXPIRING,
                Concern::Unapplied => codes::SETTING_UNAPPLIED,
                Concern::Overridden => codes::SETTING_OVERRIDDEN,
            };
            code.found(format!("at {}, {text}", some_of(&addresses)))
        };
        let groups = self.group(|report| &report.concerns);
        groups.into_iter().map(finding).collect()
    }

    fn different_roots(&self) -> Option<Finding> {
        let groups = self.group(|report| [&report.root]);
        let fewest = groups.values().min_by_key(|addresses| addresses.len());
        let fewest = fewest.filter(|_| groups.len() > 1)?;
        Some(codes::ROOT_PASSWORDS_DIFFER.found(format!(
            "the root credentials at {} differ from those of the other processes: set one password \
             with `enfilade security root-password`",
            some_of(fewest)
        )))
    }

    /// The gateways that lack a protection which others have from their own configuration.
    fn weaker_gateways(&self) -> impl Iterator<Item = Finding> {
        let protections = [
            (
                self.group(|report| report.audits),
                "no audit log is kept, although other gateways keep one: run `enfilade security \
                 set --audit on`",
            ),
            (
                self.group(|report| report.requires_tls),
                "loopback and the named networks may use plaintext, although other gateways refuse \
                 it: set `tls.required` on all gateways, or on none",
            ),
        ];
        protections.into_iter().filter_map(|(groups, problem)| {
            let without = groups.get(&false).filter(|_| groups.len() > 1)?;
            let problem = format!("at {}, {problem}", some_of(without));
            Some(codes::SETTING_OVERRIDDEN.found(problem))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gateway_is_named_only_if_another_has_a_protection_that_it_lacks() {
        let problems = |all: &[Option<bool>]| {
            let report = |(number, has): (usize, &Option<bool>)| ProcessReport {
                address: format!("host{number}"),
                concerns: Vec::new(),
                clients: Vec::new(),
                audits: *has,
                requires_tls: has.map(|has| !has),
                root: String::new(),
            };
            let survey = Survey {
                reports: all.iter().enumerate().map(report).collect(),
                silent: Vec::new(),
            };
            Vec::from_iter(survey.weaker_gateways().map(|it| it.problem))
        };
        assert!(problems(&[Some(true), Some(true), None]).is_empty());
        let found = problems(&[Some(true), Some(false), None]);
        assert!(found[0].starts_with("at host1, no audit log"), "{found:?}");
        assert!(found[1].starts_with("at host0, loopback"), "{found:?}");
    }
}

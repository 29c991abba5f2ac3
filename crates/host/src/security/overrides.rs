//! The settings of one process that take precedence over those of its cluster.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;

use enfilade_crypto::tls::files::CertificateFiles;
use enfilade_gateway::ingress::Rules;
use enfilade_gateway::proxy::{Network, TrustedProxy};

use super::stored::SecuritySettings;
use crate::settings::access::{AdminAccess, MetricsAccess};
use crate::settings::audit::AuditSettings;
use crate::settings::kms::KmsConfig;

/// The names by which a host reaches itself.
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// The settings from `node.toml` or the flags of `up`. An empty value follows the cluster.
#[derive(Debug, Clone, Default)]
pub struct Overrides {
    pub access: AdminAccess,
    pub certificate: Option<CertificateFiles>,
    pub requires_tls: bool,
    pub plaintext_from: Vec<Network>,
    pub trusted_proxies: Vec<TrustedProxy>,
    pub domain: Option<String>,
    pub audit: Option<AuditSettings>,
    pub kms: Option<KmsConfig>,
    /// The folder of the audit log that the cluster asks for.
    pub log_folder: PathBuf,
    /// The host's names and advertised addresses, with or without a port.
    pub hosts: Vec<String>,
    /// Whether the process belongs to `up`, whose flags apply to its whole cluster.
    pub is_embedded: bool,
}

/// Whether a certificate can have this name: an address, a host name, or `*.` and a host name.
pub fn is_certificate_name(name: &str) -> bool {
    let is_label = |label: &str| {
        let is_allowed = |it: char| it.is_ascii_alphanumeric() || matches!(it, '-' | '_');
        (1..=63).contains(&label.len()) && label.chars().all(is_allowed)
    };
    let mut labels = name.strip_prefix("*.").unwrap_or(name).split('.');
    match name.parse::<IpAddr>() {
        Ok(address) => !address.is_unspecified(),
        Err(_) => name.len() <= 253 && name.contains(char::is_alphabetic) && labels.all(is_label),
    }
}

/// The host in `host` or `host:port`, without the brackets of an IPv6 address.
pub fn host_of(address: &str) -> &str {
    let host = match address.rsplit_once(':') {
        Some((host, port)) if port.parse::<u16>().is_ok() && address.parse::<IpAddr>().is_err() => {
            host
        }
        _ => address,
    };
    host.trim_matches(['[', ']'])
}

fn own_or<T: Clone>(own: &[T], cluster: &[T]) -> Vec<T> {
    if own.is_empty() { cluster } else { own }.to_vec()
}

impl Overrides {
    pub(super) fn rules(&self, cluster: &SecuritySettings) -> Rules {
        Rules {
            is_open: cluster.is_open,
            is_s3_https_only: self.requires_tls || self.certificate.is_some(),
            plaintext_from: own_or(&self.plaintext_from, &cluster.plaintext_from),
            trusted_proxies: own_or(&self.trusted_proxies, &cluster.trusted_proxies),
            domain: self.domain.clone().or_else(|| cluster.domain.clone()),
        }
    }

    /// The names in the certificate that the process issues for itself.
    pub(super) fn names(&self, cluster: &SecuritySettings) -> BTreeSet<String> {
        let domain = self.domain.as_ref().or(cluster.domain.as_ref());
        let buckets = domain.map(|domain| format!("*.{domain}"));
        let all =
            (self.hosts.iter().chain(&cluster.names)).chain(domain.into_iter().chain(&buckets));
        let all = all.map(|name| host_of(name)).chain(LOOPBACK);
        let valid = all.filter(|name| is_certificate_name(name));
        valid.map(str::to_ascii_lowercase).collect()
    }

    /// Describes each override that weakens or contradicts the cluster's setting.
    pub(super) fn conflicts(&self, cluster: &SecuritySettings) -> Vec<String> {
        fn differs<T: PartialEq>(own: &[T], cluster: &[T]) -> bool {
            let is_within = |some: &[T], all: &[T]| some.iter().all(|it| all.contains(it));
            !own.is_empty() && !(is_within(own, cluster) && is_within(cluster, own))
        }
        let vault = |it: &KmsConfig| (it.engine(), it.key.clone());
        let cluster_vault = cluster.vault.as_ref().map(|it| vault(&it.config));
        // Each with whether it differs, and whether the cluster has a value.
        let keys = [
            (
                "plaintext_from",
                differs(&self.plaintext_from, &cluster.plaintext_from),
                !cluster.plaintext_from.is_empty(),
            ),
            (
                "trusted_proxies",
                differs(&self.trusted_proxies, &cluster.trusted_proxies),
                !cluster.trusted_proxies.is_empty(),
            ),
            (
                "gateway.domain",
                self.domain.is_some() && self.domain != cluster.domain,
                cluster.domain.is_some(),
            ),
            (
                "kms",
                self.kms.is_some() && self.kms.as_ref().map(vault) != cluster_vault,
                cluster.vault.is_some(),
            ),
            (
                "audit",
                self.audit.is_some() && cluster.audit == Some(false),
                true,
            ),
            (
                "admin.open_metrics",
                self.access.metrics == MetricsAccess::Anyone,
                true,
            ),
        ];
        let conflicts = keys.into_iter();
        let conflicts =
            conflicts.filter(|(_, differs, is_set)| *differs && (*is_set || !self.is_embedded));
        let describe = |(key, ..): (&str, _, _)| {
            format!("`{key}` in the configuration overrides the cluster's setting")
        };
        conflicts.map(describe).collect()
    }
}

//! Chooses the certificate that S3 and the admin API present to a client.
//!
//! An operator's certificate serves the names that it covers. For all others, the process issues
//! its own under the cluster's authority.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::ServerConfig;

use super::certificate::Certificate;
use super::client_authority::{BACKDATING, ClientAuthority, RENEWAL_AGE};
use super::files::CertificateFiles;
use super::peer::now;

/// A name of every process, which always gets the certificate from the cluster's authority.
pub const CLUSTER_NAME: &str = "cluster.enfilade.internal";

/// The most local addresses in a certificate. Local users can reach any address of 127.0.0.0/8.
const ADDRESSES_MAX: usize = 64;

/// The certificates that a process has from its cluster.
#[derive(Default)]
pub struct ClusterCertificates {
    /// The operator's certificate for all processes.
    pub shared: Option<Arc<Certificate>>,
    /// The authorities, each with the Unix time from which it issues. The oldest comes first.
    pub authorities: Vec<(Duration, ClientAuthority)>,
    /// The names and addresses of this process.
    pub names: BTreeSet<String>,
    /// Whether the process's own files serve even the names that they do not cover. Clients that
    /// have pinned that certificate rely on it.
    pub prefers_files: bool,
}

/// The certificates of a process. Clones share them. The default has none.
#[derive(Clone, Default)]
pub struct ServerTls {
    files: Option<CertificateFiles>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    cluster: ClusterCertificates,
    /// The local addresses that clients have connected to. They include floating ones, and a
    /// sandboxed process cannot list the interfaces.
    addresses: Vec<IpAddr>,
    issued: Option<Issued>,
}

struct Issued {
    at: Duration,
    /// Its index among the authorities.
    authority: usize,
    config: Arc<ServerConfig>,
}

impl ServerTls {
    /// With the process's own certificate, if it has one.
    pub fn new(files: Option<CertificateFiles>) -> Self {
        Self {
            files,
            state: Arc::default(),
        }
    }

    /// The process's own certificate.
    pub const fn files(&self) -> Option<&CertificateFiles> {
        self.files.as_ref()
    }

    /// The operator's certificate for all processes.
    pub fn shared(&self) -> Option<Arc<Certificate>> {
        self.state.lock().cluster.shared.clone()
    }

    /// Uses these certificates for all further connections.
    pub fn set(&self, cluster: ClusterCertificates) {
        let mut state = self.state.lock();
        (state.cluster, state.issued) = (cluster, None);
    }

    /// Whether there is any certificate.
    pub fn is_available(&self) -> bool {
        let cluster = &self.state.lock().cluster;
        self.files.is_some() || cluster.shared.is_some() || !cluster.authorities.is_empty()
    }

    /// The configuration for a client that has connected to `local`, and may ask for a name.
    pub fn config(&self, name: Option<&str>, local: Option<IpAddr>) -> Option<Arc<ServerConfig>> {
        self.config_at(name, local, now())
    }

    pub(super) fn config_at(
        &self,
        name: Option<&str>,
        local: Option<IpAddr>,
        now: Duration,
    ) -> Option<Arc<ServerConfig>> {
        let own = self.files.as_ref().map(CertificateFiles::certificate);
        let address = local.map(|address| address.to_string());
        let asked = name.or(address.as_deref()).unwrap_or_default();
        let mut state = self.state.lock();
        let takes_all = state.cluster.prefers_files && own.is_some() && asked != CLUSTER_NAME;
        let operators = Vec::from_iter(own.into_iter().chain(state.cluster.shared.clone()));
        match operators.iter().find(|it| takes_all || it.covers(asked)) {
            Some(certificate) => Some(certificate.config()),
            None => (state.issued(local, now)).or_else(|| Some(operators.first()?.config())),
        }
    }
}

impl State {
    /// Renews on use, which needs no timer, and also follows a clock that has been set.
    fn issued(&mut self, local: Option<IpAddr>, now: Duration) -> Option<Arc<ServerConfig>> {
        if let Some(address) = local.filter(|address| !self.addresses.contains(address)) {
            if self.addresses.len() == ADDRESSES_MAX {
                self.addresses.remove(0);
            }
            self.addresses.push(address);
            self.issued = None;
        }
        let authorities = &self.cluster.authorities;
        let authority = authorities.iter().rposition(|(from, _)| *from <= now);
        let authority = authority.unwrap_or_default();
        let is_current = |issued: &&Issued| {
            let earliest = issued.at.saturating_sub(BACKDATING / 2);
            issued.authority == authority && (earliest..issued.at + RENEWAL_AGE).contains(&now)
        };
        if let Some(issued) = self.issued.as_ref().filter(is_current) {
            return Some(Arc::clone(&issued.config));
        }
        let mut names = self.cluster.names.clone();
        names.extend(self.addresses.iter().map(IpAddr::to_string));
        names.insert(CLUSTER_NAME.to_owned());
        let (_, issuer) = authorities.get(authority)?;
        let issued = issuer.issue(Vec::from_iter(names), now);
        let log = |error: &_| tracing::error!(%error, "failed to issue a certificate for clients");
        let config = issued.inspect_err(log).ok()?.config();
        self.issued = Some(Issued {
            at: now,
            authority,
            config: Arc::clone(&config),
        });
        Some(config)
    }
}

impl fmt::Debug for ServerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ServerTls({:?})", self.files)
    }
}

//! How clients reach the S3 port and the admin port: by which names, through which proxies, with
//! which certificates, and from where in plaintext (PROTOCOLS F).

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use arc_swap::ArcSwap;
use enfilade_crypto::tls::server::ServerTls;
use http::HeaderMap;
use http::header::USER_AGENT;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::front::access::bounded;
use crate::front::proxy::{self, Network, TrustedProxy};

/// A client is listed for this long after its last request, which covers nightly jobs.
const LISTED_MS: u64 = 24 * 3600 * 1000;

/// The most listed clients of one process. The one that was seen longest ago makes room.
const LISTED_MAX: usize = 1024;

const AGENT_LEN_MAX: usize = 48;

/// The rules that a process applies.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rules {
    /// Whether plaintext and metrics are served to any host, as they are after an upgrade.
    pub is_open: bool,
    /// Whether the S3 port refuses all plaintext, also from loopback and while it is open.
    pub is_s3_https_only: bool,
    /// The networks that are served in plaintext, besides loopback.
    pub plaintext_from: Vec<Network>,
    /// The proxies whose forwarding headers name the client.
    pub trusted_proxies: Vec<TrustedProxy>,
    /// The domain under which buckets are hosts (`bucket.domain`); path-style always works.
    pub domain: Option<String>,
}

/// A kind of unprotected access by a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Exposure {
    /// It uses the S3 port in plaintext.
    S3,
    /// It uses the admin port in plaintext.
    Admin,
    /// It reads metrics without credentials.
    Metrics,
}

/// The address of a client, and what it does.
type Use = (Option<IpAddr>, Exposure);

/// A client beyond loopback that has recently been served without protection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExposedClient {
    /// `None` if its proxy gave no readable address.
    pub address: Option<IpAddr>,
    pub exposure: Exposure,
    /// The first word of its `User-Agent`.
    pub agent: String,
    /// The time of its last request, in Unix milliseconds.
    pub last_ms: u64,
}

/// A request in plaintext is refused. The text is plain ASCII without markup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "plain HTTP is refused from {}, because it is not encrypted: use an https:// URL, with the \
     certificate authority that `enfilade security ca` prints on a node. To allow it, name the \
     network with `enfilade security set --plaintext-from`",
    .0.map_or_else(|| "an unknown address".to_owned(), |address| address.to_string())
)]
pub struct PlaintextRefused(Option<IpAddr>);

/// The rules and the certificates of a process. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Ingress {
    rules: Arc<ArcSwap<Rules>>,
    tls: ServerTls,
    exposed: Arc<Mutex<BTreeMap<Use, ExposedClient>>>,
}

/// Whether a client is on this host.
pub fn is_loopback(client: Option<IpAddr>) -> bool {
    client.is_some_and(|address| address.to_canonical().is_loopback())
}

impl Rules {
    /// Whether a client is served in plaintext even when the cluster is not open.
    pub fn allows_plaintext(&self, client: Option<IpAddr>) -> bool {
        let is_named = |address| self.plaintext_from.iter().any(|it| it.contains(address));
        is_loopback(client) || client.is_some_and(is_named)
    }
}

impl Ingress {
    /// With the default rules, which serve plaintext only to loopback.
    pub fn new(tls: ServerTls) -> Self {
        Self {
            tls,
            ..Self::default()
        }
    }

    pub const fn tls(&self) -> &ServerTls {
        &self.tls
    }

    pub fn rules(&self) -> arc_swap::Guard<Arc<Rules>> {
        self.rules.load()
    }

    /// Applies these rules to all further requests, on open connections too.
    pub fn set_rules(&self, rules: Rules) {
        self.rules.store(Arc::new(rules));
    }

    /// Whether a client of the admin port should be sent to the S3 port with https.
    pub fn suggests_https(&self, is_secure: bool) -> bool {
        self.rules().is_s3_https_only || (is_secure && self.tls.is_available())
    }

    /// See [`proxy::forwarded`].
    pub fn forwarded(
        &self,
        connection: (Option<IpAddr>, bool),
        headers: &HeaderMap,
    ) -> Option<(Option<IpAddr>, bool)> {
        proxy::forwarded(&self.rules().trusted_proxies, connection, headers)
    }

    /// Decides on an unprotected request. `now_ms` is called only to list its client.
    ///
    /// # Errors
    /// When it must be refused.
    pub fn admit(
        &self,
        (client, exposure): Use,
        headers: &HeaderMap,
        now_ms: impl FnOnce() -> u64,
    ) -> Result<(), PlaintextRefused> {
        if is_loopback(client) {
            return Ok(());
        }
        let rules = self.rules();
        if rules.is_open {
            self.list((client, exposure), headers, now_ms());
            return Ok(());
        }
        match exposure != Exposure::Metrics && rules.allows_plaintext(client) {
            true => Ok(()),
            false => Err(PlaintextRefused(client)),
        }
    }

    fn list(&self, key: Use, headers: &HeaderMap, last_ms: u64) {
        let mut exposed = self.exposed.lock();
        if let Some(known) = exposed.get_mut(&key) {
            known.last_ms = last_ms;
            return;
        }
        if exposed.len() == LISTED_MAX
            && let Some((&oldest, _)) = exposed.iter().min_by_key(|(_, it)| it.last_ms)
        {
            exposed.remove(&oldest);
        }
        let agent = headers.get(USER_AGENT).and_then(|it| it.to_str().ok());
        let agent = agent.and_then(|agent| agent.split_whitespace().next());
        let client = ExposedClient {
            address: key.0,
            exposure: key.1,
            agent: bounded(agent.unwrap_or_default(), AGENT_LEN_MAX),
            last_ms,
        };
        exposed.insert(key, client);
    }

    /// The clients of the last day that were served without protection while the cluster was open.
    pub fn exposed(&self, now_ms: u64) -> Vec<ExposedClient> {
        let mut exposed = self.exposed.lock();
        exposed.retain(|_, it| now_ms.saturating_sub(it.last_ms) < LISTED_MS);
        exposed.values().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admits(ingress: &Ingress, client: &str, exposure: Exposure, now_ms: u64) -> bool {
        let request = (client.parse().ok(), exposure);
        ingress.admit(request, &HeaderMap::new(), || now_ms).is_ok()
    }

    #[test]
    fn plaintext_is_for_loopback_and_named_networks_and_open_metrics_only_for_loopback() {
        let ingress = Ingress::default();
        ingress.set_rules(Rules {
            plaintext_from: vec!["10.1.0.0/16".parse().unwrap()],
            ..Rules::default()
        });
        for (client, plaintext, metrics) in [
            ("127.0.0.9", true, true),
            ("::1", true, true),
            ("::ffff:127.0.0.1", true, true),
            ("10.1.2.3", true, false),
            ("::ffff:10.1.2.3", true, false),
            ("10.2.0.1", false, false),
            ("unknown", false, false),
        ] {
            let all = [Exposure::S3, Exposure::Admin, Exposure::Metrics];
            let admitted = all.map(|exposure| admits(&ingress, client, exposure, 0));
            assert_eq!(admitted, [plaintext, plaintext, metrics], "{client}");
        }
        assert_eq!(ingress.exposed(0), []);
    }

    #[test]
    fn an_open_cluster_lists_the_latest_clients_for_a_day() {
        let ingress = Ingress::default();
        ingress.set_rules(Rules {
            is_open: true,
            ..Rules::default()
        });
        assert!(admits(&ingress, "127.0.0.1", Exposure::S3, 0));
        assert_eq!(ingress.exposed(0), []);
        for number in 0..=LISTED_MAX as u64 {
            let client = format!("2001:db8::{number:x}");
            assert!(admits(&ingress, &client, Exposure::S3, number));
        }
        let listed = ingress.exposed(0);
        assert_eq!((listed.len(), listed[0].last_ms), (LISTED_MAX, 1));
        assert_eq!(ingress.exposed(LISTED_MS + LISTED_MAX as u64 - 1).len(), 1);
    }
}

//! The addresses that a volume has learnt from its cluster, and those of them that it may use.

use std::net::{IpAddr, SocketAddr};

use http::Uri;
use serde::{Deserialize, Serialize};

use crate::config::{Config, Discovery};

/// The ports of one process of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Ports {
    /// As `host:port`.
    admin: String,
    /// The listen address of its gateway.
    s3: Option<SocketAddr>,
    tls: bool,
}

/// The response of the route `addresses`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Addresses {
    processes: Vec<Ports>,
    #[serde(default, skip_serializing)]
    silent: Vec<String>,
    /// The cluster's certificate authorities; empty if they are not known.
    #[serde(default, skip_serializing)]
    pub(crate) authorities: String,
}

fn host_of(url: &str) -> Option<String> {
    Some(url.parse::<Uri>().ok()?.host()?.to_owned())
}

/// Whether a host stands for the machine that uses it.
fn is_local(host: &str) -> bool {
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback() || ip.is_unspecified())
}

impl Addresses {
    /// A newer list. The processes that did not respond to that keep their addresses.
    pub(crate) fn updated(&self, mut newer: Self) -> Self {
        let silent = std::mem::take(&mut newer.silent);
        let kept = self
            .processes
            .iter()
            .filter(|old| silent.contains(&old.admin));
        newer.processes.extend(kept.cloned());
        newer.processes.sort();
        newer
    }

    /// The URLs of the admin ports and of the gateways. Each has the scheme of the configured one,
    /// except that plaintext on loopback is no reason for plaintext to other hosts.
    pub(super) fn urls(&self, config: &Config) -> (Vec<String>, Vec<String>) {
        let is_beside_cluster = host_of(&config.admin).is_some_and(|host| is_local(&host));
        let url = |configured: &str, ports: &Ports, address: String| {
            let (scheme, _) = configured.split_once("://")?;
            let is_remote = !is_local(&host_of(&address)?);
            let leaves_loopback = is_remote && is_local(&host_of(configured)?);
            let has_trust = !config.authorities.is_empty();
            let scheme = if leaves_loopback && has_trust {
                "https"
            } else {
                scheme
            };
            let is_usable = (is_beside_cluster || is_remote) && (ports.tls || scheme != "https");
            is_usable.then(|| format!("{scheme}://{address}"))
        };
        let admin = |ports: &Ports| url(&config.admin, ports, ports.admin.clone());
        let gateway = |ports: &Ports| {
            let listen = ports.s3?;
            let host = host_of(&ports.admin)?;
            // A certificate names the host that the process advertises.
            let address = match ports.tls || listen.ip().is_unspecified() {
                true => format!("{host}:{}", listen.port()),
                false => listen.to_string(),
            };
            url(&config.s3, ports, address)
        };
        let all = |is_wanted: bool| self.processes.iter().filter(move |_| is_wanted);
        let admins = all(config.discovery != Discovery::Off).filter_map(admin);
        let gateways = all(config.discovery == Discovery::All).filter_map(gateway);
        (admins.collect(), gateways.collect())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn urls(scheme: &str, discovery: Discovery, addresses: &Addresses) -> String {
        let config = Config {
            admin: format!("{scheme}://a:1"),
            s3: format!("{scheme}://a:2"),
            discovery,
            ..crate::model::config()
        };
        let (admins, gateways) = addresses.urls(&config);
        [admins, gateways].concat().join(" ")
    }

    #[test]
    fn a_volume_on_a_node_reaches_the_other_nodes_over_tls() {
        let config = Config {
            admin: "http://127.0.0.1:1".to_owned(),
            s3: "http://127.0.0.1:2".to_owned(),
            discovery: Discovery::All,
            authorities: "PEM".to_owned(),
            ..crate::model::config()
        };
        let list = json!({"processes": [{"admin": "b:1", "s3": "0.0.0.0:2", "tls": true}]});
        let list: Addresses = serde_json::from_value(list).unwrap();
        let (admins, gateways) = list.urls(&config);
        assert_eq!([admins, gateways], [["https://b:1"], ["https://b:2"]]);
    }

    #[test]
    fn tls_is_never_given_up_and_only_wanted_addresses_of_other_hosts_are_used() {
        let list = json!({"processes": [
            {"admin": "b:1", "s3": "0.0.0.0:2", "tls": true},
            {"admin": "c:1", "s3": "10.0.0.3:2", "tls": false},
            {"admin": "d:1", "s3": "127.0.0.1:2", "tls": false},
            {"admin": "[::1]:1", "s3": null, "tls": true},
        ]});
        let list: Addresses = serde_json::from_value(list).unwrap();
        assert_eq!(
            urls("https", Discovery::All, &list),
            "https://b:1 https://b:2"
        );
        assert_eq!(urls("https", Discovery::Admin, &list), "https://b:1");
        assert_eq!(urls("http", Discovery::Off, &list), "");
        let plain = "http://b:1 http://c:1 http://d:1 http://b:2 http://10.0.0.3:2";
        assert_eq!(urls("http", Discovery::All, &list), plain);
        let newer = serde_json::from_value(json!({"processes": [], "silent": ["c:1"]})).unwrap();
        let kept = "http://c:1 http://10.0.0.3:2";
        assert_eq!(urls("http", Discovery::All, &list.updated(newer)), kept);
    }
}

//! The client behind a trusted proxy, from `X-Forwarded-For` and `X-Forwarded-Proto`.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use http::HeaderMap;
use http::header::FORWARDED;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// A network, or a single address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Network(IpNet);

impl Network {
    pub fn contains(self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }
}

impl FromStr for Network {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let single = |_| text.parse().map(|ip: IpAddr| ip.to_canonical().into());
        let network = text.parse::<IpNet>().or_else(single).map(Self);
        network.map_err(|_| format!("{text:?} is not an address or a network such as 10.0.0.0/28"))
    }
}

impl TryFrom<String> for Network {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Network> for String {
    fn from(network: Network) -> Self {
        network.to_string()
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A network of proxies, whose forwarding headers count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct TrustedProxy(Network);

impl FromStr for TrustedProxy {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.parse::<Network>() {
            Ok(network) if network.0.prefix_len() > 0 => Ok(Self(network)),
            Ok(_) => Err(format!(
                "the trusted proxy {text} would let any client choose its address; name only the \
                 proxies"
            )),
            Err(cause) => Err(format!("the trusted proxy {cause}")),
        }
    }
}

impl TryFrom<String> for TrustedProxy {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<TrustedProxy> for String {
    fn from(proxy: TrustedProxy) -> Self {
        proxy.to_string()
    }
}

impl fmt::Display for TrustedProxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The client's address and its use of TLS, if `peer` is a proxy that forwards a request.
///
/// Each proxy appends its own peer, so the client is the last address that is not a proxy's. What
/// precedes it is the client's own claim. An unreadable address is unknown, never the proxy's.
pub fn forwarded(
    proxies: &[TrustedProxy],
    (peer, secure): (Option<IpAddr>, bool),
    headers: &HeaderMap,
) -> Option<(Option<IpAddr>, bool)> {
    let is_proxy = |ip: IpAddr| proxies.iter().any(|it| it.0.contains(ip));
    peer.filter(|peer| is_proxy(*peer))?;
    let list = |name: &str| {
        let lines = headers.get_all(name).into_iter();
        let items = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
        Vec::from_iter(items.map(<[u8]>::trim_ascii))
    };
    let (hops, schemes) = (list("x-forwarded-for"), list("x-forwarded-proto"));
    let mut client = peer.filter(|_| !headers.contains_key(FORWARDED));
    if hops.is_empty() && schemes.is_empty() && client.is_some() {
        return None;
    }
    for hop in hops.iter().rev() {
        client = str::from_utf8(hop).ok().and_then(address);
        if !client.is_some_and(is_proxy) {
            break;
        }
    }
    let is_https = schemes.iter().all(|it| it.eq_ignore_ascii_case(b"https"));
    Some((client, is_https && (secure || !schemes.is_empty())))
}

/// Some proxies add the client's port.
fn address(text: &str) -> Option<IpAddr> {
    let with_port = |_| text.parse().map(|socket: SocketAddr| socket.ip());
    let ip: IpAddr = text.parse().or_else(with_port).ok()?;
    Some(ip.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_proxy_has_added_counts() {
        let proxies = ["10.0.0.0/28", "fd00::5"].map(|text| text.parse().unwrap());
        let table = "
            10.0.0.5 => direct
            10.0.0.16|for: 192.0.2.1|proto: https => direct
            ::ffff:10.0.0.5|for: 192.0.2.1|proto: HTTPS => 192.0.2.1 true
            fd00::5|for: [2001:db8::1]:80 => 2001:db8::1 false
            10.0.0.5|for: 10.1.1.1, 192.0.2.1:80 => 192.0.2.1 false
            10.0.0.5|for: 10.1.1.1|for: 192.0.2.1, 10.0.0.6 => 192.0.2.1 false
            10.0.0.5|for: 10.0.0.7, 10.0.0.6 => 10.0.0.7 false
            10.0.0.5|for: 10.1.1.1, unknown|proto: https => none true
            10.0.0.5|for: 192.0.2.1|proto: https|proto: http => 192.0.2.1 false
            10.0.0.5|forwarded: for=192.0.2.1 => none false";
        for line in table.trim().lines() {
            let (request, expected) = line.trim().split_once(" => ").unwrap();
            let mut fields = request.split('|');
            let (peer, mut headers) = (fields.next().unwrap().parse().ok(), HeaderMap::new());
            for (name, value) in fields.map(|field| field.split_once(": ").unwrap()) {
                let name = match name {
                    "for" => "x-forwarded-for",
                    "proto" => "x-forwarded-proto",
                    other => other,
                };
                headers.append(name, value.parse().unwrap());
            }
            let found = match forwarded(&proxies, (peer, false), &headers) {
                None => "direct".to_owned(),
                Some((None, secure)) => format!("none {secure}"),
                Some((Some(ip), secure)) => format!("{ip} {secure}"),
            };
            assert_eq!(found, expected, "{line}");
        }
        for text in ["0.0.0.0/0", "::/0", "proxy.example", "10.0.0.1/33", ""] {
            assert!(text.parse::<TrustedProxy>().is_err(), "{text}");
        }
    }
}

//! The address at which other enclosures reach a host.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs as _};
use std::str::FromStr;

use anyhow::{Context as _, Result, bail, ensure};
use enfilade_admin::join::enrolment;
use enfilade_admin::join::token::JoinToken;
use futures::future::try_join_all;
use tokio::io::AsyncWriteExt as _;

/// The IPv4 routing tables of this network namespace, which list each local address.
const ROUTES: &str = "/proc/net/fib_trie";

/// The value of `--address`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Address {
    Ip(IpAddr),
    Name(String),
}

impl FromStr for Address {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        if let Ok(ip) = text.parse() {
            return Ok(Self::Ip(ip));
        }
        let is_label = |label: &str| {
            let is_allowed = |it: char| it.is_ascii_alphanumeric() || matches!(it, '-' | '_');
            (1..=63).contains(&label.len()) && label.chars().all(is_allowed)
        };
        ensure!(
            text.split('.').all(is_label) && text.contains(char::is_alphabetic),
            "expected an IP address or a host name, without a port"
        );
        Ok(Self::Name(text.to_owned()))
    }
}

impl Address {
    /// The addresses on which to listen for clients, and for other enclosures. A name may come to
    /// mean another address, and often means a loopback address on its own host.
    pub(super) fn listen(&self) -> Result<(IpAddr, IpAddr)> {
        let any = |ip: IpAddr| match ip {
            IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        match self {
            Self::Ip(ip) if ip.is_unspecified() || ip.is_multicast() => {
                bail!("--address {ip} does not identify this host; pass one of its addresses")
            }
            Self::Ip(ip) if ip.is_loopback() => Ok((*ip, *ip)),
            Self::Ip(ip) => Ok((any(*ip), *ip)),
            Self::Name(name) if name == "localhost" => {
                Self::Ip(Ipv4Addr::LOCALHOST.into()).listen()
            }
            Self::Name(name) => {
                let found = (name.as_str(), 0).to_socket_addrs().into_iter().flatten();
                let ip = found.map(|address| address.ip()).min();
                let ip =
                    ip.with_context(|| format!("cannot resolve --address {name}; add it to DNS"))?;
                Ok((any(ip), any(ip)))
            }
        }
    }

    /// The `host:port` of a listener, for other enclosures.
    pub(super) fn of(&self, listen: SocketAddr) -> String {
        match self {
            Self::Ip(ip) => SocketAddr::new(*ip, listen.port()).to_string(),
            Self::Name(name) => format!("{name}:{}", listen.port()),
        }
    }
}

/// Has the cluster connect to the `advertised` addresses, while this process answers on `listen`.
///
/// # Errors
/// When it cannot.
pub(super) async fn check_way_back(
    token: &JoinToken,
    listen: &[SocketAddr],
    advertised: &[String],
) -> Result<()> {
    let answer = async |address: &SocketAddr| -> std::io::Result<()> {
        let listener = TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;
        let listener = tokio::net::TcpListener::from_std(listener)?;
        // Closing a connection with unread data would reset it before the answer is read.
        let mut _last;
        loop {
            _last = listener.accept().await?.0;
            let _ = _last.write_u8(0).await;
        }
    };
    let (admission, _) = tokio::select! {
        biased;
        Err(error) = try_join_all(listen.iter().map(answer)) => {
            return Err(error).context("cannot listen for the cluster's probes");
        }
        redeemed = enrolment::redeem(token, advertised) => redeemed?,
    };
    ensure!(
        admission.unreachable.is_empty(),
        "the enclosure at {} cannot connect to this host, so nothing was changed. Open these \
         ports in the firewall, or pass another --address:\n  {}",
        token.address,
        admission.unreachable.join("\n  ")
    );
    Ok(())
}

/// The only IPv4 address of this host that other hosts can reach.
///
/// # Errors
/// When there is none, or several: a guess could put the data on the management network.
pub(super) fn detect() -> Result<IpAddr> {
    let routes = std::fs::read_to_string(ROUTES);
    choose(&routes.with_context(|| format!("cannot read {ROUTES}; pass --address"))?)
}

fn choose(routes: &str) -> Result<IpAddr> {
    let mut found = BTreeSet::new();
    let mut leaf = None;
    for line in routes.lines().map(str::trim) {
        if let Some(address) = line.strip_prefix("|-- ") {
            leaf = address.parse::<Ipv4Addr>().ok();
        } else if line == "/32 host LOCAL" {
            found.extend(leaf.filter(|ip| !ip.is_loopback() && !ip.is_link_local()));
        }
    }
    let found = Vec::from_iter(found);
    let cause = match found[..] {
        [only] => return Ok(only.into()),
        [] => "no IPv4 address".to_owned(),
        _ => format!("the addresses {found:?}"),
    };
    bail!("this host has {cause}; pass --address with the one that other enclosures will use")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn routes(addresses: &[&str]) -> String {
        let leaf = |ip| format!("  |-- {ip}\n     /32 host LOCAL\n");
        let leaves: String = addresses.iter().map(leaf).collect();
        let others = "  |-- 10.0.0.255\n     /32 link BROADCAST\n";
        format!("Main:\n{leaves}{others}Local:\n{leaves}")
    }

    #[test]
    fn an_address_is_an_ip_address_or_a_name() {
        let listen = "0.0.0.0:7".parse().unwrap();
        for (text, advertised) in [("::1", "[::1]:7"), ("jbof-1.example", "jbof-1.example:7")] {
            assert_eq!(text.parse::<Address>().unwrap().of(listen), advertised);
        }
        for text in ["", "10.0.0.256", "a:7001", "a b", "a\"", "a..b"] {
            assert!(text.parse::<Address>().is_err(), "{text}");
        }
    }

    #[test]
    fn only_an_unambiguous_address_is_chosen() {
        let one = choose(&routes(&["127.0.0.1", "10.0.0.7", "169.254.0.9"]));
        assert_eq!(one.unwrap().to_string(), "10.0.0.7");
        assert!(choose(&routes(&["127.0.0.1"])).is_err());
        let error = choose(&routes(&["10.0.0.7", "10.1.0.7"])).unwrap_err();
        assert!(error.to_string().contains("10.0.0.7, 10.1.0.7"), "{error}");
    }
}

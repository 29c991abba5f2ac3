//! Finds the address at which other enclosures reach the first host of a cluster.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use anyhow::{Context as _, Result, bail};

/// The IPv4 routing tables of this network namespace, which list each local address.
const ROUTES: &str = "/proc/net/fib_trie";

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
    fn only_an_unambiguous_address_is_chosen() {
        let one = choose(&routes(&["127.0.0.1", "10.0.0.7", "169.254.0.9"]));
        assert_eq!(one.unwrap().to_string(), "10.0.0.7");
        assert!(choose(&routes(&["127.0.0.1"])).is_err());
        let error = choose(&routes(&["10.0.0.7", "10.1.0.7"])).unwrap_err();
        assert!(error.to_string().contains("10.0.0.7, 10.1.0.7"), "{error}");
    }
}

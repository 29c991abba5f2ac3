//! Probes the ports of enclosures. Heartbeats go out from a node, so they say nothing about
//! connections to it.

use std::time::Duration;

use enfilade_placement::Enclosure;
use futures::StreamExt as _;
use tokio::net::TcpStream;

use crate::admin::model::UnreachablePort;

/// Long enough for one retransmission of a lost SYN, which comes after a second.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);

/// Connections in flight; each takes a file descriptor.
pub(super) const IN_FLIGHT: usize = 64;

/// The data and metadata ports that refuse a connection or do not answer. Returns within two
/// connect timeouts, with the failures found by then.
pub(super) async fn unreachable(enclosures: Vec<&Enclosure>) -> Vec<UnreachablePort> {
    let mut probes = Vec::new();
    for one in enclosures {
        for (port, address) in [
            ("data", &one.shard_address),
            ("metadata", &one.meta_address),
        ] {
            if !address.is_empty() {
                probes.push(probe(one.id.get(), port, address.clone()));
            }
        }
    }
    let probes = futures::stream::iter(probes).buffer_unordered(IN_FLIGHT);
    let probes = probes.take_until(tokio::time::sleep(CONNECT_TIMEOUT * 2));
    let results: Vec<_> = probes.collect().await;
    let mut failed: Vec<_> = results.into_iter().flatten().collect();
    failed.sort_by(|a, b| (a.enclosure, &a.port).cmp(&(b.enclosure, &b.port)));
    failed
}

async fn probe(enclosure: u32, port: &'static str, address: String) -> Option<UnreachablePort> {
    let connect = TcpStream::connect(address.as_str());
    let error = match tokio::time::timeout(CONNECT_TIMEOUT, connect).await {
        Ok(Ok(_)) => return None,
        Ok(Err(error)) => error.to_string(),
        Err(_) => "the connection timed out".to_owned(),
    };
    Some(UnreachablePort {
        enclosure,
        port: port.to_owned(),
        address,
        from: None,
        error,
    })
}

/// The reason for `status`.
pub(super) fn reason(failed: &UnreachablePort) -> String {
    let from = failed
        .from
        .map_or("this process".to_owned(), |id| format!("enclosure {id}"));
    format!(
        "{from} cannot connect to the {} port of enclosure {} at {}: {}; check that node, its \
         firewall and the network",
        failed.port, failed.enclosure, failed.address, failed.error
    )
}

#[cfg(test)]
mod tests {
    use enfilade_placement::{ChainId, EnclosureId, EnclosureState};
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test]
    async fn a_closed_port_is_named_and_an_open_one_is_not() {
        let open = TcpListener::bind("127.0.0.1:0").await.unwrap();
        // Bound without listening: the port stays ours and refuses connections.
        let closed = TcpSocket::new_v4().unwrap();
        closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let enclosure = Enclosure {
            id: EnclosureId::new(4),
            chain: ChainId::new(1),
            position: 0,
            state: EnclosureState::Up,
            shard_address: closed.local_addr().unwrap().to_string(),
            meta_address: open.local_addr().unwrap().to_string(),
            admin_address: String::new(),
        };
        let failed = unreachable(vec![&enclosure]).await;
        assert_eq!(failed.len(), 1, "{failed:?}");
        let named = format!("data port of enclosure 4 at {}", enclosure.shard_address);
        assert!(reason(&failed[0]).contains(&named), "{failed:?}");
    }
}

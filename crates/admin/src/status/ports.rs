//! Probes the ports of enclosures. Heartbeats go out from a node, so they say nothing about
//! connections to it.

use std::io;
use std::time::Duration;

use enfilade_net::Stream;
use enfilade_placement::Enclosure;
use futures::StreamExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::codes;
use super::verdict::enclosure_subject;
use crate::model::UnreachablePort;
use crate::model::health::Finding;
use crate::model::states::Port;

/// Long enough for one retransmission of a lost SYN, which comes after a second.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);

/// The time for a whole probe.
const PROBE_TIMEOUT: Duration = Duration::from_millis(2200);

/// Connections in flight; each takes a file descriptor.
pub(crate) const IN_FLIGHT: usize = 64;

/// Whether an enclosure has ports of its own. Those of a single-process cluster have none.
pub(crate) fn has_any(enclosure: &Enclosure) -> bool {
    !enclosure.shard_address.is_empty() || !enclosure.meta_address.is_empty()
}

/// The data and metadata ports that refuse a connection or do not answer. Returns within two
/// connect timeouts, with the failures found by then.
pub(crate) async fn unreachable(enclosures: Vec<&Enclosure>) -> Vec<UnreachablePort> {
    probe_all(enclosures, false).await
}

/// Like [`unreachable()`], but also probes the admin ports.
pub(crate) async fn unreachable_with_admin(enclosures: Vec<&Enclosure>) -> Vec<UnreachablePort> {
    probe_all(enclosures, true).await
}

async fn probe_all(enclosures: Vec<&Enclosure>, admin: bool) -> Vec<UnreachablePort> {
    let mut probes = Vec::new();
    for one in enclosures {
        for (port, address) in [
            (Port::Data, &one.shard_address),
            (Port::Metadata, &one.meta_address),
            (Port::Admin, &one.admin_address),
        ] {
            if !address.is_empty() && (port != Port::Admin || admin && has_any(one)) {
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

async fn probe(enclosure: u32, port: Port, address: String) -> Option<UnreachablePort> {
    let error = exchange(&address).await.err()?;
    Some(UnreachablePort {
        enclosure,
        port,
        address,
        from: None,
        error,
    })
}

/// Connects and waits for one byte: the kernel or a proxy accepts connections also for a process
/// that is stuck. An HTTP/1 server answers the request, and an HTTP/2 server sends its settings.
pub async fn exchange(address: &str) -> Result<(), String> {
    let answered = async {
        let connected = timeout(CONNECT_TIMEOUT, Stream::connect(address)).await;
        let mut stream = connected.map_err(|_| io::Error::other("the connection timed out"))??;
        stream
            .write_all(b"GET / HTTP/1.1\r\nhost: probe\r\n\r\n")
            .await?;
        stream.read_u8().await
    };
    match timeout(PROBE_TIMEOUT, answered).await {
        Ok(result) => result.map(drop).map_err(|error| error.to_string()),
        Err(_) => Err("it accepts the connection but does not respond".to_owned()),
    }
}

/// The finding for `status`.
pub(crate) fn finding(failed: &UnreachablePort) -> Finding {
    let subject = enclosure_subject(failed.enclosure);
    let finding = codes::PORT_UNREACHABLE.of(&subject, reason(failed));
    finding.perhaps_due_to(subject)
}

fn reason(failed: &UnreachablePort) -> String {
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
    use enfilade_meta::testing::pace;
    use enfilade_placement::{ChainId, EnclosureId, EnclosureState};
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_closed_port_and_a_silent_one_are_named() {
        pace();
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        // Bound without listening: the port stays ours and refuses connections.
        let closed = TcpSocket::new_v4().unwrap();
        closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let enclosure = Enclosure {
            id: EnclosureId::new(4),
            chain: ChainId::new(1),
            position: 0,
            state: EnclosureState::Up,
            shard_address: closed.local_addr().unwrap().to_string(),
            meta_address: silent.local_addr().unwrap().to_string(),
            admin_address: String::new(),
        };
        let failed = unreachable(vec![&enclosure]).await;
        assert_eq!(failed.len(), 2, "{failed:?}");
        let named = format!("data port of enclosure 4 at {}", enclosure.shard_address);
        assert!(reason(&failed[0]).contains(&named), "{failed:?}");
        assert_eq!(failed[1].port, Port::Metadata);
    }

    #[tokio::test(start_paused = true)]
    async fn a_port_that_answers_is_reachable() {
        pace();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let answer = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.write_u8(0).await.unwrap();
            stream
        };
        let (result, _open) = tokio::join!(exchange(&address), answer);
        assert_eq!(result, Ok(()));
    }
}

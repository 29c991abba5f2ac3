//! TCP relays that can black-hole traffic, so that network faults need no privileges.
//!
//! A blocked connection is neither closed nor refused: its bytes wait until the block is lifted,
//! as they do behind a firewall that drops packets. Unlike with a firewall, the TCP handshake with
//! the relay still succeeds.

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::Context;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

/// A firewall rule.
#[derive(Clone, Debug)]
pub(crate) struct Block {
    /// The process whose connections are blocked; `None` for all processes.
    pub(crate) from: Option<u32>,
    /// The addresses of the relays that apply the rule.
    pub(crate) to: Vec<SocketAddr>,
}

impl Block {
    fn matches(&self, client: SocketAddr, relay: SocketAddr) -> bool {
        self.to.contains(&relay) && self.from.is_none_or(|pid| owns(pid, client, relay))
    }
}

/// A listening relay. Dropping it closes the port and all of its connections.
#[derive(Debug)]
pub(crate) struct Relay(JoinHandle<()>);

impl Relay {
    /// Forwards connections from `address` to `server`, subject to the current rules.
    pub(crate) async fn start(
        address: SocketAddr,
        server: SocketAddr,
        rules: watch::Receiver<Vec<Block>>,
    ) -> anyhow::Result<Relay> {
        let listener = TcpListener::bind(address).await;
        let listener = listener.with_context(|| format!("binding the relay at {address}"))?;
        Ok(Relay(tokio::spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                match listener.accept().await {
                    Ok((stream, client)) => {
                        connections.spawn(forward(stream, client, address, server, rules.clone()));
                    }
                    Err(error) => return eprintln!("the relay at {address} stopped: {error}"),
                }
                while connections.try_join_next().is_some() {}
            }
        })))
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn forward(
    mut stream: TcpStream,
    client: SocketAddr,
    relay: SocketAddr,
    server: SocketAddr,
    mut rules: watch::Receiver<Vec<Block>>,
) {
    let copy = async {
        let mut upstream = TcpStream::connect(server).await?;
        stream.set_nodelay(true)?;
        upstream.set_nodelay(true)?;
        tokio::io::copy_bidirectional_with_sizes(&mut stream, &mut upstream, 64 << 10, 64 << 10)
            .await
    };
    tokio::pin!(copy);
    loop {
        let current = rules.borrow_and_update().clone();
        let blocked = current.iter().any(|rule| rule.matches(client, relay));
        tokio::select! {
            biased;
            changed = rules.changed() => if changed.is_err() { return },
            _ = &mut copy, if !blocked => return,
        }
    }
}

/// Whether process `pid` holds the client's end of a loopback connection.
fn owns(pid: u32, client: SocketAddr, server: SocketAddr) -> bool {
    // The kernel may skip a row of its table while other connections open and close.
    let Some(inode) = (0..3).find_map(|_| socket_inode(client, server)) else {
        return false;
    };
    let socket = PathBuf::from(format!("socket:[{inode}]"));
    let descriptors = std::fs::read_dir(format!("/proc/{pid}/fd"));
    let mut descriptors = descriptors.into_iter().flatten().flatten();
    descriptors.any(|entry| std::fs::read_link(entry.path()).is_ok_and(|link| link == socket))
}

fn socket_inode(client: SocketAddr, server: SocketAddr) -> Option<String> {
    let table = std::fs::read_to_string("/proc/net/tcp").ok()?;
    let [local, remote] = [client, server].map(|address| format!(":{:04X}", address.port()));
    table.lines().find_map(|row| {
        let columns: Vec<&str> = row.split_ascii_whitespace().collect();
        let inode = columns.get(9)?;
        let found = columns[1].ends_with(&local) && columns[2].ends_with(&remote) && *inode != "0";
        found.then(|| (*inode).to_owned())
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::cluster::nodes::free_addresses;

    #[tokio::test]
    async fn a_rule_holds_back_the_bytes_of_its_process_until_it_is_lifted() {
        let [address, server] = free_addresses(200).unwrap();
        let listener = TcpListener::bind(server).await.unwrap();
        let rule = |pid| {
            let (from, to) = (Some(pid), vec![address]);
            vec![Block { from, to }]
        };
        let (rules, watched) = watch::channel(rule(u32::MAX));
        let _relay = Relay::start(address, server, watched).await.unwrap();
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_u8(1).await.unwrap();
        let (mut served, _) = listener.accept().await.unwrap();
        assert_eq!(served.read_u8().await.unwrap(), 1);

        rules.send_replace(rule(std::process::id()));
        client.write_u8(2).await.unwrap();
        let held = tokio::time::timeout(Duration::from_millis(200), served.read_u8()).await;
        assert!(held.is_err(), "{held:?}");

        rules.send_replace(Vec::new());
        assert_eq!(served.read_u8().await.unwrap(), 2);
    }
}

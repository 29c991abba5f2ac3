//! TCP relays that can black-hole traffic, so that network faults need no privileges.
//!
//! A blocked connection is neither closed nor refused: its bytes wait until the block is lifted,
//! as they do behind a firewall that drops packets. A rule for all processes also drops new
//! handshakes. A rule for one process cannot: the relay learns the sender only by accepting.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::Context;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

use super::sockets::Sockets;

const BACKLOG: u32 = 1024;

const BIND_TIMEOUT: Duration = Duration::from_secs(10);

const FILL_TIMEOUT: Duration = Duration::from_millis(500);

/// A firewall rule.
#[derive(Clone, Debug)]
pub(crate) struct Block {
    /// The process whose connections are blocked; `None` for all processes.
    pub(crate) from: Option<Sockets>,
    /// The addresses of the relays that apply the rule.
    pub(crate) to: Vec<SocketAddr>,
}

impl Block {
    async fn matches(&self, client: SocketAddr, relay: SocketAddr, accepted: Instant) -> bool {
        self.to.contains(&relay)
            && match &self.from {
                Some(process) => process.contains(client, relay, accepted).await,
                None => true,
            }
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
        let listener = listen(address, BACKLOG).await;
        let listener = listener.with_context(|| format!("binding the relay at {address}"))?;
        Ok(Relay(tokio::spawn(async move {
            if let Err(error) = serve(listener, server, rules).await {
                eprintln!("the relay at {address} stopped: {error:#}");
            }
        })))
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Binds a port, with retries while its previous listener is still open: in a relay that was just
/// dropped, or in a child process between fork and exec.
async fn listen(address: SocketAddr, backlog: u32) -> std::io::Result<TcpListener> {
    let began = Instant::now();
    loop {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        match socket.bind(address).and_then(|()| socket.listen(backlog)) {
            Err(error)
                if error.kind() == ErrorKind::AddrInUse && began.elapsed() < BIND_TIMEOUT =>
            {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            result => return result,
        }
    }
}

async fn serve(
    mut listener: TcpListener,
    server: SocketAddr,
    mut rules: watch::Receiver<Vec<Block>>,
) -> anyhow::Result<()> {
    let address = listener.local_addr()?;
    let closed = |rules: &Vec<Block>| {
        let mut for_all = rules.iter().filter(|rule| rule.from.is_none());
        for_all.any(|rule| rule.to.contains(&address))
    };
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => Some(accepted?),
            _ = rules.wait_for(closed) => None,
        };
        if let Some((stream, client)) = accepted {
            connections.spawn(forward(stream, client, address, server, rules.clone()));
            while connections.try_join_next().is_some() {}
            continue;
        }
        // The kernel drops handshakes while the accept queue is full, and one connection fills a
        // queue of length zero. If a peer's connection gets there first, ours times out.
        drop(listener);
        let full = listen(address, 0).await?;
        let _filler = tokio::time::timeout(FILL_TIMEOUT, TcpStream::connect(address)).await;
        rules.wait_for(|rules| !closed(rules)).await?;
        drop(full);
        listener = listen(address, BACKLOG).await?;
    }
}

async fn forward(
    mut stream: TcpStream,
    client: SocketAddr,
    relay: SocketAddr,
    server: SocketAddr,
    mut rules: watch::Receiver<Vec<Block>>,
) {
    let accepted = Instant::now();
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
        let mut blocked = false;
        for rule in &current {
            blocked |= rule.matches(client, relay, accepted).await;
        }
        tokio::select! {
            biased;
            changed = rules.changed() => if changed.is_err() { return },
            _ = &mut copy, if !blocked => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::cluster::nodes::free_addresses;

    #[tokio::test]
    async fn a_rule_holds_back_the_bytes_of_its_process_until_it_is_lifted() {
        let [address, server] = free_addresses(200).unwrap();
        let listener = TcpListener::bind(server).await.unwrap();
        let rule = |pid| {
            let (from, to) = (Some(Sockets::of(pid)), vec![address]);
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

    #[tokio::test]
    async fn a_rule_for_all_processes_drops_handshakes_until_it_is_lifted() {
        let [address, server] = free_addresses(201).unwrap();
        let listener = TcpListener::bind(server).await.unwrap();
        let (from, to) = (None, vec![address]);
        let (rules, watched) = watch::channel(vec![Block { from, to }]);
        let _relay = Relay::start(address, server, watched).await.unwrap();
        let connect = || tokio::time::timeout(FILL_TIMEOUT, TcpStream::connect(address));
        // Until the relay has bound its port again, connections succeed or are refused at once.
        let deadline = Instant::now() + 2 * BIND_TIMEOUT;
        while connect().await.is_ok() {
            assert!(Instant::now() < deadline, "handshakes still succeed");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }

        rules.send_replace(Vec::new());
        let mut client = TcpStream::connect(address).await.unwrap();
        let served = async {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                // Connections from before the rule took effect are already closed.
                let _ = stream.write_u8(7).await;
            }
        };
        tokio::select! {
            byte = client.read_u8() => assert_eq!(byte.unwrap(), 7),
            () = served => {}
        }
    }
}

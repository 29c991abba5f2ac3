//! Finds out from `/proc` which loopback connections belong to a process.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use tokio::sync::Mutex;

/// The local and the remote port of each connection.
type Ports = HashSet<(u16, u16)>;

/// The TCP connections of one process. Clones share the last scan, because reading the kernel's
/// table takes milliseconds and a new rule applies to hundreds of connections at once.
#[derive(Clone, Debug)]
pub(crate) struct Sockets {
    pid: u32,
    last_scan: Arc<Mutex<Option<(Instant, Ports)>>>,
}

impl Sockets {
    pub(crate) fn of(pid: u32) -> Sockets {
        let last_scan = Arc::default();
        Sockets { pid, last_scan }
    }

    /// Whether the process holds the client's end of a connection that was open at `since`.
    pub(super) async fn contains(
        &self,
        client: SocketAddr,
        server: SocketAddr,
        since: Instant,
    ) -> bool {
        let mut last = self.last_scan.lock().await;
        if last.as_ref().is_none_or(|(began, _)| *began < since) {
            let (pid, began) = (self.pid, Instant::now());
            let ports = tokio::task::spawn_blocking(move || scan(pid)).await;
            *last = Some((began, ports.unwrap_or_default()));
        }
        let connection = (client.port(), server.port());
        last.as_ref()
            .is_some_and(|(_, ports)| ports.contains(&connection))
    }
}

fn scan(pid: u32) -> Ports {
    let descriptors = std::fs::read_dir(format!("/proc/{pid}/fd"));
    let descriptors = descriptors.into_iter().flatten().flatten();
    let links = descriptors.filter_map(|entry| std::fs::read_link(entry.path()).ok());
    let links: HashSet<String> = links.map(|link| link.display().to_string()).collect();
    // Read twice: the kernel may skip a row while other connections open and close.
    let tables = [(); 2].map(|()| std::fs::read_to_string("/proc/net/tcp").unwrap_or_default());
    let port = |address: &str| u16::from_str_radix(address.rsplit_once(':')?.1, 16).ok();
    let rows = tables.iter().flat_map(|table| table.lines());
    rows.filter_map(|row| {
        let columns: Vec<&str> = row.split_ascii_whitespace().collect();
        let owned = links.contains(&format!("socket:[{}]", columns.get(9)?));
        owned.then_some((port(columns[1])?, port(columns[2])?))
    })
    .collect()
}

//! Asks systemd for time during a shutdown. The unit's own timeout can then be short, which matters
//! because systemd waits for it four times while a hung drive keeps an ended process from going.

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

/// One request is sent in each second, until the longest shutdown is over.
const REQUESTS: usize = 25;
const REQUEST: &[u8] = b"EXTEND_TIMEOUT_USEC=5000000";

/// Sends requests until the process exits. Does nothing without systemd.
pub(super) fn extend_stop_timeout() {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else {
        return;
    };
    tokio::spawn(async move {
        for _ in 0..REQUESTS {
            let _ = request(&socket);
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    });
}

fn request(socket: &OsStr) -> io::Result<usize> {
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    let sender = UnixDatagram::unbound()?;
    sender.set_nonblocking(true)?;
    sender.send_to_addr(REQUEST, &address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_reaches_both_kinds_of_socket() {
        let folder = tempfile::tempdir().unwrap();
        let path = format!("{}/notify", folder.path().display());
        for (name, address) in [
            (path.clone(), SocketAddr::from_pathname(&path)),
            (format!("@{path}"), SocketAddr::from_abstract_name(&path)),
        ] {
            let socket = UnixDatagram::bind_addr(&address.unwrap()).unwrap();
            request(name.as_ref()).unwrap();
            let mut buffer = [0; 64];
            let length = socket.recv(&mut buffer).unwrap();
            assert_eq!(&buffer[..length], REQUEST);
        }
    }
}

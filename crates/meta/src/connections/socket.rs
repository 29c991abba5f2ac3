//! The options and the kernel state of an accepted socket.
#![expect(
    unsafe_code,
    reason = "tokio lacks these calls, and reports a hang-up only to the owner of the socket"
)]

use std::io;
use std::os::fd::{AsRawFd, RawFd};

use enfilade_net::{HangUp, Stream};
use tokio::net::TcpStream;

/// The kernel queues this many unsent bytes for a connection. Its default lets each paused client
/// hold several MiB of socket memory. Bytes in flight do not count, so throughput is not limited.
const UNSENT_MAX: libc::c_int = 256 << 10;

/// A handle on the socket of a connection. It must not outlive the connection.
pub(super) enum Socket {
    Kernel(RawFd),
    Simulated(HangUp),
}

impl Socket {
    /// Sets the options of an accepted connection.
    pub(super) fn prepare(stream: &Stream) -> Option<Self> {
        let Some(stream) = enfilade_net::socket(stream) else {
            return enfilade_net::simulated_hang_up(stream).map(Self::Simulated);
        };
        if let Err(error) = stream.set_nodelay(true).and_then(|()| limit_unsent(stream)) {
            tracing::debug!(%error, "failed to set socket options");
        }
        Some(Self::Kernel(stream.as_raw_fd()))
    }

    /// Whether the peer has closed the connection or its sending direction, or has reset it.
    pub(super) fn is_closed_by_peer(&self) -> bool {
        match self {
            Self::Kernel(socket) => {
                let mut asked = libc::pollfd {
                    fd: *socket,
                    events: libc::POLLRDHUP,
                    revents: 0,
                };
                // SAFETY: the pointer refers to one live entry, and the call does not wait.
                unsafe { libc::poll(&raw mut asked, 1, 0) > 0 }
            }
            Self::Simulated(has_hung_up) => has_hung_up(),
        }
    }

    /// The bytes that have arrived and were not read yet.
    pub(super) fn unread(&self) -> u64 {
        match self {
            Self::Kernel(socket) => {
                let mut len: libc::c_int = 0;
                // SAFETY: the call writes one integer through the pointer, or nothing if it fails.
                unsafe { libc::ioctl(*socket, libc::FIONREAD, &raw mut len) };
                u64::try_from(len).unwrap_or(0)
            }
            Self::Simulated(_) => 0,
        }
    }
}

fn limit_unsent(stream: &TcpStream) -> io::Result<()> {
    let value = UNSENT_MAX;
    let len = libc::socklen_t::try_from(size_of_val(&value)).map_err(io::Error::other)?;
    let level = libc::IPPROTO_TCP;
    let name = libc::TCP_NOTSENT_LOWAT;
    let pointer = (&raw const value).cast();
    // SAFETY: the pointer refers to `len` live bytes that the call only reads, and the descriptor
    // is open as long as `stream` is.
    match unsafe { libc::setsockopt(stream.as_raw_fd(), level, name, pointer, len) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

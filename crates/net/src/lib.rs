//! TCP sockets, and the pauses between retries. The sockets are tokio's own types, except in test
//! builds, where a simulation can replace the network.

mod backoff;
#[cfg(feature = "test-util")]
pub mod simulated;

use std::time::Duration;

use hyper_util::client::legacy::connect::HttpConnector;
use tokio::net::TcpStream;

pub use self::backoff::Backoff;
#[cfg(feature = "test-util")]
pub use self::simulated::{Connector, Listener, Stream};

/// A listening socket.
#[cfg(not(feature = "test-util"))]
pub type Listener = tokio::net::TcpListener;

/// A connection.
#[cfg(not(feature = "test-util"))]
pub type Stream = TcpStream;

/// Opens connections for hyper's and tonic's clients.
#[cfg(not(feature = "test-util"))]
pub type Connector = HttpConnector;

/// A connector for URLs of any scheme. Its connections send small writes at once.
pub fn connector(timeout: Duration) -> Connector {
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(timeout));
    #[cfg(feature = "test-util")]
    let tcp = Connector { tcp, timeout };
    tcp
}

/// The kernel's socket, for setting options. A simulated connection has none.
pub const fn socket(stream: &Stream) -> Option<&TcpStream> {
    #[cfg(feature = "test-util")]
    let Stream::Real(stream) = stream else {
        return None;
    };
    Some(stream)
}

/// Tells whether the other end of a connection has closed it.
pub type HangUp = Box<dyn Fn() -> bool + Send + Sync>;

/// Observes a simulated connection. For any other, ask its [`socket`].
pub fn simulated_hang_up(stream: &Stream) -> Option<HangUp> {
    #[cfg(feature = "test-util")]
    if let Stream::Simulated(link) = stream {
        return Some(link.hang_up());
    }
    let _ = stream;
    None
}

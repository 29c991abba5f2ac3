//! A TLS 1.3 connection after its handshake.
//!
//! rustls allocates and copies every record, and reads them from the socket one at a time. This
//! stream encrypts from the caller's slices into a buffer of the thread, and decrypts from such a
//! buffer into the caller's, with one socket call for many records. The handshake and all keys,
//! including updated ones, come from rustls through its interface for external record layers.

mod buffers;
#[cfg(any(test, feature = "test-util"))]
pub(super) mod differential;
#[cfg(any(test, feature = "test-util"))]
pub(super) mod fuzz;
mod guard;
mod receive;
mod send;
#[cfg(test)]
mod tests;

use std::io;

use rustls::kernel::KernelConnection;
use rustls::{Error, ExtractedSecrets};

pub use self::buffers::SEND_MEMORY;
use self::buffers::{Held, Unsent};
use self::guard::Guard;
use super::record::Cipher;

/// The handshake message that announces a new key, without its last byte. That is 1 if the peer
/// must update its own key too, and 0 otherwise.
const KEY_UPDATE: [u8; 4] = [24, 0, 0, 1];

/// The levels of alerts.
const WARNING: u8 = 1;
const FATAL: u8 = 2;

/// An encrypted connection. Written bytes may wait until it is flushed.
pub struct TlsStream<S> {
    socket: S,
    schedule: Box<dyn KeySchedule>,
    certified: bool,
    /// A violation of the protocol, which fails all later calls.
    failure: Option<Error>,

    opener: Cipher,
    guard: Guard,
    /// Received bytes that have not been decrypted.
    sealed: Held,
    /// The rest of a record that did not fit into the caller's buffer.
    opened: Held,
    peer_closed: bool,

    sealer: Cipher,
    /// The number of records after which the sending key is replaced.
    records_max: u64,
    update_requested: bool,
    unsent: Unsent,
    closed: bool,
}

/// Derives the next key of each direction.
trait KeySchedule: Send + Sync {
    fn next_sealer(&mut self) -> Result<Cipher, Error>;

    fn next_opener(&mut self) -> Result<Cipher, Error>;
}

impl<Side: Send + Sync> KeySchedule for KernelConnection<Side> {
    fn next_sealer(&mut self) -> Result<Cipher, Error> {
        Cipher::new(self.update_tx_secret()?)
    }

    fn next_opener(&mut self) -> Result<Cipher, Error> {
        Cipher::new(self.update_rx_secret()?)
    }
}

impl<S> TlsStream<S> {
    /// `received` holds the bytes that followed the handshake.
    pub(super) fn new<Side: Send + Sync + 'static>(
        socket: S,
        (secrets, schedule): (ExtractedSecrets, KernelConnection<Side>),
        received: Vec<u8>,
        certified: bool,
    ) -> Result<Self, Error> {
        let suite = schedule.negotiated_cipher_suite().tls13();
        let suite = suite.ok_or_else(|| Error::General("expected TLS 1.3".to_owned()))?;
        Ok(Self {
            socket,
            schedule: Box::new(schedule),
            certified,
            failure: None,
            opener: Cipher::new(secrets.rx)?,
            guard: Guard::default(),
            sealed: Held::from(received),
            opened: Held::default(),
            peer_closed: false,
            sealer: Cipher::new(secrets.tx)?,
            // The limit is checked once for each socket write, so this leaves a margin.
            records_max: suite.common.confidentiality_limit / 2,
            update_requested: false,
            unsent: Unsent::default(),
            closed: false,
        })
    }

    /// The underlying connection.
    pub const fn socket(&self) -> &S {
        &self.socket
    }

    /// Whether the peer presented a valid certificate.
    pub const fn is_certified(&self) -> bool {
        self.certified
    }

    fn check(&self) -> io::Result<()> {
        self.failure
            .clone()
            .map_or(Ok(()), |error| Err(invalid_data(error)))
    }
}

/// Wraps an error as tokio-rustls does.
pub(super) fn invalid_data(error: Error) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

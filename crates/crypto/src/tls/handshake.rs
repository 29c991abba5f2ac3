//! Runs the handshakes of rustls between peers, and hands their connections to [`TlsStream`].

use std::io;
use std::ops::Deref;
use std::sync::Arc;

use rustls::client::{ClientConnectionData, UnbufferedClientConnection};
use rustls::kernel::KernelConnection;
use rustls::pki_types::ServerName;
use rustls::server::{ServerConnectionData, UnbufferedServerConnection};
use rustls::unbuffered::{
    ConnectionState, EncodeError, EncodeTlsData, UnbufferedConnectionCommon, UnbufferedStatus,
};
use rustls::{ClientConfig, Error, ExtractedSecrets, InvalidMessage, ServerConfig};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::record::{HANDSHAKE_MAX, record_len};
use super::stream::{TlsStream, invalid_data};

/// The bytes that are read at once.
const READ_LEN: usize = 4 << 10;

/// Completes the handshake that a peer begins. `config` must allow only TLS 1.3, and the extraction
/// of secrets.
///
/// # Errors
/// When the connection is closed, or the handshake fails.
pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
    socket: S,
    config: Arc<ServerConfig>,
) -> io::Result<TlsStream<S>> {
    let session = UnbufferedServerConnection::new(config).map_err(invalid_data)?;
    Handshake::new(session).finish(socket).await
}

/// Opens a connection. `config` must allow only TLS 1.3, and the extraction of secrets. The server
/// must send no session tickets.
pub(super) async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
    socket: S,
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
) -> io::Result<TlsStream<S>> {
    let session = UnbufferedClientConnection::new(config, name).map_err(invalid_data)?;
    Handshake::new(session).finish(socket).await
}

/// Appends the next bytes of the socket to `incoming`.
async fn receive<S: AsyncRead + Unpin>(socket: &mut S, incoming: &mut Vec<u8>) -> io::Result<()> {
    let before = incoming.len();
    if before >= HANDSHAKE_MAX {
        return Err(invalid_data(
            InvalidMessage::HandshakePayloadTooLarge.into(),
        ));
    }
    let len = READ_LEN.min(HANDSHAKE_MAX - before);
    incoming.reserve(len);
    match socket.take(len as u64).read_buf(incoming).await? {
        0 => Err(io::Error::new(
            io::ErrorKind::UnexpectedEof,
            "the connection was closed during the TLS handshake",
        )),
        _ => Ok(()),
    }
}

/// Tells the peer why the handshake has failed.
async fn refuse<S: AsyncWrite + Unpin>(socket: &mut S, alert: &[u8], error: Error) -> io::Error {
    // The peer may have gone already, and the first error is the cause.
    let _ = socket.write_all(alert).await;
    invalid_data(error)
}

/// The calls that rustls defines separately for clients and servers.
trait Session: Deref<Target = UnbufferedConnectionCommon<Self::Side>> {
    type Side: Send + Sync + 'static;

    fn process<'a, 'b>(&'a mut self, bytes: &'b mut [u8]) -> UnbufferedStatus<'a, 'b, Self::Side>;

    fn into_keys(self) -> Result<(ExtractedSecrets, KernelConnection<Self::Side>), Error>;
}

macro_rules! session {
    ($connection:ty, $side:ty) => {
        impl Session for $connection {
            type Side = $side;

            fn process<'a, 'b>(
                &'a mut self,
                bytes: &'b mut [u8],
            ) -> UnbufferedStatus<'a, 'b, $side> {
                self.process_tls_records(bytes)
            }

            fn into_keys(self) -> Result<(ExtractedSecrets, KernelConnection<$side>), Error> {
                self.dangerous_into_kernel_connection()
            }
        }
    };
}

session!(UnbufferedClientConnection, ClientConnectionData);
session!(UnbufferedServerConnection, ServerConnectionData);

/// A handshake in progress. rustls sees one record at a time, so that it leaves those that follow
/// the handshake untouched.
struct Handshake<C> {
    session: C,
    incoming: Vec<u8>,
    /// The bytes of `incoming` that rustls sees, and how many of them are complete records.
    offered: usize,
    complete: usize,
    outgoing: Vec<u8>,
}

impl<C: Session> Handshake<C> {
    const fn new(session: C) -> Self {
        Self {
            session,
            incoming: Vec::new(),
            offered: 0,
            complete: 0,
            outgoing: Vec::new(),
        }
    }

    async fn finish<S: AsyncRead + AsyncWrite + Unpin>(
        mut self,
        mut socket: S,
    ) -> io::Result<TlsStream<S>> {
        loop {
            if let Err(error) = self.advance() {
                while self.session.wants_write() && self.step() == Ok(true) {}
                return Err(refuse(&mut socket, &self.outgoing, error).await);
            }
            socket
                .write_all(&std::mem::take(&mut self.outgoing))
                .await?;
            socket.flush().await?;
            if !self.session.is_handshaking() {
                break;
            }
            receive(&mut socket, &mut self.incoming).await?;
        }
        let certified = self.session.peer_certificates().is_some();
        let keys = self.session.into_keys().map_err(invalid_data)?;
        TlsStream::new(socket, keys, self.incoming, certified).map_err(invalid_data)
    }

    /// Continues until the handshake is complete or needs more bytes.
    fn advance(&mut self) -> Result<(), Error> {
        while self.step()? || (self.session.is_handshaking() && self.offer()) {}
        Ok(())
    }

    /// Shows rustls the next record, or its beginning. Returns whether there was anything new.
    fn offer(&mut self) -> bool {
        let end = record_len(&self.incoming[self.complete..]).map(|len| self.complete + len);
        let end = end.filter(|end| *end <= self.incoming.len());
        self.complete = end.unwrap_or(self.complete);
        let offered = end.unwrap_or(self.incoming.len());
        std::mem::replace(&mut self.offered, offered) != offered
    }

    /// Takes one step of rustls. Returns `false` if it has nothing to do.
    fn step(&mut self) -> Result<bool, Error> {
        let UnbufferedStatus { discard, state } =
            self.session.process(&mut self.incoming[..self.offered]);
        let busy = state.and_then(|state| match state {
            ConnectionState::EncodeTlsData(data) => encode(data, &mut self.outgoing).map(|()| true),
            ConnectionState::TransmitTlsData(data) => {
                data.done();
                Ok(true)
            }
            ConnectionState::BlockedHandshake | ConnectionState::WriteTraffic(_) => Ok(false),
            _ => Err(Error::HandshakeNotComplete),
        });
        self.incoming.drain(..discard);
        self.offered -= discard;
        self.complete = self.complete.saturating_sub(discard);
        busy
    }
}

fn encode<Side>(mut data: EncodeTlsData<'_, Side>, outgoing: &mut Vec<u8>) -> Result<(), Error> {
    let start = outgoing.len();
    loop {
        match data.encode(&mut outgoing[start..]) {
            Ok(_) => return Ok(()),
            Err(EncodeError::InsufficientSize(error)) => {
                outgoing.resize(start + error.required_size, 0);
            }
            Err(error) => return Err(Error::General(error.to_string())),
        }
    }
}

//! Runs the handshakes of rustls, and hands TLS 1.3 connections to [`TlsStream`].

use std::io;
use std::ops::Deref;
use std::sync::Arc;

use rustls::client::{ClientConnectionData, UnbufferedClientConnection};
use rustls::kernel::KernelConnection;
use rustls::pki_types::ServerName;
use rustls::server::{Accepted, Acceptor, ServerConnectionData, UnbufferedServerConnection};
use rustls::unbuffered::{
    ConnectionState, EncodeError, EncodeTlsData, UnbufferedConnectionCommon, UnbufferedStatus,
};
use rustls::{
    ClientConfig, Error, ExtractedSecrets, InvalidMessage, ProtocolVersion, ServerConfig,
};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio_rustls::server::StartHandshake;

use super::record::{HANDSHAKE_MAX, record_len};
use super::stream::{TlsStream, invalid_data};

/// The bytes that are read at once.
const READ_LEN: usize = 4 << 10;

/// An accepted connection.
pub enum ServerStream<S> {
    /// With TLS 1.3.
    Direct(Box<TlsStream<S>>),
    /// With TLS 1.2, or a configuration that keeps its secrets. rustls frames the records.
    Buffered(Box<tokio_rustls::server::TlsStream<S>>),
}

/// Completes the handshake that a client begins. `choose` gets the server name that it asks for.
///
/// # Errors
/// When the connection is closed, the handshake fails, or `choose` returns `None`.
pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
    mut socket: S,
    choose: impl FnOnce(Option<&str>) -> Option<Arc<ServerConfig>>,
) -> io::Result<ServerStream<S>> {
    let (accepted, incoming) = client_hello(&mut socket).await?;
    let hello = accepted.client_hello();
    let config = choose(hello.server_name());
    let config = config.ok_or_else(|| io::Error::other("no certificate is configured"))?;
    let is_offered = |suite: &rustls::SupportedCipherSuite| {
        suite.tls13().is_some() && hello.cipher_suites().contains(&suite.suite())
    };
    let suites = &config.crypto_provider().cipher_suites;
    if config.enable_secret_extraction && suites.iter().any(is_offered) {
        let session = UnbufferedServerConnection::new(Arc::clone(&config));
        let mut handshake = Handshake::new(session.map_err(invalid_data)?, incoming);
        // Nothing has been sent yet, so rustls can still start again from the client's hello.
        if handshake.advance().is_ok()
            && handshake.session.protocol_version() == Some(ProtocolVersion::TLSv1_3)
        {
            let stream = handshake.finish(socket).await?;
            return Ok(ServerStream::Direct(Box::new(stream)));
        }
    }
    let stream = StartHandshake::from_parts(accepted, socket).into_stream(config);
    Ok(ServerStream::Buffered(Box::new(stream.await?)))
}

/// Opens a connection. `config` must allow only TLS 1.3, and the extraction of secrets. The server
/// must send no session tickets.
pub(super) async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
    socket: S,
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
) -> io::Result<TlsStream<S>> {
    let session = UnbufferedClientConnection::new(config, name).map_err(invalid_data)?;
    Handshake::new(session, Vec::new()).finish(socket).await
}

/// Reads the client's first message. Also returns all bytes that were read.
async fn client_hello<S: AsyncRead + AsyncWrite + Unpin>(
    socket: &mut S,
) -> io::Result<(Accepted, Vec<u8>)> {
    let (mut acceptor, mut incoming) = (Acceptor::default(), Vec::new());
    loop {
        let mut new = receive(socket, &mut incoming).await?;
        while !new.is_empty() && acceptor.read_tls(&mut new)? > 0 {}
        match acceptor.accept() {
            Ok(Some(accepted)) => return Ok((accepted, incoming)),
            Ok(None) => {}
            Err((error, mut alert)) => {
                let mut outgoing = Vec::new();
                alert.write_all(&mut outgoing)?;
                return Err(refuse(socket, &outgoing, error).await);
            }
        }
    }
}

/// Appends the next bytes of the socket to `incoming`, and returns them.
async fn receive<'a, S: AsyncRead + Unpin>(
    socket: &mut S,
    incoming: &'a mut Vec<u8>,
) -> io::Result<&'a [u8]> {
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
        _ => Ok(&incoming[before..]),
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
    const fn new(session: C, incoming: Vec<u8>) -> Self {
        Self {
            session,
            incoming,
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

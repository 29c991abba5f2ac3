//! Sends the same records to [`TlsStream`] and to rustls, and compares what they make of them.

use std::io::{self, Read as _};
use std::sync::{Arc, LazyLock};

use rustls::crypto::CryptoProvider;
use rustls::version::TLS13;
use rustls::{ClientConfig, Connection, ContentType, Error, RootCertStore, ServerConfig};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::{KEY_UPDATE, TlsStream};
use crate::tls::authority::Authority;
use crate::tls::handshake::{accept, connect};
use crate::tls::peer::{SERVER_NAME, now};
use crate::tls::provider;
use crate::tls::record::{CONTENT_MAX, OVERHEAD};

/// The data of the record that follows all others. A receiver that returns it is still open.
const PROBE: &[u8] = b"the probe";

/// The bounds of a generated sequence. They leave room to exceed each limit of the receivers.
const STEPS_MAX: usize = 256;
const INNER_TOTAL_MAX: usize = 8 * CONTENT_MAX;

/// The type of the handshake message that carries a session ticket.
const TICKET: u8 = 4;

/// A client and a server for each cipher suite.
static CONFIGS: LazyLock<Vec<(Arc<ClientConfig>, Arc<ServerConfig>)>> = LazyLock::new(|| {
    let all = provider();
    let suites = all.cipher_suites.iter().filter(|one| one.tls13().is_some());
    let only = |suite: &_| CryptoProvider {
        cipher_suites: vec![*suite],
        ..CryptoProvider::clone(&all)
    };
    let configs = suites.map(|suite| configs(Arc::new(only(suite))));
    configs.collect::<Result<_, _>>().expect("valid settings")
});

/// An action of the sender.
#[derive(Debug, Clone)]
pub(super) enum Step {
    /// Encrypts the bytes: content, its type and any padding.
    Record(Vec<u8>),
    /// Changes the sending key.
    NextKey,
    /// Sends bytes without encryption.
    Raw(Vec<u8>),
    /// Changes a byte of the previous record, at a position modulo its length.
    Flip(usize, u8),
    /// Shortens the previous record, or drops it.
    Cut(usize),
    /// Sends the previous record again.
    Replay,
}

/// The properties of a connection.
#[derive(Debug, Clone, Copy)]
pub(super) struct Setup {
    pub(super) suite: usize,
    pub(super) client_receives: bool,
    /// The most bytes of one read from our socket, and of one read from our stream.
    pub(super) socket_len: usize,
    pub(super) read_len: usize,
}

/// How the records ended for a receiver.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum End {
    /// It returned the probe.
    Open,
    /// By a close_notify.
    Closed,
    Refused(Error),
    /// It got no further than an incomplete record or message.
    Stuck,
}

/// The data that a receiver returned, without the probe, and its last state.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Outcome(pub(super) Vec<u8>, pub(super) End);

/// Decodes `input` into a sequence of authentic or damaged records, and sends it to this crate's
/// record layer and to that of rustls.
///
/// # Panics
/// If they return different bytes, or disagree on whether the connection is open, closed or failed.
pub fn fuzz_against_rustls(input: &[u8]) {
    let Some((&[first, sizes], input)) = input.split_first_chunk() else {
        return;
    };
    let size = |bits: u8| [1 << 20, CONTENT_MAX + 1, 1000, 23][usize::from(bits % 4)];
    let setup = Setup {
        suite: usize::from(first / 2),
        client_receives: first % 2 == 1,
        socket_len: size(sizes),
        read_len: size(sizes / 4),
    };
    compare(setup, &decode(input));
}

/// Checks that both receivers agree, and returns our outcome.
pub(super) fn compare(setup: Setup, steps: &[Step]) -> Outcome {
    let ours = ours(setup, steps);
    let theirs = theirs(setup, steps, |records| records.for_strict_reader);
    assert!(ours.0 == theirs.0, "the data differs: {ours:?} {theirs:?}");
    // We may refuse a record or message whose end rustls still awaits, but never the reverse.
    let agree = match (&ours.1, &theirs.1) {
        (End::Refused(_), End::Refused(_) | End::Stuck) => true,
        (ours, theirs) => ours == theirs,
    };
    assert!(agree, "ours is {:?}, and rustls {:?}", ours.1, theirs.1);
    ours
}

/// Each step is an opcode and its arguments. Missing bytes count as zeros.
fn decode(mut input: &[u8]) -> Vec<Step> {
    let (mut steps, mut group) = (Vec::new(), Vec::new());
    while let Some(&opcode) = input.split_off_first() {
        let mut byte = || input.split_off_first().copied().unwrap_or(0);
        let (argument, mut times) = (byte(), 1);
        let number = usize::from(argument);
        let mut bytes = |len| (0..len).map(|_| byte()).collect::<Vec<_>>();
        let record = |content: &[u8], kind: u8| Step::Record([content, &[kind]].concat());
        group = match opcode % 12 {
            0 => vec![record(&bytes(number % 8), 23)],
            1 => vec![record(&[argument % 4, [0, 90, 40][number / 4 % 3]], 21)],
            2 => key_update(argument / 64 % 3, argument % 16, 0),
            3 => key_update(
                argument / 64 % 3,
                argument % 16,
                CONTENT_MAX - 64 + number / 2,
            ),
            4 => vec![record(&bytes(number % 8), 20 + argument / 8 % 5)],
            5 => vec![Step::Record(bytes(number % 16))],
            // Around the longest record, with content or with padding.
            6 => {
                let mut inner = vec![23; [1, CONTENT_MAX - 4, CONTENT_MAX + 8][number / 8 % 3]];
                inner.resize(CONTENT_MAX - 2 + number % 8, 0);
                vec![Step::Record(inner)]
            }
            7 => vec![Step::Raw(bytes(number % 16))],
            8 => vec![Step::Flip(number, byte())],
            9 => vec![Step::Cut(number)],
            10 => vec![[Step::NextKey, Step::Replay][number % 2].clone()],
            _ => {
                times = number % 40;
                group
            }
        };
        let room = STEPS_MAX - steps.len();
        steps.extend((0..times).flat_map(|_| &group).take(room).cloned());
    }
    let mut total = 0;
    steps.retain(|step| {
        if let Step::Record(inner) = step {
            total += inner.len();
        }
        total <= INNER_TOTAL_MAX
    });
    steps
}

/// A key update that is split after each byte whose bit is set in `splits`.
pub(super) fn key_update(request: u8, splits: u8, padding: usize) -> Vec<Step> {
    let (mut steps, mut inner) = (Vec::new(), Vec::new());
    for (index, byte) in KEY_UPDATE.into_iter().chain([request]).enumerate() {
        inner.push(byte);
        if index == KEY_UPDATE.len() || splits & (1 << index) != 0 {
            inner.push(ContentType::Handshake.into());
            inner.resize(inner.len() + padding, 0);
            steps.push(Step::Record(std::mem::take(&mut inner)));
        }
    }
    steps.push(Step::NextKey);
    steps
}

/// The bytes on the wire.
#[derive(Default)]
pub(super) struct Records {
    pub(super) sent: Vec<u8>,
    /// The same, with a wrong tag on each record that only rustls accepts. We refuse more in three
    /// cases: an altered type or version in the header, an empty handshake fragment, and a ticket.
    for_strict_reader: Vec<u8>,
}

fn encrypt(sender: &mut TlsStream<DuplexStream>, setup: Setup, steps: &[Step]) -> Records {
    // Each record, and whether its content is one that only rustls accepts.
    let mut records: Vec<(Vec<u8>, bool)> = Vec::new();
    let probe = Step::Record([PROBE, &[ContentType::ApplicationData.into()]].concat());
    for step in steps.iter().chain([&probe]) {
        match (step, records.last_mut()) {
            (Step::Record(inner), _) => {
                let (last, content) = inner.split_last().unwrap_or((&0, &[]));
                let mut record = vec![0; content.len() + OVERHEAD];
                let sealed = (sender.sealer).seal_any_len((*last).into(), content, &mut record);
                sealed.expect("a record");
                let end = inner.iter().rposition(|byte| *byte != 0);
                let is_lenient = match end.map(|end| (&inner[..end], inner[end].into())) {
                    Some(([], ContentType::Handshake)) => true,
                    Some(([TICKET, ..], ContentType::Handshake)) => setup.client_receives,
                    _ => false,
                };
                records.push((record, is_lenient));
            }
            (Step::NextKey, _) => sender.sealer = sender.schedule.next_sealer().expect("a key"),
            (Step::Raw(bytes), _) => records.push((bytes.clone(), false)),
            (Step::Flip(at, bits), Some((record, _))) if !record.is_empty() => {
                let at = at % record.len();
                record[at] ^= bits;
            }
            // The connections have different keys. If less were missing, the bytes that follow
            // could complete the tag by chance, on only one of them.
            (Step::Cut(len), Some((record, _))) => {
                record.truncate(record.len().saturating_sub(8).min(*len));
            }
            (Step::Replay, Some(last)) => {
                let last = last.clone();
                records.push(last);
            }
            _ => {}
        }
    }
    let mut all = Records::default();
    for (mut record, is_lenient) in records {
        all.sent.extend_from_slice(&record);
        if record.len() >= OVERHEAD && (is_lenient || !record.starts_with(&[23, 3, 3])) {
            let tag = record.len() - 8;
            record[tag..].fill(0);
        }
        all.for_strict_reader.extend_from_slice(&record);
    }
    all
}

fn ours(setup: Setup, steps: &[Step]) -> Outcome {
    let ((client, server), (near, far)) = (setup.configs(), duplex(setup.socket_len));
    block_on(async {
        let (client, server) = tokio::join!(our_client(near, client), our_server(far, server));
        let (mut sender, mut receiver) = match setup.client_receives {
            true => (server, client),
            false => (client, server),
        };
        let records = encrypt(&mut sender, setup, steps).sent;
        let send = async {
            // The receiver may be gone before the end.
            let _ = sender.socket.write_all(&records).await;
            let _ = sender.socket.shutdown().await;
        };
        let receive = async move {
            let (mut data, mut buffer) = (Vec::new(), vec![0; setup.read_len]);
            let end = loop {
                match receiver.read(&mut buffer).await {
                    Ok(0) => break End::Closed,
                    Ok(len) => data.extend_from_slice(&buffer[..len]),
                    Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => break End::Stuck,
                    Err(error) => break End::Refused(error.downcast().expect("a TLS error")),
                }
            };
            Outcome::new(data, end)
        };
        tokio::join!(send, receive).1
    })
}

/// The outcome of rustls for the bytes that `choose` selects.
pub(super) fn theirs(setup: Setup, steps: &[Step], choose: fn(Records) -> Vec<u8>) -> Outcome {
    let ((client, server), (near, far)) = (setup.configs(), duplex(1 << 16));
    let (mut sender, mut receiver): (_, Connection) = block_on(async {
        if setup.client_receives {
            let name = SERVER_NAME.try_into().expect("a valid name");
            let client = TlsConnector::from(client).connect(name, near);
            let (client, server) = tokio::join!(client, our_server(far, server));
            (server, client.expect("a handshake").into_inner().1.into())
        } else {
            let server = TlsAcceptor::from(server).accept(far);
            let (client, server) = tokio::join!(our_client(near, client), server);
            (client, server.expect("a handshake").into_inner().1.into())
        }
    });
    let records = choose(encrypt(&mut sender, setup, steps));
    let (mut rest, mut data) = (&records[..], Vec::new());
    let end = loop {
        if rest.is_empty() {
            break End::Stuck;
        }
        let read = receiver.read_tls(&mut rest);
        let state = receiver.process_new_packets();
        // This fails once it has returned all data, unless the peer has closed.
        let _ = receiver.reader().read_to_end(&mut data);
        match (read, state) {
            // Its buffer is full, with the fragments of one message.
            (Err(_), _) => break End::Stuck,
            (_, Err(error)) => break End::Refused(error),
            (_, Ok(state)) if state.peer_has_closed() => break End::Closed,
            _ => {}
        }
    };
    Outcome::new(data, end)
}

impl Outcome {
    fn new(data: Vec<u8>, end: End) -> Self {
        match data.strip_suffix(PROBE) {
            Some(data) if end == End::Stuck => Self(data.to_vec(), End::Open),
            _ => Self(data, end),
        }
    }
}

impl Setup {
    fn configs(self) -> (Arc<ClientConfig>, Arc<ServerConfig>) {
        CONFIGS[self.suite % CONFIGS.len()].clone()
    }
}

fn configs(provider: Arc<CryptoProvider>) -> Result<(Arc<ClientConfig>, Arc<ServerConfig>), Error> {
    let authority = Authority::derive("token").expect("a valid credential");
    let (certificate, key) = authority.issue(now()).expect("a certificate");
    let mut roots = RootCertStore::empty();
    roots.add(authority.certificate)?;
    let mut client = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&[&TLS13])?
        .with_root_certificates(roots)
        .with_no_client_auth();
    client.enable_secret_extraction = true;
    let mut server = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])?
        .with_no_client_auth()
        .with_single_cert(vec![certificate], key)?;
    server.send_tls13_tickets = 0;
    server.enable_secret_extraction = true;
    Ok((Arc::new(client), Arc::new(server)))
}

async fn our_client(socket: DuplexStream, config: Arc<ClientConfig>) -> TlsStream<DuplexStream> {
    let name = SERVER_NAME.try_into().expect("a valid name");
    connect(socket, config, name).await.expect("a handshake")
}

async fn our_server(socket: DuplexStream, config: Arc<ServerConfig>) -> TlsStream<DuplexStream> {
    accept(socket, config).await.expect("a handshake")
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    runtime.expect("a runtime").block_on(future)
}

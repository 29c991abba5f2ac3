//! The wire layer: message envelopes, authentication, and channels to peers. This is the only
//! module that names generated types.

mod addresses;
pub mod expiry;
mod link;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use enfilade_crypto::tls::connector::PeerConnector;
use enfilade_crypto::tls::peer::{PeerTls, Protocol, Rejection};
use enfilade_placement::{ClusterId, EnclosureId, Incarnation, PartitionId, Topology};
use http::header::AUTHORIZATION;
use http::{Extensions, HeaderMap, HeaderValue};
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use subtle::ConstantTimeEq;
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};

use crate::api::encoding::{decode, encode};
use crate::api::level::{Level, LevelError, Levels};
use crate::env::Env;

/// The generated service.
#[expect(
    unreachable_pub,
    clippy::allow_attributes_without_reason,
    clippy::too_many_lines,
    reason = "generated"
)]
pub(crate) mod pb {
    tonic::include_proto!("enfilade.cluster.v1");
}

use addresses::{Addresses, Source};
use expiry::Clocks;

pub use link::Link;
pub use pb::Envelope;
pub use pb::metadata_client::MetadataClient as GrpcClient;
pub use pb::metadata_server::{Metadata as GrpcService, MetadataServer as GrpcServer};

/// Maximum message size. It fits a batch of [`APPEND_BYTES_MAX`] plus one large command, or a
/// snapshot part.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// Soft limit on the bytes of log entries per message; a single entry may exceed it.
pub const APPEND_BYTES_MAX: usize = 4 << 20;

/// The header that reports our incarnation to an authenticated caller from another one, which may
/// have missed a restore (PROTOCOLS 9).
const LIFE: &str = "enfilade-incarnation";

/// The identity and credential with which the processes of a cluster authenticate each other.
#[derive(Clone)]
pub struct Identity {
    /// The cluster id.
    pub cluster: ClusterId,
    /// The cluster's incarnation, which each restore increases.
    pub incarnation: Incarnation,
    credential: MetadataValue<Ascii>,
    /// Supersedes `credential`.
    tls: Option<PeerTls>,
    levels: Levels,
}

/// The cluster's credential is empty, or not printable ASCII.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the cluster credential must be printable ASCII, and not empty")]
pub struct CredentialError;

impl Identity {
    /// Creates an identity with the cluster's credential.
    ///
    /// # Errors
    /// When the credential is empty or not a valid header value.
    pub fn new(
        cluster: ClusterId,
        incarnation: Incarnation,
        credential: &str,
    ) -> Result<Self, CredentialError> {
        if credential.is_empty() {
            return Err(CredentialError);
        }
        let header = format!("Bearer {credential}").parse();
        let mut credential: MetadataValue<Ascii> = header.map_err(|_| CredentialError)?;
        credential.set_sensitive(true);
        Ok(Self {
            cluster,
            incarnation,
            credential,
            tls: None,
            levels: Levels::default(),
        })
    }

    /// Takes the credentials from `tls`, which may change them, and uses TLS as its mode demands.
    #[must_use]
    pub fn with_tls(self, tls: PeerTls) -> Self {
        let tls = Some(tls);
        Self { tls, ..self }
    }

    pub const fn tls(&self) -> Option<&PeerTls> {
        self.tls.as_ref()
    }

    /// A copy for a fresh process that supports levels up to `newest`.
    #[cfg(any(test, feature = "test-util"))]
    pub fn up_to(&self, newest: Level) -> Self {
        Self {
            levels: Levels::up_to(newest),
            ..self.clone()
        }
    }

    /// The cluster level known to this process, and the newest it supports (PROTOCOLS 10).
    pub const fn levels(&self) -> &Levels {
        &self.levels
    }

    /// Encodes a value into an envelope of this cluster.
    pub fn seal<T: Serialize>(&self, group: PartitionId, value: &T) -> Envelope {
        Envelope {
            cluster: Bytes::copy_from_slice(&self.cluster.to_bytes()),
            incarnation: self.incarnation.get(),
            group: group.get(),
            body: Bytes::from(encode(value)),
            newest: self.levels.newest().get(),
            level: self.levels.cluster().get(),
            clock_ms: 0,
            expires_ms: 0,
        }
    }

    /// Builds a request that carries the credential.
    pub fn request<T>(&self, message: T) -> Request<T> {
        if let Some(tls) = &self.tls {
            let headers = HeaderMap::from_iter([(AUTHORIZATION, tls.authorization())]);
            let metadata = MetadataMap::from_headers(headers);
            return Request::from_parts(metadata, Extensions::new(), message);
        }
        let mut request = Request::new(message);
        request
            .metadata_mut()
            .insert("authorization", self.credential.clone());
        request
    }

    /// Checks the credential of a request, in constant time. `certified` says whether it arrived
    /// over mutual TLS.
    pub fn admit(&self, metadata: &MetadataMap, certified: bool) -> Result<(), Status> {
        let given = metadata
            .get("authorization")
            .map_or(&[][..], |value| value.as_encoded_bytes());
        let admitted = match &self.tls {
            Some(tls) => tls.admit(given, certified),
            None if given.ct_eq(self.credential.as_encoded_bytes()).into() => Ok(()),
            None => Err(Rejection::Credential),
        };
        admitted.map_err(|rejection| Status::unauthenticated(rejection.to_string()))
    }

    /// Checks that an envelope belongs to this cluster and incarnation, records the cluster level
    /// that it carries, and checks that both the sender and this process support that level
    /// (PROTOCOLS 10).
    pub fn check(&self, envelope: &Envelope) -> Result<(), Status> {
        if envelope.cluster != self.cluster.to_bytes()[..] {
            return Err(Status::permission_denied(
                "the message is from another cluster",
            ));
        }
        if envelope.incarnation != self.incarnation.get() {
            let (theirs, ours) = (envelope.incarnation, self.incarnation);
            let text = format!("the message is from incarnation {theirs}, not {ours}");
            let mut told = MetadataMap::new();
            told.insert(LIFE, MetadataValue::from(ours.get()));
            return Err(Status::with_metadata(Code::PermissionDenied, text, told));
        }
        self.levels.learn(Level::new(envelope.level));
        // This status makes the caller try another replica.
        let outdated = |error: LevelError| Status::failed_precondition(error.to_string());
        self.levels.check().map_err(outdated)?;
        let (cluster, newest) = (self.levels.cluster(), Level::new(envelope.newest));
        if newest < cluster {
            let error = LevelError::Outdated { cluster, newest }.to_string();
            let level = Bytes::copy_from_slice(&cluster.get().to_be_bytes());
            return Err(Status::with_details(Code::PermissionDenied, error, level));
        }
        Ok(())
    }

    /// The responder's incarnation: ours on success, or the one named in its rejection. `None` if
    /// no process of this cluster responded.
    pub(crate) fn life_of<T>(&self, answer: &Result<T, Status>) -> Option<Incarnation> {
        match answer {
            Ok(_) => Some(self.incarnation),
            Err(status) => told_life(status),
        }
    }

    /// Whether a rejection comes from a process that missed a restore and therefore has stale
    /// state.
    pub(crate) fn outlived(&self, status: &Status) -> bool {
        told_life(status).is_some_and(|life| life < self.incarnation)
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Identity({}, incarnation {})",
            self.cluster, self.incarnation
        )
    }
}

/// The cluster level carried by the rejection of an outdated process.
pub(crate) fn level_of(refusal: &Status) -> Option<Level> {
    let level = refusal.details().try_into().ok()?;
    Some(Level::new(u32::from_be_bytes(level)))
}

/// The incarnation carried by a rejection.
fn told_life(status: &Status) -> Option<Incarnation> {
    let life = status.metadata().get(LIFE)?.to_str().ok()?;
    life.parse().ok()
}

/// Decodes the body of an envelope.
pub fn open<T: DeserializeOwned>(envelope: &Envelope) -> Result<T, Status> {
    decode(&envelope.body).map_err(|error| Status::invalid_argument(error.to_string()))
}

/// A traffic class. Each has its own connection, so that bulk transfers do not delay heartbeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// Client requests.
    Calls,
    /// Log entries and votes.
    Entries,
    /// Leader heartbeats.
    Heartbeats,
    /// Snapshots.
    Snapshots,
}

/// Creates a lazily connecting channel to an address.
pub type Dial = Arc<dyn Fn(&str) -> Result<Channel, tonic::transport::Error> + Send + Sync>;

/// The time for opening a TCP connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns a dialer for plaintext TCP channels.
pub fn dial_tcp() -> Dial {
    Arc::new(|address| {
        let connector = PeerConnector::plaintext(CONNECT_TIMEOUT);
        Ok(endpoint(address)?.connect_with_connector_lazy(connector))
    })
}

fn dial_tls(
    address: &str,
    tls: &PeerTls,
    protocol: Protocol,
) -> Result<Channel, tonic::transport::Error> {
    let connector = PeerConnector::new(tls, protocol, CONNECT_TIMEOUT);
    Ok(endpoint(address)?.connect_with_connector_lazy(connector))
}

fn endpoint(address: &str) -> Result<Endpoint, tonic::transport::Error> {
    Ok(Endpoint::from_shared(format!("http://{address}"))?
        .http2_keep_alive_interval(Duration::from_secs(5))
        .keep_alive_timeout(Duration::from_secs(5))
        .keep_alive_while_idle(true)
        .initial_stream_window_size(2 << 20)
        .initial_connection_window_size(4 << 20))
}

/// A channel, with the address and the protocol that it was created for.
type Dialed = (String, Protocol, Channel);

/// The other processes: their addresses, and channels to them.
pub struct Peers {
    identity: Identity,
    dial: Dial,
    addresses: Arc<Mutex<Addresses>>,
    /// The enclosure and address of this process, if it runs a metadata service.
    own: OnceLock<(EnclosureId, String)>,
    /// The header form of `own`, set once this process starts announcing it.
    announcement: OnceLock<HeaderValue>,
    first_topology: Once,
    renumbered: AtomicBool,
    channels: Mutex<BTreeMap<(EnclosureId, Lane, usize), Dialed>>,
    clocks: Clocks,
}

impl Peers {
    /// Creates the peer table from configured addresses (`host:port`).
    pub fn new(
        identity: Identity,
        addresses: BTreeMap<EnclosureId, String>,
        dial: Dial,
    ) -> Arc<Self> {
        let mut configured = Addresses::default();
        for (peer, address) in &addresses {
            configured.add(*peer, Source::Configured, address);
        }
        Arc::new(Self {
            identity,
            dial,
            addresses: Arc::new(Mutex::new(configured)),
            own: OnceLock::new(),
            announcement: OnceLock::new(),
            first_topology: Once::new(),
            renumbered: AtomicBool::new(false),
            channels: Mutex::default(),
            clocks: Clocks::new(Env::real().clock),
        })
    }

    /// The clocks by which commands between processes expire.
    pub const fn clocks(&self) -> &Clocks {
        &self.clocks
    }

    /// Records the enclosure and address of this process.
    pub fn set_own(&self, id: EnclosureId, address: &str) {
        let _ = self.own.set((id, address.to_owned()));
    }

    /// Sends the local address with every request from now on. A process does so only once it holds
    /// replicas: a second claimant of its enclosure id must not attract their messages.
    pub fn announce(&self) {
        let own = self.own.get().filter(|_| self.announcement.get().is_none());
        if let Some(Ok(header)) = own.map(|(id, at)| link::entry(*id, at).parse()) {
            let _ = self.announcement.set(header);
        }
    }

    /// Declares that the configured addresses supersede those currently stored.
    pub fn prefer_configured(&self) {
        self.renumbered.store(true, Ordering::Relaxed);
    }

    /// Records the stored addresses of all enclosures.
    ///
    /// If the first topology has another address for this process, the cluster was renumbered or
    /// this process runs on a copy of its folder. The stored addresses may then lead to the
    /// original, and only the configured ones are used.
    pub fn learn_topology(&self, topology: &Topology) {
        let enclosures = &topology.enclosures;
        self.first_topology.call_once(|| {
            let moved = self.own.get().is_some_and(|(id, address)| {
                let stored = enclosures.get(id);
                stored.is_some_and(|stored| stored.meta_address != *address)
            });
            let moved = moved || self.renumbered.load(Ordering::Relaxed);
            for enclosure in enclosures.values().filter(|_| moved) {
                self.addresses
                    .lock()
                    .rule_out(enclosure.id, &enclosure.meta_address);
            }
        });
        for enclosure in enclosures.values() {
            self.learn_stored(enclosure.id, &enclosure.meta_address);
        }
    }

    pub const fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Sets the address of a peer. No other is tried until its stored address changes.
    pub fn learn(&self, peer: EnclosureId, address: &str) {
        self.addresses.lock().pin(peer, address);
    }

    /// Records a stored address. After a failure the peer's other addresses are tried.
    pub fn learn_stored(&self, peer: EnclosureId, address: &str) {
        self.addresses.lock().add(peer, Source::Stored, address);
    }

    /// The peers whose addresses are known.
    pub fn known(&self) -> Vec<EnclosureId> {
        self.addresses.lock().peers()
    }

    /// The address of a peer, if it is known.
    pub fn address(&self, peer: EnclosureId) -> Option<String> {
        self.addresses.lock().current(peer).map(str::to_owned)
    }

    /// A client for a peer.
    pub fn client(&self, peer: EnclosureId, lane: Lane) -> Result<GrpcClient<Link>, String> {
        self.client_on(peer, lane, 0)
    }

    /// A client on the connection with this `number` of a lane.
    pub(crate) fn client_on(
        &self,
        peer: EnclosureId,
        lane: Lane,
        number: usize,
    ) -> Result<GrpcClient<Link>, String> {
        let address = self
            .address(peer)
            .ok_or_else(|| format!("no address is known for enclosure {peer}"))?;
        let tls = self.identity.tls();
        let protocol = tls.map_or(Protocol::Plaintext, PeerTls::protocol);
        let mut channels = self.channels.lock();
        let channel = match channels.get(&(peer, lane, number)) {
            Some((at, used, channel)) if *at == address && *used == protocol => channel.clone(),
            // Requests in flight keep the previous channel open until they end.
            _ => {
                let channel = match tls.filter(|_| protocol != Protocol::Plaintext) {
                    Some(tls) => dial_tls(&address, tls, protocol),
                    None => (self.dial)(&address),
                };
                let channel = channel.map_err(|error| error.to_string())?;
                channels.insert(
                    (peer, lane, number),
                    (address.clone(), protocol, channel.clone()),
                );
                channel
            }
        };
        let client = GrpcClient::new(Link {
            channel,
            peer,
            address,
            from: self.announcement.get().cloned(),
            addresses: Arc::clone(&self.addresses),
        });
        let client = client.max_decoding_message_size(MESSAGE_BYTES_MAX);
        Ok(client.max_encoding_message_size(MESSAGE_BYTES_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(cluster: u128, incarnation: u32, credential: &str) -> Identity {
        let (cluster, incarnation) = (ClusterId::new(cluster), Incarnation::new(incarnation));
        Identity::new(cluster, incarnation, credential).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn each_connection_of_a_lane_is_dialed_once() {
        let (dials, peer) = (Arc::new(Mutex::new(0)), EnclosureId::new(1));
        let counter = Arc::clone(&dials);
        let dial: Dial = Arc::new(move |address| {
            *counter.lock() += 1;
            dial_tcp()(address)
        });
        let addresses = BTreeMap::from([(peer, "127.0.0.1:1".to_owned())]);
        let peers = Peers::new(identity(1, 1, "secret"), addresses, dial);
        peers.client(peer, Lane::Calls).unwrap();
        for number in [0, 1, 2, 1, 0] {
            peers.client_on(peer, Lane::Calls, number).unwrap();
        }
        assert_eq!(*dials.lock(), 3);
    }

    #[test]
    fn only_the_exact_credential_is_admitted() {
        let ours = identity(1, 1, "secret");
        for (theirs, admitted) in [
            ("secret", true),
            ("secreT", false),
            ("secret1", false),
            ("secre", false),
        ] {
            let request = identity(1, 1, theirs).request(());
            assert_eq!(
                ours.admit(request.metadata(), false).is_ok(),
                admitted,
                "{theirs}"
            );
        }
        assert!(ours.admit(&MetadataMap::new(), false).is_err());
    }

    #[test]
    fn another_cluster_or_incarnation_is_refused() {
        let ours = identity(1, 2, "secret");
        for (cluster, incarnation, ok) in [(1, 2, true), (2, 2, false), (1, 1, false)] {
            let theirs = identity(cluster, incarnation, "secret");
            assert_eq!(ours.check(&theirs.seal(PartitionId::ROOT, &7)).is_ok(), ok);
        }
    }

    /// PROTOCOLS 10.
    #[test]
    fn who_is_too_old_for_the_clusters_level_is_refused_on_either_end() {
        let [old, new] = [1, 2].map(|newest| identity(1, 1, "secret").up_to(Level::new(newest)));
        let (root, code) = (PartitionId::ROOT, |refused: Status| refused.code());
        assert!(new.check(&old.seal(root, &7)).is_ok());
        assert!(old.check(&new.seal(root, &7)).is_ok());
        new.levels().learn(Level::new(2));
        let sender = new.check(&old.seal(root, &7)).unwrap_err();
        assert!(sender.message().contains("install"), "{sender}");
        assert_eq!(level_of(&sender), Some(Level::new(2)));
        assert_eq!(code(sender), Code::PermissionDenied);
        // It hears of the level by the first message.
        let receiver = old.check(&new.seal(root, &7)).unwrap_err();
        assert_eq!(code(receiver), Code::FailedPrecondition);
        assert!(old.levels().check().is_err());
    }

    #[test]
    fn who_slept_through_a_restore_is_told_of_it_and_strangers_are_not() {
        let (ours, old) = (identity(1, 2, "secret"), identity(1, 1, "secret"));
        let refused = ours.check(&old.seal(PartitionId::ROOT, &7));
        assert_eq!(old.life_of(&refused), Some(Incarnation::new(2)));
        assert_eq!(old.life_of(&Ok(())), Some(Incarnation::new(1)));
        let refused = old.check(&ours.seal(PartitionId::ROOT, &7));
        assert!(ours.outlived(&refused.unwrap_err()));
        let stranger = identity(2, 1, "secret");
        let refused = ours.check(&stranger.seal(PartitionId::ROOT, &7));
        assert_eq!(stranger.life_of(&refused), None);
    }

    #[test]
    fn a_credential_that_is_no_header_is_refused() {
        let cluster = ClusterId::new(1);
        for credential in ["", "a\nb"] {
            assert!(Identity::new(cluster, Incarnation::new(1), credential).is_err());
        }
    }
}

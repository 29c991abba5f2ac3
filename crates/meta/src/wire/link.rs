//! A channel to one peer, and the routing headers of its requests.
//!
//! The headers are hints: a process that does not know them ignores them, and none is required.

use std::sync::Arc;
use std::task::{Context, Poll};

use enfilade_placement::EnclosureId;
use futures::future::BoxFuture;
use http::{HeaderValue, Request, Response};
use parking_lot::Mutex;
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::transport::{Channel, Error};
use tower::Service;

use super::Peers;
use super::addresses::{Addresses, Source};

/// Request: the enclosure that it is meant for.
const TO: &str = "enfilade-to";
/// Request: `enclosure=address` of the sender.
const FROM: &str = "enfilade-from";
/// Response: the request reached another enclosure than it was meant for.
const MISDIRECTED: &str = "enfilade-misdirected";
/// Response: a list of `enclosure=address`, for a caller that is looking for a leader.
const PEERS: &str = "enfilade-peers";
/// The most addresses in one response.
const PEERS_MAX: usize = 64;

/// Adds the routing headers, and moves on to the peer's next address after a failure.
#[derive(Clone)]
pub struct Link {
    pub(super) channel: Channel,
    pub(super) peer: EnclosureId,
    pub(super) address: String,
    pub(super) from: Option<HeaderValue>,
    pub(super) addresses: Arc<Mutex<Addresses>>,
}

impl Service<Request<Body>> for Link {
    type Response = Response<Body>;
    type Error = Error;
    type Future = BoxFuture<'static, Result<Response<Body>, Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.channel.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        request.headers_mut().insert(TO, self.peer.get().into());
        if let Some(from) = &self.from {
            request.headers_mut().insert(FROM, from.clone());
        }
        let response = self.channel.call(request);
        let (peer, address) = (self.peer, self.address.clone());
        let addresses = Arc::clone(&self.addresses);
        Box::pin(async move {
            let response = response.await;
            let headers = response.as_ref().ok().map(Response::headers);
            if headers.is_none_or(|headers| headers.contains_key(MISDIRECTED)) {
                addresses.lock().failed(peer, &address);
            }
            let relayed = headers.and_then(|headers| headers.get(PEERS)?.to_str().ok());
            for (peer, address) in parse(relayed.unwrap_or_default()) {
                addresses.lock().add(peer, Source::Relayed, address);
            }
            response
        })
    }
}

fn parse(list: &str) -> impl Iterator<Item = (EnclosureId, &str)> {
    list.split(',').filter_map(|entry| {
        let (peer, address) = entry.split_once('=')?;
        Some((EnclosureId::new(peer.parse().ok()?), address))
    })
}

pub(super) fn entry(peer: EnclosureId, address: &str) -> String {
    format!("{}={address}", peer.get())
}

impl Peers {
    /// Reads the routing headers of an authenticated request to the enclosure `own`.
    ///
    /// # Errors
    /// When the request is meant for another enclosure: two may have swapped their addresses, and
    /// the sender would count one replica twice.
    pub fn receive(&self, own: EnclosureId, headers: &MetadataMap) -> Result<(), Status> {
        let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        for (peer, address) in parse(text(FROM).unwrap_or_default()) {
            self.addresses.lock().add(peer, Source::Announced, address);
        }
        let Some(to) = text(TO).filter(|to| to.parse() != Ok(own.get())) else {
            return Ok(());
        };
        let cause = format!("this address belongs to enclosure {own}, not to enclosure {to}");
        let mut refusal = Status::failed_precondition(cause);
        let headers = refusal.metadata_mut();
        headers.insert(MISDIRECTED, MetadataValue::from(own.get()));
        Err(refusal)
    }

    /// Adds the addresses of a leader and of other replicas to a response.
    pub fn relay(&self, leader: Option<EnclosureId>, headers: &mut MetadataMap) {
        let addresses = self.addresses.lock();
        let leader = leader.and_then(|leader| Some((leader, addresses.current(leader)?)));
        let known = leader.into_iter().chain(addresses.announced());
        let entries = known.take(PEERS_MAX).map(|(peer, at)| entry(peer, at));
        if let Ok(list) = entries.collect::<Vec<_>>().join(",").parse() {
            headers.insert(PEERS, list);
        }
    }
}

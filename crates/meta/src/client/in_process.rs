//! The client for a process that hosts replicas. It calls the local service without serialization,
//! and other replicas over gRPC when they lead.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use enfilade_placement::EnclosureId;

use super::batch::Batcher;
use super::remote;
use super::retry::{Client, ClientSettings, Transport};
use crate::api::error::{self, MetadataError};
use crate::api::root::RootView;
use crate::api::{IsAbandoned, MetadataClient, Result};
use crate::call::{Answer, Call};
use crate::env::Env;
use crate::wire::Peers;

/// A metadata service that runs in the client's process.
#[async_trait]
pub trait LocalService: Send + Sync + 'static {
    /// The enclosure that this process serves.
    fn replica(&self) -> EnclosureId;

    /// Addresses of the other processes, and channels to them.
    fn peers(&self) -> &Peers;

    /// The service's clock and random source.
    fn env(&self) -> &Env;

    /// Handles one request, without retrying or forwarding it.
    ///
    /// # Errors
    /// [`MetadataError::NotLeader`] if another replica leads the request's group, or the reason
    /// the request failed.
    async fn call(&self, call: &Call) -> Result<Answer>;
}

/// A client that calls the metadata service in its own process.
pub type InProcess = Client<Local>;

/// The transport of [`InProcess`].
pub struct Local {
    service: Box<dyn LocalService>,
    batcher: Batcher,
}

/// Creates a client for a service in this process.
pub fn client(service: &(impl LocalService + Clone)) -> InProcess {
    boxed_client(Box::new(service.clone()))
}

/// Like [`client`], as a trait object whose methods are compiled here and not in the caller.
pub fn shared(service: Box<dyn LocalService>) -> Arc<dyn MetadataClient> {
    Arc::new(boxed_client(service))
}

fn boxed_client(service: Box<dyn LocalService>) -> InProcess {
    let (env, batcher) = (service.env().clone(), Batcher::default());
    Client::new(Local { service, batcher }, env, ClientSettings::default())
}

impl Local {
    async fn send(
        &self,
        replica: EnclosureId,
        call: &Call,
        limit: Duration,
        is_abandoned: Option<&IsAbandoned>,
    ) -> Result<Answer> {
        if replica != self.service.replica() {
            let peers = self.service.peers();
            let sent = self.batcher.call(peers, replica, call, limit, is_abandoned);
            return sent.await;
        }
        if is_abandoned.is_some_and(|check| check()) {
            return Err(error::abandoned());
        }
        let clock = &self.service.env().clock;
        // Most reads end in their first poll, and then need no timer.
        tokio::select! {
            biased;
            answer = self.service.call(call) => answer,
            () = async { clock.sleep(limit).await } => Err(lost(call, "request timed out")),
        }
    }
}

#[async_trait]
impl Transport for Local {
    fn replicas(&self) -> Vec<EnclosureId> {
        let own = self.service.replica();
        let mut replicas = self.service.peers().known();
        replicas.retain(|replica| *replica != own);
        replicas.insert(0, own);
        replicas
    }

    async fn call(&self, replica: EnclosureId, call: &Call, limit: Duration) -> Result<Answer> {
        self.send(replica, call, limit, None).await
    }

    async fn call_unless(
        &self,
        replica: EnclosureId,
        call: &Call,
        limit: Duration,
        is_abandoned: &IsAbandoned,
    ) -> Result<Answer> {
        self.send(replica, call, limit, Some(is_abandoned)).await
    }

    fn learn(&self, view: &RootView) {
        remote::learn(self.service.peers(), view);
    }
}

/// The error for a lost response: an unknown outcome for a write, unavailability for a read.
pub(super) fn lost(call: &Call, why: &str) -> MetadataError {
    if call.writes() {
        MetadataError::UnknownOutcome(why.to_owned())
    } else {
        MetadataError::Unavailable(why.to_owned())
    }
}

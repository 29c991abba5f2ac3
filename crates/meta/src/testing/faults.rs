//! The in-memory metadata service with injected faults, and a record of the calls that it received.

use std::collections::VecDeque;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use enfilade_placement::{EnclosureId, RequestId};
use parking_lot::Mutex;
use tokio::sync::Barrier;

use crate::api::command::{KeyOp, KeyReply, PartitionCommand, Refusal, WriteRequest};
use crate::api::error::MetadataError;
use crate::api::heartbeat::GatewayHeartbeat;
use crate::api::memory::MemoryMetadata;
use crate::api::{MetadataClient, Result};
use crate::call::{Answer, Call};
use crate::client::{Client, ClientSettings, Transport};
use crate::env::Env;

/// A client of [`MemoryMetadata`] that returns injected errors without retrying. It dereferences
/// to its [`Faults`].
pub type FaultyMetadata = Client<Faults>;

/// The fate of a write of a key.
#[derive(Debug, Clone)]
pub enum Turn {
    /// It is committed, but the response is lost.
    Lost,
    /// The blob of the put is condemned before the put is proposed.
    Condemned,
    /// It fails with this error, and changes nothing.
    Fail(MetadataError),
    /// The state machine refuses it.
    Refuse(Refusal),
    /// It waits at the barrier twice before it is proposed, so that the test can act in between.
    Held(Arc<Barrier>),
}

type Rewrite = Box<dyn FnMut(&Call, &mut Result<Answer>) + Send>;

/// The transport of [`FaultyMetadata`].
pub struct Faults {
    /// The service, for calls that are neither disturbed nor recorded.
    pub inner: MemoryMetadata,
    silent: AtomicBool,
    turns: Mutex<VecDeque<Turn>>,
    rewrites: Mutex<Vec<Rewrite>>,
    calls: Mutex<Vec<Call>>,
}

impl FaultyMetadata {
    /// Wraps a service, without any faults yet.
    pub fn around(inner: MemoryMetadata, env: Env) -> Self {
        let faults = Faults {
            inner,
            silent: AtomicBool::new(false),
            turns: Mutex::default(),
            rewrites: Mutex::default(),
            calls: Mutex::default(),
        };
        Self::new(faults, env, ClientSettings::default())
    }

    /// As [`MemoryMetadata::advance`].
    pub fn advance(&self, elapsed: Duration) {
        self.inner.advance(elapsed);
        self.forget_times();
    }
}

impl Deref for FaultyMetadata {
    type Target = Faults;

    fn deref(&self) -> &Faults {
        &self.transport
    }
}

impl Faults {
    /// Makes the service unavailable, or available again.
    pub fn set_silent(&self, silent: bool) {
        self.silent.store(silent, Ordering::SeqCst);
    }

    /// Decides what happens to the next writes of keys. Later ones are undisturbed.
    pub fn next(&self, turns: impl IntoIterator<Item = Turn>) {
        self.turns.lock().extend(turns);
    }

    /// Passes all further responses through `rewrite`.
    pub fn rewrite(&self, rewrite: impl FnMut(&Call, &mut Result<Answer>) + Send + 'static) {
        self.rewrites.lock().push(Box::new(rewrite));
    }

    /// The number of recorded calls of a kind.
    pub fn count(&self, is_counted: impl Fn(&Call) -> bool) -> usize {
        let calls = self.calls.lock();
        calls.iter().filter(|call| is_counted(call)).count()
    }

    /// The recorded writes of keys, oldest first.
    pub fn writes(&self) -> Vec<WriteRequest> {
        self.calls.lock().iter().filter_map(as_write).collect()
    }

    /// The last recorded heartbeat of a gateway.
    pub fn last_beat(&self) -> Option<GatewayHeartbeat> {
        self.calls.lock().iter().rev().find_map(|call| match call {
            Call::GatewayBeat(beat) => Some(beat.clone()),
            Call::Reads(report) => Some(report.beat.clone()),
            _ => None,
        })
    }

    /// Clears the record of calls.
    pub fn forget_calls(&self) {
        self.calls.lock().clear();
    }

    /// Condemns the blob of a put, as a node does once the blob has reached the orphan age.
    ///
    /// # Panics
    /// If the write is not a put, or the service refuses.
    pub async fn condemn(&self, put: &WriteRequest) -> KeyReply {
        let KeyOp::Put { object, .. } = &put.op else {
            panic!("not a put: {put:?}");
        };
        let blob = object.blob.id;
        let condemn = WriteRequest {
            request: RequestId::new(!blob.get()),
            op: KeyOp::Condemn { blob },
            ..put.clone()
        };
        let outcome = self.inner.write(condemn).await.expect("the service is up");
        outcome.expect("a blob can always be condemned")
    }
}

fn as_write(call: &Call) -> Option<WriteRequest> {
    let Call::Propose { envelope, .. } = call else {
        return None;
    };
    let PartitionCommand::Key {
        bucket,
        revision,
        key,
        op,
    } = envelope.command.clone()
    else {
        return None;
    };
    Some(WriteRequest {
        request: envelope.request,
        bucket,
        revision,
        key,
        op,
    })
}

#[async_trait]
impl Transport for Faults {
    fn replicas(&self) -> Vec<EnclosureId> {
        self.inner.transport.replicas()
    }

    fn is_retried(&self) -> bool {
        false
    }

    async fn call(&self, replica: EnclosureId, call: &Call, limit: Duration) -> Result<Answer> {
        self.calls.lock().push(call.clone());
        if self.silent.load(Ordering::SeqCst) {
            return Err(MetadataError::Unavailable("switched off".to_owned()));
        }
        let serve = || self.inner.transport.call(replica, call, limit);
        match as_write(call).and_then(|write| Some((self.turns.lock().pop_front()?, write))) {
            None => {}
            Some((Turn::Lost, _)) => {
                let answer = serve().await?;
                assert!(matches!(answer, Answer::Outcome(Ok(_))), "{answer:?}");
                let text = "the leader is lost".to_owned();
                return Err(MetadataError::UnknownOutcome(text));
            }
            Some((Turn::Condemned, put)) => {
                assert_eq!(self.condemn(&put).await, KeyReply::Condemned);
            }
            Some((Turn::Held(barrier), _)) => {
                barrier.wait().await;
                barrier.wait().await;
            }
            Some((Turn::Fail(error), _)) => return Err(error),
            Some((Turn::Refuse(refusal), _)) => return Ok(Answer::Outcome(Err(refusal))),
        }
        let mut answer = serve().await;
        for rewrite in self.rewrites.lock().iter_mut() {
            rewrite(call, &mut answer);
        }
        answer
    }
}

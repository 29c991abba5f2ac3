//! The node's end of a shared connection. Each call runs in its own task and is answered when it
//! ends, so a slow drive delays no other. Responses that are ready together take one write.

use std::sync::Arc;

use enfilade_meta::connections::{Call, Origin, Stream};
use futures::FutureExt as _;
use futures::future::{self, BoxFuture};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::timeout;

use super::{
    ANSWER_DEADLINE, DISCARD_MAX, IDLE_DEADLINE, LINGER, REQUEST_DEADLINE, Response, Route,
    Service, timed_out,
};
use crate::api::append::AppendHeader;
use crate::api::error::ShardError;
use crate::api::read::ReadRequest;
use crate::wire::{Channel, Outbox, REQUEST_HEAD_MAX, SHARED_CALLS_MAX, WireError, next_batch};

/// A call whose header has been read and admitted.
pub(super) struct Arrival {
    pub(super) number: u64,
    pub(super) route: Route,
    pub(super) call: Call,
}

/// A response, and what its call holds until it is sent.
struct Answer {
    number: u64,
    response: Response,
    _held: (Call, OwnedSemaphorePermit),
}

type Work = BoxFuture<'static, Result<Response, ShardError>>;

impl Service {
    /// Serves the `first` call and all later ones. If the node ends the connection, it answers the
    /// calls that it has read, and the client repeats the others.
    pub(super) async fn serve_shared(
        &self,
        channel: Channel<Stream>,
        origin: &Origin,
        first: Arrival,
    ) -> Result<(), WireError> {
        let (mut requests, mut writer) = channel.split();
        let (answers, ready) = mpsc::channel(SHARED_CALLS_MAX);
        let receive = self.receive_calls(&mut requests, origin, first, answers);
        future::try_join(receive, send_answers(&mut writer, ready)).await?;
        writer.shutdown().await?;
        let _ = timeout(LINGER, requests.skip(DISCARD_MAX)).await;
        Ok(())
    }

    async fn receive_calls(
        &self,
        requests: &mut Channel<impl AsyncRead + Unpin>,
        origin: &Origin,
        mut arrival: Arrival,
        answers: mpsc::Sender<Answer>,
    ) -> Result<(), WireError> {
        let slots = Arc::new(Semaphore::new(SHARED_CALLS_MAX));
        let stop = self.stop.child_token();
        let mut stopped = std::pin::pin!(stop.cancelled());
        while let Ok(slot) = Arc::clone(&slots).acquire_owned().await {
            let Arrival {
                number,
                route,
                call,
            } = arrival;
            let work = timeout(REQUEST_DEADLINE, self.read_call(route, requests)).await;
            let (work, answers) = (work.map_err(WireError::timed_out)??, answers.clone());
            tokio::spawn(async move {
                let done = tokio::select! {
                    biased;
                    done = timeout(REQUEST_DEADLINE, work) => done.map_err(timed_out).flatten(),
                    () = answers.closed() => return,
                };
                let response = done.unwrap_or_else(|error| Response::refusal(&error));
                // The slot guarantees room, but the connection may have ended.
                let _ = answers.try_send(Answer {
                    number,
                    response,
                    _held: (call, slot),
                });
            });
            if origin.activity.gives_way() {
                break;
            }
            let request = tokio::select! {
                biased;
                () = &mut stopped => break,
                request = timeout(IDLE_DEADLINE, requests.receive()) => request,
            };
            let request = request.map_err(WireError::timed_out)??;
            let admitted = self
                .admission
                .check(request.authorization, origin.certified);
            // The client learns the reason when it repeats the call on another connection.
            let Some(number) = request.call.filter(|_| admitted.is_ok()) else {
                break;
            };
            let (route, call) = (Route::of(&request), origin.activity.begin());
            call.authenticated();
            arrival = Arrival {
                number,
                route,
                call,
            };
        }
        Ok(())
    }

    /// Reads the body of a call, without waiting for anything else.
    async fn read_call(
        &self,
        route: Route,
        requests: &mut Channel<impl AsyncRead + Unpin>,
    ) -> Result<Work, WireError> {
        let node = Arc::clone(&self.node);
        let work = match route {
            Route::Append => {
                let header: AppendHeader = requests.head(REQUEST_HEAD_MAX).await?;
                match node.hold(&header) {
                    Err(error) => future::err(error).boxed(),
                    Ok(held) => {
                        let fragments = requests.fragments(&header).await?;
                        Box::pin(async move {
                            let admitted = node.admit(header, Some(held)).await?;
                            Ok(Response::whole(&admitted.commit(fragments).await?))
                        })
                    }
                }
            }
            Route::Read(verifier) => {
                let request: ReadRequest = requests.head(REQUEST_HEAD_MAX).await?;
                Box::pin(async move {
                    Ok(Response::blocks(
                        node.read_blocks(&request, verifier).await?,
                    ))
                })
            }
            _ => {
                let reason = "only appends and reads can share a connection".to_owned();
                future::err(ShardError::Invalid(reason)).boxed()
            }
        };
        requests.discard(DISCARD_MAX).await;
        match requests.unread() {
            0 => Ok(work),
            _ => Err(WireError::Malformed("the body is too long".to_owned())),
        }
    }
}

async fn send_answers(
    writer: &mut (impl AsyncWrite + Unpin),
    mut ready: mpsc::Receiver<Answer>,
) -> Result<(), WireError> {
    let mut batch = Vec::new();
    while next_batch(&mut ready, &mut batch).await {
        let mut outbox = Outbox::default();
        for Answer {
            number, response, ..
        } in &mut batch
        {
            outbox.response(*number, response.status, std::mem::take(&mut response.body));
        }
        let sent = timeout(ANSWER_DEADLINE, outbox.send(writer)).await;
        sent.map_err(WireError::timed_out)??;
        batch.clear();
    }
    Ok(())
}

//! Sends several messages of a shared connection with one write.

use bytes::Bytes;
use http::StatusCode;
use tokio::io::AsyncWrite;
use tokio::sync::mpsc;

use super::WireError;
use super::channel::{length, send};
use super::preamble::{self, Usage};
use crate::api::read::Verifier;

/// The messages of one write.
#[derive(Default)]
pub(crate) struct Outbox(Vec<Bytes>);

impl Outbox {
    /// Adds the request of the call `number`.
    pub(crate) fn request(
        &mut self,
        number: u64,
        target: (&str, &str, Verifier),
        authorization: &[u8],
        body: Vec<Bytes>,
    ) {
        let preamble = preamble::request(target, authorization, length(&body), Usage::Call(number));
        self.0.extend(std::iter::once(preamble.into()).chain(body));
    }

    /// Adds the response to the call `number`.
    pub(crate) fn response(&mut self, number: u64, status: StatusCode, body: Vec<Bytes>) {
        let preamble = preamble::response(status, length(&body), Usage::Call(number));
        self.0.extend(std::iter::once(preamble.into()).chain(body));
    }

    pub(crate) async fn send(self, to: &mut (impl AsyncWrite + Unpin)) -> Result<(), WireError> {
        send(to, self.0.iter().map(|part| &part[..])).await
    }
}

/// Waits for an item, and adds those of the tasks that are ready to run. It never waits for more,
/// so batches form only under load. Returns `false` when the queue has ended.
pub(crate) async fn next_batch<T>(queue: &mut mpsc::Receiver<T>, batch: &mut Vec<T>) -> bool {
    let Some(first) = queue.recv().await else {
        return false;
    };
    batch.push(first);
    tokio::task::yield_now().await;
    batch.extend(std::iter::from_fn(|| queue.try_recv().ok()));
    true
}

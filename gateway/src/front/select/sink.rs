//! Passes the output of a query to its response, at the pace of the client.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use enfilade_meta::env::Clock;
use s3s::S3Result;
use tokio::sync::mpsc;

use super::events::{Message, Totals};
use crate::front::s3::{Backend, errors};
use crate::store::qos::Pass;

/// Output is sent once it has this many bytes, or once nothing has been sent for `LINGER`.
pub(super) const MESSAGE_LEN: usize = 64 << 10;
const LINGER: Duration = Duration::from_secs(1);

/// The output of one query.
pub(super) struct Sink {
    /// Whole records that have not been sent.
    pub(super) pending: Vec<u8>,
    pub(super) pass: Pass,
    sender: mpsc::Sender<Message>,
    totals: Arc<Totals>,
    clock: Arc<dyn Clock>,
    /// The longest that the client may read nothing.
    untaken: Duration,
    sent_at: Duration,
    is_abandoned: bool,
}

impl Sink {
    /// `sender` must have room for one message.
    pub(super) fn new(
        backend: &Backend,
        pass: Pass,
        sender: mpsc::Sender<Message>,
        totals: Arc<Totals>,
    ) -> Self {
        Self {
            pending: Vec::new(),
            pass,
            sender,
            totals,
            clock: Arc::clone(&backend.env.clock),
            untaken: backend.settings.body.untaken,
            sent_at: backend.env.clock.now(),
            is_abandoned: false,
        }
    }

    /// Counts further bytes of the object as scanned.
    pub(super) fn add_scanned(&self, bytes: u64) {
        self.totals.scanned.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Records the bytes that the query has processed in total.
    pub(super) fn set_processed(&self, bytes: u64) {
        self.totals.processed.store(bytes, Ordering::Relaxed);
    }

    /// Sends the pending records if they are many or old.
    ///
    /// # Errors
    /// `RequestTimeout` when the client has stopped reading.
    pub(super) async fn flush_if_due(&mut self) -> S3Result<()> {
        let is_old = || self.clock.now().saturating_sub(self.sent_at) >= LINGER;
        if self.pending.len() >= MESSAGE_LEN || (!self.pending.is_empty() && is_old()) {
            self.send(None).await;
        }
        match self.is_abandoned {
            true => Err(errors::timed_out()),
            false => Ok(()),
        }
    }

    /// Whether the client has left or stopped reading.
    pub(super) fn is_abandoned(&self) -> bool {
        self.is_abandoned
    }

    /// Sends the pending records and the outcome.
    pub(super) async fn close(mut self, outcome: S3Result<()>) {
        self.send(Some(outcome)).await;
    }

    /// Returns once the response has taken the message, so that the query's place covers it.
    async fn send(&mut self, outcome: Option<S3Result<()>>) {
        if self.is_abandoned {
            return;
        }
        let records = std::mem::take(&mut self.pending).into();
        let delivery = async {
            self.sender.send(Message { records, outcome }).await.is_ok()
                && self.sender.reserve().await.is_ok()
        };
        self.pass.set_busy(false);
        self.is_abandoned = tokio::select! {
            biased;
            is_taken = delivery => !is_taken,
            () = self.clock.sleep(self.untaken) => true,
        };
        self.pass.set_busy(true);
        self.sent_at = self.clock.now();
    }
}

//! Bounds the memory of buffered responses, such as listings (PROTOCOLS 16).
//!
//! A request leases an [`estimate`] before it builds its response, and waits only then. The lease
//! shrinks to the finished response, and ends with the last byte. The connection gets small copies,
//! so that none of its buffers keeps the whole response alive. A request that lacks memory can
//! therefore abort the responses of slow clients, and have their memory at once.

pub(crate) mod estimate;
#[cfg(test)]
mod tests;

use std::io;
use std::pin::{Pin, pin};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use enfilade_iam::Caller;
use enfilade_meta::env::Clock;
use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use s3s::{S3Error, S3Result};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::front::s3::errors;
use crate::front::shares::{self, Shares};
use crate::path::settings::PathSettings;

/// The size of a copy. A response of up to this size needs no lease: it fits into the buffers that
/// every connection is allowed.
const CHUNK_BYTES: usize = 64 << 10;

/// How long a response is safe from a request that needs its memory. Half of the default wait.
const PATIENCE: Duration = Duration::from_secs(5);

/// How often a waiting request looks for responses to abort.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The memory for the buffered responses of a gateway.
pub(crate) struct ResponseMemory {
    shares: Shares,
    clock: Arc<dyn Clock>,
    wait: Duration,
    /// The responses that are being sent, oldest first. Each holds more than a chunk of the memory.
    sending: Mutex<Vec<Weak<Transfer>>>,
}

/// The memory of one response; released when dropped.
#[derive(Debug)]
pub(crate) struct Lease {
    of_caller: OwnedSemaphorePermit,
    of_all: OwnedSemaphorePermit,
}

/// A response that is being sent; `None` once it is complete or aborted.
type Transfer = Mutex<Option<Unsent>>;

struct Unsent {
    bytes: Bytes,
    lease: Lease,
    began: Duration,
    /// When the connection last took a chunk.
    advanced: Duration,
}

impl ResponseMemory {
    pub(crate) fn new(settings: &PathSettings, clock: Arc<dyn Clock>) -> Self {
        let bytes = usize::try_from(settings.response_memory()).unwrap_or(usize::MAX);
        Self {
            shares: Shares::new(bytes.min(Semaphore::MAX_PERMITS)),
            clock,
            wait: settings.budget_wait,
            sending: Mutex::default(),
        }
    }

    /// Leases `bytes` for a response that is yet to be built; `None` if it is too small to need a
    /// lease. The request must hold no other.
    ///
    /// # Errors
    /// `SlowDown` when the memory does not become free in time.
    pub(crate) async fn lease(
        &self,
        caller: Option<&Caller>,
        bytes: usize,
    ) -> S3Result<Option<Lease>> {
        if bytes <= CHUNK_BYTES {
            return Ok(None);
        }
        let share = self.shares.of(&shares::holder(caller));
        let bytes = bytes.min(self.shares.caller_max());
        // Boxed, so that it does not enlarge the future of every request.
        Box::pin(self.wait_for(&share, bytes)).await.map(Some)
    }

    async fn wait_for(&self, share: &Arc<Semaphore>, bytes: usize) -> S3Result<Lease> {
        let deadline = self.clock.now() + self.wait;
        Ok(Lease {
            of_caller: self.acquire(share, bytes, deadline).await?,
            of_all: self.acquire(self.shares.all(), bytes, deadline).await?,
        })
    }

    async fn acquire(
        &self,
        pool: &Arc<Semaphore>,
        bytes: usize,
        deadline: Duration,
    ) -> S3Result<OwnedSemaphorePermit> {
        let permits = u32::try_from(bytes).unwrap_or(u32::MAX);
        let mut permit = pin!(Arc::clone(pool).acquire_many_owned(permits));
        loop {
            tokio::select! {
                biased;
                permit = &mut permit => return permit.map_err(|_| exhausted()),
                () = self.clock.sleep(CHECK_INTERVAL) => {}
            }
            if self.clock.now() >= deadline {
                return Err(exhausted());
            }
            self.reclaim(pool, bytes);
        }
    }

    /// Aborts responses, oldest first, until `bytes` have returned to `pool`.
    ///
    /// For a caller's own share, only those whose client has paused are aborted: a caller on a slow
    /// link would otherwise abort its responses in turn, and finish none. When all memory is in
    /// use, a client that trickles is not spared either.
    fn reclaim(&self, pool: &Arc<Semaphore>, bytes: usize) {
        let now = self.clock.now();
        let is_overdue = |unsent: &mut Unsent| {
            if Arc::ptr_eq(pool, self.shares.all()) {
                return now >= unsent.began + PATIENCE;
            }
            let is_own = Arc::ptr_eq(pool, unsent.lease.of_caller.semaphore());
            is_own && now >= unsent.advanced + PATIENCE
        };
        let mut freed = 0;
        for transfer in self.sending.lock().iter().filter_map(Weak::upgrade) {
            if let Some(aborted) = transfer.lock().take_if(is_overdue) {
                let unsent = aborted.bytes.len();
                tracing::info!(unsent, "aborting a response: its client is slow");
                freed += aborted.lease.of_all.num_permits();
            }
            if freed >= bytes {
                return;
            }
        }
    }

    /// Turns a finished response into a body that holds its memory. It never waits, because the
    /// response is in memory already. Without a lease, a large one counts as anonymous.
    ///
    /// # Errors
    /// `SlowDown` when the response exceeds its lease, and the difference is not free.
    pub(crate) fn send(&self, bytes: Bytes, lease: Option<Lease>) -> S3Result<s3s::Body> {
        let len = bytes.len();
        if len <= CHUNK_BYTES {
            return Ok(bytes.into());
        }
        let mut lease = match lease {
            Some(lease) => lease,
            None => Lease {
                of_caller: self.acquire_now(&self.shares.of(&shares::holder(None)), len)?,
                of_all: self.acquire_now(self.shares.all(), len)?,
            },
        };
        self.resize(&mut lease.of_caller, len)?;
        self.resize(&mut lease.of_all, len)?;
        let now = self.clock.now();
        let transfer = Arc::new(Mutex::new(Some(Unsent {
            bytes,
            lease,
            began: now,
            advanced: now,
        })));
        let mut sending = self.sending.lock();
        sending.retain(|other| other.upgrade().is_some_and(|other| other.lock().is_some()));
        sending.push(Arc::downgrade(&transfer));
        Ok(s3s::Body::http_body(LeasedBody {
            transfer,
            left: len,
            clock: Arc::clone(&self.clock),
        }))
    }

    fn resize(&self, permit: &mut OwnedSemaphorePermit, bytes: usize) -> S3Result<()> {
        let held = permit.num_permits();
        if bytes <= held {
            drop(permit.split(held - bytes));
        } else {
            let more = self.acquire_now(permit.semaphore(), bytes - held)?;
            permit.merge(more);
        }
        Ok(())
    }

    fn acquire_now(&self, pool: &Arc<Semaphore>, bytes: usize) -> S3Result<OwnedSemaphorePermit> {
        let permits = u32::try_from(bytes).map_err(|_| exhausted())?;
        let attempt = || Arc::clone(pool).try_acquire_many_owned(permits);
        attempt().or_else(|_| {
            self.reclaim(pool, bytes);
            attempt().map_err(|_| exhausted())
        })
    }
}

fn exhausted() -> S3Error {
    errors::slow_down("The gateway has no memory left for large responses. Retry the request")
}

struct LeasedBody {
    transfer: Arc<Transfer>,
    left: usize,
    clock: Arc<dyn Clock>,
}

impl Body for LeasedBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let this = self.get_mut();
        if this.left == 0 {
            return Poll::Ready(None);
        }
        let mut transfer = this.transfer.lock();
        let Some(unsent) = transfer.as_mut() else {
            let text = "the client read the response too slowly";
            return Poll::Ready(Some(Err(io::Error::new(io::ErrorKind::TimedOut, text))));
        };
        let chunk = unsent.bytes.split_to(this.left.min(CHUNK_BYTES));
        let copy = Bytes::copy_from_slice(&chunk);
        unsent.advanced = this.clock.now();
        this.left -= copy.len();
        if this.left == 0 {
            *transfer = None;
        }
        Poll::Ready(Some(Ok(Frame::data(copy))))
    }

    fn is_end_stream(&self) -> bool {
        self.left == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left as u64)
    }
}

//! Encrypts a body on its way into a blob, and digests the plaintext.
//!
//! The body is read in batches of a few frames, each under a lease of the sealing budget. A stalled
//! client holds only what it has sent, rounded up to a frame. The sealing stage runs beside the
//! write instead of inside its body stream, so it never keeps a compute slot while the write waits.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use enfilade_crypto::frame::{PLAIN_LEN, Sealer, stored_len};
use futures::{StreamExt, stream};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;

use super::digests::{DigestChain, DigestSelection};
use super::put::{self, took_too_long};
use super::source::{FillOutcome, Source};
use super::window::ended_early;
use crate::digest::Digests;
use crate::path::budget::{CONTENDED_PATIENCE, Lease, guarded};
use crate::path::types::{WriteBody, WriteError, Written};
use crate::path::{BATCH_FRAMES, Inner};

const FRAME: usize = PLAIN_LEN as usize;

/// Writes a body; see [`crate::path::DataPath::write_sealed`].
pub(crate) async fn write(
    inner: Arc<Inner>,
    body: WriteBody,
    sealer: Sealer,
) -> Result<(Written, Digests), WriteError> {
    let wanted = DigestSelection {
        asked: body.digest,
        md5: body.md5,
    };
    let stage = SealingStage {
        source: Source::new(body.body, body.len, body.len_max)?,
        wanted,
        digests: DigestChain::new(wanted, inner.digesting.clone()),
        until: inner.env.clock.now() + inner.settings.body_time_max,
        inner: Arc::clone(&inner),
    };
    let (sender, receiver) = mpsc::channel(1);
    // A write that is refused at once must not have asked the client for its body.
    let (start, started) = oneshot::channel::<()>();
    let frames = stream::once(async move {
        drop(start);
        ReceiverStream::new(receiver).map(Ok)
    });
    let stored = WriteBody {
        owner: body.owner,
        body: frames.flatten().boxed(),
        len: body.len.map(stored_len),
        len_max: stored_len(body.len_max),
        digest: None,
        md5: false,
    };
    let sealing = async move {
        let _ = started.await;
        stage.run(sealer, sender).await
    };
    futures::future::try_join(put::write(inner, stored), sealing).await
}

struct SealingStage {
    inner: Arc<Inner>,
    /// The plaintext.
    source: Source,
    wanted: DigestSelection,
    digests: DigestChain,
    /// The deadline for the whole body.
    until: Duration,
}

impl SealingStage {
    /// Sends all frames and returns the digests of the plaintext.
    async fn run(
        mut self,
        mut sealer: Sealer,
        frames: mpsc::Sender<Bytes>,
    ) -> Result<Digests, WriteError> {
        let mut last = self.source.is_exhausted().await?;
        while !last {
            let slot = frames.reserve().await.map_err(|_| ended_early())?;
            let (plain, lease) = self.next_batch().await?;
            last = self.source.is_exhausted().await?;
            self.digests
                .push(plain.clone(), Some(Arc::clone(&lease)))
                .await?;
            let (mut crcs, small) = (self.wanted.crcs(), plain.len() <= FRAME);
            let job = move || {
                crcs.update(&plain);
                (sealer.seal(&plain, last), crcs.finish(), sealer)
            };
            let done = self.inner.ciphering.finish(small, job).await;
            let (sealed, crcs, returned) = done.ok_or_else(ended_early)?;
            sealer = returned;
            self.digests.add_crcs(&crcs);
            let sealed = sealed.map_err(|error| {
                tracing::error!(%error, "failed to encrypt a body");
                WriteError::NoVolume(format!("failed to encrypt the body: {error}"))
            })?;
            slot.send(guarded(sealed.into(), lease));
        }
        drop(frames);
        self.digests.finish().await
    }

    /// The plaintext of the next frames, and a lease for it and its ciphertext.
    async fn next_batch(&mut self) -> Result<(Bytes, Arc<Lease>), WriteError> {
        let batch = (BATCH_FRAMES * FRAME) as u64;
        let want = self.source.left().map_or(batch, |left| left.min(batch)) as usize;
        let lease = self.lease(cost(want)).await?;
        let clock = &*self.inner.env.clock;
        let mut plain = BytesMut::with_capacity(want);
        let slow_at = clock.now() + CONTENDED_PATIENCE;
        if self.source.fill(&mut plain, want, clock, slow_at).await? == FillOutcome::Slow {
            let want = plain.len().max(1).next_multiple_of(FRAME).min(want);
            let received = std::mem::replace(&mut plain, BytesMut::with_capacity(want));
            plain.extend_from_slice(&received);
            drop(received);
            lease.shrink_to(cost(want));
            self.digests.settle().await?;
            if self
                .source
                .fill(&mut plain, want, clock, self.until)
                .await?
                == FillOutcome::Slow
            {
                return Err(took_too_long());
            }
        }
        Ok((plain.freeze(), Arc::new(lease)))
    }

    /// Waits for budget only after the digests have released this body's earlier batches.
    async fn lease(&mut self, bytes: u64) -> Result<Lease, WriteError> {
        let budget = &self.inner.sealing_budget;
        if let Some(lease) = budget.lease_now(bytes) {
            return Ok(lease);
        }
        self.digests.settle().await?;
        let (clock, wait) = (&*self.inner.env.clock, self.inner.settings.budget_wait);
        let lease = budget.lease(clock, bytes, wait).await;
        lease.ok_or(WriteError::Busy)
    }
}

/// The memory for `plain` bytes and their frames.
fn cost(plain: usize) -> u64 {
    plain as u64 + stored_len(plain as u64)
}

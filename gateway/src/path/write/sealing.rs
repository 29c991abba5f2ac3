//! Encrypts a body on its way into a blob, and digests the plaintext.
//!
//! The body is read in batches of a few frames, each under a lease of the sealing budget. A stalled
//! client holds only what it has sent, rounded up to a frame. The sealing stage runs beside the
//! write instead of inside its body stream, so it never keeps a compute slot while the write waits.
//!
//! MD5 and SHA run on other threads. Encryption and CRCs run here, while the batch is in this
//! core's cache: they take about 100 us, and handing the batch to another thread and back costs
//! about as much again.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use crc_fast::Digest;
use enfilade_cluster::api::record::ChecksumAlgorithm;
use enfilade_crypto::frame::{PLAIN_LEN, Sealer, stored_len};
use enfilade_storage_node::pool::Buffer;
use futures::{StreamExt, stream};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;

use super::digests::{DigestChain, DigestSelection};
use super::pace::BACKLOG_MAX;
use super::put::{self, took_too_long};
use super::source::{FillOutcome, Source};
use super::window::ended_early;
use crate::digest::Digests;
use crate::digest::crc::Crc;
use crate::digest::crc64::Crc64;
use crate::path::Inner;
use crate::path::budget::{CONTENDED_PATIENCE, Lease, Share, guarded};
use crate::path::types::{BodyDigests, WriteBody, WriteError, Written};

const FRAME: usize = PLAIN_LEN as usize;

/// The frames of a batch: enough to pay for the handoff to the digest threads.
const BATCH_FRAMES: usize = 4;

/// Writes a body; see [`crate::path::DataPath::write_sealed`].
pub(crate) async fn write(
    inner: Arc<Inner>,
    body: WriteBody,
    sealer: Sealer,
    crc64: bool,
) -> Result<(Written, BodyDigests), WriteError> {
    let crc = body.digest.and_then(Crc::of);
    let wanted = DigestSelection {
        asked: body.digest.filter(|_| crc.is_none()),
        md5: body.md5,
    };
    let stage = SealingStage {
        source: Source::new(body.body, body.len, body.len_max)?,
        asked: body.digest,
        crc: crc.map(|crc| (crc, crc.begin())),
        crc64: crc64.then(Crc64::default),
        digests: DigestChain::new(wanted, inner.digesting.clone()),
        share: None,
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
    asked: Option<ChecksumAlgorithm>,
    /// Set if `asked` is a CRC.
    crc: Option<(Crc, Digest)>,
    crc64: Option<Crc64>,
    /// For MD5 and SHA.
    digests: DigestChain,
    /// Absent while the body is slow.
    share: Option<Share>,
    /// The deadline for the whole body.
    until: Duration,
}

impl SealingStage {
    /// Sends all frames and returns the digests of the plaintext.
    async fn run(
        mut self,
        mut sealer: Sealer,
        frames: mpsc::Sender<Bytes>,
    ) -> Result<BodyDigests, WriteError> {
        let mut last = self.source.is_exhausted().await?;
        while !last {
            let slot = frames.reserve().await.map_err(|_| ended_early())?;
            let (plain, lease) = self.next_batch().await?;
            last = self.source.is_exhausted().await?;
            self.digests
                .push(plain.clone(), Some(Arc::clone(&lease)))
                .await?;
            self.crc64.iter_mut().for_each(|crc| crc.update(&plain));
            self.crc.iter_mut().for_each(|(_, crc)| crc.update(&plain));
            let sealed = sealer.seal(&plain, last).map_err(|error| {
                tracing::error!(%error, "failed to encrypt a body");
                WriteError::NoVolume(format!("failed to encrypt the body: {error}"))
            })?;
            slot.send(guarded(sealed.into(), lease));
        }
        drop(frames);
        let Digests { md5, asked, .. } = self.digests.finish().await?;
        let crc = self.crc.map(|(kind, crc)| kind.to_bytes(crc.finalize()));
        Ok(BodyDigests {
            md5,
            crc64: self.crc64.map(Crc64::value),
            asked: asked.or(self.asked.zip(crc)),
        })
    }

    /// The plaintext of the next frames, and a lease for it and its ciphertext.
    async fn next_batch(&mut self) -> Result<(Bytes, Arc<Lease>), WriteError> {
        let batch = (BATCH_FRAMES * FRAME) as u64;
        let want = self.source.left().map_or(batch, |left| left.min(batch)) as usize;
        let lease = self.lease(cost(want)).await?;
        let clock = &*self.inner.env.clock;
        let mut plain = Buffer::with_capacity(want);
        let slow_at = clock.now() + CONTENDED_PATIENCE;
        if self.source.fill(&mut plain, want, clock, slow_at).await? != FillOutcome::Slow {
            let budget = &self.inner.sealing_budget;
            let share = self.share.get_or_insert_with(|| budget.share());
            // The lease of a batch is twice its length.
            let backlog = (share.bytes() / 2).min(BACKLOG_MAX);
            self.digests.limit_backlog(backlog);
            return Ok((plain.freeze(), Arc::new(lease)));
        }
        self.share = None;
        let want = plain.len().max(1).next_multiple_of(FRAME).min(want);
        let mut frames = BytesMut::with_capacity(want);
        frames.extend_from_slice(&plain);
        drop(plain);
        lease.shrink_to(cost(want));
        self.digests.settle().await?;
        let filled = self.source.fill(&mut frames, want, clock, self.until);
        if filled.await? == FillOutcome::Slow {
            return Err(took_too_long());
        }
        Ok((frames.freeze(), Arc::new(lease)))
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

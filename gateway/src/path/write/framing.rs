//! Compresses and encrypts a body on its way into a blob, and digests the client's bytes.
//!
//! A body first reserves the memory for one frame in the framing budget, and keeps it to its end.
//! It leases batches of several frames only while there is ample room, so it never waits for other
//! bodies once it has begun. A single frame is transformed without yielding, so its stored form
//! takes its place in the reservation, and its working memory exists only once per thread. The
//! framing stage runs beside the write instead of inside its body stream, so it never keeps a
//! compute slot while the write waits.
//!
//! MD5, SHA and compression run on other threads. Encryption alone and CRCs run here, while the
//! batch is in this core's cache: they take about 100 us, and handing the batch to another thread
//! and back costs about as much again.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use crc_fast::Digest;
use enfilade_crypto::frame::{FrameError, PLAIN_LEN, Sealer, plain_len, stored_len};
use enfilade_meta::api::record::ChecksumAlgorithm;
use enfilade_placement::VolumeKind;
use enfilade_storage_node::pool::Buffer;
use futures::{StreamExt, stream};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;

use super::digests::{DigestChain, DigestSelection};
use super::pace::BACKLOG_MAX;
use super::put::{self, took_too_long};
use super::source::{FillOutcome, Source};
use super::space;
use super::window::ended_early;
use crate::path::Inner;
use crate::path::budget::{Budget, CONTENDED_PATIENCE, Lease, Share, guarded};
use crate::path::compression::{self, Encoder, probe};
use crate::path::digest::Digests;
use crate::path::digest::crc::Crc;
use crate::path::digest::crc64::Crc64;
use crate::path::types::{BodyDigests, Framing, StoredBlob, WriteBody, WriteError};

const FRAME: usize = PLAIN_LEN as usize;
const _: () = assert!(
    PLAIN_LEN == compression::FRAME_LEN,
    "batches hold whole frames of both kinds"
);

/// The client bytes of a batch: enough to pay for the handoff to the digest threads.
const BATCH_LEN: u64 = 4 * PLAIN_LEN;

/// Client bytes, and a lease for them and their stored form.
type Batch = (Bytes, Arc<Lease>);

/// Writes a body; see [`crate::path::DataPath::write_framed`].
pub(crate) async fn write(
    inner: Arc<Inner>,
    kind: Option<VolumeKind>,
    body: WriteBody,
    framing: Framing,
) -> Result<StoredBlob, WriteError> {
    if framing.compress {
        space::check_space(&inner, kind, body.len, body.len_max).await?;
    }
    let source = Source::new(body.body, body.len, body.len_max)?;
    let mut stage = FramingStage::new(&inner, source, (body.digest, body.md5), &framing);
    let len_max = body.len.unwrap_or(body.len_max);
    let reserved = stage.reserve(len_max).await?;
    let first = match (stage.probe().await?, stage.compresses || stage.encrypts) {
        (Some((start, lease)), false) => {
            lease.shrink_to(start.len() as u64);
            let start = guarded(start, (lease, reserved));
            let plain = WriteBody {
                body: stage.into_source().into_body(start),
                ..body
            };
            return Ok(put::write(inner, kind, plain, true).await?.into());
        }
        (first, _) => first,
    };
    if !stage.compresses {
        reserved.shrink_to(stored_len(PLAIN_LEN));
    }
    let transform = Transform {
        encoder: stage.compresses.then(|| Encoder::new(len_max)),
        sealer: framing.sealer,
        pending: Vec::new(),
        compressed_len: 0,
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
        len: body.len.filter(|_| !stage.compresses).map(stored_len),
        len_max: stored_len(compressed_len_max(body.len_max, body.len_max)),
        digest: None,
        md5: false,
    };
    let (compresses, encrypts) = (stage.compresses, stage.encrypts);
    let frame = async move {
        let _ = started.await;
        stage.run(first, transform, sender).await
    };
    // Only the last part of an object may be inline, and a compressed part can be any part.
    let may_inline = !compresses || stored.owner.upload.is_none();
    let write = put::write(inner, kind, stored, may_inline);
    let (written, (len, digests)) = futures::future::try_join(write, frame).await?;
    let compressed_len = compresses.then(|| match encrypts {
        true => plain_len(written.blob.len),
        false => written.blob.len,
    });
    Ok(StoredBlob {
        blob: written.blob,
        inline: written.inline,
        len,
        digests,
        compressed_len,
    })
}

/// The most bytes that `batch` client bytes become, if they end a blob of `total` client bytes.
const fn compressed_len_max(batch: u64, total: u64) -> u64 {
    compression::frames_len_max(batch).saturating_add(compression::table_len(total))
}

/// Turns batches of client bytes into stored bytes.
struct Transform {
    encoder: Option<Encoder>,
    sealer: Option<Sealer>,
    /// Compressed bytes that do not fill an encrypted frame yet.
    pending: Vec<u8>,
    compressed_len: u64,
}

impl Transform {
    fn apply(&mut self, plain: &[u8], last: bool) -> Result<Vec<u8>, FrameError> {
        let Some(encoder) = &mut self.encoder else {
            return match &mut self.sealer {
                Some(sealer) => sealer.seal(plain, last),
                None => Ok(plain.to_vec()),
            };
        };
        let mut bytes = std::mem::take(&mut self.pending);
        let before = bytes.len();
        encoder.encode(plain, last, &mut bytes);
        self.compressed_len += (bytes.len() - before) as u64;
        let Some(sealer) = &mut self.sealer else {
            return Ok(bytes);
        };
        if !last {
            let whole = bytes.len() / FRAME * FRAME;
            self.pending = bytes[whole..].to_vec();
            bytes.truncate(whole);
        }
        sealer.seal(&bytes, last)
    }
}

struct FramingStage {
    inner: Arc<Inner>,
    /// The client's bytes.
    source: Source,
    /// Cleared if the body fails the probe.
    compresses: bool,
    encrypts: bool,
    asked: Option<ChecksumAlgorithm>,
    /// Set if `asked` is a CRC.
    crc: Option<(Crc, Digest)>,
    crc64: Option<Crc64>,
    /// For MD5 and SHA.
    digests: DigestChain,
    /// The body's reservation for one frame.
    own: Budget,
    /// Absent while the body is slow.
    share: Option<Share>,
    /// The deadline for the whole body.
    until: Duration,
}

impl FramingStage {
    fn new(
        inner: &Arc<Inner>,
        source: Source,
        (asked, md5): (Option<ChecksumAlgorithm>, bool),
        framing: &Framing,
    ) -> Self {
        let crc = asked.and_then(Crc::of);
        let wanted = DigestSelection {
            asked: asked.filter(|_| crc.is_none()),
            md5,
        };
        Self {
            inner: Arc::clone(inner),
            source,
            compresses: framing.compress,
            encrypts: framing.sealer.is_some(),
            asked,
            crc: crc.map(|crc| (crc, crc.begin())),
            crc64: framing.crc64.then(Crc64::default),
            digests: DigestChain::new(wanted, inner.digesting.clone()),
            own: Budget::private(0),
            share: None,
            until: inner.env.clock.now() + inner.settings.body_time_max,
        }
    }

    /// Leases all that a body of up to `len_max` bytes needs to proceed a frame at a time. This is
    /// its only wait for the framing budget.
    async fn reserve(&mut self, len_max: u64) -> Result<Lease, WriteError> {
        let mut frame = len_max.min(PLAIN_LEN);
        if self.compresses {
            // This includes the table, which is built in less memory than it is stored in.
            frame = compressed_len_max(frame, len_max);
            if self.encrypts && len_max > PLAIN_LEN {
                // For `Transform::pending`.
                frame += PLAIN_LEN;
            }
        }
        let bytes = stored_len(frame);
        self.own = Budget::private(bytes);
        let (inner, wait) = (&self.inner, self.inner.settings.slow_wait());
        let lease = (inner.framing_budget).lease_in_turn(&*inner.env.clock, bytes, wait);
        lease.await.ok_or(WriteError::Busy)
    }

    /// If the body may be compressed, reads its first batch and decides from that.
    async fn probe(&mut self) -> Result<Option<Batch>, WriteError> {
        if !self.compresses {
            return Ok(None);
        }
        let len = self.source.left();
        let (start, lease) = self.next_batch(probe::window(len)).await?;
        self.compresses = probe::is_compressible(&start, len);
        if !self.compresses {
            self.inner.metrics.compression.skips.inc();
        }
        Ok(Some((start, lease)))
    }

    /// Releases everything but the unread part of the body.
    fn into_source(self) -> Source {
        self.source
    }

    /// Sends all stored bytes, and returns the length and the digests of the client's bytes.
    async fn run(
        mut self,
        mut first: Option<Batch>,
        mut transform: Transform,
        frames: mpsc::Sender<Bytes>,
    ) -> Result<(u64, BodyDigests), WriteError> {
        let mut last = first.is_none() && self.source.is_exhausted().await?;
        while !last {
            let slot = frames.reserve().await.map_err(|_| ended_early())?;
            let (plain, lease) = match first.take() {
                Some(batch) => batch,
                None => self.next_batch(BATCH_LEN).await?,
            };
            last = self.source.is_exhausted().await?;
            self.digest(&plain, &lease).await?;
            self.crc64.iter_mut().for_each(|crc| crc.update(&plain));
            self.crc.iter_mut().for_each(|(_, crc)| crc.update(&plain));
            let (len, held) = (plain.len(), Arc::clone(&lease));
            let apply = move || (transform.apply(&plain, last), transform, held);
            let stored;
            (stored, transform, _) = match self.compresses && len > FRAME {
                true => {
                    let job = self.inner.digesting.run(apply).await;
                    job.await.map_err(|_| ended_early())?
                }
                false => apply(),
            };
            let stored = stored.map_err(|error| {
                tracing::error!(%error, "failed to encrypt a body");
                WriteError::NoVolume(format!("failed to encrypt the body: {error}"))
            })?;
            lease.shrink_to((len + stored.capacity()) as u64);
            // A compressed batch may fill no encrypted frame, and an empty piece announces a pause.
            if !stored.is_empty() {
                slot.send(guarded(stored.into(), lease));
            }
        }
        drop(frames);
        let len = self.source.received();
        if self.compresses {
            let metrics = &self.inner.metrics.compression;
            metrics.input_bytes.inc_by(len);
            metrics.output_bytes.inc_by(transform.compressed_len);
        }
        let Digests { md5, asked, .. } = self.digests.finish().await?;
        let crc = self.crc.map(|(kind, crc)| kind.to_bytes(crc.finalize()));
        let digests = BodyDigests {
            md5,
            crc64: self.crc64.map(Crc64::value),
            asked: asked.or(self.asked.zip(crc)),
        };
        Ok((len, digests))
    }

    /// Queues a batch for MD5 and SHA. The `lease` of one frame may not cover both its forms,
    /// so the digests get a lease of their own, or else finish before the frame is transformed.
    async fn digest(&mut self, plain: &Bytes, lease: &Arc<Lease>) -> Result<(), WriteError> {
        let budget = &self.inner.framing_budget;
        let held = match plain.len() > FRAME {
            true => Some(Arc::clone(lease)),
            false => budget.lease_ample(plain.len() as u64).map(Arc::new),
        };
        if held.is_some() {
            return self.digests.push(plain.clone(), held).await;
        }
        self.digests.push(plain.clone(), None).await?;
        self.digests.settle().await
    }

    /// Reads up to `batch` bytes: whole frames, unless the body ends.
    async fn next_batch(&mut self, batch: u64) -> Result<Batch, WriteError> {
        let want = self.source.left().map_or(batch, |left| left.min(batch)) as usize;
        let (mut lease, want) = self.lease(want).await?;
        let clock = &*self.inner.env.clock;
        let mut plain = Buffer::with_capacity(want);
        let slow_at = clock.now() + CONTENDED_PATIENCE;
        if self.source.fill(&mut plain, want, clock, slow_at).await? != FillOutcome::Slow {
            let budget = &self.inner.framing_budget;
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
        lease.shrink_to(self.cost(want));
        self.digests.settle().await?;
        if want <= FRAME
            && let Some(own) = self.own.lease_now(self.own.total())
        {
            lease = own;
        }
        let filled = self.source.fill(&mut frames, want, clock, self.until);
        if filled.await? == FillOutcome::Slow {
            return Err(took_too_long());
        }
        // A body that compresses well takes minutes to fill the stripe that others queue for.
        self.inner.slow_budget.note_progress();
        Ok((frames.freeze(), Arc::new(lease)))
    }

    /// Leases memory for `want` client bytes, or else for one frame, and returns which.
    async fn lease(&mut self, want: usize) -> Result<(Lease, usize), WriteError> {
        let bytes = self.own.total();
        let own = (want <= FRAME).then(|| self.own.lease_now(bytes)).flatten();
        let shared = || self.inner.framing_budget.lease_ample(self.cost(want));
        if let Some(lease) = own.or_else(shared) {
            return Ok((lease, want));
        }
        self.digests.settle().await?;
        // Only the write of this body can hold its reservation.
        let clock = &*self.inner.env.clock;
        let left = self.until.saturating_sub(clock.now());
        let lease = self.own.lease(clock, bytes, left).await;
        Ok((lease.ok_or_else(took_too_long)?, want.min(FRAME)))
    }

    /// The memory for `plain` client bytes and everything that is made from them.
    fn cost(&self, plain: usize) -> u64 {
        let plain = plain as u64;
        let compressed = compressed_len_max(plain, self.source.received() + plain);
        match (self.compresses, self.encrypts) {
            (false, _) => plain + stored_len(plain),
            (true, false) => plain + compressed,
            (true, true) => plain + 2 * stored_len(compressed + PLAIN_LEN),
        }
    }
}

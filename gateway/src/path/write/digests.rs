//! Computes a body's digests on other threads, in order and with a bounded backlog.

use std::sync::Arc;

use bytes::Bytes;
use enfilade_meta::api::record::ChecksumAlgorithm;
use enfilade_meta::env;
use tokio::task::JoinHandle;

use super::window::ended_early;
use crate::path::budget::Lease;
use crate::path::compute::Compute;
use crate::path::digest::crc::{Crc, CrcDigester, Crcs};
use crate::path::digest::lanes::{Lanes, Md5Stream};
use crate::path::digest::md5::Md5;
use crate::path::digest::{Digests, Sha};
use crate::path::types::WriteError;

/// The most stripes queued for SHA before the body is paused.
const WAITING_MAX: usize = 4;

/// Up to this many bytes (about 30 us of MD5), hashing in place is cheaper than a thread handoff.
const HERE_MAX: usize = 16 << 10;

/// Bytes to digest, and the lease that covers them meanwhile.
type Piece = (Bytes, Option<Arc<Lease>>);

/// The digests to compute in addition to CRC-64/NVME.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DigestSelection {
    /// The algorithm that the client requested.
    pub(crate) asked: Option<ChecksumAlgorithm>,
    /// Whether to compute MD5.
    pub(crate) md5: bool,
}

/// The digests of a body so far.
pub(crate) struct DigestChain {
    asked: Option<ChecksumAlgorithm>,
    crcs: Crcs,
    md5: Option<Md5Chain>,
    /// The limit for the MD5 backlog, until it is passed on with the next piece.
    backlog: Option<usize>,
    sha: Option<ShaChain>,
}

/// MD5 state: on the current thread at first, and in the shared lanes after the first large piece.
enum Md5Chain {
    Here(Box<Md5>),
    Lanes(Md5Stream),
}

impl DigestSelection {
    /// Starts the CRCs of one piece of the body, which any thread may compute; see
    /// [`DigestChain::add_crcs`].
    pub(super) fn crcs(self) -> CrcDigester {
        CrcDigester::new(self.asked.and_then(Crc::of))
    }
}

impl DigestChain {
    pub(crate) fn new(wanted: DigestSelection, compute: Compute) -> Self {
        let sha = wanted.asked.and_then(Sha::of);
        Self {
            asked: wanted.asked,
            crcs: wanted.crcs().finish(),
            md5: wanted.md5.then(|| Md5Chain::Here(Box::default())),
            backlog: None,
            sha: sha.map(|sha| ShaChain::new(sha, compute)),
        }
    }

    /// Sets the bytes that may wait for MD5.
    pub(super) fn limit_backlog(&mut self, bytes: u64) {
        self.backlog = usize::try_from(bytes).ok();
    }

    /// Queues the next bytes for every digest except the CRCs. Waits only when the backlog is full.
    ///
    /// # Errors
    /// When the process is shutting down.
    pub(crate) async fn push(
        &mut self,
        bytes: Bytes,
        lease: Option<Arc<Lease>>,
    ) -> Result<(), WriteError> {
        // MD5 is the slowest digest, so it gets the bytes first.
        match &mut self.md5 {
            None => {}
            Some(Md5Chain::Here(md5)) if bytes.len() <= HERE_MAX => md5.update(&bytes),
            Some(chain) => {
                let piece = (bytes.clone(), lease.clone());
                chain.post(piece, self.backlog.take()).await?;
            }
        }
        match &mut self.sha {
            Some(sha) => sha.push((bytes, lease)).await,
            None => Ok(()),
        }
    }

    /// Appends the CRCs of the next piece.
    pub(super) fn add_crcs(&mut self, next: &Crcs) {
        self.crcs = self.crcs.then(next);
    }

    /// Waits until all queued bytes are hashed and released.
    ///
    /// # Errors
    /// When the process is shutting down.
    pub(super) async fn settle(&mut self) -> Result<(), WriteError> {
        if let Some(Md5Chain::Lanes(stream)) = &mut self.md5 {
            stream.settle().await.map_err(|_| ended_early())?;
        }
        match &mut self.sha {
            Some(sha) => sha.settle().await,
            None => Ok(()),
        }
    }

    /// The digests of all bytes.
    ///
    /// # Errors
    /// When the process is shutting down.
    pub(crate) async fn finish(self) -> Result<Digests, WriteError> {
        let md5 = match self.md5 {
            None => None,
            Some(Md5Chain::Here(md5)) => Some(md5.finish()),
            Some(Md5Chain::Lanes(stream)) => {
                Some(stream.finish().await.map_err(|_| ended_early())?)
            }
        };
        let crc64 = self.crcs.crc64;
        let value = match (self.sha, self.crcs.asked) {
            (Some(sha), _) => sha.finish().await?,
            (None, Some((crc, value))) => crc.to_bytes(value),
            (None, None) => Crc::Crc64Nvme.to_bytes(crc64),
        };
        Ok(Digests {
            md5,
            crc64,
            asked: self.asked.map(|asked| (asked, value)),
        })
    }
}

impl Md5Chain {
    /// Posts bytes to the lanes.
    async fn post(
        &mut self,
        (bytes, lease): Piece,
        backlog: Option<usize>,
    ) -> Result<(), WriteError> {
        // The lanes are threads, which a simulation cannot schedule.
        if let Self::Here(md5) = self
            && !env::is_simulated()
        {
            *self = Self::Lanes(Lanes::shared().open(std::mem::take(md5)));
        }
        match self {
            Self::Here(md5) => md5.update(&bytes),
            Self::Lanes(stream) => {
                if let Some(backlog) = backlog {
                    stream.limit_backlog(backlog);
                }
                let held = lease.map(|lease| lease as Arc<dyn Send + Sync>);
                let posted = stream.push(bytes, held).await;
                posted.map_err(|_| ended_early())?;
            }
        }
        Ok(())
    }
}

/// Computes a SHA digest stripe by stripe on the digest threads.
struct ShaChain {
    compute: Compute,
    state: State,
    waiting: Vec<Piece>,
}

enum State {
    Idle(Sha),
    Running(JoinHandle<Sha>),
    /// A placeholder during a transition; observed only after a task was cancelled.
    Lost,
}

impl ShaChain {
    fn new(sha: Sha, compute: Compute) -> Self {
        Self {
            compute,
            state: State::Idle(sha),
            waiting: Vec::new(),
        }
    }

    async fn push(&mut self, piece: Piece) -> Result<(), WriteError> {
        self.waiting.push(piece);
        let done = match &self.state {
            State::Running(task) => task.is_finished(),
            State::Idle(_) | State::Lost => true,
        };
        if done || self.waiting.len() >= WAITING_MAX {
            let sha = self.idle().await?;
            self.start(sha).await;
        }
        Ok(())
    }

    async fn settle(&mut self) -> Result<(), WriteError> {
        while !self.waiting.is_empty() {
            let sha = self.idle().await?;
            self.start(sha).await;
        }
        let sha = self.idle().await?;
        self.state = State::Idle(sha);
        Ok(())
    }

    async fn finish(mut self) -> Result<Vec<u8>, WriteError> {
        self.settle().await?;
        Ok(self.idle().await?.finish())
    }

    async fn idle(&mut self) -> Result<Sha, WriteError> {
        match std::mem::replace(&mut self.state, State::Lost) {
            State::Idle(sha) => Ok(sha),
            State::Running(task) => task.await.map_err(|_| ended_early()),
            State::Lost => Err(ended_early()),
        }
    }

    async fn start(&mut self, mut sha: Sha) {
        let pieces = std::mem::take(&mut self.waiting);
        let here = pieces.iter().map(|(bytes, _)| bytes.len()).sum::<usize>() <= HERE_MAX;
        let digest = move || {
            for (bytes, lease) in pieces {
                sha.update(&bytes);
                drop((bytes, lease));
            }
            sha
        };
        self.state = if here {
            State::Idle(digest())
        } else {
            State::Running(self.compute.run(digest).await)
        };
    }
}

//! Sends the pieces of an object to a remote in parallel, and repeats only those that failed.
//!
//! A piece that failed gives its memory back, so that a remote that is down starves no other. It is
//! read again for the next attempt. Only the read of the whole version is compared with the
//! version's checksum, so the piece must then have the CRC that it had in that read.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::api::residency::RemoteId;
use enfilade_remote::RemoteFailure;
use futures::future::BoxFuture;
use tokio::task::JoinSet;

use super::{JobError, Shape, TaskContext};
use crate::store::remotes::Tally;
use crate::store::tier::format::crc64;
use crate::store::tier::patience::{PATIENCE, Patience};
use crate::store::tier::transfers::{Memory, STREAMS_MAX};

/// The pieces that a transfer begins with. Each success allows one more, and a failure only one.
const STREAMS_FIRST: usize = 16;

/// The patience of a queue. Its other entries wait meanwhile, and the transfer resumes later.
const QUEUE_PATIENCE: Duration = Duration::from_secs(10);

/// The index of a piece, with its receipt or with the error and its CRC.
type Sent = (usize, Result<String, (RemoteFailure, u64)>);

/// An object that is sent in pieces.
pub(crate) trait Pieces: Send {
    /// The length of each piece.
    fn lens(&self) -> Vec<u64>;

    /// Reads the next piece, or an earlier one `again`. `None` if the object is no longer wanted.
    fn read(&mut self, index: usize, again: bool)
    -> BoxFuture<'_, Result<Option<Bytes>, JobError>>;

    /// Sends a piece, and returns the remote's receipt.
    fn send(
        &self,
        index: usize,
        bytes: Bytes,
        again: bool,
    ) -> BoxFuture<'static, Result<String, RemoteFailure>>;

    /// Reports a failure.
    fn failed(&self, error: RemoteFailure) -> JobError;
}

impl TaskContext {
    /// The backoff of a transfer that this task makes.
    pub(crate) fn backoff(&self) -> Patience {
        Patience::new(match self.shape {
            Shape::Drain(_) => QUEUE_PATIENCE,
            Shape::Scan | Shape::Single => PATIENCE,
        })
    }

    /// Pauses before the next attempt. The caller should hold no shared memory meanwhile.
    ///
    /// # Errors
    /// `error`, once the transfer is to be given up; `Interrupted` if the task is stopped.
    pub(crate) async fn wait_out(
        &self,
        backoff: &mut Patience,
        error: JobError,
    ) -> Result<(), JobError> {
        let env = &self.store().env;
        let pause = env.clock.sleep(backoff.next(env).ok_or(error)?);
        let paused = self.stop.run_until_cancelled(pause).await;
        paused.ok_or(JobError::Interrupted)
    }

    /// Waits for the memory of `len` bytes on their way to a remote.
    pub(crate) async fn reserve(&self, remote: RemoteId, len: u64) -> Memory {
        let (store, is_failing) = (self.store(), self.store().remotes.is_failing(remote));
        store.transfers.reserve(remote, len, is_failing).await
    }

    /// Sends all pieces, and returns their receipts; `None` if the object is no longer wanted. No
    /// request is in flight afterwards, unless the task was interrupted.
    pub(crate) async fn transfer(
        &self,
        remote: RemoteId,
        pieces: &mut dyn Pieces,
    ) -> Result<Option<Vec<String>>, JobError> {
        // Separate tasks, so that requests are hashed and signed on all cores.
        let mut sends = JoinSet::new();
        let result = self.send_pieces(remote, pieces, &mut sends).await;
        if !matches!(result, Err(JobError::Interrupted)) {
            while sends.join_next().await.is_some() {}
        }
        result
    }

    async fn send_pieces(
        &self,
        remote: RemoteId,
        pieces: &mut dyn Pieces,
        sends: &mut JoinSet<Sent>,
    ) -> Result<Option<Vec<String>>, JobError> {
        let (lens, mut next, mut width) = (pieces.lens(), 0, STREAMS_FIRST);
        let (mut receipts, mut backoff) = (vec![String::new(); lens.len()], self.backoff());
        // The CRCs of the pieces to repeat, and the failure since the last pause.
        let (mut failed, mut error) = (BTreeMap::new(), None);
        loop {
            let has_work = next < lens.len() || !failed.is_empty();
            let may_start = has_work && error.is_none() && sends.len() < width;
            let finished = match may_start {
                true => sends.try_join_next(),
                false => sends.join_next().await,
            };
            match finished
                .transpose()
                .map_err(|it| JobError::Retry(it.to_string()))?
            {
                None if may_start => {
                    let repeat = failed.pop_first();
                    let index = repeat.map_or(next, |(index, _)| index);
                    next += usize::from(repeat.is_none());
                    self.pace(lens[index]).await;
                    let memory = self.reserve(remote, lens[index]).await;
                    let Some(bytes) = pieces.read(index, repeat.is_some()).await? else {
                        return Ok(None);
                    };
                    if repeat.is_some_and(|(_, crc)| crc != crc64(&[&bytes])) {
                        let text = format!("two reads of piece {index} differ; retrying");
                        return Err(JobError::Retry(text));
                    }
                    let send = pieces.send(index, bytes.clone(), repeat.is_some());
                    sends.spawn(Tally::inherit(async move {
                        let sent = send.await.map_err(|error| (error, crc64(&[&bytes])));
                        drop((bytes, memory));
                        (index, sent)
                    }));
                }
                None => match error.take() {
                    None => return Ok(Some(receipts)),
                    // A single piece has nothing to lose.
                    Some(error) if lens.len() == 1 => return Err(error),
                    Some(error) => {
                        self.wait_out(&mut backoff, error).await?;
                        width = 1;
                    }
                },
                Some((index, Ok(receipt))) => {
                    self.store().remotes.report(remote, Ok(()));
                    (receipts[index], width) = (receipt, STREAMS_MAX.min(width + 1));
                    backoff.reset();
                }
                Some((index, Err((cause, crc)))) if cause.is_unavailable() => {
                    failed.insert(index, crc);
                    error = Some(pieces.failed(cause));
                }
                Some((_, Err((cause, _)))) => return Err(pieces.failed(cause)),
            }
        }
    }
}

//! Writes the stored bytes of a version to new blobs: for the jobs that move or copy it.

use bytes::Bytes;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::query::PartsQuery;
use enfilade_meta::api::record::Blob;
use enfilade_placement::{UploadId, VolumeKind};
use enfilade_storage_node::api::Owner;
use futures::{StreamExt as _, TryStreamExt as _};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::{JobError, TaskContext};
use crate::path::types::{ReadStream, WriteBody};
use crate::store::targets::{Obstacle, Route};
use crate::store::{StoreError, StoreResult};

/// The bytes that are copied between two calls of [`TaskContext::pace`].
const PACED_BYTES: u64 = 4 << 20;

/// Pieces that wait between the read and the write.
const PIECES_AHEAD: usize = 2;

/// A shorter blob could be inline, which only the last may be. Compression can shorten any part.
pub(crate) const BLOB_MIN: u64 = 1 << 20;

/// The most parts of an upload.
pub(crate) const PARTS_MAX: u64 = 10_000;

const WRONG_LENGTH: StoreError = StoreError::Damaged("the data does not have its recorded length");

/// The redundancy that the new blobs need.
#[derive(Clone, Copy)]
pub(crate) enum Redundancy {
    /// That of a client's write to volumes of this kind, because the old copy stays.
    Ordinary(Option<VolumeKind>),
    /// All fragments, on well-spread volumes, because the old copy is released (PROTOCOLS 17).
    Full(Route),
}

/// The copy of a range of a version's stored bytes. An error leaves at most orphans.
pub(crate) struct Relocation<'a> {
    task: &'a TaskContext,
    at: &'a ObjectKey,
    redundancy: Redundancy,
    /// The bytes of the last piece that belong to the next blob.
    rest: Bytes,
    /// The numbers of bytes that were passed on, that were paced, and in all.
    sent: u64,
    paced: u64,
    len: u64,
}

impl<'a> Relocation<'a> {
    /// Waits until the copy of `len` bytes may begin. Open the source afterwards, so that it is not
    /// read in vain.
    ///
    /// # Errors
    /// `Blocked` while no volume has the redundancy.
    pub(crate) async fn begin(
        task: &'a TaskContext,
        at: &'a ObjectKey,
        redundancy: Redundancy,
        len: u64,
    ) -> StoreResult<Self> {
        if let Redundancy::Full(route) = redundancy {
            task.targets.check(task.store(), route, len).await?;
        }
        let paced = PACED_BYTES.min(len);
        task.pace(paced).await;
        Ok(Self {
            task,
            at,
            redundancy,
            rest: Bytes::new(),
            sent: 0,
            paced,
            len,
        })
    }

    /// Writes the next `len` bytes of `source` as a blob, and returns it with its inline bytes.
    pub(crate) async fn write(
        &mut self,
        source: &mut ReadStream,
        len: u64,
        upload: Option<(UploadId, u16)>,
    ) -> StoreResult<(Blob, Bytes)> {
        let (task, at, redundancy) = (self.task, self.at.clone(), self.redundancy);
        let (sender, receiver) = mpsc::channel(PIECES_AHEAD);
        let body = WriteBody {
            owner: Owner { at, upload },
            body: ReceiverStream::new(receiver).map(Ok).boxed(),
            len: Some(len),
            len_max: len,
            digest: None,
            md5: false,
        };
        let write = async move {
            let store = task.store();
            match redundancy {
                Redundancy::Full(route) => {
                    Ok((task.targets.write(store, route, body).await?, Bytes::new()))
                }
                Redundancy::Ordinary(kind) => match store.path.write_as(kind, body).await {
                    Ok(written) => Ok((written.blob, written.inline)),
                    Err(error) => Err(StoreError::Blocked(Obstacle::Unavailable(
                        error.to_string(),
                    ))),
                },
            }
        };
        let ((), written) = futures::try_join!(self.feed(source, len, sender), write)?;
        Ok(written)
    }

    /// Sends the next `len` bytes. After the last ones it awaits the end of the source, which may
    /// compare a checksum there.
    async fn feed(
        &mut self,
        source: &mut ReadStream,
        len: u64,
        sender: mpsc::Sender<Bytes>,
    ) -> StoreResult<()> {
        let end = self.sent + len;
        while self.sent < end {
            if self.rest.is_empty() {
                self.rest = source.try_next().await?.ok_or(WRONG_LENGTH)?;
            }
            let wanted = usize::try_from(end - self.sent).unwrap_or(usize::MAX);
            let piece = self.rest.split_to(wanted.min(self.rest.len()));
            self.sent += piece.len() as u64;
            while self.paced < self.sent.min(self.len) {
                self.task.pace(PACED_BYTES.min(self.len - self.paced)).await;
                self.paced += PACED_BYTES;
            }
            if sender.send(piece).await.is_err() {
                // The write has failed, and reports the cause.
                return Ok(());
            }
        }
        if end == self.len && (source.try_next().await?.is_some() || !self.rest.is_empty()) {
            return Err(WRONG_LENGTH);
        }
        Ok(())
    }
}

/// The error of a job whose relocation has failed. An obstacle is reported after `purpose`.
pub(crate) fn relocation_failed(purpose: &str, error: StoreError) -> JobError {
    match error {
        StoreError::Blocked(obstacle) => JobError::Retry(format!("{purpose}: {obstacle}")),
        error => error.into(),
    }
}

/// The number of leading blobs that earlier attempts have staged.
pub(crate) async fn staged_parts(
    task: &TaskContext,
    at: &ObjectKey,
    upload: UploadId,
    lens: &[u64],
) -> Result<usize, JobError> {
    let (metadata, mut count) = (&task.store().metadata, 0u16);
    // The last blob is always written again, so that the read reaches its end.
    let wanted = |count: u16| {
        lens.get(usize::from(count)..lens.len().checked_sub(1)?)?
            .first()
    };
    while wanted(count).is_some() {
        let query = PartsQuery {
            upload,
            after: count,
            limit: PARTS_MAX as u32,
        };
        let (page, before) = (metadata.parts(at, query).await?, count);
        for part in page.iter().flat_map(|page| &page.parts) {
            count += u16::from(part.number == count + 1 && wanted(count) == Some(&part.blob.len));
        }
        if count == before {
            break;
        }
    }
    Ok(count.into())
}

//! Writes the stored bytes of a remote version to new blobs and attaches them to its record.

use bytes::Bytes;
use enfilade_core::api::command::KeyOp;
use enfilade_core::api::extension::{Amendment, Extension, NewContent};
use enfilade_core::api::query::FetchedObject;
use enfilade_core::api::record::{Attributes, Blob, ObjectRecord, PartRecord};
use enfilade_core::api::residency::CopyState;
use enfilade_core::api::work::Message;
use enfilade_placement::{RequestId, UploadId, VolumeKind};
use enfilade_storage_node::api::Owner;
use futures::{StreamExt, TryStreamExt};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::place::{Version, read_failed, refused};
use crate::jobs::JobError;
use crate::path::settings::PathSettings;
use crate::path::types::{ReadStream, WriteBody};
use crate::store::targets::{Obstacle, Route};
use crate::store::tier::format::CHUNK_LEN;
use crate::store::tier::read::read_stored;
use crate::store::{class, event};
use crate::tasks::reencode;

/// The longest blob: the largest PUT, with room for its frames.
const BLOB_MAX: u64 = 6 << 30;

/// A shorter blob could be inline, which only the last may be. Compression can shorten any part.
const BLOB_MIN: u64 = 1 << 20;

/// The most parts of an upload.
const PARTS_MAX: u64 = 10_000;

/// Pieces of about 64 KiB that wait between the read and the write.
const PIECES_AHEAD: usize = 8;

/// Gives a version local data, until `until_ms` or for good. `false` if the version was deleted or
/// recalled by another job meanwhile, or if it needed another class first.
pub(super) async fn recall(
    version: &Version<'_>,
    found: FetchedObject,
    until_ms: Option<u64>,
) -> Result<bool, JobError> {
    let backend = version.task.backend();
    let extensions = found.record.extensions();
    let storage = class::of_rewrite(backend, version.bucket, extensions);
    if storage.class.name != extensions.class_name() {
        // The class is recorded first, so that local data is never in another one.
        let change = Amendment::Extension(Extension::Class(storage.class));
        version.amend(&found.record, change).await?;
        return Ok(false);
    }
    let (lens, len) = (blob_lens(&found.record), found.record.stored_len());
    let route = route_of_last_copy(version, &found.record, storage.kind)?;
    if let Some(route) = route {
        let targets = version.task.targets();
        targets.check(backend, route).await.map_err(blocked)?;
    }
    let bytes = read_stored(backend, &version.at, found, 0..len).await;
    let mut recall = Recall {
        version,
        kind: storage.kind,
        route,
        bytes: bytes.map_err(read_failed)?,
        rest: Bytes::new(),
        offset: 0,
        len,
    };
    if lens.len() <= 1 {
        let (blob, inline) = recall.write_blob(len, None).await?;
        return attach(version, NewContent::Blob { blob, inline }, until_ms).await;
    }
    let upload = UploadId::new(backend.env.random.next_u128());
    let result = match recall.stage(upload, &lens).await {
        Ok(()) => attach(version, NewContent::Staged(upload), until_ms).await,
        Err(error) => Err(error),
    };
    if !matches!(result, Ok(true) | Err(JobError::Interrupted)) {
        // Refused if the attachment took effect after all.
        let _outcome = version.write(None, KeyOp::AbortUpload { upload }).await?;
    }
    result
}

/// The route of a recall after which a remote copy is released, so that the new blobs need full
/// redundancy. `None` if the copies stay, or if the data is stored with its record.
fn route_of_last_copy(
    version: &Version<'_>,
    record: &ObjectRecord,
    kind: Option<VolumeKind>,
) -> Result<Option<Route>, JobError> {
    let is_adopted = record.residency().in_state(CopyState::Source).count() > 0;
    let is_inline = record.stored_len() <= PathSettings::default().inline_limit;
    if is_inline || !(is_adopted || version.leaves_tier) {
        return Ok(None);
    }
    let to = kind.unwrap_or(version.task.catalog()?.standard().kind());
    Ok(Some(Route { from: None, to }))
}

fn blocked(obstacle: Obstacle) -> JobError {
    JobError::Retry(format!("failed to recall with full redundancy: {obstacle}"))
}

/// The lengths of the new blobs: one for each part, or for several that are short. Only an adopted
/// object can be too large for that.
fn blob_lens(record: &ObjectRecord) -> Vec<u64> {
    let (mut lens, total) = (record.stored_parts(), record.stored_len());
    lens.retain(|len| *len > 0);
    lens.dedup_by(|next, blob| {
        let is_short = *blob < BLOB_MIN;
        if is_short {
            *blob += *next;
        }
        is_short
    });
    if lens.iter().all(|len| *len <= BLOB_MAX) {
        return lens;
    }
    let step = total.div_ceil(PARTS_MAX).max(1 << 30);
    let starts = (0..total.div_ceil(step)).map(|index| index * step);
    starts.map(|start| step.min(total - start)).collect()
}

struct Recall<'a> {
    version: &'a Version<'a>,
    /// The volumes of the version's class.
    kind: Option<VolumeKind>,
    /// See [`route_of_last_copy`].
    route: Option<Route>,
    bytes: ReadStream,
    /// The bytes of the last piece that belong to the next blob.
    rest: Bytes,
    /// The number of bytes that were passed on.
    offset: u64,
    len: u64,
}

impl Recall<'_> {
    /// Writes the blobs as the parts of an internal upload, so that each is referenced as soon as
    /// it is complete (PROTOCOLS 19).
    async fn stage(&mut self, upload: UploadId, lens: &[u64]) -> Result<(), JobError> {
        let version = self.version;
        let create = KeyOp::CreateUpload {
            upload,
            created_ms: version.task.now_ms(),
            attributes: Attributes::default(),
            checksum: None,
        };
        let create = create.with([Extension::Staging].into_iter().collect());
        version.write(None, create).await?.map_err(refused)?;
        for (number, len) in (1..=u16::MAX).zip(lens) {
            let (blob, inline) = self.write_blob(*len, Some((upload, number))).await?;
            let part = PartRecord {
                number,
                etag: String::new(),
                modified_ms: version.task.now_ms(),
                checksum: None,
                blob: blob.clone(),
            };
            let put = KeyOp::PutPart {
                upload,
                part,
                inline,
            };
            let request = Some(RequestId::new(blob.id.get()));
            version.write(request, put).await?.map_err(refused)?;
            version.task.backend().path.committed(&blob);
        }
        Ok(())
    }

    /// Writes the next `len` bytes as a blob, and returns it with its inline bytes.
    async fn write_blob(
        &mut self,
        len: u64,
        upload: Option<(UploadId, u16)>,
    ) -> Result<(Blob, Bytes), JobError> {
        let version = self.version;
        let (sender, receiver) = mpsc::channel(PIECES_AHEAD);
        let body = WriteBody {
            owner: Owner {
                at: version.at.clone(),
                upload,
            },
            body: ReceiverStream::new(receiver).map(Ok).boxed(),
            len: Some(len),
            len_max: len,
            digest: None,
            md5: false,
        };
        let (backend, kind, route) = (version.task.backend(), self.kind, self.route);
        let write = async move {
            if let Some(route) = route {
                let blob = version.task.targets().write(backend, route, body).await;
                return Ok::<_, JobError>((blob.map_err(blocked)?, Bytes::new()));
            }
            match backend.path.write_as(kind, body).await {
                Ok(written) => Ok((written.blob, written.inline)),
                Err(error) => Err(JobError::Retry(format!("failed to recall: {error}"))),
            }
        };
        let ((), written) = futures::try_join!(self.feed(len, sender), write)?;
        Ok(written)
    }

    /// Sends the next `len` bytes. After the last ones it awaits the end of the source, which may
    /// compare a checksum there.
    async fn feed(&mut self, len: u64, sender: mpsc::Sender<Bytes>) -> Result<(), JobError> {
        let wrong_length = || JobError::Failed("the data does not have its recorded length".into());
        let (end, mut paced) = (self.offset + len, self.offset);
        while self.offset < end {
            if self.offset >= paced {
                let bytes = CHUNK_LEN.min(end - self.offset);
                self.version.task.pace(bytes).await;
                paced = self.offset + bytes;
            }
            if self.rest.is_empty() {
                let piece = self.bytes.try_next().await.map_err(read_failed)?;
                self.rest = piece.ok_or_else(wrong_length)?;
            }
            let wanted = usize::try_from(end - self.offset).unwrap_or(usize::MAX);
            let piece = self.rest.split_to(wanted.min(self.rest.len()));
            self.offset += piece.len() as u64;
            if sender.send(piece).await.is_err() {
                // The write has failed, and reports the cause.
                return Ok(());
            }
        }
        if end == self.len {
            let more = self.bytes.try_next().await.map_err(read_failed)?;
            if more.is_some() || !self.rest.is_empty() {
                return Err(wrong_length());
            }
        }
        Ok(())
    }
}

/// Attaches the content to the latest revision of the version, unless that has local data.
async fn attach(
    version: &Version<'_>,
    content: NewContent,
    until_ms: Option<u64>,
) -> Result<bool, JobError> {
    let op = |record: &ObjectRecord| {
        if record.is_local() {
            return None;
        }
        let attach = Amendment::Attach {
            content: content.clone(),
            until_ms: until_ms.filter(|_| record.residency().class.is_some()),
        };
        let op = version.amendment(record, attach);
        let documents = version.task.backend().view.documents();
        let mut messages = completion_events(version, record);
        messages.extend(reencode::message(
            &documents,
            version.bucket.id,
            record.extensions(),
        ));
        Some(op.publishing(messages))
    };
    version.install(&content, None, op).await
}

/// The events for a recall that a client requested with `RestoreObject`.
fn completion_events(version: &Version<'_>, record: &ObjectRecord) -> Vec<Message> {
    if record.residency().restore.is_none() {
        return Vec::new();
    }
    let (backend, key) = (version.task.backend(), &version.at.key);
    event::messages(
        backend,
        version.bucket,
        key,
        "ObjectRestore:Completed",
        None,
    )
}

//! Writes an earlier version of a key again, as its newest.
//!
//! The stored bytes are copied as they are, with their wrapped key and their parts. The copy thus
//! has the same ETag and checksum, and needs no key, not even a customer's.

use enfilade_meta::api::command::{ChosenPart, KeyOp, NewObject};
use enfilade_meta::api::extension::{Compressed, Extension, Extensions};
use enfilade_meta::api::query::FetchedObject;
use enfilade_meta::api::record::{Attributes, Lock, ObjectRecord, PartRecord};
use enfilade_placement::{UploadId, VolumeKind};
use futures::StreamExt as _;

use super::{Key, Step};
use crate::jobs::JobError;
use crate::jobs::relocation::{BLOB_MIN, Redundancy, Relocation, relocation_failed, staged_parts};
use crate::path::types::ReadStream;
use crate::store::quota::{self, Addition};
use crate::store::rules::lock::Configuration;
use crate::store::targets::Route;
use crate::store::tier::patience::PATIENCE;
use crate::store::tier::read::read_patiently;
use crate::store::{Change, Creation, StoreError, Write, class};
use crate::tasks::tiering::await_online;

pub(super) async fn write(key: &Key<'_>, found: FetchedObject) -> Step {
    let store = key.task.store();
    let old = &found.record;
    quota::check(
        store,
        (key.bucket, &key.at.key),
        (Addition::Object, old.len),
    )
    .await?;
    await_online(key.task, old).await?;
    let storage = class::of_rewrite(store, key.bucket, old.extensions())?;
    let mut extensions = Extensions::default();
    extensions.set_class(storage.class);
    let acl = old.extensions().acl().cloned().map(Extension::Acl);
    let encryption = old.extensions().encryption().cloned();
    for extension in acl.into_iter().chain(encryption.map(Extension::Encryption)) {
        extensions.set(extension);
    }
    // As for a client's copy, the lock stays with the old version.
    let locking = store.config::<Configuration>(key.bucket)?;
    let lock = Lock {
        retain_until: locking.and_then(|one| one.default_retention(key.task.now_ms())),
        legal_hold: false,
    };
    let copy = NewVersion {
        key,
        found: &found,
        attributes: Attributes {
            lock,
            ..old.attributes.clone()
        },
        extensions,
        kind: storage.kind,
    };
    match old.parts.is_empty() {
        true => copy.put().await,
        false => copy.upload().await,
    }
}

fn failed(error: StoreError) -> JobError {
    relocation_failed("failed to copy its earlier version", error)
}

struct NewVersion<'a> {
    key: &'a Key<'a>,
    found: &'a FetchedObject,
    attributes: Attributes,
    extensions: Extensions,
    kind: Option<VolumeKind>,
}

impl NewVersion<'_> {
    const fn old(&self) -> &ObjectRecord {
        &self.found.record
    }

    /// Begins to copy the stored bytes from an offset.
    async fn open(
        &self,
        redundancy: Redundancy,
        from: u64,
    ) -> Result<(Relocation<'_>, ReadStream), JobError> {
        let Key { task, at, .. } = self.key;
        let len = self.old().stored_len();
        let relocation = Relocation::begin(task, at, redundancy, len - from).await;
        let relocation = relocation.map_err(failed)?;
        let source = read_patiently(
            task.store(),
            at,
            self.found.clone(),
            from..len,
            Some(PATIENCE),
        );
        Ok((relocation, source.await?.fuse().boxed()))
    }

    /// The command that makes it the newest version.
    fn creation(&self, op: KeyOp) -> Write<'_> {
        let change = Change::Created(Creation::Copy, &self.attributes.tags, &self.extensions);
        self.key.write(op, change)
    }

    async fn put(&self) -> Step {
        let task = self.key.task;
        let old = self.old();
        let (mut relocation, mut source) = self.open(Redundancy::Ordinary(self.kind), 0).await?;
        let written = relocation.write(&mut source, old.stored_len(), None).await;
        let (blob, inline) = written.map_err(failed)?;
        let object = NewObject {
            etag: old.etag.clone(),
            modified_ms: task.now_ms(),
            attributes: self.attributes.clone(),
            checksum: old.checksum.clone(),
            blob: blob.clone(),
            inline,
        };
        let conditions = self.key.unchanged();
        let compressed = old.extensions().compressed().cloned();
        let op = KeyOp::Put { object, conditions }
            .with(self.extensions.clone())
            .with(compressed.map(Extension::Compressed).into_iter().collect());
        let write = Write {
            request: Some(blob.id.into()),
            added: Some((Addition::Object, old.len)),
            ..self.creation(op)
        };
        let outcome = task.commit(write).await?;
        if outcome.is_ok() {
            task.store().path.committed(&blob);
        }
        Ok(outcome.map(drop))
    }

    /// Copies the parts through an upload, which the next attempt of the job continues.
    async fn upload(&self) -> Step {
        let Key {
            task, bucket, at, ..
        } = self.key;
        let old = self.old();
        let upload = UploadId::new(u128::from(task.id().0) << 64 | u128::from(old.stamp.get()));
        let outcome = match self.stage(upload).await {
            Ok(Ok(())) => self.complete(upload).await,
            other => other,
        };
        if matches!(outcome, Ok(Err(_)) | Err(JobError::Failed(_))) {
            let abort = KeyOp::AbortUpload { upload };
            // Refused if the upload was never opened.
            let _outcome = (task.write(bucket, &at.key, None, abort, Change::Internal)).await?;
        }
        outcome
    }

    async fn stage(&self, upload: UploadId) -> Step {
        let Key { task, at, .. } = self.key;
        let create = KeyOp::CreateUpload {
            upload,
            created_ms: task.now_ms(),
            attributes: self.attributes.clone(),
            checksum: None,
        };
        let create = create.with(self.extensions.clone());
        if let Err(refusal) = task
            .commit(self.key.write(create, Change::Internal))
            .await?
        {
            return Ok(Err(refusal));
        }
        let lens = self.old().stored_parts();
        // Compression can make any part short enough to be inline, which only the last may be.
        let redundancy = match lens.iter().rev().skip(1).any(|len| *len < BLOB_MIN) {
            true => Redundancy::Full(Route {
                from: None,
                to: self.kind.unwrap_or(task.catalog()?.default_class().kind()),
            }),
            false => Redundancy::Ordinary(self.kind),
        };
        let staged = staged_parts(task, at, upload, &lens).await?;
        let opened = self.open(redundancy, lens[..staged].iter().sum()).await?;
        let (mut relocation, mut source) = opened;
        let parts = lens.iter().zip(self.old().part_lengths());
        for (number, (stored, (len, compressed))) in (1..=u16::MAX).zip(parts).skip(staged) {
            let written = relocation.write(&mut source, *stored, Some((upload, number)));
            let (blob, inline) = written.await.map_err(failed)?;
            let part = PartRecord {
                number,
                etag: String::new(),
                modified_ms: task.now_ms(),
                checksum: None,
                blob: blob.clone(),
            };
            let compressed = compressed.map(|_| Compressed {
                len,
                crc64: None,
                parts: vec![compressed],
            });
            let op = KeyOp::PutPart {
                upload,
                part,
                inline,
            };
            let op = op.with(compressed.map(Extension::Compressed).into_iter().collect());
            let write = Write {
                request: Some(blob.id.into()),
                added: Some((Addition::Part(upload, number), len)),
                ..self.key.write(op, Change::Internal)
            };
            if let Err(refusal) = task.commit(write).await? {
                return Ok(Err(refusal));
            }
            task.store().path.committed(&blob);
        }
        Ok(Ok(()))
    }

    async fn complete(&self, upload: UploadId) -> Step {
        let old = self.old();
        let part = |number| ChosenPart {
            number,
            etag: String::new(),
            checksum: None,
        };
        let op = KeyOp::CompleteUpload {
            upload,
            parts: (1..=u16::MAX).take(old.parts.len()).map(part).collect(),
            etag: old.etag.clone(),
            checksum: old.checksum.clone(),
            modified_ms: self.key.task.now_ms(),
            conditions: self.key.unchanged(),
        };
        let checksums = old.extensions().part_checksums().map(<[_]>::to_vec);
        let op = op.with(
            checksums
                .map(Extension::PartChecksums)
                .into_iter()
                .collect(),
        );
        Ok(self.key.task.commit(self.creation(op)).await?.map(drop))
    }
}

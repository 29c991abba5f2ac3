//! Uploads a version in parts. The task's checkpoint remembers the open uploads, so that the next
//! attempt, on any gateway, sends only the parts that are missing.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use enfilade_meta::api::query::FetchedObject;
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::work::Queue;
use enfilade_remote::s3::content_md5;
use enfilade_remote::{RemoteError, RemoteFailure};
use futures::future::BoxFuture;
use http::HeaderMap;
use http::header::ETAG;
use serde::{Deserialize, Serialize};

use super::destination::{Destination, Replica};
use super::local::LocalKey;
use super::upload::Source;
use crate::jobs::transfer::Pieces;
use crate::jobs::{JobError, TaskContext};
use crate::store::tier::format::crc64;

/// The room for open uploads in the checkpoint: about thirty. The oldest are forgotten.
const CHECKPOINT_MAX: usize = 7 << 10;

/// An upload at the destination.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Open {
    key: String,
    /// A hash of the version and of the headers that the upload was created with.
    purpose: u64,
    id: String,
}

fn remembered(checkpoint: &[u8]) -> Vec<Open> {
    serde_json::from_slice(checkpoint).unwrap_or_default()
}

async fn revise(task: &TaskContext, change: impl FnOnce(&mut Vec<Open>)) -> Result<(), JobError> {
    let revised = task.revise(|checkpoint| {
        let mut all = remembered(checkpoint);
        change(&mut all);
        let encode = |first| serde_json::to_vec(&all[first..]).unwrap_or_default();
        let mut shorter = (0..all.len()).map(encode);
        shorter
            .find(|json| json.len() <= CHECKPOINT_MAX)
            .unwrap_or_default()
    });
    revised.await
}

/// Aborts the uploads that no entry needs any more, once the queue is empty.
pub(super) async fn abort_forgotten(task: &TaskContext, remote: RemoteId) -> Result<(), JobError> {
    let (store, all) = (task.store(), remembered(&task.checkpoint()));
    if all.is_empty() {
        return Ok(());
    }
    let status = store
        .metadata
        .work()
        .partition_status(task.partition())
        .await?;
    if (status.queue(Queue::Replication(remote))).is_none_or(|queue| queue.len == 0) {
        let client = store.remotes.bucket(remote).await?;
        for open in all {
            // If this fails, the destination's lifecycle rules must remove the parts.
            drop(client.abort_upload(&open.key, &open.id).await);
        }
        revise(task, Vec::clear).await?;
    }
    Ok(())
}

struct Parts<'a> {
    local: &'a LocalKey<'a>,
    destination: &'a Destination<'a>,
    found: FetchedObject,
    lens: Vec<u64>,
    /// Opened with the first part, when that has its memory.
    source: Option<Source>,
    upload: String,
    /// The ETags of the parts that earlier attempts have sent.
    sent: BTreeMap<u32, String>,
}

impl Pieces for Parts<'_> {
    fn lens(&self) -> Vec<u64> {
        self.lens.clone()
    }

    fn read(
        &mut self,
        index: usize,
        again: bool,
    ) -> BoxFuture<'_, Result<Option<Bytes>, JobError>> {
        Box::pin(async move {
            let (start, len) = (self.lens[..index].iter().sum(), self.lens[index]);
            let open = |range| Source::open(self.local, self.found.clone(), range);
            let source = match &mut self.source {
                _ if again => &mut open(start..start + len).await?,
                Some(source) => source,
                unopened => unopened.insert(open(0..self.found.record.len).await?),
            };
            source.take(len).await.map(Some)
        })
    }

    fn send(
        &self,
        index: usize,
        bytes: Bytes,
        _: bool,
    ) -> BoxFuture<'static, Result<String, RemoteFailure>> {
        let (client, number) = (self.destination.client.clone(), index as u32 + 1);
        let (key, upload) = (self.local.key.to_owned(), self.upload.clone());
        let sent = self.sent.get(&number).cloned();
        Box::pin(async move {
            let (body, mut headers) = (vec![bytes], HeaderMap::new());
            let md5 = content_md5(&body).await;
            let is_same =
                |etag: &String| hex::decode(etag).is_ok_and(|it| STANDARD.encode(it) == md5);
            if let Some(etag) = sent.filter(is_same) {
                return Ok(etag);
            }
            headers.insert("content-md5", md5);
            let response = client
                .put_part(&key, &upload, number, headers, body)
                .await?;
            let etag = response.get(ETAG).and_then(|etag| etag.to_str().ok());
            let missing =
                || RemoteError::Unavailable("the destination gave a part no ETag".to_owned());
            Ok(etag.ok_or_else(missing)?.to_owned())
        })
    }

    fn failed(&self, error: RemoteFailure) -> JobError {
        self.destination.failure(error)
    }
}

/// Sends the parts and completes the upload, and returns the headers of the response.
pub(super) async fn send(
    (local, destination, found): (&LocalKey<'_>, &Destination<'_>, FetchedObject),
    lens: Vec<u64>,
    headers: HeaderMap,
    condition: (Option<&Replica>, HeaderMap),
) -> Result<HeaderMap, JobError> {
    let (task, client) = (local.task, &destination.client);
    let mut described = Vec::from_iter(headers.iter().map(|(name, it)| format!("{name}={it:?}")));
    described.sort_unstable();
    let (bucket, stamp) = (local.bucket.id, found.record.stamp);
    let purpose = crc64(&[format!("{bucket} {stamp} {described:?}").as_bytes()]);
    let mut earlier = remembered(&task.checkpoint()).into_iter();
    let mut open = earlier.find(|open| open.purpose == purpose && open.key == local.key);
    let mut sent = BTreeMap::new();
    if let Some(Open { key, id, .. }) = &open {
        match client.parts(key, id).await {
            Ok(parts) => sent = parts,
            Err(error) if error.is_unavailable() => return Err(destination.failure(error)),
            // It has ended, or the credentials may not list parts.
            Err(_) => {
                drop(client.abort_upload(key, id).await);
                open = None;
            }
        }
    }
    let is_ours = |it: &Open| it.purpose == purpose && it.key == local.key;
    let upload = match open {
        Some(open) => open.id,
        None => {
            let id = destination.checked(client.create_upload(local.key, headers).await)?;
            let key = local.key.to_owned();
            let new = Open {
                key,
                purpose,
                id: id.clone(),
            };
            let remember = |all: &mut Vec<Open>| {
                all.retain(|it| !is_ours(it));
                all.push(new);
            };
            revise(task, remember).await.map(|()| id)?
        }
    };
    let mut parts = Parts {
        local,
        destination,
        found,
        lens,
        source: None,
        upload,
        sent,
    };
    let result = parts.complete(condition).await;
    if matches!(result, Err(JobError::Failed(_))) {
        drop(client.abort_upload(local.key, &parts.upload).await);
    }
    if matches!(result, Ok(_) | Err(JobError::Failed(_))) {
        revise(task, |all| all.retain(|it| !is_ours(it))).await?;
    }
    result
}

impl Parts<'_> {
    async fn complete(
        &mut self,
        (seen, marks): (Option<&Replica>, HeaderMap),
    ) -> Result<HeaderMap, JobError> {
        let (task, destination, key) = (self.local.task, self.destination, self.local.key);
        let etags = task.transfer(destination.remote, self).await?;
        let (etags, upload) = (etags.unwrap_or_default(), self.upload.as_str());
        if let Some(source) = self.source.take() {
            source.finish().await?;
        }
        let (is_outage, mut backoff) = (AtomicBool::new(false), task.backoff());
        let complete = |headers| async {
            let result = (destination
                .client
                .complete_upload(key, upload, &etags, headers))
            .await;
            let has_failed = result.as_ref().is_err_and(RemoteFailure::is_unavailable);
            is_outage.store(has_failed, Ordering::Relaxed);
            result
        };
        loop {
            match destination.commit(seen, marks.clone(), &complete).await {
                Err(error) if is_outage.swap(false, Ordering::Relaxed) => {
                    task.wait_out(&mut backoff, error).await?;
                }
                result => return Ok(result?.0),
            }
        }
    }
}

//! Adoption of an existing S3 bucket, which is only ever read.
//!
//! [`start`] creates a read-only bucket and a job. The job lists the source and creates a record
//! for each version, which refers to its original. It then makes the bucket writable and starts a
//! recall, which copies the bytes and drops those references. A [`live`] import repeats such
//! passes, and keeps the bucket read-only until its cut-over.

mod job;
mod keys;
pub(crate) mod live;
mod protection;
pub(crate) mod settings;
mod version;

use std::time::Duration;

use bytes::Bytes;
use enfilade_iam::ROOT_ACCOUNT;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::command::Versioning;
use enfilade_meta::api::document::{Document, DocumentEdit, DocumentKey, Documents};
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::root::{Bucket, RootCommand, RootRefusal};
use enfilade_meta::api::work::JobId;
use enfilade_meta::client::documents::DocumentCache;
use enfilade_meta::env::Env;
use enfilade_placement::{BucketId, RequestId};
use serde::{Deserialize, Serialize};

pub(crate) use self::job::handler;
use crate::jobs::{self, JobError, JobSpec, READ_ONLY};
use crate::store::owner::stored_owner;

/// The parameters of an import. They are the body of the bucket's [`READ_ONLY`] document.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportOptions {
    /// The remote bucket.
    pub source: RemoteId,
    /// Whether the import finishes without the versions that it cannot read.
    pub skip_unreadable: bool,
    /// Whether the import finishes without the locks and the encryption that it cannot keep.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accept_loss: bool,
}

impl ImportOptions {
    /// The unfinished import of a bucket, with the revision of its document.
    fn of(documents: &Documents, bucket: BucketId) -> Option<(Self, u64)> {
        let Document { revision, body } = documents.get(&DocumentKey::bucket(bucket, READ_ONLY))?;
        Some((serde_json::from_slice(body).ok()?, *revision))
    }

    fn encode(self) -> Vec<u8> {
        serde_json::to_vec(&self).expect("the parameters are a number and flags")
    }
}

/// Creates a bucket of the root account and starts its import. Repeating the call returns the
/// running job, or starts again after one that failed or was cancelled.
///
/// # Errors
/// `Failed` when the bucket exists and is not an unfinished import from the same source.
pub async fn start(
    metadata: &dyn MetadataClient,
    env: &Env,
    documents: &DocumentCache,
    name: &str,
    options: ImportOptions,
) -> Result<JobId, JobError> {
    let mark = vec![(READ_ONLY.to_owned(), options.encode().into())];
    let id = create_bucket(metadata, env, name, mark).await?.id;
    let documents = documents.refresh().await?;
    let revision = match ImportOptions::of(&documents, id) {
        Some((earlier, revision)) if earlier.source == options.source => revision,
        Some(_) => {
            return Err(JobError::Failed(format!(
                "bucket {name} holds an unfinished import from another remote; finish that \
                 import, or delete the bucket"
            )));
        }
        None => {
            return Err(JobError::Failed(format!(
                "bucket {name} already exists; import into a new bucket, or run `enfilade tier \
                 recall {name}` to finish copying an earlier import"
            )));
        }
    };
    let spec = JobSpec::Import {
        bucket: Some(id),
        source: options.source,
        dry_run: false,
    };
    let mut unfinished = jobs::unfinished(&documents).into_iter();
    if let Some((running, _)) = unfinished.find(|(_, other)| *other == spec) {
        return Ok(running);
    }
    // The condition admits only one of two concurrent calls.
    let edit = DocumentEdit::put(DocumentKey::bucket(id, READ_ONLY), options.encode());
    jobs::submit_with(metadata, env, spec, vec![edit.expecting(revision)]).await
}

/// Creates a bucket with documents unless the name exists, and returns the bucket of that name.
async fn create_bucket(
    metadata: &dyn MetadataClient,
    env: &Env,
    name: &str,
    documents: Vec<(String, Bytes)>,
) -> Result<Bucket, JobError> {
    let command = RootCommand::CreateBucketWith {
        name: name.to_owned(),
        owner: stored_owner(ROOT_ACCOUNT),
        created_ms: env.clock.wall_ms(),
        versioning: Versioning::Off,
        documents,
    };
    let request = RequestId::new(env.random.next_u128());
    match metadata.root(request, command).await? {
        Ok(_) | Err(RootRefusal::BucketExists(_)) => {}
        Err(refusal) => {
            let text = format!("cannot create bucket {name}: {refusal}");
            return Err(JobError::Failed(text));
        }
    }
    let bucket = metadata
        .watch(0, Duration::ZERO)
        .await?
        .buckets
        .remove(name);
    let bucket = bucket.filter(|bucket| !bucket.deleting);
    bucket.ok_or_else(|| JobError::Retry(format!("bucket {name} is being deleted; retry")))
}

//! A live import: passes make a read-only bucket follow a source that still takes writes, until a
//! cut-over makes it writable (PROTOCOLS 4).

mod difference;
mod key;
mod listing;
mod pass;

use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::document::Unreadable;
use enfilade_meta::api::document::from_json;
use enfilade_meta::api::document::{DocumentEdit, DocumentKey, Documents};
use enfilade_meta::api::record::VersionKind;
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::work::JobId;
use enfilade_meta::bugs::Bug;
use enfilade_meta::client::documents::DocumentCache;
use enfilade_meta::env::Env;
use enfilade_meta::typed_document;
use enfilade_placement::BucketId;
use serde::{Deserialize, Serialize};

use self::listing::{BATCH, LocalKeys};
pub(crate) use self::pass::handler;
use super::create_bucket;
use crate::jobs::read_only::LIVE_IMPORT;
use crate::jobs::{self, JobError, JobSpec, PassOptions, READ_ONLY, submitted_name};
use crate::store::remotes;
use crate::store::text::version_text;

/// The body of a bucket's [`LIVE_IMPORT`] document. The cut-over keeps it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Record {
    source: RemoteId,
    /// As [`LiveImport::is_settled`].
    settled: bool,
    /// The source's server, from the cut-over on, after which the remote may be removed.
    endpoint: Option<String>,
}

typed_document!(Record, LIVE_IMPORT, from_json);

impl Record {
    const fn new(source: RemoteId, settled: bool) -> Self {
        Self {
            source,
            settled,
            endpoint: None,
        }
    }

    fn encode(&self) -> Bytes {
        let json = serde_json::to_vec(self);
        json.expect("the record has a number, a flag and text")
            .into()
    }

    /// The edit that replaces the document at this revision.
    fn put(&self, bucket: BucketId, revision: u64) -> DocumentEdit {
        let key = DocumentKey::bucket(bucket, LIVE_IMPORT);
        DocumentEdit::put(key, self.encode()).expecting(revision)
    }
}

/// The state of a bucket's live import.
#[derive(Debug, Clone)]
pub struct LiveImport {
    /// The remote bucket.
    pub source: RemoteId,
    /// Its server.
    pub endpoint: Option<String>,
    /// Whether the last pass found no difference from the source, and all data copied.
    pub is_settled: bool,
    /// Whether the bucket is writable, and passes are refused.
    pub is_cut_over: bool,
    /// The pass that is running or paused.
    pub pass: Option<JobId>,
    revision: u64,
}

impl LiveImport {
    /// `None` for a bucket that no live import has created.
    pub fn of(documents: &Documents, bucket: BucketId) -> Result<Option<Self>, Unreadable> {
        let Some(record) = documents.read_of::<Record>(bucket)? else {
            return Ok(None);
        };
        let pass = jobs::unfinished(documents).into_iter().find(|(_, spec)| {
            matches!(spec, JobSpec::CatchUp { .. })
                && spec.bucket() == Some(bucket)
                && !spec.is_dry_run()
        });
        let current = || remotes::by_id(documents, record.source)?.endpoint.endpoint;
        Ok(Some(Self {
            source: record.source,
            endpoint: record.endpoint.clone().or_else(current),
            is_settled: record.settled,
            is_cut_over: (documents.get(&DocumentKey::bucket(bucket, READ_ONLY))).is_none(),
            pass: pass.map(|(id, _)| id),
            revision: documents.revision_of(&DocumentKey::bucket(bucket, LIVE_IMPORT)),
        }))
    }

    fn busy(&self) -> Option<String> {
        let id = submitted_name(self.pass?);
        Some(format!(
            "its pass, job {id}, has not ended; wait for it, or cancel it"
        ))
    }
}

/// The configurations that a pass gives its bucket.
#[derive(Debug, Default)]
pub struct BucketSettings {
    /// The kinds and bodies of the documents. One without a body is deleted.
    pub(crate) documents: Vec<(&'static str, Option<Bytes>)>,
    /// One line for each thing of the source that they lack.
    pub not_kept: Vec<String>,
}

/// Starts a pass, after creating the bucket in the root account if it is the first. A dry run
/// creates only its job.
///
/// # Errors
/// `Failed` when the bucket has another origin, was cut over, or has a running pass.
pub async fn start_pass(
    (metadata, env, documents): (&dyn MetadataClient, &Env, &DocumentCache),
    (name, source): (&str, RemoteId),
    options: PassOptions,
    settings: &BucketSettings,
) -> Result<JobId, JobError> {
    let record = Record::new(source, false);
    let bucket = match options.dry_run {
        true => (metadata.watch(0, Duration::ZERO).await?.buckets).remove(name),
        false => {
            let marks = vec![
                (READ_ONLY.to_owned(), LIVE_IMPORT.into()),
                (LIVE_IMPORT.to_owned(), record.encode()),
            ];
            Some(create_bucket(metadata, env, name, marks).await?)
        }
    };
    let (bucket, mut edits) = (bucket.map(|bucket| bucket.id), Vec::new());
    if let Some(bucket) = bucket {
        let refuse =
            |cause: &str| JobError::Failed(format!("cannot import bucket {name}: {cause}"));
        let import = LiveImport::of(&*documents.refresh().await?, bucket)?;
        let import =
            import.ok_or_else(|| refuse("it already exists; delete it, or leave it out"))?;
        if import.is_cut_over {
            return Err(refuse(
                "it was cut over, and a pass would undo its clients' writes",
            ));
        }
        if import.source != source {
            return Err(refuse(
                "it follows another remote; end that with --cut-over --force",
            ));
        }
        if !options.dry_run {
            import.busy().map_or(Ok(()), |cause| Err(refuse(&cause)))?;
            // The condition excludes a concurrent pass or cut-over.
            edits.push(record.put(bucket, import.revision));
            edits.extend(settings.documents.iter().map(|(kind, body)| DocumentEdit {
                key: DocumentKey::bucket(bucket, kind),
                expected: None,
                body: body.clone(),
            }));
        }
    }
    let spec = JobSpec::CatchUp {
        bucket,
        source,
        options,
    };
    jobs::submit_with(metadata, env, spec, edits).await
}

/// The proof that a cut-over needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CutOver {
    /// The import is settled.
    Settled,
    /// None: the source is lost, or the import is abandoned.
    Forced,
}

/// Makes a bucket writable, resumes its lifecycle rules and ends its passes. Repeating it succeeds.
///
/// # Errors
/// `Failed` during a pass, or without the proof.
pub async fn cut_over(
    (metadata, env, documents): (&dyn MetadataClient, &Env, &DocumentCache),
    (name, bucket): (&str, BucketId),
    proof: CutOver,
) -> Result<(), JobError> {
    let refuse = |cause: &str| JobError::Failed(format!("cannot cut bucket {name} over: {cause}"));
    let import = LiveImport::of(&*documents.refresh().await?, bucket)?;
    let import = import.ok_or_else(|| refuse("`enfilade import` did not create it"))?;
    if import.is_cut_over {
        return Ok(());
    }
    import.busy().map_or(Ok(()), |cause| Err(refuse(&cause)))?;
    if !import.is_settled && proof == CutOver::Settled && !Bug::UnsettledCutOver.is_on() {
        return Err(refuse(
            "its last pass did not find it equal to the source, with all data copied; stop the \
             writes there, and run `enfilade import --cut-over`",
        ));
    }
    let record = Record {
        endpoint: import.endpoint,
        ..Record::new(import.source, import.is_settled)
    };
    let edits = vec![
        record.put(bucket, import.revision),
        DocumentEdit::delete(DocumentKey::bucket(bucket, READ_ONLY)),
    ];
    let outcome = jobs::edit(metadata, env, edits).await?;
    outcome
        .map(drop)
        .map_err(|refusal| refuse(&format!("{refusal}; retry")))
}

/// The ids of a version at the source and here.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VersionIds {
    /// The key.
    pub key: String,
    /// The id at the source.
    pub source: String,
    /// The id here.
    pub local: String,
    /// Whether it is a delete marker.
    pub is_marker: bool,
}

/// The imported versions of some keys after `after` whose ids have changed, and the last of those
/// keys unless the bucket ends there.
///
/// # Errors
/// `Retry` while the metadata is unavailable.
pub async fn version_ids(
    metadata: &dyn MetadataClient,
    bucket: BucketId,
    after: &str,
) -> Result<(Vec<VersionIds>, Option<String>), JobError> {
    let mut keys = LocalKeys::new(metadata.work(), bucket, after);
    keys.take(after).await?;
    let (mut all, mut scanned) = (Vec::new(), 0);
    while let Some(key) = keys.peek().await? {
        for record in keys.take(&key).await? {
            scanned += 1;
            let local = version_text(record.null_version, record.stamp);
            let source = record.extensions().imported().filter(|id| *id != local);
            all.extend(source.map(|source| VersionIds {
                key: key.clone(),
                source: source.to_owned(),
                local,
                is_marker: record.kind == VersionKind::DeleteMarker,
            }));
        }
        if scanned >= BATCH {
            return Ok((all, Some(key)));
        }
    }
    Ok((all, None))
}

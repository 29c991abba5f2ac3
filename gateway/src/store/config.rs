//! Bucket configurations: documents of the root group, parsed once per revision.

use std::any::{Any, TypeId};
use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use enfilade_core::api::document::{DocumentEdit, DocumentKey, Documents};
use enfilade_core::api::root::{Bucket, RootCommand};
use parking_lot::RwLock;
use s3s::S3Result;

use crate::front::s3::{Backend, errors};
use crate::store::remotes::RemoteKind;

/// A configuration that is stored as one document per bucket.
pub(crate) trait BucketConfig: Send + Sync + Sized + 'static {
    /// The kind of the document. It is stored, so it never changes.
    const KIND: &'static str;

    /// Parses a stored document.
    fn parse(body: &[u8]) -> Result<Self, String>;
}

/// The parsed form of the documents that requests have used.
#[derive(Default)]
pub(crate) struct ConfigCache(RwLock<Entries>);

#[derive(Default)]
struct Entries {
    /// The revision of the snapshot against which `parsed` was last pruned.
    pruned: u64,
    /// The number of documents parsed since then.
    added: usize,
    parsed: HashMap<(DocumentKey, TypeId), Entry>,
}

struct Entry {
    revision: u64,
    value: Arc<dyn Any + Send + Sync>,
}

impl ConfigCache {
    /// The parsed document, or `None` if it does not exist.
    fn get<T: BucketConfig>(
        &self,
        documents: &Documents,
        key: DocumentKey,
    ) -> Result<Option<Arc<T>>, String> {
        let Some(document) = documents.get(&key) else {
            return Ok(None);
        };
        let (key, revision) = ((key, TypeId::of::<T>()), document.revision);
        if let Some(entry) = self.0.read().parsed.get(&key)
            && entry.revision == revision
            && let Ok(value) = Arc::clone(&entry.value).downcast()
        {
            return Ok(Some(value));
        }
        let parsed = Arc::new(T::parse(&document.body)?);
        let mut entries = self.0.write();
        entries.added += 1;
        // Pruning visits all entries, so it waits until half of them are new.
        if entries.pruned < documents.revision() && entries.added > entries.parsed.len() / 2 {
            entries.added = 0;
            entries.pruned = documents.revision();
            entries
                .parsed
                .retain(|(key, _), _| documents.get(key).is_some());
        }
        let value = parsed.clone();
        entries.parsed.insert(key, Entry { revision, value });
        Ok(Some(parsed))
    }
}

impl Backend {
    /// A configuration of a bucket, from the cached view.
    ///
    /// # Errors
    /// 500 when the document does not parse. Treating it as absent could lift a restriction.
    pub(crate) fn config<T: BucketConfig>(&self, bucket: &Bucket) -> S3Result<Option<Arc<T>>> {
        let key = DocumentKey::bucket(bucket.id, T::KIND);
        self.configs
            .get(&self.view.documents(), key)
            .map_err(|cause| {
                let cause = format!("bucket {}, {}: {cause}", bucket.name, T::KIND);
                errors::internal("failed to parse a stored bucket configuration", cause)
            })
    }

    /// As [`Self::config`], but sees every change that any gateway has acknowledged.
    ///
    /// # Errors
    /// Also 503 when the metadata service is unavailable.
    pub(crate) async fn latest_config<T: BucketConfig>(
        &self,
        bucket: &Bucket,
    ) -> S3Result<Option<Arc<T>>> {
        self.root().await?;
        self.config(bucket)
    }

    /// Checks that a new configuration names only registered remotes of one kind.
    ///
    /// # Errors
    /// `InvalidArgument` otherwise.
    pub(crate) async fn require_remotes(&self, kind: RemoteKind, names: &[&str]) -> S3Result<()> {
        self.root().await?;
        let is_usable = |name: &str| {
            let found = self.remotes.named(name);
            found.is_some_and(|remote| remote.kind == kind && !remote.removing)
        };
        let Some(name) = names.iter().find(|name| !is_usable(name)) else {
            return Ok(());
        };
        let noun = match kind {
            RemoteKind::Webhook => "webhook",
            _ => "remote bucket",
        };
        Err(errors::invalid_argument(format!(
            "No {noun} is named {name:?}. An administrator registers one with `enfilade remote add`"
        )))
    }

    /// Stores or replaces a configuration, which this gateway applies at once.
    ///
    /// # Errors
    /// 501 below cluster level 2; see also [`errors::root_refusal`].
    pub(crate) async fn put_config(
        &self,
        bucket: &Bucket,
        kind: &str,
        body: Bytes,
    ) -> S3Result<()> {
        let key = DocumentKey::bucket(bucket.id, kind);
        self.edit_config(DocumentEdit::put(key, body)).await
    }

    /// Deletes a configuration, if it exists.
    ///
    /// # Errors
    /// As for [`Self::put_config`].
    pub(crate) async fn delete_config(&self, bucket: &Bucket, kind: &str) -> S3Result<()> {
        let key = DocumentKey::bucket(bucket.id, kind);
        self.edit_config(DocumentEdit::delete(key)).await
    }

    async fn edit_config(&self, edit: DocumentEdit) -> S3Result<()> {
        self.require_level_2("Changing this bucket configuration")?;
        let command = RootCommand::EditDocuments {
            edits: vec![edit],
            expected: None,
        };
        let outcome = self.metadata.root(self.request(), command).await;
        let outcome = outcome.map_err(errors::metadata)?;
        self.root().await?;
        outcome.map(|_| ()).map_err(errors::root_refusal)
    }
}

#[cfg(test)]
mod tests {
    use enfilade_core::api::document::Document;
    use enfilade_placement::BucketId;

    use super::*;

    struct Empty;

    impl BucketConfig for Empty {
        const KIND: &'static str = "empty";

        fn parse(_: &[u8]) -> Result<Self, String> {
            Ok(Self)
        }
    }

    #[test]
    fn pruning_is_rare_and_bounds_the_entries_of_deleted_documents() {
        const LIVE: u64 = 64;
        let key = |number| DocumentKey::bucket(BucketId::new(number), Empty::KIND);
        let (cache, mut prunings) = (ConfigCache::default(), 0);
        for newest in LIVE..LIVE + 640 {
            let document = |revision| {
                let body = Bytes::new();
                (key(revision), Document { revision, body })
            };
            let documents = (newest - LIVE + 1..=newest).map(document).collect();
            assert!(
                cache
                    .get::<Empty>(&documents, key(newest))
                    .unwrap()
                    .is_some()
            );
            let entries = cache.0.read();
            prunings += u32::from(entries.pruned == newest);
            assert!(entries.parsed.len() as u64 <= 2 * LIVE + 2);
        }
        assert!(prunings < 20, "{prunings}");
    }
}

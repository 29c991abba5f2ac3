//! Bucket configurations: documents of the root group, parsed once per revision.

use std::any::{Any, TypeId};
use std::collections::HashMap;
use std::sync::Arc;

use enfilade_meta::api::document::TypedDocument;
use enfilade_meta::api::document::Unreadable;
use enfilade_meta::api::document::{DocumentKey, Documents};
use enfilade_meta::api::root::Bucket;
use parking_lot::RwLock;

use crate::store::remotes::Remote;
use crate::store::{Store, StoreResult};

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
    fn get<T: TypedDocument>(
        &self,
        documents: &Documents,
        key: DocumentKey,
    ) -> Result<Option<Arc<T>>, Unreadable> {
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
        let Some(parsed) = documents.read_at::<T>(key.0.clone())?.map(Arc::new) else {
            return Ok(None);
        };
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

impl Store {
    /// Whether a bucket has any document.
    pub(crate) fn is_configured(&self, bucket: &Bucket) -> bool {
        self.view.documents().of_bucket(bucket.id).next().is_some()
    }

    /// A configuration of a bucket, from the cached view.
    ///
    /// # Errors
    /// When the document does not parse. Treating it as absent could lift a restriction.
    pub(crate) fn config<T: TypedDocument>(&self, bucket: &Bucket) -> StoreResult<Option<Arc<T>>> {
        let key = DocumentKey::bucket(bucket.id, T::KIND);
        Ok(self.configs.get(&self.view.documents(), key)?)
    }

    /// The remote that a configuration names; `None` if it has been removed.
    ///
    /// # Errors
    /// When its document does not parse.
    pub(crate) fn destination(&self, name: &str) -> StoreResult<Option<Arc<Remote>>> {
        let key = DocumentKey::cluster(Remote::KIND, name);
        Ok(self.configs.get(&self.view.documents(), key)?)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use enfilade_meta::api::document::Document;
    use enfilade_placement::BucketId;

    use super::*;

    struct Empty;

    impl TypedDocument for Empty {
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

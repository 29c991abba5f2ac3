//! A process's copy of all documents, kept up to date incrementally.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use enfilade_net::Backoff;
use enfilade_placement::RequestId;
use parking_lot::Mutex;

use crate::api::document::{DocumentEdit, DocumentPage, DocumentQuery, Documents};
use crate::api::error::MetadataError;
use crate::api::root::{RootCommand, RootRefusal};
use crate::api::snapshots::Snapshots;
use crate::api::{MetadataClient, Result};
use crate::env::Env;

/// The conflicts after which an update gives up, and the pauses between its attempts.
const ATTEMPTS_MAX: usize = 200;
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(64);

/// Caches the documents. It has no worker: callers decide when to refresh it.
pub struct DocumentCache {
    metadata: Arc<dyn MetadataClient>,
    /// If set, documents of other kinds are left out.
    kinds: Option<&'static [&'static str]>,
    current: ArcSwap<Documents>,
    /// Locked while `current` is replaced.
    snapshots: Mutex<Snapshots<Documents>>,
    /// Held while loading several pages, so that concurrent callers do not each build a copy.
    loading: tokio::sync::Mutex<()>,
}

impl DocumentCache {
    /// Creates an empty cache.
    pub fn new(metadata: Arc<dyn MetadataClient>) -> Self {
        Self {
            metadata,
            kinds: None,
            current: ArcSwap::default(),
            snapshots: Mutex::default(),
            loading: tokio::sync::Mutex::default(),
        }
    }

    /// Creates an empty cache that keeps only the documents of some kinds.
    pub fn of_kinds(metadata: Arc<dyn MetadataClient>, kinds: &'static [&'static str]) -> Self {
        Self {
            kinds: Some(kinds),
            ..Self::new(metadata)
        }
    }

    /// The last snapshot, however stale; empty before the first refresh.
    pub fn current(&self) -> Arc<Documents> {
        self.current.load_full()
    }

    /// Returns a snapshot that includes every edit acknowledged before the call. Only changes are
    /// transferred.
    ///
    /// # Errors
    /// When a metadata request fails. The cached snapshot is then unchanged.
    pub async fn refresh(&self) -> Result<Arc<Documents>> {
        let since = self.current().revision();
        let page = self.page(DocumentQuery::Since(since)).await?;
        if page.next.is_none() {
            let mut snapshots = self.snapshots.lock();
            let cached = snapshots.current().revision();
            // The page lists every change after `since`, so it applies to later revisions too.
            if (since..page.revision).contains(&cached) {
                snapshots.update(move |documents| documents.advance(&page));
                self.current.store(Arc::clone(snapshots.current()));
            }
            if cached >= since {
                return Ok(self.current());
            }
        }
        self.load().await
    }

    /// Applies edits atomically, then returns a snapshot that includes them. With `expected`, they
    /// are refused unless [`Documents::revision`] still has that value.
    ///
    /// # Errors
    /// When a metadata request fails. If the refresh fails, the edits
    /// were applied nevertheless. After [`RootRefusal::StaleDocument`], refresh and decide again.
    pub async fn edit(
        &self,
        env: &Env,
        edits: Vec<DocumentEdit>,
        expected: Option<u64>,
    ) -> Result<std::result::Result<Arc<Documents>, RootRefusal>> {
        let request = RequestId::new(env.random.next_u128());
        let command = RootCommand::EditDocuments { edits, expected };
        match self.metadata.root(request, command).await? {
            Ok(_) => self.refresh().await.map(Ok),
            Err(refusal) => Ok(Err(refusal)),
        }
    }

    /// Commits the edits that `decide` derives from the latest documents, and returns its result.
    /// If another change comes first, it decides again. Edits that expect a revision conflict only
    /// with changes to those documents; without any, every change conflicts.
    ///
    /// # Errors
    /// Those of `decide` and of [`Self::edit`]; [`RootRefusal::StaleDocument`] if it never wins.
    pub async fn update<T, E, F>(
        &self,
        env: &Env,
        mut decide: impl FnMut(Arc<Documents>) -> F,
    ) -> std::result::Result<T, E>
    where
        F: Future<Output = std::result::Result<(Vec<DocumentEdit>, T), E>>,
        E: From<MetadataError> + From<RootRefusal>,
    {
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        for _ in 0..ATTEMPTS_MAX {
            let documents = self.refresh().await?;
            let revision = documents.revision();
            let (edits, result) = decide(documents).await?;
            if edits.is_empty() {
                return Ok(result);
            }
            let is_guarded = edits.iter().any(|edit| edit.expected.is_some());
            let expected = (!is_guarded).then_some(revision);
            match self.edit(env, edits, expected).await? {
                Ok(_) => return Ok(result),
                Err(RootRefusal::StaleDocument) => {}
                Err(refusal) => return Err(refusal.into()),
            }
            let pause = backoff.failed_with_jitter(env.random.next_u64());
            env.clock.sleep(pause).await;
        }
        Err(RootRefusal::StaleDocument.into())
    }

    async fn page(&self, query: DocumentQuery) -> Result<DocumentPage> {
        let mut page = self.metadata.documents(query).await?;
        if let Some(kinds) = self.kinds {
            let entries = &mut page.entries;
            entries.retain(|(key, _)| kinds.contains(&key.kind.as_str()));
        }
        Ok(page)
    }

    /// Follows pages to the end. Each is read at its own revision, so a scan is followed by the
    /// changes since its first page, which makes the result consistent.
    async fn load(&self) -> Result<Arc<Documents>> {
        let _loading = self.loading.lock().await;
        let mut documents = Documents::clone(&self.current());
        let base = documents.revision();
        let mut next = Some(DocumentQuery::Since(base));
        let mut scan_began = None;
        while let Some(query) = next {
            let restarts = query == DocumentQuery::Scan(None);
            let mut page = self.page(query).await?;
            if restarts {
                documents = Documents::default();
                scan_began = Some(page.revision);
            }
            next = page.next.take();
            next = next.or_else(|| scan_began.take().map(DocumentQuery::Since));
            documents.apply(&page);
        }
        Ok(self.publish(base, documents))
    }

    /// Caches a snapshot derived from revision `base`, unless a concurrent refresh has cached a
    /// newer one.
    fn publish(&self, base: u64, documents: Documents) -> Arc<Documents> {
        let mut snapshots = self.snapshots.lock();
        let cached = snapshots.current().revision();
        if cached == base || documents.revision() > cached {
            *snapshots = Snapshots::new(Arc::new(documents));
            self.current.store(Arc::clone(snapshots.current()));
        }
        self.current()
    }
}

impl std::fmt::Debug for DocumentCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "DocumentCache(revision {})", self.current().revision())
    }
}

#[cfg(test)]
mod tests;

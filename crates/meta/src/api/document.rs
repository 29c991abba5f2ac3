//! Documents: small named values in the root group, such as users, policies and bucket settings.
//!
//! The state machine does not interpret their bodies, so a new kind needs no new command. Processes
//! keep a full copy in a [`crate::client::documents::DocumentCache`].

mod typed;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use enfilade_placement::BucketId;
use serde::{Deserialize, Serialize};

pub use self::typed::{TypedDocument, Unreadable, from_json, from_postcard, from_text};
use super::encoding::{bytes_field, optional_bytes};

/// The kind of a bucket's object lock configuration. While it exists, versioning stays enabled.
pub const OBJECT_LOCK: &str = "object-lock";

/// The kind of the document of a bucket that holds the files of a NAS volume. While it exists,
/// versioning stays enabled.
pub const NAS_ATTACHMENT: &str = "nas-attachment";

/// The kind of the cluster document that exists while data spills to tiers. Garbage then has the
/// short grace period (PROTOCOLS 20).
pub const SPACE_SHORTAGE: &str = "space-shortage";

/// The kind of the cluster document that a conversion rewrites while it waits for the space that it
/// has released. Each change shortens the grace of garbage (PROTOCOLS 20).
pub const SPACE_WANTED: &str = "space-wanted";

/// Maximum size of a body, in bytes.
pub const BODY_MAX: usize = 256 << 10;

/// Maximum size of a kind or a name, in bytes.
pub const NAME_MAX: usize = 1024;

/// Maximum size of all documents together, in bytes.
pub const TOTAL_MAX: u64 = 64 << 20;

/// The part of [`TOTAL_MAX`] that bucket documents cannot use, so that bucket owners cannot prevent
/// changes to users and keys.
pub const CLUSTER_RESERVE: u64 = 8 << 20;

/// Maximum number of changed keys that a snapshot lists.
const CHANGES_MAX: usize = 1024;

/// The scope of a document.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Scope {
    /// The cluster.
    Cluster,
    /// A bucket. The document is deleted with it.
    Bucket(BucketId),
}

/// Identifies a document.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DocumentKey {
    /// The scope of the document.
    pub scope: Scope,
    /// Its kind, which determines the format of the body.
    pub kind: String,
    /// Its name; empty if the scope has only one document of the kind.
    pub name: String,
}

impl DocumentKey {
    /// The key of a cluster-wide document.
    pub fn cluster(kind: &str, name: &str) -> Self {
        Self {
            scope: Scope::Cluster,
            kind: kind.to_owned(),
            name: name.to_owned(),
        }
    }

    /// The key of a bucket's document.
    pub fn bucket(id: BucketId, kind: &str) -> Self {
        Self {
            scope: Scope::Bucket(id),
            kind: kind.to_owned(),
            name: String::new(),
        }
    }
}

/// A stored document.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Document {
    /// The revision of its last change: positive, unique among all documents, and never reused.
    pub revision: u64,
    /// Its content.
    #[serde(with = "bytes_field")]
    pub body: Bytes,
}

/// A change to one document.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DocumentEdit {
    /// The document.
    pub key: DocumentKey,
    /// The revision that it must have, 0 if it must not exist. `None` is unconditional.
    pub expected: Option<u64>,
    /// The new body. `None` deletes the document.
    #[serde(with = "optional_bytes")]
    pub body: Option<Bytes>,
}

impl DocumentEdit {
    /// Creates or replaces a document.
    pub fn put(key: DocumentKey, body: impl Into<Bytes>) -> Self {
        Self {
            key,
            expected: None,
            body: Some(body.into()),
        }
    }

    /// Deletes a document, if it exists.
    pub const fn delete(key: DocumentKey) -> Self {
        Self {
            key,
            expected: None,
            body: None,
        }
    }

    /// Makes the edit conditional on the document's revision; 0 requires that it does not exist.
    #[must_use]
    pub const fn expecting(mut self, revision: u64) -> Self {
        self.expected = Some(revision);
        self
    }
}

/// A request for a page of documents.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DocumentQuery {
    /// The documents that changed after a revision.
    Since(u64),
    /// All documents in storage order, starting after a key.
    Scan(Option<DocumentKey>),
    /// One document. The page is empty if it does not exist.
    Get(DocumentKey),
}

/// The response to a [`DocumentQuery`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DocumentPage {
    /// The revision of all documents when the page was read.
    pub revision: u64,
    /// Documents as of that revision. `None` marks a deleted one.
    pub entries: Vec<(DocumentKey, Option<Document>)>,
    /// The query to continue with; `None` at the end. A [`DocumentQuery::Since`] that is older than
    /// the change history continues with a scan from the start.
    pub next: Option<DocumentQuery>,
}

/// All documents at one revision.
#[derive(Debug, Clone, Default)]
pub struct Documents {
    revision: u64,
    documents: BTreeMap<DocumentKey, Document>,
    /// The keys of recent changes, each with the revision of the first snapshot that has it.
    changes: VecDeque<(u64, DocumentKey)>,
    /// All changes after this revision are in `changes`.
    changes_from: u64,
}

impl PartialEq for Documents {
    fn eq(&self, other: &Self) -> bool {
        self.revision == other.revision && self.documents == other.documents
    }
}

impl Eq for Documents {}

impl Documents {
    /// The revision of the last change to any document; 0 if there was none.
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// Looks up a document.
    pub fn get(&self, key: &DocumentKey) -> Option<&Document> {
        self.documents.get(key)
    }

    /// All documents, by key.
    pub fn iter(&self) -> impl Iterator<Item = (&DocumentKey, &Document)> {
        self.documents.iter()
    }

    /// The cluster-wide documents of a kind, by name.
    pub fn of_kind<'a>(
        &'a self,
        kind: &str,
    ) -> impl Iterator<Item = (&'a str, &'a Document)> + use<'a> {
        let first = DocumentKey::cluster(kind, "");
        self.documents
            .range(&first..)
            .take_while(move |(key, _)| key.scope == first.scope && key.kind == first.kind)
            .map(|(key, document)| (key.name.as_str(), document))
    }

    /// The documents of a bucket, by kind.
    pub fn of_bucket(&self, id: BucketId) -> impl Iterator<Item = (&str, &Document)> {
        self.documents
            .range(DocumentKey::bucket(id, "")..)
            .take_while(move |(key, _)| key.scope == Scope::Bucket(id))
            .map(|(key, document)| (key.kind.as_str(), document))
    }

    /// The documents of a kind in all buckets.
    pub fn of_buckets<'a>(
        &'a self,
        kind: &'a str,
    ) -> impl Iterator<Item = (BucketId, &'a Document)> {
        self.documents
            .range(DocumentKey::bucket(BucketId::new(0), "")..)
            .filter_map(move |(key, document)| match key.scope {
                Scope::Bucket(id) if key.kind == kind => Some((id, document)),
                _ => None,
            })
    }

    /// The keys of all documents that were written or deleted after `revision`, possibly with
    /// repetitions and others. `None` if that revision is too old, or newer than this snapshot.
    pub fn changed_since(&self, revision: u64) -> Option<impl Iterator<Item = &DocumentKey>> {
        let first = self.changes.partition_point(|(at, _)| *at <= revision);
        let is_known = (self.changes_from..=self.revision).contains(&revision);
        is_known.then(|| self.changes.range(first..).map(|(_, key)| key))
    }

    /// Applies a page that has all changes between this snapshot and its own revision.
    pub(crate) fn advance(&mut self, page: &DocumentPage) {
        self.write(page);
        let keys = page.entries.iter().map(|(key, _)| key.clone());
        self.changes.extend(keys.map(|key| (page.revision, key)));
        let surplus = self.changes.len().saturating_sub(CHANGES_MAX);
        if let Some((revision, _)) = self.changes.drain(..surplus).next_back() {
            self.changes_from = revision;
        }
    }

    /// Applies one of several pages. The result is a consistent snapshot only after the last page
    /// of changes.
    pub(crate) fn apply(&mut self, page: &DocumentPage) {
        self.write(page);
        self.changes.clear();
        self.changes_from = page.revision;
    }

    fn write(&mut self, page: &DocumentPage) {
        self.revision = page.revision;
        for (key, document) in &page.entries {
            match document {
                Some(document) => self.documents.insert(key.clone(), document.clone()),
                None => self.documents.remove(key),
            };
        }
    }
}

/// Builds a snapshot whose revision is that of its newest document.
impl FromIterator<(DocumentKey, Document)> for Documents {
    fn from_iter<I: IntoIterator<Item = (DocumentKey, Document)>>(documents: I) -> Self {
        let documents: BTreeMap<_, _> = documents.into_iter().collect();
        let newest = documents.values().map(|document| document.revision).max();
        Self {
            revision: newest.unwrap_or_default(),
            documents,
            changes: VecDeque::new(),
            changes_from: newest.unwrap_or_default(),
        }
    }
}

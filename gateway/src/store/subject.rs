//! The bucket or user to which a quota or a QoS policy applies.

use enfilade_meta::api::document::{Document, DocumentKey, Documents};
use enfilade_placement::BucketId;

/// The kind of quota documents.
pub const QUOTA: &str = "quota";

/// The name of the root user as a subject. No other user can have it.
pub const ROOT_USER: &str = "root";

/// A bucket or a user. Its documents are deleted with it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Subject {
    /// A bucket.
    Bucket(BucketId),
    /// A user, by name.
    User(String),
}

impl Subject {
    /// The key of the subject's document of a kind.
    pub fn key(&self, kind: &str) -> DocumentKey {
        match self {
            Self::Bucket(id) => DocumentKey::bucket(*id, kind),
            Self::User(name) => DocumentKey::cluster(kind, name),
        }
    }

    /// All subjects that have a document of a kind: first buckets, then users.
    pub fn all<'a>(
        documents: &'a Documents,
        kind: &'a str,
    ) -> impl Iterator<Item = (Self, &'a Document)> {
        let buckets = documents.of_buckets(kind);
        let users = documents.of_kind(kind);
        (buckets.map(|(id, document)| (Self::Bucket(id), document)))
            .chain(users.map(|(name, document)| (Self::User(name.to_owned()), document)))
    }

    /// `bucket` or `user`, for messages and metric labels.
    pub const fn scope(&self) -> &'static str {
        match self {
            Self::Bucket(_) => "bucket",
            Self::User(_) => "user",
        }
    }
}

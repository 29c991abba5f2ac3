//! Reads documents as values of their types.
//!
//! A document that does not parse is an error and never a default, which could lift a restriction.

use std::fmt::Display;
use std::str::FromStr;

use enfilade_placement::BucketId;
use serde::de::DeserializeOwned;

use super::{Document, DocumentKey, Documents, Scope};
use crate::api::encoding::decode;

/// The content of the documents of one kind.
pub trait TypedDocument: Send + Sync + Sized + 'static {
    /// The kind. It is stored, so it never changes.
    const KIND: &'static str;

    fn parse(body: &[u8]) -> Result<Self, String>;
}

/// Implements [`TypedDocument`] with a function such as [`from_json`].
#[macro_export]
macro_rules! typed_document {
    ($type:ty, $kind:expr, $parse:expr) => {
        impl $crate::api::document::TypedDocument for $type {
            const KIND: &'static str = $kind;

            fn parse(body: &[u8]) -> std::result::Result<Self, String> {
                $parse(body)
            }
        }
    };
}

pub fn from_json<T: DeserializeOwned>(body: &[u8]) -> Result<T, String> {
    serde_json::from_slice(body).map_err(|error| error.to_string())
}

pub fn from_postcard<T: DeserializeOwned>(body: &[u8]) -> Result<T, String> {
    decode(body).map_err(|error| error.to_string())
}

pub fn from_text<T: FromStr<Err: Display>>(body: &[u8]) -> Result<T, String> {
    let text = str::from_utf8(body).map_err(|error| error.to_string())?;
    text.parse().map_err(|error: T::Err| error.to_string())
}

/// A stored document that does not parse.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot read the stored setting {key}: {cause}; `enfilade doctor` shows the remedy")]
pub struct Unreadable {
    pub key: DocumentKey,
    pub cause: String,
}

/// `KIND`, `KIND/NAME` or `KIND@BUCKET_ID`.
impl Display for DocumentKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.scope {
            Scope::Bucket(id) => write!(f, "{}@{id}", self.kind),
            Scope::Cluster if self.name.is_empty() => f.write_str(&self.kind),
            Scope::Cluster => write!(f, "{}/{}", self.kind, self.name),
        }
    }
}

impl Document {
    fn parse<T: TypedDocument>(&self, key: impl FnOnce() -> DocumentKey) -> Result<T, Unreadable> {
        T::parse(&self.body).map_err(|cause| Unreadable { key: key(), cause })
    }
}

impl Documents {
    /// The document with this key, if it exists.
    pub fn read_at<T: TypedDocument>(&self, key: DocumentKey) -> Result<Option<T>, Unreadable> {
        let document = self.get(&key);
        document.map(|found| found.parse(|| key)).transpose()
    }

    /// A cluster-wide document. `name` is empty if there is only one of its kind.
    pub fn read<T: TypedDocument>(&self, name: &str) -> Result<Option<T>, Unreadable> {
        self.read_at(DocumentKey::cluster(T::KIND, name))
    }

    /// A document of a bucket.
    pub fn read_of<T: TypedDocument>(&self, bucket: BucketId) -> Result<Option<T>, Unreadable> {
        self.read_at(DocumentKey::bucket(bucket, T::KIND))
    }

    /// The cluster-wide documents of a type, by name.
    pub fn list<T: TypedDocument>(&self) -> impl Iterator<Item = (&str, Result<T, Unreadable>)> {
        let all = self.of_kind(T::KIND);
        all.map(|(name, found)| (name, found.parse(|| DocumentKey::cluster(T::KIND, name))))
    }

    /// The documents of a type in all buckets.
    pub fn list_of_buckets<T: TypedDocument>(
        &self,
    ) -> impl Iterator<Item = (BucketId, Result<T, Unreadable>)> {
        let all = self.of_buckets(T::KIND);
        all.map(|(id, found)| (id, found.parse(|| DocumentKey::bucket(id, T::KIND))))
    }

    /// The documents of a type, in any scope, that do not parse.
    pub fn unreadable<T: TypedDocument>(&self) -> Vec<Unreadable> {
        let of_cluster = self.list::<T>().filter_map(|(_, read)| read.err());
        let of_buckets = self
            .list_of_buckets::<T>()
            .filter_map(|(_, read)| read.err());
        of_cluster.chain(of_buckets).collect()
    }

    /// The revision of a document, as [`super::DocumentEdit::expecting`] takes it.
    pub fn revision_of(&self, key: &DocumentKey) -> u64 {
        self.get(key).map_or(0, |document| document.revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq)]
    struct Count(u8);

    typed_document!(Count, "count", |body| from_text(body).map(Count));

    #[test]
    fn an_unreadable_document_is_an_error_and_its_neighbours_are_not() {
        let bucket = BucketId::new(7);
        let stored = [
            (DocumentKey::cluster("count", "bad"), "x"),
            (DocumentKey::cluster("count", "good"), "3"),
            (DocumentKey::bucket(bucket, "count"), "300"),
        ];
        let documents = Documents::from_iter(stored.map(|(key, body)| {
            let (revision, body) = (1, body.into());
            (key, Document { revision, body })
        }));
        assert_eq!(documents.read("good"), Ok(Some(Count(3))));
        assert_eq!(documents.read::<Count>("absent"), Ok(None));
        assert!(documents.read::<Count>("bad").is_err());
        assert!(documents.read_of::<Count>(bucket).is_err());
        let names = documents.unreadable::<Count>().into_iter();
        assert_eq!(
            Vec::from_iter(names.map(|it| it.key.to_string())),
            ["count/bad".to_owned(), format!("count@{bucket}")]
        );
    }
}

//! Pages of a bucket's objects or versions.

use std::cmp::Reverse;

use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::RemoteError;
use crate::xml::Element;

/// An object, a version or a delete marker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The key, without the remote's prefix.
    pub key: String,
    /// The version id, which may be `null`; `None` in a listing of objects.
    pub version: Option<String>,
    /// Whether this is the newest version of its key.
    pub latest: bool,
    /// Whether this is a delete marker.
    pub marker: bool,
    /// The length in bytes.
    pub len: u64,
    /// The ETag without quotes.
    pub etag: String,
    /// The modification time, in milliseconds since the Unix epoch.
    pub modified_ms: u64,
    /// The storage class.
    pub class: String,
}

/// A position in a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cursor {
    /// After all versions of this key, which lacks the remote's prefix. It stays valid across
    /// restarts.
    Key(String),
    /// Where the store ended a page of versions. The markers are opaque, and only sent back:
    /// MinIO's key marker, for one, is not a key.
    Markers {
        /// The `NextKeyMarker`.
        key: String,
        /// The `NextVersionIdMarker`.
        version: Option<String>,
    },
}

impl Cursor {
    /// The key marker and the version marker of a request to a remote with this prefix.
    pub(super) fn markers(&self, prefix: &str) -> (String, Option<&str>) {
        match self {
            Self::Key(key) => (format!("{prefix}{key}"), None),
            Self::Markers { key, version } => (key.clone(), version.as_deref()),
        }
    }
}

/// Entries in key order; the versions of a key are ordered from newest to oldest.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Page {
    /// The entries. A page before the last one may be empty.
    pub entries: Vec<Entry>,
    /// The start of the next page; `None` at the end.
    pub next: Option<Cursor>,
}

impl Page {
    /// Narrows a page of the keys that begin with `key` to the versions of `key` itself. They come
    /// first, so the listing ends with the first entry of another key.
    #[must_use]
    pub fn only(mut self, key: &str) -> Self {
        if self.entries.iter().any(|entry| entry.key != key) {
            self.entries.retain(|entry| entry.key == key);
            self.next = None;
        }
        self
    }
}

pub(super) fn malformed(field: &str) -> RemoteError {
    RemoteError::Unavailable(format!("the response has no valid {field}"))
}

/// A response to ListObjectsV2 or ListObjectVersions.
pub(super) struct Listing<'a> {
    pub(super) root: &'a Element,
    pub(super) prefix: &'a str,
}

impl Listing<'_> {
    /// A missing flag is an error: taking it for the end would silently drop objects.
    pub(super) fn is_truncated(&self) -> Result<bool, RemoteError> {
        let flag = self.root.get("IsTruncated").map(str::trim);
        let flag = flag.and_then(|flag| flag.parse().ok());
        flag.ok_or_else(|| malformed("IsTruncated"))
    }

    /// The text of a field that `encoding-type` applies to.
    pub(super) fn decoded(&self, parent: &Element, field: &str) -> Result<String, RemoteError> {
        let text = parent.get(field).ok_or_else(|| malformed(field))?;
        if self.root.get("EncodingType") != Some("url") {
            return Ok(text.to_owned());
        }
        let spaced = text.replace('+', " ");
        let decoded = percent_decode_str(&spaced).decode_utf8();
        Ok(decoded.map_err(|_| malformed(field))?.into_owned())
    }

    /// The key of an entry, without the prefix.
    fn key(&self, entry: &Element) -> Result<String, RemoteError> {
        let key = self.decoded(entry, "Key")?;
        let relative = key.strip_prefix(self.prefix);
        relative.map(str::to_owned).ok_or_else(|| malformed("Key"))
    }

    /// Some stores send versions and delete markers as two lists. Merging keeps the order of each.
    pub(super) fn entries(&self) -> Result<Vec<Entry>, RemoteError> {
        let (mut versions, mut markers) = (Vec::new(), Vec::new());
        for (position, element) in self.root.children.iter().enumerate() {
            match element.name.as_str() {
                "Contents" | "Version" => versions.push((self.entry(element)?, position)),
                "DeleteMarker" => markers.push((self.entry(element)?, position)),
                _ => {}
            }
        }
        fn rank((entry, position): &(Entry, usize)) -> (&str, bool, Reverse<u64>, usize) {
            let age = Reverse(entry.modified_ms);
            (&entry.key, !entry.latest, age, *position)
        }
        let mut markers = markers.into_iter().peekable();
        let mut merged = Vec::new();
        for version in versions {
            while let Some((marker, _)) = markers.next_if(|marker| rank(marker) < rank(&version)) {
                merged.push(marker);
            }
            merged.push(version.0);
        }
        merged.extend(markers.map(|(marker, _)| marker));
        Ok(merged)
    }

    fn entry(&self, element: &Element) -> Result<Entry, RemoteError> {
        let field = |name| element.get(name).map(str::trim);
        let (marker, plain) = (element.name == "DeleteMarker", element.name == "Contents");
        let modified_ms = field("LastModified")
            .and_then(|text| OffsetDateTime::parse(text, &Rfc3339).ok())
            .map(|time| u64::try_from(time.unix_timestamp_nanos() / 1_000_000).unwrap_or(0));
        let len = field("Size").and_then(|size| size.parse().ok());
        let version = field("VersionId").filter(|id| !id.is_empty());
        Ok(Entry {
            key: self.key(element)?,
            version: (!plain).then(|| version.unwrap_or("null").to_owned()),
            latest: plain || field("IsLatest") == Some("true"),
            marker,
            len: len
                .or(marker.then_some(0))
                .ok_or_else(|| malformed("Size"))?,
            etag: field("ETag").unwrap_or("").trim_matches('"').to_owned(),
            modified_ms: modified_ms.ok_or_else(|| malformed("LastModified"))?,
            class: field("StorageClass").unwrap_or("STANDARD").to_owned(),
        })
    }
}

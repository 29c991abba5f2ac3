//! The requests that a volume sends. `routes` sends them to a cluster, and the model test has a
//! bucket in memory.

use std::ops::Range;

use anyhow::Result;
use bytes::Bytes;
use enfilade_remote::RemoteError;
use enfilade_remote::s3::{Cursor, Page};
use http::HeaderMap;
use serde_json::Value;

use crate::mark::Object;

pub(crate) type Reply<T> = Result<T, RemoteError>;

/// A versioned bucket, and the admin API of its cluster. All calls block.
///
/// A request that may be repeated is, until a deadline. After any error, it may have taken effect.
pub(crate) trait Bucket: Send + Sync {
    /// The requests that are worth sending at once.
    fn workers(&self) -> usize;
    /// Why no address of the cluster responds.
    fn outage(&self) -> Option<String>;

    fn probe(&self) -> Reply<()>;
    fn head(&self, key: &str, version: Option<&str>) -> Reply<HeaderMap>;
    /// Passes exactly a range of exactly this version to `take`, in order.
    fn get(
        &self,
        object: &Object,
        range: Range<u64>,
        take: &mut dyn FnMut(Bytes) -> Result<()>,
    ) -> Result<()>;
    /// A page of the versions and delete markers below a prefix, each key's from the newest.
    fn list(&self, prefix: &str, after: Option<&Cursor>) -> Reply<Page>;
    fn delete(&self, key: &str, version: Option<&str>, headers: &HeaderMap) -> Reply<()>;

    /// Sent once, because a repetition could write a second version.
    fn put(&self, key: &str, headers: &HeaderMap, body: &Bytes) -> Reply<HeaderMap>;
    fn create_upload(&self, key: &str, headers: &HeaderMap) -> Reply<String>;
    fn put_part(&self, key: &str, upload: &str, number: u32, body: &Bytes) -> Reply<HeaderMap>;
    /// Sent once. Returns the headers and the ETag.
    fn complete_upload(
        &self,
        key: &str,
        upload: &str,
        etags: &[String],
    ) -> Reply<(HeaderMap, String)>;
    fn abort_upload(&self, key: &str, upload: &str) -> Reply<()>;

    /// Posts to a path below `/admin/v1/`.
    fn post(&self, path: &str, body: &Value) -> Result<Value>;
    /// The epoch in which the volume is attached, even if its key is refused.
    fn epoch(&self) -> Result<Option<u32>>;
}

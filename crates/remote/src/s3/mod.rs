//! An S3 client for buckets whose keys others chose.
//!
//! object_store normalises paths and cannot list versions. This client sends every key exactly as
//! given, including `//`, `..` and a trailing `/`, and avoids `aws-chunked` bodies, which some
//! stores keep with their framing; only the load generator sends them. Requests are retried, so a
//! write may be applied twice.

mod listing;
mod request;
mod server;
#[cfg(test)]
mod tests;
mod trailer;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use http::header::{CONTENT_RANGE, ETAG, IF_MATCH, RANGE};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use object_store::aws::AwsCredentialProvider;
use quick_xml::escape::escape;

pub use self::listing::{Cursor, Entry, Page};
use self::listing::{Listing, malformed};
pub(crate) use self::request::PATH;
pub use self::request::content_md5;
use self::request::{Request, invalid};
pub use self::trailer::checksum_crc32;
use crate::endpoint::key_prefix;
use crate::error::printable;
use crate::transport::{ACCEPT_MARKERS, Transport, exactly, retry_config};
use crate::{
    ByteStream, Credentials, Endpoint, Location, Meter, Options, RemoteError, RemoteFailure,
};

/// Some stores copy all parts before they complete an upload.
const COMPLETE_TIMEOUT: Duration = Duration::from_secs(600);
/// The number of consecutive empty pages after which a listing fails.
const EMPTY_PAGES_MAX: usize = 10_000;

/// The client of one bucket. Keys are relative to its prefix. Clones share the connections.
#[derive(Clone)]
pub struct S3Client {
    pub(crate) credentials: Option<AwsCredentialProvider>,
    transport: Transport,
    location: String,
    url: String,
    /// The explicit endpoint, without a trailing slash.
    server: Option<String>,
    bucket: String,
    /// Empty, or with a trailing slash.
    prefix: String,
    region: String,
    retries: usize,
    lacks_preconditions: Arc<AtomicBool>,
}

impl S3Client {
    /// Creates the client, without a request.
    pub fn open(endpoint: &Endpoint, credentials: &Credentials) -> Result<Self, RemoteError> {
        Self::open_with(endpoint, credentials, &Options::default(), Meter::default())
    }

    /// Like [`Self::open`], with options and a meter.
    pub fn open_with(
        endpoint: &Endpoint,
        credentials: &Credentials,
        options: &Options,
        meter: Meter,
    ) -> Result<Self, RemoteError> {
        let Location::S3 { bucket, prefix } = &endpoint.location else {
            let text = "a remote bucket needs an s3:// URL";
            return Err(RemoteError::Rejected(text.to_owned()));
        };
        let transport = Transport::new(endpoint, options, meter)?;
        Ok(Self {
            credentials: credentials.for_s3(endpoint.s3_region(), &transport)?,
            transport,
            location: endpoint.location.to_string(),
            url: endpoint.s3_url(bucket, options),
            server: endpoint.server().map(str::to_owned),
            bucket: bucket.clone(),
            prefix: key_prefix(prefix),
            region: endpoint.s3_region().to_owned(),
            retries: retry_config().max_retries,
            lacks_preconditions: Arc::default(),
        })
    }

    /// The same client, but it reports every failure instead of retrying.
    #[must_use]
    pub fn without_retries(&self) -> Self {
        Self {
            retries: 0,
            ..self.clone()
        }
    }

    /// A flag for callers that have found that the store refuses conditional uploads. Clones share
    /// it, so that only one body is sent in vain.
    pub fn lacks_preconditions(&self) -> &AtomicBool {
        &self.lacks_preconditions
    }

    /// Creates the bucket in the client's region.
    pub async fn create_bucket(&self) -> Result<(), RemoteFailure> {
        let mut request = Request::bucket(self, "create").method(Method::PUT);
        if self.region != "us-east-1" {
            let xml = format!(
                "<CreateBucketConfiguration><LocationConstraint>{}</LocationConstraint>\
                 </CreateBucketConfiguration>",
                self.region
            );
            request = request.body(vec![xml.into()]).await;
        }
        request.finish().await.map(drop)
    }

    /// Deletes the bucket, which must be empty.
    pub async fn delete_bucket(&self) -> Result<(), RemoteFailure> {
        let request = Request::bucket(self, "delete").method(Method::DELETE);
        request.finish().await.map(drop)
    }

    fn listing(&self, below: &str) -> Request<'_> {
        Request::bucket(self, "list")
            .query("encoding-type", "url")
            .query("prefix", format!("{}{below}", self.prefix).as_str())
    }

    /// Checks, without a write, that the bucket can be listed.
    pub async fn probe(&self) -> Result<(), RemoteFailure> {
        let request = self
            .listing("")
            .query("list-type", "2")
            .query("max-keys", "1");
        request.xml(&["ListBucketResult"]).await.map(drop)
    }

    /// Lists the current objects after the cursor. The folder object of the prefix is left out.
    pub async fn list(&self, after: Option<&Cursor>) -> Result<Page, RemoteFailure> {
        let start = after.map(|cursor| cursor.markers(&self.prefix).0);
        let mut token: Option<String> = None;
        for _ in 0..EMPTY_PAGES_MAX {
            let request = self.listing("").query("list-type", "2");
            let request = match &token {
                Some(token) => request.query("continuation-token", token.as_str()),
                None => request.query("start-after", start.as_deref()),
            };
            let (_, root) = request.xml(&["ListBucketResult"]).await?;
            let root = &root;
            let prefix = self.prefix.as_str();
            let listing = Listing { root, prefix };
            let entries = listing.entries()?;
            if !listing.is_truncated()? {
                return Ok(page(entries, after, None)?);
            }
            if let Some(last) = entries.last() {
                let next = Cursor::Key(last.key.clone());
                return Ok(page(entries, after, Some(next))?);
            }
            let next = root.get("NextContinuationToken");
            token = Some(
                next.ok_or_else(|| malformed("NextContinuationToken"))?
                    .to_owned(),
            );
        }
        Err(malformed("end").into())
    }

    /// Lists the versions and delete markers after the cursor. A key may span pages.
    pub async fn list_versions(&self, after: Option<&Cursor>) -> Result<Page, RemoteFailure> {
        self.versions_below("", after).await
    }

    /// Lists the versions and delete markers of one key, newest first.
    pub async fn versions_of(&self, key: &str) -> Result<Vec<Entry>, RemoteFailure> {
        let mut entries = Vec::new();
        let mut after = None;
        loop {
            let page = self.versions_below(key, after.as_ref()).await?.only(key);
            entries.extend(page.entries);
            after = page.next;
            if after.is_none() {
                return Ok(entries);
            }
        }
    }

    /// As [`Self::list_versions`], for the keys that begin with `below`.
    pub async fn versions_below(
        &self,
        below: &str,
        after: Option<&Cursor>,
    ) -> Result<Page, RemoteFailure> {
        let (key, version) = after.map(|cursor| cursor.markers(&self.prefix)).unzip();
        let request = self.listing(below).query("versions", "");
        let request = request.query("key-marker", key.as_deref());
        let request = request.query("version-id-marker", version.flatten());
        let names = ["ListVersionsResult", "ListObjectVersionsResult"];
        let (_, root) = request.xml(&names).await?;
        let root = &root;
        let prefix = self.prefix.as_str();
        let listing = Listing { root, prefix };
        let mut next = None;
        if listing.is_truncated()? {
            let version = root.get("NextVersionIdMarker").filter(|id| !id.is_empty());
            next = Some(Cursor::Markers {
                key: listing.decoded(root, "NextKeyMarker")?,
                version: version.map(str::to_owned),
            });
        }
        Ok(page(listing.entries()?, after, next)?)
    }

    /// Whether versioning is enabled or suspended. A store without versioning gives `false`.
    pub async fn is_versioned(&self) -> Result<bool, RemoteFailure> {
        let request = Request::bucket(self, "read the versioning of").query("versioning", "");
        match request.xml(&["VersioningConfiguration"]).await {
            Ok((_, root)) => Ok(matches!(root.get("Status"), Some("Enabled" | "Suspended"))),
            Err(error) if error.has_status(StatusCode::NOT_IMPLEMENTED) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Returns the headers of an object.
    pub async fn head(&self, key: &str, version: Option<&str>) -> Result<HeaderMap, RemoteFailure> {
        let request = Request::object(self, Method::HEAD, key);
        request.query("versionId", version).finish().await
    }

    /// As [`Self::head`], but also returns the headers of a delete marker, which include
    /// `x-amz-delete-marker: true`.
    pub async fn head_with_markers(
        &self,
        key: &str,
        version: Option<&str>,
    ) -> Result<HeaderMap, RemoteFailure> {
        let mut headers = HeaderMap::new();
        headers.insert(ACCEPT_MARKERS, HeaderValue::from_static("true"));
        let request = Request::object(self, Method::HEAD, key).headers(headers);
        request.query("versionId", version).finish().await
    }

    /// Reads an object or exactly `range` of it. Another ETag than `if_match`, or a shorter
    /// object, is [`RemoteError::Changed`], even if the store ignores the condition.
    pub async fn get(
        &self,
        key: &str,
        version: Option<&str>,
        range: Option<Range<u64>>,
        if_match: Option<&str>,
    ) -> Result<(HeaderMap, ByteStream), RemoteFailure> {
        if range.as_ref().is_some_and(Range::is_empty) {
            let headers = self.head(key, version).await?;
            return Ok((headers, futures::stream::empty().boxed()));
        }
        let value = |text: String| HeaderValue::try_from(text).map_err(|error| invalid(&error));
        let span = |range: &Range<u64>| format!("{}-{}", range.start, range.end - 1);
        let if_match = if_match.map(|etag| etag.trim_matches('"'));
        let mut headers = HeaderMap::new();
        if let Some(range) = &range {
            headers.insert(RANGE, value(format!("bytes={}", span(range)))?);
        }
        if let Some(etag) = if_match {
            headers.insert(IF_MATCH, value(format!("\"{etag}\""))?);
        }
        let request = Request::object(self, Method::GET, key).query("versionId", version);
        let (head, body) = request.headers(headers).send().await?.into_parts();
        let header = |name| head.headers.get(name).and_then(|value| value.to_str().ok());
        let changed = |cause: &str| {
            let subject = format!("cannot GET {}/{}", self.location, printable(key));
            Err(RemoteError::Changed(format!("{subject}: {cause}")).into())
        };
        let etag = header(ETAG).map(|etag| etag.trim_matches('"'));
        if if_match.zip(etag).is_some_and(|(want, got)| want != got) {
            return changed("its ETag has changed");
        }
        let len = range
            .as_ref()
            .map_or(u64::MAX, |range| range.end - range.start);
        let body = self.transport.meter.limit(body, len);
        let Some(range) = range else {
            return Ok((head.headers, body));
        };
        let fits = match header(CONTENT_RANGE) {
            Some(sent) => sent.starts_with(&format!("bytes {}/", span(&range))),
            None => range.start == 0,
        };
        match fits {
            true => Ok((head.headers, exactly(body, &range))),
            false => changed("the response holds another range than requested"),
        }
    }

    /// Returns the tags of an object.
    pub async fn tags(
        &self,
        key: &str,
        version: Option<&str>,
    ) -> Result<Vec<(String, String)>, RemoteFailure> {
        let request = Request::object(self, Method::GET, key).query("tagging", "");
        let (_, root) = request
            .query("versionId", version)
            .xml(&["Tagging"])
            .await?;
        let tags = root.all("TagSet").flat_map(|set| set.all("Tag"));
        tags.map(|tag| {
            let key = tag.get("Key").ok_or_else(|| malformed("tag key"))?;
            Ok((key.to_owned(), tag.get("Value").unwrap_or("").to_owned()))
        })
        .collect()
    }

    /// Replaces the tags of an object.
    pub async fn put_tags(
        &self,
        key: &str,
        version: Option<&str>,
        tags: &[(String, String)],
    ) -> Result<(), RemoteFailure> {
        if tags.is_empty() {
            let request = Request::object(self, Method::DELETE, key).query("tagging", "");
            return request.query("versionId", version).finish().await.map(drop);
        }
        let mut body = String::from("<Tagging><TagSet>");
        for (key, value) in tags {
            let key = escape(key);
            let value = escape(value);
            body.push_str(&format!(
                "<Tag><Key>{key}</Key><Value>{value}</Value></Tag>"
            ));
        }
        body.push_str("</TagSet></Tagging>");
        let put = self.put_subresource(key, version, "tagging", body, HeaderMap::new());
        put.await
    }

    /// Writes an XML subresource of an object, such as `retention` or `legal-hold`.
    pub async fn put_subresource(
        &self,
        key: &str,
        version: Option<&str>,
        name: &str,
        xml: String,
        headers: HeaderMap,
    ) -> Result<(), RemoteFailure> {
        let request = Request::object(self, Method::PUT, key).query(name, "");
        let request = request.query("versionId", version).headers(headers);
        request
            .body(vec![xml.into()])
            .await
            .finish()
            .await
            .map(drop)
    }

    /// Writes an object, which the store checks against its MD5.
    pub async fn put(
        &self,
        key: &str,
        headers: HeaderMap,
        body: Vec<Bytes>,
    ) -> Result<HeaderMap, RemoteFailure> {
        let request = Request::object(self, Method::PUT, key).headers(headers);
        request.body(body).await.finish().await
    }

    /// Starts a multipart upload, and returns its id.
    pub async fn create_upload(
        &self,
        key: &str,
        headers: HeaderMap,
    ) -> Result<String, RemoteFailure> {
        let request = Request::object(self, Method::POST, key).query("uploads", "");
        let names = ["InitiateMultipartUploadResult"];
        let (_, root) = request.headers(headers).xml(&names).await?;
        let id = root.get("UploadId").ok_or_else(|| malformed("UploadId"))?;
        Ok(id.to_owned())
    }

    /// Writes a part, which the store checks against its MD5. The result holds its `ETag`.
    pub async fn put_part(
        &self,
        key: &str,
        upload: &str,
        number: u32,
        headers: HeaderMap,
        body: Vec<Bytes>,
    ) -> Result<HeaderMap, RemoteFailure> {
        let request = Request::object(self, Method::PUT, key)
            .query("partNumber", number.to_string().as_str())
            .query("uploadId", upload);
        request.headers(headers).body(body).await.finish().await
    }

    /// The unquoted ETags of an upload's parts, by number.
    pub async fn parts(
        &self,
        key: &str,
        upload: &str,
    ) -> Result<BTreeMap<u32, String>, RemoteFailure> {
        let mut parts = BTreeMap::new();
        let mut after: Option<String> = None;
        loop {
            let before = parts.len();
            let request = Request::object(self, Method::GET, key).query("uploadId", upload);
            let request = request.query("part-number-marker", after.as_deref());
            let (_, root) = request.xml(&["ListPartsResult"]).await?;
            parts.extend(root.all("Part").filter_map(|part| {
                let number = part.get("PartNumber")?.parse().ok()?;
                let etag = part.get("ETag")?.trim_matches('"').to_owned();
                (1..=10_000).contains(&number).then_some((number, etag))
            }));
            if root.get("IsTruncated") != Some("true") || parts.len() == before {
                return Ok(parts);
            }
            let next = root.get("NextPartNumberMarker");
            after = match next.filter(|marker| !marker.is_empty()) {
                Some(marker) => Some(marker.to_owned()),
                None => parts.keys().next_back().map(u32::to_string),
            };
        }
    }

    /// Completes an upload from the ETags of parts 1, 2 and so on. Returns the unquoted ETag.
    pub async fn complete_upload(
        &self,
        key: &str,
        upload: &str,
        etags: &[String],
        headers: HeaderMap,
    ) -> Result<(HeaderMap, String), RemoteFailure> {
        let mut body = String::from("<CompleteMultipartUpload>");
        for (number, etag) in (1..).zip(etags) {
            let etag = escape(etag.trim_matches('"'));
            body.push_str(&format!(
                "<Part><PartNumber>{number}</PartNumber><ETag>\"{etag}\"</ETag></Part>"
            ));
        }
        body.push_str("</CompleteMultipartUpload>");
        self.complete(key, upload, body, headers).await
    }

    async fn complete(
        &self,
        key: &str,
        upload: &str,
        body: String,
        headers: HeaderMap,
    ) -> Result<(HeaderMap, String), RemoteFailure> {
        let request = Request::object(self, Method::POST, key).query("uploadId", upload);
        let request = request.headers(headers).patience(COMPLETE_TIMEOUT);
        let request = request.body(vec![body.into()]).await;
        let (headers, root) = request.xml(&["CompleteMultipartUploadResult"]).await?;
        let etag = root.get("ETag").unwrap_or("").trim_matches('"');
        Ok((headers, etag.to_owned()))
    }

    /// Aborts an upload; one that does not exist is no error.
    pub async fn abort_upload(&self, key: &str, upload: &str) -> Result<(), RemoteFailure> {
        let request = Request::object(self, Method::DELETE, key).query("uploadId", upload);
        match request.finish().await {
            Err(error) if !error.is_not_found() => Err(error),
            _ => Ok(()),
        }
    }

    /// Deletes an object or one of its versions.
    pub async fn delete(
        &self,
        key: &str,
        version: Option<&str>,
        headers: HeaderMap,
    ) -> Result<HeaderMap, RemoteFailure> {
        let request = Request::object(self, Method::DELETE, key).query("versionId", version);
        request.headers(headers).finish().await
    }
}

/// Refuses a listing that does not advance, which a caller would follow forever.
fn page(
    mut entries: Vec<Entry>,
    after: Option<&Cursor>,
    next: Option<Cursor>,
) -> Result<Page, RemoteError> {
    if next.is_some() && next.as_ref() == after {
        return Err(malformed("continuation: the store repeats a page"));
    }
    entries.retain(|entry| !entry.key.is_empty());
    Ok(Page { entries, next })
}

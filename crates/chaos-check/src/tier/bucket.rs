//! The part of the S3 API that a tier needs. Object names must need no escaping in XML.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::ops::Range;
use std::time::SystemTime;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{CONTENT_LENGTH, CONTENT_RANGE, ETAG, LAST_MODIFIED, RANGE};
use http::request::Parts;
use http::{HeaderName, HeaderValue, Method, Response, StatusCode};
use md5::{Digest as _, Md5};

/// The entries in one page of a listing; few, so that small runs need several pages.
const PAGE: usize = 200;

const CLASS: HeaderName = HeaderName::from_static("x-amz-storage-class");
const ARCHIVE: HeaderValue = HeaderValue::from_static("DEEP_ARCHIVE");

#[derive(Debug)]
struct Object {
    bytes: Bytes,
    etag: String,
    modified: SystemTime,
    /// The user metadata and the storage class.
    headers: Vec<(HeaderName, HeaderValue)>,
    /// Whether a restore has finished, once one has begun.
    restored: Option<bool>,
}

impl Object {
    fn is_offline(&self) -> bool {
        let is_archive = |(name, value): &(_, _)| *name == CLASS && *value == ARCHIVE;
        self.headers.iter().any(is_archive) && self.restored != Some(true)
    }

    fn set_class(&mut self, class: HeaderValue) {
        self.headers.retain(|(name, _)| *name != CLASS);
        self.headers.push((CLASS, class));
    }
}

/// The objects of a bucket, which responds to every bucket name.
#[derive(Debug, Default)]
pub(super) struct Bucket {
    objects: BTreeMap<String, Object>,
    /// Uploads and deletions so far.
    pub(super) changes: u64,
    /// Whether it refuses a wrong `Content-MD5`, and reports the MD5 as the ETag.
    pub(super) checks_md5: bool,
}

impl Bucket {
    pub(super) fn names(&self) -> Vec<String> {
        self.objects.keys().cloned().collect()
    }

    pub(super) fn object(&self, name: &str) -> Option<Bytes> {
        Some(self.objects.get(name)?.bytes.clone())
    }

    pub(super) fn finish_restores(&mut self) -> usize {
        let running = self
            .objects
            .values_mut()
            .filter(|it| it.restored == Some(false));
        running.map(|object| object.restored = Some(true)).count()
    }

    /// Applies a request. The HTTP server omits the body of a response to HEAD.
    pub(super) fn respond(&mut self, head: &Parts, body: Bytes) -> Response<Bytes> {
        let key = key(head);
        match head.method {
            Method::GET if key.is_empty() => self.list(head),
            Method::POST if parameter(head, "delete").is_some() => self.delete_many(&body),
            Method::GET | Method::HEAD => self.get(&key, head),
            Method::POST if parameter(head, "restore").is_some() => self.restore(&key),
            Method::PUT if head.headers.contains_key("x-amz-copy-source") => {
                self.change_class(&key, head)
            }
            Method::PUT => self.put(key, head, body),
            Method::DELETE => {
                self.delete(&key);
                response(StatusCode::NO_CONTENT, Bytes::new())
            }
            _ => error(StatusCode::NOT_IMPLEMENTED, "NotImplemented"),
        }
    }

    fn restore(&mut self, key: &str) -> Response<Bytes> {
        match self.objects.get_mut(key).map(|object| &mut object.restored) {
            None => error(StatusCode::NOT_FOUND, "NoSuchKey"),
            Some(Some(false)) => error(StatusCode::CONFLICT, "RestoreAlreadyInProgress"),
            Some(state) => {
                state.get_or_insert(false);
                response(StatusCode::ACCEPTED, Bytes::new())
            }
        }
    }

    /// Copies an object onto itself.
    fn change_class(&mut self, key: &str, head: &Parts) -> Response<Bytes> {
        match (self.objects.get_mut(key), head.headers.get(CLASS)) {
            (Some(object), _) if object.is_offline() => {
                error(StatusCode::FORBIDDEN, "InvalidObjectState")
            }
            (Some(object), Some(class)) => {
                object.set_class(class.clone());
                response(StatusCode::OK, "<CopyObjectResult/>".into())
            }
            _ => error(StatusCode::NOT_FOUND, "NoSuchKey"),
        }
    }

    fn put(&mut self, key: String, head: &Parts, bytes: Bytes) -> Response<Bytes> {
        let md5 = head.headers.get("content-md5").filter(|_| self.checks_md5);
        if md5.is_some_and(|md5| *md5 != STANDARD.encode(Md5::digest(&bytes))) {
            return error(StatusCode::BAD_REQUEST, "BadDigest");
        }
        self.changes += 1;
        let is_kept =
            |name: &HeaderName| *name == CLASS || name.as_str().starts_with("x-amz-meta-");
        let kept = head.headers.iter().filter(|(name, _)| is_kept(name));
        let object = Object {
            etag: match self.checks_md5 {
                true => md5_etag(&bytes),
                false => format!("\"{}\"", self.changes),
            },
            bytes,
            modified: SystemTime::now(),
            headers: kept
                .map(|(name, value)| (name.clone(), value.clone()))
                .collect(),
            restored: None,
        };
        let mut response = response(StatusCode::OK, Bytes::new());
        set(&mut response, ETAG, &object.etag);
        self.objects.insert(key, object);
        response
    }

    fn get(&self, key: &str, head: &Parts) -> Response<Bytes> {
        let Some(object) = self.objects.get(key) else {
            return error(StatusCode::NOT_FOUND, "NoSuchKey");
        };
        if object.is_offline() && head.method == Method::GET {
            return error(StatusCode::FORBIDDEN, "InvalidObjectState");
        }
        let length = object.bytes.len();
        let mut response = match head.headers.get(RANGE).map(|text| range(text, length)) {
            None => response(StatusCode::OK, object.bytes.clone()),
            Some(None) => return error(StatusCode::RANGE_NOT_SATISFIABLE, "InvalidRange"),
            Some(Some(range)) => {
                let text = format!("bytes {}-{}/{length}", range.start, range.end - 1);
                let mut response = response(StatusCode::PARTIAL_CONTENT, object.bytes.slice(range));
                set(&mut response, CONTENT_RANGE, &text);
                response
            }
        };
        let modified = httpdate::fmt_http_date(object.modified);
        set(&mut response, LAST_MODIFIED, &modified);
        response.headers_mut().extend(object.headers.clone());
        if let Some(is_done) = object.restored {
            let state = format!("ongoing-request=\"{}\"", !is_done);
            set(
                &mut response,
                HeaderName::from_static("x-amz-restore"),
                &state,
            );
        }
        set(&mut response, ETAG, &object.etag);
        response
    }

    pub(super) fn delete(&mut self, key: &str) {
        self.changes += 1;
        self.objects.remove(key);
    }

    fn delete_many(&mut self, request: &[u8]) -> Response<Bytes> {
        let mut xml = "<DeleteResult>".to_owned();
        for element in String::from_utf8_lossy(request).split("<Key>").skip(1) {
            let (key, _) = element.split_once("</Key>").unwrap_or_default();
            self.delete(key);
            let _ = write!(xml, "<Deleted><Key>{key}</Key></Deleted>");
        }
        response(StatusCode::OK, (xml + "</DeleteResult>").into())
    }

    fn list(&self, head: &Parts) -> Response<Bytes> {
        let prefix = parameter(head, "prefix").unwrap_or_default();
        let after = parameter(head, "continuation-token");
        let after = after.or(parameter(head, "start-after")).unwrap_or_default();
        let objects = self.objects.iter();
        let mut matching = objects.filter(|(key, _)| key.starts_with(&prefix) && **key > after);
        let (mut xml, mut last) = ("<ListBucketResult>".to_owned(), "");
        for (key, object) in matching.by_ref().take(PAGE) {
            let (size, etag) = (object.bytes.len(), &object.etag);
            let modified = humantime::format_rfc3339_millis(object.modified);
            let _ = write!(
                xml,
                "<Contents><Key>{key}</Key><Size>{size}</Size><ETag>{etag}</ETag>\
                 <LastModified>{modified}</LastModified></Contents>"
            );
            last = key;
        }
        if matching.next().is_some() {
            let _ = write!(
                xml,
                "<IsTruncated>true</IsTruncated>\
                 <NextContinuationToken>{last}</NextContinuationToken>"
            );
        }
        response(StatusCode::OK, (xml + "</ListBucketResult>").into())
    }
}

fn md5_etag(bytes: &[u8]) -> String {
    format!("\"{}\"", hex::encode(Md5::digest(bytes)))
}

/// The key in a path-style request; empty if the request addresses the bucket.
pub(super) fn key(head: &Parts) -> String {
    decode(head.uri.path().splitn(3, '/').nth(2).unwrap_or_default())
}

/// An S3 error response.
pub(super) fn error(status: StatusCode, code: &str) -> Response<Bytes> {
    let xml = format!("<Error><Code>{code}</Code><Message>{code}</Message></Error>");
    response(status, xml.into())
}

fn response(status: StatusCode, body: Bytes) -> Response<Bytes> {
    let length = body.len();
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_LENGTH, length.into());
    response
}

fn set(response: &mut Response<Bytes>, name: HeaderName, value: &str) {
    let value = HeaderValue::from_str(value).expect("the tier's own header values are ASCII");
    response.headers_mut().insert(name, value);
}

/// Parses a `Range` header. Returns `None` if it selects no byte of the object.
fn range(header: &HeaderValue, length: usize) -> Option<Range<usize>> {
    let bounds = header.to_str().ok()?.strip_prefix("bytes=")?;
    let range = match bounds.split_once('-')? {
        ("", suffix) => length.saturating_sub(suffix.parse().ok()?)..length,
        (first, "") => first.parse().ok()?..length,
        (first, last) => {
            first.parse().ok()?..length.min(last.parse::<usize>().ok()?.saturating_add(1))
        }
    };
    (!range.is_empty()).then_some(range)
}

fn parameter(head: &Parts, name: &str) -> Option<String> {
    head.uri.query()?.split('&').find_map(|pair| {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        (key == name).then(|| decode(value))
    })
}

/// Removes percent-encoding.
fn decode(text: &str) -> String {
    let mut pieces = text.split('%');
    let mut bytes = pieces.next().unwrap_or_default().as_bytes().to_vec();
    for piece in pieces {
        let (digits, rest) = piece.split_at_checked(2).unwrap_or(("", piece));
        bytes.extend(hex::decode(digits).unwrap_or_default());
        bytes.extend(rest.as_bytes());
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

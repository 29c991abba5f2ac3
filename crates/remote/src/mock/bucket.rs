//! A bucket in memory, with the part of the XML API of S3 and Google that a tier uses.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use enfilade_digest::crc::{CrcAlgorithm, checksum};
use http::{HeaderMap, HeaderValue, Method, Request, Response};
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use quick_xml::escape::escape;

use super::{MockServer, error, header, response};

/// A small page, so that tests follow continuation tokens.
const PAGE_LEN: usize = 7;
/// A tier does not compare ETags, but object_store requires one.
const ETAG: &str = "\"0\"";
const CLASS: &str = "x-amz-storage-class";

/// A bucket that a test can inspect and disturb. Clones share it. Requests are named `METHOD KEY`.
#[derive(Clone)]
pub struct MockBucket(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    root: String,
    objects: Objects,
    has_checksums: bool,
    /// The start and the end of the requests to throttle.
    refusal: Option<(String, String)>,
    /// The method of which every third body gets a flipped bit, and its bodies so far.
    noise: Option<(Method, usize)>,
    /// The end of the names whose uploads are acknowledged and not stored as they were sent.
    loss: Option<(String, Loss)>,
    /// The number of HEAD requests that will get a false 404.
    false_misses: usize,
    /// The requests that have succeeded, each with the bytes that it downloaded.
    served: Vec<(String, usize)>,
    received: usize,
    /// Replaces [`PAGE_LEN`].
    page_len: Option<usize>,
}

/// The fate of an upload that a bucket has checked and acknowledges.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// It stores nothing, so an earlier object stays.
    Dropped,
    /// It stores the first half.
    Truncated,
    /// It stores a flipped bit.
    Altered,
}

type Objects = BTreeMap<String, Object>;

struct Object {
    body: Bytes,
    time: SystemTime,
    /// User metadata, the class and the state of a restore.
    headers: HeaderMap,
}

fn flipped(bytes: &[u8], offset: usize) -> Bytes {
    let mut bytes = bytes.to_vec();
    bytes
        .get_mut(offset)
        .into_iter()
        .for_each(|byte| *byte ^= 1);
    bytes.into()
}

/// The checksum headers of S3 and Google.
fn checksums(body: &[u8]) -> [(&'static str, String); 2] {
    let crc = |algorithm| checksum(algorithm, body).to_be_bytes();
    let crc32c = STANDARD.encode(&crc(CrcAlgorithm::Crc32Iscsi)[4..]);
    [
        (
            "x-amz-checksum-crc64nvme",
            STANDARD.encode(crc(CrcAlgorithm::Crc64Nvme)),
        ),
        ("x-goog-hash", format!("crc32c={crc32c}")),
    ]
}

impl MockBucket {
    /// An empty bucket that checks no checksums.
    pub fn new(name: &str) -> Self {
        let root = format!("/{name}");
        Self(Arc::new(Mutex::new(State {
            root,
            ..State::default()
        })))
    }

    /// Serves the bucket on a loopback port.
    pub async fn serve(&self) -> MockServer {
        let bucket = self.clone();
        MockServer::start(move |request| bucket.respond(&request)).await
    }

    /// Refuses wrong CRCs from now on, and reports those of its objects.
    pub fn enforce_checksums(&self) {
        self.0.lock().has_checksums = true;
    }

    /// Lists as many objects at once as providers do.
    pub fn use_full_pages(&self) {
        self.0.lock().page_len = Some(1000);
    }

    /// Throttles the requests with this start and this end.
    pub fn refuse(&self, start: &str, end: &str) {
        self.0.lock().refusal = Some((start.to_owned(), end.to_owned()));
    }

    /// Corrupts every third body of a PUT or of a GET in transit, except for the marker's.
    pub fn garble(&self, method: Method) {
        self.0.lock().noise = Some((method, 0));
    }

    /// Mishandles the uploads whose names have this end.
    pub fn lose(&self, end: &str, loss: Loss) {
        self.0.lock().loss = Some((end.to_owned(), loss));
    }

    /// Deletes an object, as a lifecycle rule does.
    pub fn delete(&self, key: &str) {
        self.0.lock().objects.remove(key);
    }

    /// Tells the next `count` HEAD requests that their object is missing.
    pub fn miss(&self, count: usize) {
        self.0.lock().false_misses = count;
    }

    /// Ends [`Self::refuse`], [`Self::garble`] and [`Self::lose`].
    pub fn stop_faults(&self) {
        let mut state = self.0.lock();
        state.refusal = None;
        state.noise = None;
        state.loss = None;
    }

    /// The number of such requests that have succeeded, and the bytes that they downloaded.
    pub fn served(&self, start: &str, end: &str) -> (usize, usize) {
        let state = self.0.lock();
        let lines = state.served.iter();
        let lines = lines.filter(|(line, _)| line.starts_with(start) && line.ends_with(end));
        lines.fold((0, 0), |sum, (_, bytes)| (sum.0 + 1, sum.1 + bytes))
    }

    /// The number of all requests, with listings and failures.
    pub fn received(&self) -> usize {
        self.0.lock().received
    }

    /// The keys, in order.
    pub fn names(&self) -> Vec<String> {
        self.0.lock().objects.keys().cloned().collect()
    }

    /// Whether any object holds these bytes.
    pub fn holds(&self, bytes: &[u8]) -> bool {
        let holds = |object: &Object| object.body.windows(bytes.len()).any(|it| it == bytes);
        self.0.lock().objects.values().any(holds)
    }

    /// Inverts one bit of a stored object.
    pub fn corrupt(&self, key: &str, offset: usize) {
        if let Some(object) = self.0.lock().objects.get_mut(key) {
            object.body = flipped(&object.body, offset);
        }
    }

    /// Cuts a stored object short. Unless it `keeps_metadata`, it also loses its seal.
    pub fn truncate(&self, key: &str, len: usize, keeps_metadata: bool) {
        if let Some(object) = self.0.lock().objects.get_mut(key) {
            object.body.truncate(len);
            if !keeps_metadata {
                object.headers.remove("x-amz-meta-enfilade");
            }
        }
    }

    /// Moves an object to an offline class, as a lifecycle rule does.
    pub fn archive(&self, key: &str) {
        if let Some(object) = self.0.lock().objects.get_mut(key) {
            (object.headers).insert(CLASS, HeaderValue::from_static("DEEP_ARCHIVE"));
        }
    }

    /// Brings the objects online whose restores were requested, and returns their number.
    pub fn finish_restores(&self) -> usize {
        let objects = &mut self.0.lock().objects;
        let states = objects
            .values_mut()
            .filter_map(|it| it.headers.get_mut("x-amz-restore"));
        let running = states.filter(|state| **state == RESTORING);
        running.map(|state| *state = RESTORED).count()
    }

    pub(super) fn respond(&self, request: &Request<Bytes>) -> Response<Bytes> {
        let (state, path) = (&mut *self.0.lock(), decoded(request.uri().path()));
        state.received += 1;
        let key = match path
            .strip_prefix(&state.root)
            .map(|it| it.strip_prefix('/'))
        {
            None => return error(404, "NoSuchBucket"),
            Some(None | Some("")) => {
                let query = request.uri().query().unwrap_or("");
                return list(&state.objects, query, state.page_len.unwrap_or(PAGE_LEN));
            }
            Some(Some(key)) => key,
        };
        let line = format!("{} {key}", request.method());
        let is_refused =
            |(start, end): &(String, String)| line.starts_with(start) && line.ends_with(end);
        if state.refusal.as_ref().is_some_and(is_refused) {
            return error(503, "SlowDown");
        }
        if request.method() == Method::HEAD && state.false_misses > 0 {
            state.false_misses -= 1;
            return error(404, "NoSuchKey");
        }
        let noise = state.noise.as_mut().filter(|it| {
            it.0 == request.method() && key != crate::MARKER && key != crate::PROGRESS
        });
        let garbles = noise.is_some_and(|(_, count)| std::mem::replace(count, *count + 1) % 3 == 0);
        let garble = |body: &Bytes| match garbles {
            true => flipped(body, body.len() / 2),
            false => body.clone(),
        };
        let mut response = state.object(key, request, garble(request.body()));
        if response.status().is_success() {
            *response.body_mut() = garble(response.body());
            let bytes = response.body().len() * usize::from(request.method() == Method::GET);
            state.served.push((line, bytes));
        }
        response
    }
}

const RESTORING: HeaderValue = HeaderValue::from_static("ongoing-request=\"true\"");
const RESTORED: HeaderValue = HeaderValue::from_static("ongoing-request=\"false\"");

impl State {
    fn object(&mut self, key: &str, request: &Request<Bytes>, body: Bytes) -> Response<Bytes> {
        let is_copy = request.headers().contains_key("x-amz-copy-source");
        if request.method() == Method::PUT && !is_copy {
            let is_wrong =
                |(name, value): (_, String)| ![value.as_str(), ""].contains(&header(request, name));
            if self.has_checksums && checksums(&body).into_iter().any(is_wrong) {
                return error(400, "BadDigest");
            }
            let body = match self.loss.as_ref().filter(|(end, _)| key.ends_with(end)) {
                None => body,
                Some((_, Loss::Dropped)) => return response(200, &[("etag", ETAG)], ""),
                Some((_, Loss::Truncated)) => body.slice(..body.len() / 2),
                Some((_, Loss::Altered)) => flipped(&body, 0),
            };
            let all = request.headers().clone().into_iter();
            let headers = all.filter_map(|(name, value)| Some((name?, value)));
            let headers =
                headers.filter(|(name, _)| name == CLASS || name.as_str().contains("-meta-"));
            let (headers, time) = (headers.collect(), SystemTime::now());
            self.objects.insert(
                key.to_owned(),
                Object {
                    body,
                    time,
                    headers,
                },
            );
            return response(200, &[("etag", ETAG)], "");
        }
        let Some(object) = self.objects.get_mut(key) else {
            return error(404, "NoSuchKey");
        };
        let is_offline = object
            .headers
            .get(CLASS)
            .is_some_and(|it| it == "DEEP_ARCHIVE")
            && object.headers.get("x-amz-restore") != Some(&RESTORED);
        match *request.method() {
            Method::GET | Method::PUT if is_offline => return error(403, "InvalidObjectState"),
            Method::PUT => drop(
                object
                    .headers
                    .insert(CLASS, request.headers()[CLASS].clone()),
            ),
            Method::POST => drop(object.headers.entry("x-amz-restore").or_insert(RESTORING)),
            Method::DELETE => drop(self.objects.remove(key)),
            _ => {
                let mut response = read(object, request);
                response.headers_mut().extend(object.headers.clone());
                if self.has_checksums && request.method() == Method::HEAD {
                    for (name, value) in checksums(&object.body) {
                        let value = value.parse().expect("base64 is a valid header value");
                        response.headers_mut().insert(name, value);
                    }
                }
                return response;
            }
        }
        response(200, &[], "")
    }
}

fn decoded(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

fn read(object: &Object, request: &Request<Bytes>) -> Response<Bytes> {
    let (body, time) = (object.body.clone(), object.time);
    let (len, time) = (body.len(), httpdate::fmt_http_date(time));
    let headers = [("etag", ETAG), ("last-modified", time.as_str())];
    let range = header(request, "range").strip_prefix("bytes=");
    let Some((first, last)) = range.and_then(|range| range.split_once('-')) else {
        let len = len.to_string();
        return response(
            200,
            &[headers[0], headers[1], ("content-length", &len)],
            body,
        );
    };
    let first: usize = first.parse().unwrap_or(len);
    if first >= len {
        return error(416, "InvalidRange");
    }
    let last = last.parse().unwrap_or(len).min(len - 1);
    let range = format!("bytes {first}-{last}/{len}");
    let headers = [headers[0], headers[1], ("content-range", &range)];
    response(206, &headers, body.slice(first..=last))
}

fn list(objects: &Objects, query: &str, page_len: usize) -> Response<Bytes> {
    let parameter = |name: &str| {
        let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
        let (_, value) = pairs.find(|(key, _)| *key == name)?;
        Some(decoded(&value.replace('+', " ")))
    };
    let prefix = parameter("prefix").unwrap_or_default();
    let after = parameter("continuation-token").or_else(|| parameter("start-after"));
    let wanted = |name: &String| name.starts_with(&prefix) && Some(name) > after.as_ref();
    let found = objects.iter().filter(|(name, _)| wanted(name));
    let mut xml = String::from("<ListBucketResult>");
    for (count, (name, Object { body, time, .. })) in (1..=page_len).zip(found) {
        let (name, len) = (escape(name), body.len());
        let time = time::OffsetDateTime::from(*time);
        let time = time.format(&time::format_description::well_known::Rfc3339);
        let time = time.expect("the present has a year of four digits");
        xml.push_str(&format!(
            "<Contents><Key>{name}</Key><Size>{len}</Size><LastModified>{time}</LastModified>\
             </Contents>"
        ));
        if count == page_len {
            xml.push_str(&format!(
                "<NextContinuationToken>{name}</NextContinuationToken>"
            ));
        }
    }
    response(200, &[], xml + "</ListBucketResult>")
}

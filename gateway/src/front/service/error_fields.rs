//! The fields that S3 adds to an error document, which s3s cannot carry. They are derived from the
//! request, so they reveal nothing that the code does not.

use http::header::{AUTHORIZATION, CONTENT_RANGE, HOST, RANGE};
use http::{HeaderName, HeaderValue, Method, Request, Uri};
use quick_xml::escape::escape;
use s3s::HttpResponse;
use s3s::dto::CopySource;

use crate::front::auth::claimed_key;
use crate::front::request::Head;
use crate::front::service::notes::error_code;
use crate::store::text::iso8601;

const CONDITIONS: [&str; 3] = ["If-Match", "If-Unmodified-Since", "If-None-Match"];

static HEADERS: [HeaderName; 8] = [
    AUTHORIZATION,
    HOST,
    RANGE,
    http::header::IF_MATCH,
    http::header::IF_NONE_MATCH,
    http::header::IF_UNMODIFIED_SINCE,
    HeaderName::from_static("x-amz-copy-source"),
    HeaderName::from_static("x-amz-date"),
];

/// The parts of a request that an error may repeat. They share its buffer.
pub(super) struct Subject {
    method: Method,
    uri: Uri,
    headers: Box<[Option<HeaderValue>; 8]>,
}

impl Subject {
    pub(super) fn of<B>(request: &Request<B>) -> Self {
        let find = |name| request.headers().get(name).cloned();
        Self {
            method: request.method().clone(),
            uri: request.uri().clone(),
            headers: Box::new(HEADERS.each_ref().map(find)),
        }
    }

    /// Adds the fields for the code of an error document.
    pub(super) fn describe(self, response: &mut HttpResponse, domain: Option<&str>, now_ms: u64) {
        let (mut parts, ()) = Request::new(()).into_parts();
        (parts.method, parts.uri) = (self.method, self.uri);
        let headers = HEADERS.iter().cloned().zip(*self.headers);
        (parts.headers).extend(headers.filter_map(|(name, value)| Some((name, value?))));
        let body = response.body().bytes().unwrap_or_default();
        let start = body.strip_suffix(b"</Error>");
        let (Some(start), Some(code), Ok(head)) =
            (start, error_code(&body), Head::parse(parts, domain))
        else {
            return;
        };
        let range = response.headers().get(CONTENT_RANGE);
        let size = range.and_then(|range| range.to_str().ok()?.strip_prefix("bytes */"));
        // XML cannot hold every key. The resource is percent-encoded.
        let is_illegal = |c: char| c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}');
        let mut text = String::new();
        for name in names(&code).iter().chain(&["Resource"]) {
            if let Some(value) =
                value(name, &head, size, now_ms).filter(|it| !it.contains(is_illegal))
            {
                text += &format!("<{name}>{}</{name}>", escape(value));
            }
        }
        *response.body_mut() = [start, text.as_bytes(), b"</Error>"].concat().into();
    }
}

fn names(code: &str) -> &'static [&'static str] {
    match code {
        "NoSuchKey" => &["Key"],
        "NoSuchVersion" => &["Key", "VersionId"],
        "NoSuchUpload" | "InvalidPart" | "InvalidPartOrder" => &["UploadId"],
        "InvalidRange" => &["RangeRequested", "PartNumberRequested", "ActualObjectSize"],
        "PreconditionFailed" => &["Condition"],
        "InvalidAccessKeyId" | "SignatureDoesNotMatch" => &["AWSAccessKeyId"],
        "RequestTimeTooSkewed" => &["RequestTime", "ServerTime", "MaxAllowedSkewMilliseconds"],
        "EntityTooSmall" => &["MinSizeAllowed"],
        "MethodNotAllowed" => &["Method"],
        _ if code.starts_with("NoSuch") || code.contains("Bucket") => &["BucketName"],
        _ if code.ends_with("NotFoundError") => &["BucketName"],
        _ => &[],
    }
}

fn value(name: &str, head: &Head, size: Option<&str>, now_ms: u64) -> Option<String> {
    let source = head.header("x-amz-copy-source").map(CopySource::parse);
    let (bucket, key, version) = match &source {
        // The missing bucket of a copy may be either of two.
        Some(Ok(CopySource::Bucket {
            bucket,
            key,
            version_id,
        })) => (
            head.bucket().filter(|own| *own == &**bucket),
            Some(&**key),
            version_id.as_deref(),
        ),
        _ => (head.bucket(), head.key(), head.parameter("versionId")),
    };
    let text = match name {
        "Resource" => return Some(head.path_style()),
        "ServerTime" => return Some(iso8601::format(now_ms)),
        "BucketName" => bucket,
        "Key" => key,
        "VersionId" => version,
        "UploadId" => head.parameter("uploadId"),
        "RangeRequested" => head.header("range"),
        "PartNumberRequested" => head.parameter("partNumber"),
        "ActualObjectSize" => size,
        "Condition" => CONDITIONS.into_iter().find(|it| head.header(it).is_some()),
        "AWSAccessKeyId" => claimed_key(head),
        "RequestTime" => head.header_or_parameter("x-amz-date"),
        "MaxAllowedSkewMilliseconds" => Some("900000"),
        "MinSizeAllowed" => head.parameter("uploadId").map(|_| "5242880"),
        "Method" => Some(head.method.as_str()),
        _ => None,
    };
    text.map(str::to_owned)
}

//! Routes requests to operations and normalizes them between authentication and s3s.
//!
//! Clients send more than s3s accepts, and s3s accepts some requests with another meaning than the
//! client's. So s3s receives a rebuilt request: path-style, unsigned, and with only the parameters
//! and headers that it parses correctly. Handlers read the rest from the [`Extras`] in their
//! [`RequestContext`].

pub(crate) mod budget;
mod context;
pub(crate) mod date;
pub(crate) mod headers;
mod host;
mod ignored;
mod minio;
mod operation;
#[cfg(test)]
mod tests;
pub(crate) mod uri;
pub(crate) mod xml;

use std::net::IpAddr;
use std::sync::OnceLock;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HOST};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, Uri};
use s3s::path::{ParseS3PathError, S3Path};
use s3s::{S3ErrorCode, S3Result};

use crate::front::access::Trail;
use crate::front::auth::{Payload, Trailers};
use crate::front::s3::errors;
use crate::front::service::Client;
use crate::front::throttle::Proof;
use crate::store::Waiter;
use crate::store::qos::Pass;

pub(crate) use context::RequestContext;
pub use ignored::IgnoredHeader;
pub(crate) use operation::{BodyKind, Flag, Operation, Selector};

/// The kind of resource that the path of a request names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    Service,
    Bucket,
    Object,
}

/// The head of a request, as the client sent it.
pub(crate) struct Head {
    pub(crate) method: Method,
    /// The path before percent-decoding.
    pub(crate) raw_path: String,
    /// The decoded path.
    pub(crate) path: String,
    /// The bucket that the host names, in a virtual-hosted request.
    host_bucket: Option<String>,
    /// Whether the client uses TLS, to the gateway or to a trusted proxy.
    secure: bool,
    /// The bucket and key that the host and the path name.
    s3_path: S3Path,
    pub(crate) target: Target,
    /// The decoded query parameters.
    pub(crate) query: Vec<(String, String)>,
    pub(crate) headers: HeaderMap,
    /// The access record of the request.
    pub(crate) trail: Trail,
    /// The access key that was looked up to verify it.
    pub(crate) looked_up: OnceLock<String>,
    /// The client's address, and what its connection has proven.
    pub(crate) origin: (Option<IpAddr>, Proof),
}

/// The parts of a request that bypass s3s.
#[derive(Clone, Default)]
pub(crate) struct Extras {
    /// All headers that were not ignored, one value each.
    pub(crate) headers: HeaderMap,
    /// Whether they include those that created the request's upload.
    pub(crate) has_upload_headers: bool,
    /// The response headers that `response-*` parameters ask for.
    pub(crate) overrides: HeaderMap,
    /// The trailers of a chunked body.
    pub(crate) trailers: Option<Trailers>,
    /// The SHA-256 that the body has if it ends without an error.
    pub(crate) sha256: Option<[u8; 32]>,
    /// The query parameters that the operation takes.
    pub(crate) parameters: Vec<(String, String)>,
    /// The buffered body: normalized XML, or a policy as it was sent.
    pub(crate) body: Bytes,
    /// The URL of the object, for an operation with [`Flag::ReturnsUrl`].
    pub(crate) url: Option<String>,
    /// Paces the request's object data.
    pub(crate) pass: Pass,
    pub(crate) waiter: Waiter,
}

impl Head {
    /// Decodes the path and the query.
    ///
    /// # Errors
    /// 400 for an invalid path, bucket name or key.
    pub(crate) fn parse(parts: Parts, domain: Option<&str>) -> S3Result<Self> {
        let Parts {
            method,
            uri,
            mut headers,
            mut extensions,
            ..
        } = parts;
        let client: Client = extensions.remove().unwrap_or_default();
        // HTTP/2 carries the host in the URI.
        if !headers.contains_key(HOST)
            && let Some(Ok(host)) = uri.authority().map(|host| host.as_str().parse())
        {
            headers.insert(HOST, host);
        }
        let host = headers.get(HOST).and_then(|host| host.to_str().ok());
        let host_bucket = host.and_then(|host| host::bucket(host, domain?));
        let path = uri::decode_path(uri.path()).ok_or_else(invalid_uri)?;
        let s3_path = match s3s::path::parse_virtual_hosted_style(host_bucket.as_deref(), &path) {
            Ok(s3_path) => s3_path,
            Err(ParseS3PathError::InvalidPath) => return Err(invalid_uri()),
            Err(ParseS3PathError::KeyTooLong) => return Err(errors::key_too_long()),
            Err(ParseS3PathError::InvalidBucketName) => {
                let text = "The specified bucket name is not valid";
                return Err(errors::error(S3ErrorCode::InvalidBucketName, text));
            }
        };
        let target = match s3_path {
            S3Path::Root => Target::Service,
            S3Path::Bucket { .. } => Target::Bucket,
            S3Path::Object { .. } => Target::Object,
        };
        Ok(Self {
            method,
            raw_path: uri.path().to_owned(),
            path,
            host_bucket,
            secure: client.secure,
            s3_path,
            target,
            query: uri::decode_query(uri.query().unwrap_or_default()),
            headers,
            trail: Trail::default(),
            looked_up: OnceLock::new(),
            origin: (client.peer, extensions.remove().unwrap_or_default()),
        })
    }

    /// Notes the access key against which the request is verified.
    pub(crate) fn claim(&self, access_key: &str) {
        self.trail.claim(access_key);
        self.looked_up.get_or_init(|| access_key.to_owned());
    }

    /// The bucket that the request names.
    pub(crate) fn bucket(&self) -> Option<&str> {
        self.s3_path.get_bucket_name()
    }

    /// The key that the request names.
    pub(crate) fn key(&self) -> Option<&str> {
        self.s3_path.get_object_key()
    }

    /// Whether the request is a browser's upload, which carries its signature in its body.
    pub(crate) fn is_form_upload(&self) -> bool {
        let is_form = |value: &HeaderValue| {
            let value = value.as_bytes().trim_ascii().to_ascii_lowercase();
            value.starts_with(b"multipart/form-data")
        };
        self.method == Method::POST
            && self.target == Target::Bucket
            && self.parameter("delete").is_none()
            && self.headers.get_all(CONTENT_TYPE).iter().any(is_form)
    }

    /// The first value of a query parameter.
    pub(crate) fn parameter(&self, name: &str) -> Option<&str> {
        let found = self.query.iter().find(|(key, _)| key == name);
        found.map(|(_, value)| value.as_str())
    }

    /// The first value of a header, if it is UTF-8.
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        // Comparing a request's few names costs less than validating and hashing `name`.
        let mut headers = self.headers.iter();
        let (_, value) = headers.find(|(key, _)| key.as_str().eq_ignore_ascii_case(name))?;
        std::str::from_utf8(value.as_bytes()).ok()
    }

    /// A header, or the query parameter that stands for it in a presigned URL.
    pub(crate) fn header_or_parameter(&self, name: &str) -> Option<&str> {
        self.header(name).or_else(|| {
            let found = self
                .query
                .iter()
                .find(|(key, _)| key.eq_ignore_ascii_case(name));
            found.map(|(_, value)| value.as_str())
        })
    }

    /// The undecoded path, beginning with the bucket.
    pub(crate) fn path_style(&self) -> String {
        match &self.host_bucket {
            Some(bucket) => format!("/{bucket}{}", self.raw_path),
            None => self.raw_path.clone(),
        }
    }

    /// The URL of a key in the request's bucket, with the client's scheme, host and addressing
    /// style. Only a path if the request names no host, as HTTP/1.0 allows.
    pub(crate) fn url_of(&self, key: &str) -> String {
        let scheme = if self.secure { "https" } else { "http" };
        let host = self.header("host").filter(|host| !host.is_empty());
        let origin = host.map_or_else(String::new, |host| format!("{scheme}://{host}"));
        let key = uri::encode_key(key);
        match self.bucket().filter(|_| self.host_bucket.is_none()) {
            Some(bucket) => format!("{origin}/{bucket}/{key}"),
            None => format!("{origin}/{key}"),
        }
    }

    /// Builds the request for s3s from an authenticated one.
    ///
    /// # Errors
    /// 501 for a parameter or header whose meaning is not implemented; 400 for an invalid one.
    pub(crate) fn normalize(
        &mut self,
        operation: &Operation,
        payload: &Payload,
        ignored: &[IgnoredHeader],
    ) -> S3Result<(Request<()>, Extras)> {
        let parameters = operation.parameters(self)?;
        let query = uri::encode_query(parameters.iter(), uri::ValueOrder::Sorted);
        let target = Uri::try_from([self.path_style(), query].join("?"));
        let overrides = headers::overrides(self, operation)?;
        headers::hoist(self)?;
        let headers = headers::filter(&self.headers, operation, ignored)?;
        let mut request = Request::new(());
        *request.uri_mut() = target.map_err(|_| invalid_uri())?;
        *request.method_mut() = self.method.clone();
        *request.headers_mut() = headers::for_s3s(&headers);
        let linked_key = self.key().filter(|_| operation.has(Flag::ReturnsUrl));
        let extras = Extras {
            has_upload_headers: false,
            headers,
            overrides,
            trailers: payload.trailers(),
            sha256: payload.sha256(),
            parameters,
            body: Bytes::new(),
            url: linked_key.map(|key| self.url_of(key)),
            pass: Pass::default(),
            waiter: Waiter::default(),
        };
        Ok((request, extras))
    }
}

fn invalid_uri() -> s3s::S3Error {
    errors::error(S3ErrorCode::InvalidURI, "Couldn't parse the specified URI.")
}

//! Builds, signs and retries one S3 request.

use std::time::{Duration, SystemTime};

use aws_sigv4::http_request::{
    PayloadChecksumKind, PercentEncodingMode, SignableBody, SignableRequest, SigningSettings,
    UriPathNormalizationMode, sign,
};
use aws_sigv4::sign::v4::SigningParams;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use enfilade_digest::md5::Md5;
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, ETAG};
use http::{HeaderMap, HeaderValue, Method, Response};
use object_store::PutPayload;
use object_store::client::HttpRequest;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::time::Instant;

use super::S3Client;
use crate::error::{printable, root_cause};
use crate::transport::{RESPONSE_MAX, Reply, TIMEOUT, collect, retry_config};
use crate::xml::Element;
use crate::{ByteStream, RemoteError, RemoteFailure};

const QUERY: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
pub(crate) const PATH: &AsciiSet = &QUERY.remove(b'/');

/// The longest document of a subresource. It has room for 1,000 lifecycle rules of 1 KiB.
const SUBRESOURCE_MAX: usize = 1 << 20;

impl S3Client {
    /// Reads an XML subresource of the bucket, such as `object-lock`.
    pub async fn bucket_subresource(&self, name: &str) -> Result<Bytes, RemoteFailure> {
        let request = Request::bucket(self, &format!("read the {name} configuration of"));
        request.query(name, "").document().await
    }

    /// Reads an XML subresource of an object, such as `retention`.
    pub async fn subresource(
        &self,
        key: &str,
        version: Option<&str>,
        name: &str,
    ) -> Result<Bytes, RemoteFailure> {
        let request = Request::object(self, Method::GET, key).query(name, "");
        request.query("versionId", version).document().await
    }

    /// Returns the headers of one part of an object. `Content-Length` is the length of the part,
    /// unless the store ignores the number.
    pub async fn head_part(
        &self,
        key: &str,
        version: Option<&str>,
        number: u16,
    ) -> Result<HeaderMap, RemoteFailure> {
        let request = Request::object(self, Method::HEAD, key);
        let request = request.query("partNumber", number.to_string().as_str());
        request.query("versionId", version).finish().await
    }

    /// As [`Self::head`], with the object's `x-amz-checksum-*` headers.
    pub async fn head_with_checksums(
        &self,
        key: &str,
        version: Option<&str>,
    ) -> Result<HeaderMap, RemoteFailure> {
        let mut headers = HeaderMap::new();
        headers.insert("x-amz-checksum-mode", HeaderValue::from_static("ENABLED"));
        let request = Request::object(self, Method::HEAD, key).headers(headers);
        request.query("versionId", version).finish().await
    }

    /// Whether an object has annotations; `None` if the store ignores the query, and sends the
    /// object itself.
    pub async fn has_annotations(
        &self,
        key: &str,
        version: Option<&str>,
    ) -> Result<Option<bool>, RemoteFailure> {
        let request = Request::object(self, Method::GET, key).query("annotation", "");
        let request = request.query("max-annotation-results", "1");
        let (head, body) = request
            .query("versionId", version)
            .send()
            .await?
            .into_parts();
        if head.headers.contains_key(ETAG) {
            return Ok(None);
        }
        let xml = collect(body, SUBRESOURCE_MAX).await?;
        Ok(Some(
            String::from_utf8_lossy(&xml).contains("<AnnotationName>"),
        ))
    }
}

pub(super) struct Request<'a> {
    client: &'a S3Client,
    method: Method,
    /// The operation and its object, for errors.
    subject: String,
    url: String,
    headers: HeaderMap,
    body: PutPayload,
    has_trailer: bool,
    patience: Duration,
}

impl<'a> Request<'a> {
    pub(super) fn bucket(client: &'a S3Client, operation: &str) -> Self {
        // A bucket that is addressed by its host name needs a path.
        let has_path = client.url.matches('/').count() > 2;
        Self {
            client,
            method: Method::GET,
            subject: format!("cannot {operation} {}", client.location),
            url: format!("{}{}", client.url, if has_path { "" } else { "/" }),
            headers: HeaderMap::new(),
            body: PutPayload::new(),
            has_trailer: false,
            patience: TIMEOUT,
        }
    }

    /// A request for a path of the server; `None` without an explicit endpoint.
    pub(super) fn server(client: &'a S3Client, operation: &str, path: &str) -> Option<Self> {
        let server = client.server.as_ref()?;
        Some(Self {
            subject: format!("cannot {operation} {server}"),
            url: format!("{server}/{path}"),
            ..Self::bucket(client, "")
        })
    }

    pub(super) fn object(client: &'a S3Client, method: Method, key: &str) -> Self {
        let full = format!("{}{key}", client.prefix);
        Self {
            subject: format!("cannot {method} {}/{}", client.location, printable(key)),
            url: format!("{}/{}", client.url, utf8_percent_encode(&full, PATH)),
            method,
            ..Self::bucket(client, "")
        }
    }

    pub(super) fn method(self, method: Method) -> Self {
        Self { method, ..self }
    }

    /// Adds a parameter, unless its value is `None`.
    pub(super) fn query<'v>(mut self, name: &str, value: impl Into<Option<&'v str>>) -> Self {
        if let Some(value) = value.into() {
            let separator = if self.url.contains('?') { '&' } else { '?' };
            let value = utf8_percent_encode(value, QUERY);
            self.url.push_str(&format!("{separator}{name}={value}"));
        }
        self
    }

    pub(super) fn headers(mut self, headers: HeaderMap) -> Self {
        self.headers.extend(headers);
        self
    }

    pub(super) fn patience(self, patience: Duration) -> Self {
        Self { patience, ..self }
    }

    /// Sets the body and its `Content-MD5`, which the signature covers and the remote checks.
    pub(super) async fn body(mut self, body: Vec<Bytes>) -> Self {
        if !self.headers.contains_key("content-md5") {
            self.headers.insert("content-md5", content_md5(&body).await);
        }
        self.body = body.into_iter().filter(|piece| !piece.is_empty()).collect();
        self
    }

    /// Sets an `aws-chunked` body, whose trailer takes the place of `Content-MD5`.
    pub(super) fn body_with_trailer(mut self, framed: Vec<Bytes>) -> Self {
        self.body = framed.into_iter().collect();
        self.has_trailer = true;
        self
    }

    pub(super) async fn send(&self) -> Result<Response<ByteStream>, RemoteFailure> {
        self.retry(|| self.attempt()).await
    }

    /// Sends the request and returns the headers of the response.
    pub(super) async fn finish(self) -> Result<HeaderMap, RemoteFailure> {
        Ok(self.send().await?.into_parts().0.headers)
    }

    /// Sends the request and returns a short body.
    pub(super) async fn document(self) -> Result<Bytes, RemoteFailure> {
        self.retry(|| async {
            Ok(collect(self.attempt().await?.into_body(), SUBRESOURCE_MAX).await?)
        })
        .await
    }

    /// Sends the request and parses a response whose root element has one of the `names`.
    pub(super) async fn xml(self, names: &[&str]) -> Result<(HeaderMap, Element), RemoteFailure> {
        self.retry(|| async {
            let (head, body) = self.attempt().await?.into_parts();
            let body = collect(body, RESPONSE_MAX).await;
            let body = body.map_err(|error| RemoteError::Unavailable(error.to_string()))?;
            let cause = match Element::parse(body.trim_ascii_start()) {
                Ok(root) if names.contains(&root.name.as_str()) => return Ok((head.headers, root)),
                // CompleteMultipartUpload can fail after its status was sent.
                Ok(root) if root.name == "Error" => printable(&root.error_summary()),
                Ok(_) => "the response is not from an S3 server; check --endpoint".to_owned(),
                Err(cause) => format!("{cause}; check --endpoint"),
            };
            Err(RemoteError::Unavailable(cause).into())
        })
        .await
    }

    async fn retry<T, F>(&self, attempt: impl Fn() -> F) -> Result<T, RemoteFailure>
    where
        F: Future<Output = Result<T, RemoteFailure>>,
    {
        let (config, start) = (retry_config(), Instant::now());
        let mut backoff = config.backoff.init_backoff;
        let mut result = attempt().await;
        for _ in 0..self.client.retries {
            let transient = result.as_ref().is_err_and(RemoteFailure::is_unavailable);
            if !transient || start.elapsed() > config.retry_timeout {
                break;
            }
            tokio::time::sleep(backoff).await;
            backoff = backoff.mul_f64(config.backoff.base);
            result = attempt().await;
        }
        result.map_err(|error| error.context(&self.subject))
    }

    async fn attempt(&self) -> Result<Response<ByteStream>, RemoteFailure> {
        let response = self.exchange(false).await?;
        // Google decompresses such an object, unless the client accepts it as it is stored.
        let stored = response.headers().get("x-goog-stored-content-encoding");
        let is_transcoded = matches!(self.method, Method::GET | Method::HEAD)
            && stored.is_some_and(|encoding| encoding == "gzip")
            && !response.headers().contains_key(CONTENT_ENCODING);
        match is_transcoded {
            true => self.exchange(true).await,
            false => Ok(response),
        }
    }

    async fn exchange(&self, accepts_gzip: bool) -> Result<Response<ByteStream>, RemoteFailure> {
        let meter = &self.client.transport.meter;
        meter.admit(self.body.content_length()).await;
        let mut request = HttpRequest::new(self.body.clone().into());
        *request.method_mut() = self.method.clone();
        *request.uri_mut() = self.url.parse().map_err(|error| invalid(&error))?;
        *request.headers_mut() = self.headers.clone();
        self.sign(&mut request).await?;
        if accepts_gzip {
            let gzip = HeaderValue::from_static("gzip");
            request.headers_mut().insert(ACCEPT_ENCODING, gzip);
        }
        match self.client.transport.send(request, self.patience).await? {
            Reply::Success(response) => Ok(response),
            // A body that stalled or was corrupted on the way gets the status 400.
            Reply::Failure(response)
                if matches!(&*response.code, "RequestTimeout" | "BadDigest") =>
            {
                Err(response.failure(RemoteError::Unavailable))
            }
            Reply::Failure(response) => Err(response.into()),
        }
    }

    async fn sign(&self, request: &mut HttpRequest) -> Result<(), RemoteError> {
        let Some(provider) = &self.client.credentials else {
            return Ok(());
        };
        let keys = provider.get_credential().await.map_err(|error| {
            RemoteError::Unavailable(format!("cannot get credentials: {}", root_cause(&error)))
        })?;
        let (id, secret, token) = (&keys.key_id, &keys.secret_key, keys.token.clone());
        let identity =
            aws_credential_types::Credentials::new(id, secret, token, None, "remote").into();
        let mut settings = SigningSettings::default();
        settings.percent_encoding_mode = PercentEncodingMode::Single;
        settings.uri_path_normalization_mode = UriPathNormalizationMode::Disabled;
        settings.payload_checksum_kind = PayloadChecksumKind::XAmzSha256;
        let params = SigningParams::builder()
            .identity(&identity)
            .region(&self.client.region)
            .name("s3")
            .time(SystemTime::now())
            .settings(settings)
            .build()
            .map_err(|error| invalid(&error))?;
        let mut headers = Vec::new();
        for (name, value) in &self.headers {
            let value = std::str::from_utf8(value.as_bytes()).map_err(|error| invalid(&error))?;
            headers.push((name.as_str(), value));
        }
        let body = match self.body.content_length() {
            0 => SignableBody::Bytes(&[]),
            _ if self.has_trailer => SignableBody::StreamingUnsignedPayloadTrailer,
            _ => SignableBody::UnsignedPayload,
        };
        let signed =
            SignableRequest::new(self.method.as_str(), &self.url, headers.into_iter(), body)
                .and_then(|signable| sign(signable, &params.into()))
                .map_err(|error| invalid(&error))?;
        signed.into_parts().0.apply_to_request_http1x(request);
        Ok(())
    }
}

/// The `Content-MD5` header of a body. A write computes it unless its headers include it.
pub async fn content_md5(body: &[Bytes]) -> HeaderValue {
    let mut md5 = Md5::default();
    for slice in body.iter().flat_map(|piece| piece.chunks(64 << 10)) {
        md5.update(slice);
        tokio::task::yield_now().await;
    }
    HeaderValue::try_from(STANDARD.encode(md5.finish())).expect("base64 is a valid header value")
}

pub(super) fn invalid(error: &(dyn std::error::Error + 'static)) -> RemoteError {
    RemoteError::Rejected(format!("the request is invalid: {}", root_cause(error)))
}

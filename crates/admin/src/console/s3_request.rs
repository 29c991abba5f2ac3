//! Builds and signs the S3 requests that the console makes for its users.

use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, Result, bail, ensure};
use aws_credential_types::Credentials;
use aws_sigv4::http_request::{
    PayloadChecksumKind, PercentEncodingMode, SignableBody, SignableRequest, SignatureLocation,
    SigningSettings, UriPathNormalizationMode, sign,
};
use aws_sigv4::sign::v4::SigningParams;
use enfilade_meta::env::Env;
use http::header::HOST;
use http::{HeaderValue, Request};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// All bytes but the unreserved characters of RFC 3986.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// The host of proxied requests. It has no dot, so it cannot name a bucket under a domain.
const LOCAL_HOST: &str = "localhost";

/// The gateway accepts any region.
const REGION: &str = "us-east-1";

/// The bucket, key and query of an S3 request.
#[derive(Default)]
pub(crate) struct Resource {
    pub(crate) bucket: Option<String>,
    pub(crate) key: Option<String>,
    pub(crate) parameters: Vec<(String, String)>,
}

impl Resource {
    /// Parses `bucket=B&key=K&...`. The key is in the query because browsers rewrite paths.
    ///
    /// # Errors
    /// When the query is not UTF-8, is ambiguous, or asks for response headers.
    pub(crate) fn parse(query: &str) -> Result<Self> {
        let mut resource = Self::default();
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let (name, value) = (decode(name)?, decode(value)?);
            let field = match name.as_str() {
                "bucket" => &mut resource.bucket,
                "key" => &mut resource.key,
                _ if name.starts_with("response-") => {
                    bail!("the console sets the response headers: remove the parameter {name:?}")
                }
                _ => {
                    resource.parameters.push((name, value));
                    continue;
                }
            };
            let previous = field.replace(value);
            ensure!(previous.is_none(), "the parameter {name} is repeated");
        }
        Ok(resource)
    }

    /// The key, if the request names an object itself and not a subresource such as its tags.
    pub(crate) fn object_key(&self) -> Option<&str> {
        let is_object = self.parameters.iter().all(|(name, _)| name == "versionId");
        self.key.as_deref().filter(|_| is_object)
    }

    /// The path and query of the request.
    ///
    /// # Errors
    /// When they would name another resource: with an empty key, DELETE would remove the bucket.
    pub(crate) fn target(&self) -> Result<String> {
        let path = match (self.bucket.as_deref(), self.key.as_deref()) {
            (None, None) => String::new(),
            (None, Some(_)) => bail!("the request has a key but no bucket"),
            (Some(bucket), _) if bucket.is_empty() || bucket.contains('/') => {
                bail!("{bucket:?} is not a bucket name")
            }
            (_, Some("")) => bail!("the key is empty"),
            (Some(bucket), None) => bucket.to_owned(),
            (Some(bucket), Some(key)) => format!("{bucket}/{key}"),
        };
        // Browsers remove dot segments, even escaped ones. Escaped slashes delimit no segments.
        let mut target = match path.split('/').any(|part| matches!(part, "." | "..")) {
            true => format!("/{}", encode(&path)),
            false => format!("/{}", encode(&path).replace("%2F", "/")),
        };
        for (index, (name, value)) in self.parameters.iter().enumerate() {
            target.push(if index == 0 { '?' } else { '&' });
            target.push_str(&[encode(name), encode(value)].join("="));
        }
        Ok(target)
    }
}

/// Percent-encodes all but the unreserved characters.
pub(crate) fn encode(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}

fn decode(text: &str) -> Result<String> {
    let text = text.replace('+', " ");
    let decoded = percent_decode_str(&text).decode_utf8();
    Ok(decoded.context("the query is not UTF-8")?.into_owned())
}

/// Signs requests with one user's credentials.
pub(crate) struct S3Signer(Credentials);

impl S3Signer {
    pub(crate) fn new(access_key: &str, secret_key: &str, token: Option<String>) -> Self {
        Self(Credentials::new(
            access_key, secret_key, token, None, "console",
        ))
    }

    /// Signs a request for this process's gateway, without reading its body.
    ///
    /// # Errors
    /// When a header is not UTF-8.
    pub(crate) fn sign<B>(&self, request: &mut Request<B>) -> Result<()> {
        let host = HeaderValue::from_static(LOCAL_HOST);
        request.headers_mut().insert(HOST, host);
        let mut settings = SigningSettings::default();
        settings.payload_checksum_kind = PayloadChecksumKind::XAmzSha256;
        let url = format!("http://{LOCAL_HOST}{}", request.uri());
        self.apply(settings, &url, request)
    }

    /// Adds a signature to the URL of a GET request.
    ///
    /// # Errors
    /// When the URL is invalid.
    pub(crate) fn presign(&self, url: &str, lifetime: Duration) -> Result<String> {
        let mut settings = SigningSettings::default();
        settings.signature_location = SignatureLocation::QueryParams;
        settings.expires_in = Some(lifetime);
        let mut request = Request::get(url).body(())?;
        self.apply(settings, url, &mut request)?;
        Ok(request.uri().to_string())
    }

    fn apply<B>(
        &self,
        mut settings: SigningSettings,
        url: &str,
        request: &mut Request<B>,
    ) -> Result<()> {
        settings.percent_encoding_mode = PercentEncodingMode::Single;
        settings.uri_path_normalization_mode = UriPathNormalizationMode::Disabled;
        let identity = self.0.clone().into();
        let params = SigningParams::builder()
            .identity(&identity)
            .region(REGION)
            .name("s3")
            .time(UNIX_EPOCH + Duration::from_millis(Env::real().clock.wall_ms()))
            .settings(settings)
            .build()?;
        let mut headers = Vec::new();
        for (name, value) in request.headers() {
            let value = std::str::from_utf8(value.as_bytes());
            let value = value.with_context(|| format!("the header {name} is not UTF-8"))?;
            headers.push((name.as_str(), value));
        }
        let (method, body) = (request.method().as_str(), SignableBody::UnsignedPayload);
        let signable = SignableRequest::new(method, url, headers.into_iter(), body)?;
        let (instructions, _) = sign(signable, &params.into())?.into_parts();
        instructions.apply_to_request_http1x(request);
        Ok(())
    }
}

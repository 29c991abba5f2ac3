//! Signature Version 4, in the `Authorization` header and in presigned URLs.

use hmac::{Hmac, Mac};
use http::{HeaderMap, HeaderName};
use s3s::{S3Error, S3ErrorCode, S3Result};
use sha2::{Digest, Sha256};
use time::format_description::BorrowedFormatItem;
use time::macros::format_description;
use time::{OffsetDateTime, PrimitiveDateTime, UtcOffset};

use crate::front::auth::payload::{CONTENT_SHA256, UNSIGNED};
use crate::front::auth::signing_key::signing_key;
use crate::front::auth::{Keys, Payload, Signed, denied, mismatch};
use crate::front::request::uri::ValueOrder;
use crate::front::request::{Head, date, uri};
use crate::front::s3::errors;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";

const TIME_FORMAT: &[BorrowedFormatItem<'_>] =
    format_description!("[year][month][day]T[hour][minute][second]Z");

/// The largest difference between the clocks of client and gateway, in seconds, as in S3.
pub(super) const SKEW_MAX: i64 = 15 * 60;

/// The longest lifetime of a presigned URL, in seconds, as in S3.
pub(super) const EXPIRES_MAX: i64 = 7 * 24 * 60 * 60;

/// The query parameter that holds the signature of a presigned URL.
const SIGNATURE: &str = "X-Amz-Signature";

/// `x-amz-*` headers that need no signature: the payload hash, and one that CloudFront adds.
const EXEMPT: [&str; 2] = [CONTENT_SHA256, "x-amz-cf-id"];

/// The initial capacity of a canonical request, which suffices for most.
const CANONICAL_CAPACITY: usize = 1024;

/// The service that a request is addressed to.
#[derive(Clone, Copy)]
pub(super) enum Service<'a> {
    S3,
    /// STS clients sign the hash of the body without sending it.
    Sts {
        body: &'a [u8],
    },
}

impl Service<'_> {
    fn name(self) -> &'static str {
        match self {
            Self::S3 => "s3",
            Self::Sts { .. } => "sts",
        }
    }
}

/// The parts of a signature, from the header or the query.
struct Signature<'a> {
    credential: &'a str,
    signed_headers: &'a str,
    value: &'a str,
    time: OffsetDateTime,
    service: Service<'a>,
    auth_type: &'static str,
}

/// The signing key and scope of one request.
pub(super) struct Signer {
    key: Hmac<Sha256>,
    /// The time and the scope, as two lines of every string to sign.
    context: String,
}

impl Signer {
    /// Whether `signature` signs `lines`. `kind` is the suffix of the algorithm's name.
    pub(super) fn verifies(&self, kind: &str, lines: &[u8], signature: &str) -> bool {
        let mut mac = self.key.clone();
        for text in [ALGORITHM, kind, "\n", &self.context, "\n"] {
            mac.update(text.as_bytes());
        }
        mac.update(lines);
        let mut claimed = [0; 32];
        hex::decode_to_slice(signature, &mut claimed).is_ok() && mac.verify_slice(&claimed).is_ok()
    }
}

pub(super) fn is_presigned(head: &Head) -> bool {
    head.parameter(SIGNATURE).is_some()
}

pub(super) fn verify_header(
    keys: Keys<'_>,
    head: &Head,
    authorization: &str,
    now: i64,
    service: Service<'_>,
) -> S3Result<(Signed, Payload)> {
    let Some(fields) = authorization.strip_prefix(ALGORITHM) else {
        let text = "The authorization mechanism you have provided is not supported. Please use \
                    AWS4-HMAC-SHA256";
        return Err(errors::invalid_request(text));
    };
    let field = |name: &str| {
        let mut fields = fields
            .split(',')
            .filter_map(|field| field.trim().split_once('='));
        let found = fields.find_map(|(key, value)| (key == name).then_some(value));
        found.ok_or_else(|| malformed(&format!("The Authorization header has no {name}")))
    };
    let (credential, value) = (field("Credential")?, field("Signature")?);
    let time = head.header("x-amz-date").or_else(|| head.header("date"));
    let time = time.and_then(parse_time);
    let signature = Signature {
        credential,
        signed_headers: field("SignedHeaders")?,
        value,
        time: time.ok_or_else(|| denied("A valid x-amz-date or Date header is required"))?,
        service,
        auth_type: "REST-HEADER",
    };
    check_skew(now, signature.time.unix_timestamp())?;
    if let Service::Sts { body } = service {
        return signature.verify_body(keys, head, body);
    }
    let Some(payload) = head.header(CONTENT_SHA256) else {
        let text = "Missing required header for this request: x-amz-content-sha256";
        return Err(errors::invalid_request(text));
    };
    let (signed, signer) = signature.verify(keys, head, &[payload])?;
    let payload = Payload::of(head, Some((signer, value)), sha256_mismatch())?;
    Ok((signed, payload))
}

/// Refuses a signature in a header that was made too long before or after `now`.
pub(super) fn check_skew(now: i64, time: i64) -> S3Result<()> {
    match (now - time).abs() > SKEW_MAX {
        true => Err(skewed()),
        false => Ok(()),
    }
}

pub(super) fn verify_query(
    keys: Keys<'_>,
    head: &Head,
    now: i64,
    service: Service<'_>,
) -> S3Result<(Signed, Payload)> {
    let invalid =
        |text: String| errors::error(S3ErrorCode::AuthorizationQueryParametersError, text);
    let field = |name: &str| {
        let missing = || invalid(format!("A presigned URL requires the parameter {name}"));
        head.parameter(name).ok_or_else(missing)
    };
    if field("X-Amz-Algorithm")? != ALGORITHM {
        return Err(invalid(format!("X-Amz-Algorithm must be {ALGORITHM}")));
    }
    let expires = field("X-Amz-Expires")?.parse::<i64>().ok();
    let Some(expires) = expires.filter(|expires| *expires <= EXPIRES_MAX) else {
        let text = format!("X-Amz-Expires must be at most {EXPIRES_MAX} seconds (seven days)");
        return Err(invalid(text));
    };
    let Some(time) = parse_time(field("X-Amz-Date")?) else {
        return Err(invalid(
            "X-Amz-Date must have the form 20060102T150405Z".to_owned(),
        ));
    };
    let age = now - time.unix_timestamp();
    if age < -SKEW_MAX {
        return Err(skewed());
    }
    if age.max(0) >= expires {
        return Err(denied("Request has expired"));
    }
    let signature = Signature {
        credential: field("X-Amz-Credential")?,
        signed_headers: field("X-Amz-SignedHeaders")?,
        value: field(SIGNATURE)?,
        time,
        service,
        auth_type: "REST-QUERY-STRING",
    };
    if let Service::Sts { body } = service {
        return signature.verify_body(keys, head, body);
    }
    let mut payloads = vec![UNSIGNED];
    payloads.extend(head.header_or_parameter(CONTENT_SHA256));
    let (signed, _) = signature.verify(keys, head, &payloads)?;
    Ok((signed, Payload::of(head, None, sha256_mismatch())?))
}

impl Signature<'_> {
    /// Accepts only a signature over this body.
    fn verify_body(&self, keys: Keys<'_>, head: &Head, body: &[u8]) -> S3Result<(Signed, Payload)> {
        let (signed, _) = self.verify(keys, head, &[&hex::encode(Sha256::digest(body))])?;
        Ok((signed, Payload::Unsigned))
    }

    /// Accepts a signature over any of `payloads`, and over each canonical form that clients use.
    fn verify(&self, keys: Keys<'_>, head: &Head, payloads: &[&str]) -> S3Result<(Signed, Signer)> {
        let (signed, signer) = self.signer(keys)?;
        let names = self.header_names(head)?;
        let matches = |path: &str, query: &str, spaces: Spaces, payload: &str| {
            let mut text = Vec::with_capacity(CANONICAL_CAPACITY);
            push_joined(&mut text, [head.method.as_str(), path, query], b'\n');
            text.push(b'\n');
            push_headers(&mut text, head, &names, spaces);
            text.push(b'\n');
            push_joined(&mut text, &names, b';');
            text.push(b'\n');
            text.extend_from_slice(payload.as_bytes());
            let mut hash = [0; 64];
            hex::encode_to_slice(Sha256::digest(text), &mut hash).expect("SHA-256 has 64 digits");
            signer.verifies("", &hash, self.value)
        };
        let encoded_path = uri::encode_path(&head.path);
        for order in [ValueOrder::Sorted, ValueOrder::AsSent] {
            let pairs = head.query.iter().filter(|(name, _)| name != SIGNATURE);
            let query = uri::encode_query(pairs, order);
            // Clients that leave reserved characters in the path unescaped sign them unescaped.
            for path in [&*encoded_path, &*head.raw_path] {
                for spaces in [Spaces::Ascii, Spaces::Unicode] {
                    if payloads
                        .iter()
                        .any(|payload| matches(path, &query, spaces, payload))
                    {
                        return Ok((signed, signer));
                    }
                }
            }
        }
        Err(mismatch())
    }

    /// Derives the signing key. Any region is accepted.
    fn signer(&self, keys: Keys<'_>) -> S3Result<(Signed, Signer)> {
        let mut parts = self.credential.rsplitn(5, '/');
        let service = self.service.name();
        let (day, access_key) = match std::array::from_fn(|_| parts.next()) {
            [Some("aws4_request"), Some(named), _, Some(day), Some(key)] if named == service => {
                (day, key)
            }
            _ => {
                let text = format!("The credential must be KEY/DATE/REGION/{service}/aws4_request");
                return Err(malformed(&text));
            }
        };
        let time = self.time.format(TIME_FORMAT).unwrap_or_default();
        if time.get(..8) != Some(day) {
            return Err(mismatch());
        }
        let credential = keys(access_key)?;
        let scope = &self.credential[access_key.len() + 1..];
        let key = signing_key(&credential.secret_key, scope);
        let context = [time.as_str(), scope].join("\n");
        let signed = Signed {
            caller: credential.caller,
            version: ALGORITHM,
            auth_type: self.auth_type,
            time: Some(self.time.unix_timestamp()),
        };
        Ok((signed, Signer { key, context }))
    }

    /// The signed header names, sorted. They must cover every header that selects what the request
    /// does: otherwise the holder of a signed PUT could add `x-amz-copy-source` to it.
    fn header_names(&self, head: &Head) -> S3Result<Vec<&str>> {
        let mut names: Vec<&str> = self.signed_headers.split(';').collect();
        names.sort_unstable();
        // A repeated name would multiply the text to hash.
        names.dedup();
        for name in &names {
            if name.bytes().any(|byte| byte.is_ascii_uppercase()) {
                return Err(denied("The names of signed headers must be in lower case"));
            }
            if !head.headers.contains_key(*name) {
                return Err(mismatch());
            }
        }
        for name in head.headers.keys().map(HeaderName::as_str) {
            let required =
                name == "host" || (name.starts_with("x-amz-") && !EXEMPT.contains(&name));
            if required && names.binary_search(&name).is_err() {
                let text = "There were headers present in the request which were not signed";
                return Err(denied(format!("{text}: {name}")));
            }
        }
        Ok(names)
    }
}

/// Which characters of a header value collapse into one space. botocore collapses all of Unicode's
/// white space, other clients only ASCII's.
#[derive(Clone, Copy)]
enum Spaces {
    Ascii,
    Unicode,
}

/// Appends the canonical form of the signed headers, one line each.
fn push_headers(text: &mut Vec<u8>, head: &Head, names: &[&str], spaces: Spaces) {
    for name in names {
        text.extend_from_slice(name.as_bytes());
        for (index, value) in head.headers.get_all(*name).iter().enumerate() {
            text.push(if index == 0 { b':' } else { b',' });
            let bytes = value.as_bytes();
            if let Spaces::Unicode = spaces
                && let Ok(value) = std::str::from_utf8(bytes)
            {
                push_joined(text, value.split_whitespace(), b' ');
            } else {
                let words = bytes.split(u8::is_ascii_whitespace);
                push_joined(text, words.filter(|word| !word.is_empty()), b' ');
            }
        }
        text.push(b'\n');
    }
}

/// Appends `parts` with a separator between them. Unlike `join`, it does not allocate.
fn push_joined(text: &mut Vec<u8>, parts: impl IntoIterator<Item: AsRef<[u8]>>, separator: u8) {
    for (index, part) in parts.into_iter().enumerate() {
        if index > 0 {
            text.push(separator);
        }
        text.extend_from_slice(part.as_ref());
    }
}

/// The time in `x-amz-date`, in seconds of Unix time.
pub(super) fn time_of(headers: &HeaderMap) -> Option<i64> {
    let time = parse_time(headers.get("x-amz-date")?.to_str().ok()?);
    time.map(OffsetDateTime::unix_timestamp)
}

fn parse_time(text: &str) -> Option<OffsetDateTime> {
    match PrimitiveDateTime::parse(text, TIME_FORMAT) {
        Ok(time) => Some(time.assume_utc()),
        Err(_) => date::parse(text)?.checked_to_offset(UtcOffset::UTC),
    }
}

pub(super) fn sha256_mismatch() -> S3ErrorCode {
    S3ErrorCode::Custom("XAmzContentSHA256Mismatch".into())
}

fn malformed(text: &str) -> S3Error {
    errors::error(S3ErrorCode::AuthorizationHeaderMalformed, text)
}

fn skewed() -> S3Error {
    let text = "The difference between the request time and the server's time is too large. Check \
                the client's clock";
    errors::error(S3ErrorCode::RequestTimeTooSkewed, text)
}

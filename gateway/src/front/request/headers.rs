//! Decides what happens to each header: it is honored, ignored or refused.

use http::header::{CONTENT_LENGTH, CONTENT_RANGE};
use http::{HeaderMap, HeaderName, HeaderValue};
use s3s::{S3ErrorCode, S3Result};

use crate::front::auth::is_presigned_v2;
use crate::front::request::{Flag, Head, IgnoredHeader, Operation, minio};
use crate::front::s3::{OPERATIONS, checksum, errors};
use crate::store::text::attributes::ALGORITHMS;

/// The most bytes of header names and values, as in S3. Credentials are not counted.
const HEADERS_LEN_MAX: usize = 8 << 10;

/// Implemented `x-amz-*` headers that s3s parses, besides metadata and checksum values.
const PARSED: [&str; 12] = [
    "x-amz-checksum-algorithm",
    "x-amz-checksum-mode",
    "x-amz-checksum-type",
    "x-amz-copy-source",
    "x-amz-copy-source-range",
    "x-amz-expected-bucket-owner",
    "x-amz-max-parts",
    "x-amz-metadata-directive",
    "x-amz-mp-object-size",
    "x-amz-object-attributes",
    "x-amz-part-number-marker",
    "x-amz-source-expected-bucket-owner",
];

/// Implemented `x-amz-*` headers that the operations parse.
const UNPARSED: [&str; 10] = [
    "x-amz-content-sha256",
    "x-amz-copy-source-if-match",
    "x-amz-copy-source-if-modified-since",
    "x-amz-copy-source-if-none-match",
    "x-amz-copy-source-if-unmodified-since",
    "x-amz-decoded-content-length",
    "x-amz-sdk-checksum-algorithm",
    "x-amz-storage-class",
    "x-amz-trailer",
    "x-amz-website-redirect-location",
];

/// An ACL. This group and the following ones are honored by the operations that list them.
pub(crate) const ACL: &[&str] = &[
    "x-amz-acl",
    "x-amz-grant-full-control",
    "x-amz-grant-read",
    "x-amz-grant-read-acp",
    "x-amz-grant-write",
    "x-amz-grant-write-acp",
];

/// The settings of a new bucket.
pub(crate) const NEW_BUCKET: &[&str] =
    &["x-amz-bucket-object-lock-enabled", "x-amz-object-ownership"];

/// The tags and the lock of a new object.
pub(crate) const NEW_OBJECT: &[&str] = &[
    "x-amz-object-lock-legal-hold",
    "x-amz-object-lock-mode",
    "x-amz-object-lock-retain-until-date",
    "x-amz-tagging",
];

/// Encryption with a key that the cluster manages.
pub(crate) const SSE: &[&str] = &[
    "x-amz-server-side-encryption",
    "x-amz-server-side-encryption-aws-kms-key-id",
    "x-amz-server-side-encryption-bucket-key-enabled",
    "x-amz-server-side-encryption-context",
];

/// Encryption with the client's key.
pub(crate) const SSE_C: &[&str] = &[
    "x-amz-server-side-encryption-customer-algorithm",
    "x-amz-server-side-encryption-customer-key",
    "x-amz-server-side-encryption-customer-key-md5",
];

/// The client's key for the source of a copy.
pub(crate) const SOURCE_SSE_C: &[&str] = &[
    "x-amz-copy-source-server-side-encryption-customer-algorithm",
    "x-amz-copy-source-server-side-encryption-customer-key",
    "x-amz-copy-source-server-side-encryption-customer-key-md5",
];

/// Whether a copy keeps the tags of its source.
pub(crate) const TAGGING_DIRECTIVE: &[&str] = &["x-amz-tagging-directive"];

/// The request to override retention in governance mode.
pub(crate) const BYPASS: &[&str] = &["x-amz-bypass-governance-retention"];

/// An option of lifecycle rules.
pub(crate) const LIFECYCLE: &[&str] = &["x-amz-transition-default-minimum-object-size"];

/// Headers that ask for nothing with these values, in any operation.
const DEFAULTS: [(&str, &str); 4] = [
    ("x-amz-bucket-object-lock-enabled", "false"),
    ("x-amz-confirm-remove-self-bucket-access", "false"),
    ("x-amz-object-lock-legal-hold", "off"),
    ("x-amz-server-side-encryption-bucket-key-enabled", "false"),
];

/// Headers that ask nothing of an operation that does not honor them: with the listed values, or
/// with any value if none is listed.
const IGNORED: [(&str, &[&str]); 21] = [
    (
        "x-amz-acl",
        &["private", "bucket-owner-read", "bucket-owner-full-control"],
    ),
    ("x-amz-api-version", &[]),
    ("x-amz-bucket-namespace", &["global"]),
    ("x-amz-bucket-object-lock-token", &[]),
    ("x-amz-bucket-region", &[]),
    ("x-amz-bypass-governance-retention", &[]),
    ("x-amz-cf-id", &[]),
    ("x-amz-date", &[]),
    ("x-amz-id-2", &[]),
    // No object has annotations, so there are none to copy or to exclude.
    ("x-amz-object-annotation-directive", &["COPY", "EXCLUDE"]),
    ("x-amz-object-ownership", &["BucketOwnerEnforced"]),
    ("x-amz-optional-object-attributes", &[]),
    ("x-amz-request-id", &[]),
    ("x-amz-request-payer", &[]),
    ("x-amz-sdk-invocation-id", &[]),
    ("x-amz-sdk-request", &[]),
    ("x-amz-security-token", &[]),
    ("x-amz-skip-destination-validation", &[]),
    ("x-amz-tagging-directive", &[]),
    ("x-amz-te", &[]),
    ("x-amz-user-agent", &[]),
];

/// Headers that mean something even when they are empty.
const SIGNIFICANT: [&str; 4] = [
    "x-amz-copy-source",
    "x-amz-copy-source-if-match",
    "x-amz-rename-source",
    "x-amz-write-offset-bytes",
];

const PRECONDITIONS: [&str; 3] = ["if-match", "if-none-match", "if-unmodified-since"];

/// Query parameters of the signature itself.
const SIGNING: [&str; 8] = [
    "x-amz-algorithm",
    "x-amz-content-sha256",
    "x-amz-credential",
    "x-amz-date",
    "x-amz-expires",
    "x-amz-security-token",
    "x-amz-signature",
    "x-amz-signedheaders",
];

/// Checksums of an empty body. Some SDKs put them into upload URLs before they know the body.
const EMPTY_CHECKSUMS: [(&str, &str); 5] = [
    ("x-amz-checksum-crc32", "AAAAAA=="),
    ("x-amz-checksum-crc32c", "AAAAAA=="),
    ("x-amz-checksum-crc64nvme", "AAAAAAAAAAA="),
    ("x-amz-checksum-sha1", "2jmj7l5rSw0yVb/vlWAYkK/YBwk="),
    (
        "x-amz-checksum-sha256",
        "47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU=",
    ),
];

/// The response headers that a `response-*` parameter may set.
const OVERRIDABLE: [&str; 6] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
    "expires",
];

/// Turns the query parameters that stand for headers in a presigned URL into headers.
pub(super) fn hoist(head: &mut Head) -> S3Result<()> {
    let is_placeholder = |(name, value): &(String, String)| {
        let mut sums = EMPTY_CHECKSUMS.iter();
        sums.any(|(header, sum)| name.eq_ignore_ascii_case(header) && value == sum)
    };
    let has_placeholder = head.query.iter().any(is_placeholder);
    let v2 = is_presigned_v2(head);
    for pair in &head.query {
        let name = pair.0.to_ascii_lowercase();
        let is_header = match name.as_str() {
            "content-md5" | "content-type" => v2,
            "x-amz-sdk-checksum-algorithm" => !has_placeholder,
            name => name.starts_with("x-amz-") && !SIGNING.contains(&name),
        };
        if !is_header || is_placeholder(pair) {
            continue;
        }
        let header = HeaderName::try_from(&name).map_err(|_| invalid_parameter(&name))?;
        let value =
            HeaderValue::from_bytes(pair.1.as_bytes()).map_err(|_| invalid_parameter(&name))?;
        let entry = head.headers.try_entry(header).map_err(|_| too_large())?;
        if *entry.or_insert_with(|| value.clone()) != value {
            let text = format!("The query parameter {name} contradicts the header of that name");
            return Err(errors::invalid_argument(text));
        }
    }
    Ok(())
}

/// The response headers that the `response-*` parameters of a read ask for.
pub(super) fn overrides(head: &Head, operation: &Operation) -> S3Result<HeaderMap> {
    let mut overrides = HeaderMap::new();
    for (name, value) in head
        .query
        .iter()
        .filter(|_| operation.has(Flag::ReadsObject))
    {
        let header = name.strip_prefix("response-").filter(|_| !value.is_empty());
        if let Some(header) = OVERRIDABLE.into_iter().find(|one| Some(*one) == header) {
            let value =
                HeaderValue::from_bytes(value.as_bytes()).map_err(|_| invalid_parameter(name))?;
            overrides.insert(header, value);
        }
    }
    Ok(overrides)
}

/// Drops the ignored headers and joins the values of repeated ones.
///
/// # Errors
/// When the headers are too large, or one asks for something that the operation would not do.
pub(crate) fn filter(
    headers: &HeaderMap,
    operation: &Operation,
    ignored: &[IgnoredHeader],
) -> S3Result<HeaderMap> {
    let is_credential = |name| ["authorization", "x-amz-security-token"].contains(&name);
    let counted = headers.iter().filter(|it| !is_credential(it.0.as_str()));
    let len: usize = counted
        .map(|(name, value)| name.as_str().len() + value.len())
        .sum();
    if len > HEADERS_LEN_MAX {
        return Err(too_large());
    }
    let mut kept = HeaderMap::with_capacity(headers.keys_len());
    for name in headers.keys() {
        if ignored.iter().any(|header| header.matches(name)) {
            continue;
        }
        let value = joined(headers, name);
        if is_kept(name.as_str(), value.as_bytes(), operation)? {
            kept.insert(name, value);
        }
    }
    minio::check(&kept, operation)?;
    Ok(kept)
}

fn joined(headers: &HeaderMap, name: &HeaderName) -> HeaderValue {
    let values = headers.get_all(name);
    // hyper has checked that repeated lengths are equal.
    if values.iter().nth(1).is_none() || *name == CONTENT_LENGTH {
        return headers[name].clone();
    }
    let values: Vec<&[u8]> = values.iter().map(HeaderValue::as_bytes).collect();
    HeaderValue::from_bytes(&values.join(&b',')).expect("valid values joined by commas are valid")
}

fn is_kept(name: &str, value: &[u8], operation: &Operation) -> S3Result<bool> {
    let refused = || {
        let advice = match name.parse::<IgnoredHeader>() {
            Ok(_) => "Remove it, or ask the operator to add it to the gateway's ignored headers",
            Err(_) => "Remove it",
        };
        let what = format!("the header {name}");
        Err(errors::unsupported(operation.name, &what, advice))
    };
    if !name.starts_with("x-amz-") {
        if operation.is_read() {
            return Ok(!value.is_empty());
        }
        if name == CONTENT_RANGE && !value.is_empty() {
            let text = "A write cannot have a Content-Range header. Send the whole object, or use \
                        a multipart upload";
            return Err(errors::invalid_request(text));
        }
        // Clients repeat this condition of an upload on its parts; the completion evaluates it.
        if operation.has(Flag::IgnoresIfAbsent) && name == "if-none-match" && value == b"*" {
            return Ok(false);
        }
        let is_condition = PRECONDITIONS.contains(&name) && !value.is_empty();
        return match is_condition && !operation.has(Flag::Conditional) {
            true => refused(),
            false => Ok(true),
        };
    }
    if name.starts_with("x-amz-meta-") {
        return Ok(true);
    }
    let is_default =
        |row: &(&str, &str)| row.0 == name && value.eq_ignore_ascii_case(row.1.as_bytes());
    if (value.is_empty() && !SIGNIFICANT.contains(&name)) || DEFAULTS.iter().any(is_default) {
        return Ok(false);
    }
    if operation.honors(name) {
        return Ok(true);
    }
    if is_ignored(name, value) {
        return Ok(false);
    }
    if name == "x-amz-checksum-algorithm" && !operation.is_read() {
        checksum::of_name(&String::from_utf8_lossy(value))?;
    }
    let misplaced = match name {
        "x-amz-copy-source-range" => !operation.is_read() && !operation.has(Flag::CopiesRange),
        _ => operation.is_copy() && ALGORITHMS.iter().any(|row| row.1 == name),
    };
    if misplaced {
        return refused();
    }
    if is_parsed(name) || UNPARSED.contains(&name) {
        return Ok(true);
    }
    if operation.has(Flag::ReadsObject) && name.starts_with("x-amz-server-side-encryption") {
        let text = format!("The header {name} does not apply to a read. Remove it");
        return Err(errors::invalid_request(text));
    }
    match operation.is_read() {
        true => Ok(false),
        false => refused(),
    }
}

fn is_ignored(name: &str, value: &[u8]) -> bool {
    let is_value = |listed: &&str| value.eq_ignore_ascii_case(listed.as_bytes());
    let row = IGNORED.iter().find(|row| row.0 == name);
    row.is_some_and(|(_, values)| values.is_empty() || values.iter().any(is_value))
}

/// Whether authentication or some operation acts on an `x-amz-*` header.
pub(super) fn is_implemented(name: &str) -> bool {
    is_parsed(name)
        || UNPARSED.contains(&name)
        || SIGNING.contains(&name)
        || OPERATIONS.iter().any(|row| row.honors(name))
}

fn is_parsed(name: &str) -> bool {
    PARSED.contains(&name)
        || name.starts_with("x-amz-meta-")
        || ALGORITHMS.iter().any(|row| row.1 == name)
}

/// The filtered headers that s3s parses.
pub(super) fn for_s3s(headers: &HeaderMap) -> HeaderMap {
    let parsed = headers.iter().filter(|(name, _)| is_parsed(name.as_str()));
    parsed
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}

fn invalid_parameter(name: &str) -> s3s::S3Error {
    errors::invalid_argument(format!("The query parameter {name} is not a valid header"))
}

fn too_large() -> s3s::S3Error {
    let text = format!("The request headers exceed the maximum of {HEADERS_LEN_MAX} bytes");
    errors::error(S3ErrorCode::RequestHeaderSectionTooLarge, text)
}

//! The headers that carry the attributes and the checksum of an object.

use std::collections::BTreeMap;

use enfilade_meta::api::record::{ChecksumAlgorithm, ObjectRecord};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue};

use super::{Invalid, Parsed};

/// Standard headers that are stored with an object.
const KEPT: [&str; 7] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
    "expires",
    "x-amz-website-redirect-location",
];

/// S3's default content type.
const TYPE_UNKNOWN: &str = "binary/octet-stream";

/// `aws-chunked` is the framing of the request, not of the object.
fn without_chunking(value: &str) -> String {
    let codings = value.split(',');
    let kept: Vec<&str> = codings
        .filter(|coding| !coding.trim().eq_ignore_ascii_case("aws-chunked"))
        .collect();
    kept.join(",").trim().to_owned()
}

/// The standard headers of an object, exactly as they were stored.
pub(crate) fn headers(record: &ObjectRecord) -> HeaderMap {
    let mut headers = HeaderMap::new();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(TYPE_UNKNOWN));
    for name in KEPT {
        if let Some(Ok(value)) = record
            .attributes
            .headers
            .get(name)
            .map(|text| HeaderValue::from_bytes(text.as_bytes()))
        {
            headers.insert(name, value);
        }
    }
    headers
}

/// All algorithms, with their headers and names in S3.
pub(crate) const ALGORITHMS: [(ChecksumAlgorithm, &str, &str); 5] = [
    (ChecksumAlgorithm::Crc32, "x-amz-checksum-crc32", "CRC32"),
    (ChecksumAlgorithm::Crc32c, "x-amz-checksum-crc32c", "CRC32C"),
    (
        ChecksumAlgorithm::Crc64Nvme,
        "x-amz-checksum-crc64nvme",
        "CRC64NVME",
    ),
    (ChecksumAlgorithm::Sha1, "x-amz-checksum-sha1", "SHA1"),
    (ChecksumAlgorithm::Sha256, "x-amz-checksum-sha256", "SHA256"),
];

/// The standard headers that an object keeps.
pub(crate) fn kept_headers(headers: &HeaderMap) -> Parsed<BTreeMap<String, String>> {
    let mut kept = BTreeMap::new();
    for name in KEPT {
        let Some(value) = headers.get(name) else {
            continue;
        };
        let malformed = || Invalid::argument(format!("The header {name} is not valid UTF-8"));
        let value = std::str::from_utf8(value.as_bytes()).map_err(|_| malformed())?;
        let value = match name {
            "content-encoding" => without_chunking(value),
            _ => value.to_owned(),
        };
        if !value.is_empty() {
            kept.insert(name.to_owned(), value);
        }
    }
    Ok(kept)
}

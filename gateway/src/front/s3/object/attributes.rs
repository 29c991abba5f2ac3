//! Object attributes: parsed from request headers and returned in responses.

use std::collections::BTreeMap;

use enfilade_meta::api::record::{Attributes, Checksum, ObjectRecord};
use http::HeaderMap;
use s3s::dto::{GetObjectOutput, HeadObjectOutput, Metadata};
use s3s::{S3ErrorCode, S3Result};

use super::conditions::{strong, timestamp};
use crate::front::s3::checksum::{self, scope_type, set_checksum};
use crate::front::s3::errors;
use crate::store::text::attributes::kept_headers;

/// The most bytes of user metadata, names and values together, as in S3.
const METADATA_MAX: usize = 2048;

/// Parses the attributes of a new object from its request.
///
/// # Errors
/// `MetadataTooLarge`; `InvalidArgument` for a header that is not UTF-8.
pub(crate) fn of_request(headers: &HeaderMap, metadata: Option<Metadata>) -> S3Result<Attributes> {
    let metadata: BTreeMap<String, String> = metadata.unwrap_or_default().into_iter().collect();
    let bytes: usize = metadata
        .iter()
        .map(|(name, value)| name.len() + value.len())
        .sum();
    if bytes > METADATA_MAX {
        let text = "Your metadata headers exceed the maximum allowed metadata size";
        return Err(errors::error(S3ErrorCode::MetadataTooLarge, text));
    }
    Ok(Attributes {
        headers: kept_headers(headers)?,
        metadata,
        ..Attributes::default()
    })
}

/// The output for reading a whole object, without its body and its standard headers.
pub(crate) fn output(record: &ObjectRecord) -> GetObjectOutput {
    let metadata = &record.attributes.metadata;
    GetObjectOutput {
        accept_ranges: Some("bytes".to_owned()),
        content_length: Some(signed(record.len)),
        e_tag: Some(strong(&record.etag)),
        last_modified: Some(timestamp(record.modified_ms)),
        metadata: (!metadata.is_empty()).then(|| metadata.clone().into_iter().collect()),
        ..GetObjectOutput::default()
    }
}

/// Adds a stored checksum to the output.
pub(crate) fn add_checksum(output: &mut GetObjectOutput, checksum: &Checksum) {
    set_checksum!(output, checksum.algorithm, checksum.value.clone());
    output.checksum_type = Some(scope_type(checksum.scope));
}

/// The checksum of the part at position `number`, with the algorithm and scope of the object's.
pub(crate) fn part_checksum(record: &ObjectRecord, number: i32) -> Option<Checksum> {
    let index = usize::try_from(number).ok()?.checked_sub(1)?;
    let part = record.extensions().part_checksums()?.get(index)?;
    Some(Checksum {
        value: checksum::encoded(&part.value),
        ..*record.checksum.as_ref()?
    })
}

/// Converts a GET output to the equivalent HEAD output.
pub(crate) fn head(output: GetObjectOutput) -> HeadObjectOutput {
    HeadObjectOutput {
        accept_ranges: output.accept_ranges,
        checksum_crc32: output.checksum_crc32,
        checksum_crc32c: output.checksum_crc32c,
        checksum_crc64nvme: output.checksum_crc64nvme,
        checksum_sha1: output.checksum_sha1,
        checksum_sha256: output.checksum_sha256,
        checksum_type: output.checksum_type,
        content_length: output.content_length,
        content_range: output.content_range,
        e_tag: output.e_tag,
        last_modified: output.last_modified,
        metadata: output.metadata,
        parts_count: output.parts_count,
        version_id: output.version_id,
        ..HeadObjectOutput::default()
    }
}

/// Converts a length to the signed type that S3 uses.
pub(crate) fn signed(len: u64) -> i64 {
    i64::try_from(len).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        let pairs = pairs.iter();
        pairs
            .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()))
            .collect()
    }

    #[test]
    fn standard_headers_are_kept_and_chunk_framing_is_not() {
        let kept = of_request(
            &headers(&[
                ("content-type", "text/plain"),
                ("content-encoding", "aws-chunked, gzip"),
                ("x-amz-date", "20260101T000000Z"),
            ]),
            None,
        );
        let kept = kept.unwrap().headers;
        assert_eq!(kept.len(), 2);
        assert_eq!(kept["content-encoding"], "gzip");
        let only = of_request(&headers(&[("content-encoding", "aws-chunked")]), None).unwrap();
        assert!(only.headers.is_empty());
    }

    #[test]
    fn metadata_has_its_limit() {
        let metadata = |len| Some(Metadata::from([("k".to_owned(), "v".repeat(len))]));
        assert!(of_request(&HeaderMap::new(), metadata(METADATA_MAX - 1)).is_ok());
        let error = of_request(&HeaderMap::new(), metadata(METADATA_MAX)).unwrap_err();
        assert_eq!(error.code(), &S3ErrorCode::MetadataTooLarge);
    }
}

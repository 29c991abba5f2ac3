//! Client-supplied digests: `Content-MD5` and `x-amz-checksum-*`, in headers and in trailers.
//!
//! s3s parses them but does not verify them. They are verified here, before a record is proposed.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use enfilade_meta::api::record::{Checksum, ChecksumAlgorithm, ChecksumScope};
use http::HeaderMap;
use s3s::crypto::Checksum as _;
use s3s::{S3ErrorCode, S3Result, crypto, dto};

use crate::front::auth::Trailers;
use crate::front::s3::errors;
use crate::path::digest::crc::Crc;
use crate::store::object_io::StoredBlob;
use crate::store::text::attributes::ALGORITHMS;

/// The name of an algorithm in S3.
pub(crate) fn name(algorithm: ChecksumAlgorithm) -> &'static str {
    let row = ALGORITHMS.iter().find(|row| row.0 == algorithm);
    row.map_or("", |row| row.2)
}

/// Parses an S3 algorithm name.
///
/// # Errors
/// `InvalidRequest` for an unsupported algorithm.
pub(crate) fn of_name(text: &str) -> S3Result<ChecksumAlgorithm> {
    let row = ALGORITHMS
        .iter()
        .find(|row| row.2.eq_ignore_ascii_case(text));
    let unknown = || errors::invalid_request("Checksum algorithm provided is unsupported");
    row.map(|row| row.0).ok_or_else(unknown)
}

fn of_header(text: &str) -> Option<ChecksumAlgorithm> {
    let row = ALGORITHMS
        .iter()
        .find(|row| row.1.eq_ignore_ascii_case(text));
    row.map(|row| row.0)
}

/// The S3 checksum type of a scope.
pub(crate) fn scope_type(scope: ChecksumScope) -> dto::ChecksumType {
    dto::ChecksumType::from_static(match scope {
        ChecksumScope::FullObject => dto::ChecksumType::FULL_OBJECT,
        ChecksumScope::Composite => dto::ChecksumType::COMPOSITE,
    })
}

/// Sets the output field that holds a checksum of the given algorithm.
macro_rules! set_checksum {
    ($output:expr, $algorithm:expr, $value:expr) => {{
        use enfilade_meta::api::record::ChecksumAlgorithm as Algorithm;
        let value = Some($value);
        match $algorithm {
            Algorithm::Crc32 => $output.checksum_crc32 = value,
            Algorithm::Crc32c => $output.checksum_crc32c = value,
            Algorithm::Crc64Nvme => $output.checksum_crc64nvme = value,
            Algorithm::Sha1 => $output.checksum_sha1 = value,
            Algorithm::Sha256 => $output.checksum_sha256 = value,
        }
    }};
}
pub(crate) use set_checksum;

/// The checksums of a request's fields, of which at most one is given.
macro_rules! named_checksums {
    ($input:expr) => {{
        use enfilade_meta::api::record::ChecksumAlgorithm as Algorithm;
        [
            (Algorithm::Crc32, $input.checksum_crc32.as_ref()),
            (Algorithm::Crc32c, $input.checksum_crc32c.as_ref()),
            (Algorithm::Crc64Nvme, $input.checksum_crc64nvme.as_ref()),
            (Algorithm::Sha1, $input.checksum_sha1.as_ref()),
            (Algorithm::Sha256, $input.checksum_sha256.as_ref()),
        ]
    }};
}
pub(crate) use named_checksums;

/// The digests that a client declares for its body.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Claims {
    pub(super) md5: Option<[u8; 16]>,
    header: Option<(ChecksumAlgorithm, Vec<u8>)>,
    trailer: Option<ChecksumAlgorithm>,
}

impl Claims {
    /// Parses the digest headers of a request with a body.
    ///
    /// # Errors
    /// When a value is malformed, several are given, or a declared one is missing.
    pub(crate) fn of(headers: &HeaderMap) -> S3Result<Self> {
        let mut claims = Self::of_md5(headers)?;
        for (algorithm, header, _) in ALGORITHMS {
            let Some(value) = headers.get(header) else {
                continue;
            };
            if claims.header.is_some() || headers.get_all(header).iter().count() > 1 {
                return Err(errors::invalid_request(ONE));
            }
            claims.header = Some((algorithm, checksum_value(algorithm, value.as_bytes())?));
        }
        for value in headers.get_all("x-amz-trailer") {
            let names = value.to_str().unwrap_or_default();
            for name in names.split(',').map(str::trim) {
                let text = "The value specified in the x-amz-trailer header is not supported";
                let unknown = || errors::invalid_request(text);
                let algorithm = of_header(name).ok_or_else(unknown)?;
                if claims.header.is_some() || claims.trailer.replace(algorithm).is_some() {
                    return Err(errors::invalid_request(ONE));
                }
            }
        }
        claims.announced(headers)?;
        Ok(claims)
    }

    /// Reads only `Content-MD5`.
    ///
    /// # Errors
    /// `InvalidDigest` when it is malformed.
    pub(crate) fn of_md5(headers: &HeaderMap) -> S3Result<Self> {
        let md5 = headers.get("content-md5");
        Ok(Self {
            md5: md5.map(|value| md5_value(value.as_bytes())).transpose()?,
            ..Self::default()
        })
    }

    /// Checks that `x-amz-sdk-checksum-algorithm` matches the checksum that was supplied.
    fn announced(&self, headers: &HeaderMap) -> S3Result<()> {
        let Some(value) = headers.get("x-amz-sdk-checksum-algorithm") else {
            return Ok(());
        };
        let announced = of_name(value.to_str().unwrap_or_default())?;
        match self.algorithm() {
            Some(found) if found == announced => Ok(()),
            Some(_) => Err(errors::invalid_request(
                "Value for x-amz-sdk-checksum-algorithm header is invalid",
            )),
            None => Err(errors::invalid_request(
                "x-amz-sdk-checksum-algorithm specified, but no corresponding x-amz-checksum-* \
                 or x-amz-trailer headers were found",
            )),
        }
    }

    /// The algorithm that the client chose.
    pub(crate) fn algorithm(&self) -> Option<ChecksumAlgorithm> {
        self.header
            .as_ref()
            .map(|(algorithm, _)| *algorithm)
            .or(self.trailer)
    }

    /// Verifies the claims against the written body. Trailers must have been read to their end.
    ///
    /// # Errors
    /// `BadDigest` on a mismatch; `IncompleteBody` when a declared trailer is missing.
    pub(crate) fn verify(&self, written: &StoredBlob, trailers: Option<&Trailers>) -> S3Result<()> {
        self.compare(
            written.digests.md5,
            |algorithm| found(written, algorithm),
            trailers,
        )
    }

    /// Like [`Self::verify`], for a body in memory.
    ///
    /// # Errors
    /// As for [`Self::verify`].
    pub(crate) fn verify_bytes(&self, body: &[u8], trailers: Option<&Trailers>) -> S3Result<()> {
        let digest = |algorithm| {
            let mut hasher = hasher(Some(algorithm));
            hasher.update(body);
            let value = value_in(&hasher.finalize(), algorithm).unwrap_or_default();
            checksum_value(algorithm, value.as_bytes())
        };
        self.compare(
            self.md5.map(|_| crypto::Md5::checksum(body)),
            digest,
            trailers,
        )
    }

    fn compare(
        &self,
        md5: Option<[u8; 16]>,
        digest: impl FnOnce(ChecksumAlgorithm) -> S3Result<Vec<u8>>,
        trailers: Option<&Trailers>,
    ) -> S3Result<()> {
        let received = trailers.and_then(|trailers| trailers.get());
        for (name, _) in received.into_iter().flatten() {
            if self.trailer.is_none() || of_header(name.as_str()) != self.trailer {
                let text = format!("The trailer {name} is not declared in x-amz-trailer");
                return Err(errors::invalid_request(text));
            }
        }
        if self.md5.is_some_and(|claimed| md5 != Some(claimed)) {
            return Err(bad_md5());
        }
        let claimed = match (&self.header, self.trailer) {
            (Some((algorithm, value)), _) => (*algorithm, value.clone()),
            (None, Some(algorithm)) => (algorithm, trailing(algorithm, trailers)?),
            (None, None) => return Ok(()),
        };
        match digest(claimed.0)? == claimed.1 {
            true => Ok(()),
            false => Err(bad_checksum(claimed.0)),
        }
    }
}

const ONE: &str =
    "Expecting a single x-amz-checksum- header. Multiple checksum types are not allowed";

fn bad_md5() -> s3s::S3Error {
    let text = "The Content-MD5 you specified did not match what we received";
    errors::error(S3ErrorCode::BadDigest, text)
}

fn bad_checksum(algorithm: ChecksumAlgorithm) -> s3s::S3Error {
    let text = format!(
        "The {} you specified did not match what we received",
        name(algorithm)
    );
    errors::error(S3ErrorCode::BadDigest, text)
}

fn md5_value(value: &[u8]) -> S3Result<[u8; 16]> {
    let bytes = STANDARD
        .decode(value)
        .ok()
        .and_then(|bytes| bytes.try_into().ok());
    let text = "The Content-MD5 you specified is not valid";
    bytes.ok_or_else(|| errors::error(S3ErrorCode::InvalidDigest, text))
}

fn checksum_value(algorithm: ChecksumAlgorithm, value: &[u8]) -> S3Result<Vec<u8>> {
    let text = || format!("Value for the {} checksum is invalid", name(algorithm));
    match STANDARD.decode(value) {
        Ok(bytes) if bytes.len() == digest_len(algorithm) => Ok(bytes),
        Ok(_) => Err(errors::invalid_request(text())),
        Err(_) => Err(errors::error(S3ErrorCode::BadDigest, text())),
    }
}

/// Decodes a base64 checksum; `None` when it is malformed.
pub(crate) fn raw(algorithm: ChecksumAlgorithm, value: &str) -> Option<Vec<u8>> {
    checksum_value(algorithm, value.as_bytes()).ok()
}

/// Encodes a raw checksum as S3 writes it.
pub(crate) fn encoded(raw: &[u8]) -> String {
    STANDARD.encode(raw)
}

const fn digest_len(algorithm: ChecksumAlgorithm) -> usize {
    match algorithm {
        ChecksumAlgorithm::Crc32 | ChecksumAlgorithm::Crc32c => 4,
        ChecksumAlgorithm::Crc64Nvme => 8,
        ChecksumAlgorithm::Sha1 => 20,
        ChecksumAlgorithm::Sha256 => 32,
    }
}

fn trailing(algorithm: ChecksumAlgorithm, trailers: Option<&Trailers>) -> S3Result<Vec<u8>> {
    let header = ALGORITHMS
        .iter()
        .find(|row| row.0 == algorithm)
        .map_or("", |row| row.1);
    let value = trailers.and_then(|trailers| trailers.get()?.get(header));
    let Some(value) = value else {
        let text = format!("The declared trailer {header} is missing");
        return Err(errors::error(S3ErrorCode::IncompleteBody, text));
    };
    checksum_value(algorithm, value.as_bytes())
}

/// The extra digest to request from the data path, which computes CRC-64/NVME separately.
pub(crate) fn wanted(algorithm: Option<ChecksumAlgorithm>) -> Option<ChecksumAlgorithm> {
    algorithm.filter(|algorithm| *algorithm != ChecksumAlgorithm::Crc64Nvme)
}

fn found(written: &StoredBlob, algorithm: ChecksumAlgorithm) -> S3Result<Vec<u8>> {
    let digest = match &written.digests.asked {
        Some((computed, value)) if *computed == algorithm => Some(value.clone()),
        _ if algorithm == ChecksumAlgorithm::Crc64Nvme => {
            written.digests.crc64.map(|crc| crc.to_be_bytes().to_vec())
        }
        _ => None,
    };
    digest.ok_or_else(|| errors::internal("a required digest was not computed", name(algorithm)))
}

/// The checksum to store for a body: in the client's algorithm, or CRC-64/NVME by default.
///
/// # Errors
/// When the data path was not asked to compute it.
pub(crate) fn of_body(
    written: &StoredBlob,
    algorithm: Option<ChecksumAlgorithm>,
) -> S3Result<Checksum> {
    let algorithm = algorithm.unwrap_or(ChecksumAlgorithm::Crc64Nvme);
    let value = STANDARD.encode(found(written, algorithm)?);
    Ok(Checksum {
        algorithm,
        scope: ChecksumScope::FullObject,
        value,
    })
}

/// The checksum over the checksums of parts.
pub(crate) fn composite(algorithm: ChecksumAlgorithm, parts: &[Vec<u8>]) -> Checksum {
    let mut hasher = hasher(Some(algorithm));
    for part in parts {
        hasher.update(part);
    }
    let value = value_in(&hasher.finalize(), algorithm).unwrap_or_default();
    let value = format!("{value}-{}", parts.len());
    Checksum {
        algorithm,
        scope: ChecksumScope::Composite,
        value,
    }
}

/// Combines the checksums and lengths of parts into a full-object checksum; `None` when the
/// algorithm cannot be combined.
pub(crate) fn combined(algorithm: ChecksumAlgorithm, parts: &[(Vec<u8>, u64)]) -> Option<Checksum> {
    let crc = Crc::of(algorithm)?;
    let number = |raw: &Vec<u8>| raw.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
    let mut parts = parts.iter();
    let first = parts.next().map_or(0, |(raw, _)| number(raw));
    let whole = parts.fold(first, |whole, (raw, len)| {
        crc.combine(whole, number(raw), *len)
    });
    Some(Checksum {
        algorithm,
        scope: ChecksumScope::FullObject,
        value: STANDARD.encode(crc.to_bytes(whole)),
    })
}

fn hasher(algorithm: Option<ChecksumAlgorithm>) -> s3s::checksum::ChecksumHasher {
    let mut hasher = s3s::checksum::ChecksumHasher::default();
    match algorithm {
        Some(ChecksumAlgorithm::Crc32) => hasher.crc32 = Some(crypto::Crc32::new()),
        Some(ChecksumAlgorithm::Crc32c) => hasher.crc32c = Some(crypto::Crc32c::new()),
        Some(ChecksumAlgorithm::Crc64Nvme) => hasher.crc64nvme = Some(crypto::Crc64Nvme::new()),
        Some(ChecksumAlgorithm::Sha1) => hasher.sha1 = Some(crypto::Sha1::new()),
        Some(ChecksumAlgorithm::Sha256) => hasher.sha256 = Some(crypto::Sha256::new()),
        None => {}
    }
    hasher
}

fn value_in(digest: &dto::Checksum, algorithm: ChecksumAlgorithm) -> Option<String> {
    let all = named_checksums!(digest);
    all.into_iter()
        .find(|(one, _)| *one == algorithm)
        .and_then(|(_, value)| value.cloned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::path::types::Written;
    use bytes::Bytes;
    use enfilade_meta::api::record::{Blob, Place};
    use enfilade_placement::BlobId;

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        let pairs = pairs.iter();
        pairs
            .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()))
            .collect()
    }

    fn written(body: &[u8]) -> StoredBlob {
        let crc64 = u64::from_be_bytes(crypto::Crc64Nvme::checksum(body));
        let blob = Blob {
            id: BlobId::new(1),
            len: body.len() as u64,
            crc64,
            place: Place::Inline,
        };
        let crc32 = crypto::Crc32::checksum(body).to_vec();
        let md5 = Some(crypto::Md5::checksum(body));
        Written {
            blob,
            inline: Bytes::copy_from_slice(body),
            md5,
            digest: Some((ChecksumAlgorithm::Crc32, crc32)),
        }
        .into()
    }

    #[test]
    fn claims_that_hold_pass_and_others_are_bad_digests() {
        let body = written(b"hello");
        let crc = STANDARD.encode(crypto::Crc32::checksum(b"hello"));
        let md5 = STANDARD.encode(crypto::Md5::checksum(b"hello"));
        let right = headers(&[("x-amz-checksum-crc32", &crc), ("content-md5", &md5)]);
        Claims::of(&right).unwrap().verify(&body, None).unwrap();
        let other = STANDARD.encode(crypto::Crc32::checksum(b"hullo"));
        let wrong = headers(&[("x-amz-checksum-crc32", &other)]);
        let error = Claims::of(&wrong).unwrap().verify(&body, None).unwrap_err();
        assert_eq!(error.code(), &S3ErrorCode::BadDigest);
        let other = STANDARD.encode(crypto::Md5::checksum(b"hullo"));
        let wrong = headers(&[("content-md5", &other)]);
        let error = Claims::of(&wrong).unwrap().verify(&body, None).unwrap_err();
        assert_eq!(error.code(), &S3ErrorCode::BadDigest);
    }

    #[test]
    fn malformed_and_contradictory_claims_are_refused() {
        for (pairs, code) in [
            (vec![("content-md5", "AAAA")], S3ErrorCode::InvalidDigest),
            (
                vec![("content-md5", "not base64")],
                S3ErrorCode::InvalidDigest,
            ),
            (
                vec![("x-amz-checksum-crc32", "AAAA")],
                S3ErrorCode::InvalidRequest,
            ),
            (
                vec![
                    ("x-amz-checksum-crc32", "AAAAAA=="),
                    ("x-amz-checksum-crc32c", "AAAAAA=="),
                ],
                S3ErrorCode::InvalidRequest,
            ),
            (
                vec![
                    ("x-amz-checksum-crc32", "AAAAAA=="),
                    ("x-amz-trailer", "x-amz-checksum-sha1"),
                ],
                S3ErrorCode::InvalidRequest,
            ),
            (
                vec![("x-amz-trailer", "x-amz-checksum-md4")],
                S3ErrorCode::InvalidRequest,
            ),
            (
                vec![("x-amz-sdk-checksum-algorithm", "CRC32")],
                S3ErrorCode::InvalidRequest,
            ),
        ] {
            assert_eq!(
                Claims::of(&headers(&pairs)).unwrap_err().code(),
                &code,
                "{pairs:?}"
            );
        }
    }

    #[test]
    fn an_announced_trailer_that_is_missing_is_an_incomplete_body() {
        let claims = Claims::of(&headers(&[("x-amz-trailer", "x-amz-checksum-crc32")])).unwrap();
        let error = claims.verify(&written(b"x"), None).unwrap_err();
        assert_eq!(error.code(), &S3ErrorCode::IncompleteBody);
    }

    #[test]
    fn checksums_of_parts_combine_to_that_of_the_whole() {
        let (a, b, c) = (&b"first part,"[..], &b" second,"[..], &b" third"[..]);
        let whole = [a, b, c].concat();
        let crc = |bytes: &[u8]| crypto::Crc64Nvme::checksum(bytes).to_vec();
        let parts: Vec<_> = [a, b, c].map(|part| (crc(part), part.len() as u64)).into();
        let combined = combined(ChecksumAlgorithm::Crc64Nvme, &parts).unwrap();
        assert_eq!(combined.value, STANDARD.encode(crc(&whole)));
        let crc = |bytes: &[u8]| crypto::Crc32c::checksum(bytes).to_vec();
        let parts: Vec<_> = [a, b, c].map(|part| (crc(part), part.len() as u64)).into();
        let combined = super::combined(ChecksumAlgorithm::Crc32c, &parts).unwrap();
        assert_eq!(combined.value, STANDARD.encode(crc(&whole)));
        assert!(super::combined(ChecksumAlgorithm::Sha1, &parts).is_none());
    }

    #[test]
    fn a_composite_is_over_raw_digests_and_counts_its_parts() {
        let parts = [b"a", b"b"].map(|part| crypto::Sha256::checksum(part).to_vec());
        let all = crypto::Sha256::checksum(&parts.concat());
        let composite = composite(ChecksumAlgorithm::Sha256, &parts);
        assert_eq!(composite.value, format!("{}-2", STANDARD.encode(all)));
    }
}

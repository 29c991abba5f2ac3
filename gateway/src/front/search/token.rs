//! Page tokens. A position can lie just after a match that the caller may not see, so tokens are
//! encrypted and all have the same length.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use enfilade_crypto::CryptoError;
use enfilade_meta::api::key::{KEY_LEN_MAX, RowPrefix};
use enfilade_placement::BucketId;
use s3s::S3Result;

use crate::front::s3::{Backend, errors};

/// Separates a position from the zeros that pad it.
const END: u8 = 1;

/// Fits the longest row key, in which every byte is escaped, and [`END`].
const PADDED_LEN: usize = 2 * KEY_LEN_MAX + 16;

fn context(bucket: BucketId) -> Vec<u8> {
    format!("search-position {bucket}").into_bytes()
}

pub(super) fn seal(backend: &Backend, bucket: BucketId, position: &RowPrefix) -> S3Result<String> {
    let mut padded = position.with(&[END]);
    padded.resize(PADDED_LEN.max(padded.len()), 0);
    let sealed = backend.kms.keyring().seal(&context(bucket), &padded);
    let sealed = sealed.map_err(|error| errors::unavailable(error.to_string()))?;
    Ok(URL_SAFE_NO_PAD.encode(sealed))
}

pub(super) fn open(backend: &Backend, bucket: BucketId, token: &str) -> S3Result<RowPrefix> {
    let text = "the page token is not from a search of this bucket; start again without it";
    let invalid = || errors::invalid_argument(text);
    let sealed = URL_SAFE_NO_PAD.decode(token).map_err(|_| invalid())?;
    let padded = match backend.kms.keyring().open(&context(bucket), &sealed) {
        Ok(padded) => padded,
        Err(CryptoError::Corrupt) => return Err(invalid()),
        Err(error) => return Err(errors::unavailable(error.to_string())),
    };
    let end = padded
        .iter()
        .rposition(|byte| *byte == END)
        .ok_or_else(invalid)?;
    Ok(RowPrefix::from_bytes(padded[..end].to_vec()))
}

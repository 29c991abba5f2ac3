//! Verifies a request body against its signature while the body streams through.
//!
//! Bytes are passed on before they are verified. A body is authentic only once it has ended without
//! an error, so nothing may be committed earlier.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use s3s::{S3ErrorCode, S3Result};

use crate::front::auth::chunked::{Chain, Chunks};
use crate::front::auth::v4::Signer;
use crate::front::request::Head;
use crate::front::s3::errors;
use crate::path::digest::sha::Sha256;

/// The header that says how the body is signed.
pub(super) const CONTENT_SHA256: &str = "x-amz-content-sha256";

/// Its value for a body that is not signed.
pub(super) const UNSIGNED: &str = "UNSIGNED-PAYLOAD";

/// The trailers of an `aws-chunked` body; set when the body has ended without an error.
pub(crate) type Trailers = Arc<OnceLock<HeaderMap>>;

/// The verifier and decoder of one body.
#[derive(Default)]
pub(crate) enum Payload {
    /// The body is passed on unchanged.
    #[default]
    Unsigned,
    /// The body must have a SHA-256.
    Hashed(Box<Hashed>),
    /// The body has `aws-chunked` framing.
    Chunked(Box<Chunks>),
}

/// The state of a body that must have a SHA-256.
pub(crate) struct Hashed {
    expected: [u8; 32],
    hasher: Sha256,
    /// The error code for another hash.
    mismatch: S3ErrorCode,
}

impl Payload {
    /// The verifier that a request asks for. `seed` is the verified signature of the request, when
    /// chunk signatures can be chained to it.
    pub(super) fn of(
        head: &Head,
        seed: Option<(Signer, &str)>,
        mismatch: S3ErrorCode,
    ) -> S3Result<Self> {
        let kind = head.header_or_parameter(CONTENT_SHA256).unwrap_or(UNSIGNED);
        let chain = match (kind, seed) {
            (UNSIGNED, _) => return Ok(Self::Unsigned),
            ("STREAMING-UNSIGNED-PAYLOAD-TRAILER", _) => None,
            (
                "STREAMING-AWS4-HMAC-SHA256-PAYLOAD" | "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER",
                Some((signer, signature)),
            ) => Some(Chain::new(signer, signature)),
            _ if kind.starts_with("STREAMING-") => {
                return Err(errors::not_implemented(format!(
                    "{kind} with this signature"
                )));
            }
            _ => {
                let mut expected = [0; 32];
                let text = "x-amz-content-sha256 must be UNSIGNED-PAYLOAD, a STREAMING value or a \
                            SHA-256 in hexadecimal";
                hex::decode_to_slice(kind, &mut expected)
                    .map_err(|_| errors::invalid_argument(text))?;
                let hasher = Sha256::new();
                return Ok(Self::Hashed(Box::new(Hashed {
                    expected,
                    hasher,
                    mismatch,
                })));
            }
        };
        if head
            .header_or_parameter("x-amz-decoded-content-length")
            .is_none()
        {
            let text = "An aws-chunked body requires the x-amz-decoded-content-length header";
            return Err(errors::error(S3ErrorCode::MissingContentLength, text));
        }
        Ok(Self::Chunked(Box::new(Chunks::new(chain))))
    }

    /// The SHA-256 that the body has if it ends without an error.
    pub(crate) fn sha256(&self) -> Option<[u8; 32]> {
        match self {
            Self::Hashed(hashed) => Some(hashed.expected),
            _ => None,
        }
    }

    /// Where the trailers will appear.
    pub(crate) fn trailers(&self) -> Option<Trailers> {
        match self {
            Self::Chunked(chunks) => Some(chunks.trailers()),
            _ => None,
        }
    }

    /// Takes bytes from the connection and appends the content among them to `out`.
    ///
    /// # Errors
    /// When the framing is malformed or the signature of a chunk is wrong.
    pub(crate) fn push(&mut self, bytes: Bytes, out: &mut VecDeque<Bytes>) -> S3Result<()> {
        match self {
            Self::Unsigned => {}
            Self::Hashed(hashed) => hashed.hasher.update(&bytes),
            Self::Chunked(chunks) => return chunks.push(bytes, out),
        }
        out.push_back(bytes);
        Ok(())
    }

    /// Verifies the end of the body.
    ///
    /// # Errors
    /// When the body is incomplete or is not the one that was signed.
    pub(crate) fn finish(self) -> S3Result<()> {
        match self {
            Self::Unsigned => Ok(()),
            Self::Chunked(chunks) => chunks.finish(),
            Self::Hashed(hashed) => {
                let Hashed {
                    expected,
                    hasher,
                    mismatch,
                } = *hashed;
                if hasher.finish() == expected {
                    return Ok(());
                }
                let text = "The provided 'x-amz-content-sha256' header does not match what was \
                            computed";
                let mut error = errors::error(mismatch, text);
                error.set_status_code(StatusCode::BAD_REQUEST);
                Err(error)
            }
        }
    }
}

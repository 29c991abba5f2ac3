//! Authentication and authorization. Signatures are verified against the request exactly as the
//! client sent it; [`authorize`] then decides what the resulting [`Principal`] may do.
//!
//! The gateway verifies signatures itself because s3s 0.14 does it in the same step as parsing, so
//! a request could not be normalized in between, and because s3s rejects some valid signing
//! regions. No byte of the body is read here: [`Payload`] verifies the body as it streams.

mod chunked;
mod payload;
mod policy;
mod v2;
mod v4;

use http::header::AUTHORIZATION;
use s3s::auth::SecretKey;
use s3s::{S3Error, S3ErrorCode, S3Result};
use subtle::ConstantTimeEq;

use crate::request::Head;
use crate::s3::errors;

pub(crate) use payload::{Payload, Trailers};
pub(crate) use policy::{Action, Principal, Resource, authorize, signature_required};
pub(crate) use v2::is_presigned as is_presigned_v2;

/// The only user of a cluster.
pub(crate) struct RootUser {
    access_key: String,
    secret_key: SecretKey,
}

impl RootUser {
    pub(crate) fn new(access_key: &str, secret_key: &str) -> Self {
        Self {
            access_key: access_key.to_owned(),
            secret_key: SecretKey::from(secret_key),
        }
    }

    /// Verifies the signature of a request at `now` (seconds of Unix time) and returns its
    /// principal and the verifier for its body. An unsigned request is [`Principal::Anonymous`].
    ///
    /// # Errors
    /// 403 when the signature is wrong or expired; 400 when it is malformed, uses version 2 in a
    /// header, or comes with a session token.
    pub(crate) fn authenticate(&self, head: &Head, now: i64) -> S3Result<(Principal, Payload)> {
        const TOKEN: &str = "x-amz-security-token";
        let mut query = head.query.iter();
        if query.any(|(name, value)| name.eq_ignore_ascii_case(TOKEN) && !value.is_empty())
            || head
                .headers
                .get(TOKEN)
                .is_some_and(|token| !token.is_empty())
        {
            let text = "The provided token is malformed or otherwise invalid";
            return Err(errors::error(S3ErrorCode::InvalidToken, text));
        }
        let payload = if v4::is_presigned(head) {
            v4::verify_query(self, head, now)?
        } else if v2::is_presigned(head) {
            v2::verify(self, head, now)?
        } else {
            match head.header(AUTHORIZATION.as_str()) {
                None | Some("") => return Ok((Principal::Anonymous, Payload::Unsigned)),
                Some(authorization) => v4::verify_header(self, head, authorization, now)?,
            }
        };
        Ok((Principal::Root, payload))
    }

    fn secret_key(&self, access_key: &str) -> S3Result<&str> {
        if bool::from(access_key.as_bytes().ct_ne(self.access_key.as_bytes())) {
            let text = "The AWS access key Id you provided does not exist in our records";
            return Err(errors::error(S3ErrorCode::InvalidAccessKeyId, text));
        }
        Ok(self.secret_key.expose())
    }
}

fn denied(message: impl Into<String>) -> S3Error {
    errors::error(S3ErrorCode::AccessDenied, message)
}

fn mismatch() -> S3Error {
    let text = "The request signature we calculated does not match the signature you provided. \
                Check your key and signing method";
    errors::error(S3ErrorCode::SignatureDoesNotMatch, text)
}

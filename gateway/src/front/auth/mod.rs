//! Authentication and authorization. Signatures are verified against the request exactly as the
//! client sent it; [`decision`] then decides what the caller may do.
//!
//! The gateway verifies signatures itself because s3s does it in the same step as parsing, so
//! a request could not be normalized in between, and because s3s rejects some valid signing
//! regions. No byte of the body is read here: [`Payload`] verifies the body as it streams.

mod action;
mod admission;
mod chunked;
mod conditions;
mod decision;
mod payload;
mod signing_key;
mod v2;
mod v4;

use std::cell::Cell;

use enfilade_iam::Caller;
use http::header::AUTHORIZATION;
use s3s::{S3Error, S3ErrorCode, S3Result};

use crate::front::request::Head;
use crate::front::s3::Backend;
use crate::front::s3::errors::{self, denied};
use crate::front::throttle::Proof;
use crate::store::identity::Credential;

pub(crate) use action::Action;
pub(crate) use payload::{Payload, Trailers};
pub(crate) use v2::is_presigned as is_presigned_v2;

const TOKEN: &str = "x-amz-security-token";

/// Looks up an access key, with the session token if the request has one.
pub(crate) type Resolver<'a> = &'a dyn Fn(&str, Option<&str>) -> S3Result<Credential>;

/// The signer of a request and the signing method.
#[derive(Clone)]
pub(crate) struct Signed {
    pub(crate) caller: Caller,
    /// The value of `s3:signatureversion`.
    pub(crate) version: &'static str,
    /// The value of `s3:authType`.
    pub(crate) auth_type: &'static str,
    /// When the signature was made, in seconds of Unix time, if it says so.
    pub(crate) time: Option<i64>,
}

/// Verifies the signature of a request at `now` (seconds of Unix time). Returns the signer, `None`
/// for an anonymous request, and the verifier for the body.
///
/// # Errors
/// 403 when the signature is wrong or expired; 400 when it or the session token is malformed.
pub(crate) fn verify(
    head: &Head,
    now: i64,
    resolve: Resolver<'_>,
) -> S3Result<(Option<Signed>, Payload)> {
    let token = token(head);
    let keys = |access_key: &str| {
        head.claim(access_key);
        resolve(access_key, token)
    };
    let (signed, payload) = if v4::is_presigned(head) {
        v4::verify_query(&keys, head, now, v4::Service::S3)?
    } else if v2::is_presigned(head) {
        v2::verify_query(&keys, head, now)?
    } else {
        match head.header(AUTHORIZATION.as_str()) {
            None | Some("") if token.is_some() => {
                let text = "A session token requires a signature";
                return Err(errors::error(S3ErrorCode::InvalidToken, text));
            }
            None | Some("") => {
                head.trail.verified(None);
                return Ok((None, Payload::of(head, None, v4::sha256_mismatch())?));
            }
            Some(authorization) => match authorization.strip_prefix("AWS ") {
                Some(fields) => v2::verify_header(&keys, head, fields, now)?,
                None => v4::verify_header(&keys, head, authorization, now, v4::Service::S3)?,
            },
        }
    };
    head.trail.verified(Some(&signed.caller));
    Ok((Some(signed), payload))
}

/// Verifies a signature, and after a mismatch again with the key's next secret, if it has one.
pub(crate) fn with_either_secret<T>(
    resolve: Resolver<'_>,
    verify: impl Fn(Resolver<'_>) -> S3Result<T>,
) -> S3Result<T> {
    let next = Cell::new(None);
    let outcome = verify(&|key, token| {
        let found = resolve(key, token)?;
        let secret = found.next_secret_key.clone();
        next.set(secret.map(|secret| Credential::new(found.caller.clone(), secret)));
        Ok(found)
    });
    match (next.take(), &outcome) {
        (Some(next), Err(error)) if *error.code() == S3ErrorCode::SignatureDoesNotMatch => {
            verify(&|_, _| Ok(next.clone()))
        }
        _ => outcome,
    }
}

/// [`verify`] against the cluster's identities.
///
/// # Errors
/// Also 503 when the cluster view is stale, because the key may have been revoked.
pub(crate) async fn authenticate(
    backend: &Backend,
    head: &Head,
) -> S3Result<(Option<Signed>, Payload)> {
    let attempt = || {
        let now = now(backend);
        let resolve = |key: &str, token: Option<&str>| resolve(backend, key, token, now);
        with_either_secret(&resolve, |resolve| verify(head, now, resolve))
    };
    let mut outcome = attempt();
    if matches!(&outcome, Err(error) if *error.code() == S3ErrorCode::ServiceUnavailable) {
        let fresh = backend.view.wait_fresh().await;
        fresh.map_err(errors::stale_view)?;
        outcome = attempt();
    }
    let code = outcome.as_ref().err().map(|error| error.code().as_str());
    pace(backend, head, code).await?;
    outcome
}

/// Waits until the outcome of a request's authentication, whose error has `code`, may be revealed.
///
/// # Errors
/// `SlowDown` when too many attempts with that key from that address have failed.
pub(crate) async fn pace(backend: &Backend, head: &Head, code: Option<&str>) -> S3Result<()> {
    let (key, failed) = match (head.looked_up.get(), code) {
        (_, Some("InvalidAccessKeyId" | "InvalidToken" | "InvalidClientTokenId")) => (None, true),
        (None, _) => return Ok(()),
        (Some(key), _) => (Some(key.as_str()), code == Some("SignatureDoesNotMatch")),
    };
    // Another error may precede the verification, so it proves nothing about the connection.
    let (unproven, (peer, proof)) = (
        code.filter(|_| !failed).map(|_| Proof::default()),
        &head.origin,
    );
    let (clock, proof) = (&*backend.env.clock, unproven.as_ref().unwrap_or(proof));
    let paced = backend.throttle.pace(clock, proof, (*peer, key), failed);
    let text = "Too many requests from this address have failed authentication. Correct their \
                credentials, and retry";
    paced.await.map_err(|_| errors::slow_down(text))
}

/// Verifies the version 4 signature of an STS request with this body; `None` if it has none.
///
/// # Errors
/// As for [`verify`].
pub(crate) fn authenticate_sts(
    head: &Head,
    body: &[u8],
    now: i64,
    resolve: Resolver<'_>,
) -> S3Result<Option<Caller>> {
    let service = v4::Service::Sts { body };
    let keys = |access_key: &str| {
        head.claim(access_key);
        resolve(access_key, token(head))
    };
    let (signed, _) = match head.header(AUTHORIZATION.as_str()) {
        _ if v4::is_presigned(head) => v4::verify_query(&keys, head, now, service)?,
        None | Some("") => return Ok(None),
        Some(authorization) => v4::verify_header(&keys, head, authorization, now, service)?,
    };
    head.trail.verified(Some(&signed.caller));
    Ok(Some(signed.caller))
}

/// The access key that a request names, for the record of one that is refused before its key is
/// looked up, such as an expired link.
pub(crate) fn claimed_key(head: &Head) -> Option<&str> {
    let authorization = head.header(AUTHORIZATION.as_str()).unwrap_or_default();
    if let Some(fields) = authorization.strip_prefix("AWS ") {
        return Some(fields.split_once(':')?.0.trim());
    }
    let in_header = authorization
        .split_once("Credential=")
        .map(|(_, rest)| rest);
    match head.parameter("X-Amz-Credential").or(in_header) {
        Some(credential) => credential.split(['/', ',', ' ']).next(),
        None => head.parameter("AWSAccessKeyId"),
    }
}

/// Looks up the access key of one request.
type Keys<'a> = &'a dyn Fn(&str) -> S3Result<Credential>;

fn resolve(backend: &Backend, key: &str, token: Option<&str>, now: i64) -> S3Result<Credential> {
    // The root user's key is a setting of the gateway, not part of the view.
    if !backend.settings.root.has(key) || token.is_some() {
        backend.view.fresh().map_err(errors::stale_view)?;
    }
    let documents = backend.view.documents();
    Ok(backend.identities.resolve(&documents, key, token, now)?)
}

fn token(head: &Head) -> Option<&str> {
    let token = head.header_or_parameter(TOKEN);
    token.filter(|token| !token.is_empty())
}

fn now(backend: &Backend) -> i64 {
    i64::try_from(backend.env.clock.wall_ms() / 1000).unwrap_or_default()
}

fn mismatch() -> S3Error {
    let text = "The request signature we calculated does not match the signature you provided. \
                Check your key and signing method";
    errors::error(S3ErrorCode::SignatureDoesNotMatch, text)
}

/// The error for an anonymous request that nothing allows.
pub(crate) fn signature_required() -> S3Error {
    denied("Access Denied. A signature is required")
}

//! Verifies the signature of a form, version 2 or 4. It covers the text of the `policy` field.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use enfilade_iam::Caller;
use hmac::{Hmac, KeyInit, Mac};
use s3s::{S3ErrorCode, S3Result};
use sha1::Sha1;
use sha2::Sha256;

use crate::front::form::parser::Fields;
use crate::front::s3::errors;
use crate::store::identity::Credential;

const V2: &str = "AWS";
const V4: &str = "AWS4-HMAC-SHA256";
const ANY_KEY: &str = "HMAC accepts keys of any length";

/// The fields of a signature. A form with any of them must be signed correctly.
pub(super) const SIGNING: [&str; 8] = [
    "awsaccesskeyid",
    "policy",
    "signature",
    "x-amz-algorithm",
    "x-amz-credential",
    "x-amz-date",
    "x-amz-security-token",
    "x-amz-signature",
];

/// The author of a form's policy.
pub(crate) struct Signer {
    pub(crate) caller: Caller,
    /// The value of `s3:signatureversion`.
    pub(crate) version: &'static str,
}

/// Verifies a form; `None` if it is anonymous. `resolve` takes an access key and a session token.
///
/// # Errors
/// 400 when a field of the signature is missing or malformed; 403 when the signature is wrong.
pub(crate) fn verify(
    fields: &Fields,
    resolve: impl Fn(&str, Option<&str>) -> S3Result<Credential>,
) -> S3Result<Option<Signer>> {
    if !SIGNING.iter().any(|name| fields.contains_key(*name)) {
        return Ok(None);
    }
    let field = |name: &str| {
        let text = || format!("A signed form must have a field named {name} before its file");
        let value = fields.get(name).map(String::as_str);
        value.ok_or_else(|| errors::invalid_argument(text()))
    };
    let policy = field("policy")?;
    let token = fields.get("x-amz-security-token").map(String::as_str);
    let token = token.filter(|token| !token.is_empty());
    let is_v4 = fields.contains_key("x-amz-algorithm") || fields.contains_key("x-amz-signature");
    let (credential, version, is_valid) = if is_v4 {
        let signature = hex::decode(field("x-amz-signature")?).unwrap_or_default();
        if field("x-amz-algorithm")? != V4 {
            let text = format!("The form field x-amz-algorithm must be {V4}");
            return Err(errors::invalid_argument(text));
        }
        let (access_key, scope) = scope(field("x-amz-credential")?, field("x-amz-date")?)?;
        let credential = resolve(access_key, token)?;
        let keyed = |key: &[u8]| Hmac::<Sha256>::new_from_slice(key).expect(ANY_KEY);
        let mut mac = keyed(format!("AWS4{}", credential.secret_key).as_bytes());
        for step in scope {
            mac = keyed(&mac.chain_update(step).finalize().into_bytes());
        }
        let verdict = mac.chain_update(policy).verify_slice(&signature);
        (credential, V4, verdict.is_ok())
    } else {
        let signature = STANDARD.decode(field("signature")?).unwrap_or_default();
        let credential = resolve(field("awsaccesskeyid")?, token)?;
        let mac = Hmac::<Sha1>::new_from_slice(credential.secret_key.as_bytes()).expect(ANY_KEY);
        let verdict = mac.chain_update(policy).verify_slice(&signature);
        (credential, V2, verdict.is_ok())
    };
    if !is_valid {
        let text = "The signature of the form does not match its policy. Check your key and \
                    signing method";
        return Err(errors::error(S3ErrorCode::SignatureDoesNotMatch, text));
    }
    let caller = credential.caller;
    Ok(Some(Signer { caller, version }))
}

/// Splits a version 4 credential into its access key and its scope.
fn scope<'a>(credential: &'a str, date: &str) -> S3Result<(&'a str, [&'a str; 4])> {
    match credential.rsplitn(5, '/').collect::<Vec<_>>()[..] {
        ["aws4_request", "s3", region, day, key] if date.get(..8) == Some(day) => {
            Ok((key, [day, region, "s3", "aws4_request"]))
        }
        _ => Err(errors::invalid_argument(
            "The form field x-amz-credential must be KEY/DATE/REGION/s3/aws4_request, with the \
             date of x-amz-date",
        )),
    }
}

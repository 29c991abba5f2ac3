//! Signature Version 2: in presigned URLs, which boto3 makes by default, and in the `Authorization`
//! header.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit, Mac};
use s3s::{S3ErrorCode, S3Result};
use sha1::Sha1;

use crate::front::auth::{Keys, Payload, Signed, denied, mismatch, v4};
use crate::front::request::{Head, Operation, Target, date};
use crate::front::s3::errors;

/// The name of this version in policies.
const VERSION: &str = "AWS";

/// The query parameters that the signature covers; the holder of a URL can add any other.
/// Those that select an operation are covered even if clients omit them, such as `retention`.
const SUBRESOURCES: [&str; 41] = [
    "accelerate",
    "acl",
    "analytics",
    "cors",
    "defaultObjectAcl",
    "delete",
    "encryption",
    "inventory",
    "legal-hold",
    "lifecycle",
    "location",
    "logging",
    "metrics",
    "notification",
    "object-lock",
    "ownershipControls",
    "partNumber",
    "policy",
    "policyStatus",
    "publicAccessBlock",
    "replication",
    "requestPayment",
    "response-cache-control",
    "response-content-disposition",
    "response-content-encoding",
    "response-content-language",
    "response-content-type",
    "response-expires",
    "restore",
    "retention",
    "select",
    "select-type",
    "storageClass",
    "tagging",
    "torrent",
    "uploadId",
    "uploads",
    "versionId",
    "versioning",
    "versions",
    "website",
];

/// Whether the request is authenticated by a version 2 signature in its query.
pub(crate) fn is_presigned(head: &Head) -> bool {
    let has = |name| head.parameter(name).is_some();
    has("Signature") && has("AWSAccessKeyId") && !v4::is_presigned(head)
}

pub(super) fn verify_query(keys: Keys<'_>, head: &Head, now: i64) -> S3Result<(Signed, Payload)> {
    refuse_listing(head)?;
    let parameter = |name| head.parameter(name).unwrap_or_default();
    let Ok(expires) = parameter("Expires").parse::<i64>() else {
        return Err(denied("The Expires parameter must be a number of seconds"));
    };
    if now > expires {
        return Err(denied("Request has expired"));
    }
    if expires - now > v4::EXPIRES_MAX + v4::SKEW_MAX {
        return Err(denied("A presigned URL must expire within seven days"));
    }
    let credential = keys(parameter("AWSAccessKeyId"))?;
    // Some clients leave the `+` of base64 unescaped.
    let signature = parameter("Signature").replace(' ', "+");
    let dates = [parameter("Expires")];
    let payload = verify(head, &credential.secret_key, &dates, &signature)?;
    let signed = Signed {
        caller: credential.caller,
        version: VERSION,
        auth_type: "REST-QUERY-STRING",
        // The URL does not say when it was signed, so it counts as old as it can be.
        time: Some(expires - v4::EXPIRES_MAX),
    };
    Ok((signed, payload))
}

/// The signature does not cover `prefix`, so a link to one folder would list all the others.
fn refuse_listing(head: &Head) -> S3Result<()> {
    match Operation::of(head) {
        Ok(operation) if operation.parameters.contains(&"prefix") => Err(denied(format!(
            "A presigned URL for {} needs Signature Version 4, because version 2 does not sign \
             the prefix. With boto3, create the client with Config(signature_version=\"s3v4\")",
            operation.name
        ))),
        _ => Ok(()),
    }
}

/// Verifies `Authorization: AWS <fields>`.
pub(super) fn verify_header(
    keys: Keys<'_>,
    head: &Head,
    fields: &str,
    now: i64,
) -> S3Result<(Signed, Payload)> {
    let Some((access_key, signature)) = fields.trim().rsplit_once(':') else {
        let text = "The Authorization header must have the form AWS AccessKeyId:Signature";
        return Err(errors::invalid_argument(text));
    };
    let (amz_date, date) = (head.header("x-amz-date"), head.header("date"));
    let time = amz_date.or(date).and_then(date::parse);
    let time = time.map(|time| time.unix_timestamp());
    let Some(time) = time.filter(|time| *time >= 0) else {
        return Err(denied("A valid x-amz-date or Date header is required"));
    };
    v4::check_skew(now, time)?;
    let credential = keys(access_key)?;
    // x-amz-date is signed among the headers, and the date line is then empty. botocore fills it.
    let date = date.unwrap_or_default();
    let dates = [amz_date.map_or(date, |_| ""), date];
    let payload = verify(head, &credential.secret_key, &dates, signature)?;
    let signed = Signed {
        caller: credential.caller,
        version: VERSION,
        auth_type: "REST-HEADER",
        time: Some(time),
    };
    Ok((signed, payload))
}

/// Accepts a signature with any of `dates` as its date line.
fn verify(head: &Head, secret_key: &str, dates: &[&str], signature: &str) -> S3Result<Payload> {
    let signature = STANDARD.decode(signature).map_err(|_| mismatch())?;
    let mac = Hmac::<Sha1>::new_from_slice(secret_key.as_bytes())
        .expect("HMAC accepts keys of any length");
    let (path, subresources) = (head.path_style(), subresources(head)?);
    for date in dates {
        let mac = mac.clone().chain_update(signed_headers(head, date));
        let matches = |slash: &str| {
            let resource = format!("{path}{slash}{subresources}");
            let mac = mac.clone().chain_update(resource);
            mac.verify_slice(&signature).is_ok()
        };
        // boto3 signs `/bucket/` and sends `/bucket`.
        if matches("") || (head.target == Target::Bucket && matches("/")) {
            return Payload::of(head, None, S3ErrorCode::BadDigest);
        }
    }
    Err(mismatch())
}

/// The string to sign, up to the resource. Clients repeat the signed headers in the query, where
/// they stand in for headers that are not sent.
fn signed_headers(head: &Head, date: &str) -> Vec<u8> {
    let mut headers: BTreeMap<String, Vec<&[u8]>> = BTreeMap::new();
    for (name, value) in &head.headers {
        let values = headers.entry(name.as_str().to_owned()).or_default();
        values.push(value.as_bytes().trim_ascii());
    }
    for (name, value) in &head.query {
        let name = name.to_ascii_lowercase();
        if !head.headers.contains_key(&name) {
            let values = headers.entry(name).or_default();
            values.push(value.as_bytes().trim_ascii());
        }
    }
    let value = |name: &str| headers.get(name).map(|values| values.join(&b','));
    let mut lines = vec![
        head.method.as_str().as_bytes().to_vec(),
        value("content-md5").unwrap_or_default(),
        value("content-type").unwrap_or_default(),
        date.as_bytes().to_vec(),
    ];
    for (name, values) in headers
        .iter()
        .filter(|(name, _)| name.starts_with("x-amz-"))
    {
        lines.push([name.as_bytes(), b":", &values.join(&b',')].concat());
    }
    lines.push(Vec::new());
    lines.join(&b'\n')
}

/// The signed part of the query. Every occurrence of a repeated parameter counts.
fn subresources(head: &Head) -> S3Result<String> {
    let query = head.query.iter();
    let mut signed: Vec<_> = query
        .filter(|(name, _)| SUBRESOURCES.contains(&name.as_str()))
        .collect();
    signed.sort_by(|a, b| a.0.cmp(&b.0));
    let mut text = String::new();
    for (name, value) in signed {
        // Values are signed unescaped, so one parameter could pass for two.
        let mut embedded = value
            .split('&')
            .skip(1)
            .filter_map(|pair| pair.split('=').next());
        if embedded.any(|name| SUBRESOURCES.contains(&name)) {
            return Err(denied(format!(
                "The value of {name} contains another parameter"
            )));
        }
        text.push(if text.is_empty() { '?' } else { '&' });
        text.push_str(name);
        if !value.is_empty() {
            text.push('=');
            text.push_str(value);
        }
    }
    Ok(text)
}

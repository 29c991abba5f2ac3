//! The conditions that hold for the same requests on MinIO and here.

use serde_json::Value;

use super::resources::variables;

const STRING_OPERATORS: &str = "StringEquals StringEqualsIgnoreCase StringLike StringNotEquals \
    StringNotEqualsIgnoreCase StringNotLike";

/// MinIO's `NumericNotEquals` is false for an absent key.
const NUMERIC_OPERATORS: &str = "NumericEquals NumericGreaterThan NumericGreaterThanEquals \
    NumericGreaterThanIfExists NumericLessThan NumericLessThanEquals";

/// The headers of a write that MinIO tests as they were sent.
const HEADERS: &str = "s3:x-amz-metadata-directive s3:x-amz-server-side-encryption \
    s3:x-amz-server-side-encryption-aws-kms-key-id s3:x-amz-storage-class \
    s3:x-amz-server-side-encryption-customer-algorithm";

/// The actions for which MinIO takes `s3:ExistingObjectTag` from the object, not from the request.
const TAG_READERS: &str =
    "s3:GetObject s3:GetObjectTagging s3:GetObjectVersion s3:GetObjectVersionTagging";

fn is_among(name: &str, names: &str) -> bool {
    names.split_ascii_whitespace().any(|known| known == name)
}

/// The key and the operands of an equivalent condition on `actions`, if there is one.
pub(super) fn translate(
    operator: &str,
    key: &str,
    operands: &Value,
    actions: &[String],
) -> Option<(String, Vec<String>)> {
    let text = |operand: &Value| match operand {
        Value::String(text) => variables(text).ok(),
        Value::Bool(_) | Value::Number(_) => Some(operand.to_string()),
        _ => None,
    };
    let mut operands: Vec<String> = match operands {
        Value::Array(all) => all.iter().map(text).collect::<Option<_>>()?,
        one => vec![text(one)?],
    };
    // Their order differs from one export to the next.
    operands.sort();
    let (quantifier, test) = operator.split_once(':').unwrap_or(("", operator));
    // MinIO negates after it quantifies, and its `?` stands for one byte.
    let is_string = is_among(test, STRING_OPERATORS)
        && (quantifier.is_empty() || !test.contains("Not"))
        && !(test.ends_with("Like") && operands.iter().any(|text| text.contains('?')));
    let is_optional = is_string || operator == "Null";
    let only = |names| actions.iter().all(|action| is_among(action, names));
    let is_exact = match key.split_once('/').map_or(key, |(family, _)| family) {
        "aws:SourceIp" => is_among(operator, "IpAddress NotIpAddress"),
        "aws:SecureTransport" => operator == "Bool",
        "aws:CurrentTime" => operator.starts_with("Date"),
        "aws:EpochTime" | "s3:max-keys" => is_among(operator, NUMERIC_OPERATORS),
        // Where a request lacks these, MinIO tests the empty text.
        "aws:Referer" | "aws:UserAgent" | "aws:userid" | "aws:username" => {
            let is_empty = |text: &String| text.trim_matches('*').is_empty();
            is_string && quantifier != "ForAllValues" && !operands.iter().any(is_empty)
        }
        "s3:delimiter" | "s3:prefix" => is_optional,
        "s3:ExistingObjectTag" => is_optional && only(TAG_READERS),
        "s3:RequestObjectTag" | "s3:RequestObjectTagKeys" => is_optional && only("s3:PutObject"),
        header => is_optional && is_among(header, HEADERS),
    };
    let key = if key == "aws:userid" {
        "aws:username"
    } else {
        key
    };
    is_exact.then(|| (key.to_owned(), operands))
}

/// A warning about a key that is kept.
pub(super) fn caveat(key: &str) -> Option<String> {
    is_among(key, "aws:SecureTransport aws:SourceIp").then(|| {
        format!(
            "{key} describes the connection; if clients come through a proxy, make it a trusted one"
        )
    })
}

/// Whether the parts of an upload can take this key from the request that created it.
pub(super) fn is_inherited(key: &str) -> bool {
    is_among(key, HEADERS) || key.starts_with("s3:RequestObjectTag")
}

//! The policy of a signed form: when it expires, and which fields and file sizes it allows.

use std::ops::RangeInclusive;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use s3s::{S3Error, S3ErrorCode, S3Result};
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::front::form::parser::Fields;
use crate::front::s3::errors;

/// Fields that need no condition.
const EXEMPT: [&str; 4] = ["awsaccesskeyid", "policy", "signature", "x-amz-signature"];

/// Prefixes of fields that need no condition. A checksum can only make an upload fail.
const EXEMPT_PREFIXES: [&str; 2] = ["x-ignore-", "x-amz-checksum-"];

/// A parsed POST policy.
#[derive(Debug)]
pub(crate) struct PostPolicy {
    /// Seconds of Unix time.
    expiration: i64,
    conditions: Vec<Condition>,
    /// The allowed lengths of the file.
    pub(crate) lengths: RangeInclusive<u64>,
}

#[derive(Debug)]
struct Condition {
    /// In lower case, without `$`.
    field: String,
    value: String,
    is_prefix: bool,
}

impl PostPolicy {
    /// Parses the `policy` field.
    ///
    /// # Errors
    /// `InvalidPolicyDocument`, naming the element.
    pub(crate) fn decode(field: &str) -> S3Result<Self> {
        // Some encoders wrap their lines.
        let json = STANDARD.decode(field.split_ascii_whitespace().collect::<String>());
        Self::parse(&json.map_err(|_| invalid("the policy field is not base64"))?)
    }

    /// Parses the JSON document.
    ///
    /// # Errors
    /// `InvalidPolicyDocument`, naming the element.
    pub(crate) fn parse(json: &[u8]) -> S3Result<Self> {
        let json = std::str::from_utf8(json).map_err(|_| invalid("the policy is not UTF-8"))?;
        let document: serde_json::Map<String, Value> =
            serde_json::from_str(&standard_json(json.trim_start_matches('\u{feff}')))
                .map_err(|error| invalid(format!("the policy is not a JSON object: {error}")))?;
        let mut names = document.keys();
        if let Some(name) = names.find(|name| *name != "expiration" && *name != "conditions") {
            return Err(invalid(format!("unknown element {name:?}")));
        }
        let expiration = document.get("expiration").and_then(Value::as_str);
        let expiration = expiration
            .and_then(|text| {
                OffsetDateTime::parse(text, &Rfc3339)
                    .ok()
                    .filter(|_| is_utc(text))
            })
            .ok_or_else(|| invalid("expiration must be a time such as 2030-01-02T15:04:05Z"))?;
        let conditions = document.get("conditions").and_then(Value::as_array);
        let conditions = conditions.ok_or_else(|| invalid("conditions must be a list"))?;
        let mut policy = Self {
            expiration: expiration.unix_timestamp(),
            conditions: Vec::new(),
            lengths: 0..=u64::MAX,
        };
        for (index, condition) in conditions.iter().enumerate() {
            let added = policy.add(condition);
            added.map_err(|rule| invalid(format!("conditions[{index}] {rule}")))?;
        }
        Ok(policy)
    }

    fn add(&mut self, condition: &Value) -> Result<(), &'static str> {
        let (operator, first, second) = match condition {
            Value::Object(pairs) if !pairs.is_empty() => {
                return pairs
                    .iter()
                    .try_for_each(|(field, value)| self.add_match(field, value, false));
            }
            Value::Array(items) => match &items[..] {
                [Value::String(operator), first, second] => (operator, first, second),
                _ => return Err("must have an operator and two arguments"),
            },
            _ => return Err("must be a list, or an object with a field and its value"),
        };
        let is_prefix = match operator.to_ascii_lowercase().as_str() {
            "eq" => false,
            "starts-with" => true,
            "content-length-range" => {
                let number =
                    |value: &Value| value.as_u64().or_else(|| value.as_str()?.parse().ok());
                let range = number(first).zip(number(second));
                let range = range.filter(|(min, max)| min <= max);
                let (min, max) = range.ok_or("must have a minimum and a maximum length")?;
                self.lengths = min.max(*self.lengths.start())..=max.min(*self.lengths.end());
                return Ok(());
            }
            _ => return Err("must use eq, starts-with or content-length-range"),
        };
        let field = first.as_str().and_then(|field| field.strip_prefix('$'));
        self.add_match(
            field.ok_or("must name a field as $NAME")?,
            second,
            is_prefix,
        )
    }

    fn add_match(
        &mut self,
        field: &str,
        value: &Value,
        is_prefix: bool,
    ) -> Result<(), &'static str> {
        let value = match value {
            Value::String(text) => text.clone(),
            Value::Number(number) => number.to_string(),
            _ => return Err("must compare the field with a string"),
        };
        self.conditions.push(Condition {
            field: field.to_ascii_lowercase(),
            value,
            is_prefix,
        });
        Ok(())
    }

    /// Checks at `now` (seconds of Unix time) that every condition holds and that every field has
    /// a condition. `fields` includes `bucket`. A missing field counts as empty.
    ///
    /// # Errors
    /// `AccessDenied`, naming the field but not its value, which may be a key.
    pub(crate) fn check(&self, fields: &Fields, now: i64) -> S3Result<()> {
        let refused =
            |cause: String| errors::denied(format!("Invalid according to Policy: {cause}"));
        if now > self.expiration {
            return Err(refused("Policy expired".to_owned()));
        }
        for condition in &self.conditions {
            let field = &condition.field;
            if !condition.holds(fields.get(field).map_or("", String::as_str)) {
                return Err(refused(format!("Policy Condition failed for {field:?}")));
            }
        }
        let is_covered = |name: &str| {
            EXEMPT.contains(&name)
                || EXEMPT_PREFIXES.iter().any(|start| name.starts_with(start))
                || self.conditions.iter().any(|one| one.field == name)
        };
        match fields.keys().find(|name| !is_covered(name)) {
            Some(name) => Err(refused(format!("Extra input fields: {name:?}"))),
            None => Ok(()),
        }
    }
}

impl Condition {
    fn holds(&self, value: &str) -> bool {
        match (self.is_prefix, self.field.as_str()) {
            (false, _) => value == self.value,
            // Browsers use the last type of a list, so `image/png,text/html` must not pass.
            (true, "content-type") => {
                let mut types = value.split(',');
                types.all(|one| one.trim_start().starts_with(&self.value))
            }
            (true, _) => value.starts_with(&self.value),
        }
    }
}

/// Whether a time has the form of ISO 8601 in UTC; RFC 3339 also allows a space for the `T`.
fn is_utc(time: &str) -> bool {
    time.contains('T') && (time.ends_with('Z') || time.ends_with("+00:00"))
}

/// Replaces the two escapes that S3 adds to JSON: `\$` and `\v`.
fn standard_json(text: &str) -> String {
    let mut json = String::with_capacity(text.len());
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        let escaped = (character == '\\').then(|| characters.next()).flatten();
        match escaped {
            Some('$') => json.push('$'),
            Some('v') => json.push_str("\\u000b"),
            Some(other) => json.extend(['\\', other]),
            None => json.push(character),
        }
    }
    json
}

fn invalid(cause: impl std::fmt::Display) -> S3Error {
    let text = format!("Invalid Policy: {cause}");
    errors::error(S3ErrorCode::InvalidPolicyDocument, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(conditions: &str) -> S3Result<PostPolicy> {
        let json =
            format!(r#"{{"expiration":"1970-01-01T00:01:00.000Z","conditions":[{conditions}]}}"#);
        PostPolicy::decode(&STANDARD.encode(json))
    }

    fn allows(conditions: &str, fields: &[(&str, &str)]) -> bool {
        let fields = fields
            .iter()
            .map(|&(name, value)| (name.into(), value.into()));
        let policy = policy(conditions).unwrap();
        policy.check(&fields.collect(), 60).is_ok()
    }

    #[test]
    fn every_condition_must_hold_and_every_field_needs_one() {
        let conditions = r#"{"Bucket":"b"},["Starts-With","$KEY","\$a\\$/"]"#;
        let (bucket, key) = (("bucket", "b"), ("key", "$a\\$/x"));
        assert!(allows(conditions, &[bucket, key, ("x-ignore-a", "1")]));
        assert!(!allows(conditions, &[bucket]));
        assert!(!allows(conditions, &[("bucket", "bb"), key]));
        assert!(!allows(conditions, &[bucket, ("key", "x")]));
        assert!(!allows(conditions, &[bucket, key, ("acl", "public-read")]));
    }

    #[test]
    fn every_content_type_of_a_list_must_match() {
        let images = r#"["starts-with","$Content-Type","image/"]"#;
        assert!(allows(images, &[("content-type", "image/png, image/gif")]));
        assert!(!allows(images, &[("content-type", "image/png,text/html")]));
    }

    #[test]
    fn a_policy_expires() {
        let error = policy("").unwrap().check(&Fields::new(), 61).unwrap_err();
        assert!(error.message().unwrap().contains("expired"));
    }

    #[test]
    fn length_ranges_intersect() {
        let ranges = r#"["content-length-range",1,10],["content-length-range","3","20"]"#;
        assert_eq!(policy(ranges).unwrap().lengths, 3..=10);
    }

    #[test]
    fn a_malformed_condition_is_named() {
        for condition in [
            "{}",
            "1",
            r#"{"key":null}"#,
            r#"["eq","key","a"]"#,
            r#"["ends-with","$key","a"]"#,
            r#"["content-length-range",0]"#,
            r#"["content-length-range",-1,0]"#,
            r#"["content-length-range",2,1]"#,
        ] {
            let error = policy(&format!(r#"{{"a":"b"}},{condition}"#)).unwrap_err();
            assert!(
                error.message().unwrap().contains("conditions[1]"),
                "{error}"
            );
        }
    }
}

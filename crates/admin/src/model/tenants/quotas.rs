//! The requests and responses of `/admin/v1/quotas`.

use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

use super::subject::SubjectName;

/// A quota and its usage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Quota {
    #[serde(flatten)]
    pub subject: SubjectName,
    /// The limit of `used_bytes`; `null` is unlimited.
    pub bytes: Option<u64>,
    /// The limit of `used_objects`; `null` is unlimited.
    pub objects: Option<u64>,
    /// The logical size of all object versions and uploaded parts.
    pub used_bytes: u64,
    /// The number of object versions and open uploads.
    pub used_objects: u64,
    /// The number of buckets that count towards the quota.
    pub buckets: u64,
}

impl Quota {
    /// The usage in percent of the tighter limit, rounded down. A limit of 0 is always full.
    pub fn percent(&self) -> u128 {
        let percent = |used: u64, limit: u64| {
            let share = (u128::from(used) * 100).checked_div(u128::from(limit));
            share.unwrap_or(100)
        };
        let bytes = self.bytes.map(|max| percent(self.used_bytes, max));
        let objects = self.objects.map(|max| percent(self.used_objects, max));
        bytes.max(objects).unwrap_or(0)
    }
}

/// A new limit, or `None` to remove it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Limit(pub Option<u64>);

/// `POST /admin/v1/quotas`. An omitted limit keeps its value, and `null` removes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SetQuota {
    #[serde(flatten)]
    pub subject: SubjectName,
    #[serde(default, deserialize_with = "given")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>)]
    pub bytes: Option<Limit>,
    #[serde(default, deserialize_with = "given")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>)]
    pub objects: Option<Limit>,
    /// Accepts a limit below the current usage.
    #[serde(default)]
    pub force: bool,
}

/// Distinguishes `null` from an omitted field.
fn given<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Limit>, D::Error> {
    Limit::deserialize(deserializer).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_names_one_subject_and_tells_null_from_omitted() {
        let parse = serde_json::from_str::<SetQuota>;
        let request = parse(r#"{"user": "u", "bytes": null}"#).unwrap();
        assert_eq!(request.subject, SubjectName::User("u".to_owned()));
        assert_eq!((request.bytes, request.objects), (Some(Limit(None)), None));
        let json = serde_json::to_string(&request).unwrap();
        assert_eq!(json, r#"{"user":"u","bytes":null,"force":false}"#);
        for wrong in [
            r#"{"bytes": 1}"#,
            r#"{"user": "u", "bucket": "b", "bytes": 1}"#,
            r#"{"user": "u", "bytes": -1}"#,
            r#"{"user": "u", "objects": 1.5}"#,
        ] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}

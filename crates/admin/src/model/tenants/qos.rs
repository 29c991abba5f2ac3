//! The limits and shares of tenants.

use std::fmt;

use enfilade_meta::api::qos::{BuiltIn, QosPolicy};
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

use super::subject::SubjectName;

/// A tenant that every cluster has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum BuiltInName {
    Jobs,
    Repair,
}

impl BuiltInName {
    pub(crate) const ALL: [Self; 2] = [Self::Jobs, Self::Repair];

    pub const fn tenant(self) -> BuiltIn {
        match self {
            Self::Jobs => BuiltIn::Jobs,
            Self::Repair => BuiltIn::Repair,
        }
    }
}

/// The tenant to which a policy applies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TenantName {
    Bucket(String),
    User(String),
    BuiltIn(BuiltInName),
}

impl From<SubjectName> for TenantName {
    fn from(subject: SubjectName) -> Self {
        match subject {
            SubjectName::Bucket(name) => Self::Bucket(name),
            SubjectName::User(name) => Self::User(name),
        }
    }
}

impl fmt::Display for TenantName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bucket(name) => write!(f, "bucket {name}"),
            Self::User(name) => write!(f, "user {name}"),
            Self::BuiltIn(name) => f.write_str(name.tenant().name()),
        }
    }
}

/// The policy of a tenant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TenantPolicy {
    #[serde(flatten)]
    pub tenant: TenantName,
    /// The most bytes per second.
    pub bandwidth: Option<u64>,
    /// The most requests per second.
    pub requests: Option<u64>,
    /// The guaranteed percentage.
    pub share: Option<u8>,
    /// The percentage of a built-in tenant while `share` is not set.
    pub default_share: Option<u8>,
}

impl TenantPolicy {
    pub fn new(tenant: TenantName, policy: QosPolicy) -> Self {
        Self {
            bandwidth: policy.bandwidth,
            requests: policy.requests,
            share: policy.share,
            default_share: match &tenant {
                TenantName::BuiltIn(name) => Some(name.tenant().default_share()),
                TenantName::Bucket(_) | TenantName::User(_) => None,
            },
            tenant,
        }
    }
}

/// The response to `GET /qos`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TenantPolicies {
    /// Buckets, users, and then the built-in tenants.
    pub policies: Vec<TenantPolicy>,
    /// The sum of the shares that are set, in percent.
    pub shares: u32,
}

/// The body of `POST /qos`. An omitted value is kept, and `null` removes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PolicyChange {
    #[serde(flatten)]
    pub tenant: TenantName,
    #[serde(flatten)]
    pub values: PolicyValues,
}

/// The values that a change of a policy sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct PolicyValues {
    #[serde(deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    pub bandwidth: Option<Option<u64>>,
    #[serde(deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    pub requests: Option<Option<u64>>,
    #[serde(deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    pub share: Option<Option<u64>>,
}

impl PolicyValues {
    /// The policy that results from `old`. It may be invalid.
    pub fn over(self, old: QosPolicy) -> QosPolicy {
        let percent =
            |share: Option<u64>| share.map(|share| u8::try_from(share).unwrap_or(u8::MAX));
        QosPolicy {
            bandwidth: self.bandwidth.unwrap_or(old.bandwidth),
            requests: self.requests.unwrap_or(old.requests),
            share: self.share.map_or(old.share, percent),
        }
    }
}

/// Distinguishes `null` from an omitted field.
fn given<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Option<u64>>, D::Error> {
    Option::deserialize(deserializer).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_omitted_value_is_kept_and_null_removes_it() {
        let text = r#"{"built_in":"jobs","requests":null,"share":30}"#;
        let change: PolicyChange = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&change).unwrap(), text);
        assert_eq!(change.tenant, TenantName::BuiltIn(BuiltInName::Jobs));
        let old = QosPolicy {
            bandwidth: Some(1 << 20),
            requests: Some(5),
            share: None,
        };
        let expected = QosPolicy {
            requests: None,
            share: Some(30),
            ..old
        };
        assert_eq!(change.values.over(old), expected);
    }
}

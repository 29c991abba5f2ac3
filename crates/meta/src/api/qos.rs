//! Quality of service: the policies of tenants, and the exchange in which gateways report their
//! demand to the root leader and receive rates (PROTOCOLS 16).

use enfilade_placement::GatewayId;
use serde::{Deserialize, Serialize};

use super::document::DocumentKey;
use super::encoding::encode;
use crate::api::document::from_postcard;
use crate::api::document::{Document, TypedDocument as _};
use crate::typed_document;

/// The kind of the documents that hold the policies of users and buckets.
pub const QOS: &str = "qos";

/// The kind of the cluster documents that hold the policies of the built-in tenants.
const BUILT_IN_KIND: &str = "qos-built-in";

/// The most buckets and users with a policy. It bounds reports and metrics.
pub const POLICIES_MAX: usize = 1000;

/// The smallest bandwidth limit, in bytes per second.
pub const BANDWIDTH_MIN: u64 = 64 << 10;

/// The largest limit, in bytes or requests per second.
pub const LIMIT_MAX: u64 = 1 << 40;

/// The work of a request apart from its body, in bytes.
pub const REQUEST_WORK: u64 = 64 << 10;

/// The limits and the guaranteed share of a tenant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct QosPolicy {
    /// The most bytes per second, uploads and downloads together.
    pub bandwidth: Option<u64>,
    /// The most requests per second.
    pub requests: Option<u64>,
    /// The guaranteed percentage of the work that the cluster delivers under contention.
    pub share: Option<u8>,
}

typed_document!(QosPolicy, QOS, from_postcard);

/// The reason why a policy is impossible.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum QosPolicyError {
    /// The policy has no value.
    #[error("the policy sets neither a limit nor a share; set one, or run `enfilade qos remove`")]
    Empty,
    /// The bandwidth is out of range.
    #[error("the bandwidth limit must be between 64 KiB and 1 TiB per second")]
    Bandwidth,
    /// The request rate is out of range.
    #[error("the request limit must be between 1 and {LIMIT_MAX} per second")]
    Requests,
    /// The share is out of range.
    #[error("the share must be between 1 and 100 percent")]
    Share,
}

impl QosPolicy {
    /// The body of the policy's document.
    pub fn body(&self) -> Vec<u8> {
        encode(self)
    }

    /// Validates the policy by itself.
    ///
    /// # Errors
    /// The first value that is out of range.
    pub fn check(&self) -> Result<(), QosPolicyError> {
        let is_outside = |value: Option<u64>, min, max| value.is_some_and(|v| v < min || v > max);
        if *self == Self::default() {
            Err(QosPolicyError::Empty)
        } else if is_outside(self.bandwidth, BANDWIDTH_MIN, LIMIT_MAX) {
            Err(QosPolicyError::Bandwidth)
        } else if is_outside(self.requests, 1, LIMIT_MAX) {
            Err(QosPolicyError::Requests)
        } else if is_outside(self.share.map(u64::from), 1, 100) {
            Err(QosPolicyError::Share)
        } else {
            Ok(())
        }
    }
}

/// A tenant that every cluster has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BuiltIn {
    /// The jobs that gateways run.
    Jobs,
    /// Repair and the other moves that nodes carry out.
    Repair,
}

impl BuiltIn {
    /// The name in commands, documents and metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Jobs => "jobs",
            Self::Repair => "repair",
        }
    }

    /// The percentage of the time that the tenant gets while its policy sets no share.
    pub const fn default_share(self) -> u8 {
        match self {
            Self::Jobs => 25,
            Self::Repair => 20,
        }
    }

    /// The key of the tenant's policy.
    pub fn key(self) -> DocumentKey {
        DocumentKey::cluster(BUILT_IN_KIND, self.name())
    }

    /// The tenant's percentage. An unreadable policy must not stop repairs, so it sets none.
    pub fn share(self, document: Option<&Document>) -> u8 {
        let share = document.and_then(|it| QosPolicy::parse(&it.body).ok()?.share);
        share.unwrap_or(self.default_share()).clamp(1, 100)
    }
}

/// A quantity whose rate is controlled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Resource {
    /// Body bytes, under a limit.
    Bytes,
    /// Requests, under a limit.
    Requests,
    /// Body bytes plus [`REQUEST_WORK`] for each request, divided by shares.
    Work,
}

/// A rate or a mean, in thousandths.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Milli(u64);

impl Milli {
    /// Rounds a value; a negative one becomes zero.
    pub fn new(value: f64) -> Self {
        Self((value * 1000.0).round() as u64)
    }

    /// The value.
    pub fn get(self) -> f64 {
        self.0 as f64 / 1000.0
    }
}

/// One tenant's recent use of one resource on one gateway.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Demand {
    /// The name of the tenant.
    pub tenant: String,
    /// The resource.
    pub resource: Resource,
    /// The limit per second. For [`Resource::Work`], the share in percent, or 0 without one.
    pub setting: u64,
    /// The amount used per second.
    pub used: Milli,
    /// Whether the gateway delayed the tenant to keep it within its rate.
    pub is_held: bool,
    /// For [`Resource::Work`], the mean number of requests that were waiting for the cluster, and
    /// not for their client or their rate.
    pub busy: Milli,
}

/// A gateway's report on its active tenants.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DemandReport {
    /// The gateway.
    pub gateway: GatewayId,
    /// Its demands.
    pub demands: Vec<Demand>,
}

/// The response to a [`DemandReport`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Allotments {
    /// The number of gateways that report.
    pub gateways: u32,
    /// The gateway's rate per second for each demand, in order; `None` is unlimited.
    pub rates: Vec<Option<Milli>>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_out_of_range_are_refused() {
        for (bandwidth, requests, share, expected) in [
            (Some(BANDWIDTH_MIN), Some(1), Some(100), Ok(())),
            (None, None, None, Err(QosPolicyError::Empty)),
            (Some(1), None, None, Err(QosPolicyError::Bandwidth)),
            (Some(u64::MAX), None, None, Err(QosPolicyError::Bandwidth)),
            (None, Some(0), None, Err(QosPolicyError::Requests)),
            (None, None, Some(0), Err(QosPolicyError::Share)),
            (None, None, Some(101), Err(QosPolicyError::Share)),
        ] {
            let policy = QosPolicy {
                bandwidth,
                requests,
                share,
            };
            assert_eq!(policy.check(), expected, "{policy:?}");
        }
    }

    #[test]
    fn a_policy_keeps_its_encoding() {
        let policy = QosPolicy {
            bandwidth: Some(300),
            requests: None,
            share: Some(40),
        };
        assert_eq!(policy.body(), [1, 1, 0xac, 2, 0, 1, 40]);
        let document = Document {
            revision: 1,
            body: policy.body().into(),
        };
        assert_eq!(QosPolicy::parse(&document.body), Ok(policy));
        assert_eq!(BuiltIn::Repair.share(Some(&document)), 40);
        assert_eq!(BuiltIn::Repair.share(None), 20);
    }
}

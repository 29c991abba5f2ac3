//! The recent S3 traffic and space of the cluster.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::model::Space;

/// The recent S3 traffic and space of the cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Traffic {
    /// The time that one sample covers: 5 seconds.
    pub interval_seconds: u64,
    /// The samples, oldest first. The newest ends 1 to 6 seconds before the request.
    pub samples: Vec<TrafficSample>,
}

/// The cluster during one interval.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize, ToSchema)]
pub struct TrafficSample {
    /// The end of the interval, in Unix time.
    pub time_ms: u64,
    #[serde(flatten)]
    pub rates: Flow,
    /// The number of gateways that the rates include.
    pub processes: usize,
    /// The number of processes that did not respond, and whose traffic is missing from the rates.
    pub silent: usize,
    /// Refreshed every 10 seconds or less often; `null` if unknown.
    pub space: Option<Space>,
}

/// S3 traffic; in a sample, per second. A request and its bytes count when it ends, so a long
/// transfer appears as a peak.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize, ToSchema)]
pub struct Flow {
    /// Bytes of request bodies.
    pub bytes_in: f64,
    /// Bytes of response bodies.
    pub bytes_out: f64,
    /// Completed requests.
    pub requests: f64,
    /// Requests that failed through a fault of the cluster: 5xx except 501, and broken downloads.
    pub errors: f64,
}

impl Flow {
    /// Applies `operation` to each pair of fields.
    pub(crate) fn combine(self, other: Self, operation: impl Fn(f64, f64) -> f64) -> Self {
        Self {
            bytes_in: operation(self.bytes_in, other.bytes_in),
            bytes_out: operation(self.bytes_out, other.bytes_out),
            requests: operation(self.requests, other.requests),
            errors: operation(self.errors, other.errors),
        }
    }
}

/// The body of `POST /admin/v1/local/traffic`. Times are relative, so clocks need not agree.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrafficQuery {
    /// The time since the end of the newest interval.
    pub age_ms: u64,
    /// The number of consecutive intervals.
    pub intervals: u32,
}

/// One process during one interval. `POST /admin/v1/local/traffic` returns these newest first, back
/// to the start of the process.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct LocalSample {
    /// `None` if the process runs no gateway.
    pub rates: Option<Flow>,
    /// The space of the cluster, if the process exported the status at that time.
    pub space: Option<Space>,
}

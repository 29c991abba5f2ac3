//! The recent S3 traffic and space of the cluster.

use serde::{Deserialize, Serialize};

use super::Space;

/// `GET /admin/v1/traffic`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Traffic {
    /// The time that one sample covers.
    pub(crate) interval_seconds: u64,
    /// The samples, oldest first.
    pub(crate) samples: Vec<TrafficSample>,
}

/// The cluster during one interval.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
pub(crate) struct TrafficSample {
    /// The end of the interval, in Unix time.
    pub(crate) time_ms: u64,
    #[serde(flatten)]
    pub(crate) rates: Flow,
    /// The number of gateways that the rates include.
    pub(crate) processes: usize,
    /// The number of processes that did not respond, and whose traffic is missing from the rates.
    pub(crate) silent: usize,
    /// `None` if no responding process knows the space at that time.
    pub(crate) space: Option<Space>,
}

/// S3 traffic, as totals or per second.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
pub(crate) struct Flow {
    /// Bytes of request bodies.
    pub(crate) bytes_in: f64,
    /// Bytes of response bodies.
    pub(crate) bytes_out: f64,
    /// Completed requests.
    pub(crate) requests: f64,
    /// Requests that failed through a fault of the cluster.
    pub(crate) errors: f64,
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
pub(crate) struct TrafficQuery {
    /// The time since the end of the newest interval.
    pub(crate) age_ms: u64,
    /// The number of consecutive intervals.
    pub(crate) intervals: u32,
}

/// One process during one interval. `POST /admin/v1/local/traffic` returns these newest first, back
/// to the start of the process.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct LocalSample {
    /// `None` if the process runs no gateway.
    pub(crate) rates: Option<Flow>,
    /// The space of the cluster, if the process exported the status at that time.
    pub(crate) space: Option<Space>,
}

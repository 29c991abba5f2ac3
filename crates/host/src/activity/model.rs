//! The busiest users, buckets and prefixes, and the most recent S3 requests.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The longest window of a ranking.
pub const WINDOW_SECONDS_MAX: u64 = 300;

/// The most rows in a ranking.
pub const ROWS_MAX: usize = 100;

/// The most requests in a list of recent requests.
pub const RECENT_MAX: usize = 200;

/// The kind of names that a ranking lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Subject {
    Users,
    Buckets,
    Prefixes,
}

/// The order of a ranking: by bytes received and sent, by requests, or by the 99th percentile of
/// the time to the first byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Order {
    /// Bytes received and sent.
    Bytes,
    /// The number of requests.
    Requests,
    /// The 99th percentile of the time to the first byte of the response.
    Latency,
}

/// The body of `POST /admin/v1/top/users`, `/top/buckets` and `/activity/prefixes`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct TopQuery {
    pub by: Order,
    /// The most rows, up to 100.
    pub limit: usize,
    /// The time to cover, from 10 to 300.
    pub window_seconds: u64,
    /// Counts only the requests to this bucket.
    pub bucket: Option<String>,
    /// The number of folder levels in a prefix: 1 or 2.
    pub depth: u8,
}

impl Default for TopQuery {
    fn default() -> Self {
        Self {
            by: Order::Bytes,
            limit: 20,
            window_seconds: 60,
            bucket: None,
            depth: 2,
        }
    }
}

/// A ranking over all gateways that responded.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Top {
    /// The time that the counts cover.
    pub seconds: f64,
    /// The number of gateways whose requests are counted.
    pub gateways: usize,
    /// The admin addresses of the processes that did not respond.
    pub silent: Vec<String>,
    pub rows: Vec<TopRow>,
    /// The requests that no row counts.
    pub other: TopUsage,
    pub total: TopUsage,
    pub error: TopError,
}

/// One user, bucket or prefix.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct TopRow {
    pub name: String,
    #[serde(flatten)]
    pub usage: TopUsage,
}

/// The totals of a set of requests.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, ToSchema)]
pub struct TopUsage {
    pub requests: u64,
    /// Requests with a status of 400 or above.
    pub errors: u64,
    /// Requests with a status of 500 or above.
    pub server_errors: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
    pub latency_mean_ms: f64,
    pub latency_p99_ms: f64,
    pub latency_max_ms: f64,
}

/// The most that any name may lack. The rows are exact if `requests` is zero.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, ToSchema)]
pub struct TopError {
    pub requests: u64,
    pub bytes: u64,
    /// No request that a name lacks was slower than this.
    pub latency_ms: f64,
}

/// The body of `POST /admin/v1/activity/requests`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct RecentQuery {
    /// The most requests, up to 200.
    pub limit: usize,
    pub errors_only: bool,
    pub bucket: Option<String>,
    pub user: Option<String>,
}

impl Default for RecentQuery {
    fn default() -> Self {
        Self {
            limit: 50,
            errors_only: false,
            bucket: None,
            user: None,
        }
    }
}

/// The most recent requests of all gateways that responded.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Recent {
    pub gateways: usize,
    /// The admin addresses of the processes that did not respond.
    pub silent: Vec<String>,
    /// The request that ended last comes first.
    pub requests: Vec<RecentRequest>,
}

/// A finished request. Text that it lacks is empty.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct RecentRequest {
    /// The start of the request, in Unix milliseconds.
    pub time_ms: u64,
    /// Its `x-amz-request-id`.
    pub request_id: String,
    /// The admin address of the process that served the request.
    pub gateway: String,
    pub user: String,
    /// The client's IP address.
    pub client: String,
    pub operation: String,
    pub bucket: String,
    pub key: String,
    /// Zero if the client left before the response.
    pub status: u16,
    /// The S3 error code.
    pub error: String,
    /// The size of the request body.
    pub bytes_in: u64,
    /// The size of the response body.
    pub bytes_out: u64,
    /// The time to the first byte of the response.
    pub latency_ms: f64,
    /// The time to its last byte.
    pub duration_ms: f64,
}

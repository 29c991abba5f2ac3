//! Requests to evaluate a query on fragments where they are stored.

use enfilade_meta::api::encoding;
use enfilade_placement::BlobId;
use enfilade_query::select::{Filtered, Request};
use serde::{Deserialize, Serialize};

use super::ShardAddress;
use super::read::FragmentRange;

/// The largest encoded query, with its column names. Every call carries the query and parses it.
const QUERY_BYTES_MAX: usize = 64 << 10;

/// A query, and the ranges of one blob's fragments on which one member evaluates it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FilterRequest {
    /// The shard.
    pub at: ShardAddress,
    /// The blob.
    pub blob: BlobId,
    /// The ranges, which must not include padding. Each is evaluated by itself.
    pub ranges: Vec<FragmentRange>,
    /// The query.
    pub query: Request,
}

/// The result for one range, which is no larger than the range. `None` means that the node declined
/// the range, and that the caller must read it.
pub type FilterResult = Option<Filtered>;

/// Whether a query is small enough for nodes to accept it.
pub fn is_acceptable(query: &Request) -> bool {
    encoding::encode(query).len() <= QUERY_BYTES_MAX
}

/// The bytes of a result's edges and output.
pub fn payload_len(result: &Filtered) -> usize {
    result.head.len() + result.output.len() + result.tail.len()
}

//! The read path: plans, fetches, decodes and verifies the stripes of a byte range.

pub(super) mod download;
pub(super) mod filter;
pub(super) mod get;
pub(super) mod hedge;
pub(super) mod latency;
pub(super) mod missing;
mod pace;
mod pause;
pub(super) mod pieces;
pub(super) mod plan;
pub(super) mod probe;
mod round;
pub(super) mod stripe;
pub(super) mod watermark;

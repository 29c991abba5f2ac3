//! Buckets: their settings, usage, replication, import and search.

mod bucket_settings;
pub(super) mod catalog;
mod conversion_estimate;
mod import;
mod live_import;
pub(super) mod nas;
pub(super) mod nas_servers;
pub(super) mod replication;
mod rollback;
pub(super) mod search;
mod survey;

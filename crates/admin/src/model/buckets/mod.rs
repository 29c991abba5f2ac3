//! The settings, usage, replication and import of buckets.

pub mod bucket_settings;
pub mod import;
pub mod nas;
pub mod replication;
pub(crate) mod search;
pub mod survey;

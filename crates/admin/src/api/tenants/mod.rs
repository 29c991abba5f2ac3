//! The traffic, limits and quotas of buckets and users.

pub(super) mod activity;
pub(super) mod qos;
pub(crate) mod quotas;
mod subjects;
pub(super) mod traffic;

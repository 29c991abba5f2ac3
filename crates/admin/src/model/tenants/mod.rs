//! Identities, and the traffic, limits and quotas of buckets and users.

pub mod identity;
pub mod qos;
pub mod quotas;
pub mod subject;
pub mod traffic;

//! The limits of buckets and users: quotas and QoS.

pub(crate) mod qos;
pub(crate) mod quota;
pub(crate) mod subject;

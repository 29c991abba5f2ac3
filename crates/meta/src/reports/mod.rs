//! Tables in the root leader's memory, which the server and the in-memory service share.

pub mod heartbeats;
pub mod leases;
pub mod pending;
pub mod qos;
pub mod sizes;

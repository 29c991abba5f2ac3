//! A cluster in memory behind the real HTTP stack, and a client that signs.

pub(crate) mod classes;
pub(crate) mod client;
pub(crate) mod cluster;
mod queues;
pub(crate) mod sign;

//! Drives, enclosures and chains, and the volumes and moves between them.

pub(crate) mod chain;
pub mod drive;
pub(crate) mod enclosure;
pub(crate) mod maintenance;
pub(crate) mod plan;
pub(crate) mod rebalance;
pub(crate) mod volume;

//! The metadata service: partitions, inline objects, and the recovery after a restore.

pub mod inline;
pub(crate) mod partition;
pub mod recovery;

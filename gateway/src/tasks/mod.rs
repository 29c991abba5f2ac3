//! The work of each kind of job.

pub mod extraction;
pub mod import;
pub mod inline;
pub mod notification;
pub mod reencode;
pub mod replication;
pub mod tiering;

//! The work of each kind of job.

pub mod extraction;
pub(crate) mod import;
pub mod inline;
pub(crate) mod lifecycle;
pub mod notification;
pub mod reencode;
pub(crate) mod registry;
pub mod replication;
pub mod rollback;
pub mod tiering;
pub(crate) mod unreadable;

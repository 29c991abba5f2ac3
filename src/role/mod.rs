//! The roles that a process can run, and their start-up and shutdown order.

pub(crate) mod drives;
pub(crate) mod extraction;
pub(crate) mod floor;
pub(crate) mod gateway;
pub(crate) mod identity;
pub(crate) mod incarnation;
pub(crate) mod init;
pub(crate) mod meta;
pub(crate) mod process;
pub(crate) mod restore;

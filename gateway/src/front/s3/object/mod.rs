//! Handlers that write and read single objects.

pub(crate) mod attributes;
pub(super) mod class;
pub(super) mod conditions;
pub(super) mod copy;
pub(super) mod delete;
pub(super) mod incoming;
pub(super) mod range;
mod read;
pub(super) mod response_body;
pub(super) mod restore;
mod summary;
pub(super) mod write;

pub(crate) use copy::resolve_plus;
pub(crate) use read::{get, head};
pub(crate) use restore::restore;
pub(crate) use summary::attributes;
pub(crate) use write::{put, store};

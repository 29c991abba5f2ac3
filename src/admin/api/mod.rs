//! Api.

pub(super) mod actions;
pub(crate) mod drives;
pub(super) mod inventory;
pub(super) mod plans;
pub(super) mod recovery;
pub(crate) mod routes;

//! Api.

pub(super) mod actions;
pub(crate) mod drives;
pub(crate) mod extents;
pub(crate) mod groups;
pub(super) mod inventory;
pub(super) mod plans;
pub(super) mod recovery;
pub(crate) mod routes;
pub(crate) mod upgrade;

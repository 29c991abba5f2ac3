//! Enclosures and drives, the classes and volumes on them, and the moves between them.

mod actions;
pub(super) mod chains;
pub(super) mod classes;
pub(super) mod drives;
pub(super) mod enclosures;
pub(super) mod labels;
pub(super) mod moves;
pub(crate) mod plans;
pub(crate) mod stops;
pub(super) mod volumes;
mod widen;

//! Enclosures and drives, the classes and volumes on them, and the moves between them.

mod actions;
pub(super) mod chains;
pub(super) mod classes;
pub(super) mod drives;
pub(super) mod enclosures;
pub(super) mod labels;
pub(crate) mod merges;
pub(super) mod moves;
pub(super) mod plans;
pub(crate) mod predicted;
pub(crate) mod stops;
pub(super) mod volumes;

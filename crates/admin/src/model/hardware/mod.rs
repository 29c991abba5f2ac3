//! Drives, storage classes and moves.

pub mod classes;
pub(super) mod local;
pub(super) mod moves;
pub mod service;

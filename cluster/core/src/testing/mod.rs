//! Support for the tests of all crates.

mod require;
pub mod simulation;

pub use require::require;

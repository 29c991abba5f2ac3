//! Support for the tests of all crates.

pub mod simulation;

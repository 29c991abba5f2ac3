//! Support for the tests of all crates.

mod clock;
mod faults;
mod poll;
mod require;
pub mod simulation;

pub use clock::{Skew, TestClock, fast_forward, hold_time, pace};
pub use faults::{Faults, FaultyMetadata, Turn};
pub use poll::{Observation, check, eventually, until};
pub use require::require;

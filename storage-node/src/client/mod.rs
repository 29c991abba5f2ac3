//! Storage node clients: in-process, remote, and in-memory for tests.

#[cfg(any(test, feature = "test-util"))]
pub mod hooked;
pub mod in_process;
#[cfg(any(test, feature = "test-util"))]
pub mod memory;
pub mod remote;

#[cfg(test)]
mod tests;

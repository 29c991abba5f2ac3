//! Deterministic simulation of the metadata service: Raft, gRPC, clients and service are the real
//! ones; network, devices, clocks and dice follow from one seed.
//!
//! One thread runs all hosts in turn, on turmoil. What a failing seed did it does again, also on
//! another machine: `ENFILADE_SEED=N` runs one alone. docs/internals/testing.md says what is
//! simulated and what is checked.
//!
//! The simulation of whole clusters uses the same devices and checks, through the public items.

mod agree;
#[cfg(test)]
mod clients;
mod device;
#[cfg(test)]
mod faults;
mod folders;
#[cfg(test)]
mod history;
#[cfg(test)]
mod linearizable;
mod monitor;
#[cfg(test)]
mod network;
#[cfg(test)]
mod operator;
#[cfg(test)]
mod process;
#[cfg(test)]
mod run;
#[cfg(test)]
mod runtime;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod trace;
#[cfg(test)]
mod world;

pub use folders::{Snapshot, disagreement, power_off, stall};
pub(crate) use folders::{content_of, device_in, register};
pub use monitor::Monitor;
#[cfg(test)]
pub(crate) use runtime::Runtime;

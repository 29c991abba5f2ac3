//! Deterministic simulation of the metadata service: Raft, gRPC, clients and service are the real
//! ones; network, devices, clocks and dice follow from one seed.
//!
//! One thread runs all hosts in turn, on turmoil. What a failing seed did it does again, also on
//! another machine: `ENFILADE_SEED=N` runs one alone. docs/internals/testing.md says what is
//! simulated and what is checked.

mod agree;
mod clients;
mod device;
mod faults;
mod history;
mod linearizable;
mod network;
mod operator;
mod process;
mod run;
mod runtime;
mod tests;
mod trace;
mod world;

pub(crate) use runtime::Runtime;

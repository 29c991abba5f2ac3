//! Code shared by the scenarios on real processes and the simulation: the history of a run, its
//! checks, the bytes that clients write, and a faulty tier.

#![expect(missing_docs, reason = "only chaos and the simulation use this crate")]

pub mod body;
pub mod check;
pub mod history;
pub mod tier;

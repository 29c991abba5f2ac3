//! Code shared by the scenarios on real processes and the simulation: the history of a run, its
//! checks, the bytes that clients write, and a faulty tier.

pub mod body;
pub mod check;
pub mod history;
pub mod tier;

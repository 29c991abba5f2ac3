//! The root state machine against its invariants.

mod buckets;
mod documents;
mod door;
mod harness;
mod ledger;
mod moves;
mod pools;
mod random;
mod replicas;
mod restore;
mod splits;
mod topology;
mod upkeep;
mod views;
mod volumes;

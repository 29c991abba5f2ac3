//! The state machine against its invariants, and against a simple model of what S3 promises.

mod background;
mod door;
mod extensions;
mod extracted;
mod garbage;
mod harness;
mod heavy;
mod journal;
mod listing;
mod model;
mod multipart;
mod pages;
mod random;
mod relocation;
mod residency;
mod scan;
mod splits;
mod versions;
mod work;

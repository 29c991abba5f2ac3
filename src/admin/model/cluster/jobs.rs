//! The JSON types of jobs.

pub use enfilade_gateway::jobs::{AsideEntry, JobReport as Job};

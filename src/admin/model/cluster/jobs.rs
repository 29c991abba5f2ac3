//! The JSON types of jobs.

pub use enfilade_gateway::jobs::JobReport as Job;

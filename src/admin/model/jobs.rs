//! The JSON types of jobs.

pub(crate) use enfilade_gateway::jobs::JobReport as Job;

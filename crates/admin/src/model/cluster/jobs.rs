//! The JSON types of jobs.

use enfilade_gateway::jobs::Bill;
pub use enfilade_gateway::jobs::{AsideEntry, JobReport as Job};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The charges of a job so far, or of the latest pass of a standing job.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct JobCosts {
    /// What a dry run would expect for the versions that the job has moved.
    pub estimated: Option<Bill>,
    /// The requests and bytes that the job has caused at cloud tiers, with retries.
    pub actual: Option<Bill>,
    /// The job pauses before the sum of `once_micros` and `minimum_micros` would exceed this.
    pub budget_micros: Option<u64>,
}

/// The body of `POST jobs/{id}/budget`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetBudget {
    /// In millionths of the currency of the prices; `null` removes the budget.
    pub budget_micros: Option<u64>,
}

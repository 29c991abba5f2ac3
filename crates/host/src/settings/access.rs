//! The access to the admin port without a signature: `[admin]`, and flags of `up`.

use clap::ArgAction::SetFalse;

/// The access that the admin port allows besides signed requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::Args)]
pub struct AdminAccess {
    /// Refuses HTTP Basic on the admin API, so that requests must be signed.
    #[arg(long = "no-basic-auth", action = SetFalse)]
    pub basic_auth: bool,
    /// Requires credentials for /metrics and /prometheus/targets.
    #[arg(long = "no-open-metrics", action = SetFalse)]
    pub open_metrics: bool,
    /// Requires credentials for /health and the probes below it.
    #[arg(long = "no-open-health", action = SetFalse)]
    pub open_health: bool,
}

impl Default for AdminAccess {
    fn default() -> Self {
        Self {
            basic_auth: true,
            open_metrics: true,
            open_health: true,
        }
    }
}

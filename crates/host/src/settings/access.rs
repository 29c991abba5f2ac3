//! The access to the admin port without a signature: `[admin]`, and flags of `up`.

use clap::ArgAction::SetFalse;
use clap::builder::{BoolValueParser, TypedValueParser as _};

/// The access that the admin port allows besides signed requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::Args)]
pub struct AdminAccess {
    /// Refuses HTTP Basic on the admin API, so that requests must be signed.
    #[arg(long = "no-basic-auth", action = SetFalse)]
    pub basic_auth: bool,
    /// Requires credentials for /metrics and /prometheus/targets on loopback too.
    #[arg(long = "no-open-metrics", action = SetFalse, value_parser = metrics_flag())]
    pub metrics: MetricsAccess,
    /// Requires credentials for /health and the probes below it.
    #[arg(long = "no-open-health", action = SetFalse)]
    pub open_health: bool,
}

impl Default for AdminAccess {
    fn default() -> Self {
        Self {
            basic_auth: true,
            metrics: MetricsAccess::Loopback,
            open_health: true,
        }
    }
}

/// Who may read metrics without credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricsAccess {
    Nobody,
    /// Also any host while the cluster is open.
    Loopback,
    Anyone,
}

fn metrics_flag() -> impl clap::builder::TypedValueParser<Value = MetricsAccess> {
    BoolValueParser::new().map(|is_absent| match is_absent {
        true => MetricsAccess::Loopback,
        false => MetricsAccess::Nobody,
    })
}

impl AdminAccess {
    /// Whether metrics may name users, which they must not if anyone gets them without credentials.
    pub fn names_users(self) -> bool {
        self.metrics == MetricsAccess::Nobody
    }
}

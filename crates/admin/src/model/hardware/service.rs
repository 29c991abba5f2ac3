//! Requests of a technician: bays, cabling, and the question of what may be switched off.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The body of `POST drives/UUID/locate`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LocateDrive {
    /// Switches the LED off.
    #[serde(default)]
    pub off: bool,
}

/// The LED of a bay.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct BayLed {
    pub bay: String,
    pub on: bool,
}

/// The body of `POST chains/ID/order` and `POST plan/stop`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct EnclosureList {
    pub enclosures: Vec<u32>,
}

/// Whether enclosures may stop.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct StopVerdict {
    /// Whether reads and writes would go on.
    pub ok: bool,
    /// The data and services that would become unavailable.
    pub reasons: Vec<String>,
    /// The data and services that would survive no further failure.
    pub warnings: Vec<String>,
}

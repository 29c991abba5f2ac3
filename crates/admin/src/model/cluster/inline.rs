//! The setting and the request that move inline objects into volumes.

use enfilade_gateway::inline::COLD_DAYS_MAX;
use enfilade_host::parse;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa::openapi::{ObjectBuilder, OneOfBuilder, Type};

/// The age at which inline objects move into volumes. In JSON, it is a number or `"off"`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(expecting = "inline_days must be a whole number of days or \"off\"")]
pub enum InlineDays {
    /// Objects move only on request.
    #[serde(rename = "off")]
    Off,
    /// Objects move after this many days.
    #[serde(untagged)]
    After(u32),
}

impl InlineDays {
    /// The derive macro does not support an untagged variant.
    pub(in crate::model) fn schema() -> OneOfBuilder {
        let of = |kind: Type| ObjectBuilder::new().schema_type(kind);
        OneOfBuilder::new()
            .item(of(Type::Integer))
            .item(of(Type::String).enum_values(Some(["off"])))
            .description(Some(
                "The age in days at which inline objects move into volumes.",
            ))
    }

    /// Parses the value of a flag.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.eq_ignore_ascii_case("off") {
            return Ok(Self::Off);
        }
        let days = parse::days(text).map(Self::After);
        days.map_err(|_| format!("write a whole number of days from 0 to {COLD_DAYS_MAX}, or off"))
    }

    /// The number of days, or `None` for [`Self::Off`].
    pub const fn days(self) -> Option<u32> {
        match self {
            Self::Off => None,
            Self::After(days) => Some(days),
        }
    }
}

/// The body of `POST /inline-moves`.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct InlineMoveRequest {
    /// `null` selects all buckets.
    pub bucket: Option<String>,
    /// The minimum age. `null` selects the cluster setting, or its default while it is off.
    pub days: Option<u32>,
    pub dry_run: bool,
}

//! The history of the cluster.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The response of `GET events`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct EventList {
    /// The events, oldest first.
    pub events: Vec<Event>,
    /// The admin addresses of the processes that did not respond. Their events may be missing.
    pub silent: Vec<String>,
}

/// Something that happened.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Event {
    /// The time at which a process noticed it, in Unix milliseconds.
    pub time_ms: u64,
    pub severity: EventSeverity,
    /// `cluster`, `enclosure ID`, `drive UUID` or `process ADDRESS`.
    pub subject: String,
    pub message: String,
    /// A stable name of what happened, such as a finding's code; with `_ended` for its end. Events
    /// of releases before 0.4 have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
}

/// The weight of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum EventSeverity {
    Info,
    Warning,
    Error,
}

/// The body of `POST local/events`.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct EventQuery {
    pub since_ms: u64,
    pub limit: usize,
}

//! The findings of `status` and `doctor`. The status derives `healthy` and `clients` from them.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

/// A fault, or a condition that needs attention.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Finding {
    /// The kind of problem, such as `enclosure_down`. Later releases may add codes.
    pub code: String,
    /// A failure makes the cluster unhealthy, or fails `doctor`.
    pub severity: Severity,
    /// `cluster`, or a part such as `enclosure 3`, `drive UUID` or `tier COLD`.
    pub subject: String,
    /// The problem in words. It names no object.
    pub problem: String,
    /// Its effect on clients and on data.
    pub impact: String,
    /// The command to run next.
    pub command: String,
    /// The change that solves the problem, if `doctor` knows one.
    pub advice: Option<String>,
    /// The subject of the finding that this one follows from.
    pub cause: Option<String>,
    /// The continuation of `problem`, which can name objects. It needs admin:Write.
    pub detail: Option<String>,
}

impl Finding {
    /// The problem with its detail.
    pub fn text(&self) -> String {
        let detail = self.detail.as_deref().unwrap_or_default();
        format!("{}{detail}", self.problem)
    }
}

/// The weight of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Something does not work, or will lose data.
    Failure,
    /// The cluster works, but is slower or less safe than it should be.
    Warning,
}

/// The share of requests that can succeed. The worst is the greatest.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Service {
    /// No finding prevents any.
    #[default]
    All,
    /// A finding prevents, or may prevent, those of some objects.
    Some,
    None,
}

/// The effect of all findings on clients.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClientService {
    pub reads: Service,
    pub writes: Service,
}

impl std::fmt::Display for ClientService {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match (self.reads, self.writes) {
            (Service::All, Service::All) => "can read and write",
            (Service::All, Service::Some) => "can read, but SOME WRITES FAIL",
            (Service::All, Service::None) => "can read, but CANNOT WRITE",
            (Service::Some, Service::All) => "can write, but SOME READS FAIL",
            (Service::Some, Service::Some) => "CANNOT READ OR WRITE SOME OBJECTS",
            (Service::Some, Service::None) => "CANNOT WRITE, and SOME READS FAIL",
            (Service::None, _) => "CANNOT READ OR WRITE",
        })
    }
}

/// Removes the details from a status in JSON.
pub fn remove_details(status: &mut Value) {
    let findings = status.get_mut("findings").and_then(Value::as_array_mut);
    for finding in findings.into_iter().flatten() {
        finding["detail"] = Value::Null;
    }
    // A gateway of 0.4.0 repeats the details in two lists.
    if let Some(status) = status.as_object_mut() {
        status.remove("reasons");
        status.remove("warnings");
    }
}

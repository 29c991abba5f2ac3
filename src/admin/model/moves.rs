//! Moves and plans in the admin API.

use serde::{Deserialize, Serialize};

use super::inline::InlineDays;
use crate::plural::counted;

/// `GET /admin/v1/moves`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Moves {
    /// Whether moves are paused. Repair continues regardless.
    pub(crate) paused: bool,
    /// The total size of the current plan.
    pub(crate) plan_bytes: u64,
    /// The lower bound on the bytes that any plan must move for the same result.
    pub(crate) bound_bytes: u64,
    /// The bytes of the plan that have been moved or rebuilt.
    pub(crate) moved_bytes: u64,
    /// The bytes of the plan that remain.
    pub(crate) backlog_bytes: u64,
    /// The recent rate of moves and rebuilds while active, in bytes per second; 0 if unknown.
    pub(crate) rate: u64,
    /// The recent rate of rebuilds while active, in bytes per second; 0 if unknown.
    pub(crate) repair_rate: u64,
    /// Shards that must move but fit on no drive.
    pub(crate) unplaced: u64,
    /// Volumes with too few readable shards to rebuild.
    pub(crate) unreadable: u64,
    /// Bytes rebuilt since the cluster was created.
    pub(crate) rebuilt_bytes_total: u64,
    /// Bytes moved for other reasons.
    pub(crate) moved_bytes_total: u64,
    /// The moves in flight.
    pub(crate) under_way: Vec<Move>,
    /// The drives and enclosures that are draining.
    pub(crate) drains: Vec<Drain>,
    /// The conditions that the remaining moves wait for.
    #[serde(default)]
    pub(crate) waiting_for: Vec<String>,
    /// Why the `unplaced` shards fit on no drive, and the next step.
    #[serde(default)]
    pub(crate) unplaced_cause: Option<String>,
    /// Shards that are vacant or on absent drives.
    #[serde(default)]
    pub(crate) missing_shards: usize,
    /// The missing shards whose drives are not written off, and may return.
    #[serde(default)]
    pub(crate) awaited_shards: usize,
    /// The missing shards that are not rebuilt until something changes, by cause.
    #[serde(default)]
    pub(crate) blocked: Vec<Blocked>,
}

/// Missing shards that are not rebuilt until something changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Blocked {
    pub(crate) cause: BlockedCause,
    pub(crate) shards: u64,
    /// The cause in words, and the next step.
    pub(crate) detail: String,
}

impl Blocked {
    /// How many shards are affected, and why.
    pub(crate) fn sentence(&self) -> String {
        let subject = counted(self.shards, "missing shard is", "missing shards are");
        format!("{subject} not rebuilt: {}", self.detail)
    }
}

/// A cause that keeps shards from being rebuilt or moved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum BlockedCause {
    /// The possible targets are at the fill limit.
    NoSpace,
    /// Fewer drives remain than a volume has members.
    TooFewDrives,
    /// The same, within a pool.
    Pool,
    /// The possible targets are slow, unreachable or not reconciled.
    Unavailable,
    /// The possible targets are at the fill limit, and moves are paused.
    Paused,
    /// Too much failed at once for an automatic rebuild.
    Brake,
    /// Fewer than k members are readable.
    TooFewSources,
}

impl BlockedCause {
    /// Every cause, with its name in JSON and in metrics.
    pub(crate) const ALL: [(Self, &'static str); 7] = [
        (Self::NoSpace, "no_space"),
        (Self::TooFewDrives, "too_few_drives"),
        (Self::Pool, "pool"),
        (Self::Unavailable, "unavailable"),
        (Self::Paused, "paused"),
        (Self::Brake, "brake"),
        (Self::TooFewSources, "too_few_sources"),
    ];
}

/// A shard move in flight.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Move {
    pub(crate) volume: u64,
    pub(crate) member: u8,
    /// The source drive, or the drive that held the lost shard.
    pub(crate) from: Option<String>,
    /// The target drive.
    pub(crate) to: String,
    /// `repair`, `drain`, `spread`, `rebalance`.
    pub(crate) reason: String,
    /// `make`, `check`.
    pub(crate) stage: String,
}

/// A drive or an enclosure that is draining.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Drain {
    /// Set when a drive is draining.
    pub(crate) drive: Option<String>,
    /// Set when an enclosure is draining.
    pub(crate) enclosure: Option<u32>,
    /// The remaining shards; removal requires 0.
    pub(crate) shards: usize,
}

/// The request body of the routes that plan or control moves.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct MoveRequest {
    /// `plan/add`: the number of drives.
    #[serde(default)]
    pub(crate) drives: Option<u32>,
    /// `plan/add`: the capacity of each drive, in bytes.
    #[serde(default)]
    pub(crate) capacity: Option<u64>,
    /// `plan/add`: the chain.
    #[serde(default)]
    pub(crate) chain: Option<u32>,
    /// `plan/drain`, `plan/fail`: a drive.
    #[serde(default)]
    pub(crate) drive: Option<String>,
    /// `plan/drain`, `plan/fail`: an enclosure.
    #[serde(default)]
    pub(crate) enclosure: Option<u32>,
    /// `plan/drain`, `moves/drain`: enclosures to drain together.
    #[serde(default)]
    pub(crate) enclosures: Vec<u32>,
    /// `plan/drain`, `moves/drain`: drives to drain together.
    #[serde(default)]
    pub(crate) drive_ids: Vec<String>,
    /// `drain`, `maintenance`: cancels the operation.
    #[serde(default)]
    pub(crate) undo: bool,
    /// `drain`, `fail`: overrides the safety checks for capacity and redundancy.
    #[serde(default)]
    pub(crate) force: bool,
    /// `maintenance`: the duration.
    #[serde(default)]
    pub(crate) for_seconds: Option<u64>,
}

/// The summary of a plan.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub(crate) struct Plan {
    /// The number of moves and rebuilds.
    pub(crate) moves: usize,
    /// The total size of the moves and rebuilds.
    pub(crate) bytes: u64,
    /// The part of `bytes` that is rebuilt.
    pub(crate) rebuilt_bytes: u64,
    /// The lower bound on the bytes that any plan must move for the same result.
    pub(crate) bound_bytes: u64,
    /// The recent rate of moves and rebuilds, in bytes per second; 0 if unknown.
    pub(crate) rate: u64,
    /// The estimated duration at that rate; `None` if unknown.
    pub(crate) seconds: Option<u64>,
    /// The number of open volumes that must be sealed.
    pub(crate) seals: usize,
    pub(crate) before: PlanSide,
    pub(crate) after: PlanSide,
    /// Shards that must move but fit on no drive.
    pub(crate) unplaced: usize,
    /// Why shards or bytes do not fit, and the next step.
    #[serde(default)]
    pub(crate) unplaced_cause: Option<String>,
    /// Volumes with too few readable shards to rebuild.
    pub(crate) unreadable: usize,
    /// Bytes that do not fit below the fill limit.
    pub(crate) overflow_bytes: u64,
    /// The reasons why the drain or removal would be refused; empty if it is allowed.
    pub(crate) refusals: Vec<String>,
}

/// The state of the cluster before or after a plan.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub(crate) struct PlanSide {
    /// Volumes with two members or more on one drive.
    pub(crate) drive_violations: usize,
    /// Volumes with two members or more in one enclosure.
    pub(crate) enclosure_violations: usize,
    /// Volumes with too many members in one chain.
    pub(crate) chain_violations: usize,
    /// Volumes that the loss of one enclosure makes unreadable.
    pub(crate) one_enclosure_loses: usize,
    /// The utilization of the fullest drive, in parts per million.
    pub(crate) fullest: u64,
    /// The utilization of the emptiest drive, in parts per million.
    pub(crate) emptiest: u64,
    pub(crate) durability: Durability,
}

/// The annual durability estimate and its inputs.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub(crate) struct Durability {
    /// The expected share of data that survives a year, in nines: 11 is 99.999999999 %.
    pub(crate) nines: f64,
    /// The nines of the least durable volume.
    pub(crate) worst_volume_nines: f64,
    /// The annual failure rate of a drive.
    pub(crate) drive_failures: f64,
    /// The annual rate of permanent loss of an enclosure.
    pub(crate) enclosure_losses: f64,
    /// The rebuild rate of the cluster, in bytes per second.
    pub(crate) repair_rate: u64,
    /// Whether `repair_rate` was measured rather than assumed.
    pub(crate) repair_measured: bool,
    /// Mean hours from a loss to the end of its rebuild.
    pub(crate) repair_hours: f64,
    /// The nines of the metadata; `nines` is never higher.
    #[serde(default)]
    pub(crate) metadata_nines: Option<f64>,
    /// The factors that keep `nines` below the estimate for separate hardware.
    #[serde(default)]
    pub(crate) limited_by: Vec<String>,
}

/// `GET` and `POST /admin/v1/settings`. Omitted fields are left unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Tuning {
    /// The annual failure rate of a drive, in parts per million.
    #[serde(default)]
    pub(crate) drive_failures_ppm: Option<u32>,
    /// The annual rate of permanent loss of an enclosure, in parts per million.
    #[serde(default)]
    pub(crate) enclosure_losses_ppm: Option<u32>,
    /// The assumed repair rate per drive until one is measured, in bytes per second.
    #[serde(default)]
    pub(crate) repair_rate: Option<u64>,
    /// The minimum move rate per target drive, in bytes per second.
    #[serde(default)]
    pub(crate) pace_floor: Option<u64>,
    /// The maximum move rate per target drive, in bytes per second.
    #[serde(default)]
    pub(crate) pace_ceiling: Option<u64>,
    /// The length of a day in lifecycle and tiering rules.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lifecycle_day_seconds: Option<u64>,
    /// The age at which inline objects move into volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) inline_days: Option<InlineDays>,
}

/// The response of the routes that plan or control moves.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub(crate) struct MoveResponse {
    /// The plan, if the route computes one.
    pub(crate) plan: Option<Plan>,
    /// The number of cancelled moves.
    pub(crate) cancelled: usize,
}

impl From<Plan> for MoveResponse {
    fn from(plan: Plan) -> Self {
        Self {
            plan: Some(plan),
            cancelled: 0,
        }
    }
}

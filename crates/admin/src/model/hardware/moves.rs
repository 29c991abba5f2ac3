//! Moves and plans in the admin API.

use enfilade_host::plural::counted;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::model::inline::InlineDays;
use crate::model::states::MoveReason;
use crate::model::states::MoveStage;

/// The progress of shard moves.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct Moves {
    /// Whether moves are paused. Repair continues regardless.
    pub paused: bool,
    /// The total size of the current plan.
    pub plan_bytes: u64,
    /// The lower bound on the bytes that any plan must move for the same result.
    pub bound_bytes: u64,
    /// The bytes of the plan that have been moved or rebuilt.
    pub moved_bytes: u64,
    /// The bytes of the plan that remain.
    pub backlog_bytes: u64,
    /// The recent rate of moves and rebuilds while active, in bytes per second; 0 if unknown.
    pub rate: u64,
    /// The recent rate of rebuilds while active, in bytes per second; 0 if unknown.
    pub repair_rate: u64,
    /// Shards that must move but fit on no drive.
    pub unplaced: u64,
    /// Volumes with too few readable shards to rebuild.
    pub unreadable: u64,
    /// Bytes rebuilt since the cluster was created.
    pub rebuilt_bytes_total: u64,
    /// Bytes moved for other reasons.
    pub moved_bytes_total: u64,
    /// The moves in flight.
    pub under_way: Vec<Move>,
    /// The drives and enclosures that are draining.
    pub drains: Vec<Drain>,
    /// The conditions that the remaining moves wait for.
    pub waiting_for: Vec<String>,
    /// Why the `unplaced` shards fit on no drive, and the next step.
    pub unplaced_cause: Option<String>,
    /// Shards that are vacant or on absent drives.
    pub missing_shards: usize,
    /// The missing shards whose drives are not written off, and may return.
    pub awaited_shards: usize,
    /// The missing shards that are not rebuilt until something changes, by cause.
    pub blocked: Vec<Blocked>,
}

/// Missing shards that are not rebuilt until something changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Blocked {
    pub cause: BlockedCause,
    pub shards: u64,
    /// The cause in words, and the next step.
    pub detail: String,
}

impl Blocked {
    /// How many shards are affected, and why.
    pub fn sentence(&self) -> String {
        let subject = counted(self.shards, "missing shard is", "missing shards are");
        format!("{subject} not rebuilt: {}", self.detail)
    }
}

/// A cause that keeps shards from being rebuilt or moved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum BlockedCause {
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
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Move {
    pub volume: u64,
    pub member: u8,
    /// The source drive, or the drive that held the lost shard.
    pub from: Option<String>,
    /// The target drive.
    pub to: String,
    pub reason: MoveReason,
    pub stage: MoveStage,
}

/// A drive or an enclosure that is draining.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Drain {
    /// Set when a drive is draining.
    pub drive: Option<String>,
    /// Set when an enclosure is draining.
    pub enclosure: Option<u32>,
    /// The remaining shards; removal requires 0.
    pub shards: usize,
}

/// The request body of the routes that plan or control moves.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MoveRequest {
    /// `plan/add`: the number of drives.
    #[serde(default)]
    pub drives: Option<u32>,
    /// `plan/add`: the capacity of each drive, in bytes.
    #[serde(default)]
    pub capacity: Option<u64>,
    /// `plan/add`: the chain.
    #[serde(default)]
    pub chain: Option<u32>,
    /// `plan/drain`, `plan/fail`, `plan/remove`: a drive.
    #[serde(default)]
    pub drive: Option<String>,
    /// `plan/drain`, `plan/fail`, `plan/remove`: an enclosure.
    #[serde(default)]
    pub enclosure: Option<u32>,
    /// `plan/drain`, `moves/drain`: enclosures to drain together.
    #[serde(default)]
    pub enclosures: Vec<u32>,
    /// `plan/drain`, `moves/drain`: drives to drain together.
    #[serde(default)]
    pub drive_ids: Vec<String>,
    /// `drain`, `maintenance`: cancels the operation.
    #[serde(default)]
    pub undo: bool,
    /// `drain`, `fail`: overrides the safety checks for capacity and redundancy.
    #[serde(default)]
    pub force: bool,
    /// `maintenance`: the duration.
    #[serde(default)]
    pub for_seconds: Option<u64>,
}

/// The summary of a plan.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, ToSchema)]
pub struct Plan {
    /// The number of moves and rebuilds.
    pub moves: usize,
    /// The total size of the moves and rebuilds.
    pub bytes: u64,
    /// The part of `bytes` that is rebuilt.
    pub rebuilt_bytes: u64,
    /// The lower bound on the bytes that any plan must move for the same result.
    pub bound_bytes: u64,
    /// The expected rate of the moves and rebuilds, in bytes per second; 0 if unknown.
    pub rate: u64,
    /// The estimated duration at that rate; `null` if unknown.
    pub seconds: Option<u64>,
    /// The number of open volumes that must be sealed.
    pub seals: usize,
    pub before: PlanSide,
    pub after: PlanSide,
    /// Shards that must move but fit on no drive.
    pub unplaced: usize,
    /// Why shards or bytes do not fit, and the next step.
    pub unplaced_cause: Option<String>,
    /// Volumes with too few readable shards to rebuild.
    pub unreadable: usize,
    /// Bytes that do not fit below the fill limit.
    pub overflow_bytes: u64,
    /// The reasons why the drain or removal would be refused; empty if it is allowed.
    pub refusals: Vec<String>,
}

/// The state of the cluster before or after a plan.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, ToSchema)]
pub struct PlanSide {
    /// The object bytes of the default class that can still be written.
    pub usable: u64,
    /// The free raw bytes that it cannot fill.
    pub stranded: u64,
    /// The losses that every object survives.
    pub survives: Option<super::classes::Survival>,
    /// Volumes with two members or more on one drive.
    pub drive_violations: usize,
    /// Volumes with two members or more in one enclosure.
    pub enclosure_violations: usize,
    /// Volumes with too many members in one chain.
    pub chain_violations: usize,
    /// Volumes that the loss of one enclosure makes unreadable.
    pub one_enclosure_loses: usize,
    /// The utilization of the fullest drive, in parts per million.
    pub fullest: u64,
    /// The utilization of the emptiest drive, in parts per million.
    pub emptiest: u64,
    pub durability: Durability,
}

/// The annual durability estimate and its inputs.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, ToSchema)]
pub struct Durability {
    /// The expected share of data that survives a year, in nines: 11 is 99.999999999 %.
    pub nines: f64,
    /// The nines of the least durable volume.
    pub worst_volume_nines: f64,
    /// The annual failure rate of a drive.
    pub drive_failures: f64,
    /// The annual rate of permanent loss of an enclosure.
    pub enclosure_losses: f64,
    /// The rate at which the cluster rebuilds a drive, in bytes per second.
    pub repair_rate: u64,
    /// Whether `repair_rate` was measured rather than assumed.
    pub repair_measured: bool,
    /// Mean hours from a loss to the end of its rebuild.
    pub repair_hours: f64,
    /// The same for the loss of the largest enclosure alone.
    pub enclosure_repair_hours: f64,
    /// The nines of the metadata; `nines` is never higher.
    pub metadata_nines: Option<f64>,
    /// The factors that keep `nines` below the estimate for separate hardware.
    pub limited_by: Vec<String>,
}

/// The cluster's settings. A request leaves omitted fields unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Tuning {
    /// The annual failure rate of a drive, in parts per million.
    #[serde(default)]
    pub drive_failures_ppm: Option<u32>,
    /// The annual rate of permanent loss of an enclosure, in parts per million.
    #[serde(default)]
    pub enclosure_losses_ppm: Option<u32>,
    /// The assumed repair rate per drive until one is measured, in bytes per second.
    #[serde(default)]
    pub repair_rate: Option<u64>,
    /// The minimum move rate per target drive, in bytes per second.
    #[serde(default)]
    pub pace_floor: Option<u64>,
    /// The maximum move rate per target drive, in bytes per second.
    #[serde(default)]
    pub pace_ceiling: Option<u64>,
    /// The length of a day in lifecycle and tiering rules.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lifecycle_day_seconds: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(schema_with = InlineDays::schema)]
    pub inline_days: Option<InlineDays>,
    /// The tier that gets a copy of the saved metadata changes; `off` for none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_tier: Option<String>,
}

/// The response of the routes that plan or control moves.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, ToSchema)]
pub struct MoveResponse {
    /// The plan, if the route computes one.
    pub plan: Option<Plan>,
    /// The number of cancelled moves.
    pub cancelled: usize,
}

impl From<Plan> for MoveResponse {
    fn from(plan: Plan) -> Self {
        Self {
            plan: Some(plan),
            cancelled: 0,
        }
    }
}

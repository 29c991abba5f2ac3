//! `enfilade rebalance`: shows, pauses, resumes and cancels shard moves.

use std::fmt::Write as _;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::{Args, Subcommand};
use enfilade_admin::model::states::MoveStage;
use enfilade_admin::model::{Blocked, BlockedCause, MoveRequest, MoveResponse, Moves};
use enfilade_host::plural::counted;
use enfilade_placement::units::ByteSize;

use crate::AdminArgs;
use crate::commands::{client, print, say};

/// The refresh interval of `--watch`.
const PERIOD: Duration = Duration::from_secs(1);

/// The consecutive refreshes after which `--watch` reports success, and failure. The leader needs a
/// moment to plan for a change, and plans blocked moves again every 5 seconds.
const DONE_AFTER: u32 = 4;
const FAILED_AFTER: u32 = 12;

/// The width of the progress bar, in characters.
const BAR: usize = 40;

/// Subcommands of `rebalance`.
#[derive(Debug, Subcommand)]
pub enum RebalanceCommand {
    /// Shows the progress of moves and rebuilds.
    Status(RebalanceStatusArgs),
    /// Pauses all moves. Repair continues.
    Pause(AdminArgs),
    /// Resumes paused moves.
    Resume(AdminArgs),
    /// Cancels in-flight moves and pauses further ones. No data is lost.
    Cancel(AdminArgs),
}

/// Flags of `rebalance status`.
#[derive(Debug, Clone, Args)]
pub struct RebalanceStatusArgs {
    /// Refreshes every second until all data has moved. Fails if some cannot move.
    ///
    /// It does not wait for the final `check` stage. It exits with 1 and the cause if, for 12
    /// seconds, shards are missing or draining and none can move.
    #[arg(long)]
    pub watch: bool,
    #[command(flatten)]
    pub admin: AdminArgs,
}

/// Runs `enfilade rebalance`.
pub(crate) async fn run(command: &RebalanceCommand) -> Result<()> {
    match command {
        RebalanceCommand::Status(args) if args.watch => watch(&args.admin).await,
        RebalanceCommand::Status(args) => {
            let moves: Moves = client(&args.admin)?.get("moves").await?;
            print(&args.admin, &moves, || status(&moves))
        }
        RebalanceCommand::Pause(args) => {
            act(args, "moves/pause", |_| {
                "moves are paused; repair continues\n".to_owned()
            })
            .await
        }
        RebalanceCommand::Resume(args) => {
            act(args, "moves/resume", |_| "moves are resumed\n".to_owned()).await
        }
        RebalanceCommand::Cancel(args) => {
            act(args, "moves/cancel", |response| {
                format!(
                    "cancelled {} moves; further moves are paused\n",
                    response.cancelled
                )
            })
            .await
        }
    }
}

async fn act(
    args: &AdminArgs,
    path: &str,
    text: impl FnOnce(&MoveResponse) -> String,
) -> Result<()> {
    let response: MoveResponse = client(args)?.post(path, &MoveRequest::default()).await?;
    print(args, &response, || text(&response))
}

/// Prints a line of progress, as text or JSON, every period until all data has moved.
async fn watch(args: &AdminArgs) -> Result<()> {
    let client = client(args)?;
    let (mut last, mut idle): (Option<u64>, u32) = (None, 0);
    loop {
        let moves: Moves = client.get("moves").await?;
        let total = moves.rebuilt_bytes_total + moves.moved_bytes_total;
        let rate = last.map_or(0, |last| total.saturating_sub(last)) / PERIOD.as_secs();
        last = Some(total);
        if args.json {
            say(&format!("{}\n", serde_json::to_string(&moves)?))?;
        } else {
            say(&format!("{}\n", bar(&moves, rate)))?;
        }
        idle += 1;
        match outcome(&moves) {
            None => idle = 0,
            Some(Ok(text)) if idle >= DONE_AFTER => {
                return if args.json { Ok(()) } else { say(&text) };
            }
            Some(Err(undone)) if idle >= FAILED_AFTER => {
                bail!("no further moves are possible: {undone}");
            }
            Some(_) => {}
        }
        tokio::time::sleep(PERIOD).await;
    }
}

/// Moves whose shard is still being copied or rebuilt.
fn copying(moves: &Moves) -> usize {
    let all = moves.under_way.iter();
    all.filter(|one| one.stage == MoveStage::Make).count()
}

/// The final line of `--watch` or the work that is left undone; `None` while data remains that can
/// move.
fn outcome(moves: &Moves) -> Option<Result<String, String>> {
    let stuck = moves.unplaced > 0 || moves.unreadable > 0;
    let draining = moves.drains.iter().any(|drain| drain.shards > 0);
    let remains = draining || moves.missing_shards > moves.awaited_shards;
    if copying(moves) > 0 || moves.backlog_bytes > 0 || (remains && !stuck) {
        return None;
    }
    let undone = undone(moves);
    Some(match moves.under_way.len() {
        _ if !undone.is_empty() => Err(undone.join(". ")),
        0 => Ok("all data has moved\n".to_owned()),
        shards => Ok(format!(
            "all data has moved; {shards} moved shards are checked for deleted objects in the \
             background\n"
        )),
    })
}

/// The work that no plan covers, with its causes.
fn undone(moves: &Moves) -> Vec<String> {
    let mut lines = Vec::new();
    if moves.unplaced > 0 {
        let subject = counted(moves.unplaced, "shard has", "shards have");
        let cause = moves.unplaced_cause.as_deref().unwrap_or("add drives");
        lines.push(format!("{subject} no target drive: {cause}"));
    }
    if moves.unreadable > 0 {
        let subject = counted(moves.unreadable, "volume", "volumes");
        lines.push(format!(
            "{subject} cannot be rebuilt: too few shards are readable"
        ));
    }
    let braked = moves.blocked.iter();
    let braked = braked.filter(|one| one.cause == BlockedCause::Brake);
    lines.extend(braked.map(Blocked::sentence));
    if lines.is_empty() && moves.awaited_shards > 0 && moves.backlog_bytes == 0 {
        let subject = counted(moves.awaited_shards, "shard is", "shards are");
        lines.push(format!(
            "{subject} on absent drives that may still return; `enfilade drive fail` or `enfilade \
             enclosure out` starts the rebuild now"
        ));
    }
    lines
}

/// Seconds as `H:MM:SS`.
pub(crate) fn time(seconds: u64) -> String {
    let (hours, minutes) = (seconds / 3600, seconds / 60 % 60);
    format!("{hours}:{minutes:02}:{:02}", seconds % 60)
}

/// One line of progress: a bar, bytes, rate and time left.
fn bar(moves: &Moves, rate: u64) -> String {
    let part = u128::from(moves.moved_bytes) * BAR as u128;
    let filled = part
        .checked_div(u128::from(moves.plan_bytes))
        .unwrap_or(BAR as u128);
    let filled = usize::try_from(filled).unwrap_or(BAR).min(BAR);
    // The last plan is complete, but another one is needed.
    let draining = moves.drains.iter().any(|drain| drain.shards > 0);
    let is_unplanned = moves.backlog_bytes == 0 && (moves.missing_shards > 0 || draining);
    let filled = if is_unplanned { 0 } else { filled };
    let left = moves
        .backlog_bytes
        .checked_div(rate)
        .filter(|_| !is_unplanned);
    let left = left.map_or_else(|| "-".to_owned(), time);
    let waiting = match moves.waiting_for.is_empty() {
        true => String::new(),
        false => format!(", waiting for {}", moves.waiting_for.join(" and ")),
    };
    format!(
        "[{}{}] {} of {}, {}/s, {left} left, {} in flight{}{waiting}",
        "#".repeat(filled),
        ".".repeat(BAR - filled),
        ByteSize::bytes(moves.moved_bytes),
        ByteSize::bytes(moves.plan_bytes),
        ByteSize::bytes(rate),
        copying(moves),
        if moves.paused { ", PAUSED" } else { "" }
    )
}

fn status(moves: &Moves) -> String {
    let mut text = format!("{}\n", bar(moves, moves.rate));
    let bound = ByteSize::bytes(moves.bound_bytes);
    let _ = writeln!(text, "lower bound for any plan: {bound}");
    for (what, rate) in [
        ("moved and rebuilt", moves.rate),
        ("rebuilt", moves.repair_rate),
    ] {
        if rate > 0 {
            let rate = ByteSize::bytes(rate);
            let _ = writeln!(text, "recently {what}: {rate}/s");
        }
    }
    for line in undone(moves) {
        let _ = writeln!(text, "{line}");
    }
    for drain in &moves.drains {
        let what = match (&drain.drive, drain.enclosure) {
            (Some(drive), _) => format!("drive {drive}"),
            (None, enclosure) => format!("enclosure {}", enclosure.unwrap_or(0)),
        };
        let left = match drain.shards {
            0 => "is empty".to_owned(),
            shards => format!("still holds {}", counted(shards, "shard", "shards")),
        };
        let _ = writeln!(text, "{what} {left}");
    }
    for one in &moves.under_way {
        let from = one.from.as_deref().unwrap_or("none");
        let _ = writeln!(
            text,
            "volume {} member {}: {} from {from} to {} ({})",
            one.volume, one.member, one.reason, one.to, one.stage
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use enfilade_admin::model::states::MoveReason;

    #[test]
    fn a_watch_ends_when_the_data_has_moved_and_says_what_it_waits_for_until_then() {
        use enfilade_admin::model::{Drain, Move};
        let mut moves = Moves {
            drains: vec![Drain {
                drive: None,
                enclosure: Some(2),
                shards: 1,
            }],
            waiting_for: vec!["the next plan".to_owned()],
            ..Moves::default()
        };
        assert_eq!(outcome(&moves), None);
        assert!(bar(&moves, 0).ends_with("waiting for the next plan"));
        assert!(
            bar(&moves, 0).starts_with("[."),
            "the drain is not complete"
        );
        moves.unplaced = 1;
        moves.unplaced_cause = Some("no space".to_owned());
        let undone = "1 shard has no target drive: no space".to_owned();
        assert_eq!(outcome(&moves), Some(Err(undone)));
        (moves.unplaced, moves.drains[0].shards) = (0, 0);
        moves.under_way.push(Move {
            volume: 1,
            member: 0,
            from: None,
            to: String::new(),
            reason: MoveReason::Drain,
            stage: MoveStage::Make,
        });
        assert_eq!(outcome(&moves), None);
        moves.under_way[0].stage = MoveStage::Check;
        let done = outcome(&moves).unwrap().unwrap();
        assert!(done.starts_with("all data has moved"));
        // A rebuild that is not planned yet, and one that waits for a drive.
        moves.missing_shards = 2;
        assert_eq!(outcome(&moves), None);
        assert!(bar(&moves, 1).starts_with("[.") && bar(&moves, 1).contains("- left"));
        moves.awaited_shards = 2;
        let undone = outcome(&moves).unwrap().unwrap_err();
        assert!(undone.starts_with("2 shards are on absent drives"));
    }

    #[test]
    fn progress_shows_bytes_rate_and_time_left() {
        let moves = Moves {
            plan_bytes: 400 << 20,
            moved_bytes: 100 << 20,
            backlog_bytes: 300 << 20,
            ..Moves::default()
        };
        let text = bar(&moves, 1 << 20);
        assert!(text.starts_with("[##########......"), "{text}");
        assert!(text.contains("0:05:00 left"), "{text}");
        let done = bar(&Moves::default(), 0);
        assert!(
            done.contains("########]") && done.contains("- left"),
            "{done}"
        );
    }
}

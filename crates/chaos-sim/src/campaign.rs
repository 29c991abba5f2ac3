//! Runs seeds as child processes, so that none shares static state with another.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};
use enfilade_meta::bugs::Bug;
use parking_lot::Mutex;
use tempfile::TempDir;

use crate::guards;
use crate::plan::{Item, Plan};
use crate::run::{Report, TRACE};

/// A campaign of this many seeds must reach every item [`OCCURRENCES_MIN`] times.
const FULL_SEEDS: u64 = 1000;
const OCCURRENCES_MIN: usize = 10;

/// An injected bug that survives this many seeds is missed.
const BUG_SEEDS_MAX: usize = 200;

/// Settings that make glibc's allocator faster for one thread.
const ALLOCATOR: &str = "glibc.malloc.tcache_count=4096:glibc.malloc.mmap_threshold=33554432:\
                         glibc.malloc.trim_threshold=1073741824:glibc.malloc.hugetlb=1";

/// The injected bugs, each with the items that a seed needs to reach it, and words of the failure
/// that shows it.
const BUGS: [(Bug, &[Item], &str); 29] = [
    (
        Bug::AppendBeforeSync,
        &[Item::HungDrive],
        "devices have synced",
    ),
    (Bug::VolatileVote, &[], "has synced term"),
    (Bug::LeaseNotWaitedOut, &[Item::Restart], "during a lease"),
    (
        Bug::LeaseTrustedTooLong,
        &[Item::OneWayPartition],
        "would serve reads",
    ),
    (
        Bug::StaleReplicaChange,
        &[Item::MoveReplica, Item::OneWayPartition],
        "went from",
    ),
    (
        Bug::VoteWhileCatchingUp,
        &[Item::LostMetadata],
        "entries that it had",
    ),
    (Bug::EarlyGarbage, &[Item::SlowClient], "slow download"),
    (
        Bug::FlipBeforeVerification,
        &[Item::LostDrive],
        "a fragment of",
    ),
    (Bug::IgnoredJobFence, &[Item::CancelJob], "cancelled job"),
    (
        Bug::RecordedSizes,
        &[Item::SmallDrives, Item::Drain],
        "/drain",
    ),
    (
        Bug::NoMoveJournal,
        &[Item::Restore, Item::Classes],
        "unreadable",
    ),
    (Bug::RehearsalDeletes, &[Item::Claim], "after a claim"),
    (Bug::OlderReplicaWins, &[Item::Failover], "newer write"),
    (Bug::DiscardedSources, &[Item::BadReads], "after bad reads"),
    (Bug::UnnoticedRollback, &[Item::Rollback], "a fragment of"),
    (
        Bug::UnnoticedSetBack,
        &[Item::OldMetadata],
        "entries that it had",
    ),
    (
        Bug::OneClockDecides,
        &[Item::WrongClock, Item::Lifecycle],
        "expiring/",
    ),
    (
        Bug::CommitOfCondemned,
        &[Item::EarlyOrphans, Item::SlowClient],
        "condemned and referenced",
    ),
    (
        Bug::ForgottenReport,
        &[Item::FailedCommands, Item::CorruptDrive],
        "all garbage is gone",
    ),
    (
        Bug::SharedAcknowledgement,
        &[Item::ShortPages, Item::CorruptLinks],
        "over corrupt links",
    ),
    (
        Bug::UnsettledCutOver,
        &[Item::LiveImport],
        "unsettled import",
    ),
    (Bug::AbandonedWriteSent, &[Item::Pause], "abandoned"),
    (
        Bug::AcknowledgedBeforeInForce,
        &[Item::Pause],
        "acknowledged policy",
    ),
    (
        Bug::ReadWithoutQuorum,
        &[Item::DeposedLeader],
        "deposed leader",
    ),
    (
        Bug::SplitForgetsResults,
        &[Item::SplitInDoubt],
        "applied again",
    ),
    (Bug::RepackDropsNeighbour, &[Item::Repack], "a repack lost"),
    (
        Bug::MergeIntoStandard,
        &[Item::MergeClass],
        "a merge stored",
    ),
    (
        Bug::CompactionDropsAppends,
        &[Item::BusyCompaction],
        "during compaction",
    ),
    (
        Bug::RetentionEndIsNow,
        &[Item::RetainedExpiry],
        "retained version",
    ),
];

/// The bug with this name.
pub(crate) fn bug(name: &str) -> Result<Bug> {
    let all = BUGS.map(|(bug, ..)| bug);
    let found = all.into_iter().find(|bug| format!("{bug:?}") == name);
    found.with_context(|| format!("there is no bug {name}; choose one of {all:?}"))
}

/// Runs one seed in a new folder, in memory if the machine offers that.
fn child(seed: u64, bug: Option<&str>) -> Result<(Report, TempDir)> {
    let mut builder = tempfile::Builder::new();
    let builder = builder.prefix("enfilade-sim-");
    let folder = builder
        .tempdir_in("/dev/shm")
        .or_else(|_| builder.tempdir());
    let folder = folder.context("cannot create the folder of a seed")?;
    // Not the program's path, which a build may replace in the middle of a long run.
    let mut command = Command::new("/proc/self/exe");
    command.args(["child", &seed.to_string()]).args(bug);
    command.env_clear().env("GLIBC_TUNABLES", ALLOCATOR);
    let output = command.current_dir(folder.path()).output();
    let output = output.with_context(|| format!("cannot start seed {seed}"))?;
    let report = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| Report {
        failure: Some(format!(
            "the process ended without a report ({}): {}",
            output.status,
            String::from_utf8_lossy(&output.stderr)
        )),
        ..Report::default()
    });
    Ok((report, folder))
}

/// Runs seeds on all cores, until they are exhausted or `hear` breaks.
fn parallel(
    seeds: impl Iterator<Item = u64> + Send,
    bug: Option<&str>,
    hear: impl FnMut(u64, Report) -> ControlFlow<()> + Send,
) -> Result<()> {
    let state = Mutex::new((Some(seeds), hear));
    let next = || state.lock().0.as_mut()?.next();
    let work = || {
        while let Some(seed) = next() {
            let (report, _) = child(seed, bug)?;
            let (seeds, hear) = &mut *state.lock();
            if hear(seed, report).is_break() {
                *seeds = None;
            }
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let workers: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
        let mut results = workers.into_iter().map(|worker| worker.join());
        results.try_for_each(|result| result.expect("a worker does not panic"))
    })
}

fn headline(failure: &str) -> &str {
    failure.lines().next().unwrap_or_default()
}

/// Runs a range of seeds. Returns whether all passed.
pub(crate) fn run(seeds: Range<u64>, lists_branches: bool) -> Result<bool> {
    let mut reports = Vec::new();
    parallel(seeds.clone(), None, |seed, report| {
        if let Some(failure) = &report.failure {
            println!("seed {seed} failed: {}", headline(failure));
        }
        reports.push(report);
        ControlFlow::Continue(())
    })?;
    let occurrences = |item| reports.iter().filter(|it| it.items.contains(&item)).count();
    let counts = Item::ALL.map(|item| (item, occurrences(item)));
    let listed = counts.map(|(item, count)| format!("{item:?} {count}"));
    println!("seeds in which each item occurred: {}", listed.join(", "));
    let mut branches: BTreeMap<&str, (usize, &str)> = BTreeMap::new();
    for (place, text) in reports.iter().flat_map(|report| &report.branches) {
        branches.entry(place).or_insert((0, text)).0 += 1;
    }
    println!("rare branches reached: {}", branches.len());
    for (place, (count, text)) in branches.iter().filter(|_| lists_branches) {
        println!("{count:>6}  {place}: {text}");
    }
    if lists_branches {
        let mut guards = guards::all()?;
        let count = guards.len();
        guards.retain(|guard| branches.values().all(|(_, text)| text != guard));
        println!("guards that no seed reached: {} of {count}", guards.len());
        guards.iter().for_each(|guard| println!("        {guard}"));
    }
    let mut requests = Vec::from_iter(reports.iter().map(|report| report.requests));
    requests.sort_unstable();
    let requests = requests.get(requests.len() / 2).unwrap_or(&0);
    println!("the median seed had {requests} client requests");
    let mut cpu: Vec<f64> = reports.iter().map(|report| report.cpu_seconds).collect();
    cpu.sort_by(f64::total_cmp);
    let median = cpu.get(cpu.len() / 2).copied().unwrap_or_default();
    let days = reports.iter().map(|report| report.days).max().unwrap_or(0);
    println!("the median seed took {median:.1} CPU seconds; the longest covered {days} days");
    let is_full = seeds.end - seeds.start >= FULL_SEEDS;
    let rare = counts.iter().filter(|it| is_full && it.1 < OCCURRENCES_MIN);
    let rare: Vec<_> = rare.map(|(item, _)| item).collect();
    if !rare.is_empty() {
        println!("FAIL: {rare:?} occurred in fewer than {OCCURRENCES_MIN} seeds");
    }
    let failed = reports.iter().filter(|it| it.failure.is_some()).count();
    match failed {
        0 => println!("all {} seeds passed", reports.len()),
        _ => println!("FAIL: {failed} seeds; replay one with `make sim SEED=N`"),
    }
    Ok(failed == 0 && rare.is_empty())
}

/// Runs a seed twice. Returns whether it passed, with identical traces.
pub(crate) fn replay(seed: u64, bug_name: Option<&str>) -> Result<bool> {
    bug_name.map(bug).transpose()?;
    println!("{}", Plan::of(seed));
    let (first, second) = std::thread::scope(|scope| {
        let second = scope.spawn(|| child(seed, bug_name));
        (child(seed, bug_name), second.join())
    });
    let ((report, folder), (_, other)) = (first?, second.expect("a worker does not panic")?);
    let trace = |folder: &Path| std::fs::read_to_string(folder.join(TRACE)).unwrap_or_default();
    let (ours, theirs) = (trace(folder.path()), trace(other.path()));
    if let Some(failure) = &report.failure {
        println!("{failure}");
        println!("the trace is {}", folder.keep().join(TRACE).display());
    } else {
        println!(
            "passed: {} days in {:.1} CPU seconds",
            report.days, report.cpu_seconds
        );
    }
    if ours == theirs && !ours.is_empty() {
        println!(
            "two runs gave the same {} lines of trace",
            ours.lines().count()
        );
        return Ok(report.failure.is_none());
    }
    let differs = ours
        .lines()
        .zip(theirs.lines())
        .find(|(one, two)| one != two);
    let (one, two) = differs.unwrap_or_default();
    println!("FAIL: the traces of two runs differ, first in\n{one}\n{two}");
    Ok(false)
}

/// Looks for a failing seed with each bug. Returns whether all were caught.
pub(crate) fn bugs(names: &[String]) -> Result<bool> {
    let chosen: Vec<Bug> = names.iter().map(|name| bug(name)).collect::<Result<_>>()?;
    let mut all_caught = true;
    for (bug, needs, sign) in BUGS
        .iter()
        .filter(|it| chosen.is_empty() || chosen.contains(&it.0))
    {
        let fits = |seed: &u64| needs.iter().all(|item| Plan::of(*seed).has(*item));
        let seeds = || (0..).filter(fits).take(BUG_SEEDS_MAX);
        let (name, mut failures) = (format!("{bug:?}"), BTreeMap::new());
        parallel(seeds(), Some(&name), |seed, report| {
            let Some(failure) = report.failure.filter(|it| it.contains(sign)) else {
                return ControlFlow::Continue(());
            };
            failures.insert(seed, failure);
            ControlFlow::Break(())
        })?;
        match failures.first_key_value() {
            // The failure must be due to the bug.
            Some((seed, failure)) if child(*seed, None)?.0.failure.is_none() => {
                let count = seeds().take_while(|other| other <= seed).count();
                let failure = headline(failure);
                println!("{name}: caught after {count} seeds, by seed {seed}: {failure}");
                continue;
            }
            Some((seed, _)) => println!("{name}: FAIL: seed {seed} fails without it too"),
            None => println!("{name}: FAIL: missed by {BUG_SEEDS_MAX} seeds"),
        }
        all_caught = false;
    }
    Ok(all_caught)
}

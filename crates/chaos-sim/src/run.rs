//! One seed, from the start of its process to its report.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::fmt::Write as _;
use std::io::Write as _;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Result, anyhow};
use chaos_check::check;
use chaos_check::history::{AUDITOR, Action, History, Operation, Outcome};
use enfilade_meta::bugs::{self, Bug};
use serde::{Deserialize, Serialize};

use crate::plan::{Item, Plan};
use crate::scenario::{EXPIRY, Scenario};
use crate::world::{World, machine, trace};

/// The file that holds the trace.
pub(crate) const TRACE: &str = "trace.txt";

/// The result of a seed.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    /// The violation, with details from the second line on.
    pub(crate) failure: Option<String>,
    /// The items that occurred.
    pub(crate) items: BTreeSet<Item>,
    /// The log statements that were reached, by their place in the source.
    pub(crate) branches: BTreeMap<String, String>,
    /// The requests of the clients, without those of audits.
    pub(crate) requests: usize,
    pub(crate) days: u64,
    pub(crate) cpu_seconds: f64,
}

thread_local! {
    static HISTORY: RefCell<Option<Rc<History>>> = const { RefCell::new(None) };
}

/// Runs a seed in the current folder, prints the report, and exits.
pub(crate) fn child(seed: u64, bug: Option<Bug>, timeout: Duration) -> Result<Infallible> {
    enfilade_host::os::raise_file_limit()?;
    std::panic::set_hook(Box::new(|panic| {
        let backtrace = std::backtrace::Backtrace::force_capture();
        let what = panic.to_string().replace('\n', " ");
        finish(Err(anyhow!("{what}\n{backtrace}")))
    }));
    // A new thread has drawn no hash keys yet.
    let thread = std::thread::Builder::new().stack_size(64 << 20);
    thread.spawn(move || {
        machine::install(seed);
        bugs::INJECTED.set(bug);
        finish(simulate(Plan::of(seed)))
    })?;
    let (_open, silent) = std::sync::mpsc::sync_channel::<()>(0);
    let _ = silent.recv_timeout(timeout);
    finish(Err(anyhow!(
        "the seed does not end within {timeout:?} of real time"
    )))
}

fn simulate(plan: Plan) -> Result<()> {
    trace::install()?;
    trace::note(&plan);
    let history = Rc::new(History::create(Path::new("history.jsonl"))?);
    HISTORY.set(Some(Rc::clone(&history)));
    World::run(plan.seed, |world| Scenario::play(world, plan, history))
}

/// Ends the process without dropping the simulation, which may be in the middle of a step.
fn finish(result: Result<()>) -> ! {
    let operations = HISTORY.take().and_then(|history| history.operations().ok());
    let operations = operations.unwrap_or_default();
    let findings = check::all(&operations);
    let violation = findings.first().map(ToString::to_string);
    let failure = violation.or(result.err().map(|error| format!("{error:#}")));
    let (items, branches) = trace::finish(Path::new(TRACE));
    let report = Report {
        failure: failure.map(|failure| explain(failure, &operations)),
        items,
        branches,
        requests: operations.iter().filter(|it| is_request(it)).count(),
        days: machine::elapsed().as_secs() / 86_400,
        cpu_seconds: machine::cpu_time().as_secs_f64(),
    };
    let mut output = std::io::stdout();
    let printed = serde_json::to_writer(&mut output, &report).is_ok() && output.flush().is_ok();
    enfilade_host::signals::exit_now(i32::from(!printed), None)
}

/// Whether an operation is a request of a client. The write of a version is recorded twice.
fn is_request(operation: &Operation) -> bool {
    let is_derived = match &operation.action {
        Action::Fault { .. } => true,
        Action::Put { key, .. } => key.contains('?'),
        _ => matches!(&operation.outcome, Outcome::Unknown { why } if why == EXPIRY),
    };
    operation.client != AUDITOR && !is_derived
}

/// Adds the history of the key that a failure names in quotes, with the faults in between.
fn explain(mut failure: String, operations: &[Operation]) -> String {
    let mut keys = operations.iter().filter_map(|it| it.action.key());
    let Some(key) = keys.find(|key| failure.contains(&format!("{key:?}"))) else {
        return failure;
    };
    let _ = write!(failure, "\nthe history of {key:?}:");
    for operation in operations {
        let what = match &operation.action {
            Action::Fault { what } => format!("-- {what}"),
            action if action.key() != Some(key) => continue,
            Action::Put { value, .. } => format!("put {}", value.digest),
            Action::Create { value, .. } => format!("put {} if absent", value.digest),
            Action::Get {
                value: Some(value), ..
            } => format!("get {}", value.digest),
            Action::Get { .. } => "get nothing".to_owned(),
            Action::Delete { .. } | Action::List { .. } => "delete".to_owned(),
        };
        let (number, start) = (operation.number, trace::time(operation.start));
        let _ = write!(failure, "\n{number:>6} {start} {what}");
        if operation.action.key().is_none() {
            continue;
        }
        let outcome = match &operation.outcome {
            Outcome::Acked => "ok".to_owned(),
            Outcome::Conflict => "412".to_owned(),
            Outcome::Refused { why } => format!("refused ({why})"),
            Outcome::Unknown { why } => format!("unknown ({why})"),
        };
        let took = operation.end.saturating_sub(operation.start) / 1000;
        let _ = match operation.client {
            AUDITOR => write!(failure, ": {outcome} in an audit"),
            client => write!(failure, ": {outcome} for client {client} after {took} ms"),
        };
    }
    failure
}

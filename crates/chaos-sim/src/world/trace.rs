//! The trace of a run: the scenario's notes and the log of every process, in order. Two runs of a
//! seed give the same lines.
//!
//! The product logs where something unusual happens, so each of its log statements also counts as
//! a rare branch. Those with the target [`GUARD`] count too, and add no line.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Debug, Display, Write as _};
use std::path::Path;

use parking_lot::Mutex;
use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

use super::machine;
use crate::plan::Item;

/// The target of the statements that mark a refused erasure or a failed checksum.
pub(crate) const GUARD: &str = "guard";

struct Trace {
    lines: String,
    items: BTreeSet<Item>,
    branches: BTreeMap<String, String>,
}

static TRACE: Mutex<Trace> = Mutex::new(Trace {
    lines: String::new(),
    items: BTreeSet::new(),
    branches: BTreeMap::new(),
});

/// Collects the log of this process.
pub(crate) fn install() -> anyhow::Result<()> {
    Ok(tracing::subscriber::set_global_default(Log)?)
}

/// Formats microseconds as days and the time of day.
pub(crate) fn time(micros: u64) -> String {
    let (seconds, hundredths) = (micros / 1_000_000, micros / 10_000 % 100);
    let (days, hours, minutes) = (seconds / 86_400, seconds / 3600 % 24, seconds / 60 % 60);
    format!(
        "{days}d {hours:02}:{minutes:02}:{:02}.{hundredths:02}",
        seconds % 60
    )
}

/// Adds a line.
pub(crate) fn note(what: impl Display) {
    let now = time(machine::elapsed().as_micros() as u64);
    let host = machine::host().map_or(0, |host| host.0);
    let line = format!("{now} [{host}] {what}\n");
    TRACE.lock().lines.push_str(&line);
}

/// Records that an item has occurred.
pub(crate) fn mark(item: Item) {
    TRACE.lock().items.insert(item);
}

pub(crate) fn has_occurred(item: Item) -> bool {
    TRACE.lock().items.contains(&item)
}

/// Writes the lines, without the name of the run's folder. Returns the items and the branches.
pub(crate) fn finish(file: &Path) -> (BTreeSet<Item>, BTreeMap<String, String>) {
    let (trace, folder) = (TRACE.lock(), std::env::current_dir().unwrap_or_default());
    let lines = trace.lines.replace(&*folder.to_string_lossy(), ".");
    // A replay reports a missing trace.
    let _ = std::fs::write(file, lines);
    (trace.items.clone(), trace.branches.clone())
}

struct Log;

impl Subscriber for Log {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let is_ours = metadata.target().starts_with("enfilade");
        let is_wanted = is_ours && *metadata.level() <= Level::DEBUG;
        metadata.is_event() && (is_wanted || metadata.target() == GUARD)
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::TRACE)
    }

    fn event(&self, event: &Event<'_>) {
        let (mut message, mut fields) = (String::new(), String::new());
        event.record(&mut |field: &Field, value: &dyn Debug| {
            let _ = match field.name() {
                "message" => write!(message, "{value:?}"),
                name => write!(fields, " {name}={value:?}"),
            };
        });
        let source = event.metadata();
        if source.target() != GUARD {
            note(format_args!("{} {message}{fields}", source.level()));
        }
        let place = format!(
            "{}:{}",
            source.file().unwrap_or_default(),
            source.line().unwrap_or(0)
        );
        TRACE.lock().branches.entry(place).or_insert(message);
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

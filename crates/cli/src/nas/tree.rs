//! The commands that a mounted volume runs, with their progress and results.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Result, ensure};
use clap::Args;
use enfilade_nas::PathState;
use enfilade_nas::control::{self, Command, Event, Following, Health, Owner, Report};
use enfilade_placement::units::ByteSize;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;

use crate::commands::{say, say_if_open};
use crate::render::{printable, printable_json, table};

/// The failures that `--json` lists. The count includes all.
const PROBLEMS_MAX: usize = 10_000;

/// A path in a mounted volume.
#[derive(Debug, Args)]
pub struct PathArgs {
    /// The mount point of a volume, or a file or folder below it.
    pub(super) path: PathBuf,
    /// Prints JSON.
    #[arg(long)]
    json: bool,
}

/// The files for which a command has failed.
#[derive(Default)]
pub(super) struct Problems(Vec<serde_json::Value>);

impl Problems {
    pub(super) fn add(&mut self, path: &Path, error: &str) {
        let path = path.to_string_lossy();
        eprintln!("{}", printable(&format!("{path}: {error}")));
        if self.0.len() < PROBLEMS_MAX {
            self.0.push(json!({"path": path, "error": error}));
        }
    }
}

impl PathArgs {
    pub(super) fn run(&self, command: Command) -> Result<()> {
        let root = control::mount_point(&self.path).unwrap_or_default();
        let style = "{prefix:8} [{bar:30}] {bytes}/{total_bytes} {bytes_per_sec}, {msg}";
        let style = ProgressStyle::with_template(style)?.progress_chars("=> ");
        let bar = if self.json {
            ProgressBar::hidden()
        } else {
            ProgressBar::new(0)
        };
        let (bar, mut problems, mut is_open) = (bar.with_style(style), Problems::default(), true);
        let (is_search, mut has_waited) = (matches!(command, Command::Find(_)), false);
        let report = control::call(&self.path, command, &mut |event| {
            match event {
                Event::Progress(stage, done, total) => {
                    bar.set_prefix(stage);
                    bar.set_message(format!("{} of {} files", done.files, total.files));
                    bar.set_length(total.bytes);
                    bar.set_position(done.bytes);
                }
                Event::Problem(path, error) => {
                    bar.suspend(|| problems.add(&root.join(path), &error))
                }
                Event::Waiting(reason) if !std::mem::replace(&mut has_waited, true) => {
                    bar.suspend(|| eprintln!("waiting for up to 10 minutes: {reason}"));
                }
                Event::Waiting(_) => {}
                Event::Match(path, mut object) => {
                    let path = root.join(path).to_string_lossy().into_owned();
                    let mut line = printable(&path);
                    if self.json {
                        object["path"] = path.into();
                        line = printable_json(&object.to_string()).to_string();
                    }
                    is_open = say_if_open(&format!("{line}\n"))?;
                    ensure!(is_open, "the output was closed");
                }
            }
            Ok(())
        });
        bar.finish_and_clear();
        if is_search {
            return if is_open { report.map(drop) } else { Ok(()) };
        }
        self.finish(&report?, problems)
    }

    /// Prints the result, and fails if any file has.
    pub(super) fn finish(&self, report: &Report, problems: Problems) -> Result<()> {
        if self.json {
            let mut value = serde_json::to_value(report)?;
            value["problems"] = problems.0.into();
            say(&format!("{}\n", printable_json(&format!("{value:#}"))))?;
        } else {
            say(&render(report))?;
        }
        let failed = report.files.get("failed").map_or(0, |count| count.files);
        ensure!(
            failed == 0,
            "the command failed for {failed} files; the causes are above"
        );
        Ok(())
    }
}

fn render(report: &Report) -> String {
    if let Some(owners) = &report.owners {
        return by_owner(owners);
    }
    let mut lines = Vec::new();
    for (label, count) in &report.files {
        let size = ByteSize::bytes(count.bytes).to_string();
        lines.push(format!("{label:16}{:>10} files  {size:>10}", count.files));
    }
    match &report.states {
        Some(states) if states.is_empty() => lines.push("no state of this path is kept".to_owned()),
        Some(states) => lines.extend(history(states).lines().map(str::to_owned)),
        None if lines.is_empty() => lines.push("no files".to_owned()),
        None => {}
    }
    lines.extend(report.recovered_ms.map(|ms| format!("as of {}", time(ms))));
    let object = report.object.iter().flatten();
    lines.extend(object.map(|(name, value)| format!("{name:16}{value}")));
    lines.extend(report.volume.iter().flat_map(health));
    lines.extend(report.notes.iter().cloned());
    lines.iter().fold(String::new(), |mut text, line| {
        let _ = writeln!(text, "{}", printable(line));
        text
    })
}

/// The owner of the most bytes comes first.
fn by_owner(owners: &BTreeMap<u32, Owner>) -> String {
    let mut owners = Vec::from_iter(owners);
    owners.sort_by_key(|(_, owner)| std::cmp::Reverse(owner.total.bytes));
    let size = |bytes| ByteSize::bytes(bytes).to_string();
    let row = |(id, owner): (&u32, &Owner)| {
        let bytes = |label| owner.files.get(label).map_or(0, |count| count.bytes);
        let migrated = bytes("migrated");
        vec![
            owner.name.clone().unwrap_or_default(),
            id.to_string(),
            owner.total.files.to_string(),
            size(owner.total.bytes),
            size(owner.total.bytes - migrated),
            size(migrated),
            size(bytes("pinned")),
        ]
    };
    let titles = [
        "OWNER", "UID", "FILES", "SIZE", "LOCAL", "MIGRATED", "PINNED",
    ];
    let titles = Vec::from(titles.map(str::to_owned));
    table(&Vec::from_iter(
        [titles].into_iter().chain(owners.into_iter().map(row)),
    ))
}

fn following(state: &Following) -> Vec<String> {
    let lag = Duration::from_secs(state.lag_seconds.unwrap_or(0));
    let shown = state.catalog_ms.map_or("no catalog yet".to_owned(), |ms| {
        let lag = humantime::format_duration(lag);
        format!("the writer's files as of {}, {lag} ago", time(ms))
    });
    let part = if state.updating {
        ", and a part of a later state"
    } else {
        ""
    };
    let waiting = state
        .waiting
        .iter()
        .map(|cause| format!("           {cause}"));
    [format!("Shows      {shown}{part}")]
        .into_iter()
        .chain(waiting)
        .collect()
}

/// With milliseconds, so that `--at` chooses exactly that state.
fn time(ms: u64) -> String {
    /// The end of the year 9999, the last that can be written.
    const MS_MAX: u64 = 253_402_300_799_999;
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(ms.min(MS_MAX))).to_string()
}

fn history(states: &[PathState]) -> String {
    let row = |state: &PathState| {
        let mut cells = vec![time(state.time_ms), state.kind.clone()];
        let content = match (&state.object, state.is_outdated) {
            (Some((_, version)), false) => format!("version {version}"),
            (Some((_, version)), true) => format!("version {version}, older than the file"),
            (None, true) => "not in the bucket".to_owned(),
            (None, false) => String::new(),
        };
        let size = state.object.as_ref().map(|_| ByteSize::bytes(state.size));
        let details = [
            size.map_or(String::new(), |size| size.to_string()),
            crate::cluster::events::time(state.mtime_ms),
            format!("{}:{}", state.user, state.group),
            format!("{:04o}", state.mode),
            content,
        ];
        cells.extend(details.map(|it| {
            if state.kind == "absent" {
                String::new()
            } else {
                it
            }
        }));
        cells
    };
    let titles = [
        "TIME", "KIND", "SIZE", "MODIFIED", "OWNER", "MODE", "CONTENT",
    ];
    let titles = Vec::from(titles.map(str::to_owned));
    table(&Vec::from_iter(
        [titles].into_iter().chain(states.iter().map(row)),
    ))
}

fn health(volume: &Health) -> Vec<String> {
    let age = |seconds| humantime::format_duration(Duration::from_secs(seconds));
    let [used, total] = [volume.used_bytes, volume.total_bytes].map(ByteSize::bytes);
    let mut lines = vec![
        String::new(),
        format!(
            "Bucket     {}: {}",
            volume.bucket,
            volume.fault.as_deref().unwrap_or("connected")
        ),
        match &volume.space_fault {
            Some(cause) => format!("Space      {used} of {total} used, and none is freed: {cause}"),
            None => format!("Space      {used} of {total} used"),
        },
        match volume.pending_files {
            0 => "Uploads    none pending".to_owned(),
            files => format!(
                "Uploads    {files} pending, the oldest for {}",
                age(volume.data_age_seconds)
            ),
        },
        match volume.names_age_seconds {
            0 => "Catalog    current".to_owned(),
            seconds => format!("Catalog    lacks the changes of the last {}", age(seconds)),
        },
    ];
    if let Some(cause) = &volume.upload_fault {
        lines.insert(
            4,
            format!("           {} failing: {cause}", volume.failing_files),
        );
    }
    if let Some(state) = &volume.following {
        lines.splice(3.., following(state));
    }
    lines.extend((volume.catalog_fault.iter()).map(|cause| format!("           failing: {cause}")));
    if volume.audit_drops > 0 {
        lines.push(format!("Access log has lost {} events", volume.audit_drops));
    }
    let unusable = volume.unusable_keys.iter();
    lines.extend(unusable.map(|(key, reason)| format!("No file    for the key {key}: {reason}")));
    lines
}

//! The history of the cluster. Each process appends what it sees to a file in its state folder, so
//! the history needs no quorum, and outlasts the loss of a host and a restore of the metadata.

mod changes;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use enfilade_host::files;
use enfilade_host::version::{VERSION, commit};
use enfilade_meta::env::{self, Env};
use enfilade_placement::EnclosureId;
use tokio::sync::Mutex;

use self::changes::Snapshot;
use crate::api::routes::Admin;
use crate::model::Status;
use crate::model::events::EventSeverity::{Error, Info, Warning};
use crate::model::events::{Event, EventQuery, EventSeverity};
use crate::model::health::Severity;
use crate::status::codes::{Code, METADATA_UNAVAILABLE, VOLUMES_AT_RISK, VOLUMES_UNREADABLE};

/// The older file and the current one. Each has a line of JSON for each event.
const FILES: [&str; 2] = ["events.1.jsonl", "events.jsonl"];

/// The size at which the current file replaces the older one: about 10,000 events.
const FILE_BYTES_MAX: u64 = 2 << 20;

/// The interval between looks at the root state.
const PERIOD: Duration = Duration::from_secs(1);

/// Two processes that report the same within this time have seen the same event.
const SAME_WITHIN_MS: u64 = 15_000;

/// The codes of a process's own events.
const STARTED: &str = "process_started";
const STOPPED: &str = "process_stopped";

/// The events that this process records.
#[derive(Default)]
pub struct EventLog {
    /// The state folder. The lock is held while its files are used.
    folder: Arc<Mutex<Option<PathBuf>>>,
    /// This process as a subject, and its enclosure.
    own: OnceLock<(String, Option<EnclosureId>)>,
}

impl EventLog {
    /// Begins to record in `folder`, with the start of the process of `enclosure`, or at `address`.
    pub async fn open(&self, folder: &Path, enclosure: Option<EnclosureId>, address: &str) {
        *self.folder.lock().await = Some(folder.to_owned());
        let subject = enclosure.map_or_else(
            || format!("process {address}"),
            |id| format!("enclosure {id}"),
        );
        let _ = self.own.set((subject, enclosure));
        let (since_ms, limit) = (0, usize::MAX);
        let events = self.read(EventQuery { since_ms, limit }).await;
        let mut codes = events.iter().filter_map(|event| event.code.as_deref());
        let last = codes.rfind(|code| [STARTED, STOPPED].contains(code));
        let (severity, how) = match last == Some(STARTED) {
            true => (Warning, " after a crash or a loss of power"),
            false => (Info, ""),
        };
        let text = format!("has started{how}: version {VERSION} ({})", commit());
        self.note(severity, STARTED, &text).await;
    }

    /// Records that the process stops in an orderly way.
    pub async fn close(&self) {
        self.note(Info, STOPPED, "has stopped").await;
    }

    async fn note(&self, severity: EventSeverity, code: &str, text: &str) {
        if let Some((subject, _)) = self.own.get() {
            let (subject, message) = (subject.clone(), format!("{subject} {text}"));
            let time_ms = Env::real().clock.wall_ms();
            self.append(vec![Event {
                time_ms,
                severity,
                subject,
                message,
                code: Some(code.to_owned()),
            }])
            .await;
        }
    }

    async fn append(&self, events: Vec<Event>) {
        let written = self
            .with_folder(move |folder| append(folder, &events))
            .await;
        if let Some(Err(error)) = written {
            tracing::warn!(%error, "failed to record events in the state folder");
        }
    }

    /// The newest events, oldest first. Lines that a crash has torn are left out.
    pub(crate) async fn read(&self, query: EventQuery) -> Vec<Event> {
        let read = move |folder: &Path| {
            let bytes = FILES.map(|name| fs::read(folder.join(name)).unwrap_or_default());
            let lines = bytes.iter().flat_map(|it| it.split(|byte| *byte == b'\n'));
            let events = lines
                .rev()
                .filter_map(|line| serde_json::from_slice(line).ok());
            let events = events.filter(|event: &Event| event.time_ms >= query.since_ms);
            let mut events: Vec<Event> = events.take(query.limit).collect();
            events.reverse();
            events
        };
        self.with_folder(read).await.unwrap_or_default()
    }

    async fn with_folder<T: Send + 'static>(
        &self,
        act: impl FnOnce(&Path) -> T + Send + 'static,
    ) -> Option<T> {
        let folder = Arc::clone(&self.folder).lock_owned().await;
        let done = env::spawn_blocking(move || folder.as_deref().map(act));
        done.await.ok().flatten()
    }
}

fn append(folder: &Path, events: &[Event]) -> io::Result<()> {
    let [older, current] = FILES.map(|name| folder.join(name));
    if current
        .metadata()
        .is_ok_and(|it| it.len() >= FILE_BYTES_MAX)
    {
        fs::rename(&current, older)?;
    }
    let mut lines = Vec::new();
    for event in events {
        // The line break comes first, so that a torn line spoils no other.
        lines.push(b'\n');
        serde_json::to_writer(&mut lines, event)?;
    }
    let mut file = OpenOptions::new().append(true).create(true).open(current)?;
    file.write_all(&lines)?;
    file.sync_data()?;
    files::sync_folder(folder)
}

/// Records the changes of the cluster. Enclosures without a root replica leave that to the others.
pub(crate) async fn follow(admin: Weak<Admin>, env: Env) {
    let (mut last, mut had_quorum) = (None::<Snapshot>, None);
    let mut open = BTreeSet::new();
    loop {
        env.clock.sleep(PERIOD).await;
        let Some(admin) = admin.upgrade() else {
            continue;
        };
        let (view, log) = (admin.monitor.view(), &admin.events);
        let records = log.own.get().is_some_and(|(_, enclosure)| {
            view.revision > 0 && enclosure.is_none_or(|id| view.replicas.root.contains(&id))
        });
        if !records {
            (last, had_quorum) = (None, None);
        } else if last
            .as_ref()
            .is_none_or(|last| last.view.revision != view.revision)
        {
            let new = Snapshot::take(&admin, view, last.as_ref()).await;
            let events = last.map(|old| new.changes(&old, env.clock.wall_ms()));
            if let Some(events) = events.filter(|events| !events.is_empty()) {
                log.append(events).await;
            }
            last = Some(new);
        }
        // The root state lacks the sealed volumes and the remotes. Its leader has the status.
        let status = admin.monitor.status();
        let events = status.map(|it| of_findings(&mut open, &it, env.clock.wall_ms()));
        if let Some(events) = events.filter(|events| !events.is_empty()) {
            log.append(events).await;
        }
        let has_quorum = admin.monitor.is_confirmed();
        match (
            records && had_quorum.replace(has_quorum) == Some(!has_quorum),
            has_quorum,
        ) {
            (true, true) => {
                let text = "reaches a quorum of the metadata again";
                log.note(Info, &ended(METADATA_UNAVAILABLE.name), text)
                    .await;
            }
            (true, false) => {
                let text = "cannot reach a quorum of the metadata";
                log.note(Error, METADATA_UNAVAILABLE.name, text).await;
            }
            (false, _) => {}
        }
    }
}

/// The events of the findings that have begun or ended. `open` has their codes and subjects.
fn of_findings(
    open: &mut BTreeSet<(&'static str, String)>,
    status: &Status,
    time_ms: u64,
) -> Vec<Event> {
    // Without the metadata service, an absent finding has not ended.
    if !status.metadata {
        return Vec::new();
    }
    let event = |severity, code, subject: &str, message| Event {
        code: Some(code),
        time_ms,
        severity,
        subject: subject.to_owned(),
        message,
    };
    let mut gone = std::mem::take(open);
    let mut events = Vec::new();
    for finding in &status.findings {
        let Some(code) = Code::named(&finding.code).filter(|code| code.end.is_some()) else {
            continue;
        };
        let key = (code.name, finding.subject.clone());
        if open.insert(key.clone()) && !gone.remove(&key) {
            let is_failure = finding.severity == Severity::Failure;
            let severity = if is_failure { Error } else { Warning };
            let (code, problem) = (finding.code.clone(), finding.problem.clone());
            events.push(event(severity, code, &finding.subject, problem));
        }
    }
    // Unreadable volumes do not count as at risk, but their redundancy has not returned.
    let is_worse = status.findings.iter().any(|it| it.is(VOLUMES_UNREADABLE));
    for (name, subject) in gone {
        if is_worse && name == VOLUMES_AT_RISK.name {
            open.insert((name, subject));
            continue;
        }
        let end = Code::named(name).and_then(|code| code.end);
        let article = if subject == "cluster" { "the " } else { "" };
        let message = format!("{article}{subject} {}", end.unwrap_or_default());
        events.push(event(Info, ended(name), &subject, message));
    }
    events
}

/// Merges the histories of processes, and keeps the newest `limit` events. What several have seen
/// appears once, and what one has seen twice appears twice.
pub(crate) fn merge(histories: Vec<Vec<Event>>, limit: usize) -> Vec<Event> {
    let of_process =
        |(process, events): (usize, Vec<Event>)| events.into_iter().map(move |it| (process, it));
    let mut all: Vec<_> = histories
        .into_iter()
        .enumerate()
        .flat_map(of_process)
        .collect();
    all.sort_by_key(|(_, event)| event.time_ms);
    let mut merged: Vec<(Event, Vec<usize>)> = Vec::new();
    for (process, event) in all {
        let first = merged
            .partition_point(|it| it.0.time_ms.saturating_add(SAME_WITHIN_MS) < event.time_ms);
        let mut recent = merged[first..].iter_mut();
        match recent.find(|(other, seen)| is_same(other, &event) && !seen.contains(&process)) {
            Some((_, seen)) => seen.push(process),
            None => merged.push((event, vec![process])),
        }
    }
    let surplus = merged.len().saturating_sub(limit);
    merged.into_iter().skip(surplus).map(|it| it.0).collect()
}

/// Messages may differ from one second to the next, in their causes and in the description of their
/// subject.
fn is_same(one: &Event, other: &Event) -> bool {
    let has_same_code = one.code.is_some() && one.code == other.code;
    one.subject == other.subject && (has_same_code || one.message == other.message)
}

/// The code of the end of a condition.
fn ended(code: &str) -> String {
    format!("{code}_ended")
}

//! The access log: one line of JSON for each open, create, rename, delete and change of rights.
//!
//! A request never waits for the log. Events that a full queue or a failed write loses are counted,
//! and the log says so as soon as it can.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use prometheus::IntCounter;
use serde_json::{Value, json};

use crate::filesystem::FileId;

/// The events that may wait.
const QUEUE_MAX: usize = 50_000;

/// The time between writes.
pub(crate) const INTERVAL: Duration = Duration::from_millis(100);

/// A request that has succeeded.
pub(crate) struct Event {
    pub(crate) time: SystemTime,
    pub(crate) user: u32,
    pub(crate) group: u32,
    pub(crate) operation: &'static str,
    pub(crate) file: Option<FileId>,
    /// Below the mount point. An NFS server can open a file without its name.
    pub(crate) path: Option<PathBuf>,
    /// The new path of a rename.
    pub(crate) to: Option<PathBuf>,
    /// An object with further fields, or null.
    pub(crate) details: Value,
}

fn timestamp(time: SystemTime) -> String {
    humantime::format_rfc3339_millis(time).to_string()
}

impl Event {
    fn line(self) -> Value {
        let mut line = self.details;
        line["time"] = timestamp(self.time).into();
        line["operation"] = self.operation.into();
        (line["uid"], line["gid"]) = (self.user.into(), self.group.into());
        let file = self
            .file
            .map(|id| format!("{}-{}", id.inode, id.generation));
        line["file"] = file.into();
        line["path"] = Value::Null;
        for (name, path) in [("path", self.path), ("to", self.to)] {
            let Some(path) = path else { continue };
            line[name] = format!("/{}", path.to_string_lossy()).into();
            if path.to_str().is_none() {
                line[format!("{name}_hex")] = hex::encode(path.as_os_str().as_bytes()).into();
            }
        }
        line
    }
}

struct Output {
    file: File,
    /// The drops that the log has reported.
    reported: u64,
    /// Whether a failed write may have left half a line.
    is_torn: bool,
}

pub(crate) struct Audit {
    path: PathBuf,
    queue: Mutex<Vec<Event>>,
    output: Mutex<Output>,
    drops: IntCounter,
}

fn open(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.append(true).create(true).mode(0o600).open(path)
}

impl Audit {
    pub(crate) fn open(path: &Path, drops: IntCounter) -> io::Result<Self> {
        let output = Output {
            file: open(path)?,
            reported: 0,
            is_torn: false,
        };
        Ok(Self {
            path: path.to_owned(),
            queue: Mutex::default(),
            output: Mutex::new(output),
            drops,
        })
    }

    pub(crate) fn record(&self, event: Event) {
        let mut queue = self.queue.lock();
        match queue.len() < QUEUE_MAX {
            true => queue.push(event),
            false => self.drops.inc(),
        }
    }

    /// Writes the queued events, to a new file if the log was rotated.
    pub(crate) fn flush(&self, now: SystemTime) -> io::Result<()> {
        let mut output = self.output.lock();
        let events = std::mem::take(&mut *self.queue.lock());
        let count = events.len() as u64;
        let drops = self.drops.get();
        let lost = drops - output.reported;
        if count == 0 && lost == 0 {
            return Ok(());
        }
        let notice = json!({"time": timestamp(now), "operation": "dropped", "events": lost});
        let lines = events.into_iter().map(Event::line);
        let mut bytes = vec![b'\n'; output.is_torn.into()];
        for line in lines.chain((lost > 0).then_some(notice)) {
            serde_json::to_writer(&mut bytes, &line)?;
            bytes.push(b'\n');
        }
        let inode = |meta: io::Result<std::fs::Metadata>| meta.map(|it| it.ino()).ok();
        if inode(self.path.metadata()) != inode(output.file.metadata())
            && let Ok(new) = open(&self.path)
        {
            output.file = new;
        }
        let written = output.file.write_all(&bytes);
        output.is_torn = written.is_err();
        match written {
            Ok(()) => output.reported = drops,
            Err(_) => self.drops.inc_by(count),
        }
        written
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;
    use std::time::UNIX_EPOCH;

    use super::*;

    fn event(path: &[u8]) -> Event {
        Event {
            time: UNIX_EPOCH,
            user: 1,
            group: 2,
            operation: "delete",
            file: None,
            path: Some(OsStr::from_bytes(path).into()),
            to: None,
            details: Value::Null,
        }
    }

    #[test]
    fn any_name_stays_one_line_and_every_lost_event_is_counted() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("log");
        let drops = IntCounter::new("drops", "Drops").unwrap();
        let audit = Audit::open(&path, drops.clone()).unwrap();
        (0..QUEUE_MAX + 2).for_each(|_| audit.record(event(b"lost")));
        std::fs::remove_file(&path).unwrap();
        std::os::unix::fs::symlink("/dev/full", &path).unwrap();
        assert!(audit.flush(UNIX_EPOCH).is_err());
        std::fs::remove_file(&path).unwrap();
        audit.record(event(b"a\n\"\xff"));
        audit.flush(UNIX_EPOCH).unwrap();
        let text = std::fs::read_to_string(&path).unwrap();
        let lines = text.trim_start().lines();
        let lines: Vec<Value> = lines.map(|it| it.parse().unwrap()).collect();
        assert_eq!(lines.len(), 2);
        assert_eq!(lines[0]["path"], "/a\n\"\u{fffd}");
        assert_eq!(lines[0]["path_hex"], "610a22ff");
        assert_eq!(lines[1]["events"], QUEUE_MAX + 2);
        assert_eq!(drops.get(), QUEUE_MAX as u64 + 2);
    }
}

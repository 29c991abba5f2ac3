//! The history of a run: one line per client operation, with its start and end time.
//!
//! The checks use the same operations in memory, so every operation that a verdict names can be
//! found in the file by its number.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

/// The client number of the auditor, which reads everything while the load is paused.
pub const AUDITOR: u32 = u32::MAX;

/// The client number of the scenario, whose operations are faults.
pub const SCENARIO: u32 = u32::MAX - 1;

/// The fingerprint of one write's bytes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Value {
    /// Bytes.
    pub length: u64,
    /// The first half of SHA-256, in hex.
    pub digest: String,
    /// The ETag without quotes: the expected one for a write, the received one for a read.
    pub etag: String,
}

/// One line of a listing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub key: String,
    /// Bytes.
    pub length: u64,
    pub etag: String,
}

/// A request and the data of its response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "lowercase")]
pub enum Action {
    /// An unconditional write, in one request or by multipart.
    Put {
        key: String,
        value: Value,
    },
    /// A write under `If-None-Match: *`.
    Create {
        key: String,
        value: Value,
    },
    Delete {
        key: String,
    },
    /// A read of a whole object. `value` is `None` if the key did not exist.
    Get {
        key: String,
        value: Option<Value>,
    },
    /// A listing of all pages under a prefix.
    List {
        prefix: String,
        listed: Vec<Entry>,
    },
    /// A fault that the scenario injected.
    Fault {
        what: String,
    },
}

impl Action {
    /// The key that a write, delete or read is about.
    pub fn key(&self) -> Option<&str> {
        match self {
            Action::Put { key, .. }
            | Action::Create { key, .. }
            | Action::Delete { key }
            | Action::Get { key, .. } => Some(key),
            Action::List { .. } | Action::Fault { .. } => None,
        }
    }
}

/// How an operation ended, as far as its client can know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "outcome", rename_all = "lowercase")]
pub enum Outcome {
    /// The server acknowledged success.
    Acked,
    /// The condition of a write did not hold; nothing was written.
    Conflict,
    /// The request was definitely refused; nothing was written.
    Refused { why: String },
    /// No response, or an ambiguous one: a write may take effect, now or later.
    Unknown { why: String },
}

/// One operation of one client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// Unique in the history; writes are recognised by it.
    pub number: u64,
    pub client: u32,
    /// Microseconds since the history began, before the request was sent.
    pub start: u64,
    /// Microseconds since the history began, after the response was complete.
    pub end: u64,
    #[serde(flatten)]
    pub action: Action,
    #[serde(flatten)]
    pub outcome: Outcome,
}

impl Operation {
    pub fn is_acked(&self) -> bool {
        self.outcome == Outcome::Acked
    }
}

/// An operation that has begun.
#[derive(Clone, Copy, Debug)]
pub struct Begun {
    pub number: u64,
    start: u64,
}

impl Begun {
    /// An effect of this operation that cannot begin until `delay` later, such as an expiry.
    #[must_use]
    pub fn after(self, delay: Duration) -> Begun {
        let delay = u64::try_from(delay.as_micros()).unwrap_or(u64::MAX);
        let start = self.start.saturating_add(delay);
        Begun { start, ..self }
    }
}

/// All operations of a run, in memory and in a file.
#[derive(Debug)]
pub struct History {
    began: Instant,
    inner: Mutex<Inner>,
}

#[derive(Debug)]
struct Inner {
    file: BufWriter<File>,
    /// The first error of the file; the run ends with it.
    failed: Option<std::io::Error>,
    next: u64,
    operations: Vec<Operation>,
}

impl History {
    pub fn create(path: &Path) -> anyhow::Result<History> {
        let file = File::create(path).with_context(|| format!("creating {}", path.display()))?;
        Ok(History {
            began: Instant::now(),
            inner: Mutex::new(Inner {
                file: BufWriter::new(file),
                failed: None,
                next: 1,
                operations: Vec::new(),
            }),
        })
    }

    /// Microseconds since the history began.
    pub fn now(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    /// Numbers an operation; called before its request is sent.
    pub fn begin(&self) -> Begun {
        let start = self.now();
        let mut inner = self.lock();
        let number = inner.next;
        inner.next += 1;
        Begun { number, start }
    }

    /// Records the outcome of an operation, once its response is complete.
    pub fn finish(&self, begun: Begun, client: u32, action: Action, outcome: Outcome) {
        let operation = Operation {
            number: begun.number,
            client,
            start: begun.start,
            end: self.now(),
            action,
            outcome,
        };
        let mut inner = self.lock();
        let mut line = serde_json::to_vec(&operation).unwrap_or_default();
        line.push(b'\n');
        if let Err(error) = inner.file.write_all(&line) {
            inner.failed.get_or_insert(error);
        }
        inner.operations.push(operation);
    }

    /// Records what the scenario does at this moment.
    pub fn fault(&self, what: &str) {
        let action = Action::Fault {
            what: what.to_owned(),
        };
        self.finish(self.begin(), SCENARIO, action, Outcome::Acked);
    }

    /// All completed operations, sorted by number.
    ///
    /// # Errors
    /// The file could not be written, so the evidence is incomplete.
    pub fn operations(&self) -> anyhow::Result<Vec<Operation>> {
        let mut inner = self.lock();
        inner.file.flush().context("writing the history")?;
        if let Some(error) = inner.failed.take() {
            return Err(error).context("writing the history");
        }
        let mut operations = inner.operations.clone();
        operations.sort_by_key(|operation| operation.number);
        Ok(operations)
    }

    /// How many operations have ended.
    pub fn count(&self) -> usize {
        self.lock().operations.len()
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }
}

/// Reads the history file of an earlier run.
///
/// # Errors
/// The file is unreadable or has an invalid line. A killed run may leave a truncated last line.
pub fn read(path: &Path) -> anyhow::Result<Vec<Operation>> {
    let text = std::fs::read_to_string(path)
        .with_context(|| format!("reading the history {}", path.display()))?;
    let mut operations = Vec::new();
    for (index, line) in text.lines().enumerate() {
        let operation: Operation = serde_json::from_str(line)
            .with_context(|| format!("{}: line {}", path.display(), index + 1))?;
        operations.push(operation);
    }
    operations.sort_by_key(|operation| operation.number);
    Ok(operations)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(digest: &str) -> Value {
        Value {
            length: 1,
            digest: digest.to_owned(),
            etag: "e".to_owned(),
        }
    }

    #[test]
    fn a_history_is_read_back_as_it_was_written() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("history.jsonl");
        let history = History::create(&path).unwrap();
        let (first, second) = (history.begin(), history.begin());
        let key = "a \u{fc}/\n".to_owned();
        let get = Action::Get {
            key: key.clone(),
            value: None,
        };
        history.finish(second, AUDITOR, get, Outcome::Acked);
        let put = Action::Put {
            key,
            value: value("d"),
        };
        let why = "timed out".to_owned();
        history.finish(first, 3, put, Outcome::Unknown { why });
        history.fault("kill 2");
        let written = history.operations().unwrap();
        assert_eq!(written.len(), 3);
        assert_eq!(written[0].number, first.number);
        assert!(written[0].end >= written[0].start);
        assert_eq!(read(&path).unwrap(), written);
    }

    #[test]
    fn a_line_that_is_no_operation_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("history.jsonl");
        std::fs::write(&path, "{\"number\":1}\n").unwrap();
        let error = read(&path).unwrap_err().to_string();
        assert!(error.ends_with("line 1"), "{error}");
    }
}

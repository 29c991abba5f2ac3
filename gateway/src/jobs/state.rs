//! The progress of a task, as stored in its row.

use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::api::work::{ScanCursor, TASK_STATE_MAX, Task};
use enfilade_net::Backoff;
use serde::{Deserialize, Serialize};

use super::aside::Aside;
use super::bill::Estimate;
use super::progress::Progress;

/// The longest note or error, in bytes.
const TEXT_MAX: usize = 350;

/// The largest checkpoint, in bytes.
pub(super) const CHECKPOINT_MAX: usize = 8 << 10;

/// The delay after a task's first failure. It doubles with each failure without progress.
pub(super) const BACKOFF_MIN: Duration = Duration::from_millis(500);

/// The longest delay between the attempts of a task.
pub(super) const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// The longest delay between two looks at a provider's restore. Each look is a billed request.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(15 * 60);

/// Escapes control characters, and cuts the middle out of a long text: the cause is at its end.
pub(super) fn printable(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character.is_control() {
            true => escaped.extend(character.escape_default()),
            false => escaped.push(character),
        }
    }
    if escaped.len() > TEXT_MAX {
        let start = escaped.floor_char_boundary(TEXT_MAX / 2 - 3);
        let end = escaped.ceil_char_boundary(escaped.len() - TEXT_MAX / 2);
        escaped.replace_range(start..end, "...");
    }
    escaped
}

/// The content of [`Task::state`], as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct TaskState {
    pub(super) progress: Progress,
    /// The handler's checkpoint, in hex.
    pub(super) checkpoint: String,
    /// The cause of the last failed attempt. In a task that is done, the failure was final.
    pub(super) error: Option<String>,
    /// Consecutive failed attempts without progress.
    pub(super) retries: u32,
    /// The Unix time before which the task is not claimed again.
    pub(super) retry_at_ms: u64,
    /// The Unix time at which a standing job began its pass.
    pub(super) began_ms: u64,
    /// The revision of the rules when that pass began, or was last extended.
    pub(super) rules: u64,
    /// Limits the extension of a pass to buckets whose rules have a later revision (level 5).
    #[serde(skip_serializing_if = "is_default")]
    pub(super) changed_after: Option<u64>,
    /// The fence of the last holder that gave up its lease.
    pub(super) released: u64,
    /// The versions of a scan whose restore at the provider had not finished in the last attempt.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) waiting: u64,
    /// The first key after a slice.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) end: Option<ScanCursor>,
    /// The entries of a queue that were set aside.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) aside: Option<Aside>,
    /// The charges that a dry run expects, or that were expected for the steps that are done.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) estimate: Estimate,
    /// The charges that the task has caused.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) spent: Estimate,
    /// The part of the job's budget up to which it may spend.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) ceiling: u128,
    /// The money that holders who lost their lease may have spent without recording it.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) forfeited: u128,
    /// The cost of downloading the versions that are being restored.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) owed: u128,
    /// The local bytes that it has set aside for versions that are being restored.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) promised: u64,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl TaskState {
    /// The state of a task. It is empty in a new task and in the child of a split.
    pub(super) fn of(task: &Task) -> Self {
        serde_json::from_slice(&task.state).unwrap_or_default()
    }

    pub(super) fn encode(&self) -> Bytes {
        // Handlers may push notes directly.
        let mut bounded = Self {
            progress: Progress::default(),
            ..self.clone()
        };
        bounded.progress.add(&self.progress);
        loop {
            let json = serde_json::to_vec(&bounded);
            let json = json.expect("the state has only strings and numbers");
            let causes = bounded.aside.as_mut().map(|aside| &mut aside.causes);
            if json.len() <= TASK_STATE_MAX
                || (causes.and_then(|causes| causes.pop_last()).is_none()
                    && bounded.progress.notes.pop().is_none())
            {
                return json.into();
            }
        }
    }

    /// The time since its pass began. It also grows when the clock is set back.
    pub(super) const fn age(&self, now_ms: u64) -> Duration {
        Duration::from_millis(now_ms.abs_diff(self.began_ms))
    }

    /// The part of the job's budget that is gone.
    pub(super) const fn used(&self) -> u128 {
        self.spent.committed().saturating_add(self.forfeited)
    }

    /// Counts the ceiling of a holder that did not give it up as used, apart from what is owed.
    pub(super) const fn forfeit_ceiling(&mut self) {
        self.forfeited += self.ceiling.saturating_sub(self.used() + self.owed);
        self.ceiling = 0;
    }

    /// Records progress, which ends the backoff.
    pub(super) fn clear_error(&mut self) {
        (self.error, self.retries, self.retry_at_ms) = (None, 0, 0);
    }

    /// Records a failed attempt, and schedules the next one.
    pub(super) fn back_off(&mut self, cause: &str, now_ms: u64) {
        self.error = Some(printable(cause));
        self.delay(BACKOFF_MAX, now_ms);
    }

    /// Schedules the next attempt, each time twice as late.
    pub(super) fn delay(&mut self, longest: Duration, now_ms: u64) {
        let delay = Backoff::new(BACKOFF_MIN, longest).after(self.retries);
        self.retries = self.retries.saturating_add(1);
        self.retry_at_ms = now_ms + delay.as_millis() as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_state_fits_its_row() {
        let mut state = TaskState {
            checkpoint: hex::encode([0; CHECKPOINT_MAX]),
            ..TaskState::default()
        };
        let long = |n| format!("{n}{}", "\"".repeat(5000));
        state.progress.notes = (0..100).map(long).collect();
        state.back_off(&long(0), u64::MAX / 2);
        assert!(state.encode().len() <= 32 << 10);
    }

    #[test]
    fn only_the_extension_of_a_pass_stores_its_revision() {
        let json = |changed_after| {
            let state = TaskState {
                changed_after,
                ..TaskState::default()
            };
            String::from_utf8(state.encode().to_vec()).unwrap()
        };
        assert!(json(Some(7)).contains(r#""changed_after":7"#));
        assert!(!json(None).contains("changed_after"));
    }

    #[test]
    fn a_note_is_printable_and_keeps_its_cause() {
        assert_eq!(printable("a\u{1b}[2J\n"), "a\\u{1b}[2J\\n");
        let note = printable(&format!("{}: the cause", "é".repeat(900)));
        assert!(note.len() <= TEXT_MAX && note.ends_with(": the cause"));
        assert_eq!(printable(&note), note);
    }
}

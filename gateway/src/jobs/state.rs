//! The progress of a task, as stored in its row.

use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::api::work::{ScanCursor, TASK_STATE_MAX, Task};
use enfilade_net::Backoff;
use serde::{Deserialize, Serialize};

use super::aside::Aside;
use super::bill::Estimate;

/// With [`TEXT_MAX`], keeps a state below the row's limit of 32 KiB: JSON at most doubles the 21
/// texts to 14,700 bytes, and the largest checkpoint takes 16,384 in hex.
const NOTES_MAX: usize = 20;

/// The most reasons for skips that are counted separately, so that other notes have room too.
const REASONS_MAX: usize = 8;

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

/// The counters of a task or a job. Work that is repeated after a crash may be counted twice.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    /// Versions or queue entries examined.
    pub scanned: u64,
    /// Objects that the job acted on, or would act on in a dry run.
    pub objects: u64,
    /// The size of those objects.
    pub bytes: u64,
    /// Objects that the job had to leave, such as locked or pinned ones.
    pub skipped: u64,
    /// Objects on which the job failed.
    pub failed: u64,
    /// At most 20 lines: the reasons for skips with their counts, then the first findings.
    pub notes: Vec<String>,
}

impl Progress {
    /// Adds a note, unless it is a repetition or there are 20 already.
    pub fn note(&mut self, text: impl Display) {
        if self.notes.len() < NOTES_MAX {
            let text = printable(&text.to_string());
            if !self.notes.contains(&text) {
                self.notes.push(text);
            }
        }
    }

    /// As [`Self::note`], but the oldest finding makes room. The notes of a queue are never reset.
    pub(crate) fn note_latest(&mut self, text: impl Display) {
        let text = printable(&text.to_string());
        if self.notes.len() >= NOTES_MAX
            && !self.notes.contains(&text)
            && let Some(oldest) = self.notes.iter().position(|note| tally_of(note).is_none())
        {
            self.notes.remove(oldest);
        }
        self.note(text);
    }

    /// Counts objects that the job had to leave. `reason` must not name an object, because skips
    /// with the same reason share the note `COUNT skipped: REASON`.
    pub(crate) fn skip(&mut self, count: u64, reason: impl Display) {
        if count > 0 {
            self.skipped += count;
            self.tally(
                count,
                &format!("skipped: {}", printable(&reason.to_string())),
            );
        }
    }

    /// Counts a failure as [`Self::skip`] does, in the note `COUNT failed: REASON`.
    pub(crate) fn fail(&mut self, reason: &str) {
        self.failed += 1;
        self.tally(1, &format!("failed: {}", printable(reason)));
    }

    fn tally(&mut self, count: u64, reason: &str) {
        let tallies: Vec<_> = self.notes.iter().map_while(|note| tally_of(note)).collect();
        let find = |wanted: &str| tallies.iter().position(|(_, known)| *known == wanted);
        let reason = match find(reason) {
            None if tallies.len() >= REASONS_MAX => match reason.starts_with("failed") {
                true => "failed: other reasons",
                false => "skipped: other reasons",
            },
            _ => reason,
        };
        let (found, end) = (find(reason), tallies.len());
        let total = count.saturating_add(found.map_or(0, |index| tallies[index].0));
        let note = format!("{total} {reason}");
        match found {
            Some(index) => self.notes[index] = note,
            None => {
                self.notes.insert(end, note);
                self.notes.truncate(NOTES_MAX);
            }
        }
    }

    /// Adds the counters and notes of another task.
    pub(crate) fn add(&mut self, other: &Self) {
        self.scanned += other.scanned;
        self.objects += other.objects;
        self.bytes += other.bytes;
        self.skipped += other.skipped;
        self.failed += other.failed;
        for note in &other.notes {
            match tally_of(note) {
                Some((count, reason)) => self.tally(count, reason),
                None => self.note(note),
            }
        }
    }
}

/// The count and the rest of a note that [`Progress::skip`] or [`Progress::fail`] wrote.
fn tally_of(note: &str) -> Option<(u64, &str)> {
    let (count, rest) = note.split_once(' ')?;
    let is_tally = rest.starts_with("skipped: ") || rest.starts_with("failed: ");
    Some((count.parse().ok().filter(|_| is_tally)?, rest))
}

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
    fn skips_add_up_by_reason_over_tasks_and_outlast_other_notes() {
        let (mut first, mut second) = (Progress::default(), Progress::default());
        (0..30).for_each(|n| first.note(n));
        first.skip(2, "locked");
        second.skip(0, "nothing");
        second.skip(1, "pinned");
        second.skip(3, "locked");
        first.add(&second);
        assert_eq!((first.skipped, first.notes.len()), (6, NOTES_MAX));
        assert_eq!(
            first.notes[..3],
            ["5 skipped: locked", "1 skipped: pinned", "0"]
        );
        (0..100).for_each(|n| first.skip(1, n));
        let tallies = first.notes.iter().filter_map(|note| tally_of(note));
        assert_eq!(tallies.map(|(count, _)| count).sum::<u64>(), 106);
        assert_eq!(first.notes[REASONS_MAX], "94 skipped: other reasons");
    }

    #[test]
    fn the_latest_note_replaces_the_oldest_finding_and_no_skip() {
        let mut progress = Progress::default();
        progress.skip(1, "locked");
        (0..30).chain([29]).for_each(|n| progress.note_latest(n));
        assert_eq!(progress.notes[..2], ["1 skipped: locked", "11"]);
        assert_eq!(progress.notes[NOTES_MAX - 1], "29");
    }

    #[test]
    fn a_note_is_printable_and_keeps_its_cause() {
        assert_eq!(printable("a\u{1b}[2J\n"), "a\\u{1b}[2J\\n");
        let note = printable(&format!("{}: the cause", "é".repeat(900)));
        assert!(note.len() <= TEXT_MAX && note.ends_with(": the cause"));
        assert_eq!(printable(&note), note);
    }
}

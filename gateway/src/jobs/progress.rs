//! The counters and notes of a task or a job.

use std::fmt::Display;

use serde::{Deserialize, Serialize};

use super::state::printable;

/// With [`TEXT_MAX`], keeps a state below the row's limit of 32 KiB: JSON at most doubles the 21
/// texts to 14,700 bytes, and the largest checkpoint takes 16,384 in hex.
pub(super) const NOTES_MAX: usize = 20;

/// The most reasons for skips that are counted separately, so that other notes have room too.
const REASONS_MAX: usize = 8;

/// The counters of a task or a job. Work that is repeated after a crash may be counted twice.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(from = "StoredProgress", into = "StoredProgress")]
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
    /// The objects that were skipped or failed, by reason.
    pub(crate) tallies: Vec<Tally>,
    /// The first findings. With the tallies, there are at most 20.
    pub notes: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Skipped,
    Failed,
}

impl Outcome {
    const fn label(self) -> &'static str {
        match self {
            Self::Skipped => "skipped: ",
            Self::Failed => "failed: ",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Tally {
    count: u64,
    outcome: Outcome,
    reason: String,
}

/// The released format of [`Progress`], whose notes are [`Progress::lines`].
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct StoredProgress {
    scanned: u64,
    objects: u64,
    bytes: u64,
    skipped: u64,
    failed: u64,
    notes: Vec<String>,
}

impl From<Progress> for StoredProgress {
    fn from(progress: Progress) -> Self {
        Self {
            scanned: progress.scanned,
            objects: progress.objects,
            bytes: progress.bytes,
            skipped: progress.skipped,
            failed: progress.failed,
            notes: progress.lines(),
        }
    }
}

impl From<StoredProgress> for Progress {
    fn from(mut stored: StoredProgress) -> Self {
        let tally = |line: &String| {
            let (count, rest) = line.split_once(' ')?;
            [Outcome::Skipped, Outcome::Failed]
                .into_iter()
                .find_map(|outcome| {
                    let reason = rest.strip_prefix(outcome.label())?.to_owned();
                    let count = count.parse().ok()?;
                    Some(Tally {
                        count,
                        outcome,
                        reason,
                    })
                })
        };
        let tallies = Vec::from_iter(stored.notes.iter().map_while(tally));
        Self {
            scanned: stored.scanned,
            objects: stored.objects,
            bytes: stored.bytes,
            skipped: stored.skipped,
            failed: stored.failed,
            notes: stored.notes.split_off(tallies.len()),
            tallies,
        }
    }
}

impl Progress {
    /// The tallies as `COUNT skipped: REASON` or `COUNT failed: REASON`, and then the notes.
    pub fn lines(&self) -> Vec<String> {
        let line = |it: &Tally| format!("{} {}{}", it.count, it.outcome.label(), it.reason);
        let tallies = self.tallies.iter().map(line);
        tallies.chain(self.notes.iter().cloned()).collect()
    }

    /// The number of notes that the tallies leave room for.
    fn notes_max(&self) -> usize {
        NOTES_MAX.saturating_sub(self.tallies.len())
    }

    /// Adds a note, unless it is a repetition or there are 20 already.
    pub fn note(&mut self, text: impl Display) {
        if self.notes.len() < self.notes_max() {
            let text = printable(&text.to_string());
            if !self.notes.contains(&text) {
                self.notes.push(text);
            }
        }
    }

    /// As [`Self::note`], but the oldest finding makes room. The notes of a queue are never reset.
    pub(crate) fn note_latest(&mut self, text: impl Display) {
        let text = printable(&text.to_string());
        if self.notes.len() >= self.notes_max().max(1) && !self.notes.contains(&text) {
            self.notes.remove(0);
        }
        self.note(text);
    }

    /// Counts objects that the job had to leave. `reason` must not name an object, because skips
    /// with the same reason share the note `COUNT skipped: REASON`.
    pub(crate) fn skip(&mut self, count: u64, reason: impl Display) {
        if count > 0 {
            self.skipped += count;
            self.tally(count, Outcome::Skipped, &printable(&reason.to_string()));
        }
    }

    /// Counts a failure as [`Self::skip`] does, in the note `COUNT failed: REASON`.
    pub(crate) fn fail(&mut self, reason: &str) {
        self.failed += 1;
        self.tally(1, Outcome::Failed, &printable(reason));
    }

    fn tally(&mut self, count: u64, outcome: Outcome, reason: &str) {
        let find = |reason: &str| {
            let is_same = |it: &Tally| it.outcome == outcome && it.reason == reason;
            self.tallies.iter().position(is_same)
        };
        let reason = match find(reason) {
            None if self.tallies.len() >= REASONS_MAX => "other reasons",
            _ => reason,
        };
        if let Some(index) = find(reason) {
            let known = &mut self.tallies[index];
            known.count = known.count.saturating_add(count);
        } else {
            let reason = reason.to_owned();
            self.tallies.push(Tally {
                count,
                outcome,
                reason,
            });
            self.notes.truncate(self.notes_max());
        }
    }

    /// Adds the counters and notes of another task.
    pub(crate) fn add(&mut self, other: &Self) {
        self.scanned += other.scanned;
        self.objects += other.objects;
        self.bytes += other.bytes;
        self.skipped += other.skipped;
        self.failed += other.failed;
        for tally in &other.tallies {
            self.tally(tally.count, tally.outcome, &tally.reason);
        }
        for note in &other.notes {
            self.note(note);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skips_add_up_by_reason_over_tasks_and_outlast_other_notes() {
        let (mut first, mut second) = (Progress::default(), Progress::default());
        (0..30).for_each(|n| first.note(n));
        first.skip(2, "locked");
        second.skip(0, "nothing");
        second.skip(1, "pinned");
        second.skip(3, "locked");
        first.add(&second);
        assert_eq!((first.skipped, first.lines().len()), (6, NOTES_MAX));
        assert_eq!(
            first.lines()[..3],
            ["5 skipped: locked", "1 skipped: pinned", "0"]
        );
        (0..100).for_each(|n| first.skip(1, n));
        let tallies = first.tallies.iter();
        assert_eq!(tallies.map(|it| it.count).sum::<u64>(), 106);
        assert_eq!(first.lines()[REASONS_MAX], "94 skipped: other reasons");
        let stored = serde_json::to_vec(&first).unwrap();
        assert_eq!(serde_json::from_slice::<Progress>(&stored).unwrap(), first);
    }

    #[test]
    fn the_latest_note_replaces_the_oldest_finding_and_no_skip() {
        let mut progress = Progress::default();
        progress.skip(1, "locked");
        (0..30).chain([29]).for_each(|n| progress.note_latest(n));
        assert_eq!(progress.lines()[..2], ["1 skipped: locked", "11"]);
        assert_eq!(progress.lines()[NOTES_MAX - 1], "29");
    }
}

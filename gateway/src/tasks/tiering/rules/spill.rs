//! The watermark controller: it decides how much data must spill, and publishes a cutoff time.
//!
//! Each round derives the cutoff from the live records. Data that has spilled already drops out of
//! both the excess and the candidates, so rounds need no memory, and may overlap with the moves.

use std::collections::VecDeque;
use std::time::Duration;

use enfilade_meta::api::heartbeat::DriveReport;
use enfilade_meta::api::root::RootCommand;
use enfilade_meta::api::space;
use enfilade_meta::api::work::ScannedVersion;
use enfilade_placement::units::ByteSize;

use super::goal::{last_use_ms, spill_tier};
use super::survey::{Survey, Tally, for_each_page};
use super::{buckets, objection, policy_of};
use crate::jobs::{Handler, JobError, TaskContext};
use crate::path::watermarks::{FULL_PERCENT, Fill, Shortage, Watermarks};
use crate::store::Store;
use crate::tasks::tiering::estimate::estimate;
use crate::tasks::tiering::{Goal, Local};

/// The shortest pause between two rounds.
const PAUSE_MIN: Duration = Duration::from_secs(2);

/// A pause lasts this many times as long as the round before it, which bounds the cost of scans.
const PAUSE_FACTOR: u32 = 4;

/// Garbage is freed well within this time. Space that is still in use afterwards is overhead.
const GARBAGE_LAG_MAX: Duration = Duration::from_secs(15 * 60);

/// Spilling ends within this fraction of the capacity from the low watermark, because clients that
/// keep writing would never let it get there exactly.
const TOLERANCE_DIVISOR: u64 = 200;

/// The number of rounds over which [`OtherUsage`] takes its minimum: at least 14 seconds.
const SAMPLES_MAX: usize = 8;

/// Filters [`Fill::other`]. Nodes measure a drive's total usage only every 5 seconds, so log space
/// that they have just freed looks like other usage, and would make too much data spill.
#[derive(Default)]
struct OtherUsage(VecDeque<u64>);

impl OtherUsage {
    fn filter(&mut self, sample: u64) -> u64 {
        self.0.push_front(sample);
        self.0.truncate(SAMPLES_MAX);
        self.0.iter().copied().fold(sample, u64::min)
    }
}

/// Watches the fill level, and runs rounds for as long as space is short.
pub(super) struct Controller;

impl Handler for Controller {
    async fn run(&self, task: &TaskContext) -> Result<(), JobError> {
        let store = task.store();
        let clock = &store.env.clock;
        let (mut high_since, mut other) = (clock.now(), OtherUsage::default());
        loop {
            let (began, documents) = (clock.now(), store.view.documents());
            let Some(marks) = Watermarks::load(&documents)? else {
                return Ok(());
            };
            let Some(mut pressure) = Pressure::measure(store, marks).await? else {
                return Ok(());
            };
            if !pressure.is_high && Shortage::load(&documents).is_none() {
                return Ok(());
            }
            pressure.fill.other = other.filter(pressure.fill.other);
            let mut survey = Survey::take(task, marks).await?;
            if !pressure.is_high {
                high_since = began;
            } else if began.saturating_sub(high_since) > GARBAGE_LAG_MAX {
                survey.live = pressure.fill.used.saturating_sub(pressure.fill.other);
                high_since = began;
            }
            publish(store, marks, pressure.decide(&survey).map(|(next, _)| next)).await?;
            let took = clock.now().saturating_sub(began);
            clock.sleep(PAUSE_MIN.max(took * PAUSE_FACTOR)).await;
        }
    }
}

/// Stores the state of spilling, unless the watermarks have changed. A repeated order to spill
/// starts another pass, which retries the versions that the last one failed to move.
async fn publish(store: &Store, marks: Watermarks, next: Option<Shortage>) -> Result<(), JobError> {
    let documents = store.view.documents();
    let current = Shortage::load(&documents);
    let is_order = next.is_some_and(|next| next.colder_than_ms.is_some());
    if Watermarks::load(&documents)? != Some(marks) || next == current && !is_order {
        return Ok(());
    }
    let command = RootCommand::EditDocuments {
        edits: vec![Shortage::edit(next)],
        expected: Some(documents.revision()),
    };
    // After a refusal for a concurrent edit, the next round decides again.
    let outcome = store.metadata.root(store.request(), command).await?;
    match (outcome, current, next) {
        (Ok(_), None, Some(_)) => tracing::info!(marks.high, "reached the high watermark"),
        (Ok(_), Some(_), None) => tracing::info!(marks.low, "stopped spilling"),
        _ => {}
    }
    store.view.refresh().await?;
    Ok(())
}

/// Counts the data that would spill now under proposed watermarks.
pub(super) struct Preview(pub(super) Watermarks);

impl Handler for Preview {
    async fn run(&self, task: &TaskContext) -> Result<(), JobError> {
        let silent = || JobError::Retry("no drive has reported its fill level yet".to_owned());
        let pressure = Pressure::measure(task.store(), self.0).await?;
        let pressure = pressure.ok_or_else(silent)?;
        let survey = Survey::take(task, self.0).await?;
        let decision = pressure.decide(&survey).filter(|_| pressure.is_high);
        if let Some(cutoff) = decision.and_then(|(shortage, _)| shortage.colder_than_ms) {
            self.estimate(task, cutoff).await?;
        }
        let spilled = decision.map(|(_, tally)| tally).unwrap_or_default();
        let movable = survey.movable.total;
        task.progress(|progress| {
            (progress.objects, progress.bytes) = (spilled.objects, spilled.bytes);
            progress.note(format!(
                "the drives are {} % full; {} objects with {} are allowed to spill",
                pressure.fill.percent(),
                movable.objects,
                ByteSize::bytes(movable.bytes),
            ));
        });
        Ok(())
    }
}

impl Preview {
    /// Bills the versions that were last used before `cutoff`.
    async fn estimate(&self, task: &TaskContext, cutoff: u64) -> Result<(), JobError> {
        let (store, mut scanned) = (task.store(), 0);
        task.progress(|progress| scanned = progress.scanned);
        for bucket in buckets(store) {
            let Ok(policy) = policy_of(store, &bucket) else {
                continue;
            };
            let (bucket, policy) = (&bucket, &policy);
            let add_one = move |ScannedVersion { key, record, .. }| async move {
                let tier = spill_tier(self.0, policy, &key, &record);
                let may_go = |tier: &_| objection(store, *tier, &record, task.now_ms()).is_none();
                let Some(class) = tier
                    .filter(may_go)
                    .filter(|_| last_use_ms(&record) < cutoff)
                else {
                    return Ok(());
                };
                let (copies, local) = (Vec::new(), Local::Drop { class });
                estimate(task, (bucket, &key), &record, &Goal { copies, local }).await
            };
            let add = |versions: Vec<ScannedVersion>| async move {
                futures::future::try_join_all(versions.into_iter().map(add_one))
                    .await
                    .map(drop)
            };
            for_each_page(task, bucket, add).await?;
        }
        task.progress(|progress| progress.scanned = scanned);
        Ok(())
    }
}

/// The fill level in relation to the watermarks.
struct Pressure {
    marks: Watermarks,
    fill: Fill,
    /// Whether the high watermark is reached. Unevenly filled drives can stop writes below it,
    /// which counts too.
    is_high: bool,
}

impl Pressure {
    /// `None` until a new root leader has heard from the nodes.
    async fn measure(store: &Store, marks: Watermarks) -> Result<Option<Self>, JobError> {
        let reports = store.metadata.drive_reports().await?;
        let root = store.view.root();
        let is_full = (store.view.catalog())
            .is_some_and(|it| space::is_full_for(&root, &it, it.default_class().kind(), &reports));
        Ok(Fill::of(&root, &reports).map(|fill| Self::new(marks, fill, is_full, &reports)))
    }

    fn new(marks: Watermarks, mut fill: Fill, is_full: bool, reports: &[DriveReport]) -> Self {
        // A few full drives stop all writes, and the space of the others is then of no use. But
        // spilling cannot empty a drive that holds mostly other files.
        let holds_logs = |DriveReport { beat, .. }: &DriveReport| {
            beat.used.saturating_sub(beat.logs) <= beat.capacity / 100 * u64::from(marks.low)
        };
        if is_full && reports.iter().all(holds_logs) {
            let usable = fill.used / u64::from(FULL_PERCENT) * 100;
            fill.capacity = usable.clamp(1, fill.capacity);
        }
        Self {
            marks,
            fill,
            is_high: is_full || fill.used >= fill.level(marks.high),
        }
    }

    /// The next state of a cluster that is short of space, and the data that spills in it. `None`
    /// if the shortage is over.
    fn decide(&self, survey: &Survey) -> Option<(Shortage, Tally)> {
        let Self { marks, fill, .. } = *self;
        let settled = survey.live.saturating_add(fill.other);
        let excess = settled.saturating_sub(fill.level(marks.low));
        let coldest = survey.movable.coldest(excess);
        if !self.is_high && (coldest.is_none() || excess <= fill.capacity / TOLERANCE_DIVISOR) {
            return None;
        }
        let immovable = settled.saturating_sub(survey.movable.total.raw);
        // Only live data is left, and all of it has to stay. The margin covers log overhead.
        let is_final = coldest.is_none() && fill.used <= settled.saturating_add(settled / 20);
        let shortage = Shortage {
            colder_than_ms: coldest.map(|(cutoff, _)| cutoff),
            blocked: immovable >= fill.level(marks.high),
            exhausted: is_final || immovable >= fill.level(FULL_PERCENT),
        };
        Some((shortage, coldest.map(|(_, sum)| sum).unwrap_or_default()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Decides for drives of 10,000 bytes and watermarks of 80 and 60 %. Object `n` of the movable
    /// ones occupies 100 bytes and was last used at time `n`.
    fn decide(used: u64, fixed: u64, movable: u64) -> Option<Shortage> {
        let mut survey = Survey {
            live: fixed + movable * 100,
            ..Survey::default()
        };
        let tally = Tally {
            objects: 1,
            bytes: 66,
            raw: 100,
        };
        (0..movable).for_each(|used_ms| survey.movable.add(used_ms, tally));
        let pressure = Pressure {
            marks: Watermarks {
                high: 80,
                low: 60,
                tier: None,
            },
            fill: Fill {
                capacity: 10_000,
                used,
                other: 0,
            },
            is_high: used >= 8000,
        };
        pressure.decide(&survey).map(|(shortage, _)| shortage)
    }

    #[test]
    fn spilling_aims_at_the_low_watermark_and_continues_below_the_high_one() {
        assert_eq!(decide(8500, 0, 85).unwrap().colder_than_ms, Some(25));
        assert_eq!(decide(7000, 0, 70).unwrap().colder_than_ms, Some(10));
        assert_eq!(decide(7000, 20, 60), None);
    }

    #[test]
    fn a_cluster_that_one_small_drive_makes_full_spills_below_its_low_watermark() {
        use enfilade_meta::api::heartbeat::DriveHeartbeat;
        use enfilade_placement::{DriveId, DriveState, EnclosureId};

        let (high, low, tier) = (80, 60, None);
        let (capacity, used, other) = (10_000, 4500, 0);
        for (is_full, logs, level) in [(true, 950, 3000), (true, 0, 6000), (false, 950, 6000)] {
            let mut beat = DriveHeartbeat::new(DriveId::new(1), DriveState::Full, 1000, 950);
            beat.logs = logs;
            let (enclosure, age) = (EnclosureId::new(1), Duration::ZERO);
            let reports = [DriveReport {
                enclosure,
                age,
                beat,
            }];
            let fill = Fill {
                capacity,
                used,
                other,
            };
            let pressure = Pressure::new(Watermarks { high, low, tier }, fill, is_full, &reports);
            assert_eq!(
                (pressure.is_high, pressure.fill.level(low)),
                (is_full, level)
            );
        }
    }

    #[test]
    fn garbage_that_awaits_collection_makes_nothing_more_spill() {
        assert_eq!(decide(9400, 0, 60), Some(Shortage::default()));
    }

    #[test]
    fn other_usage_counts_only_if_it_lasts() {
        let mut other = OtherUsage::default();
        let filtered = [7, 900, 900, 7].map(|sample| other.filter(sample));
        assert_eq!(filtered, [7; 4]);
        let lasting = [900; SAMPLES_MAX].map(|sample| other.filter(sample));
        assert_eq!(lasting.last(), Some(&900));
    }

    #[test]
    fn data_that_cannot_spill_is_reported_and_ends_the_wait_of_writers() {
        let blocked = decide(9000, 8200, 8).unwrap();
        assert!(blocked.blocked && !blocked.exhausted);
        assert_eq!(blocked.colder_than_ms, Some(8));
        assert!(decide(9000, 8800, 0).unwrap().exhausted);
        assert!(decide(9400, 9100, 3).unwrap().exhausted);
        assert_eq!(decide(7000, 7000, 0), None);
    }
}

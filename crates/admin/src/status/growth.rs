//! The capacity history, with one sample a day for a year, and the forecast that follows from it.
//!
//! The forecast uses the growth of the stored bytes, which added hardware does not disturb.

use anyhow::{Result, anyhow};
use enfilade_meta::api::document::Unreadable;
use enfilade_meta::api::document::from_json;
use enfilade_meta::api::document::{DocumentEdit, DocumentKey, Documents};
use enfilade_meta::env::Env;
use enfilade_meta::typed_document;
use enfilade_placement::{Drive, DriveId, DriveState, EnclosureId, Topology};

use super::space::{default_capacity, writable};
use super::{Facts, codes};
use crate::api::routes::Admin;
use crate::model::Status;
use crate::model::growth::{CapacitySample, Growth};
use crate::model::recovery::RecoveryState;

/// A document of the cluster, in JSON.
const KIND: &str = "capacity-history";

const DAY_MS: u64 = 86_400_000;
const SAMPLES_MAX: usize = 366;

/// The forecast fits a line to the samples of this time, and needs so many.
const WINDOW_MS: u64 = 30 * DAY_MS;
const SAMPLES_MIN: usize = 3;

/// Fewer days until full are a finding. Hardware takes about so long to arrive.
const WARNING_DAYS: u64 = 45;

pub(crate) struct History(Vec<CapacitySample>);

typed_document!(History, KIND, |body| from_json(body).map(History));

/// The samples, from the oldest.
pub(crate) fn history(documents: &Documents) -> Result<Vec<CapacitySample>, Unreadable> {
    Ok(documents
        .read("")?
        .map_or_default(|History(samples)| samples))
}

/// The history with a new sample, if that is due. Samples from a wrong clock give way.
fn extended(mut samples: Vec<CapacitySample>, new: CapacitySample) -> Option<Vec<CapacitySample>> {
    samples.retain(|it| it.time_ms < new.time_ms + DAY_MS);
    if samples
        .last()
        .is_some_and(|it| new.time_ms < it.time_ms + DAY_MS)
    {
        return None;
    }
    samples.push(new);
    samples.drain(..samples.len().saturating_sub(SAMPLES_MAX));
    Some(samples)
}

/// The slope of the least squares through the recent samples, in raw bytes a day.
fn slope(samples: &[CapacitySample], now_ms: u64) -> Option<f64> {
    let recent = samples
        .iter()
        .filter(|it| it.time_ms.abs_diff(now_ms) <= WINDOW_MS);
    let day = |ms: u64| ms as f64 / DAY_MS as f64;
    let points = Vec::from_iter(recent.map(|it| (day(it.time_ms), it.stored as f64)));
    let mean = points.iter().map(|(day, _)| day).sum::<f64>() / points.len() as f64;
    let first = points.first().filter(|_| points.len() >= SAMPLES_MIN)?.1;
    let rise: f64 = points
        .iter()
        .map(|(day, bytes)| (day - mean) * (bytes - first))
        .sum();
    let run: f64 = points.iter().map(|(day, _)| (day - mean).powi(2)).sum();
    Some(rise / run)
}

/// The topology with one more enclosure like the newest, at the end of its chain.
fn with_another(topology: &Topology) -> Option<Topology> {
    let newest = topology.enclosures.values().next_back()?;
    let mut new = newest.clone();
    new.id = EnclosureId::new(newest.id.get().checked_add(1)?);
    new.position = topology.enclosures.values().map(|it| it.position).max()? + 1;
    let mut grown = topology.clone();
    let drives = topology.drives.values();
    let own = drives.filter(|it| it.enclosure == newest.id && it.state != DriveState::Replaced);
    for (number, drive) in (0..).zip(own) {
        let id = DriveId::new(u128::MAX - number);
        let enclosure = new.id;
        grown.drives.insert(
            id,
            Drive {
                id,
                enclosure,
                ..drive.clone()
            },
        );
    }
    grown.enclosures.insert(new.id, new);
    Some(grown)
}

/// Adds the forecast to a status.
pub(crate) fn report(facts: &Facts, now_ms: u64, status: &mut Status) -> Option<()> {
    let catalog = facts.catalog()?;
    let profile = catalog.default_class().profile;
    let topology = &facts.view.topology;
    let empty = |it: &Drive| (it.state != DriveState::Replaced).then(|| writable(&facts.view, it));
    let capacity = |topology| default_capacity(topology, &catalog, empty).usable;
    // Without a readable history there is no forecast.
    let samples = history(&facts.documents).unwrap_or_default();
    let share = profile.k() as f64 / profile.width() as f64;
    let bytes_per_day = slope(&samples, now_ms).map(|raw| (raw * share) as i64);
    let rate = bytes_per_day.and_then(|it| u64::try_from(it).ok());
    let growth = Growth {
        history_days: samples.len(),
        bytes_per_day,
        days_until_full: status.space?.usable.checked_div(rate.unwrap_or(0)),
        next_enclosure_bytes: capacity(&with_another(topology).unwrap_or_default())
            .saturating_sub(capacity(topology)),
    };
    // Absent drives lower the usable space only for a while.
    let is_whole = status.drives.absent == 0 && !status.full;
    if is_whole
        && growth
            .days_until_full
            .is_some_and(|days| days < WARNING_DAYS)
    {
        status.add(codes::FILLING_UP, [format!("the cluster is {growth}")]);
    }
    status.growth = Some(growth);
    Some(())
}

impl Admin {
    /// Stores the day's sample, unless absent drives would falsify it.
    pub(crate) async fn record_capacity(&self, status: &Status, now_ms: u64) -> Result<()> {
        let is_usable =
            status.drives.absent == 0 && status.recovery.state != RecoveryState::Recovering;
        let Some(space) = status.space.filter(|_| is_usable) else {
            return Ok(());
        };
        let sample = CapacitySample {
            time_ms: now_ms,
            stored: space.used.saturating_sub(space.reclaimable),
            usable: space.usable,
            capacity: status.drives.capacity,
        };
        let cache = self.documents()?;
        let documents = cache.current();
        let Some(samples) = extended(history(&documents)?, sample) else {
            return Ok(());
        };
        let key = DocumentKey::cluster(KIND, "");
        let revision = documents.revision_of(&key);
        let edit = DocumentEdit::put(key, serde_json::to_vec(&samples)?).expecting(revision);
        let edited = cache.edit(&Env::real(), vec![edit], None).await?;
        edited.map(drop).map_err(|refusal| anyhow!("{refusal}"))
    }
}

#[cfg(test)]
mod tests {
    use enfilade_meta::api::document::BODY_MAX;

    use super::*;

    const START_MS: u64 = 1_800_000_000_000;

    fn sample(day: u64, stored: u64) -> CapacitySample {
        CapacitySample {
            time_ms: START_MS + day * DAY_MS,
            stored,
            usable: u64::MAX,
            capacity: u64::MAX,
        }
    }

    #[test]
    fn the_history_has_a_sample_a_day_for_a_year_and_survives_a_wrong_clock() {
        let mut samples = Vec::new();
        for day in 0..800 {
            samples = extended(samples, sample(day, u64::MAX)).unwrap();
            assert_eq!(extended(samples.clone(), sample(day, 0)), None);
        }
        assert_eq!((samples.len(), samples[0]), (366, sample(434, u64::MAX)));
        assert!(serde_json::to_vec(&samples).unwrap().len() < BODY_MAX / 4);
        let ahead = extended(samples, sample(9000, 0)).unwrap();
        let corrected = extended(ahead, sample(800, 0)).unwrap();
        assert_eq!((corrected.len(), corrected[365]), (366, sample(800, 0)));
    }

    #[test]
    fn the_slope_needs_three_recent_days_and_ignores_older_ones() {
        let petabyte = 1 << 50;
        let stored = |day: u64| petabyte + day.saturating_sub(60) * 1000;
        let samples = Vec::from_iter((0..100).map(|day| sample(day, stored(day))));
        let at =
            |days: usize, day| slope(&samples[..days], START_MS + day * DAY_MS).map(f64::round);
        assert_eq!([at(0, 0), at(2, 2), at(3, 2)], [None, None, Some(0.0)]);
        assert_eq!([at(100, 99), at(100, 200)], [Some(1000.0), None]);
    }

    #[test]
    fn the_stored_form_is_pinned() {
        let stored = r#"[{"time_ms":1,"stored":2,"usable":3,"capacity":4}]"#;
        let samples: Vec<CapacitySample> = serde_json::from_str(stored).unwrap();
        assert_eq!(serde_json::to_string(&samples).unwrap(), stored);
    }
}

//! Which catalogs are kept: all of the last hour, then one for each hour, then one for each day.

use anyhow::Result;
use enfilade_remote::RemoteError;
use http::HeaderMap;

use super::read::Listed;
use crate::volume::Volume;

/// So many are kept at any age.
const NEWEST: usize = 3;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// Whether each catalog is kept, given their times from the oldest.
///
/// The first of a period stays, so no later one pushes it out. So does one that was the newest for
/// a whole period.
fn retained(times: &[u64], now_ms: u64, keep_ms: u64) -> Vec<bool> {
    let is_kept = |(index, time): (usize, &u64)| {
        let age = now_ms.saturating_sub(*time);
        let period = if age < DAY_MS { HOUR_MS } else { DAY_MS };
        let is_first = index == 0 || times[index - 1] / period != time / period;
        let has_lasted = || times[index + 1].saturating_sub(*time) >= period;
        index + NEWEST >= times.len()
            || age < keep_ms && (age < HOUR_MS || is_first || has_lasted())
    };
    times.iter().enumerate().map(is_kept).collect()
}

impl Volume {
    /// Deletes the catalogs that are not kept. Returns the time at which the oldest of the others
    /// began; 0 if there is none, or if one cannot be read.
    pub(crate) fn prune_catalogs(&self, agreed_ms: u64) -> Result<u64> {
        let _turn = self.cataloguing.lock();
        let cluster = &self.cluster;
        let (complete, mut spare): (Vec<_>, Vec<_>) =
            (cluster.catalogs()?.into_iter()).partition(Listed::is_complete);
        let mut begun = Vec::new();
        for listed in &complete {
            begun.push(match cluster.open_catalog(listed.clone()) {
                Ok(catalog) => Some(catalog.manifest.begun_ms),
                Err(error) if cluster.bucket.outage().is_some() => return Err(error),
                Err(_) => None,
            });
        }
        let times = complete.iter().zip(&begun);
        let times = Vec::from_iter(times.filter_map(|(it, begun)| begun.or(it.completed_ms())));
        let keep_ms = self.settings.keep_deleted.as_millis() as u64;
        // Until a restore is checked, the catalogs from before it may be needed again.
        let awaits_check = self.ledger.progress()?.awaits_check;
        let own = format!("{:010}-", self.config.epoch);
        let mut kept_ms = Vec::new();
        let verdicts = retained(&times, agreed_ms, keep_ms);
        for ((listed, begun), is_kept) in complete.into_iter().zip(begun).zip(verdicts) {
            match is_kept || awaits_check && !listed.name.starts_with(&own) {
                true => kept_ms.push(begun.unwrap_or(0)),
                false => spare.push(listed),
            }
        }
        spare.iter().try_for_each(|it| self.delete_catalog(it))?;
        Ok(kept_ms.into_iter().min().unwrap_or(0))
    }

    fn delete_catalog(&self, listed: &Listed) -> Result<()> {
        // The manifest is the last key, and goes first.
        for entry in listed.entries.iter().rev() {
            let bucket = &self.cluster.bucket;
            let version = entry.version.as_deref();
            match bucket.delete(&entry.key, version, &HeaderMap::new()) {
                // The bucket's default retention may lock it.
                Err(RemoteError::Denied(_)) => break,
                other => other?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes a catalog at each time, and prunes after each.
    fn survivors(times: impl Iterator<Item = u64>, keep_ms: u64) -> Vec<u64> {
        let mut kept = Vec::new();
        for now_ms in times {
            kept.push(now_ms);
            let mut verdicts = retained(&kept, now_ms, keep_ms).into_iter();
            kept.retain(|_| verdicts.next().unwrap());
        }
        kept
    }

    #[test]
    fn frequent_catalogs_thin_to_hours_and_days_and_end_with_keep_deleted() {
        let step = HOUR_MS / 4;
        let now_ms = 40 * DAY_MS;
        let kept = survivors((0..=now_ms).step_by(step as usize), 30 * DAY_MS);
        let days = (11..=39).map(|day| day * DAY_MS);
        let hours = (1..=23).map(|hour| 39 * DAY_MS + hour * HOUR_MS);
        let last = (1..=4).map(|quarter| now_ms - HOUR_MS + quarter * step);
        assert_eq!(kept, Vec::from_iter(days.chain(hours).chain(last)));
    }

    #[test]
    fn only_the_newest_three_outlive_keep_deleted() {
        let kept = survivors((0..10).map(|day| day * DAY_MS), 1000);
        assert_eq!(kept, [7, 8, 9].map(|day| day * DAY_MS));
    }

    #[test]
    fn syncs_push_out_neither_the_first_of_an_hour_nor_a_state_that_has_lasted() {
        let later = (0..20).map(|minute| 5 * HOUR_MS + minute * 60_000);
        let kept = survivors([1, 2, 3].into_iter().chain(later), DAY_MS);
        assert_eq!((&kept[..3], kept.len()), (&[1, 3, 5 * HOUR_MS][..], 22));
    }
}

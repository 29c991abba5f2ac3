//! The watermarks, the state of spilling, and the fill level that they refer to.

use enfilade_meta::api::document::Unreadable;
use enfilade_meta::api::document::from_json;
use enfilade_meta::api::document::{DocumentEdit, DocumentKey, Documents, SPACE_SHORTAGE};
use enfilade_meta::api::heartbeat::DriveReport;
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::root::RootView;
use enfilade_meta::typed_document;
use enfilade_placement::EnclosureState;
use serde::{Deserialize, Serialize};

/// The fill level in percent above which drives get no new volumes (PROTOCOLS 15).
pub(crate) const FULL_PERCENT: u8 = 90;

/// The fill levels between which the cluster spills its coldest data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Watermarks {
    /// Spilling starts at this percentage of the drives' capacity.
    pub high: u8,
    /// Spilling frees space down to this percentage.
    pub low: u8,
    /// The tier for data whose rule names none. Without it, only rules with `spill` allow spilling.
    pub tier: Option<RemoteId>,
}

typed_document!(Watermarks, WATERMARKS, from_json);

impl Watermarks {
    /// Reads the watermarks, if they are set.
    pub fn load(documents: &Documents) -> Result<Option<Self>, Unreadable> {
        documents.read("")
    }

    /// Checks the percentages.
    ///
    /// # Errors
    /// When they are out of order, or spilling would start after writes have stopped.
    pub fn validate(self) -> Result<(), String> {
        let Self { high, low, .. } = self;
        if high > FULL_PERCENT {
            return Err(format!(
                "the high watermark is {high} %, but writes stop at {FULL_PERCENT} %: choose a \
                 lower one"
            ));
        }
        if low >= high {
            return Err(format!(
                "the low watermark ({low} %) must be below the high watermark ({high} %)"
            ));
        }
        Ok(())
    }

    /// The edits that set or unset the watermarks. They end the spilling under the old ones.
    pub fn edits(marks: Option<Self>) -> Vec<DocumentEdit> {
        vec![edit(WATERMARKS, marks), Shortage::edit(None)]
    }
}

/// The state of a cluster that has passed its high watermark.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Shortage {
    /// Versions last written and read before this Unix time spill. `None` if none have to or can.
    pub colder_than_ms: Option<u64>,
    /// Whether the data that cannot spill exceeds the high watermark.
    pub blocked: bool,
    /// Whether that data fills the cluster, so that writers have nothing to wait for.
    pub exhausted: bool,
}

typed_document!(Shortage, SPACE_SHORTAGE, from_json);

impl Shortage {
    /// Reads the state; `None` while the cluster has enough space. The next measurement replaces
    /// an unreadable one.
    pub fn load(documents: &Documents) -> Option<Self> {
        documents.read("").ok().flatten()
    }

    /// A message for the operator if spilling cannot get below the high watermark.
    pub fn problem(documents: &Documents) -> Option<String> {
        let text = "the cluster is above its high watermark, and too little data is allowed to \
                    spill: review `enfilade tier rule list` and `enfilade tier allow --help`, or \
                    add drives";
        let blocked = Self::load(documents).is_some_and(|shortage| shortage.blocked);
        blocked.then(|| text.to_owned())
    }

    pub(crate) fn edit(shortage: Option<Self>) -> DocumentEdit {
        edit(SPACE_SHORTAGE, shortage)
    }
}

/// Whether spilling is going to free space in a full cluster.
pub(crate) fn expects_space(documents: &Documents) -> bool {
    matches!(Watermarks::load(documents), Ok(Some(_)))
        && Shortage::load(documents).is_none_or(|shortage| !shortage.exhausted)
}

/// A number that changes with each order to spill; `None` while there is no order.
pub(crate) fn spill_revision(documents: &Documents) -> Option<u64> {
    Shortage::load(documents)?.colder_than_ms?;
    let document = documents.get(&DocumentKey::cluster(SPACE_SHORTAGE, ""))?;
    Some(document.revision)
}

fn edit(kind: &str, value: Option<impl Serialize>) -> DocumentEdit {
    let key = DocumentKey::cluster(kind, "");
    match value {
        Some(value) => {
            let body = serde_json::to_vec(&value).expect("a struct of numbers is valid JSON");
            DocumentEdit::put(key, body)
        }
        None => DocumentEdit::delete(key),
    }
}

/// The raw space of the drives in service, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fill {
    /// Their capacity; never 0.
    pub capacity: u64,
    /// The used part, including parity and deleted data that has not been freed yet.
    pub used: u64,
    /// The part of `used` that is not shard logs, such as backups and other programs' files.
    pub other: u64,
}

impl Fill {
    /// Sums the drives' reports; `None` if there are none. A drive that is temporarily absent
    /// counts as being as full as the others, so that a reboot makes nothing spill. A drained
    /// drive takes no data, so it does not count.
    pub fn of(root: &RootView, reports: &[DriveReport]) -> Option<Self> {
        let topology = &root.topology;
        let leaving = root.moves.leaving(topology);
        let in_service = |id| {
            let enclosure = topology.enclosure_of(id)?;
            let drive = topology
                .drives
                .get(&id)
                .filter(|_| !leaving.contains(&id))?;
            (drive.state.is_served() && enclosure.state != EnclosureState::Out).then_some(drive)
        };
        let (mut reported, mut used, mut other) = (0u128, 0u128, 0u128);
        for DriveReport {
            enclosure, beat, ..
        } in reports
        {
            let is_owner = in_service(beat.drive).is_some_and(|one| one.enclosure == *enclosure);
            if is_owner && topology.is_present(beat.drive) {
                reported += u128::from(beat.capacity);
                used += u128::from(beat.used);
                other += u128::from(beat.used.saturating_sub(beat.logs));
            }
        }
        let drives = topology.drives.keys().filter_map(|id| in_service(*id));
        let capacity = drives.fold(0u64, |sum, drive| sum.saturating_add(drive.capacity));
        let scaled = |bytes: u128| {
            let bytes = bytes
                .saturating_mul(capacity.into())
                .checked_div(reported)?;
            u64::try_from(bytes).ok().filter(|_| capacity > 0)
        };
        Some(Self {
            capacity,
            used: scaled(used)?,
            other: scaled(other)?,
        })
    }

    /// The used share of the capacity, in percent, to one decimal.
    pub fn percent(self) -> f64 {
        (self.used as f64 * 1000.0 / self.capacity as f64).round() / 10.0
    }

    /// A percentage of the capacity, in bytes.
    pub(crate) fn level(self, percent: u8) -> u64 {
        self.capacity / 100 * u64::from(percent)
    }
}

/// The kind of the cluster document that holds the watermarks.
pub const WATERMARKS: &str = "watermarks";

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use enfilade_meta::api::heartbeat::DriveHeartbeat;
    use enfilade_meta::api::moves::Subject;
    use enfilade_placement::{Drive, sample};

    use super::*;

    #[test]
    fn drained_drives_do_not_count_in_the_fill_level() {
        let mut root = RootView {
            topology: sample::topology(&[&[1, 1]]),
            ..RootView::default()
        };
        for drive in root.topology.drives.values_mut() {
            drive.capacity = 1000;
        }
        let report = |(drive, used): (&Drive, u64)| DriveReport {
            enclosure: drive.enclosure,
            age: Duration::ZERO,
            beat: DriveHeartbeat::new(drive.id, drive.state, 1000, used),
        };
        let drives = root.topology.drives.values();
        let reports: Vec<DriveReport> = drives.zip([0, 800]).map(report).collect();
        let fill = |root: &RootView| Fill::of(root, &reports).map(|one| (one.used, one.capacity));
        assert_eq!(fill(&root), Some((800, 2000)));
        let (drive, enclosure) = (reports[0].beat.drive, reports[0].enclosure);
        for subject in [Subject::Drive(drive), Subject::Enclosure(enclosure)] {
            root.moves.drains = [subject].into();
            assert_eq!(fill(&root), Some((800, 1000)));
        }
    }
}

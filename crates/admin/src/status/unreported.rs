//! Finds drives that the topology lists as working although their node does not serve them, and
//! enclosure numbers that two nodes use.
//!
//! The root leader keeps one heartbeat for each enclosure. When two nodes share a number, their
//! heartbeats replace each other, so successive samples name disjoint sets of drives.

use std::collections::{BTreeMap, BTreeSet};

use enfilade_meta::api::heartbeat::DriveReport;
use enfilade_placement::{DriveId, EnclosureId, EnclosureState, Topology};

type Drives = BTreeSet<DriveId>;

/// The result of comparing the topology with what nodes report.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct UnreportedDrives {
    /// Drives that the node at their enclosure's address does not report.
    pub(crate) drives: Drives,
    /// Enclosure numbers that two nodes use, with the drives of each node.
    pub(crate) shared: BTreeMap<EnclosureId, [Drives; 2]>,
}

/// The working drives of live enclosures that `reports` leave out.
fn omitted(topology: &Topology, reports: &[DriveReport]) -> Drives {
    let reported = reports.iter().map(|one| (one.enclosure, one.beat.drive));
    let reported: BTreeSet<_> = reported.collect();
    let drives = topology.drives.values().filter(|drive| {
        let enclosure = topology.enclosures.get(&drive.enclosure);
        drive.state.is_served()
            && enclosure.is_some_and(|one| one.state == EnclosureState::Up)
            && !reported.contains(&(drive.enclosure, drive.id))
    });
    drives.map(|drive| drive.id).collect()
}

impl UnreportedDrives {
    /// Compares the topology with `samples` of the heartbeats, oldest first, and with the drives
    /// that the process at each enclosure's address said it serves.
    pub(crate) fn find(
        topology: &Topology,
        samples: &[Vec<DriveReport>],
        served: &BTreeMap<EnclosureId, Drives>,
    ) -> Self {
        let latest = samples.last().map_or(&[][..], Vec::as_slice);
        let mut found = Self {
            drives: omitted(topology, latest),
            shared: BTreeMap::new(),
        };
        let enclosure_of = |drive: &DriveId| topology.enclosure_of(*drive).map(|one| one.id);
        let affected: BTreeSet<_> = found.drives.iter().filter_map(enclosure_of).collect();
        for id in affected {
            let expected = topology.drives.values();
            let expected = expected.filter(|one| one.enclosure == id && one.state.is_served());
            let expected: Drives = expected.map(|drive| drive.id).collect();
            let of_sample = |sample: &Vec<DriveReport>| -> Drives {
                let own = sample.iter().filter(|one| one.enclosure == id);
                own.map(|one| one.beat.drive).collect()
            };
            let direct = served.get(&id);
            let sets = direct.cloned().into_iter();
            let sets = sets.chain(samples.iter().map(of_sample));
            let mut sets = sets.map(|set| &set & &expected).filter(|s| !s.is_empty());
            let Some(first) = sets.next() else { continue };
            let Some(second) = sets.find(|set| set.is_disjoint(&first)) else {
                continue;
            };
            // Gateways reach one of the two nodes only.
            found.drives.retain(|drive| !expected.contains(drive));
            found.drives.extend(&expected - &first);
            found.shared.insert(id, [first, second]);
        }
        found
    }

    /// The reasons for `status`.
    pub(crate) fn reasons(&self, topology: &Topology) -> Vec<String> {
        let mut by_enclosure: BTreeMap<EnclosureId, Drives> = BTreeMap::new();
        for drive in self.drives.iter().filter_map(|id| topology.drives.get(id)) {
            let drives = by_enclosure.entry(drive.enclosure).or_default();
            drives.insert(drive.id);
        }
        let reason = |(id, drives): (&EnclosureId, &Drives)| match self.shared.get(id) {
            Some([first, second]) => format!(
                "two nodes share enclosure number {id}: one serves drives {}, the other drives {}, \
                 and clients reach only one of them; stop the second node, remove `enclosure` from \
                 its node.toml, delete its identity.toml and its metadata folder, and start it: it \
                 joins under a new number with its drives",
                list(first),
                list(second)
            ),
            None => format!(
                "the node of enclosure {id} does not report drives {}: if a second node has \
                 them, two nodes share enclosure number {id} and that one needs a new number (see \
                 docs/operations/deployment.md); otherwise attach them again, or rebuild their \
                 data with `enfilade drive fail`",
                list(drives)
            ),
        };
        by_enclosure.iter().map(reason).collect()
    }
}

fn list(drives: &Drives) -> String {
    let ids: Vec<String> = drives.iter().map(ToString::to_string).collect();
    ids.join(", ")
}

//! The usable space, tolerance and durability before and after a plan.

use std::collections::BTreeMap;

use enfilade_meta::api::class::ClassCatalog;
use enfilade_meta::api::root::RootView;
use enfilade_placement::durability::Hardware;
use enfilade_placement::plan::{Input, Plan};
use enfilade_placement::replicas::{replica_count, tolerates};
use enfilade_placement::{Drive, DriveId, Topology, Volume};

use crate::model::PlanSide;
use crate::status::drives::DriveReports;
use crate::status::space::{self, Spaces};
use crate::status::tally::Tally;
use crate::status::{Facts, durability, survival};

/// The facts by which both sides of a plan are judged.
pub(super) struct Outcome {
    spaces: Spaces,
    catalog: Option<ClassCatalog>,
    hardware: Hardware,
}

impl Outcome {
    pub(super) fn new(facts: &Facts) -> Self {
        Self {
            spaces: Spaces::new(facts, &facts.view.topology, &DriveReports::of(facts)),
            catalog: facts.catalog(),
            hardware: facts.inspection.hardware(),
        }
    }

    pub(super) fn tally<'a>(
        &self,
        topology: &Topology,
        volumes: impl IntoIterator<Item = &'a Volume>,
    ) -> Tally {
        Tally::of(topology, &self.hardware, volumes)
    }

    pub(super) fn describe_present(&self, view: &RootView, tally: &Tally, side: &mut PlanSide) {
        side.usable = self.spaces.cluster.usable;
        side.stranded = self.spaces.capacity.stranded.values().sum();
        let replicas = view.groups().map(|id| view.replicas_of(id).len()).min();
        self.describe(view, &view.topology, (tally, replicas.unwrap_or(0)), side);
    }

    /// Assumes that a new enclosure runs the metadata service.
    pub(super) fn describe_planned(
        &self,
        view: &RootView,
        (input, plan): (&Input<'_>, &Plan),
        tally: &Tally,
        side: &mut PlanSide,
    ) {
        let topology = input.topology;
        let Some(catalog) = &self.catalog else {
            return self.describe(view, topology, (tally, 0), side);
        };
        let mut flows = BTreeMap::<DriveId, (u64, u64)>::new();
        for step in &plan.moves {
            flows.entry(step.to).or_default().0 += step.bytes;
            if let Some(from) = step.from {
                flows.entry(from).or_default().1 += step.bytes;
            }
        }
        let stays =
            |drive: &Drive| topology.is_present(drive.id) && !input.leaving.contains(&drive.id);
        let room = |drive: &Drive| {
            let (arriving, leaving) = flows.get(&drive.id).copied().unwrap_or_default();
            let room = match view.topology.drives.contains_key(&drive.id) {
                true => self.spaces.room_after(drive.id, arriving, leaving),
                false => Some(space::writable(view, drive).saturating_sub(arriving)),
            };
            room.filter(|_| stays(drive))
        };
        let capacity = space::default_capacity(topology, catalog, room);
        (side.usable, side.stranded) = (capacity.usable, capacity.stranded.values().sum());
        let hosts = topology.enclosures.values().filter(|enclosure| {
            let mut drives = topology
                .drives
                .values()
                .filter(|it| it.enclosure == enclosure.id);
            let is_new = !view.topology.enclosures.contains_key(&enclosure.id);
            (is_new || !enclosure.meta_address.is_empty()) && drives.any(stays)
        });
        let hosts = match view.replicas.most {
            0 => hosts.count(),
            most => hosts.count().min(most as usize),
        };
        let replicas = replica_count(catalog.strongest_profile().m(), hosts);
        self.describe(view, topology, (tally, replicas), side);
    }

    fn describe(
        &self,
        view: &RootView,
        topology: &Topology,
        (tally, replicas): (&Tally, usize),
        side: &mut PlanSide,
    ) {
        side.durability = durability::durability(view, topology, &self.hardware, tally);
        let survives = |data| survival::with_metadata(data, view, tolerates(replicas));
        side.survives = tally.tolerance.map(survives);
    }
}

//! Judges the storage classes against the present hardware.

mod suggestions;
mod unmet;
mod widening;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use enfilade_host::plural::counted;
use enfilade_meta::api::class::{BucketStorage, Class, ClassCatalog, STANDARD};
use enfilade_meta::api::moves::Subject;
use enfilade_meta::api::root::RootView;
use enfilade_meta::api::space::is_full_for;
use enfilade_placement::capacity::Rooms;
use enfilade_placement::choose::FILL_LIMIT_PERCENT;
use enfilade_placement::intent::{ClassHardware, ClassIntent, MetadataHosts, Unmet, overhead};
use enfilade_placement::replicas::{REPLICAS_MAX, tolerates};
use enfilade_placement::units::ByteSize;
use enfilade_placement::{Drive, DriveState, EnclosureId, EnclosureState, PoolId};

use super::drives::DriveReports;
use super::space::{self, Spaces};
use super::{Facts, durability, present_state, survival};
use crate::model;
use crate::model::classes::{ClassInfo, ClassList, PoolInfo};

/// The classes of a cluster, with the facts to judge them by.
pub(crate) struct ClassReview<'a> {
    /// The classes and pools to judge. Replace it to preview a change.
    pub(crate) catalog: ClassCatalog,
    facts: &'a Facts,
    view: Cow<'a, RootView>,
    spaces: Spaces,
}

impl<'a> ClassReview<'a> {
    /// `None` until the cluster is bootstrapped.
    pub(crate) fn new(facts: &'a Facts, processes: &[model::Process]) -> Option<Self> {
        let view = present_state(&facts.view, &facts.unreported, processes);
        Some(Self {
            catalog: facts.catalog()?,
            spaces: Spaces::new(facts, &view.topology, &DriveReports::of(facts)),
            facts,
            view,
        })
    }

    /// All classes, pools and suggestions.
    pub(crate) fn list(&self) -> ClassList {
        let in_use: BTreeSet<_> = self.catalog.classes().map(Class::kind).collect();
        let listed = self.catalog.classes_with_removed().filter(|class| {
            !class.removed || (self.stored_bytes(class) > 0 && !in_use.contains(&class.kind()))
        });
        let mut buckets = self.buckets();
        let describe = |class: &Class| ClassInfo {
            buckets: buckets.remove(&class.name).unwrap_or_default(),
            ..self.judge(class)
        };
        let classes: Vec<_> = listed.map(describe).collect();
        ClassList {
            suggestions: suggestions::find(self, &classes),
            pools: self.pools(),
            classes,
        }
    }

    /// Describes a class, which need not be in the catalog.
    pub(crate) fn describe(&self, class: &Class) -> ClassInfo {
        ClassInfo {
            buckets: self.buckets().remove(&class.name).unwrap_or_default(),
            ..self.judge(class)
        }
    }

    /// The label of a pool; `None` for the pool of all drives.
    fn label(&self, pool: PoolId) -> Option<&str> {
        self.catalog.pool(pool).map(|pool| pool.label.as_str())
    }

    /// Explains why a class in `pool` is not possible. Missing hardware may only be down.
    pub(crate) fn explain(&self, unmet: Unmet, intent: &ClassIntent, pool: PoolId) -> String {
        let cause = unmet::explain(unmet, intent, self.label(pool));
        let known = self.view.topology.drives.values().filter(|drive| {
            drive.state != DriveState::Replaced && self.catalog.admits(pool, drive.id)
        });
        let away = known.count().saturating_sub(self.drives(pool).len());
        if away == 0 || !matches!(unmet, Unmet::Hardware(_)) {
            return cause;
        }
        let drives = counted(away, "of its drives is", "of its drives are");
        format!("{cause}, while {drives} out of service or being drained")
    }

    /// An upper bound on the object bytes in the volumes of a class.
    pub(crate) fn stored_bytes(&self, class: &Class) -> u64 {
        let totals = self.facts.tally.kinds.get(&class.kind());
        totals.map_or(0, |totals| totals.bytes)
    }

    /// An upper bound on the bytes of a pool's shards that are on drives outside the pool.
    pub(crate) fn misplaced_bytes(&self, pool: PoolId) -> u64 {
        let kinds = self.facts.tally.kinds.iter();
        let of_pool = kinds.filter(|(kind, _)| kind.pool == pool);
        let shards = of_pool.flat_map(|(_, totals)| &totals.pooled_shards);
        let outside = shards.filter(|(drive, _)| !self.catalog.admits(pool, **drive));
        outside.map(|(_, bytes)| bytes).sum()
    }

    /// The hardware that a class in `pool` can use. Repair times are those of full drives, so that
    /// a class does not lose its durability merely by being used.
    pub(crate) fn resources(&self, pool: PoolId) -> ClassHardware {
        let drives = self.drives(pool);
        let mut per_enclosure: BTreeMap<EnclosureId, usize> = BTreeMap::new();
        for drive in &drives {
            *per_enclosure.entry(drive.enclosure).or_default() += 1;
        }
        let count = drives.len().max(1) as u64;
        let capacity = drives.iter().map(|drive| drive.capacity / count);
        let full = capacity.sum::<u64>() / 100 * FILL_LIMIT_PERCENT;
        let all = durability::present(&self.view.topology)
            .iter()
            .sum::<usize>() as u64;
        let speed = durability::rebuild_speed(&self.view).within(count, all);
        let drives = Vec::from_iter(per_enclosure.into_values());
        let times = speed.times(self.catalog.standard().profile, &drives, full);
        ClassHardware {
            rates: durability::rates(&self.view, times),
            rebuilds: Some((speed, full)),
            drives,
            metadata: self.metadata_hosts(),
        }
    }

    /// The drives of a pool that are in service and will stay.
    fn drives(&self, pool: PoolId) -> Vec<&Drive> {
        let topology = &self.view.topology;
        let leaving = self.view.moves.leaving(topology);
        let usable = topology.drives.values().filter(|drive| {
            topology.is_present(drive.id)
                && drive.state != DriveState::Returned
                && !leaving.contains(&drive.id)
                && self.catalog.admits(pool, drive.id)
        });
        usable.collect()
    }

    /// The drives that are in service and will stay, as if they were empty.
    fn empty_rooms(&self, pool: PoolId) -> Rooms {
        let staying = BTreeSet::from_iter(self.drives(PoolId::ANY).iter().map(|drive| drive.id));
        let room = |drive: &Drive| {
            (staying.contains(&drive.id)).then(|| space::writable(&self.view, drive))
        };
        space::rooms(&self.view.topology, (&self.catalog, pool), room)
    }

    fn is_single_process(&self) -> bool {
        survival::is_single_process(&self.view.topology)
    }

    /// A single process is judged as if it had all replicas, so that classes can be tried on it.
    pub(crate) fn metadata_hosts(&self) -> MetadataHosts {
        let drains = &self.view.moves.drains;
        let hosts = self.view.topology.enclosures.values().filter(|enclosure| {
            !enclosure.meta_address.is_empty()
                && enclosure.state != EnclosureState::Out
                && !drains.contains(&Subject::Enclosure(enclosure.id))
        });
        MetadataHosts {
            enclosures: match self.is_single_process() {
                true => REPLICAS_MAX,
                false => hosts.count(),
            },
            widest_m: self.catalog.strongest_profile().m(),
            most: self.view.replicas.most as usize,
        }
    }

    /// The names of the buckets of each class.
    fn buckets(&self) -> BTreeMap<String, Vec<String>> {
        let mut buckets: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for bucket in self.view.buckets.values() {
            let Ok(BucketStorage { class, .. }) =
                BucketStorage::of(&self.facts.documents, bucket.id)
            else {
                continue;
            };
            let class = class.unwrap_or_else(|| self.catalog.default_class().name.clone());
            buckets.entry(class).or_default().push(bucket.name.clone());
        }
        buckets
    }

    /// Describes a class, except for its buckets.
    fn judge(&self, class: &Class) -> ClassInfo {
        let (profile, label) = (class.profile, self.label(class.pool));
        let (drives, resources) = (self.drives(class.pool), self.resources(class.pool));
        let protection = resources.protection(profile);
        let totals = self.facts.tally.kinds.get(&class.kind());
        let of_volumes = totals.and_then(|totals| totals.least_survived);
        let survives = protection.enclosures.min(of_volumes.unwrap_or(usize::MAX));
        let unwritable = self.unwritable(class, drives.len());
        let unmet = match resources.check(profile, &class.intent) {
            Err(unmet) => Some(self.explain(unmet, &class.intent, class.pool)),
            Ok(()) if survives < class.intent.survive_enclosures.map_or(0, usize::from) => {
                Some(format!(
                    "some of its volumes survive the loss of only {} until they are repaired or \
                     spread; see `enfilade rebalance status`",
                    counted(survives, "enclosure", "enclosures")
                ))
            }
            Ok(()) => None,
        };
        let unmet = unmet.map(|cause| match class.intent.is_empty() {
            true => format!("lacks drives for full redundancy: {cause}"),
            false => format!("no longer meets its intent: {cause}"),
        });
        let writable = unwritable.is_none() && !class.removed;
        let room = |drive: &Drive| self.spaces.room(drive.id);
        let rooms = space::rooms(&self.view.topology, (&self.catalog, class.pool), room);
        let usable_bytes = self.empty_rooms(class.pool).capacity(profile).usable;
        ClassInfo {
            name: class.name.clone(),
            profile: profile.to_string(),
            overhead: (overhead(profile) * 1e3).round() / 1e3,
            pool: label.map(str::to_owned),
            compression: class.compression,
            intent: class.intent.into(),
            survives_enclosures: survives,
            nines: (protection.nines * 100.0).floor() / 100.0,
            drives: drives.len(),
            enclosures: resources.drives.len(),
            usable_bytes,
            available_bytes: u64::from(writable) * rooms.capacity(profile).usable.min(usable_bytes),
            stored_bytes: self.stored_bytes(class),
            writable,
            meets_intent: unmet.is_none(),
            problems: unwritable.into_iter().chain(unmet).collect(),
            notes: self.notes(class, &resources),
            buckets: Vec::new(),
            removed: class.removed,
            default: class.name == self.catalog.default_class().name,
        }
    }

    fn unwritable(&self, class: &Class, drives: usize) -> Option<String> {
        let (needed, reports) = (class.profile.ack_floor(), &self.facts.reports);
        if drives < needed {
            return Some(format!(
                "cannot take writes: a write needs {needed} drives, but it has {drives} in service"
            ));
        }
        is_full_for(&self.view, &self.catalog, class.kind(), reports).then(|| {
            "cannot take writes: its drives are full; delete objects or add drives".to_owned()
        })
    }

    /// The limits on a class's protection that its intent does not cover.
    fn notes(&self, class: &Class, resources: &ClassHardware) -> Vec<String> {
        let (profile, mut notes) = (class.profile, Vec::new());
        if self.catalog.is_superseded(class) {
            let default = &self.catalog.default_class().name;
            notes.push(format!(
                "new data that names it is stored in the default class, {default}"
            ));
        }
        let (enclosures, width) = (resources.drives.len(), profile.width());
        let survived = resources.protection(profile).enclosures;
        let lost = counted(survived, "enclosure", "enclosures");
        if enclosures < width {
            notes.push(format!(
                "it survives the loss of {lost}, because its {width} fragments share {}",
                counted(enclosures, "enclosure", "enclosures")
            ));
        } else if survived < profile.m() {
            notes.push(format!(
                "it survives the loss of {lost}, because the metadata has too few replicas for more"
            ));
        }
        let replicas = self.view.groups().map(|id| self.view.replicas_of(id).len());
        let tolerated = replicas.min().map_or(0, tolerates);
        if tolerated < survived && !self.is_single_process() {
            notes.push(format!(
                "until the cluster has added metadata replicas, it survives the loss of only {}",
                counted(tolerated, "enclosure", "enclosures")
            ));
        }
        let hardware = self.facts.inspection.hardware();
        let mut shared = durability::shared_hardware(&self.view.topology, &hardware);
        if self.is_single_process() {
            shared.push("the metadata has only 1 replica".to_owned());
        }
        if !shared.is_empty() {
            notes.push(format!(
                "these figures assume that enclosures fail independently, but {}",
                shared.join("; ")
            ));
        }
        notes
    }

    fn pools(&self) -> Vec<PoolInfo> {
        let mut pools = Vec::new();
        for pool in self.catalog.pools() {
            let known = pool.drives.iter();
            let known = known.filter_map(|id| self.view.topology.drives.get(id));
            let drives = known.filter(|drive| drive.state != DriveState::Replaced);
            let enclosures: BTreeSet<_> = drives.clone().map(|drive| drive.enclosure).collect();
            let used = drives.clone().map(|drive| self.spaces.of(drive.id).used);
            pools.extend((!enclosures.is_empty()).then(|| PoolInfo {
                label: pool.label.clone(),
                drives: drives.clone().count(),
                enclosures: enclosures.len(),
                raw_bytes: drives.map(|drive| drive.capacity).sum(),
                used_bytes: used.sum(),
            }));
        }
        pools
    }

    /// Adds the classes to a status. A class that cannot take writes makes the cluster unhealthy.
    pub(super) fn report(&self, status: &mut model::Status) {
        let list = self.list();
        let default = self.catalog.default_class();
        let takes_writes =
            |class: &&ClassInfo| !class.removed && (class.default || class.name != STANDARD);
        for class in list.classes.iter().filter(takes_writes) {
            let subject = format!("class {}", class.name);
            let mut problems = class.problems.iter().map(|it| format!("{subject} {it}"));
            let unwritable = (!class.writable).then(|| problems.next()).flatten();
            // Another reason covers the space of the whole cluster.
            if !class.default || class.drives < default.profile.ack_floor() {
                let finding = |it| super::codes::CLASS_UNWRITABLE.of(&subject, it);
                status.findings.extend(unwritable.map(finding));
            }
            if class.name != STANDARD || !self.catalog.standard().intent.is_empty() {
                let finding = |it| super::codes::CLASS_BELOW_INTENT.of(&subject, it);
                status.findings.extend(problems.map(finding));
            }
        }
        for pool in self.catalog.pools() {
            let (label, bytes) = (&pool.label, self.misplaced_bytes(pool.id));
            status.add(
                super::codes::POOL_MISPLACED,
                (bytes > 0).then(|| {
                    format!(
                        "up to {} of the data of pool {label} is on drives without that label: it \
                     moves once the pool has enough space and enclosures",
                        ByteSize::bytes(bytes)
                    )
                }),
            );
        }
        (status.classes, status.class_suggestions) = (list.classes, list.suggestions);
    }
}

#[cfg(test)]
mod tests;

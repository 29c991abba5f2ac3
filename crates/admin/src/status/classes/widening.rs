//! Chooses a wider profile for a class, and compares it with the present one.

use std::collections::BTreeSet;

use enfilade_gateway::remotes;
use enfilade_meta::api::class::Class;
use enfilade_meta::api::space::is_full_for;
use enfilade_placement::replicas::tolerates;
use enfilade_placement::{EnclosureState, Profile, VolumeKind};

use super::ClassReview;
use crate::model::classes::ClassOutlook;
use crate::status::survival;

/// The names of all classes and remotes, in upper case.
pub(crate) struct TakenNames(BTreeSet<String>);

impl TakenNames {
    /// Takes the first free one of `WIDE`, `WIDE_2` and so on.
    pub(crate) fn next_free(&mut self) -> String {
        let (mut name, mut number) = ("WIDE".to_owned(), 1);
        while !self.0.insert(name.clone()) {
            number += 1;
            name = format!("WIDE_{number}");
        }
        name
    }
}

impl ClassReview<'_> {
    pub(crate) fn taken_names(&self) -> TakenNames {
        let remotes = remotes::all(&self.facts.documents).into_iter();
        let names = self
            .catalog
            .classes_with_removed()
            .map(|one| one.name.clone());
        let names = names.chain(remotes.map(|remote| remote.name));
        TakenNames(names.map(|name| name.to_ascii_uppercase()).collect())
    }

    /// Whether shards or enclosures are missing. Profiles would then be compared on too little
    /// hardware.
    pub(crate) fn is_degraded(&self) -> bool {
        let mut enclosures = self.view.topology.enclosures.values();
        self.facts.tally.health.missing_members > 0
            || enclosures.any(|enclosure| enclosure.state >= EnclosureState::Down)
    }

    /// Whether the drives below the fill limit can take a volume of `profile` in the class's pool.
    pub(crate) fn can_open(&self, class: &Class, profile: Profile) -> bool {
        let kind = VolumeKind {
            profile,
            pool: class.pool,
        };
        !is_full_for(&self.view, &self.catalog, kind, &self.facts.reports)
    }

    /// The profile with the most usable space that lowers no tolerance of `class`.
    pub(crate) fn widest(&self, class: &Class) -> Option<Profile> {
        let resources = self.resources(class.pool);
        (self.empty_rooms(class.pool)).widest(&resources, class.profile, &class.intent)
    }

    /// The reason that `profile` is worse than that of `class`, if it is.
    pub(crate) fn objection(&self, class: &Class, profile: Profile) -> Option<String> {
        let before = self.outlook(class);
        let after = self.outlook(&Class {
            profile,
            ..class.clone()
        });
        let (old, new) = (before.survives, after.survives);
        if new.drives < old.drives
            || new.enclosures < old.enclosures
            || (old.chain_cut && !new.chain_cut)
        {
            return Some(format!(
                "profile {profile} survives the loss of {new}, but {} that of {old}",
                class.profile
            ));
        }
        let is_roomier = after.usable_bytes > before.usable_bytes;
        (!is_roomier).then(|| {
            format!(
                "profile {profile} gives no more usable space than {}",
                class.profile
            )
        })
    }

    /// The figures of a class, which need not be in the catalog.
    pub(crate) fn outlook(&self, class: &Class) -> ClassOutlook {
        let (resources, rooms) = (self.resources(class.pool), self.empty_rooms(class.pool));
        let profile = class.profile;
        let replicas = tolerates(resources.metadata.replicas(profile));
        let times = resources.rebuilds;
        let times = times.map(|(speed, bytes)| speed.times(profile, &resources.drives, bytes));
        let rounded = |number: f64| (number * 100.0).floor() / 100.0;
        ClassOutlook {
            class: class.name.clone(),
            profile: profile.to_string(),
            usable_bytes: rooms.capacity(profile).usable,
            survives: survival::with_metadata(rooms.tolerance(profile), &self.view, replicas),
            nines: rounded(resources.protection(profile).nines),
            drive_rebuild_hours: times.map_or(0.0, |times| rounded(times.drive_hours)),
            enclosure_rebuild_hours: times.map_or(0.0, |times| rounded(times.enclosure_hours)),
        }
    }
}

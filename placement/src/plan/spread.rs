//! Counts spread violations for a plan's summary.

use super::Violations;
use super::sites::{Role, Sites};
use super::table::Table;
use super::tally::{Tally, is_doubled};
use crate::profile::Profile;

/// The profile's limit on members per chain, as in [`crate::spread::wanted`].
fn wanted_in_chain(sites: &Sites, profile: Profile) -> usize {
    let there = |enclosures: &&Vec<u32>| {
        let drives = enclosures
            .iter()
            .flat_map(|e| &sites.drives_in[*e as usize]);
        drives.into_iter().any(|d| sites.role(*d) != Role::Lost)
    };
    let chains = sites.enclosures_in.iter().filter(there).count();
    let share = profile.width().div_ceil(chains.max(1));
    share.max(profile.m())
}

/// Counts violations in the original placement if `first`, otherwise in the current one. Lost
/// members are ignored.
pub(crate) fn violated(sites: &Sites, table: &Table, first: bool) -> Violations {
    let profiles = table.profiles.iter();
    let wanted: Vec<(usize, usize)> = profiles
        .map(|profile| (wanted_in_chain(sites, *profile), profile.m()))
        .collect();
    let mut violated = Violations::default();
    let mut tally = Tally::new(sites);
    for volume in 0..table.len() {
        let members = match first {
            true => table.origins(volume),
            false => table.members(volume),
        };
        let worst = tally.worst(members, |drive| sites.role(drive) != Role::Lost);
        let (chain, m) = wanted[table.profile(volume)];
        violated.drive += usize::from(worst.enclosure > 1 && is_doubled(members));
        violated.enclosure += usize::from(worst.enclosure > 1);
        violated.one_enclosure_loses += usize::from(worst.enclosure > m);
        violated.chain += usize::from(worst.chain > chain);
    }
    violated
}

//! The merged inventories of a volume's members, and whether they are complete (PROTOCOLS 22).

use std::collections::{BTreeMap, BTreeSet};

use enfilade_meta::api::record::Layout;
use enfilade_meta::api::root::RootView;
use enfilade_placement::{BlobId, DriveId, DriveState, EnclosureState, Profile, Volume};

use crate::api::read::{Completeness, InventoryBlob};
use crate::api::shape::Shape;

/// One page of the members' inventories.
pub(crate) struct PeerInventory {
    pub(crate) blobs: Vec<InventoryBlob>,
    /// The last blob that every member's page covers; `None` on the final page.
    pub(crate) end: Option<BlobId>,
    /// The completeness of each member that responded.
    pub(crate) knows: BTreeMap<usize, Completeness>,
}

impl PeerInventory {
    /// The members with at least the given completeness.
    pub(crate) fn at_least(&self, least: Completeness) -> BTreeSet<usize> {
        let those = self.knows.iter().filter(|(_, knows)| **knows >= least);
        those.map(|(member, _)| *member).collect()
    }

    /// Whether this page lists every blob, up to its end, that has fragments in `member`.
    ///
    /// A member that is complete only for referenced blobs may have lost one that is committed
    /// later, so it cannot vouch alone. It does count towards k members: then at most m are
    /// unaccounted for, and a missed blob would have been lost m+1 times.
    pub(crate) fn names_all(&self, profile: Profile, member: usize) -> bool {
        know_all(profile, member, &self.at_least(Completeness::All))
            || self.at_least(Completeness::Referenced).len() >= profile.k()
    }

    /// Whether waiting cannot reveal more: at least k members responded, so did all that are not
    /// `given_up`, and none is in doubt.
    pub(crate) fn is_final(&self, profile: Profile, given_up: &BTreeSet<usize>) -> bool {
        let is_in_doubt = |knows: &Completeness| *knows == Completeness::InDoubt;
        self.knows.len() >= profile.k()
            && self.has_all_but(profile, given_up)
            && !self.knows.values().any(is_in_doubt)
    }

    /// Whether every other member responded, except those that are `given_up`.
    pub(crate) fn has_all_but(&self, profile: Profile, given_up: &BTreeSet<usize>) -> bool {
        (&self.at_least(Completeness::Part) | given_up).len() + 1 == profile.width()
    }

    /// No blobs, from members that know all and from others that know less.
    #[cfg(test)]
    pub(crate) fn of(complete: &[usize], less: Completeness, others: &[usize]) -> Self {
        let complete = complete.iter().map(|member| (*member, Completeness::All));
        let others = others.iter().map(|member| (*member, less));
        Self {
            blobs: Vec::new(),
            end: None,
            knows: complete.chain(others).collect(),
        }
    }
}

/// The members, other than `own`, that are not waited for: vacant, out, replaced, or being rebuilt.
pub(crate) fn given_up(view: &RootView, volume: &Volume, own: u8) -> BTreeSet<usize> {
    let gone = |member: u8, id: DriveId| {
        let drive = view.topology.drives.get(&id);
        let enclosure = view.topology.enclosure_of(id);
        let rebuilt = view.moves.intent(volume.id, member).is_some();
        enclosure.is_some_and(|one| one.state == EnclosureState::Out)
            || drive.is_some_and(|drive| drive.state == DriveState::Replaced)
            || (rebuilt && drive.is_some_and(|drive| !drive.state.is_served()))
    };
    let members = (0..=u8::MAX).zip(&volume.members);
    let others = members.filter(|(member, _)| *member != own);
    let gone = others.filter(|(member, drive)| drive.is_none_or(|id| gone(*member, id)));
    gone.map(|(member, _)| usize::from(member)).collect()
}

/// Whether the `complete` members together list every blob that has fragments in `member`. A small
/// blob stores one data fragment and all parity, so one member may be enough, although decoding a
/// large blob needs k.
pub(crate) fn know_all(profile: Profile, member: usize, complete: &BTreeSet<usize>) -> bool {
    (0..profile.k()).all(|index| {
        let small = Shape {
            blob: BlobId::new(index as u128),
            profile,
            layout: Layout::Shortened,
        };
        let mut stored = small.stored();
        !small.stores(member) || stored.any(|other| complete.contains(&other))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn k_others_know_every_blob_and_one_does_that_has_parity() {
        let profile = Profile::new(4, 2).unwrap();
        let know = |member, complete: &[usize]| {
            know_all(profile, member, &complete.iter().copied().collect())
        };
        for member in 0..6 {
            let others: Vec<usize> = (0..6).filter(|other| *other != member).collect();
            for left_out in &others {
                let k: Vec<usize> = others.iter().copied().filter(|o| o != left_out).collect();
                assert!(know(member, &k), "{member} {k:?}");
            }
            let parity = if member == 5 { 4 } else { 5 };
            assert!(know(member, &[parity]), "{member}");
            assert!(!know(member, &[]), "{member}");
        }
        // Small blobs of 0 may be on 0, 4 and 5 only; those of 1 store nothing in 0.
        assert!(!know(0, &[1, 2, 3]) && !know(4, &[1, 2, 3]));
        assert!(know(4, &[0, 1, 2, 3]));
    }

    #[test]
    fn a_member_that_knows_what_is_referenced_counts_among_k_and_not_alone() {
        let profile = Profile::new(4, 2).unwrap();
        let names_all = |complete: &[usize], less, others: &[usize]| {
            PeerInventory::of(complete, less, others).names_all(profile, 5)
        };
        assert!(names_all(&[0, 1, 2], Completeness::Referenced, &[3]));
        assert!(names_all(&[0, 1, 3], Completeness::Referenced, &[4]));
        assert!(names_all(&[], Completeness::Referenced, &[0, 1, 2, 3]));
        assert!(!names_all(&[0, 1], Completeness::Referenced, &[4]));
        assert!(!names_all(&[0, 1, 2], Completeness::InDoubt, &[3]));
        assert!(!names_all(&[0, 1, 2], Completeness::Part, &[3]));
    }
}

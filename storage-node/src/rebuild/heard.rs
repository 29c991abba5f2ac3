//! What the members of a volume told, and whether that is all that there is (PROTOCOLS 22).

use std::collections::{BTreeMap, BTreeSet};

use enfilade_cluster::api::record::Layout;
use enfilade_placement::{BlobId, Profile};

use crate::api::read::{Completeness, InventoryBlob};
use crate::api::shape::Shape;

/// What members hold of some blobs.
pub(crate) struct PeerInventory {
    pub(crate) blobs: Vec<InventoryBlob>,
    /// The last blob that this tells of all; none: there are no more.
    pub(crate) end: Option<BlobId>,
    /// The members that answered.
    pub(crate) knows: BTreeMap<usize, Completeness>,
}

impl PeerInventory {
    /// The members that know so much, or more.
    pub(crate) fn at_least(&self, least: Completeness) -> BTreeSet<usize> {
        let those = self.knows.iter().filter(|(_, knows)| **knows >= least);
        those.map(|(member, _)| *member).collect()
    }

    /// Whether this names every blob, up to its end, that stores anything in another member.
    ///
    /// One that only knows what is referenced may have lost a blob that is committed later, so it
    /// does not stand in for others. It counts among k: then at most m members are not heard, and
    /// a blob that is missed was lost m+1 times.
    pub(crate) fn names_all(&self, profile: Profile, member: usize) -> bool {
        know_all(profile, member, &self.at_least(Completeness::All))
            || self.at_least(Completeness::Referenced).len() >= profile.k()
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

/// Whether members that know all that they were given would know of every blob that stores anything
/// in another one. A small blob has one of the data fragments, and all parity: one member may know
/// enough, where big blobs need k.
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

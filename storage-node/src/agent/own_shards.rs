//! This node's shards of the volumes in the root view. Finding them takes a pass over the open
//! volumes of the whole cluster, which the periodic workers must not repeat.

use std::sync::Arc;

use enfilade_meta::api::root::RootView;
use enfilade_placement::{DriveId, Volume};

use crate::engine::ShardKey;

/// The shards for one revision of the root state and one set of drives.
#[derive(Default)]
pub(super) struct OwnShards {
    revision: u64,
    drives: Vec<DriveId>,
    shards: Arc<[(ShardKey, Volume, DriveId)]>,
}

impl OwnShards {
    /// Returns the shards on the sorted `drives`, each with its volume and drive.
    pub(super) fn of(
        &mut self,
        view: &RootView,
        drives: Vec<DriveId>,
    ) -> Arc<[(ShardKey, Volume, DriveId)]> {
        if self.revision != view.revision || self.drives != drives {
            let mut shards = Vec::new();
            for volume in view.volumes.values() {
                for (member, drive) in volume.present() {
                    if let (Ok(_), Ok(member)) = (drives.binary_search(&drive), member.try_into()) {
                        let key = ShardKey {
                            volume: volume.id,
                            member,
                        };
                        shards.push((key, volume.clone(), drive));
                    }
                }
            }
            (self.revision, self.drives, self.shards) = (view.revision, drives, shards.into());
        }
        Arc::clone(&self.shards)
    }
}

#[cfg(test)]
mod tests {
    use enfilade_placement::{Epoch, Profile, VolumeId, VolumeState};

    use super::*;

    #[test]
    fn the_shards_are_found_again_only_for_a_new_revision_or_other_drives() {
        let [one, two] = [1, 2].map(DriveId::new);
        let volume = Volume {
            id: VolumeId::new(1),
            profile: Profile::new(2, 1).unwrap(),
            members: vec![Some(one), Some(two), None],
            epoch: Epoch::FIRST,
            state: VolumeState::Open,
            bytes: 0,
            violation: false,
        };
        let mut view = RootView {
            revision: 1,
            volumes: [(volume.id, volume)].into(),
            ..RootView::default()
        };
        let mut own = OwnShards::default();
        let first = own.of(&view, vec![two]);
        assert_eq!((first.len(), first[0].0.member), (1, 1));
        assert!(Arc::ptr_eq(&first, &own.of(&view, vec![two])));
        assert_eq!(own.of(&view, vec![one, two]).len(), 2);
        view.volumes.clear();
        view.revision += 1;
        assert!(own.of(&view, vec![one, two]).is_empty());
    }
}

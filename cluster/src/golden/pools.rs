//! The command and the ids of volumes in pools, which level 2 added.

use enfilade_meta::api::root::RootCommand;
use enfilade_placement::{DriveId, PoolId, VolumeId};

use super::Lines;
use super::samples::profile;

#[test]
fn pooled_volumes_keep_their_encoding() {
    let (mut lines, pool) = (Lines::default(), PoolId::new(200));
    let open = RootCommand::OpenPoolVolume {
        pool,
        profile: profile(),
        members: vec![Some(DriveId::new(1)), None],
        violation: true,
    };
    lines.add("open-pool-volume", &open);
    lines.add("pool-volume-id", &VolumeId::in_pool(pool, 300).unwrap());
    lines.compare("level2-pools.txt");
}

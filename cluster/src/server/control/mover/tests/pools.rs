//! Moves of pooled volumes, next to volumes that may use any drive (PROTOCOLS 21).

use enfilade_meta::api::class::Pool;
use enfilade_placement::PoolId;

use super::*;

const FAST: PoolId = PoolId::new(1);

impl Leader {
    fn label(&mut self, drives: &[u128]) {
        let pool = Pool {
            id: FAST,
            label: "fast".to_owned(),
            drives: drives.iter().copied().map(DriveId::new).collect(),
        };
        let profile = self.catalog.standard().profile;
        self.catalog = Arc::new(ClassCatalog::from_parts(profile, [], [pool]));
    }

    async fn pooled_drives(&self) -> Vec<u128> {
        let mut volumes = self.volumes().await;
        volumes.retain(|volume| volume.id.pool() == FAST);
        let members = volumes.iter().flat_map(Volume::present);
        let drives: BTreeSet<u128> = members.map(|(_, drive)| drive.get()).collect();
        drives.into_iter().collect()
    }
}

#[tokio::test(start_paused = true)]
async fn shards_follow_their_label_and_are_rebuilt_outside_a_pool_that_has_no_drive_left() {
    let mut leader = Leader::new(7, 10).await;
    let first = [100, 200, 300, 400, 500, 600];
    leader.label(&first);
    // More than one page.
    for _ in 0..9 {
        let open = RootCommand::OpenPoolVolume {
            pool: FAST,
            profile: Profile::new(4, 2).unwrap(),
            members: first.map(|drive| Some(DriveId::new(drive))).into(),
            violation: false,
        };
        leader.add_sealed(open).await;
    }
    leader.settle().await;
    assert_eq!(leader.pooled_drives().await, first);

    let second = [101, 200, 300, 400, 500, 600];
    leader.label(&second);
    leader.settle().await;
    assert_eq!(leader.pooled_drives().await, second);

    leader.set_enclosure(6, EnclosureState::Out).await;
    leader.settle().await;
    let drives = leader.pooled_drives().await;
    assert_eq!(drives[..5], second[..5]);
    assert!(drives[5..].iter().all(|id| id / 100 == 7), "{drives:?}");
    assert_eq!(leader.view().await.moves.plan.unplaced, 0);

    let third = [101, 200, 300, 400, 500, 703];
    leader.label(&third);
    leader.settle().await;
    assert_eq!(leader.pooled_drives().await, third);
}

//! Plans for a cluster to which more has been written than it can hold (PROTOCOLS 15).

use enfilade_meta::api::heartbeat::{DriveHeartbeat, Heartbeat, ShardHeartbeat};
use enfilade_placement::Incarnation;

use super::*;

const CAPACITY: u64 = 1 << 40;
const LIMIT: u64 = CAPACITY / 100 * MOVE_LIMIT_PERCENT;
/// The size of each shard when it was sealed. A drive has about nine.
const WRITTEN: u64 = CAPACITY / 4;
const LOST: DriveId = DriveId::new(100);

/// The live size of a member.
type Size = fn(VolumeId, usize) -> u64;

/// Three volumes are dense, which fits on one drive, and the others are nearly empty.
fn uneven(volume: VolumeId, _: usize) -> u64 {
    match volume.get() % 13 {
        0 => WRITTEN,
        _ => SHARD,
    }
}

impl Leader {
    async fn aged() -> Self {
        let mut leader = Self::new(7, 40).await;
        for volume in leader.volumes().await {
            let fenced = RootCommand::VolumeFenced {
                volume: volume.id,
                epoch: volume.epoch,
                member: 0,
                bytes: WRITTEN,
            };
            leader.command(fenced).await.unwrap();
        }
        leader
    }

    /// Heartbeats of drives that hold their shards and `dead` bytes. Returns the highest usage.
    async fn hear_usage(&mut self, size: Size, dead: u64) -> u64 {
        let mut used = BTreeMap::<DriveId, u64>::new();
        for volume in self.volumes().await {
            for (member, drive) in volume.present() {
                *used.entry(drive).or_default() += size(volume.id, member);
            }
        }
        self.beats.clear();
        let topology = self.view().await.topology;
        let drives = topology.drives.values();
        for drive in drives.filter(|drive| topology.is_present(drive.id)) {
            let beat = Heartbeat {
                cluster: ClusterId::new(1),
                incarnation: Incarnation::new(1),
                enclosure: drive.enclosure,
                drives: Vec::new(),
                shards: Vec::new(),
                leaves: false,
            };
            let logs = used.get(&drive.id).copied().unwrap_or(0).max(dead);
            let (_, beat) = (self.beats.entry(drive.enclosure)).or_insert((self.now, beat));
            beat.drives.push(DriveHeartbeat {
                logs,
                ..DriveHeartbeat::new(drive.id, drive.state, CAPACITY, logs)
            });
        }
        used.into_values().max().unwrap_or(0)
    }

    /// The live sizes of the shards on the drives that are present.
    async fn hear_sizes(&self, size: Size) {
        let topology = self.view().await.topology;
        for volume in self.volumes().await {
            for (member, _) in volume.present().filter(|one| topology.is_present(one.1)) {
                let bytes = size(volume.id, member);
                let shard = ShardHeartbeat::live_size(volume.id, member.try_into().unwrap(), bytes);
                self.sizes.lock().hear(&shard, self.now);
            }
        }
    }

    /// Runs for two minutes, in which no drive may exceed the limit. Nodes that have reported sizes
    /// keep doing so.
    async fn run(&mut self, size: Size) {
        let reports = self.sizes.lock().since().is_some();
        for turn in 0..20 {
            if reports {
                self.hear_sizes(size).await;
            }
            let fullest = self.hear_usage(size, 0).await;
            assert!(fullest <= LIMIT, "{fullest} bytes before turn {turn}");
            self.turn().await;
        }
    }

    async fn is_rebuilt(&self) -> bool {
        !self.shards().await.contains_key(&LOST)
    }
}

#[tokio::test(start_paused = true)]
async fn a_drive_that_died_before_the_deletes_is_rebuilt_at_the_size_of_the_other_members() {
    for new_leader in [false, true] {
        let mut leader = Leader::aged().await;
        leader.hear_sizes(|_, _| WRITTEN).await;
        leader.set_drive(LOST.get(), DriveState::Replaced).await;
        leader.settle().await;
        assert!(leader.view().await.moves.plan.unplaced > 0);
        if new_leader {
            (leader.keeper, leader.sizes) = Default::default();
        }
        // The deletes do not change the root state.
        leader.hear_sizes(uneven).await;
        leader.run(uneven).await;
        assert!(leader.is_rebuilt().await);
        assert_eq!(leader.view().await.moves.plan.unplaced, 0);
        let occupied = leader.keeper.occupied.values().sum::<u64>();
        assert_eq!(occupied, 6 * (3 * WRITTEN + 37 * SHARD));
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_that_report_no_sizes_are_planned_for_by_their_usage() {
    let mut leader = Leader::aged().await;
    leader.set_drive(LOST.get(), DriveState::Replaced).await;
    leader.run(|_, _| WRITTEN / 8).await;
    assert!(leader.is_rebuilt().await);
}

#[tokio::test(start_paused = true)]
async fn a_repair_resumes_when_compaction_has_freed_space() {
    let mut leader = Leader::aged().await;
    leader.hear_sizes(|_, _| SHARD).await;
    leader.hear_usage(|_, _| SHARD, LIMIT).await;
    leader.set_drive(LOST.get(), DriveState::Replaced).await;
    leader.settle().await;
    assert!(!leader.is_rebuilt().await);
    leader.run(|_, _| SHARD).await;
    assert!(leader.is_rebuilt().await);
}

#[tokio::test(start_paused = true)]
async fn a_shard_that_is_larger_than_the_mean_does_not_overfill_its_target() {
    let mut leader = Leader::new(7, 0).await;
    let members = (1..=6).rev().map(|id| Some(DriveId::new(id * 100)));
    leader.add_volume_on(members.collect()).await;
    // Small blobs: each parity member is as large as the four data members together.
    let size: Size = |_, member| if member < 4 { SHARD } else { 4 * SHARD };
    leader.hear_sizes(size).await;
    leader.hear_usage(size, LIMIT - 3 * SHARD).await;
    leader.set_drive(LOST.get(), DriveState::Replaced).await;
    for _ in 0..80 {
        leader.turn().await;
    }
    assert_eq!(leader.flipped, 0);
    assert_eq!(leader.view().await.moves.plan.unplaced, 1);
}

#[tokio::test(start_paused = true)]
async fn an_added_enclosure_gets_its_share_of_the_live_data() {
    let mut leader = Leader::aged().await;
    leader.hear_sizes(|_, _| SHARD).await;
    leader.add_enclosure().await;
    leader.stuck = true;
    leader.turn().await;
    leader.turn().await;
    let planned = leader.view().await.moves.plan.bytes;
    assert!((24 * SHARD..=36 * SHARD).contains(&planned), "{planned}");
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_does_not_rebalance_until_it_has_heard_the_sizes() {
    let mut leader = Leader::new(6, 40).await;
    leader.add_enclosure().await;
    let first = ShardHeartbeat::live_size(leader.volumes().await[0].id, 0, SHARD);
    leader.sizes.lock().hear(&first, leader.now);
    for _ in 0..5 {
        leader.turn().await;
    }
    assert_eq!(leader.flipped, 0);
    leader.hear_sizes(|_, _| SHARD).await;
    leader.run(|_, _| SHARD).await;
    assert!(leader.flipped > 0);
}

#[tokio::test(start_paused = true)]
async fn a_weakened_volume_is_spread_when_room_appears_without_a_change_of_the_root_state() {
    let mut leader = Leader::new(6, 0).await;
    let members = [100, 101, 200, 300, 400, 500].map(|id| Some(DriveId::new(id)));
    leader.add_volume_on(members.into()).await;
    leader.hear_sizes(|_, _| SHARD).await;
    leader.hear_usage(|_, _| SHARD, 0).await;
    // Other files fill the only enclosure without a member.
    let (_, beat) = leader.beats.get_mut(&EnclosureId::new(6)).unwrap();
    beat.drives.iter_mut().for_each(|drive| drive.used = LIMIT);
    for _ in 0..20 {
        leader.turn().await;
    }
    assert_eq!(leader.flipped, 0);
    leader.run(|_, _| SHARD).await;
    let drives = leader.shards().await.into_keys();
    assert!(drives.map(|drive| drive.get() / 100).eq(1..=6));
}

#[tokio::test(start_paused = true)]
async fn an_oversized_shard_is_rebuilt_in_a_worse_place_if_it_does_not_fit_in_the_best() {
    let sizes: [Size; 2] = [|_, _| CAPACITY / 30, |_, _| CAPACITY / 4];
    for size in sizes {
        let mut leader = Leader::new(6, 0).await;
        let members = (1..=6).map(|id| Some(DriveId::new(id * 100)));
        leader.add_volume_on(members.collect()).await;
        leader.hear_sizes(size).await;
        leader.hear_usage(size, 0).await;
        // Dead data leaves the drives beside the lost one slightly too little room.
        let (_, beat) = leader.beats.get_mut(&EnclosureId::new(1)).unwrap();
        for drive in &mut beat.drives {
            drive.used = LIMIT - size(VolumeId::new(1), 0) + SHARD;
            drive.logs = drive.used;
        }
        leader.set_drive(LOST.get(), DriveState::Replaced).await;
        for _ in 0..20 {
            leader.turn().await;
        }
        assert!(leader.is_rebuilt().await);
    }
}

//! Shards of sealed volumes tell nothing that may yet change (PROTOCOLS 12).

use enfilade_meta::testing::eventually;

use super::*;
use crate::api::read::{Completeness, InventoryPage, InventoryRequest};

impl Rig {
    /// What a member tells to who knows the volume under this epoch.
    async fn told(&self, member: u8, epoch: u64) -> InventoryPage {
        let at = ShardAddress {
            epoch: Epoch::new(epoch),
            ..self.at(member)
        };
        let (after, limit) = (None, 9);
        let request = InventoryRequest { at, after, limit };
        self.node.inventory(request).await.unwrap()
    }

    fn fence_of(&self, member: u8) -> Option<Epoch> {
        let engines = self.node.engines();
        let drive = DRIVES[usize::from(member)];
        let engine = engines.iter().find(|engine| engine.id() == drive)?;
        let volume = VOLUME;
        Some(engine.shard_stats(ShardKey { volume, member })?.fence)
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_that_has_not_heard_of_the_sealing_takes_nothing_after_it_told_what_it_holds() {
    let rig = Rig::new().await;
    rig.append(0, 1).await.unwrap();
    // The other member has fenced: small blobs may do without it (PROTOCOLS 17).
    rig.root.set_volume_unheard(volume(2, VolumeState::Sealed));
    rig.append(0, 2).await.unwrap();
    let told = rig.told(0, 2).await;
    let told: Vec<u128> = told.blobs.iter().map(|held| held.blob.get()).collect();
    assert_eq!(told, [1, 2]);
    // Whoever makes another shard by that knows of all that is ever acked.
    let stale = ShardError::StaleEpoch {
        volume: VOLUME,
        current: Epoch::new(2),
    };
    assert_eq!(rig.append(0, 3).await, Err(stale.clone()));
    assert_eq!(rig.fence_of(0), Some(Epoch::new(2)), "over restarts");
    // One without a log has told that it holds nothing; whether it lost one is another question
    // (PROTOCOLS 22).
    let told = rig.told(1, 2).await;
    assert!(told.blobs.is_empty() && told.knows == Completeness::InDoubt);
    assert_eq!(rig.append(1, 3).await, Err(stale));
    assert_eq!(rig.fence_of(1), Some(Epoch::new(2)));
}

#[tokio::test(start_paused = true)]
async fn what_is_asked_of_an_open_volume_fences_nothing() {
    let rig = Rig::new().await;
    rig.append(0, 1).await.unwrap();
    assert_eq!(rig.told(0, 1).await.blobs.len(), 1);
    assert_eq!(rig.fence_of(0), Some(Epoch::default()));
    // The volume is older than the node, so a member without a log may have lost it.
    assert_eq!(rig.told(1, 1).await.knows, Completeness::InDoubt);
    assert_eq!(rig.fence_of(1), None);
    rig.append(0, 2).await.unwrap();
}

/// PROTOCOLS 15.
#[tokio::test(start_paused = true)]
async fn the_reported_size_of_a_sealed_shard_falls_with_its_deletes() {
    let rig = Rig::new().await;
    for blob in 1..=4 {
        rig.append(0, blob).await.unwrap();
        rig.root.keep_referenced(BlobId::new(blob));
    }
    // The volume is older than the node, and a log in doubt reports no size.
    let key = ShardKey {
        volume: VOLUME,
        member: 0,
    };
    let engine = rig.node.engine_of(DRIVES[0]).unwrap();
    engine.trust(key).await.unwrap();
    rig.root.set_volume(volume(2, VolumeState::Sealed));
    let reported_blobs = || {
        let beat = rig.root.beats().pop()?;
        let [size] = &beat.shards[..] else {
            return None;
        };
        size.is_live_size().then_some(size.bytes / (4 * 4096))
    };
    eventually(async || reported_blobs() == Some(4)).await;
    let entry = |sequence: u64| GarbageEntry {
        sequence,
        volume: VOLUME,
        member: 0,
        blob: BlobId::new(sequence.into()),
    };
    rig.root.add_garbage((1..=3).map(entry).collect());
    eventually(async || reported_blobs() == Some(1)).await;
}

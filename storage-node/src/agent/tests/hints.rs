//! A node asks for garbage where the root leader points (PROTOCOLS 20).

use enfilade_meta::api::pending::DueVolumes;
use enfilade_meta::testing::eventually;
use enfilade_placement::PartitionId;

use super::*;

/// Waits for the first 24 rounds with hints, and returns the partitions that they asked.
async fn asked(rig: &Rig) -> Vec<PartitionId> {
    eventually(async || rig.root.garbage_rounds().len() > 24).await;
    rig.root.garbage_rounds()[..24].concat()
}

#[tokio::test(start_paused = true)]
async fn an_idle_node_asks_one_partition_in_twelve_rounds_however_many_there_are() {
    let rig = Rig::new().await;
    rig.root.set_hints(100, Vec::new());
    let asked = asked(&rig).await;
    assert!(asked.len() == 2 && asked[0] != asked[1], "{asked:?}");
}

#[tokio::test(start_paused = true)]
async fn a_node_asks_only_the_partitions_that_name_its_volumes() {
    let rig = Rig::new().await;
    let [ours, others] = [7, 8].map(PartitionId::new);
    let hints = vec![
        (ours, DueVolumes::Only(vec![VOLUME])),
        (others, DueVolumes::Only(vec![VolumeId::new(99)])),
    ];
    rig.root.set_hints(100, hints);
    let asked = asked(&rig).await;
    assert_eq!(asked.len(), 24 + 2, "{asked:?}");
    assert!(asked.iter().filter(|id| **id == ours).count() >= 24);
}

/// P8.
#[tokio::test(start_paused = true)]
async fn garbage_that_no_hint_names_is_collected_too() {
    let rig = Rig::new().await;
    rig.append(0, 1).await.unwrap();
    rig.root.set_hints(1, Vec::new());
    eventually(async || !rig.root.garbage_rounds().is_empty()).await;
    rig.root.add_garbage(vec![GarbageEntry {
        sequence: 1,
        volume: VOLUME,
        member: 0,
        blob: BlobId::new(1),
    }]);
    eventually(async || rig.root.garbage_left() == 0).await;
    assert_eq!(rig.stripes(0, 1).await, []);
}

/// PROTOCOLS 20.
#[tokio::test(start_paused = true)]
async fn a_deleted_blob_without_a_mark_is_no_orphan_while_it_is_read() {
    use enfilade_meta::api::reads::{DataId, Retention};

    let rig = Rig::new().await;
    rig.root.set_retention(Retention {
        spare: Duration::ZERO,
        needs: [(DataId::of_blob(BlobId::new(1)), Duration::from_secs(60))].into(),
    });
    for blob in 1..=2 {
        rig.root
            .answer_condemn(BlobId::new(blob), KeyReply::Condemned);
        rig.append(0, blob).await.unwrap();
    }
    eventually(async || rig.stripes(0, 2).await.is_empty()).await;
    // A new root leader does not know the reads yet.
    rig.root.set_retention(Retention {
        spare: Duration::from_secs(24 * 3600),
        ..Retention::default()
    });
    let asked = rig.root.condemns(BlobId::new(1));
    eventually(async || rig.root.condemns(BlobId::new(1)) > asked + 2).await;
    assert_eq!(rig.stripes(0, 1).await, [(0, 3)]);
    rig.root.set_retention(Retention::default());
    eventually(async || rig.stripes(0, 1).await.is_empty()).await;
}

//! Volumes of which nothing is left go, and their room with them (PROTOCOLS 19).

use enfilade_meta::api::command::{Conditions, KeyOp};
use enfilade_meta::api::moves::Reason;
use enfilade_meta::api::root::RootCommand;
use enfilade_meta::testing::until;

use super::moves::{begin, now, sealed, until_moved};
use super::ward::{Ward, open, root};
use super::*;

impl Ward {
    /// Deletes the objects of blobs, and lets the grace pass.
    async fn delete(&self, blobs: impl IntoIterator<Item = BlobId>) {
        for blob in blobs {
            let delete = KeyOp::Delete {
                version: None,
                conditions: Conditions::default(),
                modified_ms: 0,
            };
            self.key_op(blob, delete).await;
        }
        self.metadata.advance(Duration::from_secs(3600));
    }

    /// Waits until the volume is retired, and no drive has anything of it.
    async fn until_gone(&self) {
        until("the volume is retired", || async {
            now(self).await.state == VolumeState::Retired
        })
        .await;
        until("its logs are gone", || async {
            let mut engines = self.stations.values().flat_map(|one| one.node.engines());
            engines.all(|engine| {
                let logs = engine.fill().map(|fill| fill.logs);
                engine.shards().is_empty() && logs == Ok(0)
            })
        })
        .await;
        assert_eq!(self.metadata.all_volumes(None, 9).await.unwrap(), []);
        let view = self.metadata.watch(0, Duration::ZERO).await.unwrap();
        assert_eq!((view.sealed_volumes, view.ledger_rows), (0, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn a_volume_goes_with_the_last_of_its_blobs_and_not_before() {
    let (ward, written) = sealed().await;
    let ids = written.iter().map(|(blob, _)| blob.id);
    let ids: Vec<BlobId> = ids.collect();
    ward.delete(ids[..3].iter().copied()).await;
    until("what is dead is dropped", || async {
        let mut held = Vec::new();
        for member in 0..4 {
            let engine = ward.engine(member);
            let (blobs, _) = engine.inventory(ward.key(member), None, 9).await.unwrap();
            held.extend(blobs.into_iter().map(|held| held.blob));
        }
        held.iter().all(|blob| *blob == ids[3])
    })
    .await;
    // The last one may yet be committed. The rounds last three grace periods.
    ward.rounds("empty_shards", 60).await;
    assert_eq!(now(&ward).await.state, VolumeState::Sealed);
    ward.commit(&written[3].0).await;
    ward.delete([ids[3]]).await;
    ward.until_gone().await;
    // Who still writes to it is told so, also by those that have nothing of it any more.
    let late = append_of(ward.at(0).await, BlobId::new(99), 0, &sample(0..1, 4096));
    let refused = ward.stations[&1].node.append(late).await;
    assert_eq!(refused, Err(ShardError::NotOpen(ward.volume.id)));
    ward.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_old_shard_that_comes_back_after_its_volume_was_retired_is_dropped() {
    let (mut ward, written) = sealed().await;
    let station = ward.stations.remove(&2).unwrap();
    station.agent.shutdown().await;
    ward.nodes.remove(EnclosureId::new(2));
    drop(station.node);
    let (drive, state) = (DriveId::new(2), DriveState::Gone);
    root(&ward.metadata, RootCommand::SetDrive { drive, state }).await;
    begin(&ward, 1, Reason::Repair).await;
    until_moved(&ward, 1).await;
    ward.commit(&written[3].0).await;
    ward.delete(written.iter().map(|(blob, _)| blob.id)).await;
    ward.until_gone().await;
    assert!(!station.drive.list("shards").unwrap().is_empty());
    let station = open(&ward.metadata, &ward.nodes, 2, station.drive).await;
    ward.stations.insert(2, station);
    ward.until_gone().await;
    ward.stop().await;
}

/// A volume that nothing was ever written to has members without logs.
#[tokio::test(start_paused = true)]
async fn an_empty_volume_is_retired_after_a_while() {
    let ward = Ward::new().await;
    let (volume, epoch) = (ward.volume.id, ward.volume.epoch);
    root(&ward.metadata, RootCommand::SealVolume { volume, epoch }).await;
    ward.until_gone().await;
    ward.stop().await;
}

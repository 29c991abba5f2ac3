//! The shard that a move leaves behind on its source (PROTOCOLS 21).

use enfilade_meta::api::moves::{Flip, Intent, Reason, Stage};
use enfilade_meta::api::record::{Blob, Place};
use enfilade_meta::api::root::{LedgerRange, RootCommand};
use enfilade_meta::testing::until;

use super::moves::{SPARE, append_dead, begin, engine_of, now, sealed, until_moved};
use super::ward::{Ward, root};
use super::*;
use crate::agent::gc::orphans::drop_outside;
use crate::agent::repair::RepairError;

/// Flips member 1 to the spare drive, whose node has stopped, and waits until its old node knows.
async fn leave_behind(ward: &Ward, lacks: Vec<LedgerRange>) {
    ward.stations[&SPARE].agent.context.stop.cancel();
    let intent = begin(ward, 1, Reason::Drain).await;
    // The old node may report a fault at any moment, and a flip must account for each.
    until("the member is flipped", || async {
        let view = ward.metadata.watch(0, Duration::ZERO).await.unwrap();
        let flip = RootCommand::FlipMember(Flip {
            intent: intent.id,
            volume: intent.volume,
            epoch: ward.volume.epoch,
            member: 1,
            bytes: 1,
            lacks: lacks.clone(),
            suspects: view.moves.intents[0].suspects.len().try_into().unwrap(),
        });
        let request = RequestId::new(rand::random());
        ward.metadata.root(request, flip).await.unwrap()
    })
    .await;
    root(&ward.metadata, RootCommand::EndMoves(vec![intent.id])).await;
    let ended = ward.metadata.watch(0, Duration::ZERO).await.unwrap();
    until("its node knows", || async {
        ward.stations[&2].agent.context.view().revision >= ended.revision
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_shard_that_was_left_behind_is_kept_while_it_holds_what_the_member_lacks() {
    let (ward, written) = sealed().await;
    leave_behind(&ward, vec![LedgerRange::stripes(written[0].0.id, 4..=4)]).await;
    let (context, old) = (&ward.stations[&2].agent.context, engine_of(&ward, 2));
    crate::agent::moves::drop_left(context, &old, ward.key(1), &now(&ward).await).await;
    assert!(old.shard_stats(ward.key(1)).is_some());
    until("it is reported as kept", || async {
        context.node.doubts(&old).contains_key(&Doubt::Left)
    })
    .await;
    ward.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_source_of_a_move_is_dropped_although_its_volume_is_reopened() {
    let (ward, _) = sealed().await;
    let (source, key) = (ward.engine(1), ward.key(1));
    begin(&ward, 1, Reason::Rebalance).await;
    until_moved(&ward, 1).await;
    let (volume, epoch) = (ward.volume.id, now(&ward).await.epoch);
    root(&ward.metadata, RootCommand::ResumeVolume { volume, epoch }).await;
    assert_eq!(now(&ward).await.state, VolumeState::Open);
    assert!(source.shard_stats(key).is_some(), "its grace has ended");
    until("it is dropped", || async {
        source.shard_stats(key).is_none()
    })
    .await;
    assert!(engine_of(&ward, SPARE).shard_stats(key).is_some());
    ward.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_shard_that_was_left_behind_closes_the_entry_of_a_dead_blob_that_only_it_holds() {
    for (is_corrupt, is_reported) in [(false, false), (true, false), (true, true)] {
        let (ward, _) = sealed().await;
        let old = ward.engine(1);
        let dead = append_dead(&ward, 1, ward.volume.epoch).await;
        if is_corrupt {
            old.enter_wrong(ward.key(1), dead, &[0]).await.unwrap();
        }
        if is_reported {
            let row = ward.row(1, LedgerRange::stripes(dead, 0..=0));
            root(&ward.metadata, RootCommand::ReportFaults(vec![row])).await;
        }
        leave_behind(&ward, vec![LedgerRange::stripes(dead, 0..=0)]).await;
        ward.until_clear().await;
        until("it is dropped", || async {
            old.shard_stats(ward.key(1)).is_none()
        })
        .await;
        ward.stop().await;
    }
}

/// Gives member 1 the only stripe of a blob that is committed in another volume.
async fn append_stray(ward: &Ward, like: &Blob) -> BlobId {
    let mut blob = like.clone();
    blob.id = append_dead(ward, 1, ward.volume.epoch).await;
    let Place::Striped { extents, .. } = &mut blob.place else {
        panic!("inline")
    };
    extents[0].volume = VolumeId::new(77);
    ward.commit(&blob).await;
    blob.id
}

#[tokio::test(start_paused = true)]
async fn a_shard_that_was_left_behind_closes_the_entry_of_a_stray_stripe() {
    let (ward, written) = sealed().await;
    let (old, stray) = (ward.engine(1), append_stray(&ward, &written[0].0).await);
    leave_behind(&ward, vec![LedgerRange::stripes(stray, 0..=0)]).await;
    ward.until_clear().await;
    until("it is dropped", || async {
        old.shard_stats(ward.key(1)).is_none()
    })
    .await;
    ward.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_last_stray_stripe_takes_the_entries_of_other_members_with_it() {
    let (ward, written) = sealed().await;
    let stray = append_stray(&ward, &written[0].0).await;
    ward.stations[&1].agent.context.stop.cancel();
    let row = ward.row(0, LedgerRange::stripes(stray, 0..=0));
    root(&ward.metadata, RootCommand::ReportFaults(vec![row])).await;
    let context = &ward.stations[&2].agent.context;
    until("it is known", || async { context.view().ledger_rows == 1 }).await;
    let engine = ward.engine(1);
    let dropped = drop_outside::<RepairError>(context, &engine, ward.key(1), stray, &[]);
    dropped.await.unwrap();
    assert_eq!(ward.ledger().await, []);
    assert_eq!(engine.stripes(ward.key(1), stray).await.unwrap(), []);
    ward.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_returns_reports_no_fault_of_a_shard_that_has_moved() {
    let (mut ward, written) = sealed().await;
    let (old, key) = (ward.engine(1), ward.key(1));
    leave_behind(&ward, Vec::new()).await;
    ward.stations[&2].agent.context.stop.cancel();
    ward.rot(1, written[0].0.id, 0);
    old.scrub(key).await.unwrap();
    assert!(!old.faults(1).unwrap().is_empty());
    drop(old);
    ward.restart(1).await;
    until("it is dropped", || async {
        ward.engine(1).shard_stats(key).is_none()
    })
    .await;
    assert_eq!(ward.ledger().await, []);
    ward.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_shard_that_was_left_behind_goes_with_the_orphan_that_only_it_holds() {
    let (ward, written) = sealed().await;
    let (old, orphan) = (ward.engine(1), written[3].0.id);
    leave_behind(&ward, vec![LedgerRange::stripes(orphan, 0..=0)]).await;
    for number in [1, 3, 4] {
        ward.stations[&number].agent.context.stop.cancel();
    }
    tokio::time::advance(Duration::from_secs(49 * 3600)).await;
    ward.until_clear().await;
    until("it is dropped", || async {
        old.shard_stats(ward.key(1)).is_none()
    })
    .await;
    ward.stop().await;
}

/// PROTOCOLS 15.
#[tokio::test(start_paused = true)]
async fn the_source_of_a_move_reports_its_size_only_while_it_is_the_member() {
    let second = Duration::from_secs(1);
    for is_flipped in [true, false] {
        let settings = Settings {
            orphan_interval: second * 600,
            garbage_interval: second,
            ..fast()
        };
        let (rig, to) = (Rig::with(settings).await, DriveId::new(99));
        let key = ShardKey {
            volume: VOLUME,
            member: 0,
        };
        rig.append(0, 1).await.unwrap();
        let engine = rig.node.engine_of(DRIVES[0]).unwrap();
        engine.trust(key).await.unwrap();
        rig.root.set_volume(volume(2, VolumeState::Sealed));
        // Whether any heartbeat of the next two rounds has the size.
        let reports = async || {
            tokio::time::sleep(second / 20).await;
            let before = rig.root.beats().len();
            tokio::time::sleep(second * 2).await;
            let beats = rig.root.beats().split_off(before);
            assert!(!beats.is_empty());
            let mut shards = beats.iter().flat_map(|beat| &beat.shards);
            shards.any(|shard| shard.member == 0 && shard.is_live_size())
        };
        assert!(reports().await);
        rig.root.set_intent(Intent {
            id: enfilade_placement::IntentId::new(1),
            volume: VOLUME,
            member: 0,
            from: Some(DRIVES[0]),
            to,
            reason: Reason::Rebalance,
            stage: Stage::Make,
            suspects: Vec::new(),
        });
        assert!(reports().await);
        if is_flipped {
            let mut moved = volume(3, VolumeState::Sealed);
            moved.members[0] = Some(to);
            rig.root.set_volume(moved);
        }
        rig.root.end_intents();
        assert_eq!(reports().await, !is_flipped);
        let left = rig.agent.context.claims.left_behind();
        assert_eq!(left.contains(&(DRIVES[0], key)), is_flipped);
    }
}

#[tokio::test(start_paused = true)]
async fn an_entry_that_arrives_after_the_last_stray_stripe_has_gone_is_closed() {
    let (ward, written) = sealed().await;
    let stray = append_stray(&ward, &written[0].0).await;
    let engine = ward.engine(1);
    engine.delete(ward.key(1), stray, Vec::new()).await.unwrap();
    let row = ward.row(1, LedgerRange::stripes(stray, 0..=0));
    root(&ward.metadata, RootCommand::ReportFaults(vec![row])).await;
    let failures = &engine.host().metrics().repair.put_off;
    until("it is tried", || async { failures.get() > 0 }).await;
    // Only then does its node look for the owner in the records.
    tokio::time::advance(Duration::from_secs(61)).await;
    ward.until_clear().await;
    ward.stop().await;
}

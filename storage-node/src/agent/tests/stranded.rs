//! Moves and rebuilds of shards with stripes that do not decode (PROTOCOLS 21).

use enfilade_meta::api::command::{Conditions, KeyOp};
use enfilade_meta::api::moves::{MoveOrder, Reason, Subject};
use enfilade_meta::api::record::Layout;
use enfilade_meta::api::root::{LedgerRange, RootCommand, RootReply};
use enfilade_meta::testing::{check, until};

use super::moves::{
    SPARE, assert_whole, begin, engine_of, lose, now, seal_and_add, sealed, until_moved,
};
use super::ward::{Ward, open, root};
use super::*;

async fn replace(ward: &Ward, number: u32) {
    let (drive, state) = (DriveId::new(number.into()), DriveState::Replaced);
    root(&ward.metadata, RootCommand::SetDrive { drive, state }).await;
}

async fn delete(ward: &Ward, blob: BlobId) {
    let delete = KeyOp::Delete {
        version: None,
        conditions: Conditions::default(),
        modified_ms: 0,
    };
    ward.key_op(blob, delete).await;
    ward.metadata.advance(Duration::from_secs(3600));
}

async fn until_tried(ward: &Ward, attempts: u64) {
    let failures = &ward.stations[&SPARE].node.host().metrics().repair.put_off;
    until("the move fails", || async { failures.get() >= attempts }).await;
}

#[tokio::test(start_paused = true)]
async fn a_shard_stays_on_its_drive_until_its_stripe_decodes_or_is_deleted_or_given_up() {
    for reason in [Reason::Drain, Reason::Rebalance] {
        for end in ["decodes", "deleted", "given up"] {
            let (mut ward, written) = sealed().await;
            let blob = written[0].0.id;
            (0..3).for_each(|member| ward.rot(member, blob, 4));
            begin(&ward, 1, reason).await;
            until_tried(&ward, 2).await;
            assert_eq!(now(&ward).await.members, ward.volume.members);
            match end {
                "decodes" => (0..3).for_each(|member| ward.rot(member, blob, 4)),
                "deleted" => delete(&ward, blob).await,
                _ => {
                    lose(&mut ward, 2).await;
                    replace(&ward, 2).await;
                }
            }
            until_moved(&ward, 1).await;
            assert_whole(&ward, 1, &written[usize::from(end != "decodes")..]).await;
            ward.stop().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_move_that_cannot_end_copies_nothing() {
    let (ward, written) = sealed().await;
    let blob = written[0].0.id;
    // All rot before any is read, or repair mends the first from the others.
    (0..3).for_each(|member| ward.rot(member, blob, 4));
    for member in 0..3 {
        ward.read(member, blob, 4).await.unwrap_err();
    }
    until("all are listed", || async {
        ward.ledger().await.len() == 3
    })
    .await;
    begin(&ward, 1, Reason::Drain).await;
    until_tried(&ward, 2).await;
    let built = engine_of(&ward, SPARE).shard_stats(ward.key(1));
    assert_eq!(built.unwrap().live, 0);
    ward.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_stripe_that_a_shard_lacks_anyway_holds_up_no_drain() {
    let (ward, written) = sealed().await;
    let blob = written[0].0.id;
    ward.rot(0, blob, 4);
    ward.rot(2, blob, 4);
    let (source, key) = (ward.engine(1), ward.key(1));
    source.delete(key, blob, vec![(4, 4)]).await.unwrap();
    begin(&ward, 1, Reason::Drain).await;
    until_moved(&ward, 1).await;
    assert_whole(&ward, 1, &written[1..]).await;
    let lacks = ward.row(1, LedgerRange::stripes(blob, 4..=4));
    assert!(ward.ledger().await.contains(&lacks));
    until("the old shard is dropped", || async {
        source.shard_stats(key).is_none()
    })
    .await;
    ward.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_rebuild_leaves_out_what_does_not_decode_and_the_returning_drive_supplies_it() {
    rebuild_and_return(Returning::Idle).await;
}

#[tokio::test(start_paused = true)]
async fn a_returning_drive_supplies_its_fragments_even_if_it_is_being_drained() {
    rebuild_and_return(Returning::Drained).await;
}

#[tokio::test(start_paused = true)]
async fn a_returning_drive_supplies_its_fragments_even_if_another_member_has_moved_to_it() {
    rebuild_and_return(Returning::Occupied).await;
}

#[derive(PartialEq)]
enum Returning {
    Idle,
    Drained,
    Occupied,
}

async fn rebuild_and_return(returning: Returning) {
    let (mut ward, written) = sealed().await;
    let (blob, members) = &written[0];
    let drive = ward.stations[&2].drive.clone();
    lose(&mut ward, 2).await;
    ward.rot(0, blob.id, 4);
    ward.rot(2, blob.id, 4);
    begin(&ward, 1, Reason::Repair).await;
    until_moved(&ward, 1).await;
    assert_whole(&ward, 1, &written[1..]).await;
    let mut rows = ward.ledger().await;
    rows.retain(|row| row.member == 1);
    // All that was to be rebuilt in one step with it.
    assert_eq!(rows, [ward.row(1, LedgerRange::stripes(blob.id, 0..=4))]);

    if returning == Returning::Drained {
        let subject = Subject::Drive(DriveId::new(2));
        root(&ward.metadata, RootCommand::Drain { subject, on: true }).await;
    }
    root(&ward.metadata, RootCommand::PauseMoves(true)).await;
    let station = open(&ward.metadata, &ward.nodes, 2, drive).await;
    ward.stations.insert(2, station);
    let (drive, state) = (DriveId::new(2), DriveState::Healthy);
    root(&ward.metadata, RootCommand::SetDrive { drive, state }).await;
    // No node runs between the end of the pause and the order.
    root(&ward.metadata, RootCommand::PauseMoves(false)).await;
    if returning == Returning::Occupied {
        let order = MoveOrder {
            volume: ward.volume.id,
            member: 3,
            from: ward.volume.members[3],
            to: drive,
            reason: Reason::Spread,
        };
        let begun = root(&ward.metadata, RootCommand::BeginMoves(vec![order])).await;
        assert!(matches!(begun, RootReply::Intents(intents) if intents.len() == 1));
    }
    ward.until_clear().await;
    ward.volume = now(&ward).await;
    for member in 0..4 {
        let read = ward.read(member, blob.id, 4).await;
        assert_eq!(read.as_ref(), Ok(&members[usize::from(member)][4]));
    }
    ward.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_rebuild_waits_while_fewer_than_k_members_respond() {
    let (mut ward, written) = sealed().await;
    lose(&mut ward, 2).await;
    for number in [1, 3] {
        ward.nodes.remove(EnclosureId::new(number));
    }
    begin(&ward, 1, Reason::Repair).await;
    until_tried(&ward, 2).await;
    assert_eq!(now(&ward).await.members, ward.volume.members);
    ward.nodes.insert(&ward.stations[&1].node);
    until_moved(&ward, 1).await;
    assert_whole(&ward, 1, &written[..3]).await;
    ward.stop().await;
}

/// Small blobs with an even id are stored on the members 0, 2 and 3, which all lose them.
#[tokio::test(start_paused = true)]
async fn a_damaged_log_beside_m_lost_members_stops_no_rebuild_and_its_loss_is_listed() {
    let ward = Ward::new().await;
    let mut written = Vec::new();
    for (id, len, layout) in [
        (100, 4096, Layout::Shortened),
        (102, 4096, Layout::Shortened),
        (103, 8192, Layout::Full),
    ] {
        written.push(ward.write(id, len, layout).await);
        ward.commit(&written.last().unwrap().0).await;
    }
    let mut ward = seal_and_add(ward).await;
    for number in [1, 3] {
        lose(&mut ward, number).await;
        replace(&ward, number).await;
    }
    let (lost, engine, key) = (written[0].0.id, ward.engine(3), ward.key(3));
    engine.delete(key, lost, Vec::new()).await.unwrap();
    engine.distrust(key, ward.volume.epoch).await.unwrap();
    begin(&ward, 0, Reason::Repair).await;
    until_moved(&ward, 0).await;
    assert_whole(&ward, 0, &written[1..]).await;
    let listed = [0, 3].map(|member| ward.row(member, LedgerRange::stripes(lost, 0..=0)));
    until("only the lost blob is listed", || async {
        check(ward.ledger().await, |rows| *rows == listed)
    })
    .await;
    delete(&ward, lost).await;
    ward.until_clear().await;
    ward.stop().await;
}

/// A member is in that state between its repair and the refinement of its ledger entry.
#[tokio::test(start_paused = true)]
async fn a_sound_log_that_is_listed_as_a_whole_does_not_vouch() {
    let ward = Ward::new().await;
    let (blob, _) = ward.write(100, 4096, Layout::Shortened).await;
    ward.commit(&blob).await;
    let ward = seal_and_add(ward).await;
    for member in [0, 2, 3] {
        let (engine, key) = (ward.engine(member), ward.key(member));
        engine.delete(key, blob.id, Vec::new()).await.unwrap();
    }
    let whole = [0, 2, 3].map(|member| ward.row(member, LedgerRange::Whole));
    root(&ward.metadata, RootCommand::ReportFaults(whole.to_vec())).await;
    let listed = [0, 2, 3].map(|member| ward.row(member, LedgerRange::stripes(blob.id, 0..=0)));
    until("all three losses are listed", || async {
        check(ward.ledger().await, |rows| *rows == listed)
    })
    .await;
    ward.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_member_whose_loss_is_listed_does_not_hide_the_same_loss_of_another() {
    for is_rebuilt in [false, true] {
        let ward = Ward::new().await;
        let (blob, _) = ward.write(100, 4096, Layout::Shortened).await;
        ward.commit(&blob).await;
        let mut ward = seal_and_add(ward).await;
        for member in [0, 2, 3] {
            let (engine, key) = (ward.engine(member), ward.key(member));
            engine.delete(key, blob.id, Vec::new()).await.unwrap();
        }
        let lacks = |member| ward.row(member, LedgerRange::stripes(blob.id, 0..=0));
        let listed = [0, 2, 3].map(lacks);
        let known = RootCommand::ReportFaults(listed[..2].to_vec());
        root(&ward.metadata, known).await;
        if is_rebuilt {
            lose(&mut ward, 4).await;
            begin(&ward, 3, Reason::Repair).await;
        } else {
            let (engine, key) = (ward.engine(3), ward.key(3));
            engine.distrust(key, ward.volume.epoch).await.unwrap();
        }
        until("all three losses are listed", || async {
            check(ward.ledger().await, |rows| *rows == listed)
        })
        .await;
        ward.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_uncommitted_blob_keeps_no_entry_for_long_and_can_then_not_be_committed() {
    let ward = Ward::new().await;
    let (blob, _) = ward.write(100, 8192, Layout::Full).await;
    let (engine, key) = (ward.engine(1), ward.key(1));
    engine.delete(key, blob.id, Vec::new()).await.unwrap();
    let row = ward.row(1, LedgerRange::stripes(blob.id, 0..=0));
    root(&ward.metadata, RootCommand::ReportFaults(vec![row.clone()])).await;
    let failures = &engine.host().metrics().repair.put_off;
    until("it waits", || async { failures.get() > 0 }).await;
    assert_eq!(ward.ledger().await, [row]);
    tokio::time::advance(Duration::from_secs(61)).await;
    ward.until_clear().await;
    let refusal = ward.try_commit(&blob).await.unwrap_err();
    assert_eq!(refusal, enfilade_meta::api::command::Refusal::BlobCondemned);
    ward.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_entry_of_a_blob_that_no_member_holds_stays_only_while_a_record_names_it() {
    let (ward, written) = sealed().await;
    let lost = written[0].0.id;
    for member in 0..4 {
        let (engine, key) = (ward.engine(member), ward.key(member));
        engine.delete(key, lost, Vec::new()).await.unwrap();
    }
    let rows = [lost, BlobId::new(99)].map(|blob| ward.row(1, LedgerRange::stripes(blob, 0..=0)));
    root(&ward.metadata, RootCommand::ReportFaults(rows.to_vec())).await;
    let failures = &ward.engine(1).host().metrics().repair.put_off.clone();
    let tried =
        async |attempts| until("it is tried", || async { failures.get() >= attempts }).await;
    tried(1).await;
    assert_eq!(ward.ledger().await.len(), 2);
    for attempt in 2..6 {
        tokio::time::advance(Duration::from_secs(61)).await;
        tried(attempt).await;
    }
    assert_eq!(ward.ledger().await, rows[..1]);
    ward.stop().await;
}

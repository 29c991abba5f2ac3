//! Logs that are gone are noticed, entered and made whole.

use enfilade_meta::testing::until;

use super::*;
use crate::agent::tests::ward::{UNIT, open, profile};
use crate::api::read::{Completeness, InventoryRequest};
use crate::api::shape::Shape;

impl Ward {
    /// Writes and commits some blobs.
    async fn fill(&self) -> Vec<(Blob, Vec<Vec<Bytes>>)> {
        let mut written = Vec::new();
        for id in 100..104 {
            let (blob, members) = self.write(id, 2 * 8192, Layout::Full).await;
            self.commit(&blob).await;
            written.push((blob, members));
        }
        written
    }

    fn drive(&self, member: u8) -> MemoryDrive {
        self.stations[&(u32::from(member) + 1)].drive.clone()
    }

    async fn until_whole(&self, member: u8, written: &[(Blob, Vec<Vec<Bytes>>)]) {
        for (blob, members) in written {
            for stripe in 0..2u32 {
                until("it is rebuilt", || async {
                    self.read(member, blob.id, stripe).await.is_ok()
                })
                .await;
                let back = self.read(member, blob.id, stripe).await.unwrap();
                assert_eq!(back, members[usize::from(member)][stripe as usize]);
            }
        }
        self.until_clear().await;
        let stats = self.engine(member).shard_stats(self.key(member)).unwrap();
        assert_eq!(stats.damaged, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_log_that_vanishes_under_a_running_node_is_entered_and_rebuilt() {
    let ward = Ward::new().await;
    let written = ward.fill().await;
    // Too few others answer to rebuild anything: what is entered can be seen.
    for number in [1, 3, 4] {
        ward.nodes.remove(EnclosureId::new(number));
    }
    assert!(ward.drive(1).take_away(&ward.key(1).file()));
    ward.until_listed().await;
    assert_eq!(ward.ledger().await, [ward.row(1, LedgerRange::Whole)]);
    let missing = ward.read(1, written[0].0.id, 0).await;
    assert_eq!(missing, Err(FragmentFault::Missing));
    let complete = || async {
        let (at, after, limit) = (ward.at(1).await, None, 9);
        let request = InventoryRequest { at, after, limit };
        let page = ward.stations[&2].node.inventory(request).await;
        page.unwrap().knows == Completeness::All
    };
    assert!(!complete().await, "what it does not name may be lost");
    for number in [1, 3, 4] {
        ward.nodes.insert(&ward.stations[&number].node);
    }
    ward.until_whole(1, &written).await;
    assert!(complete().await);
    ward.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_log_that_is_gone_with_its_index_is_missed_by_what_the_root_group_says() {
    let mut ward = Ward::new().await;
    let written = ward.fill().await;
    assert!(ward.restart_without_log(2).await);
    ward.until_whole(2, &written).await;
    let rebuilt = ward.stations[&3].node.host().metrics().repair.rebuilt.get();
    assert_eq!(rebuilt, 8, "what was lost, and no more");
    ward.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_log_that_was_made_by_a_fence_after_the_earlier_one_was_lost_hides_nothing() {
    let mut ward = Ward::new().await;
    let written = ward.fill().await;
    let (engine, key) = (ward.engine(2), ward.key(2));
    // As a lost log leaves it when somebody asks before its loss is noticed.
    engine.drop_shard(key).await.unwrap();
    engine.fence(key, ward.volume.epoch).await.unwrap();
    drop(engine);
    ward.restart(2).await;
    ward.until_whole(2, &written).await;
    let rebuilt = ward.stations[&3].node.host().metrics().repair.rebuilt.get();
    assert_eq!(rebuilt, 8, "what was lost, and no more");
    ward.stop().await;
}

/// PROTOCOLS 22.
#[tokio::test(start_paused = true)]
async fn more_than_m_members_that_lost_their_logs_do_not_wait_for_each_other() {
    let ward = Ward::new().await;
    let mut small = Vec::new();
    for id in 100..104 {
        let (blob, members) = ward.write(id, 4096, Layout::Shortened).await;
        ward.commit(&blob).await;
        small.push((blob, members));
    }
    let (big, _) = ward.write(104, 8192, Layout::Full).await;
    ward.commit(&big).await;
    // Nobody is asked before all three are missed: until then a log that has no name any more can
    // still be read.
    for number in 1..=4 {
        ward.nodes.remove(EnclosureId::new(number));
    }
    for member in 0..3 {
        assert!(ward.drive(member).take_away(&ward.key(member).file()));
    }
    let whole = [0, 1, 2].map(|member| ward.row(member, LedgerRange::Whole));
    until("all three are entered", || async {
        ward.ledger().await == whole
    })
    .await;
    for number in 1..=4 {
        ward.nodes.insert(&ward.stations[&number].node);
    }
    // What one member is enough for comes back; the rest is known by fragment to be lost.
    let lost = LedgerRange::stripes(big.id, 0..=0);
    let lost = [0, 1, 2].map(|member| ward.row(member, lost.clone()));
    until("only what is lost is entered", || async {
        ward.ledger().await == lost
    })
    .await;
    for (blob, members) in &small {
        let shape = Shape::of(blob).unwrap();
        for member in (0..3u8).filter(|member| shape.stores(usize::from(*member))) {
            let back = ward.read(member, blob.id, 0).await;
            assert_eq!(back.as_ref(), Ok(&members[usize::from(member)][0]));
        }
    }
    ward.stop().await;
}

/// PROTOCOLS 22.
#[tokio::test(start_paused = true)]
async fn what_lost_members_can_know_comes_back_and_what_nobody_can_stays_entered() {
    let ward = Ward::new().await;
    let mut known = Vec::new();
    // Of those with an odd id nothing is left.
    for id in 100..104 {
        let (blob, members) = ward.write(id, 4096, Layout::Shortened).await;
        ward.commit(&blob).await;
        known.extend((id % 2 == 0).then_some((blob, members)));
    }
    for number in 1..=4 {
        ward.nodes.remove(EnclosureId::new(number));
    }
    for member in 1..4 {
        assert!(ward.drive(member).take_away(&ward.key(member).file()));
    }
    let whole = [1, 2, 3].map(|member| ward.row(member, LedgerRange::Whole));
    until("all three are entered", || async {
        ward.ledger().await == whole
    })
    .await;
    for number in 1..=4 {
        ward.nodes.insert(&ward.stations[&number].node);
    }
    for (blob, members) in &known {
        for member in [2u8, 3] {
            until("it is rebuilt from one", || async {
                ward.read(member, blob.id, 0).await.is_ok()
            })
            .await;
            let back = ward.read(member, blob.id, 0).await;
            assert_eq!(back.as_ref(), Ok(&members[usize::from(member)][0]));
        }
    }
    // A member may be vouched for by another, before it has looked for the lost blobs itself.
    let lost = [101, 103].map(|id| LedgerRange::stripes(BlobId::new(id), 0..=0));
    let listed = until("no shard is listed as a whole", || async {
        let rows = ward.ledger().await;
        let is_exact = rows.iter().all(|row| row.what != LedgerRange::Whole);
        if is_exact { Ok(rows) } else { Err(rows) }
    })
    .await;
    assert!(listed.iter().all(|row| lost.contains(&row.what)));
    let is_listed = |range: &LedgerRange| listed.iter().any(|row| row.what == *range);
    assert!(lost.iter().all(is_listed), "never a green lie");
    ward.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_shard_without_a_log_in_an_empty_volume_is_not_missed() {
    let mut ward = Ward::new().await;
    ward.restart(0).await;
    let asked = ward
        .metadata
        .watch(0, Duration::ZERO)
        .await
        .unwrap()
        .revision;
    ward.rounds("missing_logs", 20).await;
    let view = ward.metadata.watch(0, Duration::ZERO).await.unwrap();
    assert_eq!((view.revision, view.ledger_rows), (asked, 0));
    assert!(ward.engine(0).shards().is_empty());
    ward.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_shard_in_which_no_committed_blob_stores_anything_is_not_missed() {
    let mut ward = Ward::new().await;
    // Small ones with an even id store nothing in member 1.
    for id in [100, 102] {
        let (blob, _) = ward.write(id, 8192, Layout::Shortened).await;
        ward.commit(&blob).await;
    }
    // One that is being written, and has not come to member 1 yet.
    let shape = Shape {
        blob: BlobId::new(101),
        profile: profile(),
        layout: Layout::Full,
    };
    for member in [0, 2, 3] {
        let fragment = Bytes::from(vec![7; UNIT as usize]);
        ward.append(member, shape, &[fragment]).await;
    }
    ward.restart(1).await;
    // Many looks later nothing is entered, and a log that is lost still can be repaired by the
    // rest.
    let revision = async || {
        let view = ward.metadata.watch(0, Duration::ZERO).await.unwrap();
        (view.revision, view.ledger_rows)
    };
    let before = revision().await;
    ward.rounds("missing_logs", 30).await;
    assert_eq!((before.1, revision().await), (0, before));
    assert!(ward.engine(1).shards().is_empty());
    ward.stop().await;
}

/// PROTOCOLS 22.
#[tokio::test(start_paused = true)]
async fn a_lost_log_behind_a_new_one_is_missed() {
    let mut ward = Ward::new().await;
    let mut written = ward.fill().await;
    let station = ward.stations.remove(&3).unwrap();
    station.agent.shutdown().await;
    drop(station.node);
    assert!(station.drive.take_away(&ward.key(2).file()));
    // Until they answer again nobody can say whether there was a log.
    for number in 1..=4 {
        ward.nodes.remove(EnclosureId::new(number));
    }
    let station = open(&ward.metadata, &ward.nodes, 3, station.drive).await;
    ward.stations.insert(3, station);
    let new = ward.write(110, 2 * 8192, Layout::Full).await;
    ward.commit(&new.0).await;
    let stats = || ward.engine(2).shard_stats(ward.key(2)).unwrap();
    assert!(stats().doubtful);
    assert_eq!(ward.ledger().await, []);
    // Nor does anybody after another restart, which loses the index again.
    ward.restart(2).await;
    let stats = || ward.engine(2).shard_stats(ward.key(2)).unwrap();
    assert!(stats().doubtful);
    for number in [1, 2, 4] {
        ward.nodes.insert(&ward.stations[&number].node);
    }
    written.push(new);
    ward.until_whole(2, &written).await;
    assert!(!stats().doubtful);
    let rebuilt = ward.stations[&3].node.host().metrics().repair.rebuilt.get();
    assert_eq!(rebuilt, 8, "what was lost, and no more");
    ward.stop().await;
}

/// PROTOCOLS 22.
#[tokio::test(start_paused = true)]
async fn new_logs_of_members_that_all_had_none_are_not_in_doubt_for_long() {
    let ward = Ward::new().await;
    for number in 1..=4 {
        ward.nodes.remove(EnclosureId::new(number));
    }
    // As after a restart of all.
    for member in 0..4 {
        ward.engine(member).suspect([ward.key(member)]);
    }
    let (blob, _) = ward.write(111, 2 * 8192, Layout::Full).await;
    let (small, _) = ward.write(112, 4096, Layout::Shortened).await;
    let doubtful = |member| !ward.engine(member).in_doubt().is_empty();
    assert!((0..4).all(doubtful));
    ward.commit(&blob).await;
    ward.commit(&small).await;
    let before = ward.metadata.watch(0, Duration::ZERO).await.unwrap();
    // One does not come back.
    for number in 1..=3 {
        ward.nodes.insert(&ward.stations[&number].node);
    }
    until("nobody is in doubt", || async { !(0..3).any(doubtful) }).await;
    let after = ward.metadata.watch(0, Duration::ZERO).await.unwrap();
    assert_eq!((after.revision, after.ledger_rows), (before.revision, 0));
    ward.stop().await;
}

//! A log that is in doubt for blobs that nothing references holds up no rebuild, and hides no loss
//! (PROTOCOLS 22).

use bytes::Bytes;
use enfilade_meta::api::moves::Reason;
use enfilade_meta::api::record::Layout;
use enfilade_meta::api::root::{LedgerRange, RootCommand};
use enfilade_meta::testing::until;
use enfilade_placement::Epoch;

use super::moves::{Written, assert_whole, begin, lose, seal_and_add, until_moved};
use super::ward::{NODES, UNIT, Ward, profile, root};
use super::*;
use crate::agent::verify::missing_logs::hear::OPEN_MAX;
use crate::api::read::Completeness;
use crate::api::shape::Shape;
use crate::engine::MissingLog;

impl Ward {
    /// Starts a member without a log and writes to it before the others can be asked: its new log
    /// is in doubt. What was written, and committed.
    async fn doubt(&mut self, member: u8) -> Written {
        for number in 1..=NODES {
            self.nodes.remove(EnclosureId::new(number));
        }
        self.restart_without_log(member).await;
        let mut written = Vec::new();
        for (id, len, layout) in [
            (50, 2 * 8192, Layout::Full),
            (51, 4096, Layout::Shortened),
            (52, 4096, Layout::Shortened),
        ] {
            let new = self.write(id, len, layout).await;
            self.commit(&new.0).await;
            written.push(new);
        }
        assert_eq!(self.knows(member), Completeness::InDoubt);
        for station in self.stations.values() {
            self.nodes.insert(&station.node);
        }
        written
    }

    fn knows(&self, member: u8) -> Completeness {
        let engine = self.engine(member);
        engine.knows(&engine.shard_stats(self.key(member)).unwrap())
    }
}

/// As in `chaos run growth --objects 60000 --seed 1`: a data member was left with no parity, and a
/// parity member with no other.
#[tokio::test(start_paused = true)]
async fn m_members_are_rebuilt_beside_one_that_was_killed_amid_the_first_write() {
    for (killed, rebuilt, other) in [(1u8, 2u8, 3u8), (2, 1, 3)] {
        let mut ward = Ward::new().await;
        let shape = Shape {
            blob: BlobId::new(100),
            profile: profile(),
            layout: Layout::Full,
        };
        for member in shape.stored().filter(|one| *one != usize::from(killed)) {
            let fragment = Bytes::from(vec![7; UNIT as usize]);
            ward.append(member, shape, &[fragment]).await;
        }
        let written = ward.doubt(killed).await;
        let mut ward = seal_and_add(ward).await;
        for number in [rebuilt, other].map(|member| u32::from(member) + 1) {
            lose(&mut ward, number).await;
            let (drive, state) = (DriveId::new(number.into()), DriveState::Replaced);
            root(&ward.metadata, RootCommand::SetDrive { drive, state }).await;
        }
        // What it has heard is forgotten, and those two tell it no more.
        ward.restart(killed).await;
        begin(&ward, rebuilt, Reason::Repair).await;
        until_moved(&ward, rebuilt).await;
        assert_whole(&ward, rebuilt, &written).await;
        // That it lacks the blob is still no proof that the blob was never acked.
        let waits = ward.row(rebuilt, LedgerRange::stripes(shape.blob, 0..=0));
        assert_eq!(ward.ledger().await, [waits]);
        ward.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn what_a_lost_log_held_is_rebuilt_when_it_is_committed_late() {
    // Also one beyond those that are remembered.
    for count in [1, OPEN_MAX as u128 + 1] {
        let mut ward = Ward::new().await;
        let mut last = None;
        for id in 100..100 + count {
            last = Some(ward.write(id, 8192, Layout::Full).await);
        }
        let (blob, members) = last.unwrap();
        ward.doubt(1).await;
        until("it lacks nothing that is referenced", || async {
            ward.knows(1) == Completeness::Referenced
        })
        .await;
        assert_eq!(ward.ledger().await, []);
        ward.commit(&blob).await;
        until("it is rebuilt", || async {
            ward.read(1, blob.id, 0).await.as_ref() == Ok(&members[1][0])
        })
        .await;
        ward.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn damaged_members_and_one_in_doubt_do_not_wait_for_each_other() {
    let mut ward = Ward::new().await;
    let written = ward.doubt(2).await;
    for number in 1..=NODES {
        ward.nodes.remove(EnclosureId::new(number));
    }
    for member in [0, 3] {
        ward.restart_without_log(member).await;
        // A restart makes it reachable, and two members in doubt would end the doubt of the third.
        ward.nodes.remove(EnclosureId::new(u32::from(member) + 1));
        let (engine, log) = (ward.engine(member), MissingLog::unknown(ward.key(member)));
        assert!(engine.lose(log, Epoch::default()).await.unwrap());
    }
    let knows = || [0, 2, 3].map(|member| ward.knows(member));
    let (part, in_doubt) = (Completeness::Part, Completeness::InDoubt);
    assert_eq!(knows(), [part, in_doubt, part]);
    for station in ward.stations.values() {
        ward.nodes.insert(&station.node);
    }
    until("all are complete", || async {
        knows() == [Completeness::All; 3] && ward.ledger().await.is_empty()
    })
    .await;
    let (blob, members) = &written[0];
    for member in [0, 3] {
        let read = ward.read(member, blob.id, 0).await;
        assert_eq!(read.as_ref(), Ok(&members[usize::from(member)][0]));
    }
    ward.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_member_that_started_without_its_log_vouches_for_no_other() {
    let mut ward = Ward::new().await;
    ward.doubt(2).await;
    for number in 1..=NODES {
        ward.nodes.remove(EnclosureId::new(number));
    }
    // Only this member responds. It has parity, so it would know every blob if it were complete.
    ward.restart_without_log(3).await;
    assert!(ward.engine(3).shard_stats(ward.key(3)).is_none());
    tokio::time::sleep(ward.engine(2).host().settings.presence_interval * 5).await;
    assert_eq!(ward.knows(2), Completeness::InDoubt);
    ward.stop().await;
}

//! Rebuilds of several members of one volume (PROTOCOLS 21).

use enfilade_meta::api::moves::{MoveOrder, Reason};
use enfilade_meta::api::root::{Addresses, RootCommand};
use enfilade_meta::testing::until;
use enfilade_placement::ChainId;

use super::moves::{SPARE, lose, now, sealed};
use super::ward::{Ward, open, root};
use super::*;
use crate::api::read::FragmentRange;
use crate::api::shape::Shape;

/// The bytes that rebuilds have read from the surviving members.
fn survivor_reads(ward: &Ward) -> u64 {
    let read = |number| {
        let traffic = &ward.stations[&number].node.host().metrics().repair.traffic;
        traffic.with_label_values(&["repair", "read"]).get()
    };
    read(3) + read(4)
}

/// Rebuilds the members 0 and 1, and returns the bytes that were read for it.
async fn rebuild_two(is_reachable: bool) -> u64 {
    let (mut ward, written) = sealed().await;
    let join = RootCommand::JoinEnclosure {
        id: None,
        chain: ChainId::new(1),
        addresses: Addresses::default(),
    };
    root(&ward.metadata, join).await;
    let (drive, second) = (MemoryDrive::default(), SPARE + 1);
    superblock::store(&drive, &block(DriveId::new(second.into()))).unwrap();
    let station = open(&ward.metadata, &ward.nodes, second, drive).await;
    ward.stations.insert(second, station);
    if !is_reachable {
        ward.nodes.remove(EnclosureId::new(second));
    }
    lose(&mut ward, 1).await;
    lose(&mut ward, 2).await;
    let order = |member: u8| MoveOrder {
        volume: ward.volume.id,
        member,
        from: ward.volume.members[usize::from(member)],
        to: DriveId::new((SPARE + u32::from(member)).into()),
        reason: Reason::Repair,
    };
    let (orders, before) = (vec![order(0), order(1)], survivor_reads(&ward));
    let targets = Vec::from_iter(orders.iter().map(|order| Some(order.to)));
    root(&ward.metadata, RootCommand::BeginMoves(orders)).await;
    until("both are rebuilt", || async {
        now(&ward).await.members[..2] == targets
    })
    .await;
    let read = survivor_reads(&ward) - before;

    for (blob, members) in &written[..3] {
        for member in (0..2).filter(|member| Shape::of(blob).unwrap().stores(*member)) {
            let engine = ward.stations[&(SPARE + member as u32)]
                .node
                .engines()
                .remove(0);
            for (stripe, bytes) in (0..).zip(&members[member]) {
                let range = FragmentRange {
                    stripe,
                    offset: 0,
                    len: bytes.len() as u32,
                };
                let mut found = engine
                    .read(ward.key(member as u8), blob.id, vec![range])
                    .await;
                assert_eq!(found.remove(0).unwrap().cut(&range).as_ref(), Some(bytes));
            }
        }
    }
    ward.stop().await;
    read
}

#[tokio::test(start_paused = true)]
async fn the_survivors_are_read_once_for_all_lost_members() {
    // Both survivors hold a fragment of 4 KiB of 8 stripes and a short one; one has the small blob.
    assert_eq!(rebuild_two(true).await, 2 * (8 * 4096 + 256) + 4096);
}

#[tokio::test(start_paused = true)]
async fn a_member_whose_fragments_are_not_delivered_is_rebuilt_by_itself() {
    assert!(rebuild_two(false).await > rebuild_two(true).await);
}

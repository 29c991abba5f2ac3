//! Stripes of which more than m fragments are marked as corrupt (PROTOCOLS 22).

use enfilade_meta::api::moves::Reason;

use super::wrong::assert_right;
use super::*;
use crate::agent::tests::moves::{assert_whole, begin, sealed, until_moved};
use crate::api::shape::Shape;

/// Corrupts fragments (member and stripe) at once, and waits until their repair has failed.
async fn strand(ward: &Ward, blob: &Blob, fragments: &[(u8, u32)]) {
    flip(ward, blob, fragments);
    assert_marked(ward, blob, fragments).await;
    await_failed_repairs(ward, fragments).await;
}

/// Flips a bit in each fragment. A second call undoes the first.
fn flip(ward: &Ward, blob: &Blob, fragments: &[(u8, u32)]) {
    for (member, stripe) in fragments {
        ward.rot(*member, blob.id, *stripe);
    }
}

async fn assert_marked(ward: &Ward, blob: &Blob, fragments: &[(u8, u32)]) {
    for (member, stripe) in fragments {
        let read = ward.read(*member, blob.id, *stripe).await;
        assert_eq!(read, Err(FragmentFault::Corrupt), "{member} {stripe}");
    }
}

async fn await_failed_repairs(ward: &Ward, fragments: &[(u8, u32)]) {
    let failures = |(member, _): &(u8, u32)| {
        let node = &ward.stations[&(u32::from(*member) + 1)].node;
        node.host().metrics().repair.put_off.get()
    };
    let before: Vec<u64> = fragments.iter().map(failures).collect();
    until("each repair fails", || async {
        std::iter::zip(fragments, &before).all(|(one, before)| failures(one) > *before)
    })
    .await;
}

fn whole_stripe(blob: &Blob, stripe: u32) -> Vec<(u8, u32)> {
    let shape = Shape::of(blob).unwrap();
    let members = shape.stored();
    members
        .map(|member| (u8::try_from(member).unwrap(), stripe))
        .collect()
}

#[tokio::test(start_paused = true)]
async fn a_stripe_is_repaired_once_enough_marked_fragments_read_correctly_again() {
    for (layout, marked, healed) in [
        (Layout::Full, 3, 1),
        (Layout::Full, 3, 3),
        (Layout::Full, 4, 2),
        (Layout::Full, 4, 4),
        (Layout::Shortened, 3, 1),
        (Layout::Shortened, 3, 3),
    ] {
        let mut ward = Ward::new().await;
        let (blob, members) = ward.write(60, 3 * 8192, layout).await;
        ward.commit(&blob).await;
        let fragments = whole_stripe(&blob, 1);
        strand(&ward, &blob, &fragments[..marked]).await;
        ward.restart(fragments[0].0).await;
        flip(&ward, &blob, &fragments[..healed]);
        ward.until_clear().await;
        assert_right(&ward, &blob, &members).await;
        ward.stop().await;
    }
}

/// No member can close its entries without fragments that the ledger lists for the others.
#[tokio::test(start_paused = true)]
async fn members_with_lasting_damage_in_different_stripes_do_not_wait_for_each_other() {
    let ward = Ward::new().await;
    let (blob, members) = ward.write(60, 4 * 8192, Layout::Full).await;
    ward.commit(&blob).await;
    let mut fragments = Vec::from_iter((0..4).flat_map(|stripe| whole_stripe(&blob, stripe)));
    strand(&ward, &blob, &fragments).await;
    fragments.retain(|(member, stripe)| u32::from(*member) != *stripe);
    flip(&ward, &blob, &fragments);
    ward.until_clear().await;
    assert_right(&ward, &blob, &members).await;
    ward.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_silently_corrupt_fragment_is_no_source_whether_it_is_marked_or_not() {
    for wrong in 0..4 {
        let ward = Ward::new().await;
        let (blob, members) = ward
            .write_wrong(60, 3 * 8192, Layout::Full, &[(wrong, 1)])
            .await;
        ward.commit(&blob).await;
        let fragments = &whole_stripe(&blob, 1)[..3];
        strand(&ward, &blob, fragments).await;
        flip(&ward, &blob, fragments);
        ward.until_clear().await;
        assert_right(&ward, &blob, &members).await;
        ward.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn marks_stay_unless_the_blob_has_the_crc_of_its_record() {
    // Too few fragments return; or enough do, but one of them is silently corrupt.
    for healed in [1, 2] {
        let ward = Ward::new().await;
        let (blob, _) = ward
            .write_wrong(60, 3 * 8192, Layout::Full, &[(1, 1)])
            .await;
        ward.commit(&blob).await;
        let fragments = whole_stripe(&blob, 1);
        strand(&ward, &blob, &fragments).await;
        let recorded =
            || [0, 1, 2, 3].map(|member| ward.engine(member).host().metrics().corrupt.get());
        let before = recorded();
        flip(&ward, &blob, &fragments[..healed]);
        await_failed_repairs(&ward, &fragments).await;
        assert_marked(&ward, &blob, &fragments).await;
        assert_eq!(ward.ledger().await.len(), 4);
        assert_eq!(recorded(), before, "retries record nothing");
        ward.stop().await;
    }
}

/// As after an interrupted salvage: stripe 0 is intact but still listed.
#[tokio::test(start_paused = true)]
async fn the_last_k_members_close_entries_of_both_intact_and_marked_fragments() {
    for fragments in [vec![(0, 1)], vec![(0, 1), (1, 1)]] {
        let mut ward = Ward::new().await;
        let (blob, members) = ward.write(60, 2 * 8192, Layout::Full).await;
        ward.commit(&blob).await;
        for number in [3, 4] {
            ward.stations
                .remove(&number)
                .unwrap()
                .agent
                .shutdown()
                .await;
            ward.nodes.remove(EnclosureId::new(number));
        }
        strand(&ward, &blob, &fragments).await;
        let rows = fragments
            .iter()
            .map(|&(member, _)| ward.row(member, LedgerRange::stripes(blob.id, 0..=0)));
        root(&ward.metadata, RootCommand::ReportFaults(rows.collect())).await;
        flip(&ward, &blob, &fragments);
        ward.until_clear().await;
        for (member, stripe) in fragments {
            let read = ward.read(member, blob.id, stripe).await;
            assert_eq!(read.as_ref(), Ok(&members[usize::from(member)][1]));
        }
        ward.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_move_carries_a_marked_fragment_that_reads_correctly_again() {
    let (ward, written) = sealed().await;
    let (blob, fragments) = (&written[0].0, [(0, 4), (1, 4), (2, 4)]);
    strand(&ward, blob, &fragments).await;
    // The move comes before their next attempts.
    for number in 1..=3 {
        ward.stations[&number].agent.context.stop.cancel();
    }
    flip(&ward, blob, &fragments);
    begin(&ward, 1, Reason::Rebalance).await;
    until_moved(&ward, 1).await;
    assert_whole(&ward, 1, &written).await;
    ward.stop().await;
}

//! Wrong bytes under right checksums are found by decoding, and rebuilt (PROTOCOLS 18).

use enfilade_meta::testing::until;

use super::*;
use crate::agent::verify::history::look_up;
use crate::agent::verify::sample::sample_once;
use crate::rebuild::Rebuild;

/// Has a node look at one blob, until there is nothing wrong with it.
async fn sample(ward: &Ward, number: u32) {
    let context = &ward.stations[&number].agent.context;
    let rebuild = Rebuild::new(context.node.host().clone());
    sample_once(context, &rebuild).await;
}

pub(super) async fn assert_right(ward: &Ward, blob: &Blob, members: &[Vec<Bytes>]) {
    let shape = crate::api::shape::Shape::of(blob).unwrap();
    for member in shape.stored() {
        for (stripe, right) in (0..).zip(&members[member]) {
            let back = ward
                .read(u8::try_from(member).unwrap(), blob.id, stripe)
                .await;
            assert_eq!(back.as_ref(), Ok(right), "{member} {stripe}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_wrong_fragment_under_right_checksums_is_found_by_decoding_and_rebuilt() {
    for (layout, wrong) in [
        (Layout::Full, (0, 1)),
        (Layout::Full, (3, 2)),
        (Layout::Shortened, (0, 0)),
        (Layout::Shortened, (2, 1)),
    ] {
        let ward = Ward::new().await;
        let stripe = match layout {
            Layout::Full => 2 * u64::from(UNIT),
            Layout::Shortened => u64::from(UNIT),
        };
        let (blob, members) = ward.write_wrong(60, 3 * stripe, layout, &[wrong]).await;
        ward.commit(&blob).await;
        let member = u8::try_from(wrong.0).unwrap();
        let scrubbed = ward.engine(member).scrub(ward.key(member)).await.unwrap();
        assert_eq!(scrubbed.corrupt, 0, "by its checksums it is whole");
        // Whoever finds it: this one has a fragment of every blob.
        sample(&ward, 4).await;
        ward.until_clear().await;
        assert_right(&ward, &blob, &members).await;
        let rebuilt = |station: &crate::agent::tests::ward::Station| {
            station.node.host().metrics().repair.rebuilt.get()
        };
        let rebuilt: u64 = ward.stations.values().map(rebuilt).sum();
        assert_eq!(rebuilt, 1, "what was wrong, and no more");
        let metrics = ward.stations[&4].node.host().metrics().clone();
        assert_eq!(metrics.upkeep.sampled_wrong.get(), 1);
        assert_eq!(metrics.upkeep.sampled_unclear.get(), 0);
        ward.stop().await;
    }
}

/// PROTOCOLS 22. Each is the first source of the other.
#[tokio::test(start_paused = true)]
async fn two_wrong_fragments_are_not_rebuilt_out_of_each_other() {
    let ward = Ward::new().await;
    let wrong = [(0, 1), (1, 1)];
    let (blob, members) = ward.write_wrong(60, 3 * 8192, Layout::Full, &wrong).await;
    ward.commit(&blob).await;
    sample(&ward, 4).await;
    ward.until_clear().await;
    assert_right(&ward, &blob, &members).await;
    let found = &ward.stations[&4].node.host().metrics().upkeep;
    assert_eq!(found.sampled_wrong.get(), 2, "at once, and never again");
    // What was rebuilt is a source again.
    for member in [2, 3] {
        ward.rot(member, blob.id, 1);
        assert_eq!(
            ward.read(member, blob.id, 1).await,
            Err(FragmentFault::Corrupt)
        );
    }
    until("both are rebuilt", || async {
        let read = [
            ward.read(2, blob.id, 1).await,
            ward.read(3, blob.id, 1).await,
        ];
        read.iter().all(Result::is_ok)
    })
    .await;
    ward.until_clear().await;
    assert_right(&ward, &blob, &members).await;
    ward.stop().await;
}

/// An entry that a crash left open, in a stripe of which there is no more than the code needs.
#[tokio::test(start_paused = true)]
async fn an_entry_of_a_right_fragment_does_not_keep_others_from_being_rebuilt() {
    let ward = Ward::new().await;
    let (blob, members) = ward.write(60, 2 * 8192, Layout::Full).await;
    ward.commit(&blob).await;
    for member in [2, 3] {
        ward.rot(member, blob.id, 1);
        assert_eq!(
            ward.read(member, blob.id, 1).await,
            Err(FragmentFault::Corrupt)
        );
    }
    // Together: the right one's entry could be closed before the others' nodes have told.
    let rows = [0, 2, 3].map(|member| ward.row(member, LedgerRange::stripes(blob.id, 1..=1)));
    root(&ward.metadata, RootCommand::ReportFaults(rows.into())).await;
    ward.until_clear().await;
    assert_right(&ward, &blob, &members).await;
    ward.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_blob_of_which_nobody_can_tell_what_is_wrong_is_told_and_left_alone() {
    // Its record does not fit to it, or more fragments are wrong than it can do without.
    let three = [(0, 0), (1, 0), (2, 0)];
    for (wrong, record) in [(&three[..0], 1), (&three[..], 0)] {
        let ward = Ward::new().await;
        let (mut blob, _) = ward.write_wrong(61, 8192, Layout::Full, wrong).await;
        blob.crc64 ^= record;
        ward.commit(&blob).await;
        let before = ward.metadata.watch(0, Duration::ZERO).await.unwrap();
        sample(&ward, 1).await;
        let after = ward.metadata.watch(0, Duration::ZERO).await.unwrap();
        assert_eq!((after.revision, after.ledger_rows), (before.revision, 0));
        let context = &ward.stations[&1].agent.context;
        let samples = context.sampled.of(DriveId::new(1));
        assert_eq!((samples.blobs, samples.wrong, samples.unclear), (1, 0, 1));
        look_up(context).await;
        assert_eq!(context.sampled.of(DriveId::new(1)).unclear, 1);
        let delete = KeyOp::Delete {
            version: None,
            conditions: Conditions::default(),
            modified_ms: 0,
        };
        ward.key_op(blob.id, delete).await;
        until("nobody is told of what is gone", || async {
            look_up(context).await;
            context.sampled.of(DriveId::new(1)).unclear == 0
        })
        .await;
        ward.stop().await;
    }
}

//! Fragments of uploads that a full cluster refused.

use enfilade_meta::api::record::Layout;
use enfilade_meta::api::root::RootCommand;
use enfilade_meta::testing::until;

use super::ward::{NODES, Ward, root};
use super::*;
use crate::api::read::FragmentFault::Missing;

/// PROTOCOLS 15 and 19.
#[tokio::test(start_paused = true)]
async fn a_full_cluster_drops_uncommitted_blobs_long_before_the_orphan_age() {
    let ward = Ward::new().await;
    let (committed, fragments) = ward.write(1, 20_000, Layout::Full).await;
    ward.commit(&committed).await;
    let (refused, _) = ward.write(2, 20_000, Layout::Full).await;
    ward.rounds("orphans_when_full", 10).await;
    assert!(ward.read(0, refused.id, 0).await.is_ok());

    for drive in (1..=NODES).map(|number| DriveId::new(number.into())) {
        let state = DriveState::Full;
        root(&ward.metadata, RootCommand::SetDrive { drive, state }).await;
    }
    for member in 0..4 {
        let dropped = || async { ward.read(member, refused.id, 0).await == Err(Missing) };
        until("the refused blob is dropped", dropped).await;
        let kept = ward.read(member, committed.id, 0).await.unwrap();
        assert_eq!(kept, fragments[usize::from(member)][0]);
    }
    ward.stop().await;
}

//! Work completes after a panic in a worker or in one of its tasks.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use enfilade_meta::api::moves::Reason;
use enfilade_meta::api::record::Layout;
use enfilade_meta::api::root::{LedgerRange, RootCommand};
use enfilade_meta::testing::until;

use super::moves::{assert_whole, begin, seal_and_add_among, until_moved};
use super::ward::{Ward, open_among, root};
use super::*;
use crate::api::error::ShardError;
use crate::api::read::FragmentFault;
use crate::client::hooked::{Call, Hook, hooked};

/// The calls that panic next. Each flag is cleared by its panic.
#[derive(Default)]
struct Triggers {
    lookup: AtomicBool,
    read: AtomicBool,
}

#[async_trait::async_trait]
impl Hook for Triggers {
    async fn before(&self, _: EnclosureId, call: Call<'_>) -> Result<(), ShardError> {
        if let Call::Read(_) = call {
            assert!(!self.read.swap(false, SeqCst), "injected panic");
        }
        Ok(())
    }

    fn before_lookup(&self) {
        assert!(!self.lookup.swap(false, SeqCst), "injected panic");
    }
}

/// Has member 0 repair a corrupt fragment, with one panic at the chosen call.
async fn repair_despite(trigger: fn(&Triggers) -> &AtomicBool) {
    let mut ward = Ward::new().await;
    let (blob, members) = ward.write(90, 2 * 8192, Layout::Full).await;
    ward.commit(&blob).await;
    let triggers = Arc::new(Triggers::default());
    let others = hooked(Arc::new(ward.nodes.clone()), triggers.clone());
    let station = ward.stations.remove(&1).unwrap();
    station.agent.shutdown().await;
    let station = open_among(&ward.metadata, (&ward.nodes, others), 1, station.drive).await;
    ward.stations.insert(1, station);
    // From here on, repair is the only worker of this node that contacts the others.
    until("the shard is not in doubt", || async {
        ward.engine(0).in_doubt().is_empty()
    })
    .await;

    trigger(&triggers).store(true, SeqCst);
    ward.rot(0, blob.id, 1);
    assert_eq!(ward.read(0, blob.id, 1).await, Err(FragmentFault::Corrupt));
    let row = ward.row(0, LedgerRange::stripes(blob.id, 1..=1));
    root(&ward.metadata, RootCommand::ReportFaults(vec![row])).await;
    ward.until_clear().await;
    assert!(!trigger(&triggers).load(SeqCst), "nothing panicked");
    assert_eq!(ward.read(0, blob.id, 1).await.unwrap(), members[0][1]);
    ward.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_repair_loop_that_panics_is_restarted_and_completes_the_repair() {
    repair_despite(|triggers| &triggers.lookup).await;
}

#[tokio::test(start_paused = true)]
async fn a_shard_repair_that_panics_is_retried() {
    repair_despite(|triggers| &triggers.read).await;
}

#[tokio::test(start_paused = true)]
async fn a_move_that_panics_releases_its_claim_and_is_retried() {
    let ward = Ward::new().await;
    let written = [ward.write(91, 2 * 8192, Layout::Full).await];
    ward.commit(&written[0].0).await;
    let triggers = Arc::new(Triggers::default());
    triggers.read.store(true, SeqCst);
    let others = hooked(Arc::new(ward.nodes.clone()), triggers.clone());
    let ward = seal_and_add_among(ward, others).await;
    begin(&ward, 1, Reason::Rebalance).await;
    until_moved(&ward, 1).await;
    assert!(!triggers.read.load(SeqCst), "nothing panicked");
    assert_whole(&ward, 1, &written).await;
    ward.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_restarted_drive_worker_resumes_its_attachment() {
    let ward = Ward::new().await;
    let context = &ward.stations[&1].agent.context;
    let (id, drive) = (DriveId::new(9), MemoryDrive::default());
    superblock::store(&drive, &block(id)).unwrap();
    let (sender, mut tried) = watch::channel(0);
    let worker = Arc::new(drives::DriveWorker::new(
        DriveSpec::memory(id, 1, &drive),
        sender,
    ));
    let run = || tokio::spawn(drives::keep(Arc::clone(context), Arc::clone(&worker)));
    let first = run();
    tried.wait_for(|tried| *tried == 1).await.unwrap();
    let generation = superblock::load(&drive).unwrap().generation;
    // An abort drops the worker's state just as unwinding does.
    first.abort();
    assert!(first.await.unwrap_err().is_cancelled());
    context.forget_condition(id);

    let second = run();
    until("the drive is monitored again", || async {
        context.conditions().contains_key(&id)
    })
    .await;
    assert_eq!(context.conditions()[&id].state, DriveState::Healthy);
    assert_eq!(superblock::load(&drive).unwrap().generation, generation);
    assert_eq!(*tried.borrow(), 1);
    second.abort();
    ward.stop().await;
}

//! Fragments that members should hold and do not.

use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::record::Place;
use enfilade_meta::api::root::{LedgerRange, LedgerRow};
use enfilade_meta::testing::{check, until};

use super::{Cluster, content, noise, profile};
use crate::path::types::ReadError;

async fn ledger(cluster: &Cluster) -> Vec<LedgerRow> {
    cluster.metadata.ledger(100).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn fragments_that_are_missing_are_entered_once_their_blob_is_referenced() {
    let cluster = Cluster::start(profile("2+1"), 3, |_| {}).await;
    let bytes = noise(60_000, 2);
    let written = cluster.write(&bytes, 50_000).await.unwrap();
    let volume = cluster.volume_of(&written.blob).await;
    let node = cluster.nodes.at(cluster.enclosure(&volume, 1));
    let drive = volume.members[1].unwrap();
    node.lose(drive, (volume.id, 1), written.blob.id, (2, 3))
        .await;
    // No record names the blob yet: nothing is lost by it.
    let read = cluster.read(&content(&written), 0..u64::MAX).await;
    assert_eq!(read.unwrap(), bytes);
    cluster.commit("key", &written).await;
    let row = LedgerRow {
        volume: volume.id,
        member: 1,
        what: LedgerRange::stripes(written.blob.id, 2..=3),
    };
    // A read that hedges around the member does not learn of the loss, so reads are repeated.
    until("the ledger has the loss", async || {
        let read = cluster.read(&content(&written), 0..u64::MAX).await;
        assert_eq!(read.unwrap(), bytes);
        check(ledger(&cluster).await, |rows| *rows == [row.clone()])
    })
    .await;
}

/// PROTOCOLS 18.
#[tokio::test(start_paused = true)]
async fn a_blob_that_does_not_match_its_record_is_entered_so_that_nodes_compare_it() {
    let cluster = Cluster::start(profile("2+1"), 3, |_| {}).await;
    let bytes = noise(60_000, 2);
    let mut written = cluster.write(&bytes, 50_000).await.unwrap();
    cluster.commit("key", &written).await;
    assert_eq!(ledger(&cluster).await, []);
    written.blob.crc64 ^= 1;
    let read = cluster.read(&content(&written), 0..60_000).await;
    assert!(matches!(read, Err(ReadError::Mismatch(_))), "{read:?}");
    until("the ledger has a row", async || {
        !ledger(&cluster).await.is_empty()
    })
    .await;
    let rows = ledger(&cluster).await;
    let Place::Striped { extents, .. } = &written.blob.place else {
        panic!("it is in volumes");
    };
    assert_eq!(rows.len(), extents.len());
    assert!(rows.iter().all(|row| row.member == 0));
}

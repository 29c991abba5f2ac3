//! The views of replicas and clients while the root state changes.

use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::root::RootView;
use enfilade_meta::root;
use enfilade_placement::PartitionId;

use super::harness::{Cluster, bucket};
use enfilade_meta::read;

#[tokio::test(start_paused = true)]
async fn a_replica_updates_its_view_without_rebuilding_or_cloning_it() {
    let cluster = Cluster::start(1).await;
    let (service, client) = (cluster.service(1), cluster.client());
    for number in 0..40 {
        let name = format!("bucket-{number}");
        bucket(&*client, &name).await;
        let view = client.watch_shared(0, Duration::ZERO).await.unwrap();
        assert!(view.buckets.contains_key(&name));
    }
    // A rebuild resets the count. The control loops may hold a few views meanwhile.
    let clones = service.view_clones();
    assert!((1..10).contains(&clones), "{clones}");

    let group = service.group(PartitionId::ROOT).unwrap();
    let (view, rebuilt) = loop {
        let rebuilt = group.with_rows(|rows| root::read::view(rows).map_err(read::failed));
        let (view, rebuilt) = (service.local_view().unwrap(), rebuilt.unwrap());
        if view.revision == rebuilt.revision {
            break (Arc::unwrap_or_clone(view), rebuilt);
        }
    };
    let time = rebuilt.time;
    assert_eq!(RootView { time, ..view }, rebuilt);
    cluster.stop().await;
}

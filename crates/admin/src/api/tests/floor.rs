//! The status of a cluster that is still below the floor.

use std::sync::Arc;

use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::level::Level;
use enfilade_meta::api::memory::MemoryMetadata;
use enfilade_meta::api::root::BootstrapParams;
use enfilade_meta::env::Env;
use enfilade_placement::{ClusterId, EnclosureId, Profile};

use super::{AdminAccess, starting_with};

/// The problems that a waiting process reports for a cluster without drives.
async fn failures(level: Level) -> Vec<String> {
    let birth = BootstrapParams {
        cluster: ClusterId::new(1),
        profile: Profile::new(2, 2).unwrap(),
        volume_target: 1 << 30,
        open_volumes: 1,
        replicas: vec![EnclosureId::new(1)],
    };
    let metadata = MemoryMetadata::born_at(birth, Env::real(), level);
    let metadata: Arc<dyn MetadataClient> = Arc::new(metadata);
    let admin = starting_with(AdminAccess::default());
    assert!(admin.metadata.set(metadata).is_ok());
    *admin.awaited.lock() = Some("the cause".to_owned());
    let status = admin.status().await;
    status.failures()
}

#[tokio::test(start_paused = true)]
async fn the_wait_for_the_floor_is_the_only_failure() {
    let waiting = "this process is waiting to start: the cause";
    assert_eq!(failures(Level::new(1)).await, [waiting]);
    assert!(failures(Level::FLOOR).await.len() > 1);
}

//! Clusters of several replicas in one process, over real sockets and RocksDB.

mod backup;
mod changes;
mod clocks;
mod deposed;
mod device;
mod failover;
mod harness;
mod in_force;
mod levels;
mod reads;
mod recovery;
mod replicas;
mod restart;
mod small_requests;
mod splits;
mod views;
mod volumes;
mod votes;

use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::conformance::{self, Subject};
use enfilade_meta::api::memory::MemoryMetadata;
use enfilade_meta::api::root::BootstrapParams;
use enfilade_meta::client::in_process;
use enfilade_meta::env::Env;
use enfilade_placement::{ClusterId, EnclosureId, Profile};
use harness::Cluster;

use crate::settings::Settings;

/// Keeps the leader from sealing the suite's volumes and from suspecting its enclosures, because
/// the suite compares epochs and revisions.
fn without_root_changes(settings: &mut Settings) {
    let hour = Duration::from_secs(3600);
    settings.keeper.volumes = hour;
    (settings.liveness.suspect, settings.liveness.down) = (hour, hour);
}

#[tokio::test(start_paused = true)]
async fn the_service_in_memory_does_what_every_client_must() {
    let env = Env::seeded(1);
    let birth = BootstrapParams {
        cluster: ClusterId::new(1),
        profile: Profile::new(4, 2).unwrap(),
        volume_target: 1 << 30,
        open_volumes: 0,
        replicas: vec![EnclosureId::new(1)],
    };
    let client = Arc::new(MemoryMetadata::born(birth, env.clone()));
    let twin = Arc::clone(&client);
    let grace = Duration::from_millis(enfilade_meta::partition::GARBAGE_GRACE_MS);
    let pass_grace = Box::new(move || twin.advance(grace));
    conformance::check(&Subject {
        client,
        env,
        pass_grace,
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_in_process_client_does_what_every_client_must() {
    let cluster = Cluster::start_tuned(1, without_root_changes).await;
    let client = Arc::new(in_process::client(cluster.service(1)));
    let env = Env::seeded(2);
    conformance::check(&Subject {
        client,
        env,
        pass_grace: Box::new(|| ()),
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_remote_client_does_what_every_client_must() {
    let cluster = Cluster::start_tuned(3, without_root_changes).await;
    let client = cluster.client();
    let env = Env::seeded(3);
    conformance::check(&Subject {
        client,
        env,
        pass_grace: Box::new(|| ()),
    })
    .await;
    cluster.stop().await;
}

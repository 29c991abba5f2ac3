//! Changes that wait for the gateways' views (PROTOCOLS 6), and commands that arrive late
//! (PROTOCOLS 2).

use std::time::Duration;

use enfilade_meta::api::command::GroupTime;
use enfilade_meta::api::document::{DocumentEdit, DocumentKey};
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::level::Level;
use enfilade_meta::api::root::{RootCommand, RootEnvelope};
use enfilade_meta::api::watch::{LeaseHolder, VIEW_LEASE};
use enfilade_meta::api::{MetadataClient, Result};
use enfilade_meta::call::{Answer, Call};
use enfilade_meta::wire::{Lane, open};
use enfilade_placement::{EnclosureId, GatewayId, PartitionId, Profile, RequestId};
use tokio::time::{Instant, sleep};

use super::harness::Cluster;

fn edit() -> RootCommand {
    let key = DocumentKey::cluster("policy", "readers");
    RootCommand::EditDocuments {
        edits: vec![DocumentEdit::put(key, "{}")],
        expected: None,
    }
}

/// Returns the time at which a change is acknowledged.
async fn change(client: &dyn MetadataClient, request: u128) -> Instant {
    let outcome = client.root(RequestId::new(request), edit()).await;
    outcome.unwrap().unwrap();
    Instant::now()
}

/// Renews the lease of a gateway that has `in_force`, and returns the revision of its new view.
async fn renew(client: &dyn MetadataClient, in_force: u64, wait: Duration) -> u64 {
    let gateway = GatewayId::new(1);
    let view = client.lease_view(LeaseHolder { gateway, in_force }, in_force, wait);
    view.await.unwrap().revision
}

#[tokio::test(start_paused = true)]
async fn a_change_is_acknowledged_when_every_gateway_has_it_or_has_lost_its_lease() {
    let cluster = Cluster::start(3).await;
    let (client, gateway) = (cluster.client(), cluster.client());

    let leased = Instant::now();
    let mut in_force = renew(&*gateway, 0, Duration::ZERO).await;
    assert!(change(&*client, 1).await >= leased + VIEW_LEASE);

    let leased = Instant::now();
    in_force = renew(&*gateway, in_force, Duration::ZERO).await;
    let follow = async {
        loop {
            in_force = renew(&*gateway, in_force, Duration::from_secs(1)).await;
        }
    };
    tokio::select! {
        acknowledged = change(&*client, 2) => assert!(acknowledged < leased + VIEW_LEASE),
        () = follow => {}
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_waits_out_the_leases_that_it_does_not_know() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client();
    let leased = Instant::now();
    renew(&*cluster.client(), 0, Duration::ZERO).await;
    cluster.kill(cluster.leader(PartitionId::ROOT).await).await;
    assert!(change(&*client, 1).await >= leased + VIEW_LEASE);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn neither_a_new_cluster_nor_one_of_level_4_waits_for_leases() {
    for level in [Level::FOURTH, Level::FIFTH] {
        let cluster = Cluster::start_at(level, Profile::new(4, 2).unwrap(), 1, |_| ()).await;
        let began = Instant::now();
        assert!(change(&*cluster.client(), 1).await < began + VIEW_LEASE / 2);
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_command_that_reaches_its_leader_late_is_not_proposed() {
    let cluster = Cluster::start(1).await;
    let (peers, own) = (cluster.service(1).peers(), EnclosureId::new(1));
    peers.learn(own, cluster.address(1));
    let mut connection = peers.client(own, Lane::Calls).unwrap();
    let call = Call::Root(RootEnvelope {
        request: RequestId::new(1),
        deadline: GroupTime(u64::MAX),
        command: edit(),
    });
    for (delay, is_applied) in [(Duration::from_secs(3), false), (Duration::ZERO, true)] {
        let mut message = peers.identity().seal(PartitionId::ROOT, &call);
        message.expires_ms = peers.clocks().now_ms() + 2000;
        sleep(delay).await;
        let response = connection.call(peers.identity().request(message)).await;
        match open::<Result<Answer>>(response.unwrap().get_ref()).unwrap() {
            Ok(Answer::Root(Ok(_))) => assert!(is_applied),
            Err(MetadataError::Unavailable(_)) => assert!(!is_applied),
            other => panic!("{other:?}"),
        }
    }
    cluster.stop().await;
}

//! Clusters whose processes are of different releases (PROTOCOLS 10).

use std::time::Duration;

use enfilade_meta::api::document::{DocumentEdit, DocumentKey};
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::level::{Level, LevelError};
use enfilade_meta::api::root::{RootCommand, RootOutcome, RootRefusal, RootReply};
use enfilade_meta::api::{MetadataClient, Result};
use enfilade_meta::client::Remote;
use enfilade_meta::env::Env;
use enfilade_meta::testing::until;
use enfilade_placement::{EnclosureId, PartitionId, Profile, RequestId};

use super::harness::Cluster;
use crate::server::{MetadataService, StartError};
use crate::settings::Settings;

/// A command that requires the floor.
fn edit() -> RootCommand {
    RootCommand::EditDocuments {
        edits: vec![DocumentEdit::put(DocumentKey::cluster("user", "a"), "{}")],
        expected: None,
    }
}

async fn level(client: &Remote) -> Level {
    Level::new(client.watch(0, Duration::ZERO).await.unwrap().level)
}

fn tune(settings: &mut Settings) {
    settings.keeper.silence = Duration::from_secs(3);
}

async fn ask(client: &Remote, command: RootCommand) -> Result<RootOutcome> {
    let request = RequestId::new(Env::real().random.next_u128());
    client.root(request, command).await
}

fn names(refusal: &str, id: u32) -> bool {
    refusal.contains(&format!("the metadata service of enclosure {id}"))
}

/// Asks for the next level until the leader has current reports of the `upgraded` enclosures.
async fn finish(client: &Remote, upgraded: &[u32]) -> RootOutcome {
    let is_stale = |why: &str| why.contains("silent") || upgraded.iter().any(|id| names(why, *id));
    until(
        "the root group has heard of every process",
        async || match ask(client, RootCommand::RaiseLevel { to: Level::FIFTH })
            .await
            .unwrap()
        {
            Err(RootRefusal::Unfit(why)) if is_stale(&why) => Err(why),
            outcome => Ok(outcome),
        },
    )
    .await
}

async fn upgrade(cluster: &mut Cluster, id: u32) {
    cluster.shut_down(id).await;
    cluster.revive(id).await;
}

/// PROTOCOLS 10.
#[tokio::test(start_paused = true)]
async fn the_level_rises_only_when_all_support_it_and_then_nobody_old_takes_part() {
    let profile = Profile::new(4, 2).unwrap();
    let mut cluster = Cluster::start_at(Level::FOURTH, profile, 3, tune).await;
    for id in 1..=3 {
        // So that those that start anew find each other.
        cluster.enter(id).await;
    }
    cluster.newest = Level::FIFTH;
    upgrade(&mut cluster, 1).await;
    upgrade(&mut cluster, 2).await;

    // One is old, so no leader proposes what is new.
    let client = cluster.client();
    let leader = cluster.leader(PartitionId::ROOT).await;
    let proposed = cluster.service(leader).allow("it", Level::FIFTH);
    assert!(matches!(proposed, Err(MetadataError::Invalid(why)) if why.contains("upgrade finish")));
    let Err(RootRefusal::Unfit(why)) = finish(&client, &[1, 2]).await else {
        panic!("the level was raised although one cannot do it");
    };
    assert!(
        names(&why, 3) && !names(&why, 1) && !names(&why, 2),
        "{why}"
    );
    assert_eq!(level(&client).await, Level::FOURTH);

    // All can do it.
    upgrade(&mut cluster, 3).await;
    assert_eq!(finish(&client, &[1, 2, 3]).await, Ok(RootReply::Done));
    assert_eq!(level(&client).await, Level::FIFTH);

    // Who is old now, or is so again, is told what to do.
    let knows = |(_, service): (u32, &MetadataService)| {
        let view = service.local_view();
        view.is_ok_and(|view| view.level == 5)
    };
    until("a replica never hears of the level", async || {
        cluster.services().all(knows)
    })
    .await;
    cluster.newest = Level::FOURTH;
    let refused = ask(&cluster.client(), RootCommand::PauseMoves(true)).await;
    let Err(MetadataError::Forbidden(why)) = refused else {
        panic!("{refused:?}");
    };
    assert!(why.contains("install the release"), "{why}");
    cluster.kill(3).await;
    let started = cluster.open(3, "127.0.0.1:1").await;
    let outdated = LevelError::Outdated {
        cluster: Level::FIFTH,
        newest: Level::FOURTH,
    };
    match started.map(|service| service.replica()) {
        Err(StartError::Outdated(found)) => assert_eq!(found, outdated),
        other => panic!("{other:?}"),
    }
    cluster.stop().await;
}

/// PROTOCOLS 10.
#[tokio::test(start_paused = true)]
async fn below_the_floor_an_older_replica_leads_and_the_level_rises_once_none_is_left() {
    let profile = Profile::new(4, 2).unwrap();
    let mut cluster = Cluster::start_at(Level::THIRD, profile, 3, tune).await;
    cluster.newest = Level::NEWEST;
    upgrade(&mut cluster, 1).await;
    upgrade(&mut cluster, 2).await;

    let client = cluster.client();
    let refused = ask(&client, edit()).await;
    assert!(
        matches!(&refused, Err(MetadataError::Invalid(why)) if why.contains("stop every process")),
        "{refused:?}"
    );
    for group in [PartitionId::ROOT, PartitionId::new(1)] {
        cluster.leader(group).await;
        let old = cluster.service(3).group(group).unwrap();
        until("the older replica leads", async || old.leads()).await;
        until("a new replica is made the leader", async || {
            cluster
                .service(3)
                .give_away(&old, EnclosureId::new(1))
                .await
        })
        .await;
        tokio::time::sleep(Duration::from_secs(10)).await;
        until("it hands the group back", async || old.leads()).await;
    }
    assert_eq!(level(&client).await, Level::THIRD);

    upgrade(&mut cluster, 3).await;
    until("the level rises", async || {
        level(&client).await == Level::FLOOR
    })
    .await;
    assert_eq!(ask(&client, edit()).await, Ok(Ok(RootReply::Done)));
    cluster.stop().await;
}

/// PROTOCOLS 10: `cluster init` may be repeated while replicas of an older release still run.
#[tokio::test(start_paused = true)]
async fn a_repeated_bootstrap_proposes_nothing() {
    let profile = Profile::new(4, 2).unwrap();
    let cluster = Cluster::start_at(Level::FIRST, profile, 1, tune).await;
    let root = cluster.service(1).group(PartitionId::ROOT).unwrap();
    let before = root.metrics().last_log_index;
    for _ in 0..10 {
        cluster.bear(1, profile).await.unwrap();
    }
    // A tick may have come in between.
    assert!(root.metrics().last_log_index <= before.map(|index| index + 2));
    cluster.stop().await;
}

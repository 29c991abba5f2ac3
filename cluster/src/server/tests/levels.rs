//! Clusters whose processes are of different releases (PROTOCOLS 10).

use std::time::Duration;

use enfilade_meta::testing::until;
use enfilade_placement::{ClusterId, EnclosureId, PartitionId, Profile, RequestId};

use super::harness::Cluster;
use crate::api::document::{DocumentEdit, DocumentKey, DocumentQuery};
use crate::api::error::MetadataError;
use crate::api::level::{Level, LevelError};
use crate::api::root::{BootstrapParams, RootCommand, RootOutcome, RootRefusal, RootReply};
use crate::api::{MetadataClient, Result};
use crate::client::Remote;
use crate::env::Env;
use crate::server::{MetadataService, StartError};
use crate::settings::Settings;

const SECOND: Level = Level::SECOND;

/// A command that requires level 2.
fn edit() -> RootCommand {
    RootCommand::EditDocuments {
        edits: vec![DocumentEdit::put(DocumentKey::cluster("user", "a"), "{}")],
        expected: None,
    }
}

async fn documents(client: &Remote) -> usize {
    let page = client.documents(DocumentQuery::Scan(None)).await;
    page.unwrap().entries.len()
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
        async || match ask(client, RootCommand::RaiseLevel { to: SECOND })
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
async fn nothing_new_is_used_before_all_can_do_it_and_then_nobody_old_takes_part() {
    let profile = Profile::new(4, 2).unwrap();
    let mut cluster = Cluster::start_at(Level::FIRST, profile, 3, tune).await;
    for id in 1..=3 {
        // So that those that start anew find each other.
        cluster.enter(id).await;
    }
    cluster.newest = SECOND;
    upgrade(&mut cluster, 1).await;
    upgrade(&mut cluster, 2).await;

    // One is old: neither does a client send what is new, nor does a leader propose it.
    let client = cluster.client();
    let refused = ask(&client, edit()).await;
    let Err(MetadataError::Invalid(why)) = refused else {
        panic!("{refused:?}");
    };
    assert!(why.contains("upgrade finish"), "{why}");
    let leader = cluster.leader(PartitionId::ROOT).await;
    let proposed = cluster.service(leader).allow("it", edit().since());
    assert!(matches!(proposed, Err(MetadataError::Invalid(_))));
    let Err(RootRefusal::Unfit(why)) = finish(&client, &[1, 2]).await else {
        panic!("the level was raised although one cannot do it");
    };
    assert!(
        names(&why, 3) && !names(&why, 1) && !names(&why, 2),
        "{why}"
    );
    let view = client.watch(0, Duration::ZERO).await.unwrap();
    assert_eq!((view.level, documents(&client).await), (1, 0));

    // All can do it.
    upgrade(&mut cluster, 3).await;
    assert_eq!(finish(&client, &[1, 2, 3]).await, Ok(RootReply::Done));
    assert_eq!(ask(&client, edit()).await, Ok(Ok(RootReply::Done)));
    let view = client.watch(0, Duration::ZERO).await.unwrap();
    assert_eq!((view.level, documents(&client).await), (2, 1));

    // Who is old now, or is so again, is told what to do.
    let knows = |(_, service): (u32, &MetadataService)| {
        let view = service.local_view();
        view.is_ok_and(|view| view.level == 2)
    };
    until("a replica never hears of the level", async || {
        cluster.services().all(knows)
    })
    .await;
    cluster.newest = Level::FIRST;
    let refused = ask(&cluster.client(), RootCommand::PauseMoves(true)).await;
    let Err(MetadataError::Forbidden(why)) = refused else {
        panic!("{refused:?}");
    };
    assert!(why.contains("install the release"), "{why}");
    cluster.kill(3).await;
    let started = cluster.open(3, "127.0.0.1:1").await;
    let outdated = LevelError::Outdated {
        cluster: SECOND,
        newest: Level::FIRST,
    };
    match started.map(|service| service.replica()) {
        Err(StartError::Outdated(found)) => assert_eq!(found, outdated),
        other => panic!("{other:?}"),
    }
    cluster.stop().await;
}

/// PROTOCOLS 10: `cluster init` may be repeated while replicas of the first release still run.
#[tokio::test(start_paused = true)]
async fn a_repeated_bootstrap_proposes_only_a_command_of_level_1() {
    let profile = Profile::new(4, 2).unwrap();
    let mut cluster = Cluster::start_at(Level::FIRST, profile, 1, tune).await;
    cluster.newest = SECOND;
    upgrade(&mut cluster, 1).await;
    let view = cluster.client().watch(0, Duration::ZERO).await.unwrap();
    assert_eq!(view.level, 1);

    let birth = BootstrapParams {
        cluster: ClusterId::new(7),
        profile,
        volume_target: 1 << 30,
        open_volumes: 2,
        replicas: vec![EnclosureId::new(1)],
    };
    let command = cluster.service(1).init_command(birth.clone());
    assert_eq!(command, RootCommand::Init(birth));
    cluster.stop().await;
}

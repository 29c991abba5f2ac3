use std::sync::atomic::{AtomicU32, Ordering};

use enfilade_placement::{ClusterId, Profile, RequestId};
use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::*;
use crate::api::error::MetadataError;
use crate::api::memory::MemoryMetadata;
use crate::api::root::{BootstrapParams, RootCommand};
use crate::api::{MetadataClient as _, Result};
use crate::call::Answer;
use crate::client::ClientSettings;
use crate::client::in_process::lost;
use crate::testing::TestClock;

const SECOND: Duration = Duration::from_secs(1);
const OLD: EnclosureId = EnclosureId::new(1);
const NEW: EnclosureId = EnclosureId::new(4);
const MEMBERS: u32 = 5;

#[derive(Debug, Clone, Copy)]
enum Fault {
    Frozen,
    Killed,
    Slow,
}

/// Five replicas on 24 processes, whose leader gets a fault.
struct Replicas {
    service: MemoryMetadata,
    /// The fault, and the time from which the others have a new leader.
    fault: Mutex<Option<(Fault, Instant)>>,
    /// The requests that the leader with the fault has received, and those of all others.
    to_old: AtomicU32,
    to_others: AtomicU32,
}

#[async_trait::async_trait]
impl Transport for Replicas {
    fn replicas(&self) -> Vec<EnclosureId> {
        (1..=24).map(EnclosureId::new).collect()
    }

    async fn call(&self, to: EnclosureId, call: &Call, limit: Duration) -> Result<Answer> {
        let serve = || self.service.transport.call(to, call, limit);
        let Some((fault, elected)) = *self.fault.lock() else {
            return serve().await;
        };
        if to == OLD {
            self.to_old.fetch_add(1, Ordering::Relaxed);
            return match fault {
                Fault::Killed => Err(MetadataError::Unavailable("refused".to_owned())),
                Fault::Frozen => {
                    sleep(limit).await;
                    Err(lost(call, "request timed out"))
                }
                Fault::Slow => {
                    sleep(2 * SECOND).await;
                    serve().await
                }
            };
        }
        self.to_others.fetch_add(1, Ordering::Relaxed);
        let leader = if Instant::now() < elected { OLD } else { NEW };
        if to == leader {
            return serve().await;
        }
        let leader = (to.get() <= MEMBERS).then_some(leader.get().into());
        Err(MetadataError::NotLeader { leader })
    }
}

/// A client that knows the leader, which has just got its fault.
async fn client(fault: Fault, election: Duration) -> Client<Replicas> {
    let birth = BootstrapParams {
        cluster: ClusterId::new(1),
        profile: Profile::new(4, 2).unwrap(),
        volume_target: 1 << 30,
        open_volumes: 0,
        replicas: (1..=MEMBERS).map(EnclosureId::new).collect(),
    };
    let env = TestClock::at(0).env(1);
    let replicas = Replicas {
        service: MemoryMetadata::born(birth, env.clone()),
        fault: Mutex::default(),
        to_old: AtomicU32::new(0),
        to_others: AtomicU32::new(0),
    };
    let client = Client::new(replicas, env, ClientSettings::default());
    client.watch(0, Duration::ZERO).await.unwrap();
    write(&client, 0).await;
    *client.transport.fault.lock() = Some((fault, Instant::now() + election));
    client
}

async fn write(client: &Client<Replicas>, number: u128) {
    let outcome = client.root(RequestId::new(number), RootCommand::EndMoves(Vec::new()));
    outcome.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn requests_reach_a_new_leader_as_soon_after_a_freeze_as_after_a_kill() {
    for fault in [Fault::Frozen, Fault::Killed] {
        for election in (2500..7000).step_by(130).map(Duration::from_millis) {
            for polls in [false, true] {
                let client = client(fault, election).await;
                let began = Instant::now();
                match polls {
                    true => drop(client.watch(u64::MAX, SECOND).await.unwrap()),
                    false => write(&client, 1).await,
                }
                let late = began.elapsed() - election;
                assert!(
                    late < SECOND * 3 / 4,
                    "{fault:?} {election:?} {polls}: {late:?}"
                );
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_leader_keeps_its_requests_which_share_their_probes() {
    let client = client(Fault::Slow, 3600 * SECOND).await;
    join_all((1..=500).map(|number| write(&client, number))).await;
    assert_eq!(client.transport.to_old.load(Ordering::Relaxed), 500);
    let probes = client.transport.to_others.load(Ordering::Relaxed);
    assert!((1..=10 * (MEMBERS - 1)).contains(&probes), "{probes}");
}

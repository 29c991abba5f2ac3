//! Replicas that come back with less than they acked (PROTOCOLS 1).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::command::{GroupTime, PartitionCommand, PartitionEnvelope};
use enfilade_meta::api::encoding::encode;
use enfilade_meta::api::key::RowPrefix;
use enfilade_meta::api::root::Partition;
use enfilade_meta::env::Env;
use enfilade_meta::partition;
use enfilade_meta::rows::{Rows, Txn};
use enfilade_meta::testing::{eventually, pace, until};
use enfilade_meta::wire::{Identity, Peers, dial_tcp};
use enfilade_placement::{
    BucketId, ClusterId, EnclosureId, Epoch, Incarnation, IntentId, PartitionId, RequestId,
};
use openraft::entry::RaftEntry;
use openraft::raft::AppendEntriesRequest;
use openraft::vote::RaftLeaderId;
use openraft::{BasicNode, EntryPayload};
use tempfile::TempDir;

use super::{Group, Groups, Parts};
use crate::raft::memory::MemoryStore;
use crate::raft::messages::AppendResponse;
use crate::raft::store::{LogStore, LogWrite, StateStore};
use crate::raft::types::{Entry, LogId, Members, Position, TypeConfig, Vote};
use crate::settings::RaftSettings;

const ROOT: PartitionId = PartitionId::ROOT;

/// Process 2 of three; it reaches no other. The test is the leader, 1.
struct Process {
    dir: TempDir,
    store: Arc<MemoryStore>,
}

fn vote() -> Vote {
    Vote::new_committed(1, 1)
}

fn log(index: u64) -> LogId {
    LogId::new(vote().leader_id.to_committed(), index)
}

fn entry(index: u64) -> Entry {
    let members = || {
        let ids = BTreeSet::from([1, 2, 3]);
        let nodes = ids.iter().map(|id| (*id, BasicNode::new("127.0.0.1:1")));
        let nodes: BTreeMap<u64, BasicNode> = nodes.collect();
        EntryPayload::Membership(Members::new(vec![ids], nodes).unwrap())
    };
    let payload = if index == 0 {
        members()
    } else {
        EntryPayload::Blank
    };
    Entry::new(log(index), payload)
}

/// What the leader says: entries, behind those that the replica has acked.
fn word(entries: Range<u64>, committed: u64) -> AppendEntriesRequest<TypeConfig> {
    AppendEntriesRequest {
        vote: vote(),
        prev_log_id: entries.start.checked_sub(1).map(log),
        entries: entries.map(entry).collect(),
        leader_commit: Some(log(committed)),
    }
}

impl Process {
    fn new() -> Self {
        Self {
            dir: TempDir::new().unwrap(),
            store: Arc::default(),
        }
    }

    /// Gives a partition a range, which holds no key; its replica is new.
    fn create(&self, id: PartitionId) {
        let nowhere = RowPrefix::of_bucket(BucketId::new(u64::from(id.get())));
        let partition = Partition {
            id,
            epoch: Epoch::FIRST,
            start: nowhere.clone(),
            end: Some(nowhere),
            replicas: Vec::new(),
            change: IntentId::new(0),
        };
        let mut writes = Vec::new();
        let create = &mut |rows: &dyn Rows| {
            let mut txn = Txn::new(rows);
            partition::create(&mut txn, &partition).unwrap();
            writes = txn.into_writes();
            Ok(())
        };
        self.store.read(create).unwrap();
        let position = encode(&Position::default());
        self.store.commit(id, writes, &position).unwrap();
        self.store.set_young(id, true).unwrap();
    }

    async fn open(&self) -> Arc<Groups> {
        let identity = Identity::new(ClusterId::new(7), Incarnation::new(1), "credential");
        let ms = Duration::from_millis;
        let settings = RaftSettings {
            election_min: ms(50),
            election_max: ms(100),
            heartbeat: ms(10),
            ..RaftSettings::default()
        };
        let parts = Parts {
            replica: EnclosureId::new(2),
            logs: Arc::clone(&self.store) as _,
            rows: Arc::clone(&self.store) as _,
            staging: self.dir.path().to_owned(),
            peers: Peers::new(identity.unwrap(), BTreeMap::new(), dial_tcp()),
            settings,
            env: Env::seeded(2),
        };
        Groups::open(parts).await.unwrap()
    }

    /// Has replicas catch up, and then ack entries 3 to 5; stops the process.
    async fn raise(&self, ids: &[PartitionId]) {
        let groups = self.open().await;
        for id in ids {
            let group = groups.hold(*id).await.unwrap();
            assert!(group.is_young());
            let first = groups.beat(&group, word(0..3, 2)).await.unwrap();
            assert_eq!(first, AppendResponse::Success);
            until("the replica has caught up", async || {
                if group.is_young() {
                    groups.beat(&group, word(3..3, 2)).await.unwrap();
                }
                !group.is_young()
            })
            .await;
            let last = groups.beat(&group, word(3..6, 2)).await.unwrap();
            assert_eq!(last, AppendResponse::Success);
        }
        groups.shutdown().await;
    }

    /// The device loses entries 3 to 5 of a group.
    fn lose(&self, group: PartitionId) {
        let done = Box::new(|done: std::io::Result<()>| done.unwrap());
        self.store.submit(group, LogWrite::Truncate(3), done);
    }
}

fn term(group: &Group) -> u64 {
    group.metrics().current_term
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_lost_entries_does_not_stand_when_leases_have_run_out() {
    pace();
    let (loser, other) = (Process::new(), Process::new());
    for process in [&loser, &other] {
        process.raise(&[ROOT]).await;
    }
    loser.lose(ROOT);
    let groups = loser.open().await;
    let lost = groups.get(ROOT).unwrap();
    lost.raft.runtime_config().pre_vote(false);
    assert!(!lost.is_young(), "nobody told it yet");
    let told = groups.beat(&lost, word(6..6, 2)).await.unwrap();
    assert_eq!(told, AppendResponse::Conflict);
    // One that lost nothing, and comes back later, stands again and again.
    let others = other.open().await;
    let well = others.get(ROOT).unwrap();
    well.raft.runtime_config().pre_vote(false);
    eventually(async || term(&well) >= 6).await;
    assert!(well.may_vote() && !lost.may_vote());
    assert_eq!(term(&lost), 1, "it stood");
    // Not even when it is asked to, as the child of a split is.
    lost.stand().await.unwrap();
    // It is given all again, and is as before.
    until("the replica has caught up", async || {
        if lost.is_young() {
            let told = groups.beat(&lost, word(3..6, 5)).await.unwrap();
            assert_eq!(told, AppendResponse::Success, "it stood");
        }
        !lost.is_young()
    })
    .await;
    eventually(async || term(&lost) != 1).await;
    groups.shutdown().await;
    others.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn what_one_group_lost_others_may_have_lost_that_no_leader_speaks_to() {
    pace();
    let process = Process::new();
    let [led, silent] = [8, 9].map(PartitionId::new);
    process.create(led);
    process.create(silent);
    process.raise(&[ROOT, led, silent]).await;
    process.lose(ROOT);
    process.lose(silent);
    let groups = process.open().await;
    let group = |id| groups.get(id).unwrap();
    let well = groups.beat(&group(led), word(6..6, 2)).await.unwrap();
    assert_eq!(well, AppendResponse::Success);
    assert!(!group(silent).is_young());
    groups.beat(&group(ROOT), word(6..6, 2)).await.unwrap();
    assert!(group(silent).is_young() && !group(led).is_young());
    groups.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_loss_that_could_not_be_written_down_is_known_when_the_storage_is_opened_again() {
    pace();
    let process = Process::new();
    process.raise(&[ROOT]).await;
    process.lose(ROOT);
    let groups = process.open().await;
    let lost = groups.get(ROOT).unwrap();
    groups.beat(&lost, word(6..6, 2)).await.unwrap();
    drop(lost);
    let store = Arc::clone(&process.store);
    let reopened = groups.restart(move || store.set_young(ROOT, false)).await;
    reopened.unwrap();
    assert!(groups.get(ROOT).unwrap().is_young());
    assert!(process.store.is_young(ROOT).unwrap());
    groups.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_has_no_timer_while_it_is_led_and_stands_when_its_leader_falls_silent() {
    let process = Process::new();
    let groups = process.open().await;
    let group = groups.hold(ROOT).await.unwrap();
    groups.beat(&group, word(0..3, 2)).await.unwrap();
    group.grow().unwrap();
    group.raft.runtime_config().pre_vote(false);
    let many_elections = || tokio::time::sleep(Duration::from_secs(5));
    for _ in 0..2 {
        groups.keep_time();
        many_elections().await;
        assert_eq!(term(&group), 1, "it looked at the time by itself");
    }
    groups.keep_time();
    many_elections().await;
    assert!(term(&group) > 1, "it did not stand");
    groups.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_whose_snapshot_cannot_be_installed_begins_empty_and_stops_no_other() {
    pace();
    // A frame that has rotted; and what a crash leaves while it is given up.
    for file in [&[0, 0, 0, 1, 9, 9, 9, 9, 9][..], &[]] {
        let (process, id) = (Process::new(), PartitionId::new(8));
        process.create(id);
        process.raise(&[ROOT, id]).await;
        let path = process.dir.path().join("import-8");
        std::fs::write(&path, file).unwrap();
        let groups = process.open().await;
        let emptied = groups.get(id).unwrap();
        assert!(emptied.is_young() && !emptied.state.has_applied());
        assert!(emptied.log.has_voted() && emptied.log.reached(0).last.is_none());
        let range = emptied.with_rows(|rows| Ok(partition::read::info(rows, id).unwrap()));
        assert!(range.unwrap().is_none() && !path.exists());
        assert!(!groups.get(ROOT).unwrap().is_young());
        groups.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_keeps_its_log_for_a_learner_however_long_it_takes_while_there_is_room() {
    let (process, id) = (Process::new(), PartitionId::new(1));
    process.create(id);
    let groups = process.open().await;
    let group = groups.hold(id).await.unwrap();
    group.begin("127.0.0.1:1").await.unwrap();
    until("the replica leads", async || group.leads()).await;
    group.linearize().await.unwrap();
    let learner = group
        .raft
        .add_learner(3, BasicNode::new("127.0.0.1:1"), false);
    learner.await.unwrap();
    let settings = RaftSettings {
        snapshot_entries: 2,
        keep_entries: 1,
        ..RaftSettings::default()
    };
    for number in 0..20 * super::KEPT_FOR_OTHERS {
        let tick = PartitionEnvelope {
            request: RequestId::new(number.into()),
            deadline: GroupTime(u64::MAX),
            epoch: Epoch::FIRST,
            command: PartitionCommand::Tick { elapsed_ms: 1 },
        };
        group.propose(encode(&tick).into()).await.unwrap();
        group.bound_log(&settings, true).await;
    }
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(group.metrics().snapshot, None);
    group.bound_log(&settings, false).await;
    until("the log is cut", async || {
        group.metrics().snapshot.is_some()
    })
    .await;
    groups.shutdown().await;
}

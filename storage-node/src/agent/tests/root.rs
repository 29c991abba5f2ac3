//! A metadata replica that answers as a test tells it to, with states that the real state machines
//! would refuse, and remembers what it was told.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use async_trait::async_trait;
use enfilade_meta::api::command::{GroupTime, KeyOp, KeyReply, Outcome, PartitionCommand, Refusal};
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::garbage::{GarbageAck, GarbageEntry, GarbageQuery};
use enfilade_meta::api::heartbeat::{Heartbeat, HeartbeatReply};
use enfilade_meta::api::key::RowPrefix;
use enfilade_meta::api::level::Level;
use enfilade_meta::api::moves::{Intent, Moves};
use enfilade_meta::api::pending::{DueGarbage, PendingAnswer, PendingCall};
use enfilade_meta::api::reads::Retention;
use enfilade_meta::api::roles::{Role, RoleReport};
use enfilade_meta::api::root::{
    LedgerRow, Partition, RootCommand, RootOutcome, RootRefusal, RootReply, RootView,
};
use enfilade_meta::api::watch::RootUpdate;
use enfilade_meta::api::work::WorkStatus;
use enfilade_meta::api::{MetadataClient, Result};
use enfilade_meta::call::{Answer, Call, WorkAnswer, WorkCall};
use enfilade_meta::client::{Client, ClientSettings, Transport};
use enfilade_meta::env::Env;
use enfilade_meta::reports::heartbeats::HeartbeatTable;
use enfilade_placement::{
    BlobId, ChainId, Drive, DriveId, DriveState, Enclosure, EnclosureId, EnclosureState, Epoch,
    Generation, IntentId, PartitionId, RequestId, Topology, Volume, VolumeId, VolumeState,
};
use tokio::sync::Notify;

#[derive(Default)]
pub(super) struct FakeRoot {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    revision: u64,
    drives: BTreeMap<DriveId, Drive>,
    attached_by: BTreeMap<DriveId, RequestId>,
    volumes: BTreeMap<VolumeId, Volume>,
    hidden: BTreeSet<VolumeId>,
    /// The ids of each request for volumes.
    asked: Vec<Vec<VolumeId>>,
    moves: Moves,
    beats: Vec<Heartbeat>,
    /// The latest heartbeats, at their times since `started`.
    heard: HeartbeatTable,
    started: Option<tokio::time::Instant>,
    fenced: Vec<(u8, Epoch)>,
    garbage: Vec<GarbageEntry>,
    acks: Vec<GarbageAck>,
    answers: BTreeMap<BlobId, KeyReply>,
    condemns: Vec<BlobId>,
    refused_reports: u32,
    reported: Vec<LedgerRow>,
    spare: Duration,
    spared: Duration,
    retention: Option<Retention>,
    enclosures: BTreeMap<EnclosureId, Enclosure>,
    hints: Option<DueGarbage>,
    more_partitions: u32,
    /// Per request for hints, the partitions that were then asked for garbage.
    rounds: Vec<Vec<PartitionId>>,
}

impl FakeRoot {
    pub(super) fn client(self: &Arc<Self>) -> Arc<dyn MetadataClient> {
        let transport = Replica(Arc::clone(self));
        Arc::new(Client::new(
            transport,
            Env::seeded(0),
            ClientSettings::default(),
        ))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        {
            let mut state = self.state();
            change(&mut state);
            state.revision += 1;
        }
        self.changed.notify_waiters();
    }

    pub(super) fn set_volume(&self, volume: Volume) {
        self.change(|state| {
            state.volumes.insert(volume.id, volume);
        });
    }

    /// Changes a volume, of which who follows hears nothing yet.
    pub(super) fn set_volume_unheard(&self, volume: Volume) {
        self.state().volumes.insert(volume.id, volume);
    }

    pub(super) fn hide_from_view(&self, volume: VolumeId) {
        self.change(|state| {
            state.hidden.insert(volume);
        });
    }

    pub(super) fn forget(&self, volume: VolumeId) {
        self.change(|state| {
            state.volumes.remove(&volume);
        });
    }

    pub(super) fn set_intent(&self, intent: Intent) {
        self.change(|state| state.moves.intents.push(intent));
    }

    pub(super) fn end_intents(&self) {
        self.change(|state| state.moves.intents.clear());
    }

    pub(super) fn asked(&self) -> usize {
        self.state().asked.len()
    }

    pub(super) fn asked_about(&self, volume: VolumeId) -> usize {
        self.state()
            .asked
            .iter()
            .filter(|ids| ids.contains(&volume))
            .count()
    }

    pub(super) fn generation(&self, drive: DriveId) -> Generation {
        self.drive(drive)
            .map_or_else(Default::default, |d| d.generation)
    }

    pub(super) fn drive(&self, drive: DriveId) -> Option<Drive> {
        self.state().drives.get(&drive).cloned()
    }

    /// Somebody attached a drive.
    pub(super) fn set_attached(&self, drive: DriveId, generation: Generation, by: RequestId) {
        self.change(|state| {
            let known = state.drives.get_mut(&drive).unwrap();
            known.generation = generation;
            state.attached_by.insert(drive, by);
        });
    }

    pub(super) fn set_state(&self, drive: DriveId, new: DriveState) {
        self.change(|state| state.drives.get_mut(&drive).unwrap().state = new);
    }

    /// Enters an enclosure, or changes the address of its data port. Its node counts as live.
    pub(super) fn set_address(&self, number: u32, address: SocketAddr) {
        let id = EnclosureId::new(number);
        let enclosure = Enclosure {
            id,
            chain: ChainId::new(1),
            position: number,
            state: EnclosureState::Up,
            shard_address: address.to_string(),
            meta_address: String::new(),
            admin_address: String::new(),
        };
        self.change(|state| drop(state.enclosures.insert(id, enclosure)));
    }

    pub(super) fn beats(&self) -> Vec<Heartbeat> {
        self.state().beats.clone()
    }

    pub(super) fn fenced(&self) -> Vec<(u8, Epoch)> {
        self.state().fenced.clone()
    }

    pub(super) fn add_garbage(&self, entries: Vec<GarbageEntry>) {
        self.state().garbage.extend(entries);
    }

    /// Sets the number of partitions and the hints about their garbage.
    pub(super) fn set_hints(&self, partitions: u32, hints: DueGarbage) {
        self.change(|state| {
            (state.more_partitions, state.hints) = (partitions - 1, Some(hints));
        });
    }

    pub(super) fn garbage_rounds(&self) -> Vec<Vec<PartitionId>> {
        self.state().rounds.clone()
    }

    pub(super) fn garbage_left(&self) -> usize {
        self.state().garbage.len()
    }

    pub(super) fn acks(&self) -> Vec<GarbageAck> {
        self.state().acks.clone()
    }

    /// Reads run that began so long ago.
    pub(super) fn set_spare(&self, spare: Duration) {
        self.state().spare = spare;
    }

    pub(super) fn set_retention(&self, retention: Retention) {
        self.change(|state| state.retention = Some(retention));
    }

    /// What the last question for garbage was to leave.
    pub(super) fn spared(&self) -> Duration {
        self.state().spared
    }

    pub(super) fn answer_condemn(&self, blob: BlobId, reply: KeyReply) {
        self.state().answers.insert(blob, reply);
    }

    /// The blob is no orphan.
    pub(super) fn keep_referenced(&self, blob: BlobId) {
        let extent = enfilade_meta::api::record::Extent {
            volume: VolumeId::new(5),
            first_stripe: 0,
            stripes: u32::MAX,
        };
        self.answer_condemn(blob, KeyReply::Referenced(vec![extent]));
    }

    pub(super) fn condemns(&self, blob: BlobId) -> usize {
        self.state()
            .condemns
            .iter()
            .filter(|asked| **asked == blob)
            .count()
    }

    pub(super) fn refuse_reports(&self, times: u32) {
        self.state().refused_reports = times;
    }

    pub(super) fn reported(&self) -> Vec<LedgerRow> {
        self.state().reported.clone()
    }

    fn view(&self) -> RootView {
        let state = self.state();
        let ids = (1..=1 + state.more_partitions).map(PartitionId::new);
        let partition = |id| Partition {
            id,
            epoch: Epoch::FIRST,
            start: RowPrefix::default(),
            end: None,
            replicas: Vec::new(),
            change: IntentId::new(0),
        };
        let shown = |volume: &&Volume| {
            let sealed = matches!(volume.state, VolumeState::Sealed | VolumeState::Retired);
            !sealed && !state.hidden.contains(&volume.id)
        };
        let volumes = state.volumes.values().filter(shown);
        RootView {
            revision: state.revision,
            moves: state.moves.clone(),
            volumes: volumes.map(|volume| (volume.id, volume.clone())).collect(),
            partitions: ids.map(|id| (id, partition(id))).collect(),
            level: Level::NEWEST.get(),
            topology: Topology {
                drives: state.drives.clone(),
                enclosures: state.enclosures.clone(),
                ..Topology::default()
            },
            ..RootView::default()
        }
    }
}

fn unscripted<T>() -> Result<T> {
    Err(MetadataError::Invalid("not in the script".to_owned()))
}

impl FakeRoot {
    fn root(&self, request: RequestId, command: RootCommand) -> Result<RootOutcome> {
        let mut state = self.state();
        Ok(match command {
            RootCommand::AttachDrive {
                drive,
                generation,
                enclosure,
                slot,
                capacity,
            } => {
                let known = state.drives.get(&drive).map(|known| known.generation);
                let attached = known.unwrap_or_default();
                let again = state.attached_by.get(&drive) == Some(&request);
                if again && generation.next() == attached {
                    return Ok(Ok(RootReply::Attached(attached)));
                }
                if attached != generation {
                    return Ok(Err(RootRefusal::StaleGeneration {
                        drive,
                        attached,
                        offered: generation,
                    }));
                }
                let row = Drive {
                    id: drive,
                    enclosure,
                    slot,
                    capacity,
                    state: DriveState::Healthy,
                    generation: generation.next(),
                };
                state.drives.insert(drive, row);
                state.attached_by.insert(drive, request);
                state.revision += 1;
                self.changed.notify_waiters();
                Ok(RootReply::Attached(generation.next()))
            }
            RootCommand::VolumeFenced { member, epoch, .. } => {
                state.fenced.push((member, epoch));
                Ok(RootReply::Done)
            }
            RootCommand::ReportFaults(rows) => {
                if state.refused_reports > 0 {
                    state.refused_reports -= 1;
                    return Err(MetadataError::Unavailable("later".to_owned()));
                }
                state.reported.extend(rows);
                Ok(RootReply::Done)
            }
            _ => return unscripted(),
        })
    }

    async fn watch(&self, since: u64, wait: Duration) -> RootView {
        let deadline = tokio::time::Instant::now() + wait;
        loop {
            let changed = self.changed.notified();
            let view = self.view();
            if view.revision > since {
                return view;
            }
            if tokio::time::timeout_at(deadline, changed).await.is_err() {
                return view;
            }
        }
    }
}

impl State {
    fn now(&mut self) -> Duration {
        let started = self.started.get_or_insert_with(tokio::time::Instant::now);
        started.elapsed()
    }

    fn propose(&mut self, command: &PartitionCommand) -> Result<Outcome> {
        match command {
            PartitionCommand::Key {
                op: KeyOp::Condemn { blob },
                ..
            } => {
                self.condemns.push(*blob);
                Ok(self.answers.get(blob).cloned().ok_or(Refusal::Expired))
            }
            PartitionCommand::AckGarbage(acks) => {
                for ack in acks {
                    self.garbage.retain(|entry| {
                        entry.sequence != ack.sequence || !ack.members.contains(&entry.member)
                    });
                    self.acks.push(ack.clone());
                }
                Ok(Ok(KeyReply::Done))
            }
            _ => unscripted(),
        }
    }

    fn garbage(&mut self, query: &GarbageQuery) -> Vec<GarbageEntry> {
        if let Some(round) = self.rounds.last_mut() {
            round.push(query.partition);
        }
        self.spared = query.spare;
        let asked = |entry: &&GarbageEntry| query.shards.contains(&(entry.volume, entry.member));
        self.garbage.iter().filter(asked).cloned().collect()
    }

    fn answer(&mut self, call: &Call) -> Result<Answer> {
        Ok(match call {
            Call::Time { .. } => Answer::Time(GroupTime(0)),
            Call::Propose { envelope, .. } => Answer::Outcome(self.propose(&envelope.command)?),
            Call::Volumes(ids) => {
                self.asked.push(ids.clone());
                let known = ids.iter().filter_map(|id| self.volumes.get(id));
                Answer::Volumes(known.cloned().collect())
            }
            Call::Roles => {
                let report = |id: &EnclosureId| RoleReport {
                    role: Role::Node(*id),
                    age: Duration::ZERO,
                    newest: Level::NEWEST,
                    device: None,
                };
                Answer::Roles(self.enclosures.keys().map(report).collect())
            }
            Call::Retention => Answer::Retention(self.retention.clone().unwrap_or_default()),
            Call::Heartbeat(beat) => {
                self.beats.push(beat.clone());
                let now = self.now();
                self.heard.hear(beat.clone(), now);
                let (revision, spare) = (self.revision, self.spare);
                Answer::Heartbeat(HeartbeatReply { revision, spare })
            }
            Call::DriveReports => {
                let now = self.now();
                Answer::DriveReports(self.heard.drives(now))
            }
            Call::Pending(PendingCall::Garbage) => {
                self.rounds.push(Vec::new());
                let hints = self.hints.clone().map_or_else(unscripted, Ok)?;
                Answer::Pending(PendingAnswer::Garbage(hints))
            }
            Call::Garbage(query) => Answer::Garbage(self.garbage(query)),
            Call::Work {
                partition,
                call: WorkCall::Status,
            } => Answer::Work(WorkAnswer::Status(WorkStatus {
                partition: *partition,
                start: RowPrefix::default(),
                end: None,
                now: GroupTime(0),
                wall_ms: 0,
                tasks: Vec::new(),
                queues: Vec::new(),
                remotes: Vec::new(),
            })),
            _ => return unscripted(),
        })
    }
}

struct Replica(Arc<FakeRoot>);

#[async_trait]
impl Transport for Replica {
    fn replicas(&self) -> Vec<EnclosureId> {
        vec![EnclosureId::new(1)]
    }

    fn is_retried(&self) -> bool {
        false
    }

    async fn call(&self, _: EnclosureId, call: &Call, _: Duration) -> Result<Answer> {
        match call {
            Call::Watch(query) => {
                let view = self.0.watch(query.since, query.wait).await;
                Ok(Answer::News(RootUpdate::Whole(view)))
            }
            Call::Root(envelope) => {
                let outcome = self.0.root(envelope.request, envelope.command.clone());
                outcome.map(Answer::Root)
            }
            _ => self.0.state().answer(call),
        }
    }
}

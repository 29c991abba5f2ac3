//! An in-memory metadata service: the real state machines and client logic, without Raft.
//!
//! For tests of dependent crates. A single lock makes it linearizable; it is not durable.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use enfilade_placement::{EnclosureId, Epoch, PartitionId, RequestId};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::Result;
use super::command::{GroupTime, PartitionCommand, PartitionEnvelope};
use super::error::MetadataError;
use super::heartbeat::HeartbeatReply;
use super::level::Level;
use super::pending::{PendingAnswer, PendingCall, PendingReport};
use super::query::{GroupStatus, Usage};
use super::reads::Retention;
use super::restore::Recovery;
use super::root::{BootstrapParams, RootCommand, RootEnvelope};
use super::split::Split;
use super::watch::WatchQuery;
use crate::call::{Answer, Call};
use crate::client::{Client, ClientSettings, Transport};
use crate::env::Env;
use crate::partition::{self, GARBAGE_GRACE_MS};
use crate::read::{self, ReadSettings};
use crate::reports::heartbeats::HeartbeatTable;
use crate::reports::leases::ViewLeases;
use crate::reports::pending::{self, PendingTable};
use crate::reports::qos::QosTable;
use crate::root;
use crate::root::watch::ChangeHistory;
use crate::rows::{MemoryRows, Rows, RowsError, Txn};

/// A client of the in-memory metadata service.
pub type MemoryMetadata = Client<MemoryGroups>;

/// All groups of a cluster, in one map of rows.
pub struct MemoryGroups {
    rows: Mutex<MemoryRows>,
    beats: HeartbeatTable,
    qos: QosTable,
    leases: ViewLeases,
    retention: Mutex<Retention>,
    revision: watch::Sender<u64>,
    told: Mutex<ChangeHistory>,
    env: Env,
}

/// The only replica.
const REPLICA: EnclosureId = EnclosureId::new(1);

impl MemoryMetadata {
    /// Bootstraps a cluster without enclosures. Register them with [`RootCommand::JoinEnclosure`],
    /// as nodes do.
    ///
    /// # Panics
    /// If the bootstrap is refused, which is a bug in the calling test.
    pub fn born(birth: BootstrapParams, env: Env) -> Self {
        Self::born_at(birth, env, Level::NEWEST)
    }

    /// Like [`Self::born`], at an older level. [`RootCommand::RaiseLevel`] raises it.
    ///
    /// # Panics
    /// If the bootstrap is refused, which is a bug in the calling test.
    pub fn born_at(birth: BootstrapParams, env: Env, level: Level) -> Self {
        let groups = MemoryGroups {
            rows: Mutex::default(),
            beats: HeartbeatTable::default(),
            qos: QosTable::default(),
            leases: ViewLeases::default(),
            retention: Mutex::default(),
            revision: watch::Sender::new(0),
            told: Mutex::default(),
            env: env.clone(),
        };
        let request = RequestId::new(env.random.next_u128());
        let deadline = GroupTime(root::DEADLINE_MS);
        let command = RootCommand::InitAt(birth, level);
        let born = groups.root(&RootEnvelope {
            request,
            deadline,
            command,
        });
        born.expect("in-memory rows are always readable")
            .expect("a new cluster accepts the bootstrap command");
        Self::new(groups, env, ClientSettings::default())
    }

    /// Sets what nodes are told about running reads.
    pub fn set_retention(&self, retention: Retention) {
        *self.transport.retention.lock() = retention;
    }

    /// Sets the state of recovery, as if the cluster had been restored.
    ///
    /// # Panics
    /// Never: in-memory rows are always readable.
    pub fn set_recovery(&self, recovery: Recovery) {
        self.transport
            .commit(|txn| root::set_recovery(txn, recovery))
            .expect("in-memory rows are always readable");
    }

    /// Advances the time of all groups, as leader ticks do.
    ///
    /// # Panics
    /// Never: in-memory rows are always readable.
    pub fn advance(&self, elapsed: Duration) {
        self.transport
            .advance(elapsed)
            .expect("in-memory rows are always readable");
        // Deadlines must reflect the new time immediately.
        self.forget_times();
    }
}

/// Performs a whole split synchronously, as the partition's leader would.
fn carry_out(txn: &mut Txn<'_>, split: &Split) -> std::result::Result<(), RowsError> {
    let (id, partition) = (split.id, split.partition);
    let mut lead = |command| {
        let envelope = PartitionEnvelope {
            request: RequestId::new(0),
            deadline: GroupTime(u64::MAX),
            epoch: Epoch::FIRST,
            command,
        };
        drop(partition::apply(txn, partition, &envelope)?);
        partition::read::division(txn, partition)
    };
    let divide = PartitionCommand::Divide {
        split: id,
        child: split.child,
        at: split.at.clone(),
    };
    lead(divide)?;
    while lead(PartitionCommand::CopyForChild { split: id })?.is_some_and(|(.., whole)| !whole) {}
    lead(PartitionCommand::Split { split: id })?;
    let end = RootEnvelope {
        // Random ids are never this large.
        request: RequestId::new(u128::MAX - u128::from(id.get())),
        deadline: GroupTime(u64::MAX),
        command: RootCommand::EndSplit {
            partition,
            split: id,
        },
    };
    root::apply(txn, &end).map(drop)
}

impl MemoryGroups {
    /// Applies through a transaction and commits.
    fn commit<R>(
        &self,
        apply: impl FnOnce(&mut Txn<'_>) -> std::result::Result<R, RowsError>,
    ) -> Result<R> {
        let mut rows = self.rows.lock();
        let mut txn = Txn::new(&*rows);
        let applied = apply(&mut txn).map_err(read::failed)?;
        let writes = txn.into_writes();
        rows.commit(writes);
        let revision = root::read::revision(&*rows).map_err(read::failed)?;
        self.revision.send_replace(revision);
        Ok(applied)
    }

    fn root(&self, envelope: &RootEnvelope) -> Result<super::root::RootOutcome> {
        self.commit(|txn| {
            let outcome = root::apply(txn, envelope)?;
            let view = root::read::view(txn)?;
            for partition in view.partitions.values() {
                partition::create(txn, partition)?;
            }
            for split in view.splits.values() {
                carry_out(txn, split)?;
            }
            Ok(outcome)
        })
    }

    fn advance(&self, elapsed: Duration) -> Result<()> {
        let elapsed_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        let partitions = root::read::view(&*self.rows.lock())
            .map_err(read::failed)?
            .partitions;
        let request = RequestId::new(0);
        let deadline = GroupTime(u64::MAX);
        let command = RootCommand::Tick { elapsed_ms };
        self.commit(|txn| {
            root::apply(
                txn,
                &RootEnvelope {
                    request,
                    deadline,
                    command,
                },
            )
        })?
        .map_err(|refusal| MetadataError::Invalid(refusal.to_string()))?;
        for (id, partition) in partitions {
            let command = PartitionCommand::Tick { elapsed_ms };
            let envelope = PartitionEnvelope {
                request,
                deadline,
                epoch: partition.epoch,
                command,
            };
            self.commit(|txn| partition::apply(txn, id, &envelope))?
                .map_err(|refusal| MetadataError::Invalid(refusal.to_string()))?;
        }
        Ok(())
    }

    async fn watch(&self, query: &WatchQuery) -> Result<Answer> {
        let mut revision = self.revision.subscribe();
        // Return the current view, whether it changed or the wait timed out.
        let newer = revision.wait_for(|now| *now > query.since);
        let _ = tokio::time::timeout(query.wait, newer).await;
        let rows = self.rows.lock();
        let view = Arc::new(root::read::view(&*rows).map_err(read::failed)?);
        let mut told = self.told.lock();
        told.see(&view);
        Ok(Answer::News(told.news(&view, query.have, view.time)))
    }

    /// Serves a request as a root leader that has just heard from every partition.
    fn pending(&self, call: &PendingCall) -> std::result::Result<PendingAnswer, RowsError> {
        let rows = self.rows.lock();
        let (view, grace) = (
            root::read::view(&*rows)?,
            Duration::from_millis(GARBAGE_GRACE_MS),
        );
        let mut reports = Vec::new();
        for &partition in view.partitions.keys() {
            reports.push(PendingReport {
                partition,
                garbage: pending::due_volumes(&*rows, partition, grace)?,
                // Time jumps only in this service, so a caller's clock cannot predict it.
                queues: pending::queues_hash(&*rows, partition)? ^ view.time.0,
            });
        }
        let table = PendingTable::default();
        let answer = |call| table.answer(call, &view, (1, Duration::ZERO), Duration::MAX);
        let reports = PendingCall::Report(reports);
        answer(&reports);
        Ok(answer(call))
    }

    fn groups(&self) -> Result<Vec<GroupStatus>> {
        let rows = self.rows.lock();
        let view = root::read::view(&*rows).map_err(read::failed)?;
        let status = |group: PartitionId, epoch: Epoch| GroupStatus {
            group,
            replica: REPLICA,
            leader: Some(REPLICA),
            term: 1,
            applied: view.revision,
            voters: vec![REPLICA],
            learners: Vec::new(),
            usage: Usage::default(),
            epoch,
            votes: true,
            weight: 0,
        };
        let partitions = view.partitions.values().map(|p| status(p.id, p.epoch));
        Ok([status(PartitionId::ROOT, Epoch::FIRST)]
            .into_iter()
            .chain(partitions)
            .collect())
    }
}

#[async_trait]
impl Transport for MemoryGroups {
    fn replicas(&self) -> Vec<EnclosureId> {
        vec![REPLICA]
    }

    async fn call(&self, _replica: EnclosureId, call: &Call, _limit: Duration) -> Result<Answer> {
        match call {
            Call::Propose {
                partition,
                envelope,
            } => self
                .commit(|txn| partition::apply(txn, *partition, envelope))
                .map(Answer::Outcome),
            Call::Root(envelope) => self.root(envelope).map(Answer::Root),
            Call::Watch(query) => self.watch(query).await,
            Call::Lease(query, holder) => {
                self.leases.renew(*holder, self.env.clock.now());
                self.watch(query).await
            }
            Call::InForce => {
                let revision = *self.revision.borrow();
                self.leases.await_in_force(revision, &*self.env.clock).await;
                Ok(Answer::InForce)
            }
            Call::Heartbeat(beat) => {
                self.beats.hear(beat.clone(), Duration::ZERO);
                let Retention { spare, needs } = &*self.retention.lock();
                Ok(Answer::Heartbeat(HeartbeatReply {
                    revision: *self.revision.borrow(),
                    spare: *needs.values().fold(spare, Ord::max),
                }))
            }
            Call::GatewayBeat(_) | Call::Reads(_) => Ok(Answer::GatewayBeat(())),
            Call::Retention => Ok(Answer::Retention(self.retention.lock().clone())),
            Call::Demand(report) => {
                let now = self.env.clock.now();
                Ok(Answer::Demand(self.qos.allot(report, 1, now)))
            }
            Call::MetaBeat(_) => Ok(Answer::MetaBeat(())),
            // There are no processes.
            Call::Roles => Ok(Answer::Roles(Vec::new())),
            Call::Pending(call) => self
                .pending(call)
                .map(Answer::Pending)
                .map_err(read::failed),
            Call::DriveReports => Ok(Answer::DriveReports(self.beats.drives(Duration::ZERO))),
            Call::Groups => self.groups().map(Answer::Groups),
            Call::AgreedTime => Ok(Answer::AgreedTime(self.env.clock.wall_ms())),
            Call::Middle { .. } => Ok(Answer::Middle(None)),
            _ => {
                let settings = ReadSettings {
                    garbage_grace_ms: GARBAGE_GRACE_MS,
                };
                let rows = self.rows.lock();
                let rows: &dyn Rows = &*rows;
                let answer = read::answer(rows, settings, call)?.ok_or_else(|| {
                    MetadataError::Invalid(format!("{} is not a read request", call.name()))
                })?;
                Ok(match call {
                    Call::AllVolumes { .. } => self.beats.measured(answer),
                    _ => answer.at_wall_time(self.env.clock.wall_ms()),
                })
            }
        }
    }
}

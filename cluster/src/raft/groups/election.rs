//! When a replica votes, and stands for election: not before it holds what it has acked
//! (PROTOCOLS 1), nor while a lease may last that it gave before a restart (PROTOCOLS 3).

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use enfilade_placement::PartitionId;
use openraft::Raft;
use openraft::errors::RaftError;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};

use super::{Group, Groups};
use crate::env::Clock;
use crate::raft::catch_up::CatchUpTracker;
use crate::raft::state_machine::GroupState;
use crate::raft::types::{TypeConfig, Vote};

/// Whether a replica may vote and stand. Both reasons why not come and go by themselves; openraft
/// is told what follows from both, each time that one changes.
#[derive(Clone)]
pub(super) struct Eligibility {
    raft: Raft<TypeConfig, GroupState>,
    /// Whether it was made empty, or has lost something, and has not caught up since.
    pub(super) young: Arc<CatchUpTracker>,
    /// Before this moment leases may last that it gave before a restart.
    from: Duration,
    clock: Arc<dyn Clock>,
}

impl Eligibility {
    /// The standing of a replica that neither votes nor stands before a moment.
    pub(super) fn new(
        raft: Raft<TypeConfig, GroupState>,
        young: bool,
        from: Duration,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let young = Arc::new(CatchUpTracker::new(young));
        let eligibility = Self {
            raft,
            young,
            from,
            clock,
        };
        eligibility.settle();
        eligibility
    }

    /// Whether it may vote and stand.
    pub(super) fn may_vote(&self) -> bool {
        self.clock.now() >= self.from && !self.young.is()
    }

    /// Has the replica stand by itself, or not, as things are now. To be called after each change:
    /// one at a time, so that whoever comes last has seen all of them.
    pub(super) fn settle(&self) {
        self.young.tell(|young| {
            let waits = self.clock.now() < self.from;
            self.raft.runtime_config().elect(!young && !waits);
        });
    }

    /// Waits until no lease can last any more that was given before the restart.
    pub(super) async fn outlast_leases(self) {
        loop {
            let left = self.from.saturating_sub(self.clock.now());
            if left.is_zero() {
                return self.settle();
            }
            self.clock.sleep(left).await;
        }
    }
}

impl Group {
    /// Whether the replica may vote, and stand for election: it has waited out leases of before its
    /// restart, and has caught up since it was made or lost something.
    pub(crate) fn may_vote(&self) -> bool {
        self.eligibility.may_vote()
    }

    /// Whether the replica was made empty, or has lost something, and has not caught up since.
    pub(crate) fn is_young(&self) -> bool {
        self.eligibility.young.is()
    }

    /// Whether the replica may handle messages of the leader with this vote. A young one has
    /// forgotten which leaders were deposed, and needs [`Group::accept_from`] first.
    pub(crate) fn accepts(&self, vote: Vote) -> bool {
        self.eligibility.young.accepts(vote)
    }

    /// Lets a young replica follow the leader with this vote, and later ones.
    pub(crate) fn accept_from(&self, vote: Vote) {
        self.eligibility.young.confirm(vote);
    }

    /// From now on it votes and stands, as far as leases let it.
    pub(super) fn grow(&self) -> io::Result<()> {
        self.rows.set_young(self.id, false)?;
        self.eligibility.young.grow();
        self.eligibility.settle();
        Ok(())
    }

    /// What it has acked is gone, or may be: it is as one that was made empty from now on.
    fn lose(&self) {
        self.eligibility.young.lose();
        self.eligibility.settle();
        // It holds in this process all the same, also when the storage is opened again.
        if let Err(error) = self.rows.set_young(self.id, true) {
            tracing::error!(group = %self.id, %error,
                "failed to persist the replica's catch-up marker; check the metadata device");
        }
    }

    /// Whether nobody can have told it yet that it has lost something: no leader has spoken to it
    /// since it was opened, and it leads no group itself.
    fn is_in_doubt(&self) -> bool {
        let alone = self.raft.voter_ids().eq([*self.raft.node_id()]);
        !self.heard.load(Ordering::Relaxed) && !self.leads() && !alone && !self.is_young()
    }
}

impl Groups {
    /// As [`Group::append`], of a heartbeat: it names the last entry that this replica has acked to
    /// its leader. When it lacks that, its device has lost it, and with it maybe what other groups
    /// wrote: their logs are in one. Those whose leader speaks to them are told by it; the others
    /// do not vote either before they were given all again.
    ///
    /// # Errors
    /// When the replica has stopped.
    pub(crate) async fn beat(
        &self,
        group: &Group,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendEntriesResponse<TypeConfig>, RaftError<TypeConfig>> {
        let grown = !group.is_young();
        let answer = group.append(request).await?;
        if grown && matches!(answer, AppendEntriesResponse::Conflict) {
            tracing::error!(group = %group.id, "the metadata device lost acknowledged log \
                entries; the replica will not vote until it has caught up");
            group.lose();
            for other in self.all().iter().filter(|other| other.is_in_doubt()) {
                tracing::warn!(group = %other.id, "replica on the same device may also have lost \
                    log entries and has no leader contact yet; it will not vote until it has \
                    caught up");
                other.lose();
            }
        }
        Ok(answer)
    }

    /// Keeps in mind which replicas are young, whatever could be written down of it: the storage is
    /// about to be opened again.
    pub(super) fn remember_young(&self, held: &[Arc<Group>]) {
        let young = held.iter().filter(|group| group.is_young());
        let mut kept = self.young.lock();
        kept.extend(young.map(|group| group.id));
    }

    /// Whether the replica of a group has to catch up before it votes.
    pub(super) fn was_young(&self, group: PartitionId) -> io::Result<bool> {
        let mut kept = self.young.lock();
        if kept.contains(&group) {
            self.parts.rows.set_young(group, true)?;
            kept.remove(&group);
        }
        self.parts.rows.is_young(group)
    }
}

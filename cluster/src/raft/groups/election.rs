//! Election eligibility. A replica neither votes nor campaigns until it holds what it has
//! acknowledged (PROTOCOLS 1) and any lease granted before a restart has expired (PROTOCOLS 3).

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use enfilade_meta::env::Clock;
use enfilade_placement::PartitionId;
use openraft::Raft;
use openraft::errors::RaftError;
use openraft::raft::AppendEntriesRequest;

use super::{Group, Groups};
use crate::raft::catch_up::CatchUpTracker;
use crate::raft::messages::AppendResponse;
use crate::raft::state_machine::GroupState;
use crate::raft::types::{TypeConfig, Vote};

/// Whether a replica may vote and campaign. The conditions change independently; each change
/// passes their combination to openraft.
#[derive(Clone)]
pub(super) struct Eligibility {
    raft: Raft<TypeConfig, GroupState>,
    /// Whether the replica started empty or lost data, and has not caught up since.
    pub(super) young: Arc<CatchUpTracker>,
    /// The time at which leases granted before the restart have expired.
    from: Duration,
    /// Whether a leader was heard in the timer's last rounds, so that it does not campaign.
    led: Arc<AtomicBool>,
    /// Whether it is known to lack saved changes, which its leader may lack as well.
    behind: Arc<AtomicBool>,
    clock: Arc<dyn Clock>,
}

impl Eligibility {
    /// Creates the state of a replica that is ineligible until `from`.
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
            led: Arc::default(),
            behind: Arc::default(),
            clock,
        };
        eligibility.settle();
        eligibility
    }

    /// Whether the replica may vote and campaign.
    pub(super) fn may_vote(&self) -> bool {
        self.clock.now() >= self.from && !self.young.is() && !self.behind.load(Ordering::Relaxed)
    }

    /// Enables or disables automatic elections. Call after each change. Calls are serialized, so
    /// the last one sees every change.
    pub(super) fn settle(&self) {
        self.young.tell(|young| {
            let waits = self.clock.now() < self.from || self.led.load(Ordering::Relaxed);
            let lacks = young || self.behind.load(Ordering::Relaxed);
            self.raft.runtime_config().elect(!lacks && !waits);
        });
    }

    /// Records whether the replica is known to lack saved changes.
    pub(super) fn set_behind(&self, behind: bool) {
        self.behind.store(behind, Ordering::Relaxed);
        self.settle();
    }

    /// Records whether a leader was heard in the last rounds of the timer.
    pub(super) fn set_led(&self, led: bool) {
        if self.led.swap(led, Ordering::Relaxed) != led {
            self.settle();
        }
    }

    /// Waits until all leases granted before the restart have expired.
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
    /// Whether the replica may vote and campaign: its pre-restart leases have expired and it has
    /// caught up.
    pub(crate) fn may_vote(&self) -> bool {
        self.eligibility.may_vote()
    }

    /// Whether the replica started empty or lost data, and has not caught up since.
    pub(crate) fn is_young(&self) -> bool {
        self.eligibility.young.is()
    }

    /// Whether the replica may handle messages from the leader with this vote. A replica that is
    /// catching up has forgotten which leaders were deposed, and needs [`Group::accept_from`]
    /// first.
    pub(crate) fn accepts(&self, vote: Vote) -> bool {
        self.eligibility.young.accepts(vote)
    }

    /// Lets a replica that is catching up follow the leader with this vote, and later ones.
    pub(crate) fn accept_from(&self, vote: Vote) {
        self.eligibility.young.confirm(vote);
    }

    /// Marks the replica as caught up. It may vote and campaign once its leases have expired.
    pub(super) fn grow(&self) -> io::Result<()> {
        self.rows.set_young(self.id, false)?;
        *self.set_back.lock() = None;
        self.eligibility.young.grow();
        self.eligibility.set_behind(false);
        Ok(())
    }

    /// Marks the replica as catching up, because acknowledged entries are or may be lost.
    pub(super) fn lose(&self) {
        self.eligibility.young.lose();
        self.eligibility.settle();
        // If this fails, the in-memory state still applies, even after the storage is reopened.
        if let Err(error) = self.rows.set_young(self.id, true) {
            tracing::error!(group = %self.id, %error,
                "failed to persist the replica's catch-up marker; check the metadata device");
        }
    }

    /// Whether a loss could have gone undetected: no leader has contacted the replica since it was
    /// opened, and it is not a leader itself.
    fn is_in_doubt(&self) -> bool {
        !self.heard.load(Ordering::Relaxed) && self.is_voting_follower()
    }

    /// Whether the replica counts as up to date, and has a leader to catch up from if it is not.
    pub(crate) fn is_voting_follower(&self) -> bool {
        let alone = self.raft.voter_ids().eq([*self.raft.node_id()]);
        !self.leads() && !alone && !self.is_young() && self.set_back().is_none()
    }
}

impl Groups {
    /// Like [`Group::append`], for a heartbeat, which references the last entry that this replica
    /// acknowledged to the leader. If that entry is missing, the device lost it, and possibly
    /// writes of other groups, which share the write-ahead log. Groups in contact with a leader
    /// detect their own loss; the others also stop voting until they have caught up.
    ///
    /// # Errors
    /// When the replica has stopped.
    pub(crate) async fn beat(
        &self,
        group: &Group,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendResponse, RaftError<TypeConfig>> {
        let grown = !group.is_young();
        let answer = group.append(request).await?;
        if grown && matches!(answer, AppendResponse::Conflict) {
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

    /// Remembers which replicas are catching up before the storage is reopened, in case their
    /// markers were not persisted.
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

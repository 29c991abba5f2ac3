//! A replica that has lost its state follows only a leader that is proven to be current.
//!
//! Such a replica has forgotten its vote. If it accepted a leader that was deposed while paused or
//! partitioned, the two could form a quorum and overwrite acknowledged writes. So it refuses every
//! leader until that leader has served a linearizable read, which takes a quorum without the
//! refusing replica (PROTOCOLS 1).

use std::sync::Arc;

use enfilade_meta::api::query::GroupStatus;
use enfilade_meta::call::{Answer, Call};
use enfilade_meta::client::call_replica;
use enfilade_placement::{EnclosureId, PartitionId};
use futures::future::join_all;
use tonic::Status;

use crate::raft::groups::Group;
use crate::raft::types::Vote;
use crate::server::MetadataService;

impl MetadataService {
    /// Checks that a replica may accept messages from the leader with this vote.
    pub(crate) async fn check_leader(&self, group: &Arc<Group>, vote: Vote) -> Result<(), Status> {
        if group.accepts(vote) {
            return Ok(());
        }
        // Run one check at a time, in its own task: the sender's timeout may be shorter.
        let checking = Arc::clone(&group.leader_check).lock_owned().await;
        if !group.accepts(vote) {
            let (service, group) = (self.clone(), Arc::clone(group));
            let check = self.0.tasks.spawn(async move {
                let current = service.is_current(group.id, vote);
                if service.0.stop.run_until_cancelled(current).await == Some(true) {
                    group.accept_from(vote);
                }
                drop(checking);
            });
            let _ = check.await;
        }
        match group.accepts(vote) {
            true => Ok(()),
            false => Err(Status::unavailable(format!(
                "the replica of group {} is catching up, and no quorum has confirmed the sender \
                 as its leader",
                group.id
            ))),
        }
    }

    async fn is_current(&self, group: PartitionId, vote: Vote) -> bool {
        let Ok(leader) = u32::try_from(vote.leader_id.node_id).map(EnclosureId::new) else {
            return false;
        };
        let (peers, limit) = (&self.0.peers, self.0.settings.raft.rpc);
        let read = call_replica(peers, leader, &Call::Time { group }, limit).await;
        // Fetch the status after the read: terms only grow, so the read was served under this vote.
        let term = vote.leader_id.term;
        let follows = |status: &GroupStatus| status.term == term && status.leader == Some(leader);
        let status = self.status_at(leader, group).await;
        let Some(status) = status.filter(follows) else {
            return false;
        };
        if read.is_ok() {
            return true;
        }
        // A majority may have lost its state. The leader is then the best source that is left, if
        // every other voter still holds a replica and none knows a newer leader.
        let others = status.voters.iter().copied();
        let others = others.filter(|id| *id != leader && *id != self.0.replica);
        let answers = join_all(others.map(|id| self.status_at(id, group))).await;
        let agrees = |status: &GroupStatus| status.term < term || follows(status);
        answers.iter().all(|one| one.as_ref().is_some_and(agrees))
    }

    /// The status of a peer's replica; `None` if the peer has none or does not respond.
    async fn status_at(&self, peer: EnclosureId, group: PartitionId) -> Option<GroupStatus> {
        let limit = self.0.settings.raft.rpc;
        match call_replica(&self.0.peers, peer, &Call::Groups, limit).await {
            Ok(Answer::Groups(all)) => all.into_iter().find(|one| one.group == group),
            _ => None,
        }
    }
}

//! Votes in an election that a leadership transfer started.
//!
//! Such a vote request overrides the lease of the leader that ordered the transfer, and no other:
//! a delayed request must not elect a second leader while a newer one serves lease reads. The
//! request does not name that leader, so a voter takes it from the announcement of the transfer.

use openraft::errors::{Fatal, RaftError};
use openraft::raft::{TransferLeaderRequest, TransferLeaderResponse, VoteResponse};
use tokio::sync::watch;

use super::Group;
use crate::raft::messages::VoteMessage;
use crate::raft::types::{TypeConfig, Vote};

/// The last leadership transfer that a replica knows of.
#[derive(Default)]
pub(super) struct Transfer {
    /// The vote of the leader that ordered it, and its target.
    order: watch::Sender<Option<(Vote, u64)>>,
}

impl Group {
    /// Starts to transfer the leadership of this replica; whether it has started.
    pub(crate) async fn transfer_to(&self, target: u64) -> bool {
        let order = (self.metrics().vote, target);
        self.transfer.order.send_replace(Some(order));
        self.raft.trigger().transfer_leader(target).await.is_ok()
    }

    /// Handles a leader's announcement of a transfer.
    ///
    /// # Errors
    /// When the replica has stopped.
    pub(crate) async fn accept_transfer(
        &self,
        request: TransferLeaderRequest<TypeConfig>,
    ) -> Result<TransferLeaderResponse<TypeConfig>, Fatal<TypeConfig>> {
        let order = (*request.from_leader(), *request.to_node_id());
        self.transfer.order.send_replace(Some(order));
        self.raft.handle_transfer_leader(request).await
    }

    /// Handles a vote request.
    ///
    /// # Errors
    /// When the replica has stopped.
    pub(crate) async fn vote(
        &self,
        request: VoteMessage,
    ) -> Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>> {
        if !request.leadership_transfer {
            return self.raft.vote(request.authorized_by(None)).await;
        }
        let candidate = request.vote.leader_id;
        let starts_election = |order: &Option<(Vote, u64)>| {
            order.is_some_and(|(from, target)| {
                target == candidate.node_id && from.leader_id.term + 1 == candidate.term
            })
        };
        // The request may overtake the announcement, which comes from another process.
        let mut orders = self.transfer.order.subscribe();
        let announced = async { orders.wait_for(starts_election).await.is_ok() };
        let _ = tokio::time::timeout(self.heartbeat, announced).await;

        let order = *self.transfer.order.borrow();
        let from = order.and_then(|(from, target)| (target == candidate.node_id).then_some(from));
        self.raft.vote(request.authorized_by(from)).await
    }
}

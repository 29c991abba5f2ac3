//! Type configuration for openraft.

use std::fmt;

use bytes::Bytes;
use openraft::BasicNode;
use openraft::alias::{EntryOf, LogIdOf, SnapshotMetaOf, StoredMembershipOf, VoteOf};
use openraft::vote::RaftLeaderId as _;
#[cfg(not(test))]
use openraft_rt_tokio::TokioRuntime as Runtime;
use serde::{Deserialize, Serialize};

use enfilade_meta::api::command::Outcome;
use enfilade_meta::api::encoding::bytes_field;
use enfilade_meta::api::root::RootOutcome;
// Also tokio, but in a simulation its randomness derives from the seed.
#[cfg(test)]
use crate::simulation::Runtime;

openraft::declare_raft_types!(
    /// The types of every group: commands are encoded bytes, and a replica is named by the id of
    /// its enclosure.
    pub TypeConfig:
        D = Command,
        R = Reply,
        NodeId = u64,
        Node = BasicNode,
        AsyncRuntime = Runtime,
);

/// A log entry.
pub type Entry = EntryOf<TypeConfig>;
/// A position in a log.
pub type LogId = LogIdOf<TypeConfig>;
/// A vote.
pub type Vote = VoteOf<TypeConfig>;
/// The members of a group, as of some log position.
pub type Membership = StoredMembershipOf<TypeConfig>;
/// Position and membership of a snapshot.
pub type SnapshotMeta = SnapshotMetaOf<TypeConfig>;

/// An encoded `PartitionEnvelope` or `RootEnvelope`, its version byte in front (PROTOCOLS 10).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// The encoded envelope.
    #[serde(with = "bytes_field")]
    pub bytes: Bytes,
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.bytes.len())
    }
}

/// The result of applying an entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// An internal Raft entry, which has no result.
    None,
    /// The result of a partition command.
    Partition(Outcome),
    /// The result of a root command.
    Root(RootOutcome),
}

/// The members of a group.
pub type Members = openraft::Membership<u64, BasicNode>;

/// A group's applied position, committed in the same batch as its rows (PROTOCOLS 7).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Position {
    /// The last applied entry.
    pub applied: Option<LogId>,
    /// The last applied membership.
    pub membership: Membership,
}

impl Position {
    /// A partition's initial position: after an entry that is in no log. An empty replica therefore
    /// receives a snapshot, never a log that would be replayed without the initial rows (PROTOCOLS
    /// 5).
    pub(crate) fn birth(members: Members) -> Self {
        let leader = Vote::new_committed(0, 0).leader_id.to_committed();
        let first = Some(LogId::new(leader, 0));
        Self {
            applied: first,
            membership: Membership::new(first, members),
        }
    }
}

//! The cluster topology: chains, their enclosures, and the drives in them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::ids::{ChainId, DriveId, EnclosureId, Generation};

/// A chain in the topology.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = StoredChain)]
pub struct Chain {
    #[schema(value_type = u32)]
    pub id: ChainId,
    /// Whether the chain is cabled as a ring.
    pub closed: bool,
}

/// The liveness of an enclosure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum EnclosureState {
    /// It sends heartbeats.
    Up,
    /// Its heartbeat is late; it gets no new volumes.
    Suspect,
    /// Presumed dead.
    Down,
    /// Marked failed: its shards are rebuilt elsewhere.
    Out,
}

/// An enclosure in the topology. An address is `host:port`, or empty without that service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = StoredEnclosure)]
pub struct Enclosure {
    #[schema(value_type = u32)]
    pub id: EnclosureId,
    #[schema(value_type = u32)]
    pub chain: ChainId,
    /// The position in the chain, from 0.
    pub position: u32,
    /// `Up`, `Suspect`, `Down` or `Out`.
    #[schema(value_type = String)]
    pub state: EnclosureState,
    pub shard_address: String,
    pub meta_address: String,
    pub admin_address: String,
}

/// The condition of a drive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum DriveState {
    /// Takes reads and writes.
    Healthy,
    /// Has high latency; it gets no new volumes.
    Slow,
    /// Over its fill limit: gets no new volumes.
    Full,
    /// Reported an I/O error or failed a sync (PROTOCOLS 25).
    Failing,
    /// Unplugged or unmounted.
    Gone,
    /// Came back after `out`: a read-only source until reconciled (PROTOCOLS 26).
    Returned,
    /// Its slot holds another drive, a drive of another cluster, or a copy (PROTOCOLS 26).
    Foreign,
    /// Replaced by an operator; its shards are rebuilt.
    Replaced,
}

impl DriveState {
    /// Whether a drive in this state can be read from.
    pub const fn is_served(self) -> bool {
        match self {
            Self::Healthy | Self::Slow | Self::Full | Self::Returned => true,
            Self::Failing | Self::Gone | Self::Foreign | Self::Replaced => false,
        }
    }
}

/// A drive in the topology.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = StoredDrive)]
pub struct Drive {
    #[schema(value_type = String)]
    pub id: DriveId,
    #[schema(value_type = u32)]
    pub enclosure: EnclosureId,
    pub slot: u32,
    pub capacity: u64,
    /// `Healthy`, `Slow`, `Full`, `Failing`, `Gone`, `Returned`, `Foreign` or `Replaced`.
    #[schema(value_type = String)]
    pub state: DriveState,
    /// The number of times that the drive was attached.
    #[schema(value_type = u64)]
    pub generation: Generation,
}

/// The hardware by id, as the metadata service stores it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct Topology {
    #[schema(value_type = BTreeMap<String, Chain>)]
    pub chains: BTreeMap<ChainId, Chain>,
    #[schema(value_type = BTreeMap<String, Enclosure>)]
    pub enclosures: BTreeMap<EnclosureId, Enclosure>,
    #[schema(value_type = BTreeMap<String, Drive>)]
    pub drives: BTreeMap<DriveId, Drive>,
}

impl Topology {
    /// The enclosure that holds a drive.
    pub fn enclosure_of(&self, drive: DriveId) -> Option<&Enclosure> {
        self.enclosures.get(&self.drives.get(&drive)?.enclosure)
    }

    /// Whether a drive may take the members of a new volume: it is healthy, in an enclosure that
    /// is up.
    pub fn takes_volumes(&self, drive: DriveId) -> bool {
        let healthy = self
            .drives
            .get(&drive)
            .is_some_and(|d| d.state == DriveState::Healthy);
        healthy
            && self
                .enclosure_of(drive)
                .is_some_and(|e| e.state == EnclosureState::Up)
    }

    /// Whether a drive can be read from and written to as far as is known: neither it nor its
    /// enclosure has failed.
    pub fn is_present(&self, drive: DriveId) -> bool {
        let Some(state) = self.drives.get(&drive).map(|d| d.state) else {
            return false;
        };
        let answers =
            |e: &Enclosure| matches!(e.state, EnclosureState::Up | EnclosureState::Suspect);
        state.is_served() && self.enclosure_of(drive).is_some_and(answers)
    }
}

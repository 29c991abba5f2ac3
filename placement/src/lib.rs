//! Enfilade's core types and placement decisions: pure functions over plain data.
//!
//! This crate defines the types that all others share (ids, profiles, volumes, the topology) and
//! decides where data lives. It performs no I/O, is never async and reads no clock. Time and
//! randomness are arguments, so every decision can be replayed from its inputs.
//!
//! The types implement `serde` so that crates which store them need no duplicates. The encodings
//! and their version bytes belong to those crates.

pub(crate) mod bound;
pub mod capacity;
pub mod choose;
pub mod coverage;
pub mod durability;
pub mod health;
pub mod ids;
pub mod intent;
pub mod liveness;
pub mod plan;
pub mod pool;
pub mod profile;
pub mod reach;
pub mod rebuild;
pub mod replicas;
#[cfg(any(test, feature = "test-util"))]
pub mod sample;
pub mod seed;
#[cfg(any(test, feature = "test-util"))]
pub mod simulate;
pub mod sizing;
pub mod spread;
pub mod tolerance;
pub mod topology;
pub mod units;
pub mod volume;

pub use ids::{
    BlobId, BucketId, ChainId, ClusterId, DriveId, EnclosureId, Epoch, GatewayId, Generation,
    Incarnation, IntentId, PartitionId, RequestId, Stamp, UploadId, VolumeId,
};
pub use pool::{PoolId, VolumeKind};
pub use profile::Profile;
pub use topology::{Chain, Drive, DriveState, Enclosure, EnclosureState, Topology};
pub use volume::{Volume, VolumeState};

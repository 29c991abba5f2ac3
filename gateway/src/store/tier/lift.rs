//! The message that a lock was lifted from a version with an inherited copy (PROTOCOLS G).

use enfilade_meta::api::record::{Lock, ObjectRecord};
use enfilade_meta::api::residency::RemoteCopy;
use enfilade_meta::api::work::{Item, Message, Queue};
use serde::{Deserialize, Serialize};

use super::is_ours;
use crate::store::Store;

/// The message that a client has changed a version's lock, or deleted the version in spite of it.
#[derive(Serialize, Deserialize)]
pub(crate) struct Lift {
    /// The name of an inherited copy.
    pub(crate) copy: String,
    /// The lock that the version had.
    pub(crate) lock: Lock,
}

impl Lift {
    pub(crate) fn of(item: &Item) -> Option<Self> {
        match item {
            Item::Message { body, .. } => serde_json::from_slice(body).ok(),
            _ => None,
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("it has only strings, numbers and flags")
    }
}

/// The messages for a command that may weaken or bypass the lock of `record`.
pub(crate) fn lifts(store: &Store, record: &ObjectRecord) -> Vec<Message> {
    let lock = &record.attributes.lock;
    let is_affected = |copy: &&RemoteCopy| {
        *lock != Lock::default()
            && copy.state.is_confirmed()
            && !is_ours(store, copy.remote, &copy.name)
    };
    let message = |copy: &RemoteCopy| {
        let lift = Lift {
            copy: copy.name.clone(),
            lock: lock.clone(),
        };
        Message {
            queue: Queue::Manifests(copy.remote),
            body: lift.encode().into(),
        }
    };
    let copies = record.residency().copies.iter();
    copies.filter(is_affected).map(message).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lift_keeps_its_stored_form() {
        let lift = Lift {
            copy: "4c".to_owned(),
            lock: Lock {
                retain_until: Some((20, false)),
                legal_hold: true,
            },
        };
        let golden = include_str!("../../../golden/level3-lift.txt");
        assert_eq!(lift.encode(), golden.trim_end().as_bytes());
    }
}

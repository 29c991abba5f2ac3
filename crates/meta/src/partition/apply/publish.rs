//! Queues a command's messages in the transaction that changes the version.

use crate::api::residency::ReplicationState;
use crate::api::work::{Item, Message, Queue};
use crate::partition::content;
use crate::partition::keyed::KeyRows;
use crate::rows::RowsError;

/// Queues nothing unless the operation wrote, amended or deleted a version. A replication message
/// marks the version as pending even if a full queue drops it, so that a backfill finds it.
pub(super) fn apply(rows: &mut KeyRows<'_, '_>, messages: &[Message]) -> Result<(), RowsError> {
    let Some(version) = rows.subject.take() else {
        return Ok(());
    };
    let mut destinations = Vec::new();
    for message in messages {
        let item = Item::Message {
            version: version.clone(),
            body: message.body.clone(),
        };
        rows.push(message.queue, item)?;
        if let Queue::Replication(remote) = message.queue {
            destinations.push(remote);
        }
    }
    if destinations.is_empty() {
        return Ok(());
    }
    let Some(old) = content::version(rows.txn, &rows.row, version.stamp)? else {
        return Ok(());
    };
    let mut residency = old.residency().clone();
    for remote in destinations {
        residency.set_replication(remote, Some(ReplicationState::Pending));
    }
    // The operation has just set the revision, and no reader has seen it yet.
    let mut new = old.clone();
    new.content = new
        .content
        .resident(old.revision(), old.extensions().clone(), residency);
    let in_latest = rows.latest()?.is_some_and(|one| one.stamp == old.stamp);
    rows.rewrite(&old, &new, in_latest)
}

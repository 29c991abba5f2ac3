//! Finds the last write in a log. Ticks, leases and placement are lost without harm.

use enfilade_meta::api::command::{PartitionCommand, PartitionEnvelope};
use enfilade_meta::api::encoding::decode;
use enfilade_meta::api::root::{RootCommand, RootEnvelope};
use enfilade_placement::PartitionId;

use super::verdict::LogPosition;
use crate::raft::groups::Applied;

/// The entries that are searched for a write: hours of an idle group's ticks.
pub(crate) const SEARCHED: u64 = 256;

/// Whether an encoded command may change a key, a bucket or a document.
pub(super) fn is_write(group: PartitionId, command: &[u8]) -> bool {
    if group != PartitionId::ROOT {
        let envelope = decode::<PartitionEnvelope>(command).ok();
        return envelope.is_none_or(|one| matches!(one.command, PartitionCommand::Key { .. }));
    }
    decode::<RootEnvelope>(command).ok().is_none_or(|one| {
        matches!(
            one.command,
            RootCommand::CreateBucket { .. }
                | RootCommand::CreateBucketWith { .. }
                | RootCommand::BeginDeleteBucket { .. }
                | RootCommand::SetVersioning { .. }
                | RootCommand::SetEtag { .. }
                | RootCommand::IfBucket { .. }
                | RootCommand::EditDocuments { .. }
        )
    })
}

/// A position after which there is no write up to `end`, as far as consecutive entries show.
pub(crate) fn last_write(group: PartitionId, entries: &[Applied], end: LogPosition) -> LogPosition {
    let mut last = end;
    for (index, term, command) in entries.iter().rev() {
        if *index != last.index {
            break;
        }
        last.term = *term;
        if command.as_ref().is_some_and(|one| is_write(group, one)) {
            break;
        }
        last.index = index.saturating_sub(1);
    }
    last
}

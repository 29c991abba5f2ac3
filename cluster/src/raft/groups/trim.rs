//! Purges a log beyond the entries that it normally keeps, since they may hold the data of deleted
//! inline objects (PROTOCOLS 8).

use enfilade_placement::EnclosureState;

use super::Group;
use crate::raft::types::LogId;
use crate::settings::RaftSettings;

/// Fewer entries than this, at most a mebibyte of inline data, are not worth a purge.
const ENTRIES_MIN: u64 = 64;

impl Group {
    /// Takes the next step towards purging the log up to an applied index, unless a member may
    /// still need the entries. Returns whether nothing remains to be done.
    pub(crate) async fn trim_log(
        &self,
        upto: u64,
        settings: &RaftSettings,
        state_of: impl Fn(u64) -> EnclosureState + Send,
    ) -> bool {
        let state = self.metrics();
        let index = |position: Option<LogId>| position.map_or(0, |position| position.index);
        let upto = upto.min(index(state.last_applied));
        if state.running_state.is_err() || upto < index(state.purged) + ENTRIES_MIN {
            return true;
        }
        // A new snapshot position also purges all but the entries that a log normally keeps.
        let last = state.last_log_index.unwrap_or(0);
        let purged = upto.max(last.saturating_sub(settings.keep_entries));
        let may_lag = |id: u64| match (state_of(id), &state.replication) {
            (EnclosureState::Out, _) => false,
            (_, Some(matched)) => index(matched.get(&id).copied().flatten()) < purged,
            // A follower does not know the progress of the others, but may lead them soon.
            (enclosure, None) => enclosure != EnclosureState::Up,
        };
        let members = state.membership_config.membership().nodes();
        let mut others = members.map(|(id, _)| *id).filter(|id| *id != state.id);
        if others.any(may_lag) {
            tracing::trace!(target: "guard", "raft entries are kept for a lagging member");
            return false;
        }
        if index(state.snapshot) < upto {
            self.purge_log().await;
        } else if let Err(error) = self.raft.trigger().purge_log(upto).await {
            tracing::warn!(group = %self.id, %error, "failed to purge the raft log");
        }
        false
    }
}

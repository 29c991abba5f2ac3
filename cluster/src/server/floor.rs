//! The metadata service of a cluster that has not reached [`Level::FLOOR`] (PROTOCOLS 10).
//!
//! It replicates every log, but cannot lead as an older release expects. So it hands each of its
//! leaderships to a replica of such a release. Without one, the root leader raises the level.

use std::sync::Arc;

use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::level::Level;
use enfilade_meta::api::roles::Role;
use enfilade_meta::api::root::RootCommand;
use enfilade_meta::api::{MetadataClient as _, Result};
use enfilade_meta::call::Call;
use enfilade_meta::client::in_process;
use enfilade_placement::PartitionId;

use super::MetadataService;
use crate::raft::groups::Group;

impl MetadataService {
    /// Below the floor, sends away the calls that change, export or free data. Their callers are of
    /// an older release, and find the replica that takes over.
    pub(super) fn check_floor(&self, call: &Call) -> Result<()> {
        let needs_floor =
            call.since() >= Level::FLOOR || matches!(call, Call::Export { .. } | Call::Garbage(_));
        if !needs_floor || !self.levels().is_below_floor() {
            return Ok(());
        }
        let group = self.group(call.group().unwrap_or(PartitionId::ROOT))?;
        let leader = group.metrics().current_leader;
        let leader = leader.filter(|id| *id != u64::from(self.0.replica.get()));
        Err(MetadataError::NotLeader { leader })
    }

    /// Waits for the floor. Returns `false` if the service stops first.
    pub(super) async fn await_floor(&self) -> bool {
        while self.levels().is_below_floor() {
            if !self.pause(self.0.settings.keeper.period).await {
                return false;
            }
        }
        true
    }

    /// One round of the control loop below the floor, for the groups that this replica leads.
    pub(super) async fn seek_floor(&self, led: &[Arc<Group>]) {
        if led.is_empty() {
            return;
        }
        let client = in_process::client(self);
        let Some(Ok(reports)) = self.0.stop.run_until_cancelled(client.roles()).await else {
            return;
        };
        let newest = self.levels().newest();
        let older = reports.iter().filter(|report| report.newest < newest);
        let older = Vec::from_iter(older.filter_map(|report| match report.role {
            Role::Meta(id) => Some(id),
            Role::Node(_) | Role::Gateway(_) => None,
        }));
        for group in led {
            for id in &older {
                if self.give_away(group, *id).await {
                    break;
                }
            }
        }

        // Only the root leader passes this guard, and only if all processes run this release.
        let guard = self.refuse_level(&RootCommand::RaiseLevel { to: newest });
        if let (Ok(None), Ok(view)) = (guard, self.local_view())
            && newest >= Level::FLOOR
        {
            tracing::info!(from = view.level, to = %Level::FLOOR, "raising the cluster's level");
            let raise = match view.is_recovering() {
                true => RootCommand::ReachFloor,
                // Release 0.4.0 decodes this one, so a node can return to that release.
                false => RootCommand::RaiseLevel { to: Level::FLOOR },
            };
            self.keep(raise).await;
        }
    }
}

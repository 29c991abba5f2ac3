//! Switches partitions to short results once the cluster's level permits (PROTOCOLS 8).

use std::collections::BTreeSet;

use enfilade_meta::api::Result;
use enfilade_meta::api::command::PartitionCommand;
use enfilade_meta::partition;
use enfilade_placement::PartitionId;

use crate::raft::groups::Group;
use crate::server::{MetadataService, read};

impl MetadataService {
    /// Proposes the switch to each partition that this process leads, until the service stops.
    pub(in crate::server) async fn shorten_results(self) {
        let since = PartitionCommand::ShortenResults.since();
        let mut done = BTreeSet::from([PartitionId::ROOT]);
        while self.pause(self.0.settings.keeper.period).await {
            if self.levels().allow("short results", since).is_err() {
                continue;
            }
            for group in self.0.groups.all() {
                if done.contains(&group.id) || !group.leads() {
                    continue;
                }
                match self.0.stop.run_until_cancelled(self.shorten(&group)).await {
                    Some(Ok(())) => done.extend([group.id]),
                    Some(Err(error)) => {
                        tracing::debug!(group = %group.id, %error, "failed to shorten results");
                    }
                    None => return,
                }
            }
        }
    }

    async fn shorten(&self, group: &Group) -> Result<()> {
        let is_short = group.with_rows(|rows| {
            partition::read::has_short_results(rows, group.id).map_err(read::failed)
        })?;
        if !is_short {
            self.check_recovered()?;
            self.lead(group, PartitionCommand::ShortenResults).await?;
        }
        Ok(())
    }
}

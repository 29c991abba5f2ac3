//! Executes the partition splits that root has ordered (PROTOCOLS 5, docs/internals/splits.md).
//!
//! The parent's leader performs every step up to the child's election, and root is notified once
//! the child has a leader. Progress is stored in the parent's rows and each step is idempotent, so
//! any leader can resume a split.

pub(super) mod policy;

use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::MetadataClient as _;
use enfilade_meta::api::Result;
use enfilade_meta::api::command::{KeyReply, PartitionCommand};
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::key::RowPrefix;
use enfilade_meta::api::root::RootCommand;
use enfilade_meta::api::split::Split;
use enfilade_meta::client::in_process;
use enfilade_meta::env;
use enfilade_meta::partition;
use enfilade_placement::{PartitionId, RequestId};

use super::{MetadataService, read};
use crate::metrics::metrics;
use crate::raft::groups::Group;
use crate::raft::split_point::middle;

/// Interval at which the child's local replica campaigns until the child has a leader.
const STAND: Duration = Duration::from_millis(50);

/// Timeout of the wait for the child's leader. The next control loop iteration resumes it.
const STAND_MAX: Duration = Duration::from_secs(10);

/// The progress of a split in the parent partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The partition has not started the split.
    Ordered,
    /// The child's rows are being copied.
    Copying,
    /// The copy is complete.
    Copied,
    /// The child owns the range.
    Given,
}

fn stage(group: &Group, split: &Split) -> Result<Stage> {
    group.with_rows(|rows| {
        let division = partition::read::division(rows, group.id).map_err(read::failed)?;
        let holds =
            partition::read::check_range(rows, group.id, &split.at).map_err(read::failed)?;
        Ok(match (holds, division) {
            (Err(_), _) => Stage::Given,
            (Ok(()), Some((id, _, true))) if id == split.id => Stage::Copied,
            (Ok(()), Some((id, _, false))) if id == split.id => Stage::Copying,
            (Ok(()), _) => Stage::Ordered,
        })
    })
}

impl MetadataService {
    /// Advances the split of a partition that this replica leads or, if it leads the child, reports
    /// the split as complete.
    pub(super) async fn keep_split(&self, group: &Arc<Group>) {
        let Some(view) = self.known_view() else {
            return;
        };
        let parent = view.splits.get(&group.id);
        let child = view.splits.values().find(|one| one.child == group.id);
        let kept = match (parent, child) {
            (Some(split), _) => self.split(group, split).await,
            (None, Some(split)) => self.end_split(split).await,
            (None, None) => return,
        };
        if let Err(error) = kept {
            tracing::debug!(group = %group.id, %error, "partition split interrupted; will retry");
        }
    }

    /// Finds the median split point of a partition that this replica leads.
    pub(super) async fn middle(&self, partition: PartitionId) -> Result<Option<RowPrefix>> {
        self.group(partition)?.linearize().await?;
        let rows = Arc::clone(&self.0.groups.parts.rows);
        let found = env::spawn_blocking(move || middle(&*rows, partition)).await;
        let failed = |error: std::io::Error| MetadataError::Unavailable(error.to_string());
        found
            .map_err(std::io::Error::other)
            .and_then(|found| found)
            .map_err(failed)
    }

    async fn split(&self, group: &Group, split: &Split) -> Result<()> {
        // Apply everything that previous leaders did.
        group.linearize().await?;
        if stage(group, split)? == Stage::Ordered {
            tracing::info!(group = %group.id, child = %split.child, "starting partition split");
            let (id, child, at) = (split.id, split.child, split.at.clone());
            let divide = PartitionCommand::Divide {
                split: id,
                child,
                at,
            };
            self.lead(group, divide).await?;
        }
        while stage(group, split)? == Stage::Copying {
            let copy = PartitionCommand::CopyForChild { split: split.id };
            self.lead(group, copy).await?;
        }
        if stage(group, split)? == Stage::Copied {
            // The child inherits the parent's voters, and needs a quorum of them to elect a leader.
            if !self.could_split(group).await {
                return Ok(());
            }
            let began = self.0.env.clock.now();
            let given = self
                .lead(group, PartitionCommand::Split { split: split.id })
                .await?;
            if given != (KeyReply::Split { child: split.child }) {
                return Ok(());
            }
            // Followers apply the split only once they learn that it is committed.
            group.tell_committed().await?;
            self.stand(split).await?;
            let took = self.0.env.clock.now().saturating_sub(began);
            metrics().split_seconds.observe(took.as_secs_f64());
            tracing::info!(group = %group.id, child = %split.child, ?took, "partition split done");
            return Ok(());
        }
        match stage(group, split)? {
            Stage::Given => self.stand(split).await,
            _ => Ok(()),
        }
    }

    /// Makes the child's local replica campaign until the child has a leader, then notifies root.
    /// Without a local replica, the others hold an election after their timeout.
    async fn stand(&self, split: &Split) -> Result<()> {
        let failed = |error: String| MetadataError::Unavailable(error);
        let child = self.0.groups.find(split.child).await;
        let Some(child) = child.map_err(|error| failed(error.to_string()))? else {
            return Ok(());
        };
        let end = self.0.env.clock.now().saturating_add(STAND_MAX);
        while child.metrics().current_leader.is_none() {
            if self.0.env.clock.now() >= end {
                return Err(failed("the child partition has no leader yet".to_owned()));
            }
            child.stand().await?;
            tokio::select! {
                () = child.until_led() => {}
                () = self.0.env.clock.sleep(STAND) => {}
            }
        }
        self.end_split(split).await
    }

    /// Reports the split as complete to root.
    async fn end_split(&self, split: &Split) -> Result<()> {
        let command = RootCommand::EndSplit {
            partition: split.partition,
            split: split.id,
        };
        let request = RequestId::new(self.0.env.random.next_u128());
        let outcome = in_process::client(self).root(request, command).await?;
        tracing::debug!(child = %split.child, ok = outcome.is_ok(), "reported the end of a split");
        Ok(())
    }
}

//! Splits of partitions: the leaders carry out what root ordered (PROTOCOLS 5, docs/splits.md).
//!
//! The leader of the partition takes all steps up to the child's election, and root is told once
//! the child has a leader. Where a split has come to is found in the rows of the partition: any
//! leader goes on where another stopped, and a step that is taken twice does nothing.

pub(super) mod policy;

use std::sync::Arc;
use std::time::Duration;

use enfilade_placement::{PartitionId, RequestId};

use super::{MetadataService, read};
use crate::api::MetadataClient as _;
use crate::api::Result;
use crate::api::command::{KeyReply, PartitionCommand};
use crate::api::error::MetadataError;
use crate::api::key::RowPrefix;
use crate::api::root::RootCommand;
use crate::api::split::Split;
use crate::client::in_process;
use crate::env;
use crate::metrics::metrics;
use crate::partition;
use crate::raft::groups::Group;
use crate::raft::split_point::middle;

/// How often the child's replica here stands until the child has a leader.
const STAND: Duration = Duration::from_millis(50);

/// The longest that a child's leader is waited for at once: the next turn of the loop goes on.
const STAND_MAX: Duration = Duration::from_secs(10);

/// How far a partition has come with a split.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// It does not know of it.
    Ordered,
    /// What the child gets is being copied.
    Copying,
    /// All is copied.
    Copied,
    /// The range is given away.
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
    /// Goes on with the split of a partition that this replica leads, or tells root that the child
    /// that it leads is there.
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

    /// Where a partition that is led here may be split in the middle.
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
        // Whatever a leader before this one did is applied here then.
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
            // The child's replicas vote as the parent's do: most must, or nobody would ever lead.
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
            // Others apply it when they hear that it is committed.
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

    /// Has the child's replica here stand until the child has a leader, then tells root. Without a
    /// replica here others elect one, by their time.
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

    /// Tells root that the child is there.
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

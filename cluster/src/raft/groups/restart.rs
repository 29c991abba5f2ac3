//! Restarts replicas that stopped after a storage failure, without restarting the process
//! (PROTOCOLS 8).

use std::collections::BTreeMap;
use std::io;

use enfilade_meta::env;
use openraft::errors::Fatal;
use openraft::vote::RaftLeaderId as _;

use super::{Group, Groups};

impl Group {
    /// The error that stopped the replica; `None` while it runs or after a requested shutdown.
    pub(crate) fn failure(&self) -> Option<String> {
        match self.with_metrics(|state| state.running_state.clone()) {
            Ok(()) | Err(Fatal::Stopped) => None,
            Err(error) => Some(enfilade_meta::read::report(&error)),
        }
    }

    /// Whether a restart would fail again, because a command or row is undecodable (PROTOCOLS 10).
    pub(crate) fn is_stuck(&self) -> bool {
        self.state.is_stuck()
    }

    /// Whether the replica has failed, and its rows still answer reads.
    pub(crate) fn serves_reads_while_stopped(&self) -> bool {
        let has_failed = self.with_metrics(
            |state| matches!(&state.running_state, Err(error) if !matches!(error, Fatal::Stopped)),
        );
        has_failed && self.has_all_writes()
    }

    /// Whether the rows have every write that was acknowledged, and no other replica can add one.
    /// That holds for the only voter, which acknowledges a write after applying it, once it has
    /// applied the writes of earlier terms.
    fn has_all_writes(&self) -> bool {
        let applied = self.state.applied_index();
        self.with_metrics(|state| {
            let members = &state.membership_config;
            let is_alone = members.voter_ids().eq([state.id])
                && members
                    .log_id()
                    .as_ref()
                    .is_some_and(|at| at.index <= applied);
            let leader = state.vote.leader_id;
            let has_led = leader.node_id == state.id
                && (state.last_applied).is_some_and(|at| at.leader_id == leader.to_committed());
            is_alone && (has_led || self.state.is_as_before_restart())
        })
    }
}

impl Groups {
    /// The error of a failed replica, and whether reopening the storage may recover it. Recoverable
    /// failures take precedence.
    pub(crate) fn failure(&self) -> Option<(String, bool)> {
        let groups = self.all();
        let failed = groups.iter().filter_map(|group| {
            let text = format!("group {}: {}", group.id, group.failure()?);
            Some((text, !group.is_stuck()))
        });
        failed.max_by_key(|(_, may_go_on)| *may_go_on)
    }

    /// Whether any replica [does](Group::serves_reads_while_stopped).
    pub(crate) fn serve_reads_while_stopped(&self) -> bool {
        let mut groups = self.all().into_iter();
        groups.any(|group| group.serves_reads_while_stopped())
    }

    /// Stops all replicas, reopens the storage and starts them again, as a process restart would.
    ///
    /// # Errors
    /// When `reopen` or the storage fails. The call can be retried.
    pub(crate) async fn restart(
        &self,
        reopen: impl FnOnce() -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        // Prevents replicas from being created meanwhile.
        let _opening = self.opening.lock().await;
        let held = self.all();
        self.remember_young(&held);
        for group in &held {
            // A failed replica has already stopped.
            let _ = group.raft.shutdown().await;
        }
        let complete = held.iter().filter(|group| group.has_all_writes());
        let applied = |group: &Group| (group.id, group.state.applied_index());
        let complete = BTreeMap::from_iter(complete.map(|group| applied(group)));
        let stop_and_reopen = move || {
            for group in &held {
                // Waits for a running apply and prevents further ones.
                group.state.retire();
            }
            reopen()
        };
        self.clear();
        let reopened = env::spawn_blocking(stop_and_reopen).await;
        reopened.map_err(io::Error::other)??;
        let mut failed = Ok(());
        for group in self.parts.rows.groups()? {
            match self.start(group).await {
                Ok(started) => {
                    // On a full device it cannot be elected, which would prove its rows complete.
                    if let Some(applied) = complete.get(&group) {
                        started.state.note_restart(*applied);
                    }
                    self.insert(started);
                }
                Err(error) => {
                    tracing::error!(%group, %error, "failed to reopen the replica");
                    failed = Err(error);
                }
            }
        }
        // If any replica opened, the storage works; the others are retried separately.
        if self.all().is_empty() {
            failed
        } else {
            Ok(())
        }
    }
}

//! Restarts replicas that stopped after a storage failure, without restarting the process
//! (PROTOCOLS 8).

use std::io;

use openraft::errors::Fatal;

use super::{Group, Groups};
use crate::env;

impl Group {
    /// The error that stopped the replica; `None` while it runs or after a requested shutdown.
    pub(crate) fn failure(&self) -> Option<String> {
        match self.with_metrics(|state| state.running_state.clone()) {
            Ok(()) | Err(Fatal::Stopped) => None,
            Err(error) => Some(crate::server::read::report(&error)),
        }
    }

    /// Whether a restart would fail again, because a command or row is undecodable (PROTOCOLS 10).
    pub(crate) fn is_stuck(&self) -> bool {
        self.state.is_stuck()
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

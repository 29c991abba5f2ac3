//! Replicas whose storage failed: they have stepped down, and come back without a restart of the
//! process (PROTOCOLS 8).

use std::io;

use openraft::errors::Fatal;

use super::{Group, Groups};
use crate::env;

impl Group {
    /// Why the replica has stopped by itself; none while it runs, and when it was told to stop.
    pub(crate) fn failure(&self) -> Option<String> {
        match self.metrics().running_state {
            Ok(()) | Err(Fatal::Stopped) => None,
            Err(error) => Some(crate::server::read::report(&error)),
        }
    }

    /// Whether it has stopped for something that would stop it again: a command or a row that
    /// cannot be decoded here (PROTOCOLS 10).
    pub(crate) fn is_stuck(&self) -> bool {
        self.state.is_stuck()
    }
}

impl Groups {
    /// Why a replica has stopped by itself, and whether it may go on when the storage is opened
    /// again. Of several one that may.
    pub(crate) fn failure(&self) -> Option<(String, bool)> {
        let groups = self.all();
        let failed = groups.iter().filter_map(|group| {
            let text = format!("group {}: {}", group.id, group.failure()?);
            Some((text, !group.is_stuck()))
        });
        failed.max_by_key(|(_, may_go_on)| *may_go_on)
    }

    /// Stops all replicas, has the storage opened again, and resumes what it holds: each is then as
    /// after a restart of its process.
    ///
    /// # Errors
    /// Those of `reopen`, and when the storage fails again: to be tried again.
    pub(crate) async fn restart(
        &self,
        reopen: impl FnOnce() -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        // No replica is made meanwhile.
        let _opening = self.opening.lock().await;
        let held = self.all();
        self.remember_young(&held);
        for group in &held {
            // One that has failed has stopped already.
            let _ = group.raft.shutdown().await;
        }
        let stop_and_reopen = move || {
            for group in &held {
                // What it may still be applying ends first, and nothing begins after it.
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
        // Where one can be opened, the storage works: the others are tried again by themselves.
        if self.all().is_empty() {
            failed
        } else {
            Ok(())
        }
    }
}

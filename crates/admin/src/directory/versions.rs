//! Asks every process for its version and commit.

use std::time::Duration;

use enfilade_host::version::{VERSION, commit};
use serde_json::json;
use tokio::time::timeout;

use super::Directory;
use crate::model::directory::ProcessVersion;

/// No longer than the rest of a status may take.
const TIMEOUT: Duration = Duration::from_secs(10);

impl Directory {
    /// The build of this process, once it has started.
    pub(crate) fn own_version(&self) -> Option<ProcessVersion> {
        self.own().map(|own| ProcessVersion {
            address: own.address,
            role: own.role,
            enclosure: None,
            version: Some(VERSION.to_owned()),
            commit: Some(commit().to_owned()),
        })
    }

    /// The builds of all processes; only that of this one while the others are unknown.
    pub async fn versions(&self) -> Vec<ProcessVersion> {
        let mut known = Vec::from_iter(self.own_version());
        let asked = async {
            let responses = self.ask_others("local/version", || json!({})).await.ok()?;
            Some((responses.received, self.list().await.ok()?))
        };
        let Ok(Some((received, entries))) = timeout(TIMEOUT, asked).await else {
            return known;
        };
        known.extend::<Vec<ProcessVersion>>(received);
        let described = entries.into_iter().map(|entry| {
            let found = known.iter().find(|one| one.address == entry.address);
            ProcessVersion {
                version: found.and_then(|one| one.version.clone()),
                commit: found.and_then(|one| one.commit.clone()),
                enclosure: entry.enclosure.map(|(id, _)| id.get()),
                role: entry.role,
                address: entry.address,
            }
        });
        described.collect()
    }
}

//! Asks tiers and the sources of imports whether they still hold the copies that a backup names.

use std::collections::BTreeMap;

use anyhow::Result;
use enfilade_gateway::remotes::{self, Remote, RemoteKind};
use enfilade_gateway::tiering;
use enfilade_meta::api::record::ObjectRecord;
use enfilade_meta::api::residency::{CopyState, RemoteCopy, RemoteId};
use enfilade_meta::env;
use enfilade_remote::s3::S3Client;
use enfilade_remote::{RemoteError, TierStore};
use parking_lot::Mutex;

use super::DataState;
use crate::Services;

#[derive(Clone)]
enum Client {
    Tier(TierStore),
    Source(Box<S3Client>),
}

/// The clients of one pass. A remote that fails is not asked again, so an outage costs one timeout.
pub(super) struct Copies {
    clients: Mutex<BTreeMap<RemoteId, Client>>,
    /// Whether versions without local data are checked too, which costs a request each.
    pub(super) covers_migrated: bool,
}

impl Copies {
    pub(super) async fn open(services: &Services, covers_migrated: bool) -> Result<Self> {
        let all = remotes::all(&*services.documents().await?);
        let keyring = services.keyring.clone();
        let open = move |remote: Remote| {
            let client = match remote.kind {
                RemoteKind::Tier => Client::Tier(remote.open_tier(&keyring).ok()?),
                RemoteKind::Bucket => Client::Source(Box::new(remote.open_bucket(&keyring).ok()?)),
                RemoteKind::Webhook => return None,
            };
            Some((remote.id, client))
        };
        // Opening reads the system's certificates.
        let open_all = move || all.into_iter().filter_map(open).collect::<BTreeMap<_, _>>();
        Ok(Self {
            clients: Mutex::new(env::spawn_blocking(open_all).await?),
            covers_migrated,
        })
    }

    /// The state of the best copy of a version; `Gone` if it has none.
    pub(super) async fn state(&self, key: &str, record: &ObjectRecord) -> DataState {
        let mut best = DataState::Gone;
        for copy in &record.residency().copies {
            if copy.state != CopyState::Pending && best != DataState::Readable {
                best = best.min(self.ask(key, copy).await);
            }
        }
        best
    }

    async fn ask(&self, key: &str, copy: &RemoteCopy) -> DataState {
        let client = self.clients.lock().get(&copy.remote).cloned();
        let found = match client {
            Some(Client::Tier(store)) => tiering::find_copy(&store, &copy.name).await,
            Some(Client::Source(source)) => {
                let version = (!copy.name.is_empty()).then_some(copy.name.as_str());
                source
                    .head(key, version)
                    .await
                    .map(drop)
                    .map_err(RemoteError::from)
            }
            None => return DataState::Unreachable,
        };
        match found {
            Ok(()) => DataState::Readable,
            Err(RemoteError::NotFound(_)) => DataState::Gone,
            Err(_) => {
                self.clients.lock().remove(&copy.remote);
                DataState::Unreachable
            }
        }
    }
}

//! The clients with which a volume reaches its cluster, under its own key.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use enfilade_admin::client::{AdminClient, Refusal};
use enfilade_admin::signature::Signer;
use enfilade_host::credentials::RootCredentials;
use enfilade_nas::{AdminApi, Cluster, Config, Routes};
use enfilade_remote::RemoteError;
use futures::future::BoxFuture;
use serde_json::Value;

/// The default of `--deadline`. SMB clients give up after 60 seconds.
pub(super) const DEADLINE: Duration = Duration::from_secs(25);

/// An admin port is passed over after this time.
const TIMEOUT: Duration = Duration::from_secs(15);

struct VolumeAdmin {
    client: AdminClient,
    bucket: String,
    volume: u64,
}

impl VolumeAdmin {
    /// Tells a port that cannot serve from a cluster that refuses.
    async fn ask<T>(&self, request: impl Future<Output = Result<T>>) -> Result<T, RemoteError> {
        let Ok(response) = tokio::time::timeout(TIMEOUT, request).await else {
            let text = format!("the admin API at {} did not respond", self.client.url());
            return Err(RemoteError::Unavailable(text));
        };
        response.map_err(|error| {
            let status = error.downcast_ref::<Refusal>().map(|it| it.status.as_u16());
            match status {
                Some(401) => RemoteError::Denied(format!(
                    "the cluster refuses the volume's key at {}: another server has taken the \
                     volume over, or it was removed. Otherwise stop it, and repeat \
                     `enfilade nas init`",
                    self.client.url()
                )),
                Some(400..=499) => RemoteError::Rejected(format!("{error:#}")),
                _ => RemoteError::Unavailable(format!("{error:#}")),
            }
        })
    }
}

impl AdminApi for VolumeAdmin {
    fn post<'a>(
        &'a self,
        path: &'a str,
        body: &'a Value,
    ) -> BoxFuture<'a, Result<Value, RemoteError>> {
        Box::pin(self.ask(self.client.post(path, body)))
    }

    fn epoch(&self) -> BoxFuture<'_, Result<Option<u32>, RemoteError>> {
        Box::pin(self.ask(self.client.nas_epoch(&self.bucket, self.volume)))
    }
}

/// The routes of a volume, whose requests fail after `deadline` without progress.
pub(super) fn routes(config: &Config, deadline: Duration) -> Result<Arc<Routes>> {
    let own = config.clone();
    let open = move |url: &str, trusted: &str| {
        let user = own.access_key.clone();
        let password = own.secret_key.clone();
        let signer = Signer::new(&RootCredentials { user, password });
        Ok(Arc::new(VolumeAdmin {
            client: AdminClient::new(url, trusted, signer)?,
            bucket: own.bucket.clone(),
            volume: own.id,
        }) as Arc<dyn AdminApi>)
    };
    Routes::new(config, Box::new(open), deadline)
}

/// The cluster of a volume, for a command.
pub(super) fn connect(config: &Config, deadline: Duration) -> Result<Cluster> {
    Ok(Cluster::new(config, routes(config, deadline)?))
}

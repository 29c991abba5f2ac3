//! An S3 server whose buckets become remotes.

use anyhow::{Context as _, Result};
use enfilade_admin::client::AdminClient;
use enfilade_admin::model::remotes::{RemoteJson, RemoteSettings};
use enfilade_remote::s3::S3Client;
use enfilade_remote::{Credentials, Endpoint, Meter, Options};

use super::{AccessArgs, send};
use crate::identity::item;

/// Stands for a bucket in requests that concern none.
const ANY_BUCKET: &str = "s3://BUCKET";

/// The address and credentials of a server. Their files are read once, as one may be a pipe.
pub(crate) struct Server(RemoteSettings);

impl Server {
    pub(crate) fn new(access: &AccessArgs) -> Result<Self> {
        Ok(Self(RemoteSettings {
            name: None,
            url: None,
            ..access.new_settings("", ANY_BUCKET)?
        }))
    }

    pub(crate) fn access_key(&self) -> Option<&str> {
        match &self.0.credentials {
            Some(Credentials::Keys { access_key, .. }) => Some(access_key),
            _ => None,
        }
    }

    /// Lists the buckets, from this machine.
    pub(crate) async fn buckets(&self) -> Result<Vec<String>> {
        let settings = self.0.clone();
        let endpoint = Endpoint {
            location: ANY_BUCKET.parse()?,
            endpoint: settings.endpoint,
            region: settings.region,
            ca_pem: settings.ca_pem,
        };
        endpoint.validate()?;
        let mut options = Options::default();
        options.proxy = settings.options.proxy.filter(|proxy| !proxy.is_empty());
        let credentials = settings.credentials.unwrap_or(Credentials::None);
        let client = S3Client::open_with(&endpoint, &credentials, &options, Meter::default())?;
        Ok(client.buckets().await?)
    }

    /// Registers a bucket as the remote `name`, or updates that if it is among the `existing`.
    pub(crate) async fn register(
        &self,
        client: &AdminClient,
        existing: &[RemoteJson],
        (name, bucket): (&str, &str),
    ) -> Result<()> {
        let url = format!("s3://{bucket}");
        let is_same = |old: &RemoteJson| {
            old.name == name && old.url == url && old.endpoint == self.0.endpoint
        };
        let (path, settings) = match existing.iter().any(is_same) {
            true => (item("remotes", name), self.0.clone()),
            false => (
                "remotes".to_owned(),
                RemoteSettings {
                    name: Some(name.to_owned()),
                    url: Some(url),
                    ..self.0.clone()
                },
            ),
        };
        let sent = send(client, &path, &settings).await.map(drop);
        sent.with_context(|| format!("cannot register the source of bucket {bucket}"))
    }
}

//! The flags that say how to reach a remote.

use std::path::PathBuf;

use anyhow::{Context as _, Result, bail};
use clap::Args;
use clap::builder::BoolishValueParser;
use enfilade_admin::model::remotes::{RemoteOptions, RemoteSettings};
use enfilade_host::parse;
use enfilade_placement::units::ByteSize;
use enfilade_remote::{Credentials, Location};

use super::credentials;
use crate::identity::read_text;

const ACCESS_KEY: &str = "ENFILADE_TIER_ACCESS_KEY";
const SECRET_KEY: &str = "ENFILADE_TIER_SECRET_KEY";

/// The address and credentials of a remote. Secrets are never taken from the command line.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub(crate) struct AccessArgs {
    /// URL of the server, such as http://minio:9000 [default: the cloud provider's].
    #[arg(long, value_name = "URL")]
    pub(crate) endpoint: Option<String>,
    /// Region of an S3 bucket [default: us-east-1].
    #[arg(long, value_name = "REGION")]
    pub(crate) region: Option<String>,
    /// File with `access_key = ...` and `secret_key = ...`, a Google service account key, or a
    /// webhook's token; `-` reads standard input [default: ENFILADE_TIER_ACCESS_KEY and
    /// ENFILADE_TIER_SECRET_KEY].
    #[arg(long, value_name = "FILE", group = "credentials")]
    pub(crate) credentials_file: Option<PathBuf>,
    /// Uses each server's own cloud credentials: its environment, or its instance's identity.
    #[arg(long, group = "credentials")]
    pub(crate) ambient_credentials: bool,
    /// Sends requests without credentials.
    #[arg(long, group = "credentials")]
    pub(crate) anonymous: bool,
    /// PEM file with the certificate authority, or the certificate itself, of an https server.
    #[arg(long, value_name = "FILE")]
    pub(crate) ca_file: Option<PathBuf>,
    /// HTTP proxy for all requests, such as http://proxy:3128; empty for none.
    #[arg(long, value_name = "URL")]
    pub(crate) proxy: Option<String>,
    /// Puts the bucket's name in the host name of --endpoint, instead of in the path.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = BoolishValueParser::new())]
    pub(crate) virtual_hosted: Option<bool>,
    /// Bytes per second that the cluster may send, and receive, such as 100MB, or `unlimited`.
    #[arg(long, value_name = "RATE", value_parser = rate)]
    pub(crate) bandwidth: Option<u64>,
}

impl AccessArgs {
    /// The settings that were given, for a remote at `location`.
    pub(super) fn settings(&self, location: &Location) -> Result<RemoteSettings> {
        Ok(RemoteSettings {
            endpoint: self.endpoint.clone(),
            region: self.region.clone(),
            ca_pem: self.ca_file.as_deref().map(read_text).transpose()?,
            credentials: self.credentials(location)?,
            options: RemoteOptions {
                proxy: self.proxy.clone(),
                virtual_hosted: self.virtual_hosted,
                bandwidth: self.bandwidth,
                ..RemoteOptions::default()
            },
            ..RemoteSettings::default()
        })
    }

    /// The settings of a new remote. A cloud store needs an explicit choice of credentials.
    pub(super) fn new_settings(&self, name: &str, url: &str) -> Result<RemoteSettings> {
        let location = location(url)?;
        let settings = self.settings(&location)?;
        let is_open = matches!(location, Location::Folder(_) | Location::Webhook(_));
        if settings.credentials.is_none() && !is_open {
            bail!(
                "{location} needs credentials: give --credentials-file, set {ACCESS_KEY} and \
                 {SECRET_KEY}, or choose --ambient-credentials or --anonymous"
            );
        }
        Ok(RemoteSettings {
            name: Some(name.to_owned()),
            url: Some(location.to_string()),
            ..settings
        })
    }

    fn credentials(&self, location: &Location) -> Result<Option<Credentials>> {
        if let Some(path) = &self.credentials_file {
            let parsed = match location {
                Location::Webhook(_) => credentials::token(&read_text(path)?),
                _ => credentials::keys(&read_text(path)?),
            };
            let context = || format!("cannot use the credentials file {}", path.display());
            return parsed.map(Some).with_context(context);
        }
        if self.ambient_credentials {
            return Ok(Some(Credentials::Ambient));
        }
        if self.anonymous {
            return Ok(Some(Credentials::None));
        }
        if !matches!(location, Location::S3 { .. } | Location::Azure { .. }) {
            return Ok(None);
        }
        let get = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        match (get(ACCESS_KEY), get(SECRET_KEY)) {
            (None, None) => Ok(None),
            (Some(access), Some(secret)) => credentials::pair(&access, &secret).map(Some),
            _ => bail!("set both {ACCESS_KEY} and {SECRET_KEY}, or neither"),
        }
    }
}

fn rate(text: &str) -> Result<u64, String> {
    if parse::is_unlimited(text) {
        return Ok(0);
    }
    parse::rate(text).map(ByteSize::get)
}

/// Parses a URL. A folder below the current one may be written as `./PATH`.
pub(super) fn location(url: &str) -> Result<Location> {
    if !url.starts_with("./") {
        return Ok(url.parse()?);
    }
    let path = std::path::absolute(url).context("cannot find the current folder")?;
    Ok(path.to_str().context("the path is not UTF-8")?.parse()?)
}

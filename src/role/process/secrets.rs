//! Reads the secrets and the security overrides with which a node starts.

use std::path::{Path, PathBuf};

use anyhow::Result;
use enfilade_host::credentials::RootCredentials;
use enfilade_host::os;
use enfilade_host::security::Overrides;
use enfilade_host::settings::NodeConfig;
use enfilade_host::transport::Configured;

use super::NodeArgs;
use crate::role::{log_folder, privacy};

/// The facts about a process's host that are not in its configuration.
#[derive(Default)]
pub(crate) struct HostFacts {
    /// Whether it is a child of `up`.
    pub(super) supervised: bool,
    /// The paths that extractors must not reach.
    pub(super) private: Vec<PathBuf>,
    names: Vec<String>,
    config_file: PathBuf,
}

impl HostFacts {
    pub(super) fn gather(config: &NodeConfig, args: &NodeArgs) -> Result<Self> {
        let mut private = [privacy::folders(config), privacy::other_paths(config)].concat();
        private.push(args.config.clone());
        // The token of a child is in the folder of `up`, which holds all enclosures.
        let parent = config.token_file.as_deref().and_then(Path::parent);
        private.extend(parent.filter(|_| args.supervised).map(Path::to_owned));
        let is_local = config.admin.listen.ip().is_loopback();
        Ok(Self {
            supervised: args.supervised,
            private,
            names: if is_local {
                Vec::new()
            } else {
                os::host_names()
            },
            config_file: std::path::absolute(&args.config)?,
        })
    }

    /// Reads the files that a configuration names, and changes nothing.
    pub(super) fn read(&self, config: &NodeConfig) -> Result<(Configured, Overrides)> {
        let configured = Configured {
            token: config.read_token()?,
            root: RootCredentials::find(&config.credentials_file.clone().unwrap_or_default())?,
            requires_tls: config.tls.required,
            is_embedded: self.supervised,
            token_file: None,
        };
        let overrides = Overrides {
            access: config.admin.access(),
            certificate: config.tls.load()?,
            requires_tls: config.tls.required,
            plaintext_from: config.plaintext_from.clone(),
            trusted_proxies: config.trusted_proxies.clone(),
            domain: config.gateway.as_ref().and_then(|it| it.domain.clone()),
            audit: config.audit.clone(),
            kms: config.kms.clone(),
            log_folder: log_folder(&self.config_file, &config.folder),
            hosts: [&self.names[..], &config.addresses()?].concat(),
            is_embedded: self.supervised,
        };
        Ok((configured, overrides))
    }
}

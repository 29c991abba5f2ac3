//! Starts the node of a host that has been set up, and describes it.

use std::time::Duration;

use anyhow::Result;
use enfilade_admin::client::AdminClient;
use enfilade_admin::model::BootstrapRequest;
use enfilade_cli::commands::{client_of, say};
use enfilade_host::credentials::RootCredentials;
use enfilade_host::security::AUTHORITY_FILE;
use enfilade_host::settings::NodeConfig;
use enfilade_placement::EnclosureId;

use super::Host;
use crate::deploy::service::Service;
use crate::role::identity::Identity;

/// The interval between probes of the starting node.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl Host {
    /// Starts the node, and bootstraps the cluster if `birth` is given. Once the node has joined,
    /// prints a summary followed by `advice`, which gets the enclosure unless it is only a gateway.
    ///
    /// # Errors
    /// When the node fails.
    pub(in crate::deploy) async fn start(
        &self,
        config: &NodeConfig,
        birth: Option<BootstrapRequest>,
        advice: impl AsyncFnOnce(&AdminClient, Option<EnclosureId>) -> Result<String>,
    ) -> Result<()> {
        let client = client_of(config, None)?;
        // The environment may name a user, whom a new cluster does not have.
        let client = client.signed_with(&RootCredentials::find(&self.credentials_file())?);
        let has_joined = Identity::of(&config.folder)?.is_some();
        let finish = async {
            if let Some(birth) = birth.filter(|_| !has_joined) {
                wait_until(&client, "live").await;
                client.post::<serde_json::Value>("birth", &birth).await?;
            }
            wait_until(&client, "started").await;
            let id = Identity::of(&config.folder)?.and_then(|it| it.enclosure);
            say(&(self.summary(config, id)? + &advice(&client, id).await?))
        };
        self.service.run(&self.args.config, finish).await
    }

    fn summary(&self, config: &NodeConfig, enclosure: Option<EnclosureId>) -> Result<String> {
        let (cluster, [_, _, admin]) = (config.read_token()?.cluster, config.addresses()?);
        let heading = match enclosure.zip(config.node.as_ref()) {
            Some((id, node)) => format!(
                "enclosure {id} is running in chain {} of cluster {cluster}\n  drives       {}",
                config.chain,
                node.drives.len()
            ),
            None => format!("a gateway of cluster {cluster} is running"),
        };
        let (host, _) = admin.rsplit_once(':').unwrap_or_default();
        let port = config.gateway.as_ref().map_or(0, |s3| s3.listen.port());
        let authority = config.folder.join(AUTHORITY_FILE);
        // A cluster below level 5 has no authority.
        let (scheme, authority) = match authority.exists() {
            true => (
                "https",
                format!(
                    "  authority    {}; `enfilade security ca` prints it for clients\n",
                    authority.display()
                ),
            ),
            false => ("http", String::new()),
        };
        let runs = match self.service {
            Service::Systemd => "as the systemd service enfilade".to_owned(),
            Service::Foreground => format!(
                "in the foreground; start it again with `{}`",
                self.service.start_command(&self.args.config)
            ),
        };
        Ok(format!(
            "{heading}\n  \
             S3           {scheme}://{host}:{port}\n  \
             console      {scheme}://{admin}/console/\n\
             {authority}  \
             credentials  {}\n  \
             node         {runs}\n",
            self.credentials_file().display()
        ))
    }
}

async fn wait_until(client: &AdminClient, probe: &str) {
    while !client.is(probe).await {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

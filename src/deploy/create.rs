//! `enfilade cluster create`: makes this host the first enclosure of a new cluster.

use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;
use enfilade_admin::client::AdminClient;
use enfilade_admin::join::token::JoinToken;
use enfilade_admin::model::join::IssuedJoinToken;
use enfilade_admin::model::{BootstrapRequest, InitialReplica};
use enfilade_crypto::tls::peer::Mode;
use enfilade_gateway::proxy::{Network, TrustedProxy};
use enfilade_host::credentials::{RootCredentials, Token};
use enfilade_host::security::SecuritySettings;
use enfilade_meta::env::Env;
use enfilade_placement::units::ByteSize;
use enfilade_placement::{ChainId, ClusterId, Profile};

use super::address;
use super::host::{Host, HostArgs, Membership};
use crate::role::init::VOLUME_TARGET;
use crate::role::meta::OPEN_VOLUMES;

/// The cluster's view can lag behind the node's start.
const ISSUE_RETRIES: u32 = 10;
const ISSUE_PAUSE: Duration = Duration::from_millis(300);

/// Flags of `cluster create`.
#[derive(Debug, Clone, Args)]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    host: HostArgs,
    /// Erasure code, as data+parity fragments.
    #[arg(long, value_name = "K+M", default_value = "4+2")]
    profile: Profile,
    /// Shard size at which a volume is sealed [default: 64 GiB].
    #[arg(long, value_name = "SIZE")]
    volume_target: Option<ByteSize>,
    /// Chain that this enclosure is the head of.
    #[arg(long, value_name = "ID", default_value = "1")]
    chain: ChainId,
    /// Gives a new cluster the id of one that is lost for good, so that `meta restore` accepts its
    /// backups [default: a new id].
    #[arg(long, value_name = "ID")]
    cluster_id: Option<ClusterId>,
    /// Address or network that the cluster serves in plaintext, besides loopback; repeatable.
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    plaintext_from: Vec<Network>,
    /// Address or network of a proxy whose X-Forwarded-For and -Proto count; repeatable.
    #[arg(long = "trusted-proxy", value_name = "CIDR", value_delimiter = ',')]
    trusted_proxies: Vec<TrustedProxy>,
}

/// Sets up the host, starts its node, bootstraps the cluster and prints a join token.
///
/// # Errors
/// When a check fails, in which case nothing has changed, or a later step does.
pub(crate) async fn run(args: CreateArgs) -> Result<()> {
    let env = Env::real();
    let volume_target = args.volume_target.unwrap_or(VOLUME_TARGET).get();
    ensure!(volume_target > 0, "--volume-target must be positive");
    let settings = SecuritySettings {
        // With a step, the node's copy prevails over the cluster, which has no settings yet.
        step: 1,
        audit: Some(true),
        plaintext_from: args.plaintext_from,
        trusted_proxies: args.trusted_proxies,
        ..SecuritySettings::default()
    };
    let flags = format!(
        "{} {volume_target} {} {settings:?}",
        args.profile, args.chain
    );
    let host = Host::inspect(args.host, true, &flags)?;
    let membership = Membership {
        token: cluster_token(&host, args.cluster_id, &env)?,
        credentials: root_credentials(&host, &env)?,
        tls: Mode::Required,
        chain: Ok(args.chain),
        joining: None,
        settings: Some(settings),
        metadata: Vec::new(),
    };
    let config = host.install(&membership, address::detect).await?;
    let replicas = config.metadata.iter().map(|replica| InitialReplica {
        id: replica.enclosure.get(),
        meta: replica.address.clone(),
    });
    let birth = BootstrapRequest {
        profile: args.profile.to_string(),
        volume_target,
        open_volumes: OPEN_VOLUMES,
        replicas: replicas.collect(),
        plaintext_peers: false,
    };
    host.start(&config, Some(birth), async |client, _| {
        Ok(advice(client).await)
    })
    .await
}

/// Says how to add the other hosts. A failure to issue their token must not stop the node.
async fn advice(client: &AdminClient) -> String {
    let mut issued = issue(client).await;
    for _ in 0..ISSUE_RETRIES {
        if issued.is_err() {
            tokio::time::sleep(ISSUE_PAUSE).await;
            issued = issue(client).await;
        }
    }
    match issued {
        Ok(token) => format!(
            "\nRun this on every other enclosure, in cabling order, before {}:\n\n  \
             enfilade join - --drives '/mnt/nvme*'\n\n\
             It reads this token from standard input:\n\n  {}\n\n\
             Keep the token secret. `enfilade cluster token join` prints a new one.\n",
            token.expiry(),
            token.text()
        ),
        Err(error) => {
            format!("\ncannot issue a join token: {error:#}; run `enfilade cluster token join`\n")
        }
    }
}

/// Asks the cluster for the token, so that it can be listed and revoked.
async fn issue(client: &AdminClient) -> Result<JoinToken> {
    let issued: IssuedJoinToken = client.post("token/join", &serde_json::json!({})).await?;
    issued.token.parse()
}

/// A new token, or the one of the interrupted command.
fn cluster_token(host: &Host, wanted: Option<ClusterId>, env: &Env) -> Result<Token> {
    let mut new = Token::generate(env);
    let Some(cluster) = host.cluster() else {
        new.cluster = wanted.unwrap_or(new.cluster);
        return Ok(new);
    };
    ensure!(
        wanted.is_none_or(|id| id == cluster),
        "cannot use --cluster-id: this host has begun to create cluster {cluster}; omit the flag, \
         or start again on empty folders"
    );
    new.cluster = cluster;
    Ok(Token::from_file(&host.token_file())?.unwrap_or(new))
}

/// The credentials that the operator has provided, or new ones.
fn root_credentials(host: &Host, env: &Env) -> Result<RootCredentials> {
    let stored = RootCredentials::from_file(&host.credentials_file())?;
    let provided = stored.or(RootCredentials::from_environment()?);
    Ok(provided.unwrap_or_else(|| RootCredentials::generate(env)))
}

//! `enfilade cluster init`: bootstraps a cluster on the metadata processes listed in a file. Only
//! this command, `cluster create` and the first `up` create a cluster (PROTOCOLS 10).

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use enfilade_admin::client::AdminClient;
use enfilade_admin::model;
use enfilade_cli::commands::say;
use enfilade_host::credentials::{RootCredentials, Token};
use enfilade_host::files;
use enfilade_host::settings::Capacity;
use enfilade_host::transport::Transport;
use enfilade_meta::env::Env;
use enfilade_placement::Profile;
use enfilade_placement::units::ByteSize;
use serde::{Deserialize, Serialize};

use crate::role::meta::OPEN_VOLUMES;

/// The default shard size at which a volume is sealed.
pub(crate) const VOLUME_TARGET: ByteSize = ByteSize::gib(64);

/// Flags of `cluster init`.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct InitArgs {
    /// Description of the new cluster (TOML).
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    /// Prints JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

/// The configuration file of `cluster init`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct InitConfig {
    /// The erasure code, `k+m`.
    profile: String,
    /// The shard size at which a volume is sealed.
    #[serde(default)]
    volume_target: Option<Capacity>,
    /// A fixed number of open volumes. By default, their number follows the number of drives.
    #[serde(default)]
    open_volumes: Option<u32>,
    /// The token file, created if missing. Every node needs a copy.
    token_file: PathBuf,
    /// The root credentials; `ENFILADE_ROOT_*` take precedence.
    #[serde(default)]
    credentials_file: Option<PathBuf>,
    /// The initial metadata replicas. If empty, only the token is created.
    #[serde(default)]
    replicas: Vec<Founder>,
}

/// An enclosure that holds an initial metadata replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Founder {
    enclosure: u32,
    /// The `host:port` of its metadata service.
    address: String,
    /// The `host:port` of its admin API, with or without a scheme.
    admin: String,
}

/// The JSON output.
#[derive(Debug, Serialize)]
struct InitReport {
    cluster: String,
    token: String,
    born: bool,
}

/// Creates the token if it is missing, and bootstraps the cluster if replicas are listed.
///
/// # Errors
/// When the file is invalid, or a process is unreachable or rejects the request.
pub(crate) async fn run(args: InitArgs) -> Result<()> {
    let config = load(&args.config)?;
    let token = match Token::from_file(&config.token_file)? {
        Some(token) => token,
        None => {
            let token = Token::generate(&Env::real());
            token.write(&config.token_file)?;
            token
        }
    };
    if config.open_volumes == Some(OPEN_VOLUMES) {
        tracing::warn!(
            "open_volumes = {OPEN_VOLUMES} is the default, with which the number of open volumes \
             follows the number of drives; set another value to fix the number"
        );
    }
    let born = !config.replicas.is_empty();
    if born {
        begin(&config, &token).await?;
    }
    let made = InitReport {
        cluster: token.cluster.to_string(),
        token: token.text(),
        born,
    };
    if args.json {
        return say(&format!("{}\n", serde_json::to_string_pretty(&made)?));
    }
    let cluster = &made.cluster;
    let news = if born {
        format!("cluster {cluster} was created; nodes join with this token:")
    } else {
        format!("token of cluster {cluster}, which is not bootstrapped yet:")
    };
    say(&format!("{news}\n{}\n", made.token))
}

fn load(path: &Path) -> Result<InitConfig> {
    let text = files::read_if_there(path)?;
    let text = text.with_context(|| format!("{} does not exist", path.display()))?;
    let mut config: InitConfig =
        toml::from_str(&text).with_context(|| path.display().to_string())?;
    config
        .profile
        .parse::<Profile>()
        .with_context(|| path.display().to_string())?;
    let even = !config.replicas.is_empty() && config.replicas.len().is_multiple_of(2);
    ensure!(!even, "{}: list an odd number of replicas", path.display());
    let base = path.parent().unwrap_or(Path::new(""));
    config.token_file = base.join(&config.token_file);
    config.credentials_file = config.credentials_file.map(|file| base.join(file));
    Ok(config)
}

async fn begin(config: &InitConfig, token: &Token) -> Result<()> {
    let file = config.credentials_file.clone().unwrap_or_default();
    let credentials = RootCredentials::find(&file)?;
    let first = config
        .replicas
        .first()
        .context("the configuration lists no replicas")?;
    let birth = model::BootstrapRequest {
        profile: config.profile.clone(),
        volume_target: config
            .volume_target
            .map_or(VOLUME_TARGET, |target| target.0)
            .get(),
        open_volumes: config.open_volumes.unwrap_or(OPEN_VOLUMES),
        replicas: config
            .replicas
            .iter()
            .map(|founder| model::InitialReplica {
                id: founder.enclosure,
                meta: founder.address.clone(),
            })
            .collect(),
        plaintext_peers: false,
    };
    // No client could trust the node before its cluster exists, but the token proves both sides.
    let transport = Transport::of_command(token.clone(), credentials.clone())?;
    let address = first
        .admin
        .split_once("://")
        .map_or(&*first.admin, |(_, rest)| rest);
    let client = AdminClient::peer(address.trim_end_matches('/'), &transport, true)?;
    let client = client.signed_with(&credentials);
    client
        .post::<serde_json::Value>("birth", &birth)
        .await
        .map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_token_is_made_once_and_nonsense_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("cluster.toml");
        std::fs::write(&path, "profile = \"4+2\"\ntoken_file = \"token\"\n").unwrap();
        let args = || InitArgs {
            config: path.clone(),
            json: true,
        };
        run(args()).await.unwrap();
        let made = Token::from_file(&folder.path().join("token"))
            .unwrap()
            .unwrap();
        run(args()).await.unwrap();
        assert_eq!(
            Token::from_file(&folder.path().join("token")).unwrap(),
            Some(made)
        );
        for (text, part) in [
            ("profile = \"4-2\"\ntoken_file = \"t\"\n", "4-2"),
            ("profile = \"4+2\"\ntoken = \"t\"\n", "token"),
        ] {
            std::fs::write(&path, text).unwrap();
            let error = format!("{:#}", run(args()).await.unwrap_err());
            assert!(error.contains(part), "{error}");
        }
    }
}

//! `enfilade meta`: writes, lists, verifies and restores backups of the metadata (PROTOCOLS 9).

use std::path::PathBuf;

use anyhow::{Context as _, Result};
use async_trait::async_trait;
use clap::{Args, Subcommand};
use enfilade_admin::backups::is_ahead;
use enfilade_admin::client::AdminClient;
use enfilade_cli::commands::{client, print, say};
use enfilade_cli::metadata::{inline, recovery};
use enfilade_cli::{AdminArgs, render};
use enfilade_cluster::backup::{self, Manifest, Source};
use enfilade_host::layout::{DATA_DEFAULT, Layout};
use enfilade_host::plural::duration;
use enfilade_host::settings::NodeConfig;
use enfilade_meta::api::encoding::{decode, encode};
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::restore::{ExportPart, ExportQuery};
use enfilade_meta::env::Env;
use enfilade_placement::units::ByteSize;
use enfilade_recovery::catalog;
use serde::Serialize;

use super::restore;
use crate::up::description::Description;

/// Subcommands of `meta`.
#[derive(Debug, Subcommand)]
pub(crate) enum MetaCommand {
    /// Backs up the metadata of a running cluster and verifies the backup.
    Backup(BackupArgs),
    /// Lists the scheduled backups on the drives, newest first. Works offline.
    List(ListArgs),
    /// Verifies all checksums of a backup.
    Verify(VerifyArgs),
    /// Restores a stopped cluster's metadata from a backup; the subcommands complete the recovery.
    Restore(restore::RestoreArgs),
    /// Moves cold inline objects from the metadata devices into volumes now.
    MoveInline(inline::MoveInlineArgs),
}

/// Flags of `meta backup`.
#[derive(Debug, Clone, Args)]
pub(crate) struct BackupArgs {
    /// New or empty directory for the backup.
    pub(crate) folder: PathBuf,
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
}

/// Flags of `meta list`.
#[derive(Debug, Clone, Args)]
pub(crate) struct ListArgs {
    /// Data directory of an embedded cluster.
    #[arg(long, value_name = "DIR", default_value = DATA_DEFAULT)]
    pub(crate) data: PathBuf,
    /// Searches the drives of the node with this configuration (`enfilade node`) instead.
    #[arg(long, value_name = "FILE", conflicts_with = "data")]
    pub(crate) config: Option<PathBuf>,
    /// Prints JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

/// Flags of `meta verify`.
#[derive(Debug, Clone, Args)]
pub(crate) struct VerifyArgs {
    /// Directory of the backup.
    pub(crate) folder: PathBuf,
    /// Prints JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

/// Runs `enfilade meta`.
pub(crate) async fn run(command: MetaCommand) -> Result<()> {
    match command {
        MetaCommand::Backup(args) => write(&args).await,
        MetaCommand::List(args) => list(&args),
        MetaCommand::Verify(args) => verify(&args),
        MetaCommand::Restore(args) => match args.step {
            None => restore::run(&args).await,
            Some(step) => recovery::run(step).await,
        },
        MetaCommand::MoveInline(args) => inline::run(args).await,
    }
}

/// Reads the rows of a backup through the admin API.
struct RemoteSource(AdminClient);

#[async_trait]
impl Source for RemoteSource {
    async fn part(&self, query: ExportQuery) -> Result<ExportPart, MetadataError> {
        let part = self.0.post_bytes("export", encode(&query)).await;
        let part = part.map_err(|error| MetadataError::Unavailable(format!("{error:#}")))?;
        decode(&part).map_err(|error| MetadataError::Undecodable(error.to_string()))
    }
}

/// The summary of a backup, as printed by `--json`.
#[derive(Debug, Serialize)]
struct BackupSummary {
    cluster: String,
    incarnation: u32,
    /// The start time of the backup, in seconds of Unix time.
    time: u64,
    partitions: usize,
    rows: u64,
    bytes: u64,
}

impl BackupSummary {
    fn of(manifest: &Manifest) -> Self {
        Self {
            cluster: manifest.cluster.to_string(),
            incarnation: manifest.incarnation.get(),
            time: manifest.begun_ms / 1000,
            // The last file belongs to the root group.
            partitions: manifest.files.len().saturating_sub(1),
            rows: manifest.files.iter().map(|file| file.rows).sum(),
            bytes: manifest.files.iter().map(|file| file.bytes).sum(),
        }
    }

    fn text(&self) -> String {
        let bytes = ByteSize::bytes(self.bytes);
        let (rows, partitions) = (
            self.rows,
            enfilade_host::plural::counted(self.partitions, "partition", "partitions"),
        );
        format!(
            "the backup of cluster {} is valid: {rows} rows in {partitions}, {bytes}\n",
            self.cluster
        )
    }
}

async fn write(args: &BackupArgs) -> Result<()> {
    let source = RemoteSource(client(&args.admin)?);
    let made = backup::write(&source, &args.folder, &Env::real()).await;
    let made = made.context("failed to write the backup")?;
    let contents = BackupSummary::of(&made);
    print(&args.admin, &contents, || contents.text())
}

/// A scheduled backup, as JSON.
#[derive(Debug, Serialize)]
struct ListedBackup {
    folder: String,
    age_seconds: u64,
    /// Whether a wrong clock has dated it, so that its age is unknown.
    dated_ahead: bool,
    #[serde(flatten)]
    contents: BackupSummary,
}

fn list(args: &ListArgs) -> Result<()> {
    let (drives, cluster) = if let Some(config) = &args.config {
        let config = NodeConfig::load(config)?;
        (
            catalog::drive_folders(&config),
            config.read_token()?.cluster,
        )
    } else {
        let layout = Layout::new(&args.data);
        let description = Description::read(&layout)?.with_context(|| {
            let data = args.data.display();
            format!("{data} holds no cluster: specify its directory with --data, or use --config")
        })?;
        (description.drive_folders(&layout), description.cluster)
    };
    let now_ms = Env::real().clock.wall_ms();
    let found = catalog::list(&drives, cluster).into_iter();
    let listed: Vec<ListedBackup> = found
        .map(|backup| ListedBackup {
            folder: backup.folder.display().to_string(),
            age_seconds: backup.age_seconds(now_ms),
            dated_ahead: is_ahead(backup.manifest.begun_ms / 1000, now_ms / 1000),
            contents: BackupSummary::of(&backup.manifest),
        })
        .collect();
    if args.json {
        return say(&format!("{}\n", serde_json::to_string_pretty(&listed)?));
    }
    let changes = catalog::newest_changes(&drives, cluster);
    let changes = changes.map_or_else(String::new, |root| {
        let age = duration(now_ms.saturating_sub(root.saved_ms) / 1000);
        format!("the root group saved its changes {age} ago: see `meta restore --latest`\n")
    });
    if listed.is_empty() {
        return say(&format!("no backups found on the drives\n{changes}"));
    }
    let mut rows = vec![["AGE", "SIZE", "FOLDER"].map(str::to_owned).to_vec()];
    for one in listed {
        let size = ByteSize::bytes(one.contents.bytes).to_string();
        let age = match one.dated_ahead {
            true => "dated ahead".to_owned(),
            false => duration(one.age_seconds),
        };
        rows.push(vec![age, size, one.folder]);
    }
    say(&(render::table(&rows) + &changes))
}

fn verify(args: &VerifyArgs) -> Result<()> {
    let contents = BackupSummary::of(&backup::verify(&args.folder)?);
    match args.json {
        true => say(&format!("{}\n", serde_json::to_string_pretty(&contents)?)),
        false => say(&contents.text()),
    }
}

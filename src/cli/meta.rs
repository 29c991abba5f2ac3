//! `enfilade meta`: metadata backup, restore and recovery (PROTOCOLS 9), and moves of inline
//! objects.

use std::fmt::Write as _;
use std::num::NonZeroU32;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use async_trait::async_trait;
use clap::{Args, Subcommand};
use enfilade_cluster::backup::{self, Manifest, Source};
use enfilade_core::api::encoding::{decode, encode};
use enfilade_core::api::error::MetadataError;
use enfilade_core::api::restore::{ExportPart, ExportQuery};
use enfilade_core::env::Env;
use enfilade_placement::ClusterId;
use enfilade_placement::units::ByteSize;
use serde::Serialize;

use super::commands::{client, print, say, show};
use super::{AdminArgs, DATA_DEFAULT, job, render};
use crate::admin::client::AdminClient;
use crate::admin::model::extents;
use crate::admin::model::inline::InlineMoveRequest;
use crate::admin::model::recovery::{FinishRequest, GonePage, NewerPage, NewerRequest, Recovery};
use crate::admin::status::duration;
use crate::role::{backups, restore};
use crate::settings::NodeConfig;
use crate::settings::backup::Interval;
use crate::up::description::Description;
use crate::up::layout::Layout;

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
    Restore(RestoreArgs),
    /// Moves cold inline objects from the metadata devices into volumes now.
    MoveInline(MoveInlineArgs),
}

/// Flags of `meta move-inline`.
#[derive(Debug, Clone, Args)]
pub(crate) struct MoveInlineArgs {
    /// Moves only the objects of this bucket [default: all buckets].
    bucket: Option<String>,
    /// Minimum age in days; 0 selects every age [default: the cluster setting, or 30 if it is off].
    #[arg(long, value_name = "DAYS")]
    days: Option<u32>,
    /// Waits for the job, and exits with 1 unless it succeeded.
    #[arg(long)]
    wait: bool,
    /// Only counts the objects and bytes that would move.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Flags of `meta backup`.
#[derive(Debug, Clone, Args)]
pub(crate) struct BackupArgs {
    /// New or empty directory for the backup.
    pub(crate) folder: PathBuf,
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
}

/// Flags of `up` that schedule backups.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct BackupFlags {
    /// Interval between metadata backups to the drives, such as 30m, or `off` [default: 1h].
    #[arg(long, value_name = "TIME")]
    pub(crate) backup_interval: Option<Interval>,
    /// Number of metadata backups that each enclosure keeps [default: 3].
    #[arg(long, value_name = "N")]
    pub(crate) backup_keep: Option<NonZeroU32>,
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

/// Flags of `meta restore`.
#[derive(Debug, Clone, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct RestoreArgs {
    #[command(subcommand)]
    pub(crate) step: Option<RestoreStep>,
    /// Directory of the backup.
    #[arg(required = true)]
    pub(crate) folder: Option<PathBuf>,
    /// Data directory of the embedded cluster to restore.
    #[arg(long, value_name = "DIR", default_value = DATA_DEFAULT)]
    pub(crate) data: PathBuf,
    /// Restores the cluster of the metadata node with this configuration (`enfilade node`) instead.
    #[arg(long, value_name = "FILE", conflicts_with = "data")]
    pub(crate) config: Option<PathBuf>,
    /// Id of the cluster whose existing metadata may be replaced; required if any exists.
    #[arg(long, value_name = "CLUSTER")]
    pub(crate) replace: Option<ClusterId>,
    /// Prints JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

/// The recovery steps after a restore.
#[derive(Debug, Clone, Subcommand)]
pub(crate) enum RestoreStep {
    /// Shows recovery progress, data newer than the backup, or lost data.
    Status(RestoreStatusArgs),
    /// Ends recovery: the cluster accepts writes and resumes garbage collection.
    Finish(RestoreFinishArgs),
}

/// Flags of `meta restore status`.
#[derive(Debug, Clone, Args)]
pub(crate) struct RestoreStatusArgs {
    /// Lists blobs on drives that no record references, because they are newer than the backup.
    #[arg(long)]
    pub(crate) newer: bool,
    /// Lists referenced blobs whose fragments are gone, and of which no tier has a known copy.
    #[arg(long, conflicts_with = "newer")]
    pub(crate) gone: bool,
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
}

/// Flags of `meta restore finish`.
#[derive(Debug, Clone, Args)]
pub(crate) struct RestoreFinishArgs {
    /// Finishes without waiting for absent drives.
    #[arg(long)]
    pub(crate) force: bool,
    /// Lets data newer than the backup be erased now instead of in a week; also works after an
    /// earlier finish. A later restore cannot bring that data back.
    #[arg(long)]
    pub(crate) discard_newer: bool,
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
}

/// Runs `enfilade meta`.
pub(crate) async fn run(command: &MetaCommand) -> Result<()> {
    match command {
        MetaCommand::Backup(args) => write(args).await,
        MetaCommand::List(args) => list(args),
        MetaCommand::Verify(args) => verify(args),
        MetaCommand::Restore(args) => match &args.step {
            None => restore::run(args).await,
            Some(RestoreStep::Status(args)) => status(args).await,
            Some(RestoreStep::Finish(args)) => finish(args).await,
        },
        MetaCommand::MoveInline(args) => move_inline(args).await,
    }
}

async fn move_inline(args: &MoveInlineArgs) -> Result<()> {
    let request = InlineMoveRequest {
        bucket: args.bucket.clone(),
        days: args.days,
        dry_run: args.dry_run,
    };
    let started = client(&args.admin)?.post("inline-moves", &request).await?;
    job::follow(&args.admin, started, args.wait).await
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
        let (rows, partitions) = (self.rows, self.partitions);
        format!(
            "the backup of cluster {} is valid: {rows} rows in {partitions} partitions, {bytes}\n",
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
    #[serde(flatten)]
    contents: BackupSummary,
}

fn list(args: &ListArgs) -> Result<()> {
    let (drives, cluster) = if let Some(config) = &args.config {
        let config = NodeConfig::load(config)?;
        (
            backups::drive_folders(&config),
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
    let found = backups::list(&drives, cluster).into_iter();
    let listed: Vec<ListedBackup> = found
        .map(|backup| ListedBackup {
            folder: backup.folder.display().to_string(),
            age_seconds: backup.age_seconds(now_ms),
            contents: BackupSummary::of(&backup.manifest),
        })
        .collect();
    if args.json {
        return say(&format!("{}\n", serde_json::to_string_pretty(&listed)?));
    }
    if listed.is_empty() {
        return say("no backups found on the drives\n");
    }
    let mut rows = vec![["AGE", "SIZE", "FOLDER"].map(str::to_owned).to_vec()];
    for one in listed {
        let size = ByteSize::bytes(one.contents.bytes).to_string();
        rows.push(vec![duration(one.age_seconds), size, one.folder]);
    }
    say(&render::table(&rows))
}

fn verify(args: &VerifyArgs) -> Result<()> {
    let contents = BackupSummary::of(&backup::verify(&args.folder)?);
    match args.json {
        true => say(&format!("{}\n", serde_json::to_string_pretty(&contents)?)),
        false => say(&contents.text()),
    }
}

async fn status(args: &RestoreStatusArgs) -> Result<()> {
    if args.newer {
        return newer(args).await;
    }
    if args.gone {
        return gone(args).await;
    }
    show(&args.admin, "restore", text).await
}

async fn finish(args: &RestoreFinishArgs) -> Result<()> {
    let how = FinishRequest {
        force: args.force,
        discard_newer: args.discard_newer,
    };
    let now: Recovery = client(&args.admin)?.post("restore/finish", &how).await?;
    print(&args.admin, &now, || text(&now))
}

fn text(recovery: &Recovery) -> String {
    let (told, drives) = (recovery.drives_told, recovery.drives);
    match recovery.kept_seconds {
        Some(0) => "recovery is complete: the cluster accepts writes\n\
                    unreferenced data is freed once every shard has been compared\n"
            .to_owned(),
        Some(seconds) => format!(
            "recovery is complete: the cluster accepts writes\n\
             unreferenced data stays on the drives for another {}\n",
            duration(seconds)
        ),
        None if recovery.state == "recovering" => format!(
            "the cluster is recovering: it is read-only and garbage collection is paused\n\
             {told} of {drives} drives have reported their shards\n\
             list data newer than the backup with --newer and lost data with --gone, then run \
             `enfilade meta restore finish`\n"
        ),
        None => "no recovery is in progress\n".to_owned(),
    }
}

/// Prints one line per blob, as JSON or as text.
fn lines<T: Serialize>(
    json: bool,
    blobs: &[T],
    line: impl Fn(&mut String, &T) -> std::fmt::Result,
) -> Result<()> {
    let mut text = String::new();
    for blob in blobs {
        match json {
            true => text.push_str(&serde_json::to_string(blob)?),
            false => line(&mut text, blob)?,
        }
        text.push('\n');
    }
    say(&text)
}

async fn newer(args: &RestoreStatusArgs) -> Result<()> {
    let client = client(&args.admin)?;
    let (mut request, mut silent) = (NewerRequest::default(), 0);
    loop {
        let page: NewerPage = client.post("restore/newer", &request).await?;
        lines(args.admin.json, &page.blobs, |text, blob| {
            let (part, stored) = (if blob.part { " part" } else { "" }, blob.stored);
            let place = format!("{}/{}", blob.bucket, blob.key);
            let (id, volume) = (&blob.blob, blob.volume);
            write!(
                text,
                "{id}{part} {stored} bytes stored in volume {volume}: {place:?}"
            )
        })?;
        silent += page.silent;
        match page.next {
            Some(next) => request.after = Some(next),
            None => break,
        }
    }
    if silent > 0 {
        tracing::warn!(
            silent,
            "the list is incomplete: skipped shards on drives that are not responding"
        );
    }
    Ok(())
}

async fn gone(args: &RestoreStatusArgs) -> Result<()> {
    let client = client(&args.admin)?;
    let names: Vec<String> = client.get("buckets").await?;
    let mut any = false;
    for name in names {
        let path = format!("buckets/{name}/gone");
        let mut request = extents::ExtentsRequest::default();
        loop {
            let page: GonePage = client.post(&path, &request).await?;
            any |= !page.blobs.is_empty();
            lines(args.admin.json, &page.blobs, |text, blob| {
                let (id, gone, stripes) = (&blob.blob, blob.gone, blob.stripes);
                write!(text, "{id} {gone} of {stripes} stripes are lost")?;
                if blob.silent > 0 {
                    write!(text, ", {} members are not responding", blob.silent)?;
                }
                write!(text, ": {:?}", format!("{}/{}", blob.bucket, blob.key))
            })?;
            match page.next {
                Some(next) => request.after = Some(next),
                None => break,
            }
        }
    }
    if any {
        tracing::warn!(
            "a tier may hold some of these objects: delete none until `enfilade tier recover` has \
             run for each tier and they are still listed"
        );
    }
    Ok(())
}

//! `enfilade drive`: the subcommands that work on the folder of a drive.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use clap::{Args, Subcommand};
use enfilade_admin::model;
use enfilade_cli::AdminArgs;
use enfilade_cli::commands::{client, print, say};
use enfilade_cli::hardware::drive;
use enfilade_core::env::Env;
use enfilade_host::credentials::Token;
use enfilade_host::plural::counted;
use enfilade_host::settings::NodeConfig;
use enfilade_placement::DriveId;
use enfilade_storage_node::drive::file::FileDrive;
use enfilade_storage_node::engine::Engine;
use enfilade_storage_node::host::Host;
use enfilade_storage_node::settings::Settings;

use crate::deploy::owner::Owner;
use crate::role::drives;

/// Subcommands of `drive`.
#[derive(Debug, Subcommand)]
pub(crate) enum DriveCommand {
    #[command(flatten)]
    Admin(drive::DriveCommand),
    /// Formats an empty directory as a drive and prints its configuration entry.
    Add(DriveAddArgs),
    /// Replaces a failed drive: formats an empty directory and assigns it the same slot.
    Replace(DriveReplaceArgs),
    /// Discards the index of an offline drive and rebuilds it from the logs.
    RebuildIndex(RebuildIndexArgs),
}

/// Flags of `drive add`.
#[derive(Debug, Clone, Args)]
pub(crate) struct DriveAddArgs {
    /// Configuration of the node that will serve the drive.
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    /// Empty directory to format.
    pub(crate) folder: PathBuf,
    /// Erases the drive with this UUID from the directory first.
    #[arg(long, value_name = "UUID")]
    pub(crate) wipe: Option<DriveId>,
    /// Prints JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

/// Flags of `drive replace`.
#[derive(Debug, Clone, Args)]
pub(crate) struct DriveReplaceArgs {
    /// UUID of the failed drive.
    pub(crate) old: DriveId,
    /// Empty directory for the new drive: on the node's shelf, or at the old drive's path.
    pub(crate) folder: PathBuf,
    /// Erases the drive with this UUID from the directory first.
    #[arg(long, value_name = "UUID")]
    pub(crate) wipe: Option<DriveId>,
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
}

/// Flags of `drive rebuild-index`.
#[derive(Debug, Clone, Args)]
pub(crate) struct RebuildIndexArgs {
    /// Directory of the drive.
    pub(crate) folder: PathBuf,
    /// Prints JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

/// Runs `enfilade drive`.
pub(crate) async fn run(command: DriveCommand) -> Result<()> {
    match command {
        DriveCommand::Admin(command) => drive::run(command).await,
        DriveCommand::Add(args) => add(&args),
        DriveCommand::Replace(args) => replace(&args).await,
        DriveCommand::RebuildIndex(args) => {
            let rebuild = tokio::task::spawn_blocking(move || rebuild_index(&args));
            rebuild.await.context("the index rebuild task failed")?
        }
    }
}

/// `enfilade drive add`: formats an empty folder for a node's cluster, and prints the entry to add
/// to its configuration.
///
/// # Errors
/// When the folder is not empty, or the configuration or its token cannot be read.
fn add(args: &DriveAddArgs) -> Result<()> {
    let config = NodeConfig::load(&args.config)?;
    let token = config.read_token()?;
    if let Some(old) = args.wipe {
        let what = || format!("cannot wipe {}", args.folder.display());
        FileDrive::wipe(&args.folder, old).with_context(what)?;
    }
    let drive = drives::format_new(&args.folder, token.cluster)?;
    if let Some(owner) = Owner::of(&config) {
        owner.hand_over(&args.folder)?;
    }
    let shelf = config.node.as_ref().and_then(|node| node.shelf.as_ref());
    let shelved = shelf.is_some() && args.folder.parent() == shelf.map(PathBuf::as_path);
    let folder = std::path::absolute(&args.folder).unwrap_or_else(|_| args.folder.clone());
    let folder = folder.display().to_string();
    if args.json {
        let made = serde_json::json!({ "drive": drive.to_string(), "folder": folder });
        return say(&format!("{}\n", serde_json::to_string_pretty(&made)?));
    }
    if shelved {
        return say(&format!(
            "drive {drive}: the node will discover it in its shelf folder\n"
        ));
    }
    say(&format!(
        "add this entry to `drives` in [node]:\n{{ folder = \"{folder}\", uuid = \"{drive}\" }}\n"
    ))
}

/// Formats a directory and registers the new drive in the slot of a failed one.
///
/// The request is validated against the cluster before anything is formatted. If the last response
/// is lost, a retry finds the drive that it formatted and continues with it.
async fn replace(args: &DriveReplaceArgs) -> Result<()> {
    let client = client(&args.admin)?;
    let all: Vec<model::Drive> = client.get("drives").await?;
    let old = all.iter().find(|drive| drive.id == args.old.to_string());
    let old = old.with_context(|| format!("drive {} is not part of the cluster", args.old))?;
    ensure!(
        !old.present,
        "drive {} is {} and in service: drain it or run `enfilade drive fail` first",
        old.id,
        old.state
    );
    let token: model::TokenText = client.get("token").await?;
    let token: Token = token
        .token
        .parse()
        .context("the admin API returned an invalid cluster token")?;
    if let Some(wiped) = args.wipe {
        let what = || format!("failed to wipe {}", args.folder.display());
        FileDrive::wipe(&args.folder, wiped).with_context(what)?;
    }
    let known = |drive: DriveId| all.iter().any(|one| one.id == drive.to_string());
    let made = FileDrive::look(&args.folder).filter(|found| {
        found.cluster == token.cluster && found.generation.get() == 0 && !known(found.drive)
    });
    let new = match made {
        Some(made) => made.drive,
        None => drives::format_new(&args.folder, token.cluster)?,
    };
    hand_over(&args.folder)?;
    let path = format!("drives/{}/replace", args.old);
    let body = model::ReplaceDrive { by: new };
    let _: serde_json::Value = client.post(&path, &body).await?;
    let made = serde_json::json!({
        "old": args.old.to_string(),
        "drive": new.to_string(),
        "enclosure": old.enclosure,
        "slot": old.slot,
    });
    print(&args.admin, &made, || {
        format!(
            "drive {new} takes slot {} of enclosure {}; {} of drive {} will be rebuilt\n",
            old.slot,
            old.enclosure,
            counted(old.shards, "shard", "shards"),
            args.old
        )
    })
}

/// Gives a drive of this host's service, to which root has written, to the service's user.
fn hand_over(folder: &Path) -> Result<()> {
    Owner::of_drive(folder).map_or(Ok(()), |owner| owner.hand_over(folder))
}

/// Rebuilds the index of an offline drive from its logs.
fn rebuild_index(args: &RebuildIndexArgs) -> Result<()> {
    let what = || format!("failed to rebuild the index of {}", args.folder.display());
    let rebuilt = rebuild(&args.folder).with_context(what);
    // A rebuild that fails may have written files too.
    let handed = hand_over(&args.folder);
    let json = rebuilt?;
    handed?;
    if args.json {
        return say(&format!("{}\n", serde_json::to_string_pretty(&json)?));
    }
    let number = |name: &str| json[name].as_u64().unwrap_or_default();
    say(&format!(
        "drive {}: {} shards, {} records, {} fragments ({} bytes)\n\
         corrupt fragments: {}, unreadable regions: {}, unacknowledged bytes truncated: {}\n",
        json["drive"].as_str().unwrap_or_default(),
        number("shards"),
        number("records"),
        number("fragments"),
        number("bytes"),
        number("corrupt"),
        number("damaged"),
        number("cut"),
    ))
}

fn rebuild(folder: &Path) -> Result<serde_json::Value> {
    let (drive, superblock) = FileDrive::open_any(folder)?;
    let host = Host::new(Env::real(), Settings::default());
    let rebuilt = Engine::rebuild_index(&host, Arc::new(drive), superblock.drive)?;
    Ok(serde_json::json!({
        "drive": superblock.drive.to_string(),
        "shards": rebuilt.shards,
        "records": rebuilt.records,
        "fragments": rebuilt.fragments,
        "bytes": rebuilt.bytes,
        "corrupt": rebuilt.corrupt,
        "damaged": rebuilt.damaged,
        "cut": rebuilt.cut,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use enfilade_placement::ClusterId;

    #[test]
    fn the_index_of_a_drive_in_use_is_not_touched() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("drive");
        drives::format(&path, DriveId::new(1), ClusterId::new(1)).unwrap();
        let held = FileDrive::open_any(&path).unwrap();
        let error = format!("{:#}", rebuild(&path).unwrap_err());
        assert!(error.contains("in use by another process"), "{error}");
        assert!(!path.join("index").exists());
        drop(held);
        assert_eq!(rebuild(&path).unwrap()["shards"], 0);
        let error = format!("{:#}", rebuild(folder.path()).unwrap_err());
        assert!(error.contains("no superblock"), "{error}");
    }
}

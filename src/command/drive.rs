//! `enfilade drive`: the subcommands that work on the folder of a drive.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, Result};
use clap::{Args, Subcommand};
use enfilade_cli::commands::say;
use enfilade_cli::hardware::drive;
use enfilade_meta::env::Env;
use enfilade_storage_node::drive::file::FileDrive;
use enfilade_storage_node::engine::Engine;
use enfilade_storage_node::host::Host;
use enfilade_storage_node::settings::Settings;

use crate::deploy::{service_drive, watch};
use crate::role::owner::Owner;

/// Subcommands of `drive`.
#[derive(Debug, Subcommand)]
pub(crate) enum DriveCommand {
    #[command(flatten)]
    Admin(drive::DriveCommand),
    /// Prepares a drive on this host, and puts it into service.
    Add(service_drive::AddArgs),
    /// Prepares a drive on this host, and puts it in the place of a failed one.
    Replace(service_drive::ReplaceArgs),
    /// Unmounts a drive, and removes it from this host's configuration and /etc/fstab.
    Release(service_drive::ReleaseArgs),
    /// Remounts and reserves this host's drives, reads their health and switches their LEDs.
    ///
    /// The unit enfilade-drives runs this as root, so that the node needs no privileges.
    Watch(watch::WatchArgs),
    /// Discards the index of an offline drive and rebuilds it from the logs.
    RebuildIndex(RebuildIndexArgs),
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
        DriveCommand::Add(args) => service_drive::add(&args).await,
        DriveCommand::Replace(args) => service_drive::replace(&args).await,
        DriveCommand::Release(args) => service_drive::release(&args),
        DriveCommand::Watch(args) => watch::run(&args).await,
        DriveCommand::RebuildIndex(args) => {
            let rebuild = tokio::task::spawn_blocking(move || rebuild_index(&args));
            rebuild.await.context("the index rebuild task failed")?
        }
    }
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
    use crate::role::drives;
    use enfilade_placement::{ClusterId, DriveId};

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

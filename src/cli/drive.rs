//! `enfilade drive`: lists drives and manages their life cycle.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use clap::{Args, Subcommand};
use enfilade_cluster::env::Env;
use enfilade_placement::DriveId;
use enfilade_storage_node::drive::file::FileDrive;
use enfilade_storage_node::engine::Engine;
use enfilade_storage_node::host::Host;
use enfilade_storage_node::settings::Settings;

use super::commands::{client, print, say, show};
use super::maintenance::{DrainArgs, drain, named, remove};
use super::{AdminArgs, plan, render};
use crate::admin::model::{self, MoveRequest, MoveResponse};
use crate::credentials::Token;
use crate::role::drives;

/// Prepares drives.
#[derive(Debug, Subcommand)]
pub(crate) enum DriveCommand {
    /// Lists drives and how they are.
    List(AdminArgs),
    /// Formats an empty folder as a drive, and prints what to enter into the configuration.
    Add(DriveAddArgs),
    /// Empties a drive, so that it can be removed; what it held and cannot be read is rebuilt.
    Drain(DrainDriveArgs),
    /// Gives a drive up at once: what it held is rebuilt from others, and nothing read from it.
    Fail(FailDriveArgs),
    /// Takes a drive that holds nothing any more out of the cluster for good.
    Remove(RemoveDriveArgs),
    /// Gives a drive up that failed, and formats an empty folder as the one that takes its slot.
    Replace(DriveReplaceArgs),
    /// Throws the index of a drive that nobody serves away, and builds a new one from its logs.
    RebuildIndex(RebuildIndexArgs),
}

/// Flags of `drive replace`.
#[derive(Debug, Clone, Args)]
pub(crate) struct DriveReplaceArgs {
    /// The UUID of the drive that is given up.
    pub(crate) old: DriveId,
    /// The empty folder of the new one: on its node's shelf, or where the old one was.
    pub(crate) folder: PathBuf,
    /// The drive in that folder, whose content is thrown away.
    #[arg(long, value_name = "UUID")]
    pub(crate) wipe: Option<DriveId>,
    /// Where to ask.
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
}

/// Flags of `drive rebuild-index`.
#[derive(Debug, Clone, Args)]
pub(crate) struct RebuildIndexArgs {
    /// The drive's folder.
    pub(crate) folder: PathBuf,
    /// Prints JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

/// Flags of `drive add`.
#[derive(Debug, Clone, Args)]
pub(crate) struct DriveAddArgs {
    /// Configuration of the node that will serve the drive.
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    /// The empty folder.
    pub(crate) folder: PathBuf,
    /// The drive in that folder, whose content is thrown away.
    #[arg(long, value_name = "UUID")]
    pub(crate) wipe: Option<DriveId>,
    /// Prints JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

/// Flags of `drive drain`.
#[derive(Debug, Clone, Args)]
pub(crate) struct DrainDriveArgs {
    /// The drives.
    #[arg(value_name = "UUID", required = true)]
    pub(crate) ids: Vec<DriveId>,
    /// How.
    #[command(flatten)]
    pub(crate) how: DrainArgs,
}

/// Flags of `drive fail`.
#[derive(Debug, Clone, Args)]
pub(crate) struct FailDriveArgs {
    /// The drive.
    pub(crate) id: DriveId,
    /// Also when volumes could lose no more members until it is done.
    #[arg(long)]
    pub(crate) force: bool,
    /// Where to ask.
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
}

/// Flags of `drive remove`.
#[derive(Debug, Clone, Args)]
pub(crate) struct RemoveDriveArgs {
    /// The drive.
    pub(crate) id: DriveId,
    /// Where to ask.
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
}

/// `enfilade drive ...`.
pub(crate) async fn run(command: &DriveCommand) -> Result<()> {
    match command {
        DriveCommand::List(args) => {
            let render = |all: &Vec<model::Drive>| render::drives(all);
            show(args, "drives", render).await
        }
        DriveCommand::Add(args) => drives::add(args),
        DriveCommand::Replace(args) => replace(args).await,
        DriveCommand::Drain(args) => drain_drives(args).await,
        DriveCommand::Fail(args) => fail_drive(args).await,
        DriveCommand::Remove(args) => remove_drive(args).await,
        DriveCommand::RebuildIndex(args) => {
            let args = args.clone();
            let rebuild = tokio::task::spawn_blocking(move || rebuild_index(&args));
            rebuild.await.context("the index rebuild task failed")?
        }
    }
}

/// Formats a folder, and tells the cluster that this drive takes the slot of one that failed.
///
/// The cluster is asked before anything is formatted. When the answer to the last step is lost, the
/// same command again finds the drive that it made, and goes on with it.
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
            "drive {new} takes slot {} of enclosure {}; {} shards of drive {} will be rebuilt\n",
            old.slot, old.enclosure, old.shards, args.old
        )
    })
}

/// Builds the index of a drive that nobody serves from its logs.
fn rebuild_index(args: &RebuildIndexArgs) -> Result<()> {
    let what = || format!("failed to rebuild the index of {}", args.folder.display());
    let json = rebuild(&args.folder).with_context(what)?;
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

/// `enfilade drive drain`.
async fn drain_drives(args: &DrainDriveArgs) -> Result<()> {
    let request = MoveRequest {
        drive_ids: args.ids.iter().map(ToString::to_string).collect(),
        ..MoveRequest::default()
    };
    drain(request, &named("drive", &args.ids), &args.how).await
}

/// `enfilade drive fail`.
async fn fail_drive(args: &FailDriveArgs) -> Result<()> {
    let request = MoveRequest {
        force: args.force,
        ..MoveRequest::default()
    };
    let path = format!("drives/{}/fail", args.id);
    let response: MoveResponse = client(&args.admin)?.post(&path, &request).await?;
    print(&args.admin, &response, || {
        let plan = response.plan.clone().unwrap_or_default();
        format!(
            "drive {} is marked failed\n{}",
            args.id,
            plan::format_plan(&plan)
        )
    })
}

/// `enfilade drive remove`.
async fn remove_drive(args: &RemoveDriveArgs) -> Result<()> {
    let (path, what) = (
        format!("drives/{}/remove", args.id),
        format!("drive {}", args.id),
    );
    remove(&args.admin, &path, &what).await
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

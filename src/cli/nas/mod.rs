//! `enfilade nas`: volumes whose files are on local disks, and whose cold data is in a bucket.

mod clients;
pub(crate) mod mount;
mod registry;
mod restore;
pub(crate) mod setup;
mod tree;

use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Result;
use clap::{Args, Subcommand};
use enfilade_nas::control::Command;

use self::tree::PathArgs;
use crate::AdminArgs;
use crate::share::command::{bucket_name, gateway_url};

/// Subcommands of `nas`.
#[derive(Debug, Subcommand)]
pub enum NasCommand {
    /// Makes a folder on XFS or ext4 a volume, with the files that it has.
    ///
    /// It creates the bucket of a new volume if necessary, and enables versioning. Repeat it to
    /// renew the volume's key or addresses.
    Init {
        #[command(flatten)]
        volume: VolumeArgs,
        /// Only shows the bucket's objects, and does not attach it.
        #[arg(long)]
        read_only: bool,
    },
    /// Serves a volume until it is stopped.
    Mount(mount::MountArgs),
    /// Counts files by state, and shows what the bucket still lacks.
    Status(PathArgs),
    /// Uploads files now.
    Premigrate(PathArgs),
    /// Uploads files, and frees their local data. Pinned files stay.
    Migrate(PathArgs),
    /// Downloads the data of stubs.
    Recall(PathArgs),
    /// Recalls files, and keeps them local. A folder's pin covers its future files too.
    Pin(PathArgs),
    /// Removes the pins of a tree.
    Unpin(PathArgs),
    /// Lists the bucket, uploads all files, and writes a catalog of all names.
    Sync(PathArgs),
    /// Verifies that the bucket has the object of every file.
    Check {
        #[command(flatten)]
        path: PathArgs,
        /// Downloads each object, and compares its hash.
        #[arg(long)]
        deep: bool,
    },
    /// Searches the uploaded files, and prints their present paths.
    Find {
        #[command(flatten)]
        path: PathArgs,
        /// The condition, as for `enfilade search` [default: all files].
        expression: Option<String>,
    },
    /// Lists the earlier states of a file or a folder, which may have been deleted.
    History(PathArgs),
    /// Brings back a file or a tree as stubs. It moves no data, and overwrites nothing.
    Recover {
        #[command(flatten)]
        path: PathArgs,
        /// Chooses the newest state up to this time in UTC, or up to so long ago, such as 2h.
        #[arg(long, value_name = "TIME", value_parser = past_ms)]
        at: u64,
        /// A new name in the same mount [default: PATH].
        #[arg(long, value_name = "PATH")]
        to: Option<PathBuf>,
    },
    /// Recalls everything, unmounts the volume, and leaves a plain folder.
    Detach(PathArgs),
    /// Rebuilds a lost volume from its bucket, as stubs, and fences its former server.
    ///
    /// For deleted files on a server that works, use `nas recover`.
    Restore(VolumeArgs),
    /// Lists the volumes of a bucket.
    List {
        /// Bucket name.
        #[arg(value_parser = bucket_name)]
        bucket: String,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Removes an abandoned volume from its bucket, and revokes its key. The objects stay.
    Forget {
        /// Bucket name.
        #[arg(value_parser = bucket_name)]
        bucket: String,
        /// The volume's id, if the bucket has several.
        #[arg(long, value_name = "ID")]
        volume: Option<u64>,
        /// Gives up the attached volume, whose versions any client may then delete.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        admin: AdminArgs,
    },
}

/// The flags of `nas init` and `nas restore`.
#[derive(Debug, Args)]
pub struct VolumeArgs {
    /// Bucket name.
    #[arg(value_parser = bucket_name)]
    bucket: String,
    /// Folder that holds the files; only root may enter it afterwards.
    #[arg(long, value_name = "DIR")]
    backing: PathBuf,
    /// URL of the only S3 gateway to use [default: all gateways of the cluster].
    #[arg(long, value_name = "URL", value_parser = gateway_url)]
    s3: Option<String>,
    /// Fences the volume's present server even if that is connected.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Parses a time in UTC, or a duration before now, into milliseconds of Unix time.
fn past_ms(text: &str) -> Result<u64, &'static str> {
    let ago = || SystemTime::now().checked_sub(humantime::parse_duration(text).ok()?);
    let time = humantime::parse_rfc3339_weak(text).ok().or_else(ago);
    let since = time.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let hint = "expected a time in UTC, such as 2026-01-31T14:05:00Z, or a duration, such as 2h";
    since.map(|since| since.as_millis() as u64).ok_or(hint)
}

/// Runs `enfilade nas`.
pub(crate) async fn run(command: NasCommand) -> Result<()> {
    match command {
        NasCommand::Init { volume, read_only } => setup::run_init(&volume, read_only).await,
        NasCommand::Restore(volume) => restore::run(&volume).await,
        NasCommand::List { bucket, admin } => registry::list(&bucket, &admin).await,
        NasCommand::Forget {
            bucket,
            volume,
            force,
            admin,
        } => registry::forget(&bucket, volume, force, &admin).await,
        NasCommand::Mount(args) => mount::run(args).await,
        NasCommand::Status(path) => path.run(Command::Status),
        NasCommand::Premigrate(path) => path.run(Command::Premigrate),
        NasCommand::Migrate(path) => path.run(Command::Migrate),
        NasCommand::Recall(path) => path.run(Command::Recall),
        NasCommand::Pin(path) => path.run(Command::Pin),
        NasCommand::Unpin(path) => path.run(Command::Unpin),
        NasCommand::Sync(path) => path.run(Command::Sync),
        NasCommand::Check { path, deep } => path.run(Command::Check(deep)),
        NasCommand::Find { path, expression } => {
            path.run(Command::Find(expression.unwrap_or_default()))
        }
        NasCommand::History(path) => path.run(Command::History),
        NasCommand::Recover { path, at, to } => path.run(Command::Recover(at, to.map(Into::into))),
        NasCommand::Detach(path) => path.run(Command::Detach),
    }
}

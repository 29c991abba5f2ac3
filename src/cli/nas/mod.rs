//! `enfilade nas`: volumes whose files are on local disks, and whose cold data is in a bucket.

pub(crate) mod mount;
pub(crate) mod setup;
mod tree;

use std::path::PathBuf;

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
    /// Recalls everything, unmounts the volume, and leaves a plain folder.
    Detach(PathArgs),
    /// Rebuilds a lost volume from its bucket, as stubs, and fences its former server.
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
        /// Removes the attached volume, whose versions any client may then delete.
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
    /// URL of an S3 gateway [default: that of the process at --admin].
    #[arg(long, value_name = "URL", value_parser = gateway_url)]
    s3: Option<String>,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Runs `enfilade nas`.
pub(crate) async fn run(command: NasCommand) -> Result<()> {
    match command {
        NasCommand::Init { volume, read_only } => setup::run_init(&volume, read_only).await,
        NasCommand::Restore(volume) => setup::run_restore(&volume).await,
        NasCommand::List { bucket, admin } => setup::list(&bucket, &admin).await,
        NasCommand::Forget {
            bucket,
            volume,
            force,
            admin,
        } => setup::forget(&bucket, volume, force, &admin).await,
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
        NasCommand::Detach(path) => path.run(Command::Detach),
    }
}

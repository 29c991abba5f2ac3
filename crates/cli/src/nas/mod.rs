//! `enfilade nas`: volumes whose files are on local disks, and whose cold data is in a bucket.

mod clients;
pub(crate) mod mount;
mod owner;
mod registry;
mod restore;
pub(crate) mod setup;
mod tree;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::{Args, Subcommand};
use enfilade_host::parse;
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
        /// Only shows the files of the bucket's writer, or its objects if it has none.
        #[arg(long)]
        read_only: bool,
        /// Only shows the files of a writer, from its bucket or a replica, even before it has any.
        #[arg(long)]
        follow: bool,
    },
    /// Serves a volume until it is stopped.
    Mount(mount::MountArgs),
    /// Counts files by state, and shows what the bucket still lacks.
    Status {
        #[command(flatten)]
        path: PathArgs,
        /// Counts the files of each owner instead, including the migrated ones.
        #[arg(long)]
        by_owner: bool,
    },
    /// Uploads files now.
    Premigrate {
        #[command(flatten)]
        path: PathArgs,
        /// Makes new versions of uploaded files too, for those that replication has skipped.
        #[arg(long)]
        again: bool,
    },
    /// Uploads files, and frees their local data. Pinned files stay.
    Migrate(PathArgs),
    /// Downloads the data of stubs. Without root, it asks for the recall of your own files.
    Recall(PathArgs),
    /// Recalls files, and keeps them local. A folder's pin covers its future files too.
    Pin {
        #[command(flatten)]
        path: PathArgs,
        /// Pins the present files for at most 90d. This needs no root for your own files.
        #[arg(long = "for", value_name = "DURATION", value_parser = owner::pin_time)]
        time: Option<Duration>,
    },
    /// Removes the pins of a tree. Without root, it ends the expiring pins of your own files.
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
        #[arg(long, value_name = "TIME", value_parser = parse::past_ms)]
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
    /// Makes a stopped follower the writer, and fences the former one if it is in this cluster.
    Promote(VolumeArgs),
    /// Lists the volumes of a bucket, with the state that each has last reported.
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

/// The flags of `nas init`, `nas restore` and `nas promote`.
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

/// Runs `enfilade nas`.
pub(crate) async fn run(command: NasCommand) -> Result<()> {
    let is_root = rustix::process::geteuid().is_root();
    match command {
        NasCommand::Init {
            volume,
            read_only,
            follow,
        } => setup::run_init(&volume, read_only || follow, follow).await,
        NasCommand::Restore(volume) => restore::run(&volume, false).await,
        NasCommand::Promote(volume) => restore::run(&volume, true).await,
        NasCommand::List { bucket, admin } => registry::list(&bucket, &admin).await,
        NasCommand::Forget {
            bucket,
            volume,
            force,
            admin,
        } => registry::forget(&bucket, volume, force, &admin).await,
        NasCommand::Mount(args) => mount::run(args).await,
        NasCommand::Status {
            path,
            by_owner: true,
        } => path.run(Command::Owners),
        NasCommand::Status { path, .. } => path.run(Command::Status),
        NasCommand::Premigrate { path, again: true } => path.run(Command::Renew),
        NasCommand::Premigrate { path, .. } => path.run(Command::Premigrate),
        NasCommand::Migrate(path) => path.run(Command::Migrate),
        NasCommand::Recall(path) if !is_root => owner::recall(&path, None),
        NasCommand::Recall(path) => path.run(Command::Recall),
        NasCommand::Pin { path, time: None } => {
            ensure!(
                is_root,
                "cannot pin it for good: that needs root; give a time with --for"
            );
            path.run(Command::Pin)
        }
        NasCommand::Pin { path, time } => owner::recall(&path, time),
        NasCommand::Unpin(path) if !is_root => owner::unpin(&path),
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

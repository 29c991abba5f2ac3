//! NFSv3 by `rclone serve nfs`.

use std::path::Path;
use std::process::Stdio;

use anyhow::{Result, ensure};
use tokio::process::Command;

use super::Share;
use super::programs::{self, Servers};

const PACKAGE: &str = "the package rclone, 1.68 or newer, from rclone.org or conda-forge";

pub(super) fn check_programs() -> Result<()> {
    let rclone = programs::find("rclone", PACKAGE)?;
    let help = std::process::Command::new(&rclone)
        .args(["serve", "nfs", "--help"])
        .stdin(Stdio::null())
        .output();
    ensure!(
        help.is_ok_and(|help| String::from_utf8_lossy(&help.stdout).contains("--nfs-cache-type")),
        "cannot run the share: {} is too old to serve NFS. Install {PACKAGE}",
        rclone.display()
    );
    Ok(())
}

pub(super) async fn serve(
    share: &Share,
    folder: &Path,
    ready: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let mut servers = Servers::new()?;
    let served = async {
        let listens = async || programs::listens(share.listen).await;
        servers
            .start("rclone", rclone(share, folder)?, listens)
            .await?;
        ready()?;
        servers.wait().await
    };
    let served = served.await;
    servers.stop().await;
    served
}

/// The cache outlives the process: rclone uploads unfinished writes when it starts again. The
/// handles on disk keep clients' mounts valid across restarts.
fn rclone(share: &Share, folder: &Path) -> Result<Command> {
    let mut command = programs::command(programs::find("rclone", PACKAGE)?);
    command
        .envs([
            ("RCLONE_CONFIG_ENFILADE_TYPE", "s3"),
            ("RCLONE_CONFIG_ENFILADE_PROVIDER", "Other"),
            ("RCLONE_CONFIG_ENFILADE_ENDPOINT", &share.s3),
            (
                "RCLONE_CONFIG_ENFILADE_ACCESS_KEY_ID",
                &share.key.access_key,
            ),
            (
                "RCLONE_CONFIG_ENFILADE_SECRET_ACCESS_KEY",
                &share.key.secret_key,
            ),
        ])
        .args(["serve", "nfs", &format!("enfilade:{}", share.bucket)])
        .args(["--config=", "--addr", &share.listen.to_string()])
        .args(["--s3-no-check-bucket", "--s3-directory-markers"])
        .args(["--vfs-cache-mode=full", "--vfs-cache-min-free-space=2G"])
        .args(["--vfs-write-back=1s", "--dir-cache-time=5s"])
        .args(["--nfs-cache-type=disk", "--cache-dir"])
        .arg(folder.join("cache"));
    if !share.writable {
        command.arg("--read-only");
    }
    if let Some(file) = &share.ca_cert {
        command.arg("--ca-cert").arg(file);
    }
    Ok(command)
}

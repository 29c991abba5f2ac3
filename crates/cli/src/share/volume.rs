//! A share of a NAS volume: its mount, and Samba or NFS-Ganesha in front of that.

use std::path::Path;

use anyhow::{Context as _, Result};

use super::programs::{self, Servers};
use super::{Protocol, Share, ganesha, smb};
use crate::nas::mount::Policy;

/// The backing folder, in the share's folder.
pub(super) const BACKING: &str = "volume";

const FUSE: i64 = 0x6573_5546;

pub(super) fn check_programs(protocol: Protocol) -> Result<()> {
    match protocol {
        Protocol::Smb => smb::check_samba_with_modules(),
        Protocol::Nfs => ganesha::program().map(drop),
    }
}

/// Starts the mount, and then the server, which is stopped first.
pub(super) async fn serve(
    (share, policy): (&Share, &Policy),
    folder: &Path,
    ready: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let program = std::env::current_exe().context("cannot locate the enfilade executable")?;
    let (mut daemon, mount) = (programs::command(program), folder.join("mount"));
    daemon
        .args(["nas", "mount", "--supervised"])
        .args(match share.protocol {
            Protocol::Smb => &["--apple-double"][..],
            Protocol::Nfs => &["--with-uuid", "--narrow-modes"],
        })
        .args(policy.words());
    daemon.arg(folder.join(BACKING)).arg(&mount);
    let runtime = smb::RuntimeFolder::create()?;
    let mut servers = Servers::new()?;
    let served = async {
        // Unlike `stat`, this has no cache that outlives a killed daemon.
        let is_mounted =
            async || rustix::fs::statfs(&mount).is_ok_and(|found| found.f_type == FUSE);
        servers.start("the volume", daemon, is_mounted).await?;
        match share.protocol {
            Protocol::Smb => {
                let smbd = smb::server(share, folder, &runtime).await?;
                let listens = async || programs::listens(share.listen).await;
                servers.start("smbd", smbd, listens).await?;
            }
            Protocol::Nfs => ganesha::start(&mut servers, share, folder, &runtime.0).await?,
        }
        ready()?;
        servers.wait().await
    };
    let served = served.await;
    servers.stop().await;
    served
}

//! NFSv3 and NFSv4 by a private NFS-Ganesha, on one port and without the machine's rpcbind.

use std::ffi::CString;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use enfilade_host::files::{self, Secrecy};
use ipnet::IpNet;
use rustix::mount::{MountPropagationFlags, mount_bind, mount_change};
use rustix::thread::{UnshareFlags, unshare_unsafe};
use serde::{Deserialize, Serialize};
use tokio::io::{self, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::process::Command;

use super::Share;
use super::programs::{self, Servers};

/// The clients of an NFS share, and the rights of their root.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Export {
    /// Serves only this network or address; may be repeated [default: all]. Needs --nas.
    #[arg(long, value_name = "CIDR", value_parser = network_text, requires = "nas")]
    pub(super) allow: Vec<String>,
    /// Treats a client's root as the user and group 65534. Needs --nas.
    #[arg(long, requires = "nas")]
    root_squash: bool,
}

fn network(text: &str) -> Option<IpNet> {
    let host = || text.parse::<IpAddr>().ok().map(IpNet::from);
    text.parse().ok().or_else(host)
}

fn network_text(text: &str) -> Result<String, &'static str> {
    let found = network(text).map(|it| it.to_string());
    found.ok_or("expected a network or an address, such as 10.0.0.0/24")
}

impl Export {
    /// Ganesha sees only loopback, so the forwarder decides.
    fn admits(&self, client: IpAddr) -> bool {
        let mut networks = self.allow.iter().filter_map(|text| network(text));
        self.allow.is_empty() || networks.any(|it| it.contains(&client.to_canonical()))
    }
}

/// The RPC program of the MOUNT protocol.
const MOUNT: u32 = 100_005;

const BUFFER: usize = 256 << 10;

pub(super) fn program() -> Result<Command> {
    let packages = "the packages nfs-ganesha and nfs-ganesha-vfs";
    programs::find("ganesha.nfsd", packages).map(programs::command)
}

/// Starts Ganesha on two loopback ports, and forwards the share's port to them. `runtime` becomes
/// its `/run`.
#[expect(unsafe_code, reason = "the namespace is entered between fork and exec")]
pub(super) async fn start(
    servers: &mut Servers,
    share: &Share,
    folder: &Path,
    runtime: &Path,
) -> Result<()> {
    ensure!(
        !folder.starts_with("/run"),
        "cannot serve NFS from {}: choose a folder outside /run",
        folder.display()
    );
    let free = || std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
    let reserved = (free()?, free()?);
    let (nfs, mount) = (reserved.0.local_addr()?, reserved.1.local_addr()?);
    let (path, log) = (folder.join("ganesha.conf"), folder.join("ganesha.log"));
    files::replace(
        &path,
        config(share, folder, (nfs, mount)).as_bytes(),
        Secrecy::Secret,
    )?;
    let registrations = UnixListener::bind(runtime.join("rpcbind.sock"))?;
    tokio::spawn(async move {
        while let Ok((client, _)) = registrations.accept().await {
            tokio::spawn(confirm(client));
        }
    });
    let mut command = program()?;
    command
        .args(["-F", "-p", "/run/ganesha.pid", "-f"])
        .arg(path)
        .arg("-L")
        .arg(&log);
    let runtime = CString::new(runtime.as_os_str().as_bytes())?;
    // SAFETY: the closure makes three system calls, and neither allocates nor locks.
    unsafe {
        command.pre_exec(move || {
            unshare_unsafe(UnshareFlags::NEWNS)?;
            mount_change(
                c"/",
                MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC,
            )?;
            Ok(mount_bind(&runtime, c"/run")?)
        });
    }
    drop(reserved);
    let started = servers.start("ganesha.nfsd", command, async || {
        programs::listens(nfs).await
    });
    started
        .await
        .with_context(|| format!("cannot serve NFS (the log is {})", log.display()))?;
    let listener = TcpListener::bind(share.listen).await;
    let listener = listener.with_context(|| format!("cannot listen on {}", share.listen))?;
    tokio::spawn(admit(listener, share.export.clone(), (nfs, mount)));
    Ok(())
}

async fn admit(listener: TcpListener, export: Export, (nfs, mount): (SocketAddr, SocketAddr)) {
    let mut refused = None;
    loop {
        match listener.accept().await {
            Ok((client, from)) if export.admits(from.ip()) => {
                tokio::spawn(forward(client, nfs, mount));
            }
            Ok((_, from)) if refused.replace(from.ip()) != Some(from.ip()) => {
                tracing::warn!(client = %from.ip(), "refused an NFS client that --allow lacks");
            }
            Ok(_) => {}
            Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
}

/// Stands in for rpcbind, without which Ganesha refuses to serve NFSv3: each call returns true.
async fn confirm(mut client: UnixStream) -> io::Result<()> {
    loop {
        let len = client.read_u32().await? & 0xffff;
        let id = client.read_u32().await?;
        client
            .read_exact(&mut vec![0; (len as usize).saturating_sub(4)])
            .await?;
        // The last fragment, of 28 bytes: a reply, accepted, with an empty verifier, a success.
        let reply = [0x8000_001c, id, 1, 0, 0, 0, 0, 1].map(u32::to_be_bytes);
        client.write_all(reply.as_flattened()).await?;
    }
}

/// Connects a client to the port of the program that its first call names.
async fn forward(mut client: TcpStream, nfs: SocketAddr, mount: SocketAddr) -> io::Result<()> {
    // The record mark, the call's id, its type, the RPC version and the program.
    let mut head = [0; 20];
    client.read_exact(&mut head).await?;
    let mut server = TcpStream::connect(if head[16..] == MOUNT.to_be_bytes() {
        mount
    } else {
        nfs
    })
    .await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    server.write_all(&head).await?;
    io::copy_bidirectional_with_sizes(&mut client, &mut server, BUFFER, BUFFER)
        .await
        .map(drop)
}

/// Without a grace period, clients can open files at once after a start. Listings are not cached,
/// because objects appear behind Ganesha's back. It closes idle files, which NFSv3 clients never
/// do, because an open file is neither uploaded nor migrated.
fn config(share: &Share, folder: &Path, (nfs, mount): (SocketAddr, SocketAddr)) -> String {
    let (nfs, mount, folder) = (nfs.port(), mount.port(), folder.display());
    let access = if share.writable { "RW" } else { "RO" };
    let squash = match share.export.root_squash {
        true => "Root_Squash",
        false => "No_Root_Squash",
    };
    format!(
        "# Written by `enfilade share` at every start.
NFS_CORE_PARAM {{
  Protocols = 3, 4; Bind_Addr = 127.0.0.1; NFS_Port = {nfs}; MNT_Port = {mount};
  Mount_Path_Pseudo = true; Enable_UDP = false; Enable_NLM = false; Enable_RQUOTA = false;
}}
NFS_KRB5 {{ Active_krb5 = false; }}
NFSV4 {{ Graceless = true; Only_Numeric_Owners = true; RecoveryRoot = \"/run\"; }}
MDCACHE {{
  Dir_Chunk = 0; FD_LWMark_Percent = 0; LRU_Run_Interval = 5; Reaper_Work_Per_Lane = 5000;
}}
LOG {{ Default_Log_Level = WARN; }}
EXPORT {{
  Export_Id = 1; Path = \"{folder}/mount\"; Pseudo = \"/\";
  Protocols = 3, 4; Transports = TCP; SecType = sys;
  Access_Type = {access}; Attr_Expiration_Time = 0;
  Squash = {squash}; Anonymous_Uid = 65534; Anonymous_Gid = 65534;
  FSAL {{ Name = VFS; }}
}}
"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_named_networks_are_admitted_however_a_client_connects() {
        let export = Export {
            allow: Vec::from(["10.1.0.9/16", "fd00::7"].map(|it| network_text(it).unwrap())),
            root_squash: false,
        };
        for (client, is_admitted) in [
            ("10.1.2.3", true),
            ("::ffff:10.1.2.3", true),
            ("fd00::7", true),
            ("10.2.0.1", false),
            ("fd00::8", false),
        ] {
            assert_eq!(
                export.admits(client.parse().unwrap()),
                is_admitted,
                "{client}"
            );
        }
        assert!(
            ["", "10.0.0.0/33", "host", "*"]
                .iter()
                .all(|it| network(it).is_none())
        );
    }
}

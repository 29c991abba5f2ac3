//! `enfilade share`: buckets over SMB and NFS.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use clap::{Args, Subcommand};
use enfilade_admin::client::AdminClient;
use enfilade_admin::model::BucketAccess;
use enfilade_core::env::Env;
use enfilade_host::files::{self, Secrecy};
use enfilade_host::shell::quote;
use http::Uri;
use serde_json::json;

use crate::AdminArgs;
use crate::commands::{client, print, say};
use crate::share::{self, Protocol, Share, access, smb, systemd};

/// Subcommands of `share`.
#[derive(Debug, Subcommand)]
pub enum ShareCommand {
    /// Serves a bucket over SMB, with Samba and s3fs, until it is stopped.
    Smb(SmbArgs),
    /// Serves a bucket over NFSv3, with rclone, until it is stopped.
    Nfs(NfsArgs),
    /// Serves a share that was set up before; needs no administrator credentials.
    Run {
        /// Folder of the share.
        #[arg(value_name = "DIR")]
        folder: PathBuf,
    },
    /// Revokes the keys of all shares of a bucket. The objects stay.
    Remove {
        /// Bucket name.
        #[arg(value_parser = bucket_name)]
        bucket: String,
        #[command(flatten)]
        admin: AdminArgs,
    },
}

/// The flags of both protocols.
#[derive(Debug, Args)]
struct ShareArgs {
    /// Bucket name.
    #[arg(value_parser = bucket_name)]
    bucket: String,
    /// Listen address; port 0 picks a free port [default: 127.0.0.1:4450 for SMB, 127.0.0.1:20490
    /// for NFS].
    #[arg(long, value_name = "ADDR")]
    listen: Option<SocketAddr>,
    /// URL of an S3 gateway [default: that of the process at --admin].
    #[arg(long, value_name = "URL", value_parser = gateway_url)]
    s3: Option<String>,
    /// Folder for the share's credentials and cache [default: under ~/.local/state/enfilade].
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Writes a systemd unit into this folder instead of serving.
    #[arg(long, value_name = "DIR", num_args = 0..=1, default_missing_value = UNITS)]
    systemd: Option<PathBuf>,
    #[command(flatten)]
    admin: AdminArgs,
}

const UNITS: &str = "/etc/systemd/system";

/// Flags of `share smb`.
#[derive(Debug, Args)]
pub struct SmbArgs {
    #[command(flatten)]
    share: ShareArgs,
    /// Refuses writes.
    #[arg(long)]
    read_only: bool,
    /// Name with which clients log in.
    #[arg(long, value_name = "NAME", default_value = "enfilade", value_parser = login_name)]
    user: String,
    /// File whose first line is that user's password [default: generated].
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
}

/// Flags of `share nfs`.
#[derive(Debug, Args)]
pub struct NfsArgs {
    #[command(flatten)]
    share: ShareArgs,
    /// Accepts writes. They are acknowledged before they are durable; see docs/guides/nas.md.
    #[arg(long)]
    writable: bool,
}

/// Runs `enfilade share`.
pub(crate) async fn run(command: ShareCommand) -> Result<()> {
    match command {
        ShareCommand::Smb(args) => {
            let password = args.password_file.as_deref().map(password).transpose()?;
            let login = (args.user, password);
            set_up(Protocol::Smb, args.share, !args.read_only, login).await
        }
        ShareCommand::Nfs(args) => {
            set_up(Protocol::Nfs, args.share, args.writable, Default::default()).await
        }
        ShareCommand::Run { folder } => {
            let share = Share::load(&folder)?.with_context(|| {
                let folder = folder.display();
                format!("{folder} holds no share: set one up with `enfilade share smb|nfs`")
            })?;
            let (folder, _lock) = share::lock_folder(&folder)?;
            share.serve(&folder, || say(&banner(&share, &folder))).await
        }
        ShareCommand::Remove { bucket, admin } => {
            let users = access::revoke(&client(&admin)?, &bucket).await?;
            ensure!(!users.is_empty(), "bucket {bucket} has no shares");
            print(&admin, &json!({"bucket": bucket, "users": users}), || {
                format!("revoked the shares of {bucket}: {}\n", users.join(", "))
            })
        }
    }
}

async fn set_up(
    protocol: Protocol,
    args: ShareArgs,
    writable: bool,
    (smb_user, password): (String, Option<String>),
) -> Result<()> {
    protocol.check_programs()?;
    let (client, bucket) = (client(&args.admin)?, &args.bucket);
    let found: BucketAccess = client.get(&format!("buckets/{bucket}/access")).await?;
    let s3 = match &args.s3 {
        Some(url) => url.clone(),
        None => own_gateway(&client, &found)?,
    };
    let folder = match &args.dir {
        Some(folder) => folder.clone(),
        None => share::default_folder(protocol, bucket)?,
    };
    let (folder, _lock) = share::lock_folder(&folder)?;
    let kept = Share::load(&folder)?;
    // The cache may hold writes to that bucket.
    ensure!(
        (kept.iter()).all(|kept| kept.bucket == *bucket && kept.protocol == protocol),
        "{} belongs to another share: choose another folder with --dir",
        folder.display()
    );
    let ca_cert = client.ca_file().map(std::path::absolute).transpose();
    let share = Share {
        protocol,
        bucket: bucket.clone(),
        listen: listen_address(protocol, args.listen)?,
        writable,
        s3,
        ca_cert: ca_cert.context("cannot resolve the path of --ca-cert")?,
        key: access::key(&client, &found.account, kept.map(|kept| kept.key)).await?,
        smb_user,
    };
    share.save(&folder)?;
    access::grant(&client, &share.key.user, bucket, writable).await?;
    let file = share::password_file(&folder);
    if protocol == Protocol::Smb && (password.is_some() || !file.exists()) {
        let generated = || format!("{:032x}", Env::real().random.next_u128());
        let line = password.unwrap_or_else(generated) + "\n";
        files::replace(&file, line.as_bytes(), Secrecy::Secret)?;
    }
    let mut summary = json!({
        "protocol": protocol, "bucket": bucket, "listen": share.listen, "writable": writable,
        "folder": folder, "user": share.key.user,
    });
    if let Some(units) = &args.systemd {
        let unit = systemd::write(&share, &folder, units)?;
        summary["unit"] = json!(unit);
        return print(&args.admin, &summary, || {
            let unit = quote(std::path::absolute(&unit).unwrap_or(unit));
            format!("Wrote the unit. Start the share with:\n  systemctl enable --now {unit}\n")
        });
    }
    let ready = || print(&args.admin, &summary, || banner(&share, &folder));
    share.serve(&folder, ready).await
}

/// The gateway in the process that `client` talks to, under the same host name.
fn own_gateway(client: &AdminClient, found: &BucketAccess) -> Result<String> {
    let address = found
        .s3
        .context("the process at --admin runs no gateway: name one with --s3 URL")?;
    let admin: Uri = client.url().parse().context("--admin is not a URL")?;
    let scheme = if found.tls { "https" } else { "http" };
    Ok(match admin.host() {
        Some(host) if found.tls || address.ip().is_unspecified() => {
            format!("{scheme}://{host}:{}", address.port())
        }
        _ => format!("{scheme}://{address}"),
    })
}

/// Applies the default, and replaces port 0, which the servers do not report back.
fn listen_address(protocol: Protocol, given: Option<SocketAddr>) -> Result<SocketAddr> {
    let port = match protocol {
        Protocol::Smb => 4450,
        Protocol::Nfs => 20490,
    };
    match given.unwrap_or(SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port)) {
        address if address.port() == 0 => TcpListener::bind(address)
            .and_then(|listener| listener.local_addr())
            .with_context(|| format!("cannot listen on {address}")),
        address => Ok(address),
    }
}

fn banner(share: &Share, folder: &Path) -> String {
    let (ip, port, bucket) = (share.listen.ip(), share.listen.port(), &share.bucket);
    let mode = if share.writable {
        "writable"
    } else {
        "read-only"
    };
    let usage = match share.protocol {
        Protocol::Smb => format!(
            "  Connect   smbclient //{ip}/{} -p {port} -U {}\n  Password  in {}\n",
            smb::share_name(bucket),
            share.smb_user,
            quote(share::password_file(folder))
        ),
        Protocol::Nfs => {
            format!("  mount -t nfs -o vers=3,tcp,nolock,port={port},mountport={port} {ip}:/ DIR\n")
        }
    };
    format!("The {mode} share of bucket {bucket} is ready.\n{usage}")
}

fn password(file: &Path) -> Result<String> {
    let name = file.display();
    let text = files::read_if_there(file)?.with_context(|| format!("{name} does not exist"))?;
    let line = text.lines().next().filter(|line| !line.is_empty());
    let line = line.with_context(|| format!("{name} has no password on its first line"))?;
    Ok(line.to_owned())
}

/// The name goes into paths, configuration files and the arguments of other programs.
fn plain_name(text: &str, punctuation: &str) -> Option<String> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || punctuation.contains(c);
    let starts = text.starts_with(|c: char| c.is_ascii_alphanumeric());
    (starts && text.chars().all(allowed)).then(|| text.to_owned())
}

fn bucket_name(text: &str) -> Result<String, &'static str> {
    plain_name(text, ".-").ok_or("expected the name of a bucket, without a prefix")
}

fn login_name(text: &str) -> Result<String, &'static str> {
    plain_name(text, "._-").ok_or("use letters, digits, dots, hyphens and underscores")
}

fn gateway_url(text: &str) -> Result<String, &'static str> {
    let url = text.trim_end_matches('/');
    let host = url.strip_prefix("http://").or(url.strip_prefix("https://"));
    let plain = |c: char| c.is_ascii_alphanumeric() || ".-_:[]".contains(c);
    match host.is_some_and(|host| !host.is_empty() && host.chars().all(plain)) {
        true => Ok(url.to_owned()),
        false => Err("expected http://HOST[:PORT] or https://HOST[:PORT]"),
    }
}

//! `enfilade share`: buckets over SMB and NFS.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use clap::{Args, Subcommand};
use enfilade_admin::client::AdminClient;
use enfilade_admin::model::BucketAccess;
use enfilade_host::files::{self, Secrecy};
use enfilade_host::parse;
use enfilade_host::shell::quote;
use enfilade_meta::env::Env;
use http::Uri;
use serde_json::json;

use crate::AdminArgs;
use crate::commands::{client, print, say};
use crate::nas::mount::Policy;
use crate::nas::setup::{Setup, key_of};
use crate::share::access::{self, Key};
use crate::share::ganesha::Export;
use crate::share::{self, Protocol, Share, smb, systemd, volume};

/// Subcommands of `share`.
#[derive(Debug, Subcommand)]
pub enum ShareCommand {
    /// Serves a bucket over SMB, with Samba, until it is stopped.
    Smb(SmbArgs),
    /// Serves a bucket over NFS until it is stopped: with NFS-Ganesha for --nas, or else rclone.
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
    /// Folder for the share's credentials, and its cache or volume [default: under
    /// ~/.local/state/enfilade].
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Writes a systemd unit into this folder instead of serving.
    #[arg(long, value_name = "DIR", num_args = 0..=1, default_missing_value = UNITS)]
    systemd: Option<PathBuf>,
    /// Serves a NAS volume in --dir: a real file system, whose cold data is in the bucket.
    #[arg(long)]
    nas: bool,
    #[command(flatten)]
    policy: Policy,
    #[command(flatten)]
    admin: AdminArgs,
}

pub(crate) const UNITS: &str = "/etc/systemd/system";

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
    /// Accepts writes. Without --nas they are acknowledged before they are durable; see
    /// docs/guides/nas.md.
    #[arg(long)]
    writable: bool,
    #[command(flatten)]
    export: Export,
}

/// Runs `enfilade share`.
pub(crate) async fn run(command: ShareCommand) -> Result<()> {
    match command {
        ShareCommand::Smb(args) => {
            let password = args.password_file.as_deref().map(password).transpose()?;
            let login = (args.user, password);
            set_up(
                (Protocol::Smb, Export::default()),
                args.share,
                !args.read_only,
                login,
            )
            .await
        }
        ShareCommand::Nfs(args) => {
            set_up(
                (Protocol::Nfs, args.export),
                args.share,
                args.writable,
                Default::default(),
            )
            .await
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
            ensure!(
                !users.is_empty(),
                "bucket {bucket} has no shares. For those with --nas, see `enfilade nas list`"
            );
            print(&admin, &json!({"bucket": bucket, "users": users}), || {
                format!("revoked the shares of {bucket}: {}\n", users.join(", "))
            })
        }
    }
}

async fn set_up(
    (protocol, export): (Protocol, Export),
    args: ShareArgs,
    writable: bool,
    (smb_user, password): (String, Option<String>),
) -> Result<()> {
    ensure!(
        args.nas || args.policy == Policy::default(),
        "the flags of a NAS volume need --nas"
    );
    args.policy.settings()?;
    protocol.check_programs(args.nas)?;
    let (client, bucket) = (client(&args.admin)?, &args.bucket);
    // Only a writable volume creates its bucket.
    if !(args.nas && writable) {
        client
            .get::<BucketAccess>(&format!("buckets/{bucket}/access"))
            .await?;
    }
    let folder = match &args.dir {
        Some(folder) => folder.clone(),
        None if args.nas => share::default_folder("nas", bucket)?,
        None => share::default_folder(protocol.name(), bucket)?,
    };
    let (folder, _lock) = share::lock_folder(&folder)?;
    let kept = Share::load(&folder)?;
    // The cache may hold writes to that bucket. A volume serves either protocol.
    let is_same =
        |kept: &Share| kept.nas.is_some() == args.nas && (args.nas || kept.protocol == protocol);
    ensure!(
        (kept.iter()).all(|kept| kept.bucket == *bucket && is_same(kept)),
        "{} belongs to another share: choose another folder with --dir",
        folder.display()
    );
    let (s3, key) = identify(&client, &args, (&folder, kept), writable).await?;
    let share = Share {
        protocol,
        bucket: bucket.clone(),
        listen: listen_address(protocol, args.listen)?,
        writable,
        ca_cert: trusted_file(&client, &s3, &folder).await?,
        s3,
        key,
        smb_user,
        nas: args.nas.then(|| args.policy.clone()),
        export,
    };
    share.save(&folder)?;
    if !args.nas {
        access::grant(&client, &share.key.user, bucket, writable).await?;
    }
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

/// The absolute path of the client's `--ca-cert`, unless it holds only the cluster's `authorities`.
pub(crate) fn foreign_certificates(
    client: &AdminClient,
    authorities: &str,
) -> Result<Option<PathBuf>> {
    let Some(file) = client.ca_file() else {
        return Ok(None);
    };
    let is_foreign = !authorities.contains(&enfilade_crypto::tls::client::read(file)?);
    let path = is_foreign.then(|| std::path::absolute(file)).transpose();
    path.context("cannot resolve the path of --ca-cert")
}

/// The file with the certificates by which the server of a share trusts the gateway `s3`.
async fn trusted_file(client: &AdminClient, s3: &str, folder: &Path) -> Result<Option<PathBuf>> {
    let authorities = client.authorities().await?;
    let foreign = foreign_certificates(client, &authorities)?;
    if authorities.is_empty() || !s3.starts_with("https") {
        return Ok(foreign);
    }
    let text = enfilade_crypto::tls::client::bundle(foreign.as_deref())? + &authorities;
    let file = folder.join("ca.crt");
    files::replace(&file, text.as_bytes(), Secrecy::Public)?;
    Ok(Some(file))
}

/// The gateway and the key of a share. For a NAS volume, this sets the volume up.
async fn identify(
    client: &AdminClient,
    args: &ShareArgs,
    (folder, kept): (&Path, Option<Share>),
    writable: bool,
) -> Result<(String, Key)> {
    let (bucket, s3) = (args.bucket.as_str(), args.s3.as_deref());
    if args.nas {
        let force = false;
        let opts_in = false;
        let setup = Setup {
            client,
            bucket,
            s3,
            force,
            opts_in,
        };
        let config = setup
            .init(&folder.join(volume::BACKING), !writable, false)
            .await?;
        return Ok((config.s3.clone(), key_of(&config)));
    }
    let found: BucketAccess = client.get(&format!("buckets/{bucket}/access")).await?;
    let s3 = s3.map_or_else(|| own_gateway(client, &found), |url| Ok(url.to_owned()))?;
    let owner = (found.account.as_str(), access::USER_PREFIX);
    Ok((
        s3,
        access::key(client, owner, kept.map(|kept| kept.key)).await?,
    ))
}

/// The gateway in the process that `client` talks to, under the same host name.
pub(crate) fn own_gateway(client: &AdminClient, found: &BucketAccess) -> Result<String> {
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
        Protocol::Nfs if share.nas.is_some() => {
            format!("  mount -t nfs4 -o port={port} {ip}:/ DIR\n")
        }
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

pub(crate) fn bucket_name(text: &str) -> Result<String, &'static str> {
    let Ok(name) = parse::bucket(text);
    plain_name(&name, ".-").ok_or("expected the name of a bucket, without a prefix")
}

fn login_name(text: &str) -> Result<String, &'static str> {
    plain_name(text, "._-").ok_or("use letters, digits, dots, hyphens and underscores")
}

pub(crate) fn gateway_url(text: &str) -> Result<String, &'static str> {
    let url = text.trim_end_matches('/');
    let host = url.strip_prefix("http://").or(url.strip_prefix("https://"));
    let plain = |c: char| c.is_ascii_alphanumeric() || ".-_:[]".contains(c);
    match host.is_some_and(|host| !host.is_empty() && host.chars().all(plain)) {
        true => Ok(url.to_owned()),
        false => Err("expected http://HOST[:PORT] or https://HOST[:PORT]"),
    }
}

//! SMB by a private Samba instance that serves an s3fs mount or a NAS volume. It shares no state
//! with a Samba that the machine may already run.

use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use enfilade_host::files::{self, Secrecy};
use enfilade_meta::env::Env;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use super::programs::{self, Servers};
use super::{Share, check_path, password_file};

fn samba(program: &str) -> Result<Command> {
    programs::find(program, "the package samba").map(programs::command)
}

fn fusermount() -> Result<PathBuf> {
    let find = |name| programs::find(name, "the package fuse3");
    find("fusermount3").or_else(|error| find("fusermount").map_err(|_| error))
}

pub(super) fn check_programs() -> Result<()> {
    samba("smbd")?;
    samba("pdbedit")?;
    programs::find("s3fs", "the package s3fs")?;
    fusermount().map(drop)
}

/// Checks for what a NAS volume needs: the modules that keep named streams and Windows ACLs.
pub(super) fn check_samba_with_modules() -> Result<()> {
    samba("pdbedit")?;
    let build = samba("smbd")?.as_std_mut().arg("--build-options").output();
    let build = String::from_utf8_lossy(&build.context("cannot run smbd")?.stdout).into_owned();
    let modules = build
        .lines()
        .find_map(|line| line.trim().strip_prefix("MODULESDIR: "));
    let has = |folder, name| Path::new(folder).join(format!("vfs/{name}.so")).exists();
    ensure!(
        modules.is_none_or(|folder| ["streams_xattr", "fruit"].iter().all(|it| has(folder, it))),
        "cannot run the share: Samba lacks streams_xattr or fruit. Install the package \
         samba-vfs-modules"
    );
    Ok(())
}

/// Configures Samba, and returns the command that starts it.
pub(super) async fn server(
    share: &Share,
    folder: &Path,
    runtime: &RuntimeFolder,
) -> Result<Command> {
    let mut smbd = samba("smbd")?;
    smbd.args(["--foreground", "--no-process-group", "--debug-stdout"]);
    smbd.arg("--configfile")
        .arg(configure(share, folder, &runtime.0).await?);
    Ok(smbd)
}

pub(super) async fn serve(
    share: &Share,
    folder: &Path,
    ready: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let mount = folder.join("mount");
    // A killed s3fs leaves a dead mount behind.
    unmount(&mount).await?;
    files::make_folder(&mount)?;
    files::make_folder(&folder.join("cache"))?;
    let runtime = RuntimeFolder::create()?;
    let smbd = server(share, folder, &runtime).await?;
    let mut servers = Servers::new()?;
    let served = async {
        let mounted = async || is_mounted(&mount).await;
        servers.start("s3fs", s3fs(share, folder)?, mounted).await?;
        let listens = async || programs::listens(share.listen).await;
        servers.start("smbd", smbd, listens).await?;
        ready()?;
        servers.wait().await
    };
    let served = served.await;
    servers.stop().await;
    served.and(unmount(&mount).await)
}

/// A server's databases and sockets. A socket's path is limited to 108 bytes, so they cannot be in
/// the share's folder.
pub(super) struct RuntimeFolder(pub(super) PathBuf);

impl RuntimeFolder {
    pub(super) fn create() -> Result<Self> {
        let path = format!("/tmp/enfilade-smb-{:016x}", Env::real().random.next_u64());
        let created = std::fs::DirBuilder::new().mode(0o700).create(&path);
        created.with_context(|| format!("cannot create {path}"))?;
        Ok(Self(path.into()))
    }
}

impl Drop for RuntimeFolder {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// Writes Samba's configuration and its only account, which maps to the user of this process.
async fn configure(share: &Share, folder: &Path, runtime: &Path) -> Result<PathBuf> {
    check_path(folder)?;
    let id = Command::new("id").arg("-un").output().await;
    let id = id.context("cannot look up the name of the current user")?;
    let user = String::from_utf8_lossy(&id.stdout).trim().to_owned();
    let map = format!("{user} = {}\n", share.smb_user);
    files::replace(&runtime.join("users"), map.as_bytes(), Secrecy::Secret)?;
    let path = folder.join("smb.conf");
    let text = config(share, folder, runtime);
    files::replace(&path, text.as_bytes(), Secrecy::Secret)?;

    let file = password_file(folder);
    let password = files::read_if_there(&file)?.unwrap_or_default();
    let password = password.lines().next().filter(|line| !line.is_empty());
    let password = password.with_context(|| format!("{} holds no password", file.display()))?;
    let mut pdbedit = samba("pdbedit")?;
    pdbedit.args(["--create", "--password-from-stdin", "--user", &user]);
    pdbedit.arg("--configfile").arg(&path);
    pdbedit.stdin(Stdio::piped()).stdout(Stdio::null());
    let mut child = pdbedit.spawn().context("cannot start pdbedit")?;
    if let Some(mut input) = child.stdin.take() {
        // If pdbedit fails early, its status is the better error.
        let lines = format!("{password}\n{password}\n");
        let _ = input.write_all(lines.as_bytes()).await;
    }
    let status = child.wait().await.context("cannot wait for pdbedit")?;
    ensure!(
        status.success(),
        "cannot create the SMB account: pdbedit failed; see its log above"
    );
    Ok(path)
}

/// Without oplocks and leases, clients cannot defer a close, which is when s3fs uploads.
const S3FS_OPTIONS: &str = "oplocks = no
level2 oplocks = no
posix locking = no
ea support = no
store dos attributes = no
";

/// Resource forks go to `._` files, because an attribute is too small. Finder data stays a stream,
/// and the `._` files that clients write stay as they are. A listing opens no fork, which could
/// recall it.
const VOLUME_OPTIONS: &str = "vfs objects = fruit streams_xattr acl_xattr
fruit:resource = file
fruit:metadata = stream
fruit:veto_appledouble = no
fruit:convert_adouble = no
readdir_attr:aapl_rsize = no
";

fn config(share: &Share, folder: &Path, runtime: &Path) -> String {
    let (folder, runtime, bucket) = (folder.display(), runtime.display(), &share.bucket);
    let (ip, port) = (share.listen.ip(), share.listen.port());
    let interfaces = match ip.is_unspecified() {
        true => String::new(),
        false => {
            let bits = if ip.is_ipv4() { 8 } else { 64 };
            format!("interfaces = {ip}/{bits}\nbind interfaces only = yes\n")
        }
    };
    let (name, writable) = (share_name(bucket), share.writable);
    let (leases, options) = match share.nas {
        Some(_) => ("yes", VOLUME_OPTIONS),
        None => ("no", S3FS_OPTIONS),
    };
    format!(
        "# Written by `enfilade share` at every start.
[global]
server role = standalone server
smb ports = {port}
{interfaces}disable netbios = yes
server min protocol = SMB2_10
restrict anonymous = 2
username map = {runtime}/users
private dir = {runtime}
lock directory = {runtime}
state directory = {runtime}
cache directory = {runtime}
pid directory = {runtime}
ncalrpc dir = {runtime}/ncalrpc
log file = {folder}/samba.log
load printers = no
disable spoolss = yes
usershare path =
smb2 leases = {leases}
fruit:nfs_aces = no

[{name}]
path = {folder}/mount
writable = {writable}
strict sync = yes
{options}map archive = no
wide links = no
"
    )
}

/// The name under which clients see a bucket. Samba gives three section names a meaning.
pub(crate) fn share_name(bucket: &str) -> String {
    match bucket {
        "global" | "homes" | "printers" => format!("{bucket}_"),
        _ => bucket.to_owned(),
    }
}

fn s3fs(share: &Share, folder: &Path) -> Result<Command> {
    let mut command = programs::command(programs::find("s3fs", "the package s3fs")?);
    let (key, credentials) = (&share.key, folder.join("s3fs-credentials"));
    let line = format!("{}:{}\n", key.access_key, key.secret_key);
    files::replace(&credentials, line.as_bytes(), Secrecy::Secret)?;
    let (uid, gid) = (rustix::process::getuid(), rustix::process::getgid());
    // The share's user owns every file, including objects that were written over S3.
    let options = format!(
        "{},url={},passwd_file={},tmpdir={},uid={},gid={},umask=0077,use_path_request_style,\
         complement_stat,enable_content_md5,stat_cache_expire=5,connect_timeout=10",
        if share.writable { "rw" } else { "ro" },
        share.s3,
        credentials.display(),
        folder.join("cache").display(),
        uid.as_raw(),
        gid.as_raw(),
    );
    command.arg(&share.bucket).arg(folder.join("mount"));
    command.args(["-f", "-o", &options]);
    if let Some(file) = &share.ca_cert {
        command.env("CURL_CA_BUNDLE", file);
    }
    Ok(command)
}

/// Whether s3fs answers, which it does only after it has reached the bucket.
async fn is_mounted(mount: &Path) -> bool {
    let device = async |path: &Path| tokio::fs::metadata(path).await.map(|m| m.dev()).ok();
    let parent = device(mount.parent().unwrap_or(mount)).await;
    device(mount).await.is_some_and(|own| Some(own) != parent)
}

/// Detaches the mount, if there is one.
async fn unmount(mount: &Path) -> Result<()> {
    let mut command = programs::command(fusermount()?);
    let output = command.arg("-uqz").arg(mount).output().await;
    output.map(drop).context("cannot run fusermount")
}

//! Commands to a mounted volume: one line of JSON each way for each message, on a Unix socket that
//! only root can reach.

mod commands;
mod detach;
mod find;
mod past;
mod pins;
mod tree;

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, Result, bail, ensure};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::backing::STATE;
use crate::daemon::Stopper;
use crate::filesystem::{linux, unless_gone};
pub use crate::follower::Following;
use crate::fuse::BACKING_ATTRIBUTE;
use crate::history::PathState;
use crate::volume::Volume;

const SOCKET: &str = "control";

/// An operation on a path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Uploads the files.
    Premigrate,
    /// Uploads the files as new versions, even if the bucket has them.
    Renew,
    /// Uploads the files, and frees their data.
    Migrate,
    /// Downloads the stubs.
    Recall,
    /// Recalls the files, and keeps them local.
    Pin,
    /// Ends that.
    Unpin,
    /// Counts the files by state.
    Status,
    /// The same for each owner.
    Owners,
    /// Lists the bucket, uploads all files and writes a catalog.
    Sync,
    /// Verifies the objects of the files, and with `true` all their bytes.
    Check(bool),
    /// Makes the backing folder a plain folder again.
    Detach,
    /// Searches with this expression.
    Find(String),
    /// Lists the earlier states of a path, which need not exist.
    History,
    /// Brings back the state of a path at a time, in milliseconds of Unix time, under another path
    /// if one is given.
    Recover(u64, Option<OsString>),
}

/// The folders of a mounted volume.
pub(crate) struct Paths {
    pub(crate) backing: PathBuf,
    pub(crate) mount_point: PathBuf,
}

/// The node id of a folder, and a path below it.
type Address = (u64, Option<OsString>);

#[derive(Serialize, Deserialize)]
struct Request {
    command: Command,
    /// The node id of a folder.
    folder: u64,
    /// An entry of it that is no folder, or a path below it that need not exist; `None` for the
    /// whole tree.
    name: Option<OsString>,
    /// The destination of a recovery.
    #[serde(default)]
    to: Option<Address>,
}

/// A number of files and their bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Count {
    /// The files.
    pub files: u64,
    /// The sum of their sizes.
    pub bytes: u64,
}

/// The files of one user.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Owner {
    /// The user's name, if this server knows it.
    pub name: Option<String>,
    /// All of them.
    pub total: Count,
    /// By their state, and the pinned ones.
    pub files: BTreeMap<String, Count>,
}

impl Count {
    /// Counts a file.
    pub const fn add(&mut self, bytes: u64) {
        self.files += 1;
        self.bytes = self.bytes.saturating_add(bytes);
    }
}

/// A message of a running command.
#[derive(Debug, Serialize, Deserialize)]
pub enum Event {
    /// The name of a stage, its finished part and its total.
    Progress(String, Count, Count),
    /// A path below the mount point, and why the command has failed for it.
    Problem(String, String),
    /// The reason for a long wait.
    Waiting(String),
    /// The path of a match below the mount point, and its fields.
    Match(OsString, serde_json::Value),
}

#[derive(Serialize, Deserialize)]
enum Message {
    Event(Event),
    End(Result<Box<Report>, String>),
}

/// The result of a command.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Report {
    /// The files by their state or outcome.
    pub files: BTreeMap<String, Count>,
    /// The same for each owner, by user id. A file with several names counts once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owners: Option<BTreeMap<u32, Owner>>,
    /// The key and the version of a single file's last upload.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub object: Option<BTreeMap<String, String>>,
    /// The state of the whole volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<Health>,
    /// The states of a path, from the oldest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub states: Option<Vec<PathState>>,
    /// The time of the state that was recovered, in milliseconds of Unix time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovered_ms: Option<u64>,
    /// Remarks and next steps for the user.
    pub notes: Vec<String>,
}

/// The state of a volume.
#[derive(Debug, Serialize, Deserialize)]
pub struct Health {
    /// The bucket.
    pub bucket: String,
    /// Why the volume cannot follow the bucket.
    pub fault: Option<String>,
    /// The used bytes of the backing file system.
    pub used_bytes: u64,
    /// Its size.
    pub total_bytes: u64,
    /// Why the fill stays above the high watermark.
    pub space_fault: Option<String>,
    /// The files that wait for their upload.
    pub pending_files: u64,
    /// Those whose last upload has failed.
    #[serde(default)]
    pub failing_files: u64,
    /// The cause, for the oldest of them.
    #[serde(default)]
    pub upload_fault: Option<String>,
    /// Why the last catalog has failed.
    #[serde(default)]
    pub catalog_fault: Option<String>,
    /// Whether another server has taken the volume over.
    #[serde(default)]
    pub fenced: bool,
    /// The age of the oldest write that the bucket lacks.
    pub data_age_seconds: u64,
    /// The same for names and attributes.
    pub names_age_seconds: u64,
    /// Keys that have no file, with the reason.
    pub unusable_keys: BTreeMap<String, String>,
    /// How far a read-only volume has followed the bucket's writer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub following: Option<Following>,
    /// The events that the access log has lost since the mount.
    #[serde(default)]
    pub audit_drops: u64,
}

/// The path of the socket through an open folder, because an address has at most 108 bytes.
fn address(backing: &Path) -> std::io::Result<(File, PathBuf)> {
    let state = File::open(backing.join(STATE))?;
    let path = linux::link(&state).join(SOCKET);
    Ok((state, path))
}

fn write_line(mut to: &UnixStream, message: &impl Serialize) -> Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    Ok(to.write_all(&line)?)
}

/// The nearest folder that exists on the way to a path, and the rest of the path. The last name is
/// not followed if it is a link.
fn nearest_folder(path: &Path) -> std::io::Result<(PathBuf, PathBuf)> {
    let path = std::path::absolute(path)?;
    let is_link = path.is_symlink();
    for above in path.ancestors().skip(is_link.into()) {
        match fs::canonicalize(above) {
            Ok(folder) if folder.is_dir() => {
                return Ok((folder, path.iter().skip(above.iter().count()).collect()));
            }
            Err(error) if error.raw_os_error() == Some(libc::ENOTCONN) => return Err(error),
            _ => {}
        }
    }
    Err(std::io::ErrorKind::NotFound.into())
}

/// The root of the mount that has a path.
pub fn mount_point(path: &Path) -> Result<PathBuf> {
    let path = fs::canonicalize(path).or_else(|_| nearest_folder(path).map(|it| it.0))?;
    let device = fs::metadata(&path)?.dev();
    let inside = path
        .ancestors()
        .take_while(|it| it.metadata().is_ok_and(|it| it.dev() == device));
    Ok(inside.last().unwrap_or(&path).to_owned())
}

/// The backing folder of the volume that has a path, and its address there.
fn resolve(path: &Path, must_exist: bool) -> Result<(Vec<u8>, Address)> {
    let shown = path.display();
    let found = match must_exist {
        true => fs::canonicalize(path).and_then(|path| nearest_folder(&path)),
        false => nearest_folder(path),
    };
    let (folder, rest) = match found {
        Err(error) if error.raw_os_error() == Some(libc::ENOTCONN) => {
            bail!("cannot reach {shown}: its daemon has ended; run `enfilade nas mount` again")
        }
        other => other.with_context(|| format!("cannot find {shown}"))?,
    };
    let opened = linux::open(folder).with_context(|| format!("cannot open {shown}"))?;
    let backing = opened.attribute(BACKING_ATTRIBUTE.as_ref()).ok().flatten();
    let backing = backing.with_context(|| {
        format!("{shown} is not in a mounted NAS volume: give a path below its mount point")
    })?;
    let name = Some(rest.into_os_string()).filter(|name| !name.is_empty());
    Ok((backing, (opened.stat()?.inode, name)))
}

/// Runs a command on a path of a mounted volume, and passes its events to `listen`.
pub fn call(
    path: &Path,
    command: Command,
    listen: &mut dyn FnMut(Event) -> Result<()>,
) -> Result<Report> {
    let shown = path.display();
    ensure!(
        rustix::process::geteuid().is_root(),
        "cannot manage {shown}: that needs root; use sudo"
    );
    let is_past = matches!(command, Command::History | Command::Recover(..));
    let (backing, (folder, name)) = resolve(path, !is_past)?;
    let mut to = None;
    if let Command::Recover(_, Some(destination)) = &command {
        let (other, found) = resolve(destination.as_ref(), false)?;
        ensure!(
            other == backing,
            "cannot recover {shown} into another volume: give --to a path in the same mount"
        );
        to = Some(found);
    }
    let backing = Path::new(OsStr::from_bytes(&backing));
    let connect = || address(backing).and_then(|(_state, path)| UnixStream::connect(path));
    let daemon = connect().with_context(|| format!("cannot reach the daemon of {shown}"))?;
    write_line(
        &daemon,
        &Request {
            command,
            folder,
            name,
            to,
        },
    )?;
    for line in BufReader::new(&daemon).lines().map_while(Result::ok) {
        match serde_json::from_str(&line).context("the daemon is of another release: restart it")? {
            Message::Event(event) => listen(event)?,
            Message::End(result) => return result.map(|it| *it).map_err(anyhow::Error::msg),
        }
    }
    bail!("the daemon of {shown} ended during the command: mount it again, and repeat the command")
}

pub(crate) fn listen(volume: &Volume, paths: &Paths) -> Result<UnixListener> {
    let bind = || {
        let (_state, path) = address(&paths.backing)?;
        unless_gone(fs::remove_file(&path))?;
        UnixListener::bind(&path).or_else(|_| {
            volume.keep_ballast(false);
            UnixListener::bind(&path)
        })
    };
    bind().context("cannot create the control socket of the volume")
}

/// A running command.
struct Session<'a> {
    volume: &'a Volume,
    client: Mutex<&'a UnixStream>,
    report: Mutex<Report>,
}

impl Session<'_> {
    /// Fails if the client has gone, which cancels the command.
    fn send(&self, event: Event) -> Result<()> {
        write_line(&self.client.lock(), &Message::Event(event))
    }

    fn count(&self, label: &str, bytes: u64) {
        let mut report = self.report.lock();
        report.files.entry(label.to_owned()).or_default().add(bytes);
    }
}

pub(crate) fn serve(
    volume: &Arc<Volume>,
    listener: &UnixListener,
    paths: &Paths,
    stopper: &Stopper,
) -> Result<()> {
    std::thread::scope(|scope| {
        for client in listener.incoming().flatten() {
            scope.spawn(move || {
                let session = Session {
                    volume,
                    client: Mutex::new(&client),
                    report: Mutex::default(),
                };
                let mut is_unmounted = false;
                let mut run = || {
                    let line = BufReader::new(&client)
                        .lines()
                        .next()
                        .unwrap_or(Ok(String::new()))?;
                    match serde_json::from_str::<Request>(&line)? {
                        Request {
                            command: Command::Detach,
                            folder,
                            name,
                            ..
                        } => {
                            ensure!(
                                folder == 1 && name.is_none(),
                                "cannot detach a part of a volume: give its mount point"
                            );
                            session.detach(paths, &mut is_unmounted)
                        }
                        request => session.run(request),
                    }
                };
                let result = run().map_err(|error| format!("{error:#}"));
                let end = result.clone().map(|()| session.report.into_inner().into());
                let _ = write_line(&client, &Message::End(end));
                if is_unmounted {
                    stopper.stop(result.map_err(anyhow::Error::msg));
                }
            });
        }
    });
    Ok(())
}

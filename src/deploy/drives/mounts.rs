//! The mounts of this host: the current ones, and those in /etc/fstab.

use std::ffi::OsString;
use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write as _};
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::{FileExt as _, FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use enfilade_host::files;
use enfilade_meta::file_lock::FileLock;

pub(in crate::deploy) const FSTAB: &str = "/etc/fstab";
const MOUNTINFO: &str = "/proc/self/mountinfo";

/// A mounted file system.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::deploy) struct Mount {
    /// The device number of the file system, which bind mounts and subvolumes share.
    pub(in crate::deploy) device: u64,
    pub(in crate::deploy) folder: PathBuf,
}

/// A line of /etc/fstab.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::deploy) struct Entry {
    /// The path of a device, or a tag such as `UUID=...`.
    pub(in crate::deploy) source: PathBuf,
    pub(in crate::deploy) folder: PathBuf,
    pub(in crate::deploy) options: String,
}

impl Entry {
    /// The number of the block device that the line names, if that is present.
    pub(in crate::deploy) fn device(&self) -> Option<u64> {
        let source = self.source.to_str()?;
        let path = match source.split_once('=').filter(|_| !source.starts_with('/')) {
            Some((tag, name)) => format!(
                "/dev/disk/by-{}/{}",
                tag.to_lowercase(),
                name.trim_matches('"')
            ),
            None => source.to_owned(),
        };
        let found = fs::metadata(path).ok()?;
        found.file_type().is_block_device().then(|| found.rdev())
    }

    pub(in crate::deploy) fn has_option(&self, name: &str) -> bool {
        self.options.split(',').any(|option| option == name)
    }
}

/// A snapshot of both tables.
#[derive(Debug)]
pub(in crate::deploy) struct Mounts {
    pub(in crate::deploy) current: Vec<Mount>,
    pub(in crate::deploy) at_boot: Vec<Entry>,
}

impl Mounts {
    /// # Errors
    /// When a table cannot be read. A missing /etc/fstab is empty.
    pub(in crate::deploy) fn read() -> Result<Self> {
        let current = fs::read(MOUNTINFO).with_context(|| format!("cannot read {MOUNTINFO}"))?;
        let at_boot = match fs::read(FSTAB) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            read => read.with_context(|| format!("cannot read {FSTAB}"))?,
        };
        Ok(Self::parse(&current, &at_boot))
    }

    pub(in crate::deploy) fn parse(mountinfo: &[u8], fstab: &[u8]) -> Self {
        let mount = |fields: Vec<&[u8]>| {
            let (major, minor) = str::from_utf8(fields.get(2)?).ok()?.split_once(':')?;
            Some(Mount {
                device: rustix::fs::makedev(major.parse().ok()?, minor.parse().ok()?),
                folder: unescape(fields.get(4)?),
            })
        };
        let entry = |fields: Vec<&[u8]>| match fields[..] {
            [source, folder, ..] if !source.starts_with(b"#") => Some(Entry {
                source: unescape(source),
                folder: unescape(folder),
                options: String::from_utf8_lossy(fields.get(3).unwrap_or(&&[][..])).into_owned(),
            }),
            _ => None,
        };
        Self {
            current: rows(mountinfo).filter_map(mount).collect(),
            at_boot: rows(fstab).filter_map(entry).collect(),
        }
    }

    /// The line of /etc/fstab for `folder`.
    pub(in crate::deploy) fn entry(&self, folder: &Path) -> Option<&Entry> {
        self.at_boot.iter().find(|entry| entry.folder == folder)
    }

    /// The topmost mount whose mount point is `folder`.
    pub(in crate::deploy) fn at(&self, folder: &Path) -> Option<&Mount> {
        self.current.iter().rfind(|mount| mount.folder == folder)
    }
}

/// /etc/fstab, locked against other Enfilade commands until dropped.
pub(in crate::deploy) struct Fstab {
    path: PathBuf,
    file: FileLock,
}

impl Fstab {
    /// # Errors
    /// When the file cannot be opened for writing, or another process has locked it.
    pub(in crate::deploy) fn lock(path: &Path) -> Result<Self> {
        let mut options = OpenOptions::new();
        let file = options.append(true).create(true).mode(0o644).open(path);
        let file = file.with_context(|| format!("cannot open {}", path.display()))?;
        let file = FileLock::acquire(file).with_context(|| {
            let path = path.display();
            format!("cannot lock {path}; wait for the other command that is formatting drives")
        })?;
        let path = path.to_owned();
        Ok(Self { path, file })
    }

    /// Durably adds a mount that does not hold up a boot when its device is missing.
    ///
    /// The line is appended in one write. Replacing the file would lose its owner and security
    /// label, and fails if it is a bind mount.
    ///
    /// # Errors
    /// When the file cannot be written. It then keeps its old content.
    pub(in crate::deploy) fn add(
        &mut self,
        (kind, uuid): (&str, &str),
        folder: &Path,
        is_remote: bool,
    ) -> Result<()> {
        let failed = || format!("cannot add a mount to {}", self.path.display());
        let old = fs::read(&self.path).with_context(failed)?;
        let separator = match old.last() {
            None | Some(b'\n') => "",
            Some(_) => "\n",
        };
        let folder = folder.to_string_lossy();
        let folder = folder.replace('\\', r"\134").replace(' ', r"\040");
        // Without this option, systemd may stop the network before it unmounts the device.
        let network = if is_remote { ",_netdev" } else { "" };
        let line = format!("{separator}UUID={uuid} {folder} {kind} nofail,noatime{network} 0 0\n");
        let written = (&*self.file).write_all(line.as_bytes());
        if let Err(error) = written.and_then(|()| self.file.sync_all()) {
            let _ = self.file.set_len(old.len() as u64);
            return Err(error).with_context(failed);
        }
        files::sync_folder(self.path.parent().unwrap_or(Path::new("."))).with_context(failed)
    }

    /// Durably turns the lines for `folder` into comments. One byte changes in each, so a crash
    /// cannot tear the file.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub(in crate::deploy) fn retire(&mut self, folder: &Path) -> Result<()> {
        let attempt = || {
            let (table, mut offset) = (fs::read(&self.path)?, 0);
            let file = OpenOptions::new().write(true).open(&self.path)?;
            for line in table.split_inclusive(|byte| *byte == b'\n') {
                if Mounts::parse(b"", line).entry(folder).is_some() {
                    file.write_all_at(b"#", offset)?;
                }
                offset += line.len() as u64;
            }
            file.sync_all()
        };
        attempt().with_context(|| format!("cannot remove a mount from {}", self.path.display()))
    }
}

fn rows(table: &[u8]) -> impl Iterator<Item = Vec<&[u8]>> {
    table.split(|byte| *byte == b'\n').map(|line| {
        let fields = line.split(|byte| matches!(byte, b' ' | b'\t'));
        fields.filter(|field| !field.is_empty()).collect()
    })
}

/// Decodes the octal escapes that both tables use, such as `\040` for a space.
fn unescape(mut field: &[u8]) -> PathBuf {
    let mut bytes = Vec::new();
    while let Some((&first, rest)) = field.split_first() {
        let digits = rest.get(..3).filter(|_| first == b'\\');
        let code = digits.and_then(|it| u8::from_str_radix(str::from_utf8(it).ok()?, 8).ok());
        bytes.push(code.unwrap_or(first));
        field = &rest[code.map_or(0, |_| 3)..];
    }
    OsString::from_vec(bytes).into()
}

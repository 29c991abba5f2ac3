//! Gives a blank device an XFS file system and a permanent mount, in steps that can be resumed.
//!
//! 1. Choose a UUID, and create the marker `UUID.formatting` in the mount root.
//! 2. Run mkfs.xfs with that UUID.
//! 3. Add the file system to /etc/fstab, with the mount point `UUID` in the mount root.
//! 4. Remove the marker, and mount the file system.
//!
//! At every step, the marker or the fstab entry proves that this host made the file system. A label
//! would not: another host may have mounted the same device over NVMe-oF.

use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use enfilade_host::{files, shell};
use enfilade_meta::env::Env;
use rustix::fs::{Access, access};

use super::device::{Device, Signature, program, run};
use super::mounts::{Entry, FSTAB, Fstab, Mounts};
use super::{ensure_plain, nearest_existing, printable};

const LABEL: &str = "enfilade";
const MARKER_EXTENSION: &str = "formatting";

/// The offset of `sb_inprogress` in an XFS superblock. mkfs.xfs clears this byte last.
const XFS_IN_PROGRESS: u64 = 126;

/// The progress of a device towards a mounted file system.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Stage {
    Blank,
    /// mkfs.xfs was interrupted while it made the file system with this UUID.
    Partial(String),
    /// The file system with this UUID is complete, but not in /etc/fstab.
    Formatted(String),
    /// /etc/fstab mounts the file system at this folder, but it is not mounted now.
    Listed(PathBuf),
    Mounted(PathBuf),
}

impl Stage {
    /// Probes a device. Changes nothing.
    ///
    /// # Errors
    /// When the device is in use, has a signature that this module did not write on this host, or
    /// cannot be probed.
    pub(super) fn of(device: &Device, mounts: &Mounts, root: &Path) -> Result<Self> {
        let signatures = device.signatures()?;
        let stage = match &signatures[..] {
            [] => Some(Self::Blank),
            [only] if only.kind == "xfs" => match &only.uuid {
                Some(uuid) => Self::of_xfs(device, uuid, mounts, root)?,
                None => None,
            },
            _ => None,
        };
        if let Some(Self::Mounted(folder)) = stage {
            return Ok(Self::Mounted(folder));
        }
        if let Some(mount) = mounts.current.iter().find(|it| it.device == device.number) {
            let folder = printable(&mount.folder.to_string_lossy());
            bail!("is in use: it is mounted at {folder}; list its mount point, or leave it out");
        }
        let Some(stage) = stage else {
            let mut kinds: Vec<&str> = signatures.iter().map(|it| it.kind.as_str()).collect();
            kinds.dedup();
            let advice = match signatures
                .iter()
                .any(|it| it.label.as_deref() == Some(LABEL))
            {
                true => {
                    " of an Enfilade drive; to keep its data, stop the host that used it, \
                         mount it and list its mount point. Otherwise,"
                }
                false => ";",
            };
            bail!(
                "has a signature ({}){advice} leave it out or, if no host needs its data, erase \
                 it with `wipefs --all {}`",
                kinds.join(", "),
                shell::quote(&device.path)
            );
        };
        device.ensure_available()?;
        let sources = mounts.at_boot.iter().map(|entry| &entry.source);
        let mut paths = sources.filter(|source| source.starts_with("/dev"));
        ensure!(
            !paths.any(|path| fs::canonicalize(path).is_ok_and(|path| path == device.path)),
            "is listed in {FSTAB}; remove that line, or leave the device out"
        );
        Ok(stage)
    }

    /// Returns `None` for a file system that was made in another way or on another host.
    fn of_xfs(device: &Device, uuid: &str, mounts: &Mounts, root: &Path) -> Result<Option<Self>> {
        let source = PathBuf::from(format!("UUID={uuid}"));
        let mut entries = mounts.at_boot.iter();
        if let Some(entry) = entries.find(|entry| entry.source == source) {
            let folder = entry.folder.clone();
            if !folder.ends_with(uuid) {
                return Ok(None);
            }
            ensure_plain(&folder)?;
            return match mounts.at(&folder) {
                None => Ok(Some(Self::Listed(folder))),
                Some(mount) if mount.device == device.number => Ok(Some(Self::Mounted(folder))),
                Some(_) => bail!(
                    "belongs at {}, where another device is mounted; leave it out",
                    folder.display()
                ),
            };
        }
        if device.adopted.as_deref() == Some(uuid) {
            return Ok(Some(Self::Formatted(uuid.to_owned())));
        }
        if !marker(root, uuid).exists() {
            return Ok(None);
        }
        let mut in_progress = [0];
        File::open(&device.path)
            .and_then(|file| file.read_exact_at(&mut in_progress, XFS_IN_PROGRESS))
            .context("cannot read the device")?;
        Ok(Some(match in_progress {
            [0] => Self::Formatted(uuid.to_owned()),
            _ => Self::Partial(uuid.to_owned()),
        }))
    }

    pub(super) fn needs_mkfs(&self) -> bool {
        matches!(self, Self::Blank | Self::Partial(_))
    }
}

/// Formats and mounts devices. Only one exists on a host at a time.
pub(super) struct Formatter<'a> {
    root: &'a Path,
    fstab: Fstab,
}

impl<'a> Formatter<'a> {
    /// Checks the programs and permissions that formatting needs. Changes nothing.
    ///
    /// # Errors
    /// When one of them is missing.
    pub(super) fn check(root: &Path) -> Result<()> {
        ensure!(
            rustix::process::geteuid().is_root(),
            "cannot format and mount devices: run as root"
        );
        run(program("mkfs.xfs").arg("-V"), "xfsprogs")?;
        run(program("mount").arg("--version"), "mount")?;
        let parent = nearest_existing(root);
        ensure!(
            parent.is_dir(),
            "cannot mount devices under {}: it is not a folder; choose another --mount-root",
            parent.display()
        );
        for path in [parent, nearest_existing(Path::new(FSTAB))] {
            access(path, Access::WRITE_OK).with_context(|| {
                let path = path.display();
                format!("cannot write {path}; mount the drives yourself, and list the mount points")
            })?;
        }
        Ok(())
    }

    /// # Errors
    /// When another command is formatting drives.
    pub(super) fn lock(root: &'a Path) -> Result<Self> {
        let fstab = Fstab::lock(Path::new(FSTAB))?;
        Ok(Self { root, fstab })
    }

    /// Takes a device through the steps that remain after `checked`, and returns its mount point.
    ///
    /// # Errors
    /// When the device is no longer at that stage, or a step fails.
    pub(super) fn complete(&mut self, device: &Device, checked: &Stage) -> Result<PathBuf> {
        // First, so that no other host can change the device after it was probed.
        let is_adopted = device.adopted.is_some();
        let is_guarded = super::sharing::reserve_or_warn(&device.path, device.number, is_adopted)?;
        ensure!(
            is_guarded || !is_adopted,
            "its target offers no reservations, so its former host may still be writing to it; \
             switch that host off or run `enfilade drive release` there, mount the device \
             yourself, and list its mount point"
        );
        let mut stage = Stage::of(device, &Mounts::read()?, self.root)?;
        ensure!(
            stage == *checked,
            "the device changed after it was checked; run the command again"
        );
        loop {
            stage = match stage {
                Stage::Blank => {
                    let uuid = new_uuid();
                    make_public_folder(self.root)?;
                    files::replace(&marker(self.root, &uuid), b"", files::Secrecy::Public)?;
                    mkfs(device, uuid, &[])?
                }
                Stage::Partial(uuid) => mkfs(device, uuid, &["-f"])?,
                Stage::Formatted(uuid) => {
                    let folder = self.root.join(&uuid);
                    make_public_folder(&folder)?;
                    self.fstab
                        .add(("xfs", &uuid), &folder, device.is_remote())?;
                    Stage::Listed(folder)
                }
                Stage::Listed(folder) => mount(device, folder)?,
                Stage::Mounted(folder) => return Ok(folder),
            };
        }
    }
}

/// Makes /etc/fstab mount at `folder` what is mounted there now. Does nothing for a folder that is
/// not the mount point of a block device with a UUID.
///
/// # Errors
/// When the device cannot be probed, or the file cannot be written.
pub(in crate::deploy) fn make_permanent(folder: &Path) -> Result<()> {
    let mounts = Mounts::read()?;
    let Some(number) = mounts.at(folder).map(|mount| mount.device) else {
        return Ok(());
    };
    let (major, minor) = (rustix::fs::major(number), rustix::fs::minor(number));
    let name = fs::canonicalize(format!("/sys/dev/block/{major}:{minor}")).unwrap_or_default();
    let Some(path) = name.file_name().map(|name| Path::new("/dev").join(name)) else {
        return Ok(());
    };
    let device = Device::new(path, number);
    let signatures = device.signatures()?;
    let [
        Signature {
            kind,
            uuid: Some(uuid),
            ..
        },
    ] = &signatures[..]
    else {
        return Ok(());
    };
    let is_current = |entry: &Entry| {
        entry.device() == Some(number) || entry.source == Path::new(&format!("UUID={uuid}"))
    };
    if mounts.entry(folder).is_some_and(is_current) {
        return Ok(());
    }
    let mut fstab = Fstab::lock(Path::new(FSTAB))?;
    fstab.retire(folder)?;
    fstab.add((kind, uuid), folder, device.is_remote())?;
    report(&format!("added {} to {FSTAB}", folder.display()));
    Ok(())
}

/// Without `-f`, mkfs.xfs makes its own check for signatures.
fn mkfs(device: &Device, uuid: String, flags: &[&str]) -> Result<Stage> {
    report(&format!("formatting {} with XFS", device.path.display()));
    let mut mkfs = program("mkfs.xfs");
    mkfs.args(flags).args(["-q", "-L", LABEL, "-m"]);
    mkfs.arg(format!("uuid={uuid}")).arg(&device.path);
    run(&mut mkfs, "xfsprogs")?;
    Ok(Stage::Formatted(uuid))
}

fn mount(device: &Device, folder: PathBuf) -> Result<Stage> {
    make_public_folder(&folder)?;
    // The marker permits `mkfs.xfs -f`, so it must be gone before the file system can hold data.
    let marker = folder.with_extension(MARKER_EXTENSION);
    match fs::remove_file(&marker) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| files::sync_folder(nearest_existing(&marker))),
    }
    .with_context(|| format!("cannot remove {}", marker.display()))?;
    let shown = folder.display();
    let mut entries = fs::read_dir(&folder).with_context(|| format!("cannot list {shown}"))?;
    ensure!(
        entries.next().is_none(),
        "a mount would hide the files in {shown}; move them away"
    );
    let mut mount = program("mount");
    mount.args(["-t", "xfs", "-o", "noatime"]);
    run(mount.arg(&device.path).arg(&folder), "mount")?;
    report(&format!("mounted {} at {shown}", device.path.display()));
    Ok(Stage::Mounted(folder))
}

fn marker(root: &Path, uuid: &str) -> PathBuf {
    root.join(uuid).with_extension(MARKER_EXTENSION)
}

/// Durably creates a folder and its ancestors so that a node of any user can pass through them.
fn make_public_folder(folder: &Path) -> Result<()> {
    let missing: Vec<&Path> = folder.ancestors().take_while(|it| !it.exists()).collect();
    files::make_folder(folder)?;
    for made in missing {
        fs::set_permissions(made, fs::Permissions::from_mode(0o755))
            .with_context(|| format!("cannot set the permissions of {}", made.display()))?;
    }
    Ok(())
}

/// A random (version 4) UUID.
fn new_uuid() -> String {
    let bits = Env::real().random.next_u128();
    let bits = (bits & !((0xf << 76) | (0x3 << 62))) | (0x4 << 76) | (0x2 << 62);
    let mut text = format!("{bits:032x}");
    for position in [20, 16, 12, 8] {
        text.insert(position, '-');
    }
    text
}

/// Prints progress. A closed terminal must not interrupt the work.
pub(in crate::deploy) fn report(line: &str) {
    let _ = writeln!(std::io::stderr(), "{line}");
}

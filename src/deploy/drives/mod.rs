//! Turns `--drives` into folders that a node can serve.
//!
//! [`check`] examines every path and changes nothing, so one refused path leaves all the others
//! untouched. [`Selection::prepare`] then formats and mounts the block devices.

pub(super) mod device;
mod folder;
pub(super) mod format;
pub(super) mod mounts;
pub(crate) mod pattern;
pub(super) mod sharing;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use enfilade_admin::model;
use enfilade_admin::model::states::DriveStatus;
use enfilade_host::hardware::Sysfs;
use enfilade_placement::units::ByteSize;
use enfilade_placement::{ClusterId, DriveId};

use crate::role::DRIVE_CAPACITY_MIN;
use device::Device;
use format::{Formatter, Stage};
use mounts::Mounts;

/// The flags that select the drives of an enclosure.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct DriveArgs {
    /// Empty mount points or blank block devices. Patterns may contain *, ? and [a-z].
    #[arg(long, value_name = "PATTERN", required = true, num_args = 1..)]
    pub(crate) drives: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) how: PrepareArgs,
    /// Capacity of each drive [default: the size of its file system].
    #[arg(long, value_name = "SIZE")]
    pub(crate) drive_capacity: Option<ByteSize>,
}

/// The flags that say what may become a drive.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct PrepareArgs {
    /// Accepts empty folders that are not mount points, or that share a file system.
    #[arg(long)]
    pub(crate) allow_folders: bool,
    /// Accepts several namespaces of one NVMe device, and a target that another enclosure uses.
    #[arg(long)]
    pub(crate) allow_shared: bool,
    /// Formats blank block devices with XFS, mounts them, and adds them to /etc/fstab.
    #[arg(long)]
    pub(crate) format: bool,
    /// The folder under which --format mounts devices.
    #[arg(long, value_name = "FOLDER", default_value = "/mnt/enfilade")]
    pub(crate) mount_root: PathBuf,
}

/// A folder that is ready to be a drive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Drive {
    /// An absolute path in UTF-8, without symbolic links or control characters.
    pub(crate) folder: PathBuf,
    /// The identity that it already has. The folder is empty if there is none.
    pub(crate) existing: Option<(ClusterId, DriveId)>,
}

/// The drives that passed [`check`], in the order of the arguments.
#[derive(Debug)]
pub(crate) struct Selection {
    candidates: Vec<Candidate>,
    mount_root: PathBuf,
    resume: Option<ClusterId>,
}

#[derive(Debug)]
enum Candidate {
    Ready(Drive),
    Device(Device, Stage),
}

/// Expands the patterns and examines every path. Changes nothing.
///
/// A folder that already is a drive is accepted only if it belongs to the cluster `resume`, and a
/// device only if its file system is that of a drive in `known`.
///
/// # Errors
/// When any path is unsuitable. The message lists all of them.
pub(crate) fn check(
    args: &DriveArgs,
    resume: Option<ClusterId>,
    known: &[model::Drive],
) -> Result<Selection> {
    ensure!(
        args.drive_capacity
            .is_none_or(|size| size >= DRIVE_CAPACITY_MIN),
        "--drive-capacity must be at least {DRIVE_CAPACITY_MIN}"
    );
    let mut survey = Survey {
        args,
        resume,
        known,
        mounts: Mounts::read()?,
        mount_root: resolve("--mount-root", &args.how.mount_root)?,
        seen: BTreeSet::new(),
        claims: BTreeMap::new(),
    };
    let (mut candidates, mut refusals) = (Vec::new(), Vec::new());
    let mut refuse = |path: &Path, error: anyhow::Error| {
        refusals.push(printable(&format!("{}: {error:#}", path.display())));
    };
    for pattern in &args.drives {
        let paths = pattern::expand(pattern).map_err(|error| refuse(pattern, error));
        for path in paths.unwrap_or_default() {
            match survey.examine(&path) {
                Ok(candidate) => candidates.extend(candidate),
                Err(error) => refuse(&path, error),
            }
        }
    }
    ensure!(
        refusals.is_empty(),
        "cannot use these drives, so nothing was changed:\n  {}",
        refusals.join("\n  ")
    );
    let selection = Selection {
        candidates,
        mount_root: survey.mount_root,
        resume,
    };
    if selection.has_devices() {
        selection.ensure_outside("--mount-root", &args.how.mount_root)?;
        Formatter::check(&selection.mount_root)?;
    }
    Ok(selection)
}

impl Selection {
    /// Formats and mounts the block devices, and returns all drives. After a failure or an
    /// interruption, the same arguments continue the work.
    ///
    /// # Errors
    /// When a device has changed since the check, or cannot be formatted or mounted.
    pub(crate) fn prepare(mut self) -> Result<Vec<Drive>> {
        for drive in self.ready() {
            let number = drive.folder.metadata()?.dev();
            sharing::reserve_or_warn(&drive.folder, number, drive.existing.is_some())?;
        }
        if self.has_devices() {
            let mut formatter = Formatter::lock(&self.mount_root)?;
            // The content of an existing file system is visible only once it is mounted, and may
            // still be refused. These come first, so that a refusal precedes all formatting.
            let mut order: Vec<&mut Candidate> = self.candidates.iter_mut().collect();
            order.sort_by_key(|it| matches!(it, Candidate::Device(_, at) if at.needs_mkfs()));
            for candidate in order {
                let Candidate::Device(device, stage) = &*candidate else {
                    continue;
                };
                let drive = formatter
                    .complete(device, stage)
                    .and_then(|mounted| folder::examine(&mounted, self.resume))
                    .with_context(|| format!("cannot prepare {}", device.path.display()))?;
                *candidate = Candidate::Ready(drive);
            }
        }
        Ok(self.ready().cloned().collect())
    }

    /// The drives in `known` that are part of this selection.
    pub(crate) fn members<'a>(&self, known: &'a [model::Drive]) -> Vec<&'a model::Drive> {
        let member = |candidate: &Candidate| match candidate {
            Candidate::Ready(drive) => {
                let id = drive.existing?.1.to_string();
                known.iter().find(|one| one.id == id)
            }
            Candidate::Device(device, _) => with_file_system(known, device.adopted.as_ref()?),
        };
        self.candidates.iter().filter_map(member).collect()
    }

    /// Checks that these drives of `enclosure` share no hardware with each other or with `known`
    /// ones. See [`sharing::check`].
    pub(crate) fn ensure_independent(
        &self,
        how: &PrepareArgs,
        enclosure: Option<u32>,
        known: &[model::Drive],
    ) -> Result<()> {
        if how.allow_shared {
            return Ok(());
        }
        let mounts = Mounts::read()?;
        let describe = |candidate: &Candidate| {
            let (path, number) = match candidate {
                Candidate::Ready(drive) => (&drive.folder, mounts.at(&drive.folder)?.device),
                Candidate::Device(device, _) => (&device.path, device.number),
            };
            Some((
                path.display().to_string(),
                Sysfs::default().describe(number)?,
            ))
        };
        let new: Vec<_> = self.candidates.iter().filter_map(describe).collect();
        let members = self.members(known);
        sharing::check(
            &new,
            enclosure,
            known.iter().filter(|it| !members.contains(it)),
        )
    }

    /// Checks that the path of a flag, which need not exist, is not inside any drive.
    ///
    /// # Errors
    /// When it is, or cannot be resolved.
    pub(crate) fn ensure_outside(&self, flag: &str, path: &Path) -> Result<()> {
        let path = resolve(flag, path)?;
        if let Some(drive) = self.ready().find(|drive| path.starts_with(&drive.folder)) {
            bail!(
                "{flag} {} is inside the drive {}, which must stay empty; choose another path",
                path.display(),
                drive.folder.display()
            );
        }
        Ok(())
    }

    /// The drives' folders, and the folder in which devices would be mounted.
    pub(crate) fn folders(&self) -> impl Iterator<Item = &Path> {
        let mount_root = self.has_devices().then_some(self.mount_root.as_path());
        let folders = self.ready().map(|drive| drive.folder.as_path());
        folders.chain(mount_root)
    }

    fn ready(&self) -> impl Iterator<Item = &Drive> {
        self.candidates.iter().filter_map(|it| match it {
            Candidate::Ready(drive) => Some(drive),
            Candidate::Device(..) => None,
        })
    }

    fn has_devices(&self) -> bool {
        self.ready().count() < self.candidates.len()
    }
}

/// The state of one [`check`].
struct Survey<'a> {
    args: &'a DriveArgs,
    resume: Option<ClusterId>,
    known: &'a [model::Drive],
    mounts: Mounts,
    mount_root: PathBuf,
    /// The device and inode numbers of the paths so far. Block devices have no inode number here.
    seen: BTreeSet<(u64, Option<u64>)>,
    /// Resources that two drives must not share, each with the path that uses it.
    claims: BTreeMap<Claim, PathBuf>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Claim {
    FileSystem(u64),
    Medium(String),
    Identity(DriveId),
}

impl Survey<'_> {
    /// Returns `None` for another name of a path that was already examined.
    fn examine(&mut self, path: &Path) -> Result<Option<Candidate>> {
        let path = fs::canonicalize(path).context("cannot resolve the path")?;
        ensure_plain(&path)?;
        let metadata = fs::metadata(&path).context("cannot examine the path")?;
        if metadata.is_dir() {
            let first = self.seen.insert((metadata.dev(), Some(metadata.ino())));
            return first.then(|| self.folder(&path)).transpose();
        }
        ensure!(
            metadata.file_type().is_block_device(),
            "is neither a folder nor a block device; narrow the pattern"
        );
        if !self.seen.insert((metadata.rdev(), None)) {
            return Ok(None);
        }
        let mut device = Device::new(path, metadata.rdev());
        if !self.known.is_empty() {
            let uuids = device.signatures()?.into_iter().filter_map(|it| it.uuid);
            let mut uuids = uuids.filter(|uuid| with_file_system(self.known, uuid).is_some());
            device.adopted = uuids.next();
        }
        if let Some(medium) = device.medium()
            && let Some(other) = self.claim(Claim::Medium(medium), &device.path)
        {
            bail!("is a second path to the same storage as {other}; list only one of them");
        }
        let stage = Stage::of(&device, &self.mounts, &self.mount_root)?;
        if let Stage::Mounted(folder) = &stage {
            return self.examine(folder);
        }
        ensure!(
            self.args.how.format || device.adopted.is_some(),
            "is a block device; add --format to give it a file system and a mount"
        );
        Ok(Some(Candidate::Device(device, stage)))
    }

    fn folder(&mut self, path: &Path) -> Result<Candidate> {
        let drive = folder::examine(path, self.resume)?;
        if let Some((_, id)) = drive.existing
            && let Some(other) = self.claim(Claim::Identity(id), path)
        {
            bail!("holds drive {id}, and so does {other}; leave out the copy");
        }
        if !self.args.how.allow_folders {
            let mount = self.mounts.at(path).context(
                "is not a mount point; mount a drive there, or add --allow-folders to store data \
                 on the file system that contains the folder",
            )?;
            if let Some(other) = self.claim(Claim::FileSystem(mount.device), path) {
                bail!(
                    "is on the same file system as {other}, so both would fail together; \
                     list only one of them, or add --allow-folders"
                );
            }
        }
        Ok(Candidate::Ready(drive))
    }

    /// Records that `path` uses a resource, and returns the path that used it before.
    fn claim(&mut self, claim: Claim, path: &Path) -> Option<String> {
        let other = self.claims.insert(claim, path.to_owned())?;
        Some(other.display().to_string())
    }
}

fn with_file_system<'a>(known: &'a [model::Drive], uuid: &str) -> Option<&'a model::Drive> {
    let has = |drive: &&model::Drive| {
        let device = drive.hardware.as_ref();
        // Without udev, only the name of the mount point tells.
        device.is_some_and(|device| device.file_system.as_deref() == Some(uuid))
            || (drive.folder.as_ref()).is_some_and(|folder| Path::new(folder).ends_with(uuid))
    };
    known
        .iter()
        .filter(has)
        .min_by_key(|drive| drive.state == DriveStatus::Replaced)
}

/// Returns the absolute form of the path of a flag, without symbolic links. It need not exist.
pub(super) fn resolve(flag: &str, path: &Path) -> Result<PathBuf> {
    let attempt = || {
        let absolute = std::path::absolute(path)?;
        let existing = nearest_existing(&absolute);
        let mut resolved = fs::canonicalize(existing)?;
        for name in absolute.strip_prefix(existing)? {
            ensure!(name != "..", "'..' follows a folder that does not exist");
            resolved.push(name);
        }
        ensure_plain(&resolved).map(|()| resolved)
    };
    let shown = printable(&path.to_string_lossy());
    attempt().with_context(|| format!("cannot use {flag} {shown}"))
}

fn nearest_existing(path: &Path) -> &Path {
    let exists = |path: &&Path| fs::symlink_metadata(path).is_ok();
    path.ancestors().find(exists).unwrap_or(path)
}

/// Paths are written to the configuration, to /etc/fstab and to terminals.
fn ensure_plain(path: &Path) -> Result<()> {
    ensure!(
        path.to_str()
            .is_some_and(|text| !text.contains(char::is_control)),
        "the path contains control characters or is not UTF-8; rename it"
    );
    Ok(())
}

/// Escapes control characters, so that a name cannot forge a line or command the terminal.
fn printable(text: &str) -> String {
    let escape = |c: char| match c.is_control() {
        true => c.escape_default().to_string(),
        false => c.to_string(),
    };
    text.chars().map(escape).collect()
}

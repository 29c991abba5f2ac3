//! The node of this host, as the commands that change its drives see it.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use enfilade_host::files::{self, Secrecy};
use enfilade_host::hardware::Sysfs;
use enfilade_host::lock;
use enfilade_host::parse;
use enfilade_host::settings::{DrivesConfig, NodeConfig};
use enfilade_meta::file_lock::FileLock;
use enfilade_placement::DriveId;
use enfilade_storage_node::drive::file::FileDrive;
use rustix::fs::{Access, access};
use toml_edit::{DocumentMut, InlineTable, Item, Value};

use super::drives::device::{program, run};
use super::drives::format::{make_permanent, report};
use super::drives::mounts::{FSTAB, Fstab, Mounts};
use super::service::Service;
use crate::role::CONFIG_DEFAULT;
use crate::role::identity::Identity;
use crate::role::owner::Owner;
use enfilade_recovery::catalog::drive_folders;

/// A node and its configuration file.
pub(super) struct LocalNode {
    path: PathBuf,
    pub(super) config: NodeConfig,
    drives: DrivesConfig,
    /// `None` until it has joined.
    pub(super) enclosure: Option<u32>,
}

impl LocalNode {
    pub(super) fn load(path: &Path) -> Result<Self> {
        let path = std::path::absolute(path)?;
        let config = NodeConfig::load(&path)?;
        let identity = Identity::of(&config.folder)?.unwrap_or_default();
        let drives = config.node.clone();
        Ok(Self {
            drives: drives.with_context(|| format!("{} has no [node] section", path.display()))?,
            enclosure: identity.enclosure.map(|id| id.get()),
            path,
            config,
        })
    }

    pub(super) fn is_running(&self) -> bool {
        lock::holder(&self.config.folder.join("lock")).is_some()
    }

    /// The configured folder of a drive.
    pub(super) fn folder_of(&self, id: DriveId) -> Option<&PathBuf> {
        let found = self.drives.drives.iter().find(|drive| drive.uuid == id);
        found.map(|drive| &drive.folder)
    }

    /// Whether its drives are mount points, so that a bare folder means a forgotten mount.
    pub(super) fn has_mounts(&self) -> Result<bool> {
        let mounts = Mounts::read()?;
        let is_mount = |it: &PathBuf| mounts.at(it).is_some() || mounts.entry(it).is_some();
        Ok(drive_folders(&self.config).iter().any(is_mount))
    }

    pub(super) fn is_on_shelf(&self, folder: &Path) -> bool {
        let resolve = |path: &Path| path.canonicalize().ok();
        let shelf = self.drives.shelf.as_deref().and_then(resolve);
        shelf.is_some() && folder.parent().and_then(resolve) == shelf
    }

    /// Whether the file lists the drives. Before the first start, a script may be writing it.
    fn is_managed(&self) -> bool {
        !self.drives.drives.is_empty() || self.enclosure.is_some()
    }

    /// Checks that a drive at `path` could be entered in the configuration.
    pub(super) fn ensure_editable(&self, path: &Path) -> Result<()> {
        if !self.is_managed() || self.is_on_shelf(&std::path::absolute(path)?) {
            return Ok(());
        }
        let file = self.path.canonicalize()?;
        access(file.parent().unwrap_or(&file), Access::WRITE_OK)
            .with_context(|| format!("cannot change {}; run the command as root", file.display()))
    }

    /// Checks that `path` is not the place of a configured drive that is missing.
    pub(super) fn ensure_free(&self, path: &Path) -> Result<()> {
        let path = path.canonicalize().unwrap_or_default();
        match self.drives.drives.iter().find(|drive| drive.folder == path) {
            Some(drive) if FileDrive::look(&path).map(|it| it.drive) != Some(drive.uuid) => bail!(
                "{} is the folder of drive {}; use `enfilade drive replace`, or another folder",
                path.display(),
                drive.uuid
            ),
            _ => Ok(()),
        }
    }

    /// Checks that the node could keep data in a folder, which no other of its drives uses.
    pub(super) fn ensure_usable(&self, folder: &Path, allow_folders: bool) -> Result<()> {
        Service::detect(&self.path)?.ensure_usable(folder)?;
        Owner::of(&self.config)
            .iter()
            .try_for_each(|owner| owner.ensure_reachable(folder))?;
        let mounts = Mounts::read()?;
        let device = |folder: &Path| mounts.at(folder).map(|mount| mount.device);
        let shares = |other: &PathBuf| {
            other != folder && device(other).is_some() && device(other) == device(folder)
        };
        match drive_folders(&self.config).into_iter().find(shares) {
            Some(other) if !allow_folders => bail!(
                "cannot use {}: it is on the same file system as the drive {}",
                folder.display(),
                other.display()
            ),
            _ => Ok(()),
        }
    }

    pub(super) fn hand_over(&self, folder: &Path) -> Result<()> {
        Owner::of(&self.config).map_or(Ok(()), |owner| owner.hand_over(folder))
    }

    /// Makes the node serve a drive from now on, in the place of `old`, whose folder is `left`.
    /// Returns `false` if that is left to whoever writes its first configuration.
    pub(super) fn enter(
        &self,
        (folder, id): (&Path, DriveId),
        old: Option<DriveId>,
        left: Option<&Path>,
    ) -> Result<bool> {
        let mounts = Mounts::read()?;
        let left = left.filter(|left| *left != folder);
        if self.path == Path::new(CONFIG_DEFAULT) && rustix::process::geteuid().is_root() {
            make_permanent(folder)?;
            if let Some(left) = left {
                Fstab::lock(Path::new(FSTAB))?.retire(left)?;
                // It fails if the drive is no longer mounted.
                if run(program("umount").arg("--lazy").arg(left), "mount").is_ok() {
                    report(&format!("unmounted {}", left.display()));
                }
            }
            // systemd would unmount the drive because the device of an old line is missing.
            let _ = run(program("systemctl").arg("daemon-reload"), "systemd");
        } else if mounts.at(folder).is_some() && mounts.entry(folder).is_none() {
            report(&format!(
                "note: {FSTAB} does not mount {}",
                folder.display()
            ));
        }
        // The node also finds a replacement in the old folder, where the file cannot be changed.
        if self.is_on_shelf(folder) || (left.is_none() && self.ensure_editable(folder).is_err()) {
            return Ok(true);
        }
        if self.is_managed() {
            let edited = self.edit(|text| with_drive(text, &folder.to_string_lossy(), id, old));
            edited
                .with_context(|| format!("cannot enter drive {id} in {}", self.path.display()))?;
        }
        Ok(self.is_managed())
    }

    /// The configured drive with this UUID, folder or serial number.
    pub(super) fn find(&self, name: &str) -> Result<(DriveId, &Path)> {
        let (mounts, path) = (Mounts::read()?, std::path::absolute(name)?);
        let serial = |folder| Sysfs::default().describe(mounts.at(folder)?.device)?.serial;
        let found = self.drives.drives.iter().filter(|drive| {
            name.parse().is_ok_and(|id: DriveId| id == drive.uuid)
                || parse::abbreviates(name, &drive.uuid.to_string())
                || drive.folder == path
                || serial(&drive.folder).is_some_and(|it| it.eq_ignore_ascii_case(name))
        });
        match found.collect::<Vec<_>>()[..] {
            [drive] => Ok((drive.uuid, &drive.folder)),
            _ => bail!(
                "{name:?} is not exactly one of the drives in {}; run the command on the drive's \
                 host, with its UUID",
                self.path.display()
            ),
        }
    }

    /// Makes this host forget a drive, so that nothing mounts it again. Its content stays. The
    /// configuration changes last, so that an interrupted call can be repeated.
    pub(super) fn release(&self, id: DriveId, folder: &Path) -> Result<()> {
        self.ensure_editable(folder)?;
        let is_mounted = Mounts::read()?.at(folder).is_some();
        if is_mounted {
            // Not lazily: another host may mount the drive next.
            run(program("umount").arg(folder), "mount")
                .context("remove the drive from the cluster, or stop the node")?;
        } else if FileDrive::look(folder).is_some_and(|found| found.drive == id) {
            FileDrive::open(folder, id)
                .context("remove the drive from the cluster, or stop the node")?;
        }
        if Mounts::read()?.entry(folder).is_some() {
            Fstab::lock(Path::new(FSTAB))?.retire(folder)?;
            let _ = run(program("systemctl").arg("daemon-reload"), "systemd");
        }
        self.edit(|text| without_drive(text, id))
    }

    /// Replaces the file, and keeps its comments, owner and mode.
    fn edit(&self, change: impl FnOnce(&str) -> Result<String>) -> Result<()> {
        let path = self.path.canonicalize()?;
        let lock = fs::File::open(path.parent().unwrap_or(&path))?;
        lock.lock()?;
        let _lock = FileLock::new(lock);
        let (before, text) = (path.metadata()?, files::read_if_there(&path)?);
        let text = change(&text.unwrap_or_default())?;
        let new = path.with_extension("new");
        files::replace(&new, text.as_bytes(), Secrecy::Secret)?;
        NodeConfig::load(&new)?;
        chown(&new, Some(before.uid()), Some(before.gid()))?;
        fs::set_permissions(&new, before.permissions())?;
        fs::File::open(&new)?.sync_all()?;
        fs::rename(&new, &path)?;
        Ok(files::sync_folder(path.parent().unwrap_or(&path))?)
    }
}

/// A configuration with a drive. Its entry replaces that of `old`, its own or that of its folder.
fn with_drive(text: &str, folder: &str, id: DriveId, old: Option<DriveId>) -> Result<String> {
    let mut document: DocumentMut = text.parse()?;
    let drives = &mut document["node"]["drives"];
    if drives.is_none() {
        *drives = toml_edit::value(toml_edit::Array::new());
    }
    let entries = || (0..).map_while(|index| drives.get(index));
    let has = |entry: &Item, id| uuid_of(entry) == id;
    let place = entries().position(|entry| has(entry, Some(id)));
    let place = place.or_else(|| entries().position(|entry| old.is_some() && has(entry, old)));
    let is_at = |entry: &Item| entry.get("folder").and_then(Item::as_str) == Some(folder);
    if let Some(other) = entries()
        .position(is_at)
        .filter(|other| Some(*other) != place)
    {
        bail!("its drive number {other} has the folder {folder}; use `enfilade drive replace`");
    }
    let fields = [("folder", folder.to_owned()), ("uuid", id.to_string())];
    let entry = InlineTable::from_iter(fields.clone());
    match (place, drives) {
        (Some(place), drives) => {
            for (key, value) in fields {
                drives[place][key] = toml_edit::value(value);
            }
        }
        (None, Item::ArrayOfTables(tables)) => tables.push(entry.into_table()),
        (None, Item::Value(Value::Array(array))) => array.push(entry),
        (None, _) => bail!("`drives` in [node] is not a list"),
    }
    Ok(document.to_string())
}

fn without_drive(text: &str, id: DriveId) -> Result<String> {
    let mut document: DocumentMut = text.parse()?;
    let drives = &mut document["node"]["drives"];
    let mut entries = (0..).map_while(|index| drives.get(index));
    match (entries.position(|it| uuid_of(it) == Some(id)), drives) {
        (Some(place), Item::ArrayOfTables(tables)) => drop(tables.remove(place)),
        (Some(place), Item::Value(Value::Array(array))) => drop(array.remove(place)),
        _ => {}
    }
    Ok(document.to_string())
}

fn uuid_of(entry: &Item) -> Option<DriveId> {
    entry.get("uuid")?.as_str()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drive_is_entered_once_in_any_style_of_list_and_the_rest_stays() {
        let [one, two, three] = [1, 2, 3].map(DriveId::new);
        let entry = format!("folder = '/a'\nuuid = '{one}'\ncapacity = '1GiB'");
        let inline = format!("drives = [{{ {} }}]", entry.replace('\n', ", "));
        for list in [format!("[[node.drives]]\n{entry}"), inline] {
            let text = format!("# kept\n[node]\nlisten = '127.0.0.1:1'\n{list}\n[gateway]\n");
            let added = with_drive(&text, "/b\"", two, None).unwrap();
            assert_eq!(with_drive(&added, "/b\"", two, None).unwrap(), added);
            assert!(with_drive(&added, "/a", three, None).is_err());
            let replaced = with_drive(&added, "/c", three, Some(one)).unwrap();
            let node = replaced
                .parse::<toml::Table>()
                .unwrap()
                .remove("node")
                .unwrap();
            let drives = node.try_into::<DrivesConfig>().unwrap().drives.into_iter();
            let drives: Vec<_> = drives
                .map(|it| (it.folder, it.uuid, it.capacity.is_some()))
                .collect();
            assert_eq!(
                drives,
                [("/c".into(), three, true), ("/b\"".into(), two, false)]
            );
            assert!(replaced.starts_with("# kept\n"), "{replaced}");
            assert_eq!(without_drive(&added, two).unwrap(), text);
            assert_eq!(without_drive(&text, two).unwrap(), text);
        }
        assert!(
            with_drive("[node]\n", "/a", one, None)
                .unwrap()
                .contains("/a")
        );
    }
}

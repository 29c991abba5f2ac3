//! `origin.json`, which tells a copy of the data folder from the folder itself.
//!
//! A copy has every byte of its original, so only the file system can tell them apart: a rename
//! keeps a folder's inode, and a copy gets a new one.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::UNIX_EPOCH;

use anyhow::{Context as _, Result};
use enfilade_cluster::server::COPIED;
use enfilade_host::files::{self, Secrecy};
use enfilade_host::layout::Layout;
use enfilade_meta::env::Env;
use serde::{Deserialize, Serialize};

use crate::up::copies;

const FILE: &str = "origin.json";

/// The identity of a folder. It has no device number, because that may change at a reboot.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Inode {
    number: u64,
    /// In nanoseconds of Unix time, if the file system records it. Inode numbers are reused.
    created: Option<u64>,
}

impl Inode {
    fn of(folder: &Path) -> Option<Self> {
        let metadata = folder.metadata().ok()?;
        let created = metadata.created().ok();
        let created = created.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        Some(Self {
            number: metadata.ino(),
            created: created.and_then(|time| time.as_nanos().try_into().ok()),
        })
    }

    fn is_at(self, folder: &Path) -> bool {
        Self::of(folder).is_some_and(|other| {
            let times = self.created.zip(other.created);
            self.number == other.number && times.is_none_or(|(one, other)| one == other)
        })
    }
}

/// The place in which the cluster last ran.
#[derive(Debug, Serialize, Deserialize)]
struct Origin {
    root: Option<String>,
    enclosures: Inode,
    /// The folder that contains `root`.
    parent: Option<Inode>,
    /// A random id, which each copy replaces. The first folder has none.
    copy: Option<String>,
}

impl Origin {
    /// Whether the folder is still the one that was recorded, or was moved from there.
    fn continues_in(&self, layout: &Layout) -> bool {
        let moved_from = self.root.as_deref().map(Path::new);
        let moved_from = moved_from.filter(|_| self.root != layout.canonical_root());
        if self.enclosures.is_at(&layout.enclosures()) {
            // A snapshot keeps inode numbers. A second mount of the same folder is locked with it.
            let is_original = |root: &Path| {
                let there = Layout::new(root).enclosures();
                self.enclosures.is_at(&there) && device(&there) != device(&layout.enclosures())
            };
            return !moved_from.is_some_and(is_original);
        }
        // A move to another file system is a copy whose original is gone, not merely unmounted.
        let parent = moved_from.filter(|root| !root.exists());
        let parent = parent.and_then(Path::parent).zip(self.parent);
        parent.is_some_and(|(parent, inode)| {
            inode.is_at(parent) && device(parent) != device(layout.root())
        })
    }
}

fn device(folder: &Path) -> Option<u64> {
    folder.metadata().ok().map(|metadata| metadata.dev())
}

/// Tells the metadata services that their saved changes may have been copied after their stores.
fn mark_metadata(layout: &Layout) -> Result<()> {
    for enclosure in std::fs::read_dir(layout.enclosures())?.flatten() {
        let id = enclosure
            .file_name()
            .to_str()
            .and_then(|id| id.parse().ok());
        if let Some(meta) = id.map(|id| layout.meta(id)).filter(|meta| meta.exists()) {
            files::replace(&meta.join(COPIED), b"", Secrecy::Public)?;
        }
    }
    Ok(())
}

/// Records the folder's place, and returns its id if it is a copy. The caller holds the folder's
/// lock, and has not replaced `run.json` yet.
///
/// # Errors
/// When the file cannot be read or written.
pub(super) fn record(layout: &Layout, env: &Env) -> Result<Option<String>> {
    let path = layout.root().join(FILE);
    files::make_folder(&layout.enclosures())?;
    let text = files::read_if_there(&path)?;
    let (is_copy, earlier) = match text.as_deref().map(serde_json::from_str::<Origin>) {
        Some(Ok(last)) => (!last.continues_in(layout), last.copy),
        Some(Err(_)) => (true, None),
        // Earlier releases record only the path.
        None => (copies::original(layout).is_some(), None),
    };
    if is_copy {
        tracing::warn!("the data folder is a copy; its tiers are read-only until it claims them");
        mark_metadata(layout)?;
    }
    let root = layout.canonical_root();
    let parent = root.as_deref().and_then(|root| Path::new(root).parent());
    let new = is_copy.then(|| format!("copy-{:016x}", env.random.next_u128() as u64));
    let enclosures = layout.enclosures();
    let unreadable = || format!("cannot read {}", enclosures.display());
    let origin = Origin {
        enclosures: Inode::of(&enclosures).with_context(unreadable)?,
        parent: parent.and_then(Inode::of),
        root,
        copy: new.or(earlier),
    };
    let json = serde_json::to_string(&origin).context("cannot encode origin.json")? + "\n";
    // An ordinary restart writes nothing.
    if text.as_ref() != Some(&json) {
        files::replace(&path, json.as_bytes(), Secrecy::Public)?;
    }
    Ok(origin.copy)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use enfilade_host::run_file::sample;

    use super::*;

    fn start(root: &Path) -> Option<String> {
        record(&Layout::new(root), &Env::real()).unwrap()
    }

    fn copy(from: &Path, to: &Path) {
        fs::create_dir_all(to.join("enclosures")).unwrap();
        fs::copy(from.join(FILE), to.join(FILE)).unwrap();
    }

    #[test]
    fn every_copy_gets_its_own_id_and_restarts_and_moves_keep_it() {
        let folder = tempfile::tempdir().unwrap();
        let [first, moved, second, third] = ["a", "b", "c", "d"].map(|it| folder.path().join(it));
        assert_eq!((start(&first), start(&first)), (None, None));
        copy(&first, &second);
        // The copy takes the path of its original.
        fs::rename(&first, &moved).unwrap();
        fs::rename(&second, &first).unwrap();
        let id = start(&first);
        assert!(id.is_some());
        assert_eq!((start(&moved), start(&first)), (None, id.clone()));
        copy(&first, &third);
        fs::remove_dir_all(&first).unwrap();
        assert!(start(&third).is_some_and(|new| Some(new) != id));
        fs::write(moved.join(FILE), "{").unwrap();
        assert!(start(&moved).is_some());
    }

    #[test]
    fn only_the_first_start_of_a_copy_marks_its_metadata() {
        let folder = tempfile::tempdir().unwrap();
        let [first, second] = ["a", "b"].map(|it| folder.path().join(it));
        let is_marked = |root: &Path| {
            let meta = root.join("enclosures/1/meta");
            fs::create_dir_all(&meta).unwrap();
            start(root);
            fs::remove_file(meta.join(COPIED)).is_ok()
        };
        assert!(!is_marked(&first));
        copy(&first, &second);
        assert!(is_marked(&second) && !is_marked(&second));
    }

    #[test]
    fn a_folder_of_an_earlier_release_is_a_copy_if_its_original_exists() {
        let folder = tempfile::tempdir().unwrap();
        let [first, second, third] = ["a", "b", "c"].map(|it| folder.path().join(it));
        for root in [&first, &second, &third] {
            fs::create_dir(root).unwrap();
            fs::write(Layout::new(root).description(), "").unwrap();
            let mut run = sample(1, None);
            run.root = Layout::new(&first).canonical_root();
            run.write(&Layout::new(root)).unwrap();
        }
        assert!(start(&first).is_none() && start(&second).is_some());
        fs::remove_dir_all(&first).unwrap();
        assert_eq!(start(&third), None);
    }
}

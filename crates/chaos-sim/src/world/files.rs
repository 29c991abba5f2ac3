//! The plain files of a simulated device: backups, saved changes, the move journal and the keyring.
//!
//! They are real, so that the product's code runs unchanged. This binary defines the C library's
//! `fsync`, which notes what has become durable. A power cut takes back part of the rest. Folders,
//! and bytes that are overwritten in place, count as durable at once.

#![expect(unsafe_code, reason = "it defines functions of the C library")]

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use libc::c_int;
use rand::RngExt as _;

/// The state that would survive a power cut, by inode.
#[derive(Default)]
struct Durable {
    /// Each file or folder that is known, and its length. Being open, it keeps its inode.
    files: HashMap<u64, (File, u64)>,
    /// The files of each folder.
    folders: HashMap<u64, BTreeMap<OsString, u64>>,
}

thread_local! {
    static DURABLE: RefCell<Durable> = RefCell::default();
}

/// The entries of a folder, in the same order in every run.
fn entries(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let paths = fs::read_dir(folder)?.map(|entry| Ok(entry?.path()));
    let mut paths = paths.collect::<io::Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

/// All files below a folder.
pub(crate) fn below(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for path in entries(folder)? {
        match path.is_dir() {
            true => files.extend(below(&path)?),
            false => files.push(path),
        }
    }
    Ok(files)
}

impl Durable {
    /// Returns the inode of a path, and its durable length.
    fn know(&mut self, path: &Path) -> io::Result<(u64, &mut u64)> {
        let file = File::open(path)?;
        let inode = file.metadata()?.ino();
        Ok((inode, &mut self.files.entry(inode).or_insert((file, 0)).1))
    }

    fn names(&mut self, folder: &Path) -> io::Result<BTreeMap<OsString, u64>> {
        let mut names = BTreeMap::new();
        for path in entries(folder)?.into_iter().filter(|path| path.is_file()) {
            let name = path.file_name().unwrap_or_default().to_owned();
            names.insert(name, self.know(&path)?.0);
        }
        Ok(names)
    }

    fn sync(&mut self, path: &Path) -> io::Result<()> {
        let metadata = fs::metadata(path)?;
        *self.know(path)?.1 = metadata.len();
        if metadata.is_dir() {
            let names = self.names(path)?;
            let former = self.folders.insert(metadata.ino(), names);
            for inode in former.unwrap_or_default().into_values() {
                let is_named = |names: &BTreeMap<_, u64>| names.values().any(|it| *it == inode);
                let is_linked =
                    |(file, _): &(File, _)| file.metadata().is_ok_and(|it| it.nlink() > 0);
                if !self.files.get(&inode).is_some_and(is_linked)
                    && !self.folders.values().any(is_named)
                {
                    self.files.remove(&inode);
                }
            }
        }
        Ok(())
    }

    /// Gives a folder the files that it had when it was last synced.
    fn revert(&mut self, folder: &Path) -> io::Result<()> {
        let synced = self.folders.get(&fs::metadata(folder)?.ino());
        let (synced, current) = (synced.cloned().unwrap_or_default(), self.names(folder)?);
        for (name, inode) in &current {
            if synced.get(name) != Some(inode) {
                fs::remove_file(folder.join(name))?;
            }
        }
        for (name, inode) in synced
            .iter()
            .filter(|(name, it)| current.get(*name) != Some(it))
        {
            let (file, durable) = &self.files[inode];
            let mut content = vec![0; file.metadata()?.len().min(*durable) as usize];
            file.read_exact_at(&mut content, 0)?;
            fs::write(folder.join(name), content)?;
            fs::set_permissions(folder.join(name), file.metadata()?.permissions())?;
            self.sync(&folder.join(name))?;
        }
        Ok(())
    }

    /// Makes a folder's files durable, if it `loses` then without some of their unsynced changes.
    fn settle(&mut self, folder: &Path, (loses, except): (bool, &Path)) -> io::Result<()> {
        if loses && rand::random() {
            self.revert(folder)?;
        }
        for path in entries(folder)?.into_iter().filter(|path| path != except) {
            if path.is_dir() {
                self.settle(&path, (loses, except))?;
                continue;
            }
            let (durable, len) = (*self.know(&path)?.1, fs::metadata(&path)?.len());
            if loses && durable < len {
                let file = File::options().write(true).open(&path)?;
                file.set_len(rand::rng().random_range(durable..=len))?;
            }
            self.sync(&path)?;
        }
        self.sync(folder)
    }
}

/// Makes all files below a folder durable.
pub(super) fn sync_all(folder: &Path) -> io::Result<()> {
    DURABLE.with_borrow_mut(|durable| durable.settle(folder, (false, Path::new(""))))
}

/// Cuts the power of the files below a folder, except those below another.
pub(super) fn cut_power(folder: &Path, except: &Path) -> io::Result<()> {
    DURABLE.with_borrow_mut(|durable| durable.settle(folder, (true, except)))
}

#[unsafe(no_mangle)]
extern "C" fn fsync(descriptor: c_int) -> c_int {
    let path = PathBuf::from(format!("/proc/self/fd/{descriptor}"));
    let synced = DURABLE.with_borrow_mut(|durable| durable.sync(&path));
    -c_int::from(synced.is_err())
}

#[unsafe(no_mangle)]
extern "C" fn fdatasync(descriptor: c_int) -> c_int {
    fsync(descriptor)
}

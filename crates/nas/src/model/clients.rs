//! The clients of the model, and the tree that they expect.
//!
//! They use the volume as the FUSE layer does. They sync changes of names, but no overwrite.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rustix::fs::RenameFlags;

use super::check::{Tree, read_tree};
use super::filesystem::MemoryFileSystem;
use super::world::{Fault, World};
use crate::backing::{Found, Place};
use crate::clock::Clock as _;
use crate::file::Opened;
use crate::filesystem::{Creator, Handle, New};
use crate::mark::State;
use crate::volume::Volume;

/// A client's operation on a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    Create,
    Overwrite,
    /// Overwrites it, and keeps it open.
    Hold,
    /// Empties it, and writes it anew.
    Rewrite,
    /// Renames a temporary file over it.
    Save,
    /// Renames it to a backup, creates it again, and deletes the backup.
    SaveWithBackup,
    Rename,
    RenameFolder,
    Delete,
    /// Writes an object over S3, under the key of the file or under a new one.
    Replace,
    Ingest,
}

pub(crate) const ACTIONS: [Action; 11] = {
    use Action::*;
    [
        Create,
        Overwrite,
        Hold,
        Rewrite,
        Save,
        SaveWithBackup,
        Rename,
        RenameFolder,
        Delete,
        Replace,
        Ingest,
    ]
};

#[derive(Default)]
pub(crate) struct Expected {
    /// The content of each file, and then those to which a power cut may return it.
    pub(crate) files: BTreeMap<String, Vec<Bytes>>,
    /// The objects of other clients that are not known to have appeared, with their keys.
    pub(crate) ingests: BTreeMap<Bytes, String>,
    /// Every content, and whether only its owner could read it.
    pub(crate) written: BTreeMap<Bytes, bool>,
    /// The file in transition.
    pub(crate) focus: Option<String>,
    /// Counts the actions, and names new files.
    pub(crate) actions: u64,
    pub(crate) held: Option<Opened>,
    /// A client that has opened a stub in transition, and will write it afterwards.
    pub(crate) waiting: Option<(Action, String, Opened)>,
}

/// A running server, as its clients see it.
#[derive(Clone)]
pub(crate) struct Clients {
    pub(crate) world: Arc<World>,
    pub(crate) filesystem: Arc<MemoryFileSystem>,
    pub(crate) volume: Arc<Volume>,
    pub(crate) expected: Arc<Mutex<Expected>>,
}

impl Clients {
    pub(crate) fn tree(&self) -> Tree {
        read_tree(&self.world.objects, &self.filesystem)
    }

    pub(crate) fn find(&self, path: &str) -> Found {
        let (place, found) = self.volume.backing.locate(path.as_ref()).unwrap();
        self.volume.nodes.remember(found.id, Some(place));
        found
    }

    fn name(&self, path: &str) -> (Place, Handle) {
        let (above, name) = path.rsplit_once('/').unwrap_or(("", path));
        let folder = self.find(above);
        (Place::new(folder.id, name), folder.file)
    }

    pub(crate) fn make(&self, path: &str, new: New<'_>, user: u32) -> io::Result<Found> {
        let (place, folder) = self.name(path);
        let group = user;
        let umask = 0;
        let make = || folder.make(&place.name, new, Creator { user, group, umask });
        self.volume.make((&place, &folder), make)
    }

    /// Creates a file with a content, and syncs it.
    pub(crate) fn create(&self, path: &str, (user, mode): (u32, u32), body: &[u8]) {
        self.make(path, New::Node(libc::S_IFREG | mode, 0), user)
            .unwrap();
        self.volume.close(&self.write(path, body));
        self.find(path).file.sync().unwrap();
    }

    /// Writes from the start of a file, which stays open.
    pub(crate) fn write(&self, path: &str, body: &[u8]) -> Opened {
        let volume = &self.volume;
        let id = self.find(path).id;
        let opened = volume.open(id, true, |_| None).unwrap();
        if volume.writable(&opened.active).unwrap().is_none() {
            volume.recall(id).unwrap();
        }
        let file = volume.writable(&opened.active).unwrap().unwrap();
        file.write_all_at(body, 0).unwrap();
        opened
    }

    pub(crate) fn rename(&self, from: &str, to: &str) {
        let (from, source) = self.name(from);
        let (to, target) = self.name(to);
        let flags = RenameFlags::empty();
        self.volume
            .rename((&from, &source), (&to, &target), flags)
            .unwrap();
    }

    pub(crate) fn remove(&self, path: &str) {
        let (place, folder) = self.name(path);
        self.volume.remove((&place, &folder), false).unwrap();
    }

    /// Replaces a file as an editor does.
    pub(crate) fn save(&self, path: &str, how: Action, rights: (u32, u32), body: &[u8]) {
        let spare = Path::new(path).with_file_name("spare");
        let spare = spare.to_str().unwrap();
        if how == Action::Save {
            self.create(spare, rights, body);
            self.rename(spare, path);
        } else {
            self.rename(path, spare);
            self.create(path, rights, body);
            self.remove(spare);
        }
    }

    /// A content that no other file has had. Some have holes.
    fn content(&self, expected: &mut Expected, len: Option<usize>, is_private: bool) -> Bytes {
        let mut body = vec![0; len.unwrap_or_else(|| 9000 + self.world.below(24_000))];
        let is_sparse = self.world.below(4) == 0;
        for (index, block) in body
            .chunks_mut(if is_sparse { 9000 } else { 1000 })
            .enumerate()
        {
            let text = format!("{} {index};", expected.actions);
            let len = text.len().min(block.len());
            block[..len].copy_from_slice(&text.as_bytes()[..len]);
        }
        let body = Bytes::from(body);
        expected.written.insert(body.clone(), is_private);
        body
    }

    /// Runs a client in the middle of a transition, unless that holds a lock that it needs.
    pub(crate) fn interfere(&self, fault: Fault) -> bool {
        let volume = &self.volume;
        let focus = self.expected.lock().focus.clone();
        let Some(path) = focus.filter(|_| !volume.namespace.is_locked()) else {
            return false;
        };
        let active = volume.files.all();
        if active.iter().any(|it| it.state.is_locked()) {
            return false;
        }
        let action = match fault {
            // Only S3 clients are left while the volume is restored.
            _ if self.world.objects.lock().epoch > volume.config.epoch => Action::Replace,
            Fault::Writer => Action::Overwrite,
            _ => ACTIONS[self.world.below(ACTIONS.len())],
        };
        let file = &self.tree()[&path];
        let writes = [Action::Overwrite, Action::Hold, Action::Rewrite];
        let is_moving = active
            .iter()
            .any(|it| it.id.inode == file.stat.inode && it.transition.is_locked());
        if file.state == State::Migrated && is_moving && writes.contains(&action) {
            let opened = volume.open(self.find(&path).id, true, |_| None).unwrap();
            self.expected.lock().waiting = Some((action, path, opened));
        } else {
            self.act(action, &path);
        }
        true
    }

    /// Lets the client go on that has waited for a transition.
    pub(crate) fn resume(&self) {
        let waiting = self.expected.lock().waiting.take();
        if let Some((action, path, opened)) = waiting {
            self.act(action, &path);
            self.volume.close(&opened);
        }
    }

    pub(crate) fn act(&self, action: Action, path: &str) {
        let expected = &mut *self.expected.lock();
        let tree = self.tree();
        expected.actions += 1;
        // An object may have replaced the file, and is then lost with it.
        if let Some(body) = tree.get(path).and_then(|file| file.body.clone())
            && !matches!(action, Action::Create | Action::Replace | Action::Ingest)
            && expected.ingests.remove(&body).is_some()
        {
            self.filesystem.peek(|image| image.commit());
            expected.files.insert(path.to_owned(), vec![body]);
        }
        match action {
            Action::Overwrite | Action::Hold | Action::Rewrite => {
                self.change_content(expected, action, path);
            }
            Action::Replace | Action::Ingest => {
                let new = (action == Action::Ingest).then(|| format!("in/{}", expected.actions));
                let key = new.unwrap_or(path.to_owned());
                let body = self.content(expected, None, false);
                if !expected.ingests.values().any(|other| *other == key) {
                    expected.ingests.insert(body.clone(), key.clone());
                    self.world
                        .objects
                        .lock()
                        .ingest(&key, body, self.world.now_ms());
                }
            }
            _ => {
                self.change_name(expected, action, path);
                self.filesystem.peek(|image| image.commit());
            }
        }
    }

    fn change_content(&self, expected: &mut Expected, action: Action, path: &str) {
        let volume = &self.volume;
        let found = self.find(path);
        let len = (action != Action::Rewrite).then_some(found.meta.size as usize);
        let body = self.content(expected, len, found.meta.mode & 0o077 == 0);
        if action == Action::Rewrite {
            let recall = || volume.recall(found.id).map_err(io::Error::other);
            volume.resize(found.id, 0, &recall).unwrap();
        }
        let opened = self.write(path, &body);
        let contents = expected.files.get_mut(path).unwrap();
        if action == Action::Rewrite {
            found.file.sync().unwrap();
            contents.clear();
        }
        contents.insert(0, body);
        let done = match action {
            Action::Hold => expected.held.replace(opened),
            _ => Some(opened),
        };
        done.inspect(|opened| volume.close(opened));
    }

    fn change_name(&self, expected: &mut Expected, action: Action, path: &str) {
        let number = expected.actions;
        let is_private = self.world.below(3) == 0;
        let rights = (1000, if is_private { 0o600 } else { 0o644 });
        let new_folder = |name: String| {
            self.make(&name, New::Folder(0o755), 1000).unwrap();
            name
        };
        let folders = expected.files.keys().filter_map(|it| it.rsplit_once('/'));
        let folders = BTreeSet::from_iter(folders.map(|it| it.0.to_owned()));
        let folder = self.world.pick(Vec::from_iter(folders));
        let folder = folder.filter(|_| action != Action::RenameFolder && !number.is_multiple_of(3));
        let new = || {
            format!(
                "{}/f{number}",
                folder.unwrap_or_else(|| new_folder(format!("d{number}")))
            )
        };
        match (action, path.rsplit_once('/')) {
            (Action::Create, _) => {
                let new = new();
                let body = self.content(expected, None, is_private);
                self.create(&new, rights, &body);
                expected.files.insert(new, vec![body]);
            }
            (Action::Save | Action::SaveWithBackup, _) => {
                let body = self.content(expected, None, is_private);
                self.save(path, action, rights, &body);
                expected.files.insert(path.to_owned(), vec![body]);
            }
            (Action::Delete, _) => {
                self.remove(path);
                expected.files.remove(path);
            }
            (_, above) => {
                let from = above
                    .filter(|_| action == Action::RenameFolder)
                    .map_or(path, |it| it.0);
                let new = new();
                let old = std::mem::take(&mut expected.files);
                self.rename(from, &new);
                let moved = |it: String| match Path::new(&it).starts_with(from) {
                    true => it.replacen(from, &new, 1),
                    false => it,
                };
                expected.files = old.into_iter().map(|it| (moved(it.0), it.1)).collect();
            }
        }
    }
}

//! A file system in memory, which loses in a crash whatever [`Inode`] allows it to.

use std::any::Any;
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use redb::{BackendError, Builder, Database, DatabaseError, StorageBackend};
use rustix::fs::{OFlags, RenameFlags};
use rustix::io::Errno;

use super::world::{Crash, Step, World};
use crate::backing::{ROOT, STAGING, STATE};
use crate::clock::Clock as _;
use crate::filesystem::{Capacity, Creator, FileId, FileSystem, Handle, Inode, New, Stat};
use crate::mark::{self, Mark, State, Time};
use crate::upload::source::is_zeros;

pub(crate) const TOP: u64 = 2;

/// The capacity of a disk whose fill is not counted.
pub(crate) const ENDLESS: u64 = 1 << 40;

#[derive(Clone, Default)]
pub(crate) struct Node {
    pub(crate) stat: Stat,
    pub(crate) attributes: BTreeMap<OsString, Vec<u8>>,
    pub(crate) entries: BTreeMap<OsString, u64>,
    /// Its last name.
    place: (u64, OsString),
    /// The cached data, and the durable data.
    pub(crate) data: Arc<Vec<u8>>,
    stored: Arc<Vec<u8>>,
}

impl Node {
    pub(crate) fn mark(&self) -> Option<Mark> {
        let bytes = self.attributes.get(OsStr::new(mark::NAME))?;
        Some(Mark::decode(bytes).unwrap())
    }

    fn allocated(&self) -> u64 {
        self.data.chunks(4096).filter(|it| !is_zeros(it)).count() as u64 * 4096
    }

    /// Changes the size or the blocks, which the journal covers.
    fn reshape(&mut self, change: impl Fn(&mut Vec<u8>)) {
        change(Arc::make_mut(&mut self.data));
        change(Arc::make_mut(&mut self.stored));
    }
}

type Nodes = BTreeMap<u64, Arc<Node>>;

/// The content of a disk.
#[derive(Default)]
pub(crate) struct Image {
    pub(crate) nodes: Nodes,
    /// The states since the last sync, to any of which a power cut may return.
    journal: Vec<Nodes>,
    last_inode: u64,
    /// The ledger as it is read, and as of its last sync.
    ledger: (Vec<u8>, Vec<u8>),
    pub(crate) has_clones: bool,
    pub(crate) capacity: u64,
}

impl Image {
    pub(crate) fn new() -> Self {
        let mut image = Self {
            last_inode: TOP - 1,
            capacity: ENDLESS,
            ..Self::default()
        };
        let mut folder = |above: u64, name: &str, mode: u32| {
            let inode = image.add(libc::S_IFDIR | mode, Creator::ROOT, Time::default());
            image.link(above, name.as_ref(), inode).unwrap();
            inode
        };
        let top = folder(TOP, "", 0o700);
        let state = folder(top, STATE, 0o700);
        folder(state, ROOT, 0o755);
        folder(state, STAGING, 0o700);
        image.node(TOP).entries.remove(OsStr::new(""));
        image.commit();
        image
    }

    pub(crate) fn used(&self) -> u64 {
        let named = self.nodes.values().filter(|node| node.stat.links > 0);
        named.map(|node| node.allocated()).sum()
    }

    fn node(&mut self, inode: u64) -> &mut Node {
        Arc::make_mut(self.nodes.get_mut(&inode).unwrap())
    }

    fn add(&mut self, mode: u32, creator: Creator, now: Time) -> u64 {
        self.last_inode += 1;
        let mut node = Node::default();
        let stat = &mut node.stat;
        (stat.inode, stat.mode) = (self.last_inode, mode & !creator.umask);
        (stat.user, stat.group) = (creator.user, creator.group);
        (stat.atime, stat.mtime, stat.ctime) = (now, now, now);
        self.nodes.insert(self.last_inode, node.into());
        self.last_inode
    }

    fn entry(&self, folder: u64, name: &OsStr) -> io::Result<u64> {
        match &self.nodes[&folder] {
            node if !node.stat.is_dir() => Err(Errno::NOTDIR.into()),
            node if name == ".." => Ok(node.place.0),
            node => Ok(*node.entries.get(name).ok_or(Errno::NOENT)?),
        }
    }

    fn link(&mut self, folder: u64, name: &OsStr, inode: u64) -> io::Result<()> {
        if self.entry(folder, name).is_ok() {
            return Err(Errno::EXIST.into());
        }
        self.node(folder).entries.insert(name.into(), inode);
        let node = self.node(inode);
        (node.stat.links, node.place) = (node.stat.links + 1, (folder, name.into()));
        Ok(())
    }

    fn unlink(&mut self, folder: u64, name: &OsStr) {
        let inode = self.node(folder).entries.remove(name);
        inode.inspect(|inode| self.node(*inode).stat.links -= 1);
    }

    /// Makes the names, sizes and attributes durable.
    pub(crate) fn commit(&mut self) {
        self.journal = vec![self.nodes.clone()];
    }

    fn crash(&mut self, crash: Crash, world: &World) {
        let index = match crash {
            Crash::Kill => return,
            Crash::KeepsNames => self.journal.len() - 1,
            Crash::KeepsData => 0,
            Crash::Mixed => world.below(self.journal.len()),
        };
        let latest = std::mem::replace(&mut self.nodes, self.journal[index].clone());
        for (inode, node) in &mut self.nodes {
            let node = Arc::make_mut(node);
            let latest = &latest[inode];
            let is_dirty = latest.data != latest.stored && latest.data.len() == node.stored.len();
            let is_kept = crash == Crash::KeepsData || crash == Crash::Mixed && world.below(2) == 0;
            if is_dirty && is_kept {
                node.stored = Arc::clone(&latest.data);
            }
            node.data = Arc::clone(&node.stored);
        }
        self.ledger.0 = self.ledger.1.clone();
        self.commit();
    }
}

/// A disk during one run of its server.
pub(crate) struct MemoryFileSystem {
    own: Weak<Self>,
    world: Arc<World>,
    /// `None` once the server has ended.
    pub(crate) image: Mutex<Option<Image>>,
}

impl MemoryFileSystem {
    pub(crate) fn new(world: Arc<World>, image: Image) -> Arc<Self> {
        Arc::new_cyclic(|own| Self {
            own: own.clone(),
            world,
            image: Mutex::new(Some(image)),
        })
    }

    /// The disk as the next start finds it.
    pub(crate) fn after(&self, crash: Crash) -> Arc<Self> {
        let mut image = self.image.lock().take().unwrap();
        image.crash(crash, &self.world);
        Self::new(Arc::clone(&self.world), image)
    }

    /// Looks at the image, or changes it, without a step.
    pub(crate) fn peek<T>(&self, work: impl FnOnce(&mut Image) -> T) -> T {
        work(self.image.lock().as_mut().unwrap())
    }

    fn with<T>(&self, step: Step, work: impl FnOnce(&mut Image) -> io::Result<T>) -> io::Result<T> {
        if self.image.lock().is_none() || self.world.step(step).is_some() {
            return Err(Errno::IO.into());
        }
        self.peek(|image| {
            let result = work(image);
            if step == Step::Change {
                image.journal.push(image.nodes.clone());
            }
            result
        })
    }

    fn handle(&self, inode: u64) -> Handle {
        Arc::new(Open(self.own.upgrade().unwrap(), inode))
    }
}

impl FileSystem for MemoryFileSystem {
    fn root(&self) -> Handle {
        self.handle(TOP)
    }

    fn open(&self, id: FileId, _: OFlags) -> io::Result<Handle> {
        self.open_number(id.inode)
    }

    fn open_number(&self, inode: u64) -> io::Result<Handle> {
        self.with(Step::Read, |image| {
            let node = image.nodes.get(&inode).filter(|node| node.stat.links > 0);
            Ok(node.map(|_| self.handle(inode)).ok_or(Errno::STALE)?)
        })
    }

    fn path_of(&self, folder: &Handle) -> io::Result<PathBuf> {
        self.with(Step::Read, |image| {
            let mut inode = number(folder);
            let mut names = Vec::new();
            while inode != TOP {
                let (above, name) = &image.nodes[&inode].place;
                names.push(name);
                inode = *above;
            }
            Ok(names.into_iter().rev().collect())
        })
    }

    fn capacity(&self) -> io::Result<Capacity> {
        self.with(Step::Read, |image| {
            let total = image.capacity;
            let used = if total < ENDLESS { image.used() } else { 0 };
            let available = total.saturating_sub(used);
            Ok(Capacity { total, available })
        })
    }

    fn sync(&self) -> io::Result<()> {
        self.with(Step::Change, |image| {
            for node in image.nodes.values_mut().map(Arc::make_mut) {
                node.stored = Arc::clone(&node.data);
            }
            image.commit();
            Ok(())
        })
    }

    fn set_ballast(&self, _: Option<u64>) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn open_ledger(&self, builder: &Builder) -> Result<Database, DatabaseError> {
        builder.create_with_backend(LedgerFile(self.own.upgrade().unwrap()))
    }

    fn remove_ledger(&self) -> io::Result<()> {
        self.with(Step::Change, |image| {
            image.ledger = Default::default();
            Ok(())
        })
    }
}

struct LedgerFile(Arc<MemoryFileSystem>);

impl std::fmt::Debug for LedgerFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ledger")
    }
}

impl LedgerFile {
    /// Only a sync is a step, because nothing else changes what a crash leaves.
    fn with<T>(&self, work: impl FnOnce(&mut Vec<u8>) -> T) -> Result<T, BackendError> {
        let is_running = self.0.world.plan.lock().crash.is_none();
        let mut image = self.0.image.lock();
        let image = image
            .as_mut()
            .filter(|_| is_running)
            .ok_or(io::Error::from(Errno::IO))?;
        Ok(work(&mut image.ledger.0))
    }
}

impl StorageBackend for LedgerFile {
    fn len(&self) -> Result<u64, BackendError> {
        self.with(|bytes| bytes.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.with(|bytes| out.copy_from_slice(&bytes[offset as usize..][..out.len()]))
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.with(|bytes| resize(bytes, len))
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let synced = self.0.with(Step::Change, |image| {
            image.ledger.1.clone_from(&image.ledger.0);
            Ok(())
        });
        Ok(synced?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.with(|bytes| bytes[offset as usize..][..data.len()].copy_from_slice(data))
    }
}

/// `Vec::resize` is slow without optimisation.
fn resize(bytes: &mut Vec<u8>, len: u64) {
    bytes.extend_from_slice(&vec![0; (len as usize).saturating_sub(bytes.len())]);
    bytes.truncate(len as usize);
}

/// An inode of a disk, by its number.
struct Open(Arc<MemoryFileSystem>, u64);

fn number(handle: &Handle) -> u64 {
    (&**handle as &dyn Any).downcast_ref::<Open>().unwrap().1
}

impl Open {
    fn read<T>(&self, work: impl FnOnce(&Node) -> T) -> io::Result<T> {
        self.0.with(Step::Read, |it| Ok(work(&it.nodes[&self.1])))
    }

    fn change(&self, work: impl FnOnce(&mut Node)) -> io::Result<()> {
        self.0.with(Step::Change, |image| {
            image.node(self.1).stat.ctime = self.0.world.now();
            work(image.node(self.1));
            Ok(())
        })
    }

    fn change_data(&self, work: impl FnOnce(&mut Node)) -> io::Result<()> {
        self.change(|node| {
            node.stat.mtime = node.stat.ctime;
            work(node);
        })
    }
}

impl Inode for Open {
    fn stat(&self) -> io::Result<Stat> {
        self.read(|node| Stat {
            size: node.data.len() as u64,
            allocated: node.allocated(),
            ..node.stat
        })
    }

    fn generation(&self) -> io::Result<u32> {
        Ok(1)
    }

    fn reopen(&self, _: OFlags) -> io::Result<Handle> {
        Ok(self.0.handle(self.1))
    }

    fn target(&self) -> io::Result<Vec<u8>> {
        self.read(|node| node.data.to_vec())
    }

    fn sync(&self) -> io::Result<()> {
        self.0.with(Step::Change, |image| {
            let node = image.node(self.1);
            node.stored = Arc::clone(&node.data);
            image.commit();
            Ok(())
        })
    }

    fn attribute(&self, name: &OsStr) -> io::Result<Option<Vec<u8>>> {
        self.read(|node| node.attributes.get(name).cloned())
    }

    fn attribute_names(&self) -> io::Result<Vec<OsString>> {
        self.read(|node| node.attributes.keys().cloned().collect())
    }

    fn set_attribute(&self, name: &OsStr, value: Option<&[u8]>) -> io::Result<()> {
        self.change(|node| {
            let world = &self.0.world;
            let old = node.mark().map(|mark| mark.state);
            match value {
                Some(value) => node.attributes.insert(name.into(), value.into()),
                None => node.attributes.remove(name),
            };
            if let (Some(State::Premigrated), Some(new)) = (old, node.mark())
                && new.state == State::Migrated
                && !world.objects.lock().is_backed_up(&new.object)
            {
                let text = format!("{} is freed before a backup covers it", new.object.key);
                world.violations.lock().push(text);
            }
        })
    }

    fn set_owner(&self, user: Option<u32>, group: Option<u32>) -> io::Result<()> {
        self.change(|Node { stat, .. }| {
            (stat.user, stat.group) = (user.unwrap_or(stat.user), group.unwrap_or(stat.group));
        })
    }

    fn set_mode(&self, mode: u32) -> io::Result<()> {
        self.change(|node| node.stat.mode = node.stat.mode & libc::S_IFMT | mode & 0o7777)
    }

    fn set_times(&self, atime: Option<Time>, mtime: Option<Time>) -> io::Result<()> {
        self.change(|Node { stat, .. }| {
            (stat.atime, stat.mtime) = (atime.unwrap_or(stat.atime), mtime.unwrap_or(stat.mtime));
        })
    }

    fn read_exact_at(&self, data: &mut [u8], offset: u64) -> io::Result<()> {
        let range = offset as usize..offset as usize + data.len();
        let copied = self.read(|node| node.data.get(range).map(|it| data.copy_from_slice(it)))?;
        copied.ok_or(io::ErrorKind::UnexpectedEof.into())
    }

    fn write_all_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.change_data(|node| {
            let len = (node.data.len() as u64).max(offset + data.len() as u64);
            node.reshape(|bytes| resize(bytes, len));
            Arc::make_mut(&mut node.data)[offset as usize..][..data.len()].copy_from_slice(data);
        })
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.change_data(|node| node.reshape(|bytes| resize(bytes, len)))
    }

    fn punch(&self, len: u64) -> io::Result<()> {
        self.change_data(|node| {
            assert!(len >= node.data.len() as u64);
            node.reshape(|bytes| *bytes = vec![0; bytes.len()]);
        })
    }

    fn clone_blocks(&self, source: &Handle) -> io::Result<()> {
        self.0.with(Step::Change, |image| {
            let data = Arc::clone(&image.nodes[&number(source)].data);
            let data = image.has_clones.then_some(data).ok_or(Errno::OPNOTSUPP)?;
            (image.node(self.1).stored, image.node(self.1).data) = (Arc::clone(&data), data);
            Ok(())
        })
    }

    /// The model's clients use no descriptor that the volume does not count.
    fn has_writer(&self) -> io::Result<bool> {
        self.read(|_| false)
    }

    fn is_open_elsewhere(&self) -> io::Result<bool> {
        self.read(|_| false)
    }

    fn child(&self, name: &OsStr) -> io::Result<Handle> {
        let inode = self.0.with(Step::Read, |image| image.entry(self.1, name))?;
        Ok(self.0.handle(inode))
    }

    fn names(&self, visit: &mut dyn FnMut(&OsStr) -> anyhow::Result<()>) -> anyhow::Result<()> {
        let names = self.read(|node| Vec::from_iter(node.entries.keys().cloned()))?;
        names.iter().try_for_each(|name| visit(name))
    }

    fn make(&self, name: &OsStr, new: New<'_>, creator: Creator) -> io::Result<()> {
        let (mode, target) = match new {
            New::Folder(mode) => (libc::S_IFDIR | mode, &[][..]),
            New::Link(target) => (libc::S_IFLNK | 0o777, target),
            New::Node(mode, _) => (mode, &[][..]),
        };
        self.0.with(Step::Change, |image| {
            let inode = image.add(mode, creator, self.0.world.now());
            image.node(inode).reshape(|bytes| *bytes = target.to_vec());
            image.link(self.1, name, inode)
        })
    }

    fn make_unnamed(&self, mode: u32, creator: Creator) -> io::Result<Handle> {
        let mode = libc::S_IFREG | mode;
        let now = self.0.world.now();
        let inode = self
            .0
            .with(Step::Change, |it| Ok(it.add(mode, creator, now)))?;
        Ok(self.0.handle(inode))
    }

    fn link(&self, name: &OsStr, inode: &Handle) -> io::Result<()> {
        (self.0).with(Step::Change, |it| it.link(self.1, name, number(inode)))
    }

    fn unlink(&self, name: &OsStr, is_folder: bool) -> io::Result<()> {
        self.0.with(Step::Change, |image| {
            let node = &image.nodes[&image.entry(self.1, name)?];
            assert_eq!(node.stat.is_dir(), is_folder);
            node.entries
                .is_empty()
                .then_some(())
                .ok_or(Errno::NOTEMPTY)?;
            image.unlink(self.1, name);
            Ok(())
        })
    }

    fn rename(&self, name: &OsStr, to: (&Handle, &OsStr), flags: RenameFlags) -> io::Result<()> {
        self.0.with(Step::Change, |image| {
            let inode = image.entry(self.1, name)?;
            let target = number(to.0);
            let above = |it: &u64| (*it != TOP).then(|| image.nodes[it].place.0);
            if std::iter::successors(Some(target), above).any(|folder| folder == inode) {
                return Err(Errno::INVAL.into());
            } else if flags == RenameFlags::NOREPLACE && image.entry(target, to.1).is_ok() {
                return Err(Errno::EXIST.into());
            }
            image.unlink(self.1, name);
            image.unlink(target, to.1);
            image.link(target, to.1, inode)
        })
    }
}

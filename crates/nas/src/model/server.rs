//! Runs a volume's transitions one at a time, with a fault in each, and restarts it after a crash.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;

use super::bucket::{MemoryBucket, Role, Version};
use super::check::{Tree, read_tree};
use super::clients::{Action, Clients, Expected};
use super::filesystem::{ENDLESS, MemoryFileSystem};
use super::world::{Crash, Fault, World};
use super::{KEEP, config, settings};
use crate::clock::Clock as _;
use crate::cluster::Cluster;
use crate::config::Config;
use crate::filesystem::FileId;
use crate::mark::State;
use crate::restore::{Restored, restore_into};
use crate::volume::Volume;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Event {
    Client(Action),
    /// Passes this time.
    Wait(Duration),
    /// Uploads what is due after the maximum delay.
    Upload,
    Migrate,
    Recall,
    /// Two whole reads of a stub on a full disk, and the recall that displaces colder files.
    Reread,
    Import,
    Catalog,
    /// Uploads all files, and writes a catalog.
    Sync,
    /// A survey, and the deletion of versions.
    Expire,
    /// The same after a survey that renames have hidden all files from.
    Collect,
    /// Recovers the whole tree of an earlier sync into a new folder.
    Recover,
    /// Loses the server, and restores the volume on another.
    Restore,
    Restart(Crash),
}

type Contents = BTreeMap<String, Option<Bytes>>;

pub(crate) struct Server {
    pub(crate) clients: Clients,
    /// The trees that catalogs have whole, with the times of those.
    syncs: Vec<(u64, Contents)>,
    /// The count of actions at the last of them, unless the tree has changed otherwise since.
    synced: Option<u64>,
    recoveries: u32,
}

pub(super) fn connect(world: &Arc<World>) -> (Config, Cluster) {
    let epoch = world.objects.lock().epoch;
    let config = Config { epoch, ..config() };
    let bucket = MemoryBucket(Arc::clone(world), Role::Writer(epoch));
    let cluster = Cluster::with(&config, Arc::new(bucket), Arc::clone(world) as _);
    (config, cluster)
}

fn mount(world: &Arc<World>, filesystem: &Arc<MemoryFileSystem>) -> Arc<Volume> {
    let (config, cluster) = connect(world);
    let filesystem = Arc::clone(filesystem);
    Arc::new(Volume::new((config, settings()), filesystem, cluster).unwrap())
}

impl Server {
    pub(crate) fn start(seed: u64) -> Self {
        let world = World::new(seed);
        let filesystem = world.filesystem();
        filesystem.peek(|image| image.has_clones = seed.is_multiple_of(2));
        let volume = mount(&world, &filesystem);
        volume.follow(false).unwrap();
        let expected = Arc::default();
        Self {
            clients: Clients {
                world,
                filesystem,
                volume,
                expected,
            },
            syncs: Vec::new(),
            synced: None,
            recoveries: 0,
        }
    }

    pub(crate) fn restart(&mut self, crash: Crash) {
        let clients = &mut self.clients;
        clients.filesystem = clients.filesystem.after(crash);
        *clients.world.plan.lock() = Default::default();
        clients.expected.lock().held = None;
        clients.volume = mount(&clients.world, &clients.filesystem);
        let has_listed = clients.volume.ledger.progress().unwrap().listed.is_some();
        (clients.volume.importer.listed).store(has_listed, std::sync::atomic::Ordering::SeqCst);
        clients.volume.survey().unwrap();
    }

    fn contents(&self, below: &str) -> Contents {
        let tree = self.clients.tree().into_iter();
        let own =
            tree.filter_map(|(path, it)| Some((path.strip_prefix(below)?.to_owned(), it.body)));
        own.collect()
    }

    /// The file that an event acts on: one in the state that it needs, if there is any.
    fn choose_focus(&self, event: Event, tree: &Tree) -> Option<String> {
        let wanted = match event {
            Event::Upload | Event::Sync => Some(State::Resident),
            Event::Migrate => Some(State::Premigrated),
            Event::Recall | Event::Reread => Some(State::Migrated),
            _ => None,
        };
        let expected = &mut *self.clients.expected.lock();
        let mut paths = Vec::from_iter(expected.files.keys().cloned());
        let is_wanted = |path: &String| Some(tree[path].state) == wanted;
        if paths.iter().any(is_wanted) {
            paths.retain(is_wanted);
        }
        expected.focus = self.clients.world.pick(paths);
        expected.focus.clone()
    }

    fn reread(&self, id: FileId) {
        let Clients {
            volume, filesystem, ..
        } = &self.clients;
        // The files that may make way are colder than the first read.
        self.clients.world.sleep(Duration::from_secs(1));
        if let Ok(found) = volume.backing.find(id) {
            let active = volume.files.get(id);
            let _open = active.state.lock();
            volume.note_whole_read((id, &found.file));
            self.clients.world.sleep(Duration::from_secs(2));
            volume.note_whole_read((id, &found.file));
        }
        filesystem.peek(|image| image.capacity = (image.used() + 40_000) * 100 / 85 - 30_000);
        // The recalls of clients need room.
        let hook = self.clients.world.plan.lock().hook.take();
        let own = Arc::clone(filesystem);
        let roomy = move |fault| {
            own.peek(|image| image.capacity = ENDLESS);
            hook.as_ref().is_some_and(|run| run(fault))
        };
        self.clients.world.plan.lock().hook = Some(Arc::new(roomy));
        for wish in volume.recalls.take_all() {
            let _ = volume.grant(wish);
        }
        filesystem.peek(|image| image.capacity = ENDLESS);
    }

    /// Runs an event with a fault after so many steps. Returns whether the fault has struck.
    pub(crate) fn run(&mut self, event: Event, fault: Option<(Fault, usize)>) -> Result<bool> {
        let clients = self.clients.clone();
        let world = Arc::clone(&self.clients.world);
        let tree = clients.tree();
        let actions = clients.expected.lock().actions;
        let focus = self.choose_focus(event, &tree);
        let id = focus.as_ref().map(|path| clients.find(path).id);
        let hook = clients.clone();
        world.plan.lock().hook = Some(Arc::new(move |fault| hook.interfere(fault)));
        // Only the volume's own work is struck.
        let is_own = !matches!(event, Event::Client(_) | Event::Wait(_) | Event::Restart(_));
        world.plan.lock().fault = fault.filter(|_| is_own);
        let volume = &clients.volume;
        let mut verdict = Ok(());
        match (event, focus.zip(id)) {
            (Event::Client(action), Some((path, _))) => clients.act(action, &path),
            (Event::Client(_), None) => clients.act(Action::Create, ""),
            (Event::Wait(time), _) => world.sleep(time),
            (Event::Upload, _) => self.upload_due(),
            (Event::Migrate, Some((_, id))) => drop(volume.migrate(id, Duration::from_secs(9))),
            (Event::Recall, Some((_, id))) => drop(volume.recall(id)),
            (Event::Reread, Some((_, id))) => self.reread(id),
            (Event::Migrate | Event::Recall | Event::Reread, None) => {}
            (Event::Import, _) => verdict = self.import(),
            (Event::Catalog, _) => drop(volume.write_catalog()),
            (Event::Sync, _) => drop(self.sync()),
            (Event::Expire, _) => drop(volume.survey().and_then(|()| volume.collect())),
            (Event::Collect, _) => drop(volume.collect()),
            (Event::Recover, _) => verdict = self.recover(),
            (Event::Restore, _) => verdict = self.fail_over(),
            (Event::Restart(crash), _) => world.plan.lock().crash = Some(crash),
        }
        let plan = std::mem::take(&mut *world.plan.lock());
        verdict?;
        clients.resume();
        plan.crash.inspect(|crash| self.restart(*crash));
        self.adopt_recovery()?;
        let has_lost_power = plan.crash.is_some_and(|it| it != Crash::Kill);
        self.clients.check(has_lost_power)?;
        if !has_lost_power && event != Event::Restore {
            let has_clients = clients.expected.lock().actions != actions;
            self.clients.check_ctimes(&tree, has_clients)?;
        }
        if matches!(event, Event::Expire | Event::Collect | Event::Catalog) {
            self.clients.check_catalogs()?;
        }
        Ok(is_own && fault.is_some() && plan.fault.is_none())
    }

    pub(crate) fn upload_due(&self) {
        let volume = &self.clients.volume;
        self.clients.world.sleep(volume.settings.max_delay);
        for due in volume.pending.take(usize::MAX) {
            let _ = volume.upload_due(&due);
        }
    }

    fn import(&mut self) -> Result<()> {
        let clients = &self.clients;
        let volume = &self.clients.volume;
        let ingests = Vec::from_iter(clients.expected.lock().ingests.keys().cloned());
        self.synced.take_if(|_| !ingests.is_empty());
        let followed = volume.follow(clients.world.below(4) == 0);
        match followed.and_then(|()| volume.settle_intents()) {
            Ok(()) => clients.check(false).and_then(|()| clients.adopt(ingests)),
            Err(_) => Ok(()),
        }
    }

    pub(crate) fn sync(&mut self) -> Result<()> {
        let clients = &self.clients;
        let volume = &self.clients.volume;
        let actions = clients.expected.lock().actions;
        volume
            .backing
            .walk_files(&mut |it| volume.upload(it.found.id, Some(&it.place)))?;
        volume.write_catalog()?;
        let expected = clients.expected.lock();
        if expected.actions == actions && expected.ingests.is_empty() {
            self.synced = Some(actions);
            self.syncs.push((clients.world.now_ms(), self.contents("")));
        }
        Ok(())
    }

    fn recover(&mut self) -> Result<()> {
        let world = &self.clients.world;
        let volume = &self.clients.volume;
        // All catalogs of the last hour are kept.
        self.syncs
            .retain(|(ms, tree)| world.now_ms() < ms + 3_000_000 && tree.len() < 12);
        let Some((at_ms, tree)) = world.pick(std::mem::take(&mut self.syncs)) else {
            return Ok(());
        };
        (self.recoveries, self.synced) = (self.recoveries + 1, None);
        let to = format!("r{}", self.recoveries);
        let is_calm = world.plan.lock().fault.is_none();
        let recovered = volume.recover(Path::new(""), at_ms, to.as_ref());
        ensure!(!is_calm || recovered.is_ok(), "{:?}", recovered.err());
        self.syncs = vec![(0, tree), (recovered.is_ok().into(), Contents::new())];
        Ok(())
    }

    /// A recovery has brought back all or nothing, and all if it has succeeded.
    fn adopt_recovery(&mut self) -> Result<()> {
        let [(0, wanted), (has_succeeded, _)] = &self.syncs[..] else {
            return Ok(());
        };
        let to = format!("r{}/", self.recoveries);
        let found = self.contents(&to);
        ensure!(
            found == *wanted || found.is_empty() && *has_succeeded == 0,
            "{to} is wrong"
        );
        self.clients.filesystem.peek(|image| image.commit());
        let files = found
            .into_iter()
            .map(|(path, it)| (to.clone() + &path, Vec::from_iter(it)));
        self.clients.expected.lock().files.extend(files);
        self.syncs.clear();
        Ok(())
    }

    /// Restores the volume on a new disk, again after a fault, and makes that the server.
    pub(crate) fn restore(&mut self) -> Result<Restored> {
        let world = Arc::clone(&self.clients.world);
        world.objects.lock().epoch += 1;
        let mut filesystem = world.filesystem();
        let restore = |filesystem: &Arc<MemoryFileSystem>| {
            restore_into(Arc::clone(filesystem) as _, &connect(&world).1, false)
        };
        let first = restore(&filesystem);
        let plan = std::mem::take(&mut *world.plan.lock());
        filesystem = filesystem.after(plan.crash.unwrap_or(Crash::Kill));
        let restored = first.or_else(|_| restore(&filesystem))?;
        self.clients.filesystem = filesystem;
        self.restart(Crash::KeepsData);
        world.plan.lock().fault = plan.fault.map(|(fault, _)| (fault, usize::MAX));
        Ok(restored)
    }

    fn fail_over(&mut self) -> Result<()> {
        let old = self.clients.clone();
        let before = self.contents("");
        let is_synced = self.synced.take() == Some(old.expected.lock().actions);
        let restored = self.restore()?;
        let tree = read_tree(&old.world.objects, &self.clients.filesystem);
        let is_whole = self.contents("") == before || !restored.warnings.is_empty();
        let paths = (before.keys(), tree.keys());
        ensure!(
            is_whole || !is_synced,
            "the restored tree differs: {paths:?}, {restored:?}"
        );
        for (path, file) in &tree {
            let body = file
                .body
                .as_ref()
                .with_context(|| format!("{path} has no version"))?;
            let is_private = old.expected.lock().written.get(body).copied();
            ensure!(
                is_private.is_some() || body.is_empty(),
                "nobody wrote {path}"
            );
            ensure!(
                is_private != Some(true) || file.stat.mode & 0o077 == 0,
                "{path} is exposed"
            );
        }
        let volume = &self.clients.volume;
        volume.follow(false)?;
        // A restored file may be in the way of an object, which would appear once it has gone.
        for key in volume.importer.unusable.lock().keys() {
            let mut objects = old.world.objects.lock();
            let versions = objects.keys.get_mut(key).unwrap();
            let is_own = |it: &Version| it.headers.contains_key("x-amz-meta-uid");
            versions.remove(versions.iter().position(|it| !is_own(it)).unwrap());
        }
        volume
            .ledger
            .edit(|edit| edit.advance(|it| it.awaits_check = false))?;
        // A later upload may have caught a file that was just created.
        let contents = self.contents("");
        let (empty, files): (Contents, Contents) = (contents.into_iter())
            .partition(|(path, it)| it.as_deref() == Some(&[]) || path.ends_with("spare"));
        empty.keys().for_each(|path| self.clients.remove(path));
        self.clients.filesystem.peek(|image| image.commit());
        let expected = &mut *self.clients.expected.lock();
        *expected = Expected {
            files: files
                .into_iter()
                .map(|(path, it)| (path, Vec::from_iter(it)))
                .collect(),
            written: std::mem::take(&mut expected.written),
            actions: expected.actions,
            ..Expected::default()
        };
        Ok(())
    }

    /// Without further faults, everything must reach the bucket.
    pub(crate) fn settle(&mut self) -> Result<()> {
        let held = self.clients.expected.lock().held.take();
        held.inspect(|opened| self.clients.volume.close(opened));
        let events = [
            Event::Wait(Duration::from_secs(1000)),
            Event::Import,
            Event::Upload,
        ];
        events
            .into_iter()
            .try_for_each(|it| self.run(it, None).map(drop))?;
        let tree = self.clients.tree();
        let resident = tree
            .iter()
            .find(|it| it.1.state == State::Resident)
            .map(|it| it.0);
        ensure!(resident.is_none(), "{resident:?} is never uploaded");
        ensure!(self.clients.expected.lock().ingests.is_empty());
        ensure!(self.clients.volume.pending.len() == 0);
        Ok(())
    }

    /// The versions that no file names must expire, and a restore must give the same tree.
    pub(crate) fn wind_up(&mut self) -> Result<()> {
        use Event::{Expire, Restore, Sync, Wait};
        for event in [Expire, Wait(KEEP), Sync, Sync, Sync, Expire] {
            self.run(event, None)?;
        }
        let marks = self.clients.tree().into_values().filter_map(|it| it.mark);
        let named = BTreeSet::from_iter(marks.map(|mark| mark.object.version));
        for (key, versions) in &self.clients.world.objects.lock().keys {
            let mut own = versions
                .iter()
                .filter(|it| it.headers.contains_key("x-amz-meta-uid"));
            ensure!(
                own.all(|it| named.contains(&it.number.to_string())),
                "{key} never expires"
            );
        }
        self.run(Restore, None).map(drop)
    }
}

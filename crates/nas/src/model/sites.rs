//! A writer with a follower, on the same bucket or on its replica, and the promotion of that.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;

use super::bucket::{MemoryBucket, Role};
use super::check::{Tree, read_tree};
use super::clients::{ACTIONS, Action};
use super::filesystem::MemoryFileSystem;
use super::server::Event::{self, *};
use super::server::{Server, connect};
use super::world::{Crash, Fault, World};
use super::{CREATE, FAULTS, KEEP, config, settings};
use crate::clock::Clock as _;
use crate::cluster::Cluster;
use crate::config::Config;
use crate::filesystem::New;
use crate::mark::State;
use crate::restore::{Restored, restore_into};
use crate::volume::Volume;

/// A file's content, owner and mode, and whether others can reach it.
type Seen = (Option<Bytes>, u32, u32, bool);
type View = BTreeMap<String, Seen>;

fn view(tree: Tree) -> View {
    let files = tree.into_iter();
    let files = files.map(|(path, it)| (path, (it.body, it.stat.user, it.stat.mode, it.is_public)));
    files.collect()
}

struct Sites {
    server: Server,
    world: Arc<World>,
    role: Role,
    /// Whether replication sends deletes.
    deletes: bool,
    filesystem: Arc<MemoryFileSystem>,
    follower: Volume,
    /// The writer's tree at each catalog, by a time just after that.
    views: BTreeMap<u64, View>,
}

fn mount(world: &Arc<World>, filesystem: &Arc<MemoryFileSystem>, role: Role) -> Volume {
    let config = Config {
        id: 8,
        read_only: true,
        follows: true,
        ..config()
    };
    let bucket = MemoryBucket(Arc::clone(world), role);
    let cluster = Cluster::with(&config, Arc::new(bucket), Arc::clone(world) as _);
    Volume::new((config, settings()), Arc::clone(filesystem) as _, cluster).unwrap()
}

impl Sites {
    fn start(seed: u64, role: Role) -> Self {
        let server = Server::start(seed);
        let world = Arc::clone(&server.clients.world);
        let filesystem = world.filesystem();
        Self {
            follower: mount(&world, &filesystem, role),
            deletes: seed.is_multiple_of(2),
            views: BTreeMap::new(),
            server,
            world,
            role,
            filesystem,
        }
    }

    fn run(&mut self, events: &[Event]) -> Result<()> {
        for event in events {
            self.server.run(*event, None)?;
            if *event == Sync {
                let tree = view(self.server.clients.tree());
                self.views.insert(self.world.now_ms(), tree);
            }
        }
        Ok(())
    }

    /// Closes a folder or opens it, and then writes a new content there.
    fn flip_folder(&mut self) -> Result<()> {
        let clients = &self.server.clients;
        let paths = Vec::from_iter(clients.expected.lock().files.keys().cloned());
        let path = self.world.pick(paths).context("there is no file")?;
        let folder = clients.find(path.rsplit_once('/').map_or("", |it| it.0));
        folder.file.set_mode(folder.meta.mode ^ 0o055)?;
        clients.act(Action::Save, &path);
        Ok(())
    }

    /// Replicates each key with a chance of one in `odds`.
    fn replicate(&self, odds: usize) {
        let from = self.world.objects.lock();
        for key in from
            .keys
            .keys()
            .rev()
            .filter(|_| self.world.below(odds) == 0)
        {
            let now_ms = self.world.now_ms();
            (self.world.elsewhere.lock()).replicate((key, &from), self.deletes, now_ms);
        }
    }

    fn tree(&self) -> Tree {
        match self.role {
            Role::RemoteFollower => read_tree(&self.world.elsewhere, &self.filesystem),
            _ => read_tree(&self.world.objects, &self.filesystem),
        }
    }

    /// Lets the follower catch up, and checks it. Returns whether the fault has struck.
    fn follow(&mut self, fault: Option<(Fault, usize)>) -> Result<bool> {
        self.world.sleep(std::time::Duration::from_secs(10));
        self.world.plan.lock().fault = fault;
        let followed = self.follower.follow(false);
        let plan = std::mem::take(&mut *self.world.plan.lock());
        let has_struck = fault.is_some() && plan.fault.is_none();
        if let Some(crash) = plan.crash {
            self.filesystem = self.filesystem.after(crash);
            self.follower = mount(&self.world, &self.filesystem, self.role);
        }
        followed.or_else(|error| if has_struck { Ok(()) } else { Err(error) })?;
        let found = view(self.tree());
        let all = self.views.values().flat_map(|view| view.values());
        let public = BTreeSet::from_iter(all.filter(|it| it.3).map(|it| &it.0));
        let state = self.follower.following()?.context("it does not follow")?;
        if let Some(ms) = state.catalog_ms.filter(|_| !state.updating) {
            let (_, wanted) = self.views.range(ms..).next().context("no such catalog")?;
            // A follower that lags for longer than the versions are kept has stubs without one.
            let may_expire = self.world.now_ms() > ms + KEEP_MS;
            let is_like = |(path, own): (&String, &Seen)| {
                wanted.get(path).is_some_and(|its| {
                    (own.1, own.2, own.3) == (its.1, its.2, its.3)
                        && (own.0 == its.0 || own.0.is_none() && may_expire)
                })
            };
            ensure!(
                found.len() == wanted.len() && found.iter().all(is_like),
                "the follower differs from the writer: {:?}",
                (found.keys(), wanted.keys())
            );
        }
        for (path, (body, .., is_public)) in &found {
            let is_safe = !is_public || body.is_none() || public.contains(body);
            ensure!(is_safe, "{path} is exposed");
        }
        Ok(has_struck)
    }

    /// With everything replicated, the follower must reach the newest catalog.
    fn settle(&mut self) -> Result<()> {
        self.replicate(1);
        self.follow(None)?;
        let newest = self.views.values().last().context("there is no catalog")?;
        ensure!(view(self.tree()) == *newest, "the follower stays behind");
        Ok(())
    }

    fn recall_all(&self) -> Result<()> {
        (self.follower.backing).walk_files(&mut |entry| self.follower.recall(entry.found.id))
    }

    /// Loses the writer, and promotes the follower, again after a fault. A new one then follows.
    fn promote(&mut self, fault: Option<(Fault, usize)>) -> Result<(Restored, bool)> {
        let world = &self.world;
        let epoch = world.objects.lock().epoch + 1;
        if self.role == Role::RemoteFollower {
            std::mem::swap(&mut *world.objects.lock(), &mut *world.elsewhere.lock());
        }
        world.objects.lock().epoch = epoch;
        let promote =
            |it: &Arc<MemoryFileSystem>| restore_into(it.clone(), &connect(world).1, true);
        let mut filesystem = self.filesystem.after(Crash::Kill);
        world.plan.lock().fault = fault;
        let first = promote(&filesystem);
        let plan = std::mem::take(&mut *world.plan.lock());
        filesystem = filesystem.after(plan.crash.unwrap_or(Crash::Kill));
        let first = first.ok().filter(|restored| restored.warnings.is_empty());
        let restored = first.map_or_else(|| promote(&filesystem), Ok)?;
        self.server.clients.filesystem = filesystem;
        self.server.restart(Crash::KeepsData);
        self.server.clients.volume.follow(false)?;
        self.filesystem = world.filesystem();
        self.follower = mount(world, &self.filesystem, self.role);
        Ok((restored, fault.is_some() && plan.fault.is_none()))
    }

    /// A promotion after a sync must give the writer's tree, and a volume that goes on working.
    fn fail_over(&mut self, fault: Option<(Fault, usize)>) -> Result<bool> {
        let wanted = view(self.server.clients.tree());
        let (restored, has_struck) = self.promote(fault)?;
        let found = view(self.server.clients.tree());
        ensure!(
            found == wanted,
            "the promoted tree differs from the writer's: {:?}",
            (found.keys(), wanted.keys(), restored)
        );
        ensure!(restored.unfenced == (self.role == Role::RemoteFollower));
        let ledger = &self.server.clients.volume.ledger;
        ledger.edit(|edit| edit.advance(|it| it.awaits_check = false))?;
        Ok(has_struck)
    }

    /// The writer's files, each with its content.
    fn listing(&self) -> String {
        let line = |(path, file): (String, super::check::File)| {
            format!("{path}={}", String::from_utf8_lossy(&file.body.unwrap()))
        };
        Vec::from_iter(self.server.clients.tree().into_iter().map(line)).join(" ")
    }
}

const KEEP_MS: u64 = KEEP.as_millis() as u64;

/// Changes, catalogs, partial replication and struck updates, with two changes of the writer.
pub(super) fn walk(seed: u64) -> Result<()> {
    let role = [Role::Follower, Role::RemoteFollower][usize::from(!seed.is_multiple_of(3))];
    let mut sites = Sites::start(seed, role);
    let world = Arc::clone(&sites.world);
    let mut turn = || {
        sites.run(&[CREATE, Sync])?;
        for _ in 0..25 {
            let action = ACTIONS[world.below(ACTIONS.len())];
            let fault = FAULTS[..6].get(world.below(12));
            match world.below(12) {
                0..=4 if action != Action::Hold => sites.run(&[Client(action), Import])?,
                0..=5 => sites.run(&[CREATE]).and_then(|()| sites.flip_folder())?,
                6 | 7 => sites.run(&[Sync]).map(|()| sites.replicate(2))?,
                8 => sites.run(&[Upload, Expire, Wait(KEEP), Sync, Sync, Sync, Expire])?,
                _ => drop(sites.follow(fault.map(|it| (*it, world.below(1 << world.below(9)))))?),
            }
        }
        sites.run(&[Import, Sync])?;
        sites.replicate(1);
        if world.below(2) == 0 {
            sites.settle()?;
        }
        sites.fail_over(None).map(drop)
    };
    (0..3).try_for_each(|number| turn().with_context(|| format!("seed {seed}, turn {number}")))
}

/// A follower with local data, and a new catalog with a change of each kind.
fn before_an_update(role: Role) -> Result<Sites> {
    let mut sites = Sites::start(2, role);
    let clients = sites.server.clients.clone();
    for folder in ["d", "d/e", "d/e/f", "p"] {
        clients.make(folder, New::Folder(0o755), 1000)?;
    }
    let save = |path: &str, body: &'static str| {
        clients.create(path, (1000, 0o644), body.as_bytes());
        let files = &mut clients.expected.lock().files;
        files.insert(path.to_owned(), vec![body.into()]);
    };
    save("d/e/f/kept", "kept");
    save("d/gone", "gone");
    sites.run(&[Sync])?;
    sites.settle()?;
    sites.recall_all()?;
    clients.rename("d/e/f", "f");
    clients.rename("d", "f/d");
    clients.remove("f/d/gone");
    clients.find("p").file.set_mode(0o700)?;
    clients.expected.lock().files = [("f/kept".to_owned(), vec!["kept".into()])].into();
    save("p/new", "secret");
    sites.run(&[Sync])?;
    sites.replicate(1);
    Ok(sites)
}

/// Runs `trial` with each kind of crash and of failed request at each step.
fn strike(role: Role, trial: impl Fn(&mut Sites, (Fault, usize)) -> Result<bool>) -> Result<()> {
    for fault in [FAULTS[0], FAULTS[3], Fault::Refusal] {
        for step in 0.. {
            let has_struck = trial(&mut before_an_update(role)?, (fault, step));
            if !has_struck.with_context(|| format!("{fault:?} at step {step}"))? {
                assert!(step > 0, "{fault:?} never strikes");
                break;
            }
        }
    }
    Ok(())
}

pub(super) fn strike_an_update(role: Role) -> Result<()> {
    strike(role, |sites, fault| {
        let has_struck = sites.follow(Some(fault))?;
        sites.settle()?;
        let is_local = sites.tree()["f/kept"].state == State::Premigrated;
        ensure!(has_struck || is_local, "a moved file has lost its data");
        Ok(has_struck)
    })
}

#[test]
fn a_follower_survives_each_fault_at_each_step() {
    strike_an_update(Role::RemoteFollower).unwrap();
}

#[test]
fn a_promotion_survives_each_fault_at_each_step_and_keeps_local_data() {
    let trial = |sites: &mut Sites, fault| {
        let has_struck = sites.fail_over(Some(fault))?;
        let is_local = sites.server.clients.tree()["f/kept"].state == State::Premigrated;
        ensure!(has_struck || is_local, "a moved file has lost its data");
        Ok(has_struck)
    };
    strike(Role::RemoteFollower, trial).unwrap();
}

/// A writer whose file `a` is `old` in a replicated catalog.
fn replicated() -> Sites {
    let mut sites = Sites::start(1, Role::RemoteFollower);
    sites.server.clients.create("a", (1000, 0o644), b"old");
    sites.server.sync().unwrap();
    sites.replicate(1);
    sites
}

#[test]
fn saves_after_the_catalog_are_promoted_without_conflicts_and_its_past_is_recovered() {
    let mut sites = replicated();
    let then_ms = sites.world.now_ms();
    for body in ["second", "third"] {
        (sites.server.clients).save("a", Action::Save, (1000, 0o644), body.as_bytes());
        sites.server.upload_due();
    }
    sites.replicate(1);
    sites.promote(None).unwrap();
    let volume = &sites.server.clients.volume;
    volume
        .recover(Path::new(""), then_ms, "r".as_ref())
        .unwrap();
    assert_eq!(sites.listing(), "a=third r/a=old");
}

#[test]
fn a_catalog_waits_for_its_versions_and_a_promotion_takes_an_older_one() {
    let mut sites = replicated();
    sites.server.clients.create("b", (1000, 0o644), b"late");
    sites.server.sync().unwrap();
    sites.replicate(1);
    sites.world.elsewhere.lock().keys.remove("b");
    sites.follower.follow(false).unwrap();
    let waiting = sites.follower.following().unwrap().unwrap().waiting;
    assert!(waiting.unwrap().contains("\"b\""));
    assert_eq!(Vec::from_iter(sites.tree().into_keys()), ["a"]);
    let (restored, _) = sites.promote(None).unwrap();
    assert!(restored.warnings[0].contains("\"b\""));
    assert_eq!(sites.listing(), "a=old");
}

#[test]
fn an_upload_that_never_left_the_first_site_displaces_nothing_on_the_way_back() {
    let mut sites = replicated();
    for (body, is_replicated) in [("stranded", false), ("newer", true)] {
        (sites.server.clients).save("a", Action::Save, (1000, 0o644), body.as_bytes());
        sites.server.upload_due();
        if is_replicated {
            sites.server.sync().unwrap();
            sites.replicate(1);
        }
        sites.promote(None).unwrap();
    }
    let listing = sites.listing();
    assert!(listing.starts_with("a=newer a.conflict-") && listing.ends_with("=stranded"));
    // The second site can follow again, although it refuses that version.
    sites.server.sync().unwrap();
    sites.replicate(1);
    sites.follower.follow(false).unwrap();
    assert_eq!(view(sites.tree()), view(sites.server.clients.tree()));
}

#[test]
fn uploads_of_a_promoted_server_without_a_catalog_keep_their_names_in_a_restore() {
    let mut sites = replicated();
    sites.promote(None).unwrap();
    (sites.server.clients).save("a", Action::Save, (1000, 0o644), b"new");
    sites.server.upload_due();
    sites.server.restore().unwrap();
    assert!(sites.listing().starts_with("a=new"));
}

#[test]
fn a_writer_that_was_not_fenced_displaces_and_exposes_nothing() {
    let mut sites = replicated();
    let old = &sites.server.clients;
    old.save("a", Action::Save, (1000, 0o600), b"secret");
    old.make("hr", New::Folder(0o700), 1000).unwrap();
    old.create("hr/pay", (1000, 0o644), b"secret");
    sites.server.upload_due();
    sites.promote(None).unwrap();
    let world = &sites.world;
    for key in ["a", "hr/pay"] {
        let from = world.elsewhere.lock();
        (world.objects.lock()).replicate((key, &from), false, world.now_ms());
    }
    let clients = &sites.server.clients;
    clients.volume.follow(true).unwrap();
    let mut tree = clients.tree();
    assert_eq!(
        (tree.len(), clients.find("hr").meta.mode & 0o777),
        (3, 0o700)
    );
    assert_eq!(tree.remove("a").unwrap().body.unwrap(), "old");
    assert!(tree.values().all(|file| !file.is_public));
}

#[test]
fn a_file_that_the_old_site_wrote_later_replicates_once_it_is_renewed() {
    let mut sites = replicated();
    sites.promote(None).unwrap();
    let clients = sites.server.clients.clone();
    clients.save("a", Action::Save, (1000, 0o644), b"new");
    sites.server.sync().unwrap();
    let id = clients.find("a").id;
    clients.volume.migrate(id, KEEP).unwrap();
    (sites.world.elsewhere.lock()).ingest("a", "later".into(), sites.world.now_ms());
    for is_renewed in [false, true] {
        if is_renewed {
            let place = clients.volume.nodes.place(id).unwrap();
            clients.volume.renew(id, &place).unwrap();
            sites.server.sync().unwrap();
        }
        sites.replicate(1);
        sites.follower.follow(false).unwrap();
        assert_eq!(view(sites.tree()) == view(clients.tree()), is_renewed);
    }
}

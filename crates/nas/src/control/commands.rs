//! The commands that act on trees.

use std::collections::{BTreeMap, HashSet};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use enfilade_remote::RemoteError;
use sha2::{Digest as _, Sha256};

use super::tree::Target;
use super::{Command, Event, Health, Owner, Request, Session};
use crate::backing::Place;
use crate::cluster::NoBackup;
use crate::filesystem::{FileId, sys};
use crate::mark::{Mark, Object, State, state_of};
use crate::stranded;
use crate::usage::Usage;
use crate::volume::{FENCED, Volume};
use crate::walk::Visit;

/// The longest wait of `migrate` for a metadata backup.
const BACKUP_WAIT: Duration = Duration::from_secs(600);

/// Whether a file is in a state. One whose mark cannot be read is in all, so that it is reported.
pub(super) fn is(entry: &Visit, state: State) -> bool {
    let mark = Mark::read(&entry.found.file);
    mark.map_or(true, |mark| {
        state_of(mark.as_ref(), &entry.found.meta) == state
    })
}

impl Volume {
    pub(crate) fn health(&self) -> Result<Health> {
        let now_ms = self.clock.now_ms();
        let age = |since: Option<u64>| since.map_or(0, |ms| now_ms.saturating_sub(ms) / 1000);
        let names = self.uncatalogued.lock();
        let since_ms = names
            .writing_since_ms
            .or(names.since_ms)
            .filter(|_| !self.config.read_only);
        let catalog_fault = names.fault.clone();
        drop(names);
        let capacity = self.backing.filesystem.capacity()?;
        let (failing_files, upload_fault) = self.pending.faults();
        Ok(Health {
            bucket: self.config.bucket.clone(),
            fault: self.fault(),
            fenced: self.is_fenced(),
            failing_files,
            upload_fault,
            catalog_fault,
            used_bytes: capacity.total - capacity.available,
            total_bytes: capacity.total,
            space_fault: self.space.obstacle.lock().clone(),
            pending_files: self.pending.len() as u64,
            data_age_seconds: age(self.pending.oldest_ms()),
            names_age_seconds: age(since_ms),
            unusable_keys: self.importer.unusable.lock().clone(),
            following: self.following()?,
            audit_drops: self.metrics.audit_drops.get(),
        })
    }
}

impl Session<'_> {
    /// The folder with a node id.
    pub(super) fn folder(&self, node: u64) -> Result<FileId> {
        Ok(match node {
            1 => self.volume.backing.root.id,
            inode => self.volume.backing.find_number(inode)?.id,
        })
    }

    pub(super) fn run(&self, request: Request) -> Result<()> {
        let volume = self.volume;
        let folder = self.folder(request.folder)?;
        ensure!(
            !volume.is_fenced() || matches!(request.command, Command::Status | Command::Owners),
            FENCED
        );
        let path = || self.path((request.folder, request.name.clone()));
        match request.command {
            Command::History => return self.history(&path()?),
            Command::Recover(at_ms, _) => {
                let to = request.to.map_or_else(path, |to| self.path(to))?;
                return self.recover(&path()?, at_ms, &to);
            }
            _ => {}
        }
        let target = match request.name {
            Some(name) => Target::Entry(Place::new(folder, name)),
            None => Target::Tree(folder),
        };
        match request.command {
            Command::Premigrate => drop(self.premigrate(&target, &|_| true)?),
            Command::Renew => {
                let renew = |it: &Visit| volume.renew(it.found.id, &it.place);
                self.each_file((&target, "upload"), &|_| true, &renew)?;
            }
            Command::Migrate => self.migrate(&target)?,
            Command::Recall => drop(self.recall(&target)?),
            Command::Pin => self.pin(&target)?,
            Command::Unpin => self.unpin(&target, folder)?,
            Command::Status => self.report.lock().volume = Some(volume.health()?),
            Command::Owners => self.report.lock().owners = Some(BTreeMap::new()),
            Command::Sync => {
                volume.follow(true).context("cannot list the bucket")?;
                let is_stranded = |it: &Visit| stranded::is_set(&it.found.file);
                let recall = |entry: &Visit| volume.recall(entry.found.id);
                if volume.has_moved()? && !volume.config.read_only {
                    self.each_file((&target, "recall"), &is_stranded, &recall)?;
                }
                self.premigrate(&target, &|_| true)?;
                if !volume.config.read_only {
                    volume.write_catalog()?;
                }
                self.report.lock().volume = Some(volume.health()?);
            }
            Command::Check(is_deep) => return self.check(&target, is_deep),
            Command::Find(expression) => return self.find(&target, &expression),
            Command::Detach | Command::History | Command::Recover(..) => {
                bail!("give the mount point")
            }
        }
        self.summarize(&target)
    }

    /// Whether a file has a pin, or an expiring one.
    fn is_held(&self, entry: &Visit) -> bool {
        let usage = Usage::read(&entry.found.file, &entry.found.meta);
        entry.is_pinned() || usage.pinned_ms > self.volume.clock.now_ms()
    }

    fn summarize(&self, target: &Target) -> Result<()> {
        let mut linked = HashSet::new();
        self.visit(target, &mut |entry| {
            let meta = &entry.found.meta;
            if !meta.is_file() {
                return Ok(());
            }
            let mark = Mark::read(&entry.found.file);
            let label = (mark.as_ref()).map_or("damaged", |it| state_of(it.as_ref(), meta).name());
            self.count(label, meta.size);
            let is_held = self.is_held(&entry);
            if is_held {
                self.count("pinned", meta.size);
            }
            if let Some(owners) = &mut self.report.lock().owners
                && (meta.links == 1 || linked.insert(entry.found.id))
            {
                let owner = owners.entry(meta.user).or_insert_with(|| Owner {
                    name: sys::user_name(meta.user),
                    ..Owner::default()
                });
                owner.total.add(meta.size);
                for label in [label].into_iter().chain(is_held.then_some("pinned")) {
                    owner.files.entry(label.into()).or_default().add(meta.size);
                }
            }
            if let (Target::Entry(_), Ok(Some(Mark { object, .. }))) = (target, mark) {
                let fields = [
                    ("key".into(), object.key),
                    ("version".into(), object.version),
                ];
                self.report.lock().object = Some(fields.into());
            }
            Ok(())
        })
    }

    fn premigrate(
        &self,
        target: &Target,
        wanted: &dyn Fn(&Visit) -> bool,
    ) -> Result<HashSet<FileId>> {
        let upload = |entry: &Visit| self.volume.upload(entry.found.id, Some(&entry.place));
        self.each_file(
            (target, "upload"),
            &|it| is(it, State::Resident) && wanted(it),
            &upload,
        )
    }

    fn migrate(&self, target: &Target) -> Result<()> {
        let failed = self.premigrate(target, &|entry| !self.is_held(entry))?;
        let wanted = |entry: &Visit| {
            !is(entry, State::Migrated) && !self.is_held(entry) && !failed.contains(&entry.found.id)
        };
        let first_wait = OnceLock::new();
        self.each_file((target, "migrate"), &wanted, &|entry| loop {
            // It may have changed since the first stage.
            self.volume.upload(entry.found.id, Some(&entry.place))?;
            let is_late = first_wait
                .get()
                .is_some_and(|at: &Instant| at.elapsed() > BACKUP_WAIT);
            let patience = if is_late {
                Duration::ZERO
            } else {
                Duration::from_secs(10)
            };
            match self.volume.migrate(entry.found.id, patience) {
                Err(error) if error.is::<NoBackup>() && !is_late => {
                    first_wait.get_or_init(Instant::now);
                    self.send(Event::Waiting(error.to_string()))?;
                }
                other => return other,
            }
        })?;
        Ok(())
    }

    /// Returns the number of failures.
    pub(super) fn recall(&self, target: &Target) -> Result<usize> {
        let recall = |entry: &Visit| self.volume.recall(entry.found.id);
        Ok(self
            .each_file(
                (target, "recall"),
                &|entry| is(entry, State::Migrated),
                &recall,
            )?
            .len())
    }

    fn check(&self, target: &Target, is_deep: bool) -> Result<()> {
        let volume = self.volume;
        volume.cluster.bucket.probe()?;
        let wanted = |entry: &Visit| is(entry, State::Migrated) || is(entry, State::Premigrated);
        let failed = self.each_file((target, "check"), &wanted, &|Visit { found, .. }| {
            let Some(Mark { object, .. }) = Mark::read(&found.file)? else {
                return Ok(());
            };
            let label = match volume.cluster.has(&object)? {
                true => self.verify(&object, is_deep)?,
                false if volume.distrust(&volume.files.get(found.id), &found.file, &object)? => {
                    "to upload again"
                }
                false => bail!(
                    "version {} of {:?} is gone from the bucket",
                    object.version,
                    object.key
                ),
            };
            let is_resized =
                Mark::of_stub(&found.file)?.is_some() && found.meta.size != object.size;
            ensure!(!is_resized, "the stub was resized outside the mount");
            self.count(label, object.size);
            Ok(())
        })?;
        let is_whole = matches!(target, Target::Tree(top) if *top == volume.backing.root.id);
        if is_whole && failed.is_empty() && volume.ledger.progress()?.awaits_check {
            volume
                .ledger
                .edit(|edit| edit.advance(|progress| progress.awaits_check = false))?;
            let note = "The restore is checked, so the versions of deleted files expire again.";
            self.report.lock().notes.push(note.to_owned());
        }
        Ok(())
    }

    /// Reads the last byte of an object, or all. Returns the label under which it counts.
    fn verify(&self, object: &Object, is_deep: bool) -> Result<&'static str> {
        let (cluster, mut digest) = (&self.volume.cluster, Sha256::new());
        let start = if is_deep {
            0
        } else {
            object.size.saturating_sub(1)
        };
        let read = cluster
            .bucket
            .get(object, start..object.size, &mut |piece| {
                digest.update(piece);
                Ok(())
            });
        if let Err(error) = &read
            && let Some(RemoteError::Archived(_)) = error.downcast_ref()
        {
            return Ok("in an archive");
        }
        read?;
        let is_same = !is_deep
            || object
                .hash
                .is_none_or(|hash| hash[..] == digest.finalize()[..]);
        ensure!(
            is_same,
            "the object {:?} differs from the file that was uploaded",
            object.key
        );
        Ok("verified")
    }
}

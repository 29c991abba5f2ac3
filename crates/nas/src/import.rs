//! Shows objects that others have written as stubs, and notices versions that are gone.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use enfilade_remote::s3::Entry;
use parking_lot::Mutex;
use rustix::fs::{OFlags, RenameFlags};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use crate::backing::{Attributes, CAPABILITIES, Found, Place};
use crate::bug::Bug;
use crate::cluster::header;
use crate::filesystem::{Creator, FileId, New, unless_gone};
use crate::ledger::{Intent, Known, Row};
use crate::mark::{Mark, Object, State, Time, state_of, version_of};
use crate::restore::later::Upload;
use crate::rights::Rights;
use crate::sites::ORIGINS;
use crate::upload::meta;
use crate::upload::source::scan;
use crate::usage::Usage;
use crate::volume::Volume;
use crate::{names, rights, stranded};

/// An upload can still commit for 10 minutes after it has failed (PROTOCOLS 2).
const INTENT_AGE: Duration = Duration::from_secs(15 * 60);

/// The unusable keys that `status` names.
const UNUSABLE_MAX: usize = 1000;

/// The name of a stub that is about to replace a file.
const INCOMING: &str = "incoming";

#[derive(Default)]
pub(crate) struct Importer {
    /// Held while objects are imported. It has the positions to acknowledge.
    pub(crate) turn: Mutex<Vec<Value>>,
    /// Whether the bucket was ever listed whole. Before that, an upload could hide an object.
    pub(crate) listed: AtomicBool,
    /// Keys that have no file, with the reason.
    pub(crate) unusable: Mutex<BTreeMap<String, String>>,
}

impl Importer {
    pub(crate) fn has_listed(&self) -> bool {
        self.listed.load(SeqCst)
    }
}

/// Changes to the ledger that wait for their stubs to be durable.
type Rows = Vec<Row<Option<Known>>>;

impl Volume {
    /// Applies the bucket's changes. It lists the bucket if some may be missing, or on request.
    pub(crate) fn follow(&self, mut must_list: bool) -> Result<()> {
        let mut applied = self.importer.turn.lock();
        if self.has_writer(false)? {
            return self.follow_writer(&mut applied, must_list);
        }
        let progress = self.ledger.progress()?;
        self.importer
            .listed
            .store(progress.listed.is_some(), SeqCst);
        if !progress.is_complete {
            self.rebuild_ledger()?;
        }
        // Bounded, so that a busy bucket cannot hold up a command.
        for _ in 0..100 {
            let changes = self.cluster.changes(&std::mem::take(&mut *applied));
            let changes = changes?;
            // A writer's marker comes before its uploads, whose rights the keys do not show.
            if self.has_writer(!changes.positions.is_empty())? {
                return self.follow_writer(&mut applied, true);
            }
            let has_gap = changes.has_gap();
            let listed = Some(changes.incarnation);
            if std::mem::take(&mut must_list) || has_gap || self.ledger.progress()?.listed != listed
            {
                self.list_bucket()?;
                self.ledger
                    .edit(|edit| edit.advance(|progress| progress.listed = listed))?;
                self.importer.listed.store(true, SeqCst);
                // A restored cluster may have lost the newest catalog.
                self.changed();
            } else if changes.positions.is_empty() {
                break;
            } else {
                self.reconcile_keys(changes.keys)?;
            }
            *applied = changes.positions;
        }
        Ok(())
    }

    /// Fills a new ledger, in case it replaces a lost one: no version may appear a second time.
    fn rebuild_ledger(&self) -> Result<()> {
        let cluster = &self.cluster;
        let own = (self.config.epoch, &self.ledger);
        if !self.config.read_only
            && let Some(catalog) = cluster.choose_catalog(own, &mut Vec::new())?
        {
            catalog.load_ledger(cluster, &self.ledger)?;
            cluster.later_uploads(&self.ledger, Some(&catalog))?;
        }
        self.index(&mut |_, _| Ok(()))?;
        self.ledger
            .edit(|edit| edit.advance(|progress| progress.is_complete = true))
    }

    fn reconcile_keys(&self, keys: Vec<String>) -> Result<()> {
        let (cluster, listed) = (&self.cluster, Mutex::new(BTreeMap::new()));
        cluster.each(keys, |key| {
            let versions = cluster.versions_of(&key)?;
            listed.lock().insert(key, versions);
            Ok(())
        })?;
        let mut rows = Vec::new();
        for (key, versions) in listed.into_inner() {
            self.reconcile(&key, &versions, &mut rows)?;
        }
        self.commit(&mut rows)
    }

    /// Compares every key of the bucket and of the ledger.
    fn list_bucket(&self) -> Result<()> {
        self.importer.unusable.lock().clear();
        let (mut done, mut versions, mut rows) = (String::new(), Vec::<Entry>::new(), Vec::new());
        // Handles the collected key, and then those that only the ledger has before `next`.
        let mut advance = |versions: &mut Vec<Entry>, next: Option<&str>, rows: &mut Rows| {
            if let Some(first) = versions.first() {
                done.clone_from(&first.key);
                self.reconcile(&done, &std::mem::take(versions), rows)?;
            }
            let is_before = |key: &String| next.is_none_or(|next| key.as_str() < next);
            while let Some(key) = self.ledger.next_key(&done)?.filter(is_before) {
                self.reconcile(&key, &[], rows)?;
                done = key;
            }
            anyhow::Ok(())
        };
        self.cluster.list("", &mut |page| {
            for entry in page {
                if versions.first().is_none_or(|first| first.key != entry.key) {
                    advance(&mut versions, Some(&entry.key), &mut rows)?;
                }
                versions.push(entry);
            }
            self.commit(&mut rows)
        })?;
        advance(&mut versions, None, &mut rows)?;
        self.commit(&mut rows)
    }

    /// Whether the volume has come from another site, whose writes may still arrive.
    pub(crate) fn has_moved(&self) -> Result<bool> {
        self.ledger.has_rows(&ORIGINS)
    }

    /// A stub for an object. A `late` upload, from the former site, is its owner's alone.
    fn imported_stub(&self, folder: &Found, entry: &Entry, late: Option<&Upload>) -> Result<Found> {
        let object = self.cluster.object_of(entry);
        let new = (self.backing).new_stub(folder, object, Time::from_ms(entry.modified_ms))?;
        if let Some(upload) = late {
            upload.rights.impose(&new.file)?;
            rights::close(&new.file)?;
        }
        let is_replica = late.is_some_and(|it| it.origin.as_ref().is_some_and(|it| it.is_replica));
        if !entry.latest && !is_replica && self.has_moved()? {
            stranded::set(&new.file)?;
        }
        Ok(new)
    }

    /// Opens a folder for an object. New ones are like those above, or a `late` upload's owner's.
    fn import_folders(&self, path: &std::path::Path, late: Option<&Upload>) -> io::Result<Found> {
        let _namespace = self.namespace.read();
        self.backing.make_folders(path, &mut |above, name| {
            match late.map(|upload| upload.rights) {
                Some(Rights { user, group, .. }) => {
                    let creator = Creator {
                        user,
                        group,
                        umask: 0,
                    };
                    above.file.make(name, New::Folder(0o700), creator)?;
                }
                None => self.backing.make_alike(above, name)?,
            }
            self.moved(&Place::new(above.id, name));
            Ok(())
        })
    }

    fn commit(&self, rows: &mut Rows) -> Result<()> {
        if rows.is_empty() {
            return Ok(());
        }
        if !Bug::ImportsWithoutSync.is_injected() {
            self.backing.sync_names(self.clock.now())?;
        }
        if self.has_moved()? {
            let new = rows.iter().filter(|(.., known)| known.is_some());
            let new = new.map(|(key, tag, _)| (key.clone(), tag.clone()));
            self.cluster.note_origins(&self.ledger, new)?;
        }
        self.changed();
        self.ledger.edit(|edit| {
            let mut rows = rows.drain(..);
            rows.try_for_each(|(key, tag, known)| match known {
                Some(known) => edit.enter(&key, &tag, known),
                None => edit.forget(&key, &tag),
            })
        })
    }

    /// Finds out what became of uploads that failed or were interrupted, and forgets the old ones.
    pub(crate) fn settle_intents(&self) -> Result<()> {
        self.ledger.intents(&mut |mut page| {
            page.retain(|(.., intent)| !self.files.get(intent.file).transition.is_locked());
            if page.is_empty() {
                return Ok(());
            }
            let keys = BTreeSet::from_iter(page.iter().map(|(key, ..)| key.clone()));
            let age =
                |it: &Intent| Duration::from_millis(self.clock.now_ms().abs_diff(it.begun_ms));
            page.retain(|(.., intent)| age(intent) >= INTENT_AGE);
            for (key, _, intent) in &page {
                if let Some(upload) = &intent.upload {
                    self.cluster.bucket.abort_upload(key, upload)?;
                }
            }
            let _turn = self.importer.turn.lock();
            self.reconcile_keys(keys.into_iter().collect())?;
            self.ledger.edit(|edit| {
                (page.iter()).try_for_each(|(key, name, _)| edit.set_intent(key, name, None))
            })
        })
    }

    /// Brings one key into line with its versions, which are listed from the newest.
    fn reconcile(&self, key: &str, versions: &[Entry], rows: &mut Rows) -> Result<()> {
        let is_reserved = key.starts_with(names::RESERVED);
        if is_reserved && (self.config.read_only || !key.starts_with(names::FILES)) {
            return Ok(());
        }
        self.importer.unusable.lock().remove(key);
        let (known, intents) = self.ledger.of_key(key)?;
        let mut known: BTreeMap<_, _> = known.into_iter().map(|(_, tag, row)| (tag, row)).collect();
        let tags: Vec<String> = versions
            .iter()
            .map(|entry| self.cluster.object_of(entry).tag())
            .collect();
        let shown = if self.config.read_only { 1 } else { usize::MAX };
        // A marker or another client's version hides all below it. The volume's own do not.
        let mut is_hidden = is_reserved;
        for (index, (entry, tag)) in versions.iter().zip(&tags).enumerate().take(shown) {
            if entry.marker {
                is_hidden = true;
                continue;
            }
            let row = match known.remove(tag) {
                Some(row) => {
                    is_hidden |= !row.is_own;
                    continue;
                }
                None => match self.own_upload(entry, &intents)? {
                    Some(file) => Some(Known::new(Some(file), true)),
                    None if std::mem::replace(&mut is_hidden, true) => {
                        Some(Known::new(None, false))
                    }
                    None => self.import(entry, &tags[..index])?,
                },
            };
            rows.extend(row.map(|row| (key.to_owned(), tag.clone(), Some(row))));
        }
        if self.config.read_only && versions.first().is_none_or(|entry| entry.marker) {
            self.withdraw(key)?;
        }
        for tag in known.into_keys() {
            if self.config.read_only || self.is_lost(key, &tag)? {
                rows.push((key.to_owned(), tag, None));
            }
        }
        Ok(())
    }

    /// The file of which an unknown version is an upload.
    fn own_upload(&self, entry: &Entry, intents: &[Row<Intent>]) -> Result<Option<FileId>> {
        if intents.is_empty() {
            return Ok(None);
        }
        let found = self.cluster.metadata(&self.cluster.object_of(entry))?;
        let is_own =
            header(&found, meta::ORIGIN) == Some(&meta::origin(self.config.id, &entry.key));
        let mut files = intents.iter().map(|(.., intent)| intent.file);
        let name = |file: &FileId| meta::file_name(self.config.epoch, *file);
        Ok(files.find(|file| is_own && header(&found, meta::FILE) == Some(&name(file))))
    }

    /// Handles a known version that a listing lacks. Returns whether the ledger can forget it.
    fn is_lost(&self, key: &str, tag: &str) -> Result<bool> {
        if self.cluster.head(key, version_of(tag))?.is_some() {
            return Ok(false);
        }
        let mut has_stub = false;
        for (found, mark) in self.holders(key, tag)? {
            has_stub |= mark.state_at(found.meta.size) == State::Migrated;
            self.distrust(&self.files.get(found.id), &found.file, &mark.object)?;
        }
        if has_stub {
            let error =
                anyhow!("the version of the stub {key:?} is gone: run `enfilade nas check`");
            self.report("import", &error);
        }
        Ok(!has_stub)
    }

    /// The entry at the path of a key.
    pub(crate) fn locate(&self, key: &str) -> Option<(Place, Found)> {
        self.backing.locate(&names::path_of(key).ok()?).ok()
    }

    /// Shows a version in the tree. `None` if its key is unusable, so that a listing tries again.
    fn import(&self, entry: &Entry, newer: &[String]) -> Result<Option<Known>> {
        let reason = match names::path_of(&entry.key) {
            Err(reason) => reason,
            Ok(_) if entry.key.ends_with('/') && entry.len > 0 => "it ends with a slash",
            Ok(path) => match self.place(entry, &path, newer) {
                Ok(file) => {
                    self.metrics.count("import", entry.len);
                    return Ok(Some(Known::new(file, false)));
                }
                Err(error) => match error.downcast_ref().and_then(io::Error::raw_os_error) {
                    Some(libc::ENOTDIR | libc::EXDEV) => "a folder of its path is a file or a link",
                    Some(libc::EFBIG | libc::EMLINK) => "it exceeds a limit of the file system",
                    Some(libc::ENOKEY) => "its newest version cannot be read, as with SSE-C",
                    Some(libc::EEXIST) => "its name and its conflict name are taken",
                    _ => return Err(error.context(format!("cannot import {:?}", entry.key))),
                },
            },
        };
        tracing::warn!(key = ?entry.key, reason, "an object cannot be shown as a file");
        let mut unusable = self.importer.unusable.lock();
        if unusable.len() < UNUSABLE_MAX {
            unusable.insert(entry.key.clone(), reason.to_owned());
        }
        Ok(None)
    }

    fn place(
        &self,
        entry: &Entry,
        path: &std::path::Path,
        newer: &[String],
    ) -> Result<Option<FileId>> {
        let late = self.has_moved()?.then(|| self.cluster.upload_of(entry));
        let late = late.transpose()?.flatten();
        let make_folders = |path| self.import_folders(path, late.as_ref());
        if entry.key.ends_with('/') {
            return Ok(make_folders(path).map(|_| None)?);
        }
        let (above, name) = path
            .parent()
            .zip(path.file_name())
            .context("the path is empty")?;
        let folder = make_folders(above)?;
        let object = self.cluster.object_of(entry);
        let conflict = names::conflict(name, &object.tag());
        let mut stub = None;
        for name in [name, &conflict] {
            let old = unless_gone(self.backing.child(&folder.file, name))?;
            if let Some(old) = old.as_ref().filter(|old| old.meta.is_file())
                && self.is_copy(old, &object)?
            {
                return Ok(Some(old.id));
            }
            if old.is_some() && self.cluster.metadata(&object)?.is_empty() {
                return Err(io::Error::from(rustix::io::Errno::NOKEY).into());
            }
            let new = stub.take().map(Ok);
            let new = new.unwrap_or_else(|| self.imported_stub(&folder, entry, late.as_ref()))?;
            let place = Place::new(folder.id, name);
            let is_placed = match old {
                // Its content had other rights than the file here.
                Some(_) if late.is_some() => false,
                Some(old) => self.replace(&place, old, &new, (&object.key, newer))?,
                None => match folder.file.link(name, &new.file) {
                    Err(error) if error.kind() == io::ErrorKind::AlreadyExists => false,
                    other => other.map(|()| true)?,
                },
            };
            if is_placed {
                self.invalidate(&place);
                if stranded::is_set(&new.file) || self.backing.pinned_folder(folder.id)?.is_some() {
                    self.recalls.add(new.id, None);
                }
                return Ok(Some(new.id));
            }
            stub = Some(new);
        }
        Err(io::Error::from(rustix::io::Errno::EXIST).into())
    }

    /// Whether a file stands for this object. One that was never uploaded does if its bytes are
    /// the same, as in a folder that was copied to the bucket before it became a volume.
    fn is_copy(&self, old: &Found, object: &Object) -> Result<bool> {
        let active = self.files.get(old.id);
        if let Some(mark) = Mark::read(&old.file)? {
            return Ok(mark.object.is(&object.key, &object.tag()));
        }
        let (Some(_transition), true) =
            (active.transition.try_lock(), old.meta.size == object.size)
        else {
            return Ok(false);
        };
        let file = self.backing.open(old.id, OFlags::NOATIME)?;
        let open = active.state.lock();
        if open.writers > 0 || file.has_writer()? {
            return Ok(false);
        }
        let (changes, mut digest) = (open.changes, Sha256::new());
        drop(open);
        let read = self.cluster.download(object, &mut |piece| {
            digest.update(piece);
            Ok(())
        });
        let hash = read.and_then(|()| Ok(scan(&file, object.size, &|| Ok(()))?.hash));
        let hash = hash.ok().filter(|hash| hash[..] == digest.finalize()[..]);
        let mut open = active.state.lock();
        if hash.is_none() || open.changes != changes {
            return Ok(false);
        }
        let mark = Mark {
            state: State::Premigrated,
            object: Object {
                hash,
                ..object.clone()
            },
            mtime: old.meta.mtime,
        };
        // The mark must not outlast the data that it vouches for.
        file.sync()?;
        Usage::keep_ctime(&file);
        mark.write(&file)?;
        open.is_resident = false;
        Ok(true)
    }

    /// Puts a stub in the place of an unchanged file that has an older version of the same key.
    fn replace(
        &self,
        place: &Place,
        old: Found,
        new: &Found,
        (key, newer): (&str, &[String]),
    ) -> Result<bool> {
        let active = self.files.get(old.id);
        let staging = &self.backing.staging.file;
        let (_namespace, open) = (self.namespace.write(), active.state.lock());
        let now = unless_gone(self.backing.at(place))?;
        let Some(now) = now.filter(|now| now.id == old.id && now.meta.is_file()) else {
            return Ok(false);
        };
        let is_older = |mark: &Mark| mark.object.key == key && !newer.contains(&mark.object.tag());
        let mark = Mark::read(&now.file)?.filter(is_older);
        let is_changed = state_of(mark.as_ref(), &now.meta) == State::Resident;
        if is_changed || open.writers > 0 || now.meta.links > 1 {
            return Ok(false);
        }
        let mut kept = Attributes::read(&now.file)?;
        // Another client's bytes must not run with the rights of the old file.
        kept.mode &= 0o1777;
        kept.take(CAPABILITIES);
        (kept.atime, kept.mtime) = (new.meta.mtime, new.meta.mtime);
        kept.write(&new.file)?;
        let _ = staging.unlink(INCOMING.as_ref(), false);
        staging.link(INCOMING.as_ref(), &new.file)?;
        let folder = self.backing.open(place.folder, OFlags::PATH)?;
        staging.rename(
            INCOMING.as_ref(),
            (&folder, &place.name),
            RenameFlags::empty(),
        )?;
        self.nodes.keep(old, true);
        Ok(true)
    }

    /// Removes the file of a deleted key from a read-only volume, and the folders that it empties.
    fn withdraw(&self, mut key: &str) -> Result<()> {
        while let Some((place, found)) = self.locate(key) {
            let (folder, is_folder) = (self.backing.find(place.folder)?, found.meta.is_dir());
            let is_shown =
                !is_folder && Mark::read(&found.file)?.is_some_and(|it| it.object.key == key);
            if !(is_folder || is_shown) || folder.file.unlink(&place.name, is_folder).is_err() {
                break;
            }
            self.nodes.keep(found, true);
            self.invalidate(&place);
            key = key
                .trim_end_matches('/')
                .rsplit_once('/')
                .map_or("", |(above, _)| above);
        }
        Ok(())
    }
}

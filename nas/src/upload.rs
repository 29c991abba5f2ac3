//! Premigration: the upload of a file's content as an ordinary object.

use std::fs::{File, Metadata};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use enfilade_remote::RemoteError;
use http::HeaderMap;
use parking_lot::Mutex;
use rustix::fs::OFlags;
use sha2::{Digest as _, Sha256};
use tokio::sync::Semaphore;

use crate::backing::{FileId, Place, unless_gone};
use crate::bucket::{header, headers};
use crate::file::Active;
use crate::ledger::{Intent, Known};
use crate::mark::{Mark, Object, State, Time, now_ms, state_of};
use crate::parallel::{self, WORKERS};
use crate::volume::Volume;
use crate::{names, sys};

const PART_MIN: u64 = 16 << 20;
const PARTS_MAX: u64 = 10_000;
const PARTS_AT_ONCE: usize = 4;

/// The mebibytes that all uploads hold together. A larger part goes alone.
const MEMORY_MIB: u64 = 160;
static MEMORY: Semaphore = Semaphore::const_new(MEMORY_MIB as usize);

/// The object metadata that a restore reads.
pub(crate) mod meta {
    /// [`super::origin`].
    pub(crate) const ORIGIN: &str = "x-amz-meta-enfilade-volume";
    /// [`super::file_name`].
    pub(crate) const FILE: &str = "x-amz-meta-enfilade-file";
    /// The path in hexadecimal, if it is not the key.
    pub(crate) const PATH: &str = "x-amz-meta-enfilade-path";
    pub(crate) const HASH: &str = "x-amz-meta-enfilade-sha256";
    pub(crate) const USER: &str = "x-amz-meta-uid";
    pub(crate) const GROUP: &str = "x-amz-meta-gid";
    pub(crate) const MODE: &str = "x-amz-meta-mode";
    pub(crate) const MTIME: &str = "x-amz-meta-mtime";
}

/// The longest path that fits in the 2 KiB of an object's metadata.
const PATH_MAX: usize = 750;

/// The error for a file that a client is using.
#[derive(Debug)]
pub(crate) struct Busy;

impl std::fmt::Display for Busy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the file is open; close it and try again")
    }
}

impl std::error::Error for Busy {}

/// Marks an object as a volume's upload. It covers the key, because a copy keeps the metadata.
pub(crate) fn origin(volume: u64, key: &str) -> String {
    format!("{volume}-{}", hex::encode(&Sha256::digest(key)[..8]))
}

/// Identifies a file among all servers of a volume.
pub(crate) fn file_name(epoch: u32, id: FileId) -> String {
    format!("{epoch}-{}-{}", id.inode, id.generation)
}

/// The SHA-256 of a file's first bytes. It fails as soon as `check` does.
pub(crate) fn hash(file: &File, size: u64, check: &dyn Fn() -> Result<()>) -> Result<[u8; 32]> {
    let (mut digest, mut buffer) = (Sha256::new(), vec![0; size.min(1 << 20) as usize]);
    for offset in (0..size).step_by(1 << 20) {
        let block = &mut buffer[..(size - offset).min(1 << 20) as usize];
        let read = file.read_exact_at(block, offset);
        check()?;
        read?;
        digest.update(block);
    }
    Ok(digest.finalize().into())
}

/// The content of a file at the start of an upload.
struct Source<'a> {
    active: &'a Active,
    file: &'a File,
    meta: &'a Metadata,
    changes: u64,
}

impl Source<'_> {
    /// Fails if a writer has come, so that no object mixes two contents.
    fn check(&self) -> Result<()> {
        ensure!(self.active.state.lock().changes == self.changes, Busy);
        Ok(())
    }

    fn read(&self, offset: u64, len: u64) -> Result<Vec<Bytes>> {
        let mut data = vec![0; len as usize];
        let read = self.file.read_exact_at(&mut data, offset);
        self.check()?;
        read?;
        Ok(vec![data.into()])
    }
}

impl Volume {
    /// Uploads the files that become due, until the process ends.
    pub(crate) fn upload_due(&self) -> Result<()> {
        let produce = |send: &dyn Fn(FileId) -> Result<()>| loop {
            let is_ready = self.importer.has_listed() && !self.is_detaching();
            let due = self.pending.take(if is_ready { 4096 } else { 0 });
            if due.len() < 4096 {
                std::thread::sleep(Duration::from_millis(500));
            }
            due.into_iter().try_for_each(send)?;
        };
        parallel::feed(WORKERS, produce, |id| {
            let error = self
                .upload(id, None)
                .err()
                .filter(|error| !error.is::<Busy>());
            if let Some(error) = &error {
                self.report("upload", error);
                // Do not read and hash files in vain during an outage.
                let is_down = || self.cluster.wait(self.cluster.s3.probe()).is_err();
                while error.is::<RemoteError>() && is_down() {
                    std::thread::sleep(Duration::from_secs(2));
                }
            }
            self.pending.give_back(id, error.is_some());
            Ok(())
        })
    }

    /// Makes a resident file premigrated. `place` is a name that it had recently.
    pub(crate) fn upload(&self, id: FileId, place: Option<&Place>) -> Result<()> {
        let active = self.files.get(id);
        let _transition = active.transition.lock();
        let (file, open) = (self.backing.open(id, OFlags::NOATIME), active.state.lock());
        let Some(file) = unless_gone(file)? else {
            self.pending.remove(id);
            return Ok(());
        };
        let (meta, old) = (file.metadata()?, Mark::read(&file)?);
        if state_of(old.as_ref(), &meta) != State::Resident || meta.nlink() == 0 {
            self.pending.remove(id);
            return Ok(());
        }
        ensure!(!self.config.read_only, "the volume is read-only");
        ensure!(!self.is_detaching(), "the volume is being detached");
        ensure!(
            self.importer.has_listed(),
            "the bucket has not been listed yet; try again"
        );
        ensure!(open.writers == 0 && !sys::has_writer(&file)?, Busy);
        let (source, begun_ms) = (
            Source {
                active: &active,
                file: &file,
                meta: &meta,
                changes: open.changes,
            },
            now_ms(),
        );
        drop(open);
        file.sync_data()?;
        let hash = hash(&file, meta.len(), &|| source.check())?;
        let same = old
            .map(|old| old.object)
            .filter(|old| old.hash == Some(hash));
        let (object, intent) = match same {
            Some(object) if self.cluster.has(&object)? => (object, None),
            _ => {
                let (object, intent) = self.send(&source, hash, self.path(id, place))?;
                (object, Some(intent))
            }
        };
        let marked = self.mark_uploaded(&source, &object, begun_ms);
        if let Some(intent) = intent {
            let known = Known::new(Some(id), true);
            self.ledger.note(|edit| {
                edit.set_known(&object.key, &object.tag(), Some(&known))?;
                edit.set_intent(&object.key, &intent, None)
            })?;
            if marked.is_err() {
                // Each retry would otherwise leave another version.
                self.delete_version(&object.key, &object.tag())?;
            }
        }
        marked.with_context(|| format!("cannot set the mark of {:?}", object.key))
    }

    fn mark_uploaded(&self, source: &Source<'_>, object: &Object, begun_ms: u64) -> Result<()> {
        let (id, mut open) = (source.active.id, source.active.state.lock());
        let is_current = open.changes == source.changes;
        let mark = Mark {
            state: if is_current {
                State::Premigrated
            } else {
                State::Resident
            },
            object: object.clone(),
            mtime: Time::modified(source.meta),
        };
        mark.write(source.file)?;
        open.is_resident &= !is_current;
        match is_current {
            true => self.pending.remove(id),
            false => self.pending.advance(id, begun_ms),
        }
        self.changed();
        Ok(())
    }

    /// A present path of a file, from the names under which it was seen.
    fn path(&self, id: FileId, place: Option<&Place>) -> Option<PathBuf> {
        let places = [place.cloned(), self.pending.place(id), self.nodes.place(id)];
        places.into_iter().flatten().find_map(|place| {
            self.backing
                .at(&place)
                .ok()
                .filter(|found| found.id == id)?;
            Some(self.backing.path_of(place.folder).ok()?.join(place.name))
        })
    }

    /// Writes a new version. Returns it with the name of its intent.
    fn send(
        &self,
        source: &Source<'_>,
        hash: [u8; 32],
        path: Option<PathBuf>,
    ) -> Result<(Object, String)> {
        let (id, stat) = (source.active.id, source.meta);
        let name = file_name(self.config.epoch, id);
        let key = path.as_deref().and_then(names::key_of).map(str::to_owned);
        let spelt = path.filter(|path| key.is_none() && path.as_os_str().len() <= PATH_MAX);
        let key = key.unwrap_or_else(|| format!("{}{name}", names::FILES));
        let fields = [
            (meta::ORIGIN, origin(self.config.id, &key)),
            (meta::FILE, name),
            (meta::HASH, hex::encode(hash)),
            (meta::USER, stat.uid().to_string()),
            (meta::GROUP, stat.gid().to_string()),
            (meta::MODE, stat.mode().to_string()),
            (
                meta::MTIME,
                format!("{}.{:09}", stat.mtime(), stat.mtime_nsec()),
            ),
        ];
        let spelt = spelt.map(|path| (meta::PATH, hex::encode(path.as_os_str().as_bytes())));
        let fields = headers(fields.into_iter().chain(spelt))?;
        let mut intent = Intent {
            file: id,
            begun_ms: now_ms(),
            upload: None,
        };
        let name = format!("{}-{}", id.inode, intent.begun_ms);
        let record = |to: &Intent| {
            self.ledger
                .edit(|edit| edit.set_intent(&key, &name, Some(to)))
        };
        let (cluster, size) = (&self.cluster, stat.len());
        // A repeated request could write a second version, of which the ledger knows nothing.
        let once = cluster.s3.without_retries();
        let (response, etag) = if size <= PART_MIN {
            record(&intent)?;
            let _memory = cluster.wait(MEMORY.acquire_many((size >> 20) as u32))?;
            let response = cluster.wait(once.put(&key, fields, source.read(0, size)?))?;
            let etag = etag_of(&response)?;
            (response, etag)
        } else {
            let upload = cluster.wait(cluster.s3.create_upload(&key, fields))?;
            intent.upload = Some(upload.clone());
            let sent = record(&intent).and_then(|()| {
                let etags = self.send_parts(source, &key, &upload)?;
                Ok(cluster.wait(once.complete_upload(&key, &upload, &etags, HeaderMap::new()))?)
            });
            sent.inspect_err(|_| drop(cluster.wait(once.abort_upload(&key, &upload))))?
        };
        let version = header(&response, "x-amz-version-id").filter(|id| *id != "null");
        let version = version.context("the bucket is not versioned: repeat `enfilade nas init`")?;
        self.metrics.count("upload", size);
        let object = Object {
            key,
            version: version.to_owned(),
            etag,
            size,
            hash: Some(hash),
            stored_ms: now_ms(),
        };
        Ok((object, name))
    }

    fn send_parts(&self, source: &Source<'_>, key: &str, upload: &str) -> Result<Vec<String>> {
        let (cluster, size) = (&self.cluster, source.meta.len());
        let part = size.div_ceil(PARTS_MAX).next_multiple_of(PART_MIN);
        let etags = Mutex::new(vec![String::new(); size.div_ceil(part) as usize]);
        parallel::each(PARTS_AT_ONCE, 0..size.div_ceil(part), |index| {
            let len = part.min(size - index * part);
            let _memory = cluster.wait(MEMORY.acquire_many((len >> 20).min(MEMORY_MIB) as u32))?;
            let (number, body) = (index as u32 + 1, source.read(index * part, len)?);
            let sent = cluster
                .s3
                .put_part(key, upload, number, HeaderMap::new(), body);
            let etag = etag_of(&cluster.wait(sent)?)?;
            etags.lock()[index as usize] = etag;
            Ok(())
        })?;
        Ok(etags.into_inner())
    }
}

fn etag_of(response: &HeaderMap) -> Result<String> {
    let etag = header(response, "etag").context("the response has no ETag")?;
    Ok(etag.trim_matches('"').to_owned())
}

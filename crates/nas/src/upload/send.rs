//! Writes a content to the bucket as a new version, after an intent that records the attempt.

use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use futures::executor::block_on;
use http::HeaderMap;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::meta;
use super::source::{Scan, Source};
use crate::backing::Place;
use crate::cluster::{header, headers};
use crate::ledger::{Intent, Known};
use crate::mark::{Object, Time};
use crate::rights::Rights;
use crate::volume::Volume;
use crate::{names, parallel};

const PART_MIN: u64 = if cfg!(test) { 20_000 } else { 16 << 20 };
const PARTS_MAX: u64 = 10_000;
const PARTS_AT_ONCE: usize = 4;

/// The mebibytes that all uploads hold together. A larger part goes alone.
const MEMORY_MIB: u64 = 160;
static MEMORY: Semaphore = Semaphore::const_new(MEMORY_MIB as usize);

/// The facts about a file that go into the metadata of its upload.
pub(super) struct Description<'a> {
    /// Its present name and path, if they are known.
    pub(super) name: Option<&'a (Place, PathBuf)>,
    pub(super) rights: Rights,
    /// The last upload of a former file of that name.
    pub(super) inherited: Option<&'a Object>,
}

impl Volume {
    /// The key of an upload, and its metadata.
    fn describe(
        &self,
        (source, scan): (&Source<'_>, &Scan),
        about: &Description<'_>,
    ) -> Result<(String, HeaderMap)> {
        let id = source.active.id;
        let stat = &source.meta;
        let rights = about.rights;
        let name = meta::file_name(self.config.epoch, id);
        let path = about.name.map(|(_, path)| path.as_path());
        let key = path
            .and_then(names::key_of)
            .filter(|it| source.has_room(it));
        let key = key.map(str::to_owned);
        let spelt = path.map(|path| path.as_os_str().as_bytes());
        let spelt = spelt.filter(|path| key.is_none() && path.len() <= meta::PATH_MAX);
        let key = key.unwrap_or_else(|| format!("{}{name}", names::FILES));
        // Rights that cannot be read match none.
        let above = about
            .name
            .map(|(it, _)| self.backing.rights_from(it.folder, None));
        let above = above.and_then(Result::ok).unwrap_or_default();
        let mut replaced = about.inherited;
        if let Some(old) = replaced {
            let holders = self.holders(&old.key, &old.tag())?;
            replaced.take_if(|_| holders.iter().any(|(other, _)| other.id != id));
        }
        let Time(seconds, nanos) = stat.mtime;
        let is_sparse = stat.allocated < stat.size;
        let fields = [
            (meta::ORIGIN, Some(meta::origin(self.config.id, &key))),
            (meta::FILE, Some(name)),
            (meta::HASH, Some(hex::encode(scan.hash))),
            (meta::USER, Some(rights.user.to_string())),
            (meta::GROUP, Some(rights.group.to_string())),
            (
                meta::MODE,
                Some((stat.mode & !0o777 | rights.mode).to_string()),
            ),
            (meta::MTIME, Some(format!("{seconds}.{nanos:09}"))),
            (meta::TIME, Some(self.clock.now_ms().to_string())),
            (meta::PATH, spelt.map(hex::encode)),
            (meta::RIGHTS, rights.digest.map(hex::encode)),
            (meta::ABOVE, Some(hex::encode(above))),
            (meta::REPLACES, replaced.map(meta::label)),
            (meta::OPEN, source.was_open.then(|| "1".to_owned())),
            (meta::DATA, is_sparse.then(|| scan.data.to_string())),
        ];
        let fields = fields.into_iter();
        Ok((
            key,
            headers(fields.filter_map(|(name, it)| Some((name, it?))))?,
        ))
    }

    /// Writes a new version, and enters it in the ledger.
    pub(super) fn send(
        &self,
        (source, scan): (&Source<'_>, &Scan),
        about: &Description<'_>,
    ) -> Result<Object> {
        let (key, fields) = self.describe((source, scan), about)?;
        let id = source.active.id;
        let size = source.meta.size;
        // A failed attempt may still commit, so each has an intent, and only the last one's ends.
        let (response, etag, intent) = self
            .cluster
            .retrying(|| self.attempt(source, &key, &fields))?;
        let version = header(&response, "x-amz-version-id").filter(|id| *id != "null");
        let version = version.context("the bucket is not versioned: repeat `enfilade nas init`")?;
        self.metrics.count("upload", size);
        let object = Object {
            key,
            version: version.to_owned(),
            etag,
            size,
            hash: Some(scan.hash),
            stored_ms: self.clock.now_ms(),
        };
        self.ledger.note(|edit| {
            edit.enter(&object.key, &object.tag(), Known::new(Some(id), true))?;
            edit.set_intent(&object.key, &intent, None)
        })?;
        Ok(object)
    }

    /// Returns the response, the ETag, and the name of the intent.
    fn attempt(
        &self,
        source: &Source<'_>,
        key: &str,
        fields: &HeaderMap,
    ) -> Result<(HeaderMap, String, String)> {
        let bucket = &self.cluster.bucket;
        let size = source.meta.size;
        let mut intent = Intent {
            file: source.active.id,
            begun_ms: self.clock.now_ms(),
            upload: None,
        };
        let name = format!("{}-{}", intent.file.inode, intent.begun_ms);
        let record = |to: &Intent| (self.ledger).edit(|it| it.set_intent(key, &name, Some(to)));
        let (response, etag) = if size <= PART_MIN {
            record(&intent)?;
            let _memory = block_on(MEMORY.acquire_many((size >> 20) as u32))?;
            let response = bucket.put(key, fields, &source.read(0, size)?)?;
            let etag = etag_of(&response)?;
            (response, etag)
        } else {
            let upload = bucket.create_upload(key, fields)?;
            intent.upload = Some(upload.clone());
            let sent = record(&intent).and_then(|()| {
                let etags = self.send_parts(source, key, &upload)?;
                Ok(bucket.complete_upload(key, &upload, &etags)?)
            });
            sent.inspect_err(|_| drop(bucket.abort_upload(key, &upload)))?
        };
        Ok((response, etag, name))
    }

    fn send_parts(&self, source: &Source<'_>, key: &str, upload: &str) -> Result<Vec<String>> {
        let bucket = &self.cluster.bucket;
        let size = source.meta.size;
        let part = size.div_ceil(PARTS_MAX).next_multiple_of(PART_MIN);
        let etags = Mutex::new(vec![String::new(); size.div_ceil(part) as usize]);
        let workers = PARTS_AT_ONCE.min(bucket.workers());
        parallel::each(workers, 0..size.div_ceil(part), |index| {
            let len = part.min(size - index * part);
            let _memory = block_on(MEMORY.acquire_many((len >> 20).min(MEMORY_MIB) as u32))?;
            let (number, body) = (index as u32 + 1, source.read(index * part, len)?);
            let etag = etag_of(&bucket.put_part(key, upload, number, &body)?)?;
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

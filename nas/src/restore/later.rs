//! The uploads that a catalog does not know, as their object metadata describes them.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::PathBuf;

use anyhow::Result;
use enfilade_remote::s3::Entry;
use http::HeaderMap;
use parking_lot::Mutex;

use crate::cluster::{Cluster, header};
use crate::ledger::{Known, Ledger};
use crate::mark::{Object, Time};
use crate::names;
use crate::rights::{Digest, Rights};
use crate::upload::meta;

/// An upload of the volume. Any client can forge it, so it grants no set-id bits.
#[derive(Clone)]
pub(crate) struct Upload {
    /// The [`meta::FILE`] that it is of.
    pub(crate) file: String,
    pub(crate) object: Object,
    /// The cluster's time of it in whole seconds, and the server's, both in milliseconds.
    pub(crate) order: (u64, u64),
    pub(crate) path: Option<PathBuf>,
    pub(crate) mtime: Time,
    pub(crate) rights: Rights,
    /// Covers the rights of the folders above it.
    pub(crate) above: Option<Digest>,
    /// Whether a writer had the file open.
    pub(crate) was_open: bool,
    /// The [`meta::label`] of the version whose file this one has replaced.
    pub(crate) replaces: Option<String>,
}

#[derive(Default)]
pub(crate) struct Later {
    /// The newest upload of each file.
    pub(crate) newest: HashMap<String, Upload>,
    /// The [`meta::label`] of each version whose file was replaced by one of these.
    pub(crate) replaced: HashSet<String>,
}

impl Cluster {
    /// Enters the volume's uploads that the ledger lacks, and returns them.
    pub(crate) fn later_uploads(&self, ledger: &Ledger) -> Result<Later> {
        let mut later = Later::default();
        self.list("", &mut |mut page| {
            let is_file =
                |key: &str| !key.starts_with(names::RESERVED) || key.starts_with(names::FILES);
            page.retain(|entry| !entry.marker && is_file(&entry.key));
            let own = Mutex::new(BTreeMap::new());
            self.each(page.iter().enumerate(), |(index, entry)| {
                if ledger
                    .known(&entry.key, &self.object_of(entry).tag())?
                    .is_none()
                {
                    let upload = self.upload_of(entry)?;
                    own.lock().extend(upload.map(|upload| (index, upload)));
                }
                Ok(())
            })?;
            ledger.edit(|edit| {
                for upload in own.into_inner().into_values() {
                    edit.enter(
                        &upload.object.key,
                        &upload.object.tag(),
                        Known::new(None, true),
                    )?;
                    later.replaced.extend(upload.replaces.clone());
                    let other = later.newest.get(&upload.file);
                    if other.is_none_or(|other| other.order < upload.order) {
                        later.newest.insert(upload.file.clone(), upload);
                    }
                }
                Ok(())
            })
        })?;
        Ok(later)
    }

    /// Reads the metadata of an upload; `None` if another client wrote the version.
    pub(crate) fn upload_of(&self, entry: &Entry) -> Result<Option<Upload>> {
        let object = self.object_of(entry);
        let found = self.metadata(&object)?;
        let is_own = header(&found, meta::ORIGIN) == Some(&meta::origin(self.volume, &entry.key));
        Ok(describe(object, entry.modified_ms, &found).filter(|_| is_own))
    }
}

fn describe(object: Object, modified_ms: u64, found: &HeaderMap) -> Option<Upload> {
    let number = |name| header(found, name)?.parse::<u32>().ok();
    let bytes = |name| hex::decode(header(found, name)?).ok();
    let (seconds, nanos) = header(found, meta::MTIME)?.split_once('.')?;
    let nanos = nanos.parse().ok().filter(|nanos| *nanos < 1_000_000_000)?;
    let hash = bytes(meta::HASH)?.try_into().ok();
    let spelt = bytes(meta::PATH);
    let sent_ms = header(found, meta::TIME).and_then(|text| text.parse().ok());
    Some(Upload {
        file: header(found, meta::FILE)?.to_owned(),
        path: names::path_of_bytes(spelt.as_deref().unwrap_or(object.key.as_bytes())).ok(),
        object: Object { hash, ..object },
        order: (modified_ms, sent_ms.unwrap_or(0)),
        mtime: Time(seconds.parse().ok()?, nanos),
        rights: Rights {
            user: number(meta::USER)?,
            group: number(meta::GROUP)?,
            mode: number(meta::MODE)? & 0o777,
            digest: bytes(meta::RIGHTS).and_then(|digest| digest.try_into().ok()),
        },
        above: bytes(meta::ABOVE).and_then(|digest| digest.try_into().ok()),
        was_open: found.contains_key(meta::OPEN),
        replaces: header(found, meta::REPLACES).map(str::to_owned),
    })
}

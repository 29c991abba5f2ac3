//! The uploads that a catalog does not know, as their object metadata describes them.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::PathBuf;

use anyhow::Result;
use enfilade_remote::s3::Entry;
use http::HeaderMap;
use parking_lot::Mutex;

use crate::catalog::Catalog;
use crate::cluster::{Cluster, header};
use crate::ledger::{Known, Ledger};
use crate::mark::{Object, Time};
use crate::names;
use crate::rights::{Digest, Rights};
use crate::sites::{ORIGINS, Origin, Translator};
use crate::upload::meta;

/// The relation of an upload to a catalog that lacks it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    Later,
    /// It is older than a foreign catalog. Unless its file waited for it, it had expired there.
    Early,
    /// It never reached the site of a foreign catalog, so it displaces nothing.
    Stranded,
}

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
    pub(crate) origin: Option<Origin>,
    pub(crate) standing: Standing,
}

impl Upload {
    /// The epoch of the server that wrote it.
    pub(crate) fn epoch(&self) -> u32 {
        let first = self.file.split('-').next();
        first.and_then(|text| text.parse().ok()).unwrap_or(0)
    }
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
    pub(crate) fn later_uploads(&self, ledger: &Ledger, after: Option<&Catalog>) -> Result<Later> {
        let translator = after.map(|it| it.translator(self, ledger)).transpose()?;
        let foreign = translator.filter(|it| it.site.is_some());
        let begun_ms = after.map_or(0, |catalog| catalog.manifest.begun_ms);
        let epoch = after.map_or(0, |catalog| catalog.manifest.epoch);
        let standing = |upload: &Upload| {
            let Some((translator, origin)) = foreign.zip(upload.origin.as_ref()) else {
                return anyhow::Ok(Standing::Later);
            };
            Ok(match translator.tag_there(&upload.object.key, origin)? {
                // A server that had taken over here has written no catalog.
                None if upload.epoch() > epoch => Standing::Later,
                None => Standing::Stranded,
                Some(_) if origin.written_ms < begun_ms => Standing::Early,
                Some(_) => Standing::Later,
            })
        };
        let mut later = Later::default();
        self.list("", &mut |mut page| {
            page.retain(|entry| !entry.marker && names::is_file(&entry.key));
            let own = Mutex::new(BTreeMap::new());
            self.each(page.iter().enumerate(), |(index, entry)| {
                if (ledger.known(&entry.key, &self.object_of(entry).tag())?).is_none()
                    && let Some(mut upload) = self.upload_of(entry)?
                {
                    upload.standing = standing(&upload)?;
                    own.lock().insert(index, upload);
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
                    if upload.standing == Standing::Later {
                        later.replaced.extend(upload.replaces.clone());
                    }
                    let other = later.newest.get(&upload.file);
                    if other.is_none_or(|other| other.order < upload.order) {
                        later.newest.insert(upload.file.clone(), upload);
                    }
                }
                Ok(())
            })
        })?;
        if !later.replaced.is_empty() && (foreign.is_some() || after.is_none()) {
            later.replaced = translate_labels(ledger, foreign, &later.replaced)?;
        }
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

/// The local labels for those that uploads got at their own site.
fn translate_labels(
    ledger: &Ledger,
    translator: Option<Translator<'_>>,
    labels: &HashSet<String>,
) -> Result<HashSet<String>> {
    if !ledger.has_rows(&ORIGINS)? {
        return Ok(labels.clone());
    }
    let mut local = HashSet::new();
    ledger.pages(&ORIGINS, &mut |page| {
        for (key, tag, origin) in page {
            let there = match translator {
                Some(translator) => translator.tag_there(&key, &origin)?,
                None => Some(origin.version),
            };
            if there.is_some_and(|there| labels.contains(&meta::label_of(&key, &there))) {
                local.insert(meta::label_of(&key, &tag));
            }
        }
        Ok(())
    })?;
    Ok(local)
}

fn describe(object: Object, modified_ms: u64, found: &HeaderMap) -> Option<Upload> {
    let number = |name| header(found, name)?.parse::<u32>().ok();
    let bytes = |name| hex::decode(header(found, name)?).ok();
    let (seconds, nanos) = header(found, meta::MTIME)?.split_once('.')?;
    let nanos = nanos.parse().ok().filter(|nanos| *nanos < 1_000_000_000)?;
    let hash = bytes(meta::HASH)?.try_into().ok();
    let spelt = bytes(meta::PATH);
    let sent_ms = header(found, meta::TIME).and_then(|text| text.parse().ok());
    let origin = Origin::of(found);
    let replica = origin.as_ref().filter(|it| it.is_replica);
    let modified_ms = replica.map_or(modified_ms, |it| it.written_ms / 1000 * 1000);
    Some(Upload {
        origin,
        standing: Standing::Later,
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

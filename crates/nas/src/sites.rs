//! Reads a catalog in another bucket than the one that it was written to.
//!
//! Version ids are small numbers, and **the same id names other content at another site**. Only the
//! *origin* of a version, which names the client's write, is the same everywhere. The ledger keeps
//! the origin of each local version, so that the versions of a foreign catalog can be translated.
//!
//! A writer that has come from another site has versions that began elsewhere. Its catalogs carry
//! their origins, which become *aliases* at the next site.

use anyhow::Result;
use enfilade_remote::s3::Entry;
use http::HeaderMap;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::catalog::{Catalog, Inode, Record};
use crate::cluster::{Cluster, header};
use crate::ledger::{Ledger, Row, Side};
use crate::mark::{self, Mark, Object};
use crate::names;

pub(crate) const REPLICA: &str = "x-enfilade-replica";
pub(crate) const ORIGINAL: &str = "x-enfilade-original";

/// By key and [tag](mark::tag). A writer forgets none: a version that it has deleted must not
/// return from another site.
pub(crate) const ORIGINS: Side<Origin> = Side::named("origins");

/// The versions that a running listing has found.
const LISTED: Side<()> = Side::named("listed");

/// A version's tag in another bucket, by its key and [`Origin::alias`].
const ALIASES: Side<String> = Side::named("aliases");

/// The parts of catalogs that [`ALIASES`] has, by their bucket and their hash.
const ALIASED: Side<()> = Side::named("aliased");

/// Replication keeps the ETag of an object up to this size.
const SAME_ETAG_MAX: u64 = 64 << 20;

/// The client's write that a version stems from, and its content here.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origin {
    /// Identifies the bucket among all clusters.
    pub(crate) bucket: String,
    pub(crate) version: String,
    pub(crate) written_ms: u64,
    pub(crate) is_replica: bool,
    etag: String,
    size: u64,
    /// The SHA-256 that its metadata claims.
    hash: Option<[u8; 32]>,
}

impl Origin {
    /// From the response to a HEAD request.
    pub(crate) fn of(found: &HeaderMap) -> Option<Self> {
        let replica = header(found, REPLICA);
        let mut fields = replica.or(header(found, ORIGINAL))?.splitn(3, '/');
        let hash = header(found, crate::upload::meta::HASH).and_then(|it| hex::decode(it).ok());
        Some(Self {
            bucket: fields.next()?.to_owned(),
            version: fields.next()?.to_owned(),
            written_ms: fields.next()?.parse().ok()?,
            is_replica: replica.is_some(),
            etag: header(found, "etag")?.trim_matches('"').to_owned(),
            size: header(found, "content-length")?.parse().ok()?,
            hash: hash.and_then(|hash| hash.try_into().ok()),
        })
    }

    fn alias(&self, site: &str) -> String {
        format!(
            "{site} {}/{}/{}",
            self.bucket, self.version, self.written_ms
        )
    }

    /// Ids can repeat after a cluster has gone back in time, so the content is compared too.
    fn may_be(&self, object: &Object) -> bool {
        let hashes = self.hash.zip(object.hash);
        self.size == object.size
            && (self.etag == object.etag || hashes.is_none_or(|(one, other)| one == other))
    }
}

pub(crate) fn decode_origins(bytes: &[u8]) -> Result<Vec<Row<Origin>>> {
    Ok(postcard::from_bytes(bytes)?)
}

impl Cluster {
    /// Enters the origins that the ledger lacks of these versions, given by key and tag.
    pub(crate) fn note_origins(
        &self,
        ledger: &Ledger,
        versions: impl IntoIterator<Item = (String, String)>,
    ) -> Result<()> {
        let rows = Mutex::new(Vec::new());
        self.each(versions, |(key, tag)| {
            if ledger.row(&ORIGINS, (&key, &tag))?.is_none() {
                let found = self.headers_of(&key, mark::version_of(&tag))?;
                let origin = Origin::of(&found);
                (rows.lock()).extend(origin.map(|origin| (key, tag, Some(origin))));
            }
            Ok(())
        })?;
        ledger.store(&ORIGINS, &rows.into_inner())
    }

    fn file_versions(&self, entries: Vec<Entry>) -> Vec<(String, String)> {
        let files = entries.into_iter();
        let files = files.filter(|entry| !entry.marker && names::is_file(&entry.key));
        let version = |entry: Entry| (entry.key.clone(), self.object_of(&entry).tag());
        files.map(version).collect()
    }

    /// Makes the ledger's origins those of the bucket's versions.
    pub(crate) fn index_origins(&self, ledger: &Ledger) -> Result<()> {
        ledger.clear(&LISTED)?;
        self.list("", &mut |page| {
            let mut stale = Vec::new();
            for entry in &page {
                let tag = self.object_of(entry).tag();
                let known = ledger.row(&ORIGINS, (&entry.key, &tag))?;
                if known.is_some_and(|origin| origin.etag != entry.etag) {
                    stale.push((entry.key.clone(), tag, None));
                }
            }
            ledger.store(&ORIGINS, &stale)?;
            let versions = self.file_versions(page);
            let listed = versions
                .iter()
                .cloned()
                .map(|(key, tag)| (key, tag, Some(())));
            ledger.store(&LISTED, &Vec::from_iter(listed))?;
            self.note_origins(ledger, versions)?;
            ledger.flush()
        })?;
        ledger.pages(&ORIGINS, &mut |page| {
            let mut gone = Vec::new();
            for (key, tag, _) in page {
                if ledger.row(&LISTED, (&key, &tag))?.is_none() {
                    gone.push((key, tag, None));
                }
            }
            ledger.store(&ORIGINS, &gone)
        })?;
        ledger.clear(&LISTED)?;
        ledger.flush()
    }

    /// The same for some keys.
    pub(crate) fn refresh_origins(&self, ledger: &Ledger, keys: &[String]) -> Result<()> {
        if keys.is_empty() {
            return Ok(());
        }
        let changes = Mutex::new((Vec::new(), Vec::new()));
        self.each(keys.iter().filter(|key| names::is_file(key)), |key| {
            let listed = self.file_versions(self.versions_of(key)?);
            let mut rows = ledger.rows_of(&ORIGINS, key)?;
            rows.retain(|(_, tag, _)| listed.iter().all(|(_, other)| other != tag));
            let (versions, gone) = &mut *changes.lock();
            gone.extend(rows.into_iter().map(|(key, tag, _)| (key, tag, None)));
            versions.extend(listed);
            Ok(())
        })?;
        let (versions, gone) = changes.into_inner();
        ledger.store(&ORIGINS, &gone)?;
        self.note_origins(ledger, versions)?;
        ledger.flush()
    }
}

/// Turns the versions of a catalog into those of this bucket.
#[derive(Clone, Copy)]
pub(crate) struct Translator<'a> {
    ledger: &'a Ledger,
    /// The bucket that the catalog was written to; `None` if it is this one.
    pub(crate) site: Option<&'a str>,
    now_ms: u64,
}

impl Catalog {
    /// The ledger must have the origins of the bucket, if the catalog is foreign.
    pub(crate) fn translator<'a>(
        &'a self,
        cluster: &Cluster,
        ledger: &'a Ledger,
    ) -> Result<Translator<'a>> {
        let site = self.manifest.site.as_deref();
        for (index, hash) in self.manifest.origins.iter().enumerate() {
            if let Some(site) = site
                && ledger.row(&ALIASED, (site, hash))?.is_none()
            {
                let alias = |(key, tag, it): Row<Origin>| (key, it.alias(site), Some(tag));
                let rows = self.origins(cluster, index)?.into_iter().map(alias);
                ledger.store(&ALIASES, &Vec::from_iter(rows))?;
                ledger.store(&ALIASED, &[(site.to_owned(), hash.clone(), Some(()))])?;
                ledger.flush()?;
            }
        }
        Ok(Translator {
            ledger,
            site,
            now_ms: cluster.clock.now_ms(),
        })
    }
}

impl Translator<'_> {
    /// The tag of a local version at the catalog's site; `None` if that has never had it.
    pub(crate) fn tag_there(&self, key: &str, origin: &Origin) -> Result<Option<String>> {
        let Some(site) = self.site else {
            return Ok(None);
        };
        let alias = self.ledger.row(&ALIASES, (key, &origin.alias(site)))?;
        Ok(alias.or_else(|| (origin.bucket == site).then(|| origin.version.clone())))
    }

    /// The local versions of a key that the catalog's site knows under a tag.
    fn matches(&self, key: &str, tag: &str) -> Result<Vec<Row<Origin>>> {
        let mut found = Vec::new();
        for row in self.ledger.rows_of(&ORIGINS, key)? {
            // The origin of a version without an id has a number that no client sees.
            let is_same_null = tag.strip_prefix("null/") == Some(&row.2.etag);
            if is_same_null || self.tag_there(key, &row.2)?.as_deref() == Some(tag) {
                found.push(row);
            }
        }
        found.sort_by_key(|(.., origin)| origin.written_ms);
        Ok(found)
    }

    /// The local tag for one of the catalog; `None` if the bucket lacks that version.
    pub(crate) fn tag(&self, key: &str, tag: String) -> Result<Option<String>> {
        match self.site {
            Some(_) => Ok(self.matches(key, &tag)?.into_iter().next().map(|it| it.1)),
            None => Ok(Some(tag)),
        }
    }

    /// The local object for one of the catalog; `None` if the bucket lacks it.
    pub(crate) fn object(&self, object: &Object) -> Result<Option<Object>> {
        if self.site.is_none() {
            return Ok(Some(object.clone()));
        }
        let mut rows = self.matches(&object.key, &object.tag())?;
        if rows.is_empty() {
            // It came from a third site, or has no id. Equal content serves as well.
            let is_large_null = object.version == "null" && object.size > SAME_ETAG_MAX;
            let is_that_null = |it: &Origin| {
                is_large_null && Some(&*it.bucket) == self.site && it.written_ms <= object.stored_ms
            };
            rows = self.ledger.rows_of(&ORIGINS, &object.key)?;
            rows.retain(|(.., it)| it.etag == object.etag || is_that_null(it));
            rows.sort_by_key(|(.., origin)| origin.written_ms);
        }
        let found = rows.into_iter().find(|(.., origin)| origin.may_be(object));
        Ok(found.map(|(_, tag, origin)| Object {
            version: mark::version_of(&tag).to_owned(),
            etag: origin.etag,
            stored_ms: self.now_ms,
            ..object.clone()
        }))
    }

    /// Translates a mark. A file whose version the bucket lacks loses it.
    pub(crate) fn inode(&self, inode: &mut Inode) -> Result<()> {
        if let Some(mark) = inode.mark.take_if(|_| self.site.is_some()) {
            let object = self.object(&mark.object)?;
            inode.mark = object.map(|object| Mark { object, ..mark });
        }
        Ok(())
    }

    pub(crate) fn record(&self, mut record: Record) -> Result<Record> {
        if let Record::Name {
            inode: Some(inode), ..
        } = &mut record
        {
            self.inode(inode)?;
        }
        Ok(record)
    }

    /// Reads a whole catalog. Returns a file of it whose content the bucket lacks.
    pub(crate) fn missing(&self, cluster: &Cluster, catalog: &Catalog) -> Result<Option<Missing>> {
        let mut missing = None;
        catalog.read(cluster, &mut |record| {
            if let Record::Name {
                name,
                inode: Some(inode),
                ..
            } = record
                && let Some(Mark { object, .. }) = inode.mark.filter(|_| missing.is_none())
                && object.size > 0
                && self.object(&object)?.is_none()
            {
                let name = String::from_utf8_lossy(&name).into_owned();
                missing = Some(Missing { name, object });
            }
            Ok(())
        })?;
        Ok(missing)
    }
}

/// A file whose version has not arrived.
pub(crate) struct Missing {
    name: String,
    pub(crate) object: Object,
}

impl std::fmt::Display for Missing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Object { key, version, .. } = &self.object;
        write!(f, "the file {:?} (version {version} of {key:?})", self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_pinned() {
        let origin = Origin {
            bucket: "b".to_owned(),
            version: "7".to_owned(),
            written_ms: 1,
            is_replica: true,
            etag: "e".to_owned(),
            size: 2,
            hash: None,
        };
        let stored = hex::decode("01016b013901620137010101650200").unwrap();
        let row = ("k".to_owned(), "9".to_owned(), origin);
        assert_eq!(decode_origins(&stored).unwrap(), [row]);
    }
}

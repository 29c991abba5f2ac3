//! Deletes the versions that no file has named for long, nor any retained catalog.
//!
//! A file may come to name a version at any time, by a recovery or by inheritance. The ledger
//! decides that race: a version is condemned there before it is deleted, and only if no file has
//! taken hold of it meanwhile. No file can take hold of a condemned one.

use std::io;

use anyhow::Result;
use enfilade_remote::RemoteError;
use http::HeaderMap;

use crate::backing::Found;
use crate::bug::Bug;
use crate::cluster::headers;
use crate::filesystem::{FileId, unless_gone};
use crate::ledger::{CONDEMNED, Known, Row};
use crate::mark::{Mark, Object, version_of};
use crate::volume::Volume;

impl Volume {
    /// Whether an inode may still have a name.
    pub(crate) fn may_exist(&self, id: FileId) -> bool {
        let found = unless_gone(self.backing.find(id));
        found.map_or(true, |found| found.is_some_and(|it| it.meta.links > 0))
    }

    /// Records that files name versions. Returns for each whether its version is still kept.
    /// [`crate::ledger::Ledger::flush`] makes that durable.
    pub(crate) fn hold<'a>(
        &self,
        files: impl Iterator<Item = (&'a Object, FileId)>,
    ) -> Result<Vec<bool>> {
        let mut verdicts = Vec::new();
        self.ledger.note(|edit| {
            for (object, id) in files {
                verdicts.push(edit.hold(object, id, &|other| self.may_exist(other))?);
            }
            Ok(())
        })?;
        Ok(verdicts)
    }

    /// The file with this id and its mark, if that names a version.
    fn holder(&self, id: FileId, key: &str, tag: &str) -> io::Result<Option<(Found, Mark)>> {
        let found = unless_gone(self.backing.find(id))?;
        let Some(found) = found.filter(|it| it.meta.links > 0) else {
            return Ok(None);
        };
        let mark = Mark::read(&found.file)?.filter(|mark| mark.object.is(key, tag));
        Ok(mark.map(|mark| (found, mark)))
    }

    /// The files that name a known version, with their marks.
    pub(crate) fn holders(&self, key: &str, tag: &str) -> Result<Vec<(Found, Mark)>> {
        let ids = self.ledger.files_of(key, tag)?.into_iter();
        let holders = ids.filter_map(|id| self.holder(id, key, tag).transpose());
        Ok(holders.collect::<Result<_, _>>()?)
    }

    /// Whether a file may need a version. One in transition may be about to name it.
    fn is_needed(&self, key: &str, tag: &str, known: &Known) -> Result<bool> {
        let needs = |id: FileId| {
            self.files.get(id).transition.is_locked()
                || !matches!(self.holder(id, key, tag), Ok(None))
        };
        Ok(known.file.is_some_and(needs)
            || !Bug::ForgetsSharers.is_injected()
                && self.ledger.files_of(key, tag)?.into_iter().any(needs))
    }

    /// Deletes what has expired. A survey must come first: in a copy of the backing folder, all
    /// handles of the ledger are stale.
    pub(crate) fn collect(&self) -> Result<()> {
        let progress = self.ledger.progress()?;
        if self.config.read_only || progress.awaits_check || progress.listed.is_none() {
            return Ok(());
        }
        let agreed_ms = self.cluster.agreed_ms()?;
        let kept_ms = agreed_ms.saturating_sub(self.settings.keep_deleted.as_millis() as u64);
        let listed_ms = self.prune_catalogs(agreed_ms)?;
        let is_unlisted = |since_ms| since_ms < listed_ms || Bug::IgnoresCatalogs.is_injected();
        self.ledger.versions(&mut |page| {
            let (mut unused, mut due) = (Vec::new(), Vec::new());
            for (key, tag, known) in page {
                let is_deletable = known.is_own || self.settings.delete_foreign;
                if !is_deletable || self.is_needed(&key, &tag, &known)? {
                    continue;
                }
                match known.unused_since_ms {
                    None => unused.push((key, tag, known)),
                    Some(since_ms) if since_ms >= kept_ms => {}
                    Some(since_ms) if is_unlisted(since_ms) => due.push((key, tag, known)),
                    // Only the newest catalogs still keep it, so they must be replaced.
                    Some(_) => self.changed(),
                }
            }
            if !unused.is_empty() {
                self.stamp(&mut unused, self.cluster.agreed_ms()?)?;
                self.changed();
            }
            if due.is_empty() {
                return Ok(());
            }
            // An import that has listed a version must not find it unknown afterwards.
            let _turn = self.importer.turn.lock();
            self.stamp(&mut due, CONDEMNED)?;
            self.cluster.each(due, |(key, tag, _)| {
                match self.delete_version(&key, &tag) {
                    // A locked version must not hold up the others.
                    Err(error) if matches!(error.downcast_ref(), Some(RemoteError::Denied(_))) => {
                        self.report("delete", &error);
                        Ok(())
                    }
                    other => other,
                }
            })
        })
    }

    /// Durably sets the time since which versions are unused. Drops those that have changed.
    fn stamp(&self, rows: &mut Vec<Row<Known>>, since_ms: u64) -> Result<()> {
        self.ledger.edit(|edit| {
            for (key, tag, old) in std::mem::take(rows) {
                if edit.set_unused(&key, &tag, &old, since_ms)? {
                    rows.push((key, tag, old));
                }
            }
            Ok(())
        })
    }

    /// Deletes an upload at once, unless a file names it.
    pub(crate) fn discard(&self, object: &Object) -> Result<()> {
        let key = &object.key;
        let tag = object.tag();
        let known = self.ledger.known(key, &tag)?;
        let mut rows = Vec::from_iter(known.map(|known| (key.clone(), tag.clone(), known)));
        if self.holders(key, &tag)?.is_empty() {
            self.stamp(&mut rows, CONDEMNED)?;
            rows.iter()
                .try_for_each(|_| self.delete_version(key, &tag))?;
        }
        Ok(())
    }

    /// Deletes a version, so that no older one becomes current. A fenced server is refused.
    fn delete_version(&self, key: &str, tag: &str) -> Result<()> {
        let bucket = &self.cluster.bucket;
        let version = version_of(tag);
        let always = HeaderMap::new();
        if let [newest, next, ..] = &self.cluster.versions_of(key)?[..]
            && newest.version.as_deref() == Some(version)
            && !next.marker
        {
            let condition = headers([("if-match", format!("\"{}\"", newest.etag))])?;
            match bucket.delete(key, None, &condition) {
                Ok(()) | Err(RemoteError::Changed(_) | RemoteError::NotFound(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        bucket.delete(key, Some(version), &always)?;
        // Markers that cover nothing would stay forever, because no other client may delete them.
        let left = self.cluster.versions_of(key)?;
        for marker in left.iter().rev().take_while(|entry| entry.marker) {
            bucket.delete(key, marker.version.as_deref(), &always)?;
        }
        self.ledger.note(|edit| edit.forget(key, tag))
    }
}

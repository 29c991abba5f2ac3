//! The periodic walk over all files, and the deletion of versions that nothing needs.

use std::time::Duration;

use anyhow::Result;
use enfilade_remote::RemoteError;
use http::HeaderMap;

use crate::backing::FileId;
use crate::bucket::headers;
use crate::ledger::Known;
use crate::mark::{Mark, State, Time, now_ms, state_of, version_of};
use crate::migrate::{STUB_BYTES, allocated};
use crate::parallel::{self, WORKERS};
use crate::space::{BATCH_MAX, Candidate};
use crate::volume::Volume;

/// A survey adds no more files while so many wait for their upload.
const PENDING_MAX: usize = 500_000;

const DAY: Duration = Duration::from_secs(86_400);

impl Volume {
    /// The time between surveys.
    pub(crate) fn survey_interval(&self) -> Duration {
        let ages = [
            self.settings.migrate_after,
            Some(self.settings.keep_deleted),
        ];
        let shortest = ages.into_iter().flatten().min().unwrap_or(DAY);
        (shortest / 4).clamp(Duration::from_secs(1), DAY)
    }

    /// Enters each file's version in the ledger. `visit` sees the file with its mark.
    pub(crate) fn index(
        &self,
        visit: &mut dyn FnMut(crate::walk::Visit, Option<Mark>) -> Result<()>,
    ) -> Result<()> {
        let mut missing: Vec<(String, String, FileId)> = Vec::new();
        let flush = |missing: &mut Vec<(String, String, FileId)>| match missing.is_empty() {
            true => Ok(()),
            false => self.ledger.edit(|edit| {
                missing
                    .drain(..)
                    .try_for_each(|(key, tag, id)| edit.point(&key, &tag, id))
            }),
        };
        self.backing.walk_files(&mut |entry| {
            let mark = match Mark::read(&entry.found.file) {
                Ok(mark) => mark,
                Err(error) => {
                    let error = anyhow::Error::from(error).context(format!("{:?}", entry.path));
                    self.report("survey", &error);
                    return Ok(());
                }
            };
            if let Some(Mark { object, .. }) = &mark {
                let (id, known) = (
                    entry.found.id,
                    self.ledger.known(&object.key, &object.tag())?,
                );
                if known.is_none_or(|it| it.file != Some(id) || it.unused_since_ms.is_some()) {
                    missing.push((object.key.clone(), object.tag(), id));
                }
            }
            if missing.len() >= 1000 {
                flush(&mut missing)?;
            }
            visit(entry, mark)
        })?;
        flush(&mut missing)
    }

    /// Finds what a restart has forgotten, migrates by age, and recalls what is pinned.
    pub(crate) fn survey(&self) -> Result<()> {
        let age = self
            .settings
            .migrate_after
            .map(|age| age.as_millis() as u64);
        let cutoff = age.map(|age| Time::from_ms(now_ms().saturating_sub(age)));
        let mut cold = Vec::new();
        let release = |cold: &mut Vec<Candidate>| {
            if let Err(error) = self.release(&std::mem::take(cold)) {
                self.report("migrate", &error);
            }
        };
        self.index(&mut |entry, mark| {
            let (id, meta) = (entry.found.id, &entry.found.meta);
            let state = state_of(mark.as_ref(), meta);
            if state == State::Resident && !self.config.read_only {
                while self.pending.len() > PENDING_MAX {
                    std::thread::sleep(Duration::from_secs(1));
                }
                self.pending
                    .add(id, Some(entry.place.clone()), Time::changed(meta).ms());
            }
            if state == State::Migrated && entry.is_pinned() {
                self.recalls.send(id)?;
            }
            let has_leftovers = state == State::Migrated && allocated(meta) > STUB_BYTES;
            if has_leftovers || cutoff.is_some_and(|cutoff| Time::used(meta) < cutoff) {
                cold.extend(Candidate::of(&entry));
            }
            if cold.len() >= BATCH_MAX {
                release(&mut cold);
            }
            Ok(())
        })?;
        release(&mut cold);
        Ok(())
    }

    /// Deletes the versions that no file has named for long, nor any retained catalog. A survey
    /// must come first: in a copy of the backing folder, all handles of the ledger are stale.
    pub(crate) fn collect(&self) -> Result<()> {
        let progress = self.ledger.progress()?;
        if self.config.read_only || progress.awaits_check || progress.listed.is_none() {
            return Ok(());
        }
        let kept_ms = self.settings.keep_deleted.as_millis() as u64;
        let kept_since_ms = self.cluster.agreed_ms()?.saturating_sub(kept_ms);
        let limit_ms = self.oldest_catalog_ms()?.min(kept_since_ms);
        self.ledger.versions(&mut |page| {
            let (mut unused, mut due) = (Vec::new(), Vec::new());
            for (key, tag, known) in page {
                let is_deletable = known.is_own || self.settings.delete_foreign;
                if !is_deletable || !matches!(self.holder_of(&key, &tag, &known), Ok(None)) {
                    continue;
                }
                match known.unused_since_ms {
                    None => unused.push((key, tag, known)),
                    Some(since_ms) if since_ms < limit_ms => due.push((key, tag)),
                    Some(_) => {}
                }
            }
            if !unused.is_empty() {
                let unused_since_ms = Some(self.cluster.agreed_ms()?);
                self.ledger.edit(|edit| {
                    for (key, tag, old) in unused {
                        if edit.known(&key, &tag)?.as_ref() == Some(&old) {
                            edit.set_known(
                                &key,
                                &tag,
                                Some(&Known {
                                    unused_since_ms,
                                    ..old
                                }),
                            )?;
                        }
                    }
                    Ok(())
                })?;
                // The catalogs that still list them must be replaced.
                self.changed();
            }
            // An import that has listed a version must not find it unknown afterwards.
            let _turn = (!due.is_empty()).then(|| self.importer.turn.lock());
            parallel::each(WORKERS, due, |(key, tag)| {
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

    /// Deletes a version, so that no older one becomes current. A fenced server is refused.
    pub(crate) fn delete_version(&self, key: &str, tag: &str) -> Result<()> {
        let (cluster, version) = (&self.cluster, version_of(tag));
        let versions = cluster.wait(cluster.s3.versions_of(key))?;
        if let [newest, next, ..] = &versions[..]
            && newest.version.as_deref() == Some(version)
            && !next.marker
        {
            let condition = headers([("if-match", format!("\"{}\"", newest.etag))])?;
            match cluster.wait(cluster.s3.delete(key, None, condition)) {
                Ok(_) | Err(RemoteError::Changed(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        cluster.wait(cluster.s3.delete(key, Some(version), HeaderMap::new()))?;
        // Markers that cover nothing would stay forever, because no other client may delete them.
        let left = cluster.wait(cluster.s3.versions_of(key))?;
        for marker in left.iter().rev().take_while(|entry| entry.marker) {
            cluster.wait(
                cluster
                    .s3
                    .delete(key, marker.version.as_deref(), HeaderMap::new()),
            )?;
        }
        self.ledger.note(|edit| edit.set_known(key, tag, None))
    }
}

//! The periodic walk over all files.

use std::time::Duration;

use anyhow::Result;

use crate::heirs::Unprotected;
use crate::ledger::BATCH;
use crate::mark::{Mark, State, state_of};
use crate::migrate::STUB_BYTES;
use crate::space::{BATCH_MAX, Candidate};
use crate::stranded;
use crate::usage::Usage;
use crate::volume::Volume;
use crate::walk::Visit;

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

    /// Enters each file's version in the ledger. `visit` sees the file with its state.
    pub(crate) fn index(&self, visit: &mut dyn FnMut(Visit, State) -> Result<()>) -> Result<()> {
        let mut missing = Vec::new();
        let enter = |missing: &mut Vec<_>| {
            // A killed import may have left stubs that are not durable, and must then be repeated.
            (!missing.is_empty())
                .then(|| self.backing.sync_names(self.clock.now()))
                .transpose()?;
            self.ledger.point(missing, &|id| self.may_exist(id))
        };
        self.backing.walk_files(&mut |entry| {
            let id = entry.found.id;
            let file = &entry.found.file;
            let mark = match Mark::read(file) {
                Ok(mark) => mark,
                Err(error) => {
                    let error = anyhow::Error::from(error).context(format!("{:?}", entry.path));
                    self.report("survey", &error);
                    return Ok(());
                }
            };
            let state = state_of(mark.as_ref(), &entry.found.meta);
            if let Some(Mark { object, .. }) = mark
                && !self.follower.is_active()
                && !self.ledger.is_held(&object, id)?
            {
                // An inherited version may have expired before its heir came.
                match state == State::Resident && Unprotected::read(file)?.former.is_some() {
                    true => drop(self.hold([(&object, id)].into_iter())?),
                    false => missing.push((object, id)),
                }
            }
            if missing.len() >= BATCH {
                enter(&mut missing)?;
            }
            visit(entry, state)
        })?;
        enter(&mut missing)
    }

    /// Makes a resident file pending, with the age that it had before a restart.
    fn find_pending(&self, entry: &Visit) -> Result<()> {
        while self.pending.len() > PENDING_MAX {
            self.clock.sleep(Duration::from_secs(1));
        }
        let id = entry.found.id;
        let file = &entry.found.file;
        let active = self.files.get(id);
        let _open = active.state.lock();
        let meta = file.stat()?;
        let unprotected = Unprotected::read(file)?;
        let is_resident = state_of(Mark::read(file)?.as_ref(), &meta) == State::Resident;
        if is_resident && meta.links > 0 {
            let place = Some(entry.place.clone());
            self.pending.add(id, place, meta.ctime.ms());
            self.pending.backdate(id, unprotected.since_ms());
        }
        Ok(())
    }

    /// Finds what a restart has forgotten, migrates by age, and recalls what is pinned.
    pub(crate) fn survey(&self) -> Result<()> {
        self.clear_recovery()?;
        let age = self
            .settings
            .migrate_after
            .map(|age| age.as_millis() as u64);
        let cutoff = age.map(|age| self.clock.now_ms().saturating_sub(age));
        let mut cold = Vec::new();
        let release = |cold: &mut Vec<Candidate>| {
            if let Err(error) = self.release(&std::mem::take(cold)) {
                self.report("migrate", &error);
            }
        };
        self.index(&mut |entry, state| {
            let (id, meta) = (entry.found.id, &entry.found.meta);
            if state == State::Resident && !self.config.read_only {
                self.find_pending(&entry)?;
            }
            if state == State::Migrated && stranded::is_set(&entry.found.file) {
                let renewed = self.recall(id).and_then(|()| self.find_pending(&entry));
                let _ = renewed.inspect_err(|error| self.report("recall", error));
            } else if state == State::Migrated && entry.is_pinned() {
                self.recalls.add(id, None);
            }
            let has_leftovers = state == State::Migrated && meta.allocated > STUB_BYTES;
            let is_unused = |cutoff_ms| {
                let usage = Usage::read(&entry.found.file, meta);
                // A file that was just copied in may have any mtime.
                let is_new =
                    state == State::Resident && usage.ctime(meta, meta.mtime).ms() >= cutoff_ms;
                usage.last_ms(meta) < cutoff_ms && !is_new
            };
            if has_leftovers || cutoff.is_some_and(is_unused) {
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
}

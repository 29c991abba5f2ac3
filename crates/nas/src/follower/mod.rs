//! A read-only volume of a bucket that has a writer, here or at the site that replicates to it.
//!
//! It shows the newest catalog whose versions have all arrived, and never the bucket's keys, which
//! have neither the writer's names nor its permissions. That holds for good, even if the writer
//! leaves.

pub(crate) mod mirror;
mod style;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use anyhow::{Context as _, Result};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use self::mirror::Mirror;
use crate::catalog::{self, Catalog, Listed};
use crate::ledger::{Ledger, Side};
use crate::sites::Missing;
use crate::volume::Volume;

/// One row, which a volume has once it follows.
const STATE: Side<State> = Side::named("follower");
const ROW: (&str, &str) = ("state", "state");

const NO_CATALOG: &str = "the bucket has no catalog yet: run `enfilade nas sync` at the writer. A \
    replica needs a rule for the whole bucket, and a backfill";

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct State {
    /// The last catalog that the tree has had whole.
    shown: Option<Shown>,
    /// The volume, the epoch and the site whose file ids the ledger's twins are of.
    lineage: String,
    /// Whether the tree may be between two catalogs.
    is_torn: bool,
    /// The incarnation of the cluster in which the ledger got all origins.
    indexed: Option<u32>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Shown {
    name: String,
    epoch: u32,
    begun_ms: u64,
}

impl Shown {
    fn of(catalog: &Catalog) -> Self {
        Self {
            name: catalog.listed.name.clone(),
            epoch: catalog.manifest.epoch,
            begun_ms: catalog.manifest.begun_ms,
        }
    }

    /// Names are used again after a restore of the cluster.
    fn is_after(&self, other: &Self) -> bool {
        self.name > other.name || self.epoch == other.epoch && self.begun_ms > other.begun_ms
    }
}

impl Ledger {
    fn follower_state(&self) -> Result<State> {
        Ok(self.row(&STATE, ROW)?.unwrap_or_default())
    }

    fn change_follower_state(&self, change: impl FnOnce(&mut State)) -> Result<()> {
        let mut state = self.follower_state()?;
        change(&mut state);
        self.store(&STATE, &[(ROW.0.to_owned(), ROW.1.to_owned(), Some(state))])?;
        self.flush()
    }
}

/// The part of a volume's health that tells how far it has followed.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Following {
    /// The catalog that the tree shows; `None` before the first.
    pub catalog: Option<String>,
    /// The time at which that began, in milliseconds of Unix time.
    pub catalog_ms: Option<u64>,
    /// The time since then. The tree may lack the writer's changes of that time.
    pub lag_seconds: Option<u64>,
    /// Whether the tree may already have a part of a later catalog.
    pub updating: bool,
    /// Why a newer catalog is not shown.
    pub waiting: Option<String>,
}

#[derive(Default)]
struct Attempts {
    /// Whether no catalog has changed since the last attempt, which found nothing to wait for.
    is_current: bool,
    /// An object that has not arrived, for each catalog that was read in vain.
    missing: HashMap<String, Missing>,
    /// After a failure, the time of the next attempt.
    retry_at: Duration,
}

pub(crate) struct Follower {
    is_active: AtomicBool,
    /// Whether the bucket was asked for its marker since the start.
    has_asked: AtomicBool,
    attempts: Mutex<Attempts>,
    waiting: Mutex<Option<String>>,
}

impl Follower {
    pub(crate) fn new(is_active: bool) -> Self {
        Self {
            is_active: is_active.into(),
            has_asked: false.into(),
            attempts: Mutex::default(),
            waiting: Mutex::default(),
        }
    }

    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(SeqCst)
    }
}

impl Volume {
    /// Whether this volume follows a writer. It asks the bucket once, and if that has changed.
    pub(crate) fn has_writer(&self, has_changed: bool) -> Result<bool> {
        let follower = &self.follower;
        if !self.config.read_only || follower.is_active() {
            return Ok(follower.is_active());
        }
        let has_asked = follower.has_asked.load(SeqCst);
        let mut is_active = !has_asked && self.ledger.has_rows(&STATE)?;
        if !is_active && (has_changed || !has_asked) {
            is_active = self.cluster.marker()?.is_some_and(|marker| !marker.ended);
            if is_active {
                self.ledger.forget_versions()?;
                self.ledger.change_follower_state(|_| {})?;
                self.importer.unusable.lock().clear();
            }
        }
        follower.is_active.store(is_active, SeqCst);
        follower.has_asked.store(true, SeqCst);
        Ok(is_active)
    }

    /// `None` unless the volume follows a writer.
    pub(crate) fn following(&self) -> Result<Option<Following>> {
        if !self.config.read_only || !self.follower.is_active() && !self.ledger.has_rows(&STATE)? {
            return Ok(None);
        }
        let state = self.ledger.follower_state()?;
        let catalog_ms = state.shown.as_ref().map(|shown| shown.begun_ms);
        Ok(Some(Following {
            catalog: state.shown.map(|shown| shown.name),
            catalog_ms,
            lag_seconds: catalog_ms.map(|ms| self.clock.now_ms().saturating_sub(ms) / 1000),
            updating: state.is_torn,
            waiting: self.follower.waiting.lock().clone(),
        }))
    }

    /// Takes the bucket's changes, and then shows the newest catalog that it can.
    pub(crate) fn follow_writer(&self, applied: &mut Vec<Value>, is_asked: bool) -> Result<()> {
        let ledger = &self.ledger;
        let mut attempts = self.follower.attempts.lock();
        if is_asked {
            *attempts = Attempts::default();
        }
        let mut incarnation = 0;
        // Bounded, so that a busy bucket cannot hold up a catalog.
        for _ in 0..100 {
            let changes = self.cluster.changes(&std::mem::take(applied))?;
            incarnation = changes.incarnation;
            match ledger.follower_state()?.indexed {
                Some(then) if then == incarnation && !changes.has_gap() => {
                    self.cluster.refresh_origins(ledger, &changes.keys)?;
                }
                Some(_) => ledger.change_follower_state(|it| it.indexed = None)?,
                None => {}
            }
            let has_catalogs = (changes.keys.iter()).any(|key| key.starts_with(catalog::PREFIX));
            attempts.is_current &= !has_catalogs && !changes.has_gap();
            if changes.positions.is_empty() {
                break;
            }
            *applied = changes.positions;
        }
        let began = self.clock.elapsed();
        if attempts.is_current || began < attempts.retry_at {
            return Ok(());
        }
        let result = self.catch_up(&mut attempts, incarnation);
        let waiting = match &result {
            Ok(waiting) => waiting.clone(),
            Err(error) => Some(format!("{error:#}")),
        };
        if result.is_err() && self.cluster.bucket.outage().is_none() {
            attempts.retry_at = began + 5 * (self.clock.elapsed() - began);
        }
        attempts.is_current = waiting.is_none();
        *self.follower.waiting.lock() = waiting;
        if ledger.progress()?.listed.is_none() {
            ledger.edit(|edit| edit.advance(|progress| progress.listed = Some(incarnation)))?;
        }
        result.map(drop)
    }

    /// Returns why the newest catalog is not shown yet.
    fn catch_up(&self, attempts: &mut Attempts, incarnation: u32) -> Result<Option<String>> {
        let state = self.ledger.follower_state()?;
        let mut all = self.cluster.catalogs()?;
        all.retain(Listed::is_complete);
        (attempts.missing).retain(|name, _| all.iter().any(|listed| listed.name == *name));
        let mut waiting = all.is_empty().then(|| NO_CATALOG.to_owned());
        let mut failure = None;
        for listed in all.into_iter().rev() {
            let name = listed.name.clone();
            let attempt = self.cluster.open_catalog(listed).and_then(|catalog| {
                let new = Shown::of(&catalog);
                let is_due = |old: &Shown| new.is_after(old) || state.is_torn && new == *old;
                match state.shown.as_ref().is_none_or(is_due) {
                    true => self.try_catalog(&catalog, attempts, incarnation),
                    false => Ok(None),
                }
            });
            match attempt.with_context(|| format!("cannot show catalog {name}")) {
                Ok(None) => break,
                Ok(Some(what)) => {
                    waiting
                        .get_or_insert(format!("catalog {name} waits for the replica of {what}"));
                }
                Err(error) if self.cluster.bucket.outage().is_some() => return Err(error),
                Err(error) => drop(failure.get_or_insert(error)),
            }
        }
        failure.map_or(Ok(waiting), Err)
    }

    /// Shows a catalog, or returns what it lacks.
    fn try_catalog(
        &self,
        catalog: &Catalog,
        attempts: &mut Attempts,
        incarnation: u32,
    ) -> Result<Option<String>> {
        let cluster = &self.cluster;
        let ledger = &self.ledger;
        if !catalog.has_arrived() {
            return Ok(Some("one of its parts".to_owned()));
        }
        let translator = catalog.translator(cluster, ledger)?;
        if translator.site.is_some() {
            if ledger.follower_state()?.indexed.is_none() {
                cluster.index_origins(ledger)?;
                ledger.change_follower_state(|it| it.indexed = Some(incarnation))?;
            }
            let name = &catalog.listed.name;
            let missing = match attempts.missing.remove(name) {
                Some(known) if translator.object(&known.object)?.is_none() => Some(known),
                _ => translator.missing(cluster, catalog)?,
            };
            if let Some(missing) = missing {
                let text = format!(
                    "{missing}; if replication has skipped it, run `enfilade nas premigrate \
                     --again` on it at the writer"
                );
                attempts.missing.insert(name.clone(), missing);
                return Ok(Some(text));
            }
        }
        let mirror = Mirror::new(&self.backing, ledger, Some(self));
        for warning in mirror.show(cluster, catalog)? {
            self.report("import", &anyhow::Error::msg(warning));
        }
        Ok(None)
    }
}

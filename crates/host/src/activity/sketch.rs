//! A table of fixed size that keeps the heavy hitters by requests, by bytes and by latency.
//!
//! This is the Space-Saving algorithm with evictions in batches. A name that enters the table may
//! have been evicted before, so its estimate starts at the largest estimate evicted so far: the
//! *floor*. A full table keeps the [`KEPT`] largest estimates of each weight.
//!
//! No name lacks more than the floor. Whenever the floor of requests or bytes rises, more than
//! `KEPT` estimates lose as much of their lead over it, and only requests add to these leads. The
//! floor therefore never exceeds `1 / (KEPT + 1)` of the total. The latency floor never exceeds the
//! maximum of the name that is next after the `KEPT` slowest.

use std::collections::HashMap;

use super::usage::{Sample, Usage, Weights};

/// The number of names that an eviction keeps for each weight.
pub(super) const KEPT: usize = 64;

/// The most names that remain after an eviction.
pub(super) const COMPACT: usize = 3 * KEPT;

/// The most names in a table.
pub(super) const CAPACITY: usize = 2 * COMPACT;

#[derive(Default)]
pub(super) struct Sketch {
    /// Clients choose the names, so the hasher must resist collisions.
    entries: HashMap<Box<str>, Box<Entry>>,
    floor: Weights,
}

struct Entry {
    /// The requests since the name entered the table.
    usage: Usage,
    /// The floor at that time.
    missed: Weights,
}

impl Entry {
    fn estimate(&self) -> Weights {
        self.usage.weights().plus(self.missed)
    }
}

impl Sketch {
    /// Counts a request. Allocates only if the name is not in the table.
    pub(super) fn record(&mut self, name: &str, sample: Sample) {
        if let Some(entry) = self.entries.get_mut(name) {
            entry.usage.record(sample);
            return;
        }
        if self.entries.len() >= CAPACITY {
            self.compact();
        }
        let mut entry = Box::new(Entry {
            usage: Usage::default(),
            missed: self.floor,
        });
        entry.usage.record(sample);
        self.entries.insert(name.into(), entry);
    }

    /// Evicts names until at most [`COMPACT`] remain.
    pub(super) fn compact(&mut self) {
        if self.entries.len() <= COMPACT {
            return;
        }
        let mut estimates: Vec<_> = self.entries.values().map(|one| one.estimate()).collect();
        let index = estimates.len() - 1 - KEPT;
        let mut largest_unkept = |weight: fn(&Weights) -> u64| {
            weight(estimates.select_nth_unstable_by_key(index, weight).1)
        };
        let limit = Weights {
            requests: largest_unkept(|one| one.requests),
            bytes: largest_unkept(|one| one.bytes),
            latency_us_max: largest_unkept(|one| one.latency_us_max),
        };
        self.entries.retain(|_, entry| {
            let estimate = entry.estimate();
            let exceeds_limit = limit.max(estimate) != limit;
            if !exceeds_limit {
                self.floor = self.floor.max(estimate);
            }
            exceeds_limit
        });
    }

    /// The most that any name lacks, whether it is in the table or not.
    pub(super) fn floor(&self) -> Weights {
        self.floor
    }

    pub(super) fn get(&self, name: &str) -> Option<&Usage> {
        self.entries.get(name).map(|entry| &entry.usage)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &Usage)> {
        let entries = self.entries.iter();
        entries.map(|(name, entry)| (&**name, &entry.usage))
    }
}

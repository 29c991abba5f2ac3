//! The sum of sketches over time and over gateways, and the ranking that follows from it.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::usage::{Usage, Weights, milliseconds};
use crate::activity::model::{Order, Top, TopError, TopRow};

/// The usage by name during a window. Processes exchange it as JSON.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Summary {
    /// The time that the counts cover.
    pub(crate) covered_ms: u64,
    pub total: Usage,
    pub names: BTreeMap<String, Usage>,
    /// The most that any name lacks, whether it is listed or not.
    pub error: Weights,
}

impl Summary {
    pub(crate) fn add_name(&mut self, name: &str, usage: &Usage) {
        match self.names.get_mut(name) {
            Some(sum) => sum.add(usage),
            None => drop(self.names.insert(name.to_owned(), usage.clone())),
        }
    }

    /// Adds the summary of another gateway for the same window.
    pub fn merge(&mut self, other: &Self) {
        self.covered_ms = self.covered_ms.max(other.covered_ms);
        self.total.add(&other.total);
        self.error = self.error.plus(other.error);
        for (name, usage) in &other.names {
            self.add_name(name, usage);
        }
    }

    /// Keeps the first `limit` names, and widens the error so that it covers the others.
    pub fn truncate(&mut self, by: Order, limit: usize) {
        let ranked = self.ranked(by);
        let (kept, dropped) = ranked.split_at(limit.min(ranked.len()));
        let dropped = dropped.iter().map(|(_, usage)| usage.weights());
        let largest = dropped.fold(Weights::default(), Weights::max);
        let kept = kept
            .iter()
            .map(|&(name, usage)| (name.to_owned(), usage.clone()));
        self.names = kept.collect();
        self.error = self.error.plus(largest);
    }

    /// All names, the heaviest first. Ties are in alphabetical order.
    pub(crate) fn ranked(&self, by: Order) -> Vec<(&str, &Usage)> {
        let names = self.names.iter();
        let mut ranked: Vec<_> = names.map(|(name, usage)| (name.as_str(), usage)).collect();
        ranked.sort_by_cached_key(|(_, usage)| {
            let weights = usage.weights();
            Reverse(match by {
                Order::Bytes => (weights.bytes, weights.requests),
                Order::Requests => (weights.requests, weights.bytes),
                Order::Latency => (usage.percentile_us(99), weights.latency_us_max),
            })
        });
        ranked
    }

    /// The requests that are not among `rows`.
    pub fn other(&self, rows: &[(&str, &Usage)]) -> Usage {
        let mut other = self.total.clone();
        rows.iter().for_each(|(_, usage)| other.subtract(usage));
        other
    }

    /// The first `limit` names, as the report of a single gateway.
    pub fn report(&self, by: Order, limit: usize) -> Top {
        let mut rows = self.ranked(by);
        rows.truncate(limit);
        let row = |&(name, usage): &(&str, &Usage)| TopRow {
            name: name.to_owned(),
            usage: usage.report(),
        };
        Top {
            seconds: self.covered_ms as f64 / 1000.0,
            gateways: 1,
            silent: Vec::new(),
            rows: rows.iter().map(row).collect(),
            other: self.other(&rows).report(),
            total: self.total.report(),
            error: TopError {
                requests: self.error.requests,
                bytes: self.error.bytes,
                latency_ms: milliseconds(self.error.latency_us_max),
            },
        }
    }
}

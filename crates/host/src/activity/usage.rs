//! The totals of a set of requests, with a histogram of their latencies. Totals can be merged.

use serde::{Deserialize, Serialize};

use crate::activity::model::TopUsage;

/// Four bins per doubling cover latencies of up to nine minutes.
const BINS: usize = 96;

/// The width of the narrowest bins.
const BIN_UNIT_US: u64 = 16;

/// The measurements of one request.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Sample {
    pub(super) status: u16,
    pub(super) bytes_in: u64,
    pub(super) bytes_out: u64,
    pub(super) latency_us: u64,
}

/// The three quantities by which a name can be a heavy hitter.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Weights {
    pub(super) requests: u64,
    pub(super) bytes: u64,
    pub(super) latency_us_max: u64,
}

impl Weights {
    /// The weights of two disjoint sets of requests together.
    pub(super) fn plus(self, other: Self) -> Self {
        Self {
            requests: self.requests.saturating_add(other.requests),
            bytes: self.bytes.saturating_add(other.bytes),
            latency_us_max: self.latency_us_max.max(other.latency_us_max),
        }
    }

    /// The larger value of each weight.
    pub(super) fn max(self, other: Self) -> Self {
        Self {
            requests: self.requests.max(other.requests),
            bytes: self.bytes.max(other.bytes),
            latency_us_max: self.latency_us_max.max(other.latency_us_max),
        }
    }
}

/// The totals of a set of requests.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    requests: u64,
    errors: u64,
    server_errors: u64,
    bytes_in: u64,
    bytes_out: u64,
    latency_us_sum: u64,
    latency_us_max: u64,
    latencies: Histogram,
}

impl Usage {
    pub(super) fn record(&mut self, sample: Sample) {
        self.requests += 1;
        self.errors += u64::from(sample.status >= 400);
        self.server_errors += u64::from(sample.status >= 500);
        self.bytes_in = self.bytes_in.saturating_add(sample.bytes_in);
        self.bytes_out = self.bytes_out.saturating_add(sample.bytes_out);
        self.latency_us_sum = self.latency_us_sum.saturating_add(sample.latency_us);
        self.latency_us_max = self.latency_us_max.max(sample.latency_us);
        let count = &mut self.latencies.0[bin(sample.latency_us)];
        *count = count.saturating_add(1);
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.combine(other, u64::saturating_add, u32::saturating_add);
        self.latency_us_max = self.latency_us_max.max(other.latency_us_max);
    }

    /// Removes a subset of the requests.
    pub(super) fn subtract(&mut self, part: &Self) {
        self.combine(part, u64::saturating_sub, u32::saturating_sub);
        self.latency_us_max = self.percentile_us(100);
    }

    fn combine(&mut self, other: &Self, sums: fn(u64, u64) -> u64, bins: fn(u32, u32) -> u32) {
        self.requests = sums(self.requests, other.requests);
        self.errors = sums(self.errors, other.errors);
        self.server_errors = sums(self.server_errors, other.server_errors);
        self.bytes_in = sums(self.bytes_in, other.bytes_in);
        self.bytes_out = sums(self.bytes_out, other.bytes_out);
        self.latency_us_sum = sums(self.latency_us_sum, other.latency_us_sum);
        for (count, other) in self.latencies.0.iter_mut().zip(other.latencies.0) {
            *count = bins(*count, other);
        }
    }

    pub(super) fn weights(&self) -> Weights {
        Weights {
            requests: self.requests,
            bytes: self.bytes_in.saturating_add(self.bytes_out),
            latency_us_max: self.latency_us_max,
        }
    }

    /// The upper edge of the bin that holds a percentile of the latencies. It is at most a quarter,
    /// or [`BIN_UNIT_US`], above the true value.
    pub(super) fn percentile_us(&self, percent: u64) -> u64 {
        let counts = self.latencies.0.map(u64::from);
        let rank = (counts.iter().sum::<u64>() * percent).div_ceil(100);
        if rank == 0 {
            return 0;
        }
        let mut seen = 0;
        let reached = counts[..BINS - 1].iter().position(|count| {
            seen += count;
            seen >= rank
        });
        let edge = reached.map_or(u64::MAX, |bin| lower_edge_us(bin + 1));
        edge.min(self.latency_us_max)
    }

    pub(super) fn report(&self) -> TopUsage {
        let mean_us = self.latency_us_sum.checked_div(self.requests);
        TopUsage {
            requests: self.requests,
            errors: self.errors,
            server_errors: self.server_errors,
            bytes_in: self.bytes_in,
            bytes_out: self.bytes_out,
            latency_mean_ms: milliseconds(mean_us.unwrap_or(0)),
            latency_p99_ms: milliseconds(self.percentile_us(99)),
            latency_max_ms: milliseconds(self.latency_us_max),
        }
    }
}

pub(super) fn milliseconds(microseconds: u64) -> f64 {
    microseconds as f64 / 1000.0
}

/// Counts by bin. Processes exchange the bins that are not empty, so the edges must not change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<(usize, u32)>", into = "Vec<(usize, u32)>")]
struct Histogram([u32; BINS]);

impl Default for Histogram {
    fn default() -> Self {
        Self([0; BINS])
    }
}

impl From<Vec<(usize, u32)>> for Histogram {
    fn from(bins: Vec<(usize, u32)>) -> Self {
        let mut histogram = Self::default();
        for (bin, count) in bins {
            let sum = &mut histogram.0[bin.min(BINS - 1)];
            *sum = sum.saturating_add(count);
        }
        histogram
    }
}

impl From<Histogram> for Vec<(usize, u32)> {
    fn from(histogram: Histogram) -> Self {
        let bins = histogram.0.into_iter().enumerate();
        bins.filter(|(_, count)| *count > 0).collect()
    }
}

fn bin(latency_us: u64) -> usize {
    let units = latency_us / BIN_UNIT_US;
    // Keeps the three leading bits.
    let shift = (units | 4).ilog2() - 2;
    (shift as usize * 4 + (units >> shift) as usize).min(BINS - 1)
}

fn lower_edge_us(bin: usize) -> u64 {
    let shift = (bin / 4).saturating_sub(1);
    (((bin - shift * 4) as u64) << shift) * BIN_UNIT_US
}

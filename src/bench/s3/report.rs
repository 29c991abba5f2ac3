//! Counts the requests of `bench s3`, and prints the results.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, bail};
use enfilade_placement::units::ByteSize;
use enfilade_remote::RemoteError;
use serde::Serialize;

use crate::bench::args::{BenchS3Args, Load};
use crate::bench::table;

pub(super) const MIB: f64 = 1_048_576.0;
/// Latencies are counted in logarithmic buckets that are 1 % wide.
const BUCKET_RATIO: f64 = 1.01;

/// The requests of one operation during one load.
#[derive(Default)]
pub(super) struct Tally {
    /// The number of successful requests.
    pub(super) requests: u64,
    buckets: BTreeMap<i32, u64>,
    max_ms: f64,
    errors: u64,
    first_error: Option<String>,
}

#[derive(Serialize)]
pub(super) struct Report {
    endpoint: String,
    bucket: String,
    size: u64,
    clients: u32,
    objects: u32,
    pub(super) results: Vec<Measurement>,
}

#[derive(Serialize)]
pub(super) struct Measurement {
    load: Load,
    operation: &'static str,
    seconds: f64,
    requests: u64,
    errors: u64,
    first_error: Option<String>,
    requests_per_second: f64,
    mib_per_second: f64,
    p50_ms: Option<f64>,
    p90_ms: Option<f64>,
    p99_ms: Option<f64>,
    max_ms: Option<f64>,
}

impl Tally {
    pub(super) fn record(&mut self, result: Result<Duration, RemoteError>) {
        match result {
            Ok(latency) => {
                let ms = latency.as_secs_f64() * 1e3;
                self.requests += 1;
                self.max_ms = self.max_ms.max(ms);
                let bucket = ms.log(BUCKET_RATIO).ceil() as i32;
                *self.buckets.entry(bucket).or_default() += 1;
            }
            Err(error) => {
                self.errors += 1;
                self.first_error.get_or_insert_with(|| error.to_string());
            }
        }
    }

    /// The latency within which `percent` of the successful requests ended.
    fn percentile(&self, percent: u64) -> Option<f64> {
        let (rank, mut seen) = ((self.requests * percent).div_ceil(100), 0);
        let (&bucket, _) = self.buckets.iter().find(|(_, count)| {
            seen += **count;
            seen >= rank
        })?;
        Some(BUCKET_RATIO.powi(bucket).min(self.max_ms))
    }

    /// `None` if no request was sent.
    pub(super) fn measurement(
        &self,
        load: Load,
        operation: &'static str,
        size: u64,
        elapsed: Duration,
    ) -> Option<Measurement> {
        let rate = self.requests as f64 / elapsed.as_secs_f64();
        (self.requests + self.errors > 0).then(|| Measurement {
            load,
            operation,
            seconds: elapsed.as_secs_f64(),
            requests: self.requests,
            errors: self.errors,
            first_error: self.first_error.clone(),
            requests_per_second: rate,
            mib_per_second: rate * size as f64 / MIB,
            p50_ms: self.percentile(50),
            p90_ms: self.percentile(90),
            p99_ms: self.percentile(99),
            max_ms: self.percentile(100),
        })
    }
}

impl Report {
    pub(super) fn new(args: &BenchS3Args, endpoint: &str, bucket: &str) -> Self {
        Self {
            endpoint: endpoint.to_owned(),
            bucket: bucket.to_owned(),
            size: args.size.get(),
            clients: args.clients,
            objects: args.objects.max(args.clients),
            results: Vec::new(),
        }
    }

    pub(super) fn render(&self, json: bool) -> Result<String> {
        if json {
            return Ok(format!("{}\n", serde_json::to_string_pretty(self)?));
        }
        let row = |result: &Measurement| {
            let mut row = vec![
                result.load.name().to_owned(),
                result.operation.to_owned(),
                format!("{:.1}", result.mib_per_second),
                format!("{:.1}", result.requests_per_second),
            ];
            let latencies = [result.p50_ms, result.p90_ms, result.p99_ms, result.max_ms];
            row.extend(latencies.map(|ms| ms.map_or("-".to_owned(), |ms| format!("{ms:.2}"))));
            row.push(result.errors.to_string());
            row
        };
        let headings = "load,operation,MiB/s,requests/s,p50 ms,p90 ms,p99 ms,max ms,errors";
        let headings: Vec<_> = headings.split(',').collect();
        let rows: Vec<_> = self.results.iter().map(row).collect();
        Ok(format!(
            "Endpoint: {}, object size: {}, objects: {}, clients: {}\n\n{}",
            self.endpoint,
            ByteSize::bytes(self.size),
            self.objects,
            self.clients,
            table(&headings, &rows)
        ))
    }

    /// Fails if any request failed.
    pub(super) fn check(&self) -> Result<()> {
        let errors: u64 = self.results.iter().map(|result| result.errors).sum();
        match self.results.iter().find_map(|one| one.first_error.as_ref()) {
            Some(first) => bail!(
                "failed requests: {errors}, which the rates leave out. The first error: {first}"
            ),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_within_one_percent_and_ignore_failures() {
        let mut tally = Tally::default();
        tally.record(Err(RemoteError::Unavailable("first".to_owned())));
        assert_eq!(tally.percentile(50), None);
        for tenths in 1..=1000 {
            tally.record(Ok(Duration::from_micros(tenths * 100)));
        }
        tally.record(Err(RemoteError::Unavailable("second".to_owned())));
        for percent in [1, 50, 90, 99, 100] {
            let ratio = tally.percentile(percent).unwrap() / percent as f64;
            assert!((0.9999..=1.0101).contains(&ratio), "{percent}: {ratio}");
        }
        let result = tally.measurement(Load::Put, "PUT", 1 << 20, Duration::from_secs(4));
        let result = result.unwrap();
        assert_eq!((result.mib_per_second, result.errors), (250.0, 2));
        assert_eq!(result.first_error.as_deref(), Some("first"));
    }
}

//! Prints the results of `bench s3`.

use anyhow::{Result, bail};
use enfilade_load::Measurement;
use enfilade_placement::units::ByteSize;
use serde::Serialize;

use crate::bench::args::BenchS3Args;
use crate::bench::table;

#[derive(Serialize)]
pub(super) struct Report {
    endpoint: String,
    bucket: String,
    size: u64,
    clients: u32,
    objects: u32,
    pub(super) results: Vec<Measurement>,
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

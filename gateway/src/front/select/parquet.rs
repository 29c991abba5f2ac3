//! Queries on Parquet files. A child process parses the file, and asks for the ranges that it
//! needs.

use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use enfilade_formats::{Failure, Source, SourceError};
use enfilade_query::select::Request;
use futures::TryStreamExt;
use s3s::{S3Error, S3Result};

use super::sink::Sink;
use super::{Object, refusal};
use crate::front::s3::errors;
use crate::store::qos::Pass;

/// Runs a query on the row groups that start in `range`.
pub(super) async fn run(
    object: Object,
    request: Request,
    range: Option<Range<u64>>,
    sink: &mut Sink,
) -> S3Result<()> {
    let selects = Arc::clone(&object.backend.selects);
    let pass = sink.pass.clone();
    let source = Arc::new(ChargedObject { object, pass });
    let scan = selects.sandbox.select(request, range, source).await;
    let mut scan = scan.map_err(explain)?;
    let mut scanned = 0;
    loop {
        let output = scan.next().await;
        sink.add_scanned(scan.scanned() - scanned);
        scanned = scan.scanned();
        sink.set_processed(scan.processed());
        let Some(output) = output.map_err(explain)? else {
            return Ok(());
        };
        selects.metrics.parquet.returned.inc_by(output.len() as u64);
        sink.pending.extend_from_slice(&output);
        sink.flush_if_due().await?;
    }
}

/// An object whose reads count against the tenant.
struct ChargedObject {
    object: Object,
    pass: Pass,
}

#[async_trait]
impl Source for ChargedObject {
    fn size(&self) -> u64 {
        self.object.found.record.len
    }

    async fn read(&self, range: Range<u64>) -> Result<Bytes, SourceError> {
        let len = range.end - range.start;
        self.pass.charge(len).await;
        let mut chunks = self.object.read(range).await?;
        let mut bytes = Vec::with_capacity(len as usize);
        while let Some(chunk) = chunks.try_next().await.map_err(errors::read)? {
            bytes.extend_from_slice(&chunk);
        }
        let counters = &self.object.backend.selects.metrics.parquet;
        counters.scanned.inc_by(len);
        counters.moved.inc_by(len);
        Ok(bytes.into())
    }
}

fn explain(failure: Failure) -> S3Error {
    match failure {
        Failure::Query(error) => refusal(error.code(), error.message()),
        Failure::Fault(cause) => {
            let text = format!(
                "The query failed on this Parquet file: {cause}. Upload the file again if it is \
                 damaged. If a limit was reached, select fewer columns or use scan ranges"
            );
            refusal("ParquetParsingError", &text)
        }
        Failure::Read(cause) => match cause.downcast::<S3Error>() {
            Ok(error) => *error,
            Err(cause) => errors::internal("failed to read a range of a Parquet file", cause),
        },
        Failure::Unavailable(cause) => {
            tracing::warn!(%cause, "failed to run the Parquet reader");
            errors::unavailable("The gateway could not run its Parquet reader. Retry the request")
        }
    }
}

//! Queries on CSV and JSON. One scanner receives the object in order, as bytes or as the results
//! that nodes computed for its units.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use enfilade_query::select::{Filtered, Plan, Scanner};
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use s3s::{S3Error, S3Result};

use super::metrics::PathCounters;
use super::sink::{MESSAGE_LEN, Sink};
use super::{Object, Selects, query_error};
use crate::front::s3::errors;
use crate::store::object_io::{Pushdown, Segment};

/// The first read where only a few records are needed: the start of an object, and the edges of a
/// scan range. Each read that continues it is twice as long.
const PROBE_LEN: u64 = 64 << 10;

/// A range of at most this length is not worth a call to the nodes.
const SMALL_LEN: u64 = 256 << 10;

/// The chunks that have arrived go to the evaluating thread together, up to about this length.
const BATCH_LEN: usize = 1 << 20;

/// A job gives up its core after this long, so that queries take turns and a cancelled one ends.
const TURN: Duration = Duration::from_millis(20);

/// The most work on an async thread, as the bytes of a record times the bytes of the expression.
const INLINE_WORK: usize = 1 << 20;

/// Runs a query on the records that start in `range`.
pub(super) async fn run(
    object: Object,
    plan: Plan,
    range: Option<Range<u64>>,
    sink: &mut Sink,
) -> S3Result<()> {
    let (plan, selects) = (Arc::new(plan), Arc::clone(&object.backend.selects));
    let scanner = Scanner::new(Arc::clone(&plan), range.clone()).map_err(query_error)?;
    let len = object.found.record.len;
    let range = range.map_or(0..len, |range| range.start..range.end.min(len));
    let mut scan = Scan {
        object,
        scanner: Arc::new(Mutex::new(scanner)),
        expression_len: plan.request().expression.len(),
        sink,
        selects: &selects,
        counters: &selects.metrics.assembled,
        scanned: 0,
        charged: 0,
    };
    scan.read(range, plan.is_splittable()).await?;
    while !scan.evaluate(0, Scanner::finish).await? {}
    Ok(())
}

struct Scan<'a> {
    object: Object,
    /// Shared with one job at a time.
    scanner: Arc<Mutex<Scanner>>,
    expression_len: usize,
    sink: &'a mut Sink,
    selects: &'a Selects,
    /// The counters of the path that is in use.
    counters: &'a PathCounters,
    scanned: u64,
    /// The bytes that the tenant has paid for.
    charged: u64,
}

impl Scan<'_> {
    /// Gives the scanner all that it asks for, and reads little else.
    async fn read(&mut self, range: Range<u64>, is_splittable: bool) -> S3Result<()> {
        let len = self.object.found.record.len;
        let mut probe = 0..0_u64;
        while let Some(start) = self.wanted(len) {
            let is_inside = range.contains(&start);
            let is_large = is_splittable && is_inside && range.end - start > SMALL_LEN;
            let unit_request = is_large.then(|| self.scanner.lock().unit_request());
            match unit_request {
                Some(Some(query)) => {
                    let Object {
                        backend, at, found, ..
                    } = &self.object;
                    match Pushdown::open(backend, at, found, query, start..range.end) {
                        Some(reader) => self.push_down(reader, start..range.end).await?,
                        None => self.assemble(start..range.end).await?,
                    }
                }
                None if is_inside => self.assemble(start..range.end).await?,
                _ => {
                    let probe_len = match start == probe.end {
                        true => PROBE_LEN.max(2 * (probe.end - probe.start)),
                        false => PROBE_LEN,
                    };
                    probe = start..len.min(start + probe_len);
                    self.assemble(probe.clone()).await?;
                }
            }
        }
        Ok(())
    }

    /// The next offset that the scanner needs, if that is before `end`.
    fn wanted(&self, end: u64) -> Option<u64> {
        let scanner = self.scanner.lock();
        Some(scanner.position()).filter(|position| *position < end && !scanner.is_done())
    }

    /// Scans a range in this process.
    async fn assemble(&mut self, range: Range<u64>) -> S3Result<()> {
        self.counters = &self.selects.metrics.assembled;
        let mut chunks = self.object.read(range.clone()).await?.fuse();
        let mut offset = range.start;
        while self.wanted(range.end).is_some() {
            let mut next = Some(chunks.next().await.ok_or_else(truncated)?);
            let (mut batch, mut len) = (Vec::new(), 0);
            while let Some(chunk) = next.take().transpose().map_err(errors::read)? {
                len += chunk.len();
                batch.push(chunk);
                if len < BATCH_LEN {
                    next = chunks.next().now_or_never().flatten();
                }
            }
            self.counters.moved.inc_by(len as u64);
            offset = self.feed(offset, batch.into()).await?;
        }
        Ok(())
    }

    /// Scans a range at the nodes, and in this process the units for which they have no result.
    async fn push_down(&mut self, mut reader: Pushdown, range: Range<u64>) -> S3Result<()> {
        self.counters = &self.selects.metrics.pushdown;
        let (mut offset, mut received) = (range.start, 0);
        // The length of the scanner's unfinished record, if it is known.
        let mut carried = None;
        while self.wanted(range.end).is_some() {
            let segment = reader.next().await;
            let before = std::mem::replace(&mut received, reader.received());
            self.counters.moved.inc_by(received.saturating_sub(before));
            match segment.map_err(errors::read)?.ok_or_else(truncated)? {
                Segment::Bytes(bytes) => {
                    offset = self.feed(offset, Arc::new([bytes])).await?;
                    carried = None;
                }
                Segment::Filtered(unit) => {
                    let (len, tail) = (u64::from(unit.len), unit.tail.len());
                    match self.accept(offset, unit, carried.take()).await? {
                        true => (offset, carried) = (offset + len, Some(tail)),
                        false => reader.reject(),
                    }
                }
            }
        }
        Ok(())
    }

    /// Feeds consecutive chunks that start at `offset`, and returns their end.
    async fn feed(&mut self, offset: u64, chunks: Arc<[Bytes]>) -> S3Result<u64> {
        let end = offset + chunks.iter().map(|chunk| chunk.len() as u64).sum::<u64>();
        while self.wanted(end).is_some() {
            let chunks = Arc::clone(&chunks);
            let clock = Arc::clone(&self.object.backend.env.clock);
            let job = move |scanner: &mut Scanner, out: &mut Vec<u8>| {
                let (deadline, mut start) = (clock.now() + TURN, offset);
                for chunk in chunks.iter() {
                    let end = start + chunk.len() as u64;
                    while scanner.position() < end && !scanner.is_done() {
                        scanner.feed(start, chunk, out)?;
                        if out.len() >= MESSAGE_LEN || clock.now() >= deadline {
                            return Ok(());
                        }
                    }
                    start = end;
                }
                Ok(())
            };
            self.evaluate(end, job).await?;
        }
        Ok(end)
    }

    /// Offers a node's result to the scanner, which evaluates only the record across its start.
    async fn accept(
        &mut self,
        offset: u64,
        unit: Filtered,
        carried: Option<usize>,
    ) -> S3Result<bool> {
        let end = offset + u64::from(unit.len);
        let work = carried.map(|len| (len + unit.head.len()).saturating_mul(self.expression_len));
        let job =
            move |scanner: &mut Scanner, out: &mut Vec<u8>| scanner.accept(offset, &unit, out);
        if work.is_none_or(|work| work > INLINE_WORK) {
            return self.evaluate(end, job).await;
        }
        // A short record costs less than the handoff to another thread.
        tokio::task::coop::consume_budget().await;
        let step = self.step(end, job)();
        self.settle(step).await
    }

    /// Runs a job off the async threads. The job has the object's bytes up to `end`.
    async fn evaluate<T, F>(&mut self, end: u64, job: F) -> S3Result<T>
    where
        T: Send + 'static,
        F: FnOnce(&mut Scanner, &mut Vec<u8>) -> enfilade_query::Result<T> + Send + 'static,
    {
        let step = self.step(end, job);
        let step = self.selects.compute(step).await?;
        self.settle(step).await
    }

    /// Lends the scanner and the pending output to a job.
    fn step<T, F>(&mut self, end: u64, job: F) -> impl FnOnce() -> Step<T> + use<T, F>
    where
        F: FnOnce(&mut Scanner, &mut Vec<u8>) -> enfilade_query::Result<T>,
    {
        let scanner = Arc::clone(&self.scanner);
        let mut pending = std::mem::take(&mut self.sink.pending);
        move || {
            let mut scanner = scanner.lock();
            let (start, before) = (scanner.position(), pending.len());
            let result = job(&mut scanner, &mut pending);
            Step {
                result,
                scanned: scanner.position().min(end).saturating_sub(start),
                processed: scanner.processed(),
                returned: pending.len().saturating_sub(before) as u64,
                pending,
            }
        }
    }

    /// Counts the work of a job, charges it to the tenant, and then sends its output.
    async fn settle<T>(&mut self, step: Step<T>) -> S3Result<T> {
        self.counters.scanned.inc_by(step.scanned);
        self.counters.returned.inc_by(step.returned);
        self.sink.pending = step.pending;
        self.sink.add_scanned(step.scanned);
        self.sink.set_processed(step.processed);
        self.scanned += step.scanned;
        // A compressed object costs as much as its text, which may be a million times longer.
        let due = self
            .scanned
            .max(step.processed)
            .saturating_sub(self.charged);
        self.charged += due;
        self.sink.pass.charge(due).await;
        let value = step.result.map_err(query_error)?;
        self.sink.flush_if_due().await?;
        Ok(value)
    }
}

/// The effects of one job.
struct Step<T> {
    result: enfilade_query::Result<T>,
    pending: Vec<u8>,
    scanned: u64,
    /// The total of the query so far.
    processed: u64,
    returned: u64,
}

fn truncated() -> S3Error {
    errors::unavailable("The object was replaced during the query. Retry the request")
}

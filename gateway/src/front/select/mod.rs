//! S3 Select: `SelectObjectContent`.
//!
//! The handler authorizes and parses the request, and starts the query as a task. `scan` runs a
//! query on CSV or JSON, at the nodes where it can. `parquet` runs a query in a child process. The
//! output passes through a `sink` to the `events` of the response.

mod events;
mod metrics;
mod parquet;
mod request;
mod scan;
mod sink;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use enfilade_crypto::DataKey;
use enfilade_formats::{Limits, Sandbox};
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::query::FetchedObject;
use enfilade_query::select::{Input, MEMORY_MAX, Plan, Request};
use http::StatusCode;
use prometheus::{IntCounter, IntGauge, Registry};
use s3s::dto::{SelectObjectContentInput, SelectObjectContentOutput};
use s3s::{S3Error, S3Response, S3Result};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

use self::events::{Running, Totals};
use self::metrics::SelectMetrics;
use self::sink::Sink;
use crate::front::access::bounded;
use crate::front::request::RequestContext;
use crate::front::s3::sse::{Cipher, CustomerKey};
use crate::front::s3::{Backend, errors};
use crate::front::shares::{self, Place, Shares};
use crate::path::compute::Compute;
use crate::path::settings::PathSettings;
use crate::path::types::ReadStream;
use crate::store::object_io;

/// The bound on the memory of one query: its scanner, its plan, and the batches in transit.
pub const QUERY_MEMORY: u64 = MEMORY_MAX as u64 + (8 << 20);

/// The longest wait for a place.
const PLACE_WAIT: Duration = Duration::from_secs(20);

/// The most bytes of an error message, which may quote the expression or the object.
const ERROR_LEN_MAX: usize = 1024;

/// The most queries that run at once in a gateway with these settings.
#[must_use]
pub fn queries_max(settings: &PathSettings) -> u64 {
    (settings.read_budget / QUERY_MEMORY).clamp(8, 128)
}

/// The resources that the queries of a gateway share.
pub(crate) struct Selects {
    places: Shares,
    /// One place for each child of the sandbox.
    parquet_places: Shares,
    compute: Compute,
    sandbox: Sandbox,
    metrics: SelectMetrics,
}

impl Selects {
    pub(crate) fn new(settings: &PathSettings, registry: &Registry) -> prometheus::Result<Self> {
        let limits = Limits::select(settings.read_budget);
        Ok(Self {
            places: Shares::new(queries_max(settings) as usize),
            parquet_places: Shares::new(limits.children),
            compute: Compute::new(),
            sandbox: Sandbox::new(limits),
            metrics: SelectMetrics::new(registry)?,
        })
    }

    /// Runs a job off the async threads, once a core is free.
    async fn compute<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> S3Result<T> {
        let output = self.compute.run(job).await.await;
        output.map_err(|cause| errors::internal("failed to evaluate the query", cause))
    }
}

/// The version that a query reads.
struct Object {
    backend: Backend,
    at: ObjectKey,
    found: FetchedObject,
    key: Option<DataKey>,
}

impl Object {
    /// Opens a range through the ordinary read path.
    async fn read(&self, range: Range<u64>) -> S3Result<ReadStream> {
        let (at, found, key) = (self.at.clone(), self.found.clone(), self.key.clone());
        let bytes = object_io::read(&self.backend, at, found, key, range);
        Box::pin(bytes).await.map_err(errors::read)
    }
}

/// Handles `SelectObjectContent`.
pub(crate) async fn object_content(
    backend: &Backend,
    context: &RequestContext,
    input: SelectObjectContentInput,
) -> S3Result<S3Response<SelectObjectContentOutput>> {
    let (bucket, action) = (context.bucket()?, context.operation.action);
    let customer = CustomerKey::of_target(context)?;
    let found = context.readable(backend, action, bucket, &input.key, None);
    let (found, at) = (found.await?, ObjectKey::new(bucket.id, &input.key));
    // A query opens many reads, and the version must outlive them all (PROTOCOLS 20).
    let reading = backend.path.begin_read(&at, &found.record.content);
    let mut parameters = request::parse(&context.extras.body, found.record.len)?;
    parameters.request.now_millis = backend.env.clock.wall_ms().cast_signed();
    let encryption = found.record.extensions().encryption();
    let cipher = Cipher::unlock(backend, encryption, customer.as_ref()).await?;
    let pass = context.extras.pass.clone();
    pass.prepay(found.record.len).await?;
    let places = take_places(backend, context, &parameters.request.input).await?;
    backend
        .accesses
        .on_read(backend, bucket, &input.key, &found.record);
    let object = Object {
        backend: backend.clone(),
        at,
        found,
        key: cipher.map(|cipher| cipher.key),
    };
    let ((sender, messages), totals) = (mpsc::channel(1), Arc::<Totals>::default());
    let mut sink = Sink::new(backend, pass, sender, Arc::clone(&totals));
    let mut tally = Tally::begin(&backend.selects.metrics);
    let task = async move {
        let _held = (places, reading);
        let selects = Arc::clone(&object.backend.selects);
        let outcome = run(object, parameters.request, parameters.range, &mut sink).await;
        match &outcome {
            _ if sink.is_abandoned() => {}
            Ok(()) => tally.set_outcome(&selects.metrics.succeeded),
            Err(_) => tally.set_outcome(&selects.metrics.failed),
        }
        drop(tally);
        sink.close(outcome).await;
    };
    let query = Running {
        messages,
        totals,
        _task: AbortOnDropHandle::new(tokio::spawn(task.in_current_span())),
    };
    let (clock, trail) = (Arc::clone(&backend.env.clock), context.trail.clone());
    events::respond(query, parameters.reports_progress, clock, trail).await
}

/// Waits before the response begins, because SDKs retry an HTTP error but not an error event.
async fn take_places(
    backend: &Backend,
    context: &RequestContext,
    input: &Input,
) -> S3Result<(Option<Place>, Place)> {
    let caller = shares::holder(context.caller());
    let places = async {
        // The scarcer place comes first, so that its queue does not hold up other formats.
        let parquet = match input {
            Input::Parquet => Some(backend.selects.parquet_places.take(&caller).await),
            _ => None,
        };
        (parquet, backend.selects.places.take(&caller).await)
    };
    tokio::select! {
        biased;
        places = places => Ok(places),
        () = backend.env.clock.sleep(PLACE_WAIT) => Err(errors::slow_down(
            "The gateway is running too many queries. Retry the request",
        )),
    }
}

async fn run(
    object: Object,
    request: Request,
    range: Option<Range<u64>>,
    sink: &mut Sink,
) -> S3Result<()> {
    let plan = object.backend.selects.compute(|| Plan::new(request));
    let plan = plan.await?.map_err(query_error)?;
    match plan.request().input {
        Input::Parquet => parquet::run(object, plan.request().clone(), range, sink).await,
        _ => scan::run(object, plan, range, sink).await,
    }
}

/// Counts a query as active, and by its outcome when it is dropped.
struct Tally {
    active: IntGauge,
    outcome: IntCounter,
}

impl Tally {
    /// The query counts as cancelled unless it is given another outcome.
    fn begin(metrics: &SelectMetrics) -> Self {
        metrics.active.inc();
        Self {
            active: metrics.active.clone(),
            outcome: metrics.cancelled.clone(),
        }
    }

    fn set_outcome(&mut self, outcome: &IntCounter) {
        self.outcome = outcome.clone();
    }
}

impl Drop for Tally {
    fn drop(&mut self) {
        self.active.dec();
        self.outcome.inc();
    }
}

fn query_error(error: enfilade_query::Error) -> S3Error {
    refusal(error.code(), error.message())
}

/// 400 for a fault of the query or of the object's content. The message is made fit for XML.
fn refusal(code: &str, message: &str) -> S3Error {
    let is_illegal = |c: char| c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}');
    let message = bounded(message, ERROR_LEN_MAX).replace(is_illegal, " ");
    errors::custom(code, StatusCode::BAD_REQUEST, message)
}

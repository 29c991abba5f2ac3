//! Background jobs: leased, resumable work that all gateways share.
//!
//! A job is a document of the root group. It runs as *tasks*, which are rows of the partitions with
//! a lease, a fence and a cursor. Every gateway has a [`JobRunner`] that claims the tasks that are
//! due. A [`Handler`] supplies the work of one kind of job, and must be idempotent: after a crash,
//! another gateway repeats everything since the last saved cursor. The jobs of extraction are the
//! exception: only the runners of nodes claim them.

mod aside;
mod batch;
mod bill;
mod catalog;
mod changes;
mod drain;
mod error;
mod execution;
pub(crate) mod extractor;
mod lanes;
mod metrics;
mod pace;
mod progress;
pub(crate) mod read_only;
pub(crate) mod relocation;
mod replacement;
mod report;
mod room;
mod runner;
mod scan;
mod schedule;
mod selection;
mod slices;
mod spec;
mod spending;
mod state;
mod statuses;
mod task;
pub(crate) mod transfer;
mod warnings;

use enfilade_meta::api::document::DocumentKey;
use enfilade_meta::api::work::Queue;
use enfilade_placement::BucketId;
use futures::future::BoxFuture;

pub use self::aside::{AsideEntry, discard_events, failing_queues, retry_entries, set_aside};
pub(crate) use self::bill::Charge;
pub use self::bill::{Bill, Cost, Costs};
pub(crate) use self::catalog::edit;
pub use self::catalog::{
    Control, JobState, control, set_budget, submit, submit_with, submit_within, submitted_name,
    unfinished,
};
pub use self::error::JobError;
pub(crate) use self::metrics::JobMetrics;
pub(crate) use self::pace::{ClientRequest, Pacer};
pub use self::progress::Progress;
pub use self::replacement::Replacement;
pub use self::report::{
    Backlog, JobReport, TaskPhase, TaskReport, costs, id_of, pause_cause, paused, report, reports,
};
pub use self::runner::JobRunner;
pub(crate) use self::scan::ScanOptions;
pub(crate) use self::selection::Selection;
pub(crate) use self::slices::job_of;
pub use self::spec::{JobSpec, MoveAction, PassOptions};
pub(crate) use self::task::TaskContext;
pub use crate::path::watermarks::WATERMARKS;
use crate::store::Store;
pub use crate::store::rules::{REAL_DAY, day, set_day};

/// The kind of the bucket document that refuses S3 writes while an import or a recovery lists.
pub const READ_ONLY: &str = "read-only";

/// The key of the document that says why a recall or a pin of a prefix cannot make all its versions
/// local. The next such job fails with that text when it ends, and deletes the document.
pub fn shortfall_key(bucket: BucketId, prefix: &str) -> DocumentKey {
    DocumentKey {
        name: prefix.to_owned(),
        ..DocumentKey::bucket(bucket, "shortfall")
    }
}

/// How a job divides into tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    /// One task per partition.
    Scan,
    /// One task, in the first partition.
    Single,
    /// One task for each partition whose queue has entries that are due.
    Drain(Queue),
}

/// Looks up the handler of a job.
pub(crate) type Handlers = fn(&JobSpec) -> Option<Box<dyn DynHandler>>;

/// The work of one kind of job.
pub(crate) trait Handler: Send + Sync {
    /// Runs one task. `Ok` means that the task is done, or that a queue has nothing due. The
    /// future is dropped when the lease is lost or the job is paused.
    fn run(&self, task: &TaskContext) -> impl Future<Output = Result<(), JobError>> + Send;

    /// Runs at least once, under a lease, after all tasks have succeeded and were closed.
    fn finish(&self, _store: &Store) -> impl Future<Output = Result<(), JobError>> + Send {
        async { Ok(()) }
    }
}

/// A [`Handler`] as a trait object. With `async_trait` on each handler, its lifetime bounds would
/// make the compiler prove the whole store `Send` again for each, which doubles the time to check
/// this crate.
pub(crate) trait DynHandler: Send + Sync {
    fn run_boxed<'a>(&'a self, task: &'a TaskContext) -> BoxFuture<'a, Result<(), JobError>>;
    fn finish_boxed<'a>(&'a self, store: &'a Store) -> BoxFuture<'a, Result<(), JobError>>;
}

impl<H: Handler> DynHandler for H {
    fn run_boxed<'a>(&'a self, task: &'a TaskContext) -> BoxFuture<'a, Result<(), JobError>> {
        Box::pin(self.run(task))
    }

    fn finish_boxed<'a>(&'a self, store: &'a Store) -> BoxFuture<'a, Result<(), JobError>> {
        Box::pin(self.finish(store))
    }
}

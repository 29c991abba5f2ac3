//! Records missing fragments and corrupt blobs in the ledger (PROTOCOLS 22).
//!
//! A node records the corruption that it detects, but cannot know that a fragment is missing.
//! Readers can, because they request only fragments inside committed extents. Before reporting, the
//! gateway checks that the blob is still referenced: it may have been deleted during the read
//! (PROTOCOLS 20).
//!
//! When a blob does not match the CRC-64 in its record, the reader cannot tell which fragment is
//! corrupt (PROTOCOLS 18). It reports one fragment of each stripe. Before a node closes the entry
//! of a fragment with valid checksums, it verifies the whole stripe, which locates the corruption.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::record::{Blob, Extent, Place};
use enfilade_meta::api::root::{LedgerRange, LedgerRow, RootCommand};
use enfilade_meta::env::Env;
use enfilade_meta::workers::Supervisor;
use enfilade_placement::{BlobId, RequestId, VolumeId};
use enfilade_storage_node::api::shape::Shape;
use tokio::sync::{Mutex, mpsc};

/// The capacity of the report queue. Excess reports are dropped; a later reader repeats them.
const WAITING_MAX: usize = 256;
/// The minimum interval between reports of the same fragment.
const AGAIN: Duration = Duration::from_secs(60);
/// The most fragments remembered for deduplication.
const REMEMBERED_MAX: usize = 4096;

/// Fragments of one blob that members did not have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MissingFragments {
    pub(crate) at: ObjectKey,
    pub(crate) volume: VolumeId,
    pub(crate) blob: BlobId,
    /// The member and stripe of each fragment.
    pub(crate) fragments: Vec<(u8, u32)>,
}

/// A fault that a reader detected.
enum Report {
    Missing(MissingFragments),
    /// A blob that does not match its record.
    Mismatch(ObjectKey, BlobId),
}

/// Queues fault reports and records them in the background.
pub(crate) struct Reporter {
    reports: mpsc::Sender<Report>,
}

impl Reporter {
    /// Starts the reporting worker. Must be called within a tokio runtime.
    pub(crate) fn start(workers: &Supervisor, env: Env, metadata: Arc<dyn MetadataClient>) -> Self {
        let (reports, waiting) = mpsc::channel(WAITING_MAX);
        // Shared so that the queue survives a restart of the worker.
        let waiting = Arc::new(Mutex::new(waiting));
        workers.spawn("gateway_fault_reports", move || {
            run(env.clone(), Arc::clone(&metadata), Arc::clone(&waiting))
        });
        Self { reports }
    }

    /// Queues a report without waiting.
    pub(crate) fn report(&self, missing: MissingFragments) {
        if !missing.fragments.is_empty() {
            self.send(Report::Missing(missing));
        }
    }

    /// Queues a report of a blob that does not match its record, without waiting.
    pub(super) fn mismatch(&self, at: ObjectKey, blob: BlobId) {
        self.send(Report::Mismatch(at, blob));
    }

    fn send(&self, report: Report) {
        if self.reports.try_send(report).is_err() {
            tracing::debug!("dropped a fragment fault report: the queue is full");
        }
    }
}

async fn run(
    env: Env,
    metadata: Arc<dyn MetadataClient>,
    waiting: Arc<Mutex<mpsc::Receiver<Report>>>,
) {
    let mut waiting = waiting.lock().await;
    let mut reported: BTreeMap<(VolumeId, BlobId, u8, u32), Duration> = BTreeMap::new();
    let mut doubted: BTreeMap<BlobId, Duration> = BTreeMap::new();
    while let Some(report) = waiting.recv().await {
        let now = env.clock.now();
        reported.retain(|_, at| now.saturating_sub(*at) < AGAIN);
        doubted.retain(|_, at| now.saturating_sub(*at) < AGAIN);
        let missing = match report {
            Report::Missing(missing) => missing,
            Report::Mismatch(at, blob) => {
                if !doubted.contains_key(&blob) && doubt(&env, &*metadata, &at, blob).await {
                    doubted.insert(blob, now);
                }
                continue;
            }
        };
        let MissingFragments {
            at,
            volume,
            blob,
            mut fragments,
        } = missing;
        fragments
            .retain(|(member, stripe)| !reported.contains_key(&(volume, blob, *member, *stripe)));
        if fragments.is_empty() || !matches!(metadata.blob(&at, blob).await, Ok(Some(_))) {
            continue;
        }
        let row = |(member, stripe): &(u8, u32)| LedgerRow {
            volume,
            member: *member,
            what: LedgerRange::stripes(blob, *stripe..=*stripe),
        };
        let rows = fragments.iter().map(row).collect();
        let request = RequestId::new(env.random.next_u128());
        match metadata
            .root(request, RootCommand::ReportFaults(rows))
            .await
        {
            Ok(Ok(_)) => {
                let count = fragments.len();
                tracing::warn!(%volume, %blob, fragments = count, "reported missing fragments");
                if reported.len() < REMEMBERED_MAX {
                    let keys = fragments.iter().map(|(m, s)| ((volume, blob, *m, *s), now));
                    reported.extend(keys);
                }
            }
            Ok(Err(error)) => {
                tracing::warn!(%error, "the ledger rejected a missing-fragment report")
            }
            Err(error) => tracing::debug!(%error, "failed to report missing fragments"),
        }
    }
}

/// Reports one fragment of each stripe of a blob that is still referenced. Returns whether the
/// ledger accepted the report.
async fn doubt(env: &Env, metadata: &dyn MetadataClient, at: &ObjectKey, id: BlobId) -> bool {
    let Ok(Some(blob)) = metadata.blob(at, id).await else {
        return false;
    };
    let request = RequestId::new(env.random.next_u128());
    let command = RootCommand::ReportFaults(one_of_each_stripe(&blob));
    match metadata.root(request, command).await {
        Ok(Ok(_)) => true,
        Ok(Err(error)) => {
            tracing::warn!(%error, blob = %id, "the ledger rejected a corrupt-blob report");
            false
        }
        Err(error) => {
            tracing::debug!(%error, blob = %id, "failed to report a corrupt blob");
            false
        }
    }
}

fn one_of_each_stripe(blob: &Blob) -> Vec<LedgerRow> {
    let member = Shape::of(blob).and_then(|shape| shape.stored().next());
    let member = member.and_then(|member| u8::try_from(member).ok());
    let (Some(member), Place::Striped { extents, .. }) = (member, &blob.place) else {
        return Vec::new();
    };
    let row = |extent: &Extent| {
        let last = extent
            .stripes
            .checked_sub(1)?
            .checked_add(extent.first_stripe)?;
        Some(LedgerRow {
            volume: extent.volume,
            member,
            what: LedgerRange::stripes(blob.id, extent.first_stripe..=last),
        })
    };
    extents.iter().filter_map(row).collect()
}

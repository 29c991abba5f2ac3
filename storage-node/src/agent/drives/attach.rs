//! Drive attachment. The root group increments the attach generation by compare-and-set, the
//! superblock stores it, and only then is the drive served (PROTOCOLS 26).

use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::root::{RootCommand, RootRefusal, RootReply, RootView};
use enfilade_placement::{DriveState, EnclosureId, Generation};
use tokio::sync::watch;

use super::{DriveWorker, contest};
use crate::agent::Context;
use crate::agent::verify::behind;
use crate::agent::verify::missing_logs::without_log;
use crate::drive::Drive;
use crate::drive::file::OpenError;
use crate::drive::superblock::{self, Superblock, SuperblockError};
use crate::engine::{Engine, EngineOpenError};

/// Timeout for a committed attachment to appear in the root view.
const VIEW_WAIT: Duration = Duration::from_secs(30);

/// Why a drive could not be attached.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AttachError {
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error("the drive belongs to {0}")]
    Foreign(String),
    #[error(transparent)]
    Engine(#[from] EngineOpenError),
    #[error(transparent)]
    Superblock(#[from] SuperblockError),
    /// Another holder of the same superblock attached first, or this is a stale copy. Needs an
    /// operator.
    #[error("the drive is attached elsewhere, or this is an old snapshot or a copy of it: {0}")]
    AttachedTwice(RootRefusal),
    #[error("waiting for enclosure {0} to report that the drive has left it")]
    Unreleased(EnclosureId),
    #[error("enclosure {0} still serves the drive, so this is a copy of it; remove the copy")]
    ServedElsewhere(EnclosureId),
    #[error("the root group rejected the drive: {0}")]
    Refused(RootRefusal),
    #[error("root group request failed: {0}")]
    Metadata(#[from] MetadataError),
    #[error("timed out waiting for the attachment to appear in the root view")]
    Unseen,
    #[error("the attach task was aborted")]
    Stopped,
}

impl AttachError {
    /// The drive state that this error implies, if any.
    pub(crate) fn state(&self) -> Option<DriveState> {
        match self {
            Self::Open(
                OpenError::Gone { .. }
                | OpenError::NotEmpty(_)
                | OpenError::NoDrive { .. }
                | OpenError::Locked(_),
            )
            | Self::Unreleased(_)
            | Self::Refused(_) => Some(DriveState::Gone),
            Self::Open(OpenError::Other { .. } | OpenError::Copy { .. })
            | Self::Foreign(_)
            | Self::ServedElsewhere(_)
            | Self::AttachedTwice(_) => Some(DriveState::Foreign),
            Self::Open(OpenError::Superblock { .. } | OpenError::Io { .. })
            | Self::Engine(_)
            | Self::Superblock(_) => Some(DriveState::Failing),
            // These errors are not caused by the drive.
            Self::Metadata(_) | Self::Unseen | Self::Stopped => None,
        }
    }

    /// Whether there may be two drives with the same UUID.
    pub(super) const fn is_alarming(&self) -> bool {
        matches!(
            self,
            Self::AttachedTwice(_) | Self::ServedElsewhere(_) | Self::Open(OpenError::Copy { .. })
        )
    }
}

/// Opens a drive, attaches it and serves it.
pub(crate) async fn attach(
    context: &Context,
    worker: &DriveWorker,
) -> Result<(Arc<Engine>, Generation), AttachError> {
    let spec = &worker.spec;
    // The generation comes from the root group, so wait until it is reachable.
    let mut views = context.view.subscribe();
    views
        .wait_for(|view| view.revision > 0)
        .await
        .map_err(|_| AttachError::Stopped)?;
    let (open, place) = (Arc::clone(&spec.open), context.place(spec.id));
    let opened = move || match (open(None), place) {
        // The drive is not in its configured folder, but discovery found it elsewhere.
        (Err(OpenError::Gone { .. } | OpenError::Other { .. }), Some(place)) => open(Some(&place)),
        (opened, _) => opened,
    };
    // A drive that cannot be opened has left, which ends its contest.
    let mut contest = worker.contest.lock().take();
    let (drive, superblock) = worker.call(context, opened).await??;
    let identity = context.node.identity();
    if superblock.cluster != identity.cluster {
        return Err(AttachError::Foreign(format!(
            "cluster {}",
            superblock.cluster
        )));
    }
    // Drives of an earlier incarnation are adopted (PROTOCOLS 9).
    if superblock.incarnation > identity.incarnation {
        let (other, own) = (superblock.incarnation, identity.incarnation);
        return Err(AttachError::Foreign(format!(
            "incarnation {other} of the cluster, but this node runs incarnation {own}"
        )));
    }
    if let Err(error) = contest::check(context, spec.id, superblock.generation, &mut contest).await
    {
        *worker.contest.lock() = contest;
        return Err(error);
    }
    let (host, id) = (context.node.host().clone(), spec.id);
    let capacity = spec.capacity.map(enfilade_placement::units::ByteSize::get);
    let held = Arc::clone(&drive);
    let open = move || Engine::open(&host, held, id, capacity);
    let engine = worker.call(context, open).await??;
    let attached = async {
        let generation = count(context, worker, &drive, superblock, &engine).await?;
        suspect(&mut views, &engine, generation).await?;
        behind::note(context, &engine).await?;
        Ok(generation)
    };
    let generation = match attached.await {
        Ok(generation) => generation,
        Err(error) => {
            worker.call(context, move || drop((engine, drive))).await?;
            return Err(error);
        }
    };
    context.node.serve(Arc::clone(&engine), generation);
    tracing::debug!(drive = %spec.id, %generation, "drive attached");
    Ok((engine, generation))
}

/// Marks the shards that may have lost their log: those without one whose volume was open before
/// the attachment. Must run before the drive accepts writes (PROTOCOLS 22).
async fn suspect(
    views: &mut watch::Receiver<Arc<RootView>>,
    engine: &Engine,
    generation: Generation,
) -> Result<(), AttachError> {
    let shows = |view: &Arc<RootView>| {
        let drive = view.topology.drives.get(&engine.id());
        drive.is_some_and(|drive| drive.generation >= generation)
    };
    let clock = &engine.host().env.clock;
    let shown = async { views.wait_for(shows).await.map(|view| Arc::clone(&view)) };
    let view = tokio::select! {
        view = shown => view.map_err(|_| AttachError::Stopped)?,
        () = clock.sleep(VIEW_WAIT) => return Err(AttachError::Unseen),
    };
    engine.suspect(without_log(engine, view.volumes.values()));
    Ok(())
}

/// Obtains the next attach generation from the root group and stores it in the superblock.
async fn count(
    context: &Context,
    worker: &DriveWorker,
    drive: &Arc<dyn Drive>,
    mut superblock: Superblock,
    engine: &Engine,
) -> Result<Generation, AttachError> {
    let spec = &worker.spec;
    let store = async |mut superblock: Superblock| {
        superblock.revision += 1;
        let (drive, written) = (Arc::clone(drive), superblock.clone());
        let store = move || superblock::store(drive.as_ref(), &written);
        worker.call(context, store).await??;
        Ok::<_, AttachError>(superblock)
    };
    // Persist the request id first. The root group remembers which request it granted, so a crash
    // between its commit and our superblock write can be told apart from an attachment by another
    // node. An earlier copy of the drive does not have this id.
    superblock.incarnation = context.node.identity().incarnation;
    let request = match superblock.pending {
        Some(request) => request,
        None => {
            let request = context.request();
            superblock.pending = Some(request);
            superblock = store(superblock).await?;
            request
        }
    };
    let command = RootCommand::AttachDrive {
        drive: spec.id,
        enclosure: context.node.identity().enclosure,
        slot: spec.slot,
        capacity: engine.known_fill().capacity,
        generation: superblock.generation,
    };
    let outcome = context.metadata.root(request, command).await?;
    superblock.pending = None;
    match outcome {
        Ok(RootReply::Attached(generation)) => {
            superblock.generation = generation;
            store(superblock).await?;
            Ok(generation)
        }
        Ok(other) => {
            let text = format!("unexpected response to AttachDrive: {other:?}");
            Err(MetadataError::Undecodable(text).into())
        }
        Err(refusal) => {
            store(superblock).await?;
            Err(match refusal {
                RootRefusal::StaleGeneration { .. } => AttachError::AttachedTwice(refusal),
                refusal => AttachError::Refused(refusal),
            })
        }
    }
}

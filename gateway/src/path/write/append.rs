//! Appends one run to a volume. It succeeds only if every member acknowledges (PROTOCOLS 11).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use enfilade_net::Backoff;
use enfilade_placement::{DriveId, Volume};
use enfilade_storage_node::api::append::{AppendHeader, AppendRequest, FragmentHeader};
use enfilade_storage_node::api::error::{Remedy, ShardError};
use enfilade_storage_node::api::{CommitMarks, Owner};
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::run::Run;
use crate::path::admission::{TURN_MAX, Turn};
use crate::path::volumes::Fault;
use crate::path::{Inner, within};

/// The initial backoff for a busy member; it doubles with each retry.
const BUSY_PAUSE: Duration = Duration::from_millis(10);

/// An append is late after the shortest deadline divided by this: half a second by default.
const LATE_PARTS: u32 = 4;

/// The reason that an append failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("append to volume member {member} failed: {error}")]
pub(crate) struct AppendFailure {
    /// The member that failed first.
    pub(crate) member: usize,
    /// That member's drive.
    pub(crate) drive: Option<DriveId>,
    /// The member's error; `Unreachable` after a timeout.
    pub(crate) error: ShardError,
}

impl AppendFailure {
    /// The failure of a volume that takes no appends, through no fault of a particular member.
    const fn closed(volume: &Volume) -> Self {
        Self {
            member: 0,
            drive: None,
            error: ShardError::NotOpen(volume.id),
        }
    }

    /// Classifies the failure for volume selection.
    pub(super) fn fault(&self) -> Fault {
        match self.error {
            ShardError::StaleEpoch { .. } | ShardError::NotOpen(_) => Fault::Closed,
            ShardError::Busy => Fault::Overloaded,
            _ => Fault::Member,
        }
    }
}

/// Appends a run to all non-vacant members of a volume. `Ok` means that all have synced it and that
/// they meet the acknowledgement floor. The first failure cancels the remaining appends.
///
/// A late append does not wait for its deadline once root has replaced the volume. The deadline
/// grows with every timeout, so a frozen node would hold each further attempt for longer.
pub(super) async fn append_run(
    inner: Arc<Inner>,
    run: Arc<Run>,
    volume: Arc<Volume>,
    owner: Owner,
    turn: Option<Turn>,
) -> Result<(), AppendFailure> {
    let replaced = async {
        let late = inner.settings.append_deadline_min / LATE_PARTS;
        inner.env.clock.sleep(late).await;
        inner.volumes.until_replaced(&volume).await;
    };
    tokio::select! {
        biased;
        result = append_members(&inner, &run, &volume, owner, turn) => result,
        () = replaced => Err(AppendFailure::closed(&volume)),
    }
}

async fn append_members(
    inner: &Inner,
    run: &Run,
    volume: &Volume,
    owner: Owner,
    mut turn: Option<Turn>,
) -> Result<(), AppendFailure> {
    let marks = inner.marks.take(volume.id);
    let _load = inner.volumes.begin(volume, run.member_bytes());
    let mut appends = FuturesUnordered::new();
    for (member, headers, fragments) in run.members() {
        let Some(drive) = volume.members.get(member).copied().flatten() else {
            continue;
        };
        let (owner, marks) = (owner.clone(), marks.clone());
        appends.push(async move {
            let header = Header {
                run,
                owner,
                marks,
                headers,
            };
            let result = append_member(inner, volume, member, header, fragments).await;
            result.map_err(|error| AppendFailure {
                member,
                drive: Some(drive),
                error,
            })
        });
    }
    let present = appends.len();
    if present < run.shape.ack_floor() {
        return Err(AppendFailure::closed(volume));
    }
    let mut next = appends.next().await;
    while let Some(result) = next {
        result?;
        if turn.is_some() {
            if let Some(prompt) = within(&*inner.env.clock, TURN_MAX, appends.next()).await {
                next = prompt;
                continue;
            }
            // A member that lags behind the others must not hold up the runs for other drives.
            turn = None;
        }
        next = appends.next().await;
    }
    inner
        .metrics
        .appended(run.member_bytes(), run.shape.stored().count(), present);
    Ok(())
}

/// The inputs to the header of one member's append.
struct Header<'a> {
    run: &'a Run,
    owner: Owner,
    marks: CommitMarks,
    headers: Vec<FragmentHeader>,
}

/// Appends to one member within the deadline, retrying while it is busy.
async fn append_member(
    inner: &Inner,
    volume: &Volume,
    member: usize,
    header: Header<'_>,
    fragments: Vec<Bytes>,
) -> Result<(), ShardError> {
    let (client, at) = inner.shard(volume, member)?;
    let header = AppendHeader {
        at,
        blob: header.run.shape.blob,
        first_stripe: header.run.first_stripe(),
        fragments: header.headers,
        owner: Some(header.owner),
        committed: header.marks,
    };
    let request = AppendRequest { header, fragments };
    let clock = &*inner.env.clock;
    let (began, given) = (
        clock.now(),
        inner.appends.append_late_after(&inner.settings),
    );
    let until = began + given;
    let (mut backoff, mut resent) = (Backoff::new(BUSY_PAUSE, given), false);
    loop {
        let left = until.saturating_sub(clock.now());
        let append = within(clock, left, client.append(request.clone()));
        let late = || ShardError::Unreachable("request timed out".to_owned());
        let error = match append.await.ok_or_else(late).and_then(|result| result) {
            Ok(_) => {
                inner.appends.observe(clock.now().saturating_sub(began));
                return Ok(());
            }
            Err(error) => error,
        };
        let invalid = matches!(error, ShardError::Invalid(_));
        if invalid && !resent {
            resent = true;
        } else if error.remedy() == Remedy::Wait && clock.now() + backoff.upcoming() < until {
            clock.sleep(backoff.failed()).await;
        } else {
            if clock.now() >= until {
                inner.appends.observe(given);
            }
            return Err(error);
        }
    }
}

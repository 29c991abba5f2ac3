//! The time by which data may be erased (PROTOCOLS 3).
//!
//! Expiry and the end of a retention depend on the date, and any one clock may be wrong. Every
//! service therefore polls the clocks of the root group's voters, and carries the time that a
//! majority of them have reached forward on its monotonic clock. No request waits for a poll.
//!
//! A single replica has no majority. It compares its wall clock with its monotonic clock instead,
//! and does not follow a large jump ahead until an operator confirms it. The jump is recorded in a
//! document, because a restart would otherwise pass for a confirmation. At a start, it compares the
//! clock with the time that it trusted last, which another document holds.

mod trust;

use std::borrow::Cow;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use enfilade_meta::api::clocks::{self, ClockReading, DEVIATION_MAX, TrustedTime};
use enfilade_meta::api::command::{KeyOp, PartitionCommand, PartitionEnvelope};
use enfilade_meta::api::document::{DocumentEdit, DocumentKey, DocumentQuery};
use enfilade_meta::api::encoding::{decode, encode};
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::extension::Amendment;
use enfilade_meta::api::level::Level;
use enfilade_meta::api::root::RootCommand;
use enfilade_meta::api::{MetadataClient, Result};
use enfilade_meta::bugs::Bug;
use enfilade_meta::client::in_process;
use enfilade_placement::{PartitionId, RequestId};
use parking_lot::Mutex;

use self::trust::{DRIFT_MAX_MS, Mark, Trust};
use crate::server::MetadataService;

/// The pause between polls, and while there is no agreed time.
const PERIOD: Duration = Duration::from_secs(2);
const RETRY: Duration = Duration::from_millis(200);

/// A service's knowledge of the time.
pub(super) struct Clocks {
    agreed: Mutex<Option<Mark>>,
    own: Mutex<Own>,
}

/// How far the service trusts its own wall clock.
#[derive(Debug, Clone, Copy)]
enum Own {
    /// It has not read the documents yet. The store was last written at this Unix time.
    Unchecked { last_write_ms: Option<u64> },
    /// Other clocks can outvote it.
    Outvotable,
    /// It is the only voter.
    Alone(Trust),
    /// The same, and a jump is recorded.
    Jumped(Trust),
}

impl Clocks {
    /// The knowledge at a start, given the result of [`last_write_ms`].
    pub(super) fn new(last_write_ms: Option<u64>) -> Self {
        Self {
            agreed: Mutex::default(),
            own: Mutex::new(Own::Unchecked { last_write_ms }),
        }
    }
}

/// When a closed database was last written, by the dates of its files. Below level 5, nothing else
/// tells when the process stopped. Blocks.
pub(super) fn last_write_ms(database: &Path) -> Option<u64> {
    let files = std::fs::read_dir(database).ok()?.flatten();
    let dates = files.filter_map(|file| file.metadata().ok()?.modified().ok());
    let since_epoch = dates.max()?.duration_since(UNIX_EPOCH).ok()?;
    u64::try_from(since_epoch.as_millis()).ok()
}

impl MetadataService {
    /// Polls the clocks until the service stops.
    pub(super) async fn compare_clocks(self) {
        let client = in_process::client(&self);
        let mut stored = None;
        loop {
            let poll = self.0.stop.run_until_cancelled(self.poll_clocks(&client));
            let agreed = match poll.await {
                Some(Ok(agreed)) => agreed,
                Some(Err(error)) => {
                    tracing::debug!(%error, "failed to compare the clocks");
                    None
                }
                None => return,
            };
            *self.0.clocks.agreed.lock() = agreed;
            if let Some(agreed) = agreed {
                let store = self.store_trusted_time(&client, agreed, &mut stored);
                if let Some(Err(error)) = self.0.stop.run_until_cancelled(store).await {
                    tracing::debug!(%error, "failed to store the trusted time; will retry");
                }
            }
            if !self.pause(agreed.map_or(RETRY, |_| PERIOD)).await {
                return;
            }
        }
    }

    async fn poll_clocks(&self, client: &dyn MetadataClient) -> Result<Option<Mark>> {
        let Some(view) = self.known_view() else {
            return Ok(None);
        };
        let voters = view.replicas_of(PartitionId::ROOT);
        let own = match voters == [self.0.replica] {
            true => self.check_own_clock(client).await?,
            false => Own::Outvotable,
        };
        *self.0.clocks.own.lock() = own;
        let readings = client.clocks(Some(voters)).await?;
        let at = self.0.env.clock.now();
        Ok(clocks::agreed_ms(&readings, voters).map(|ms| Mark { ms, at }))
    }

    /// Records a jump of the only voter's clock, and notices its correction or confirmation.
    async fn check_own_clock(&self, client: &dyn MetadataClient) -> Result<Own> {
        let own = *self.0.clocks.own.lock();
        let recorded = match own {
            Own::Alone(_) => None,
            _ => recorded_jump(client).await?,
        };
        let trust = match own {
            Own::Jumped(_) if recorded.is_none() => Trust::running(self.wall()),
            Own::Alone(trust) | Own::Jumped(trust) => trust,
            Own::Outvotable => self.stored_trust(client, recorded, None).await?,
            Own::Unchecked { last_write_ms } => {
                self.stored_trust(client, recorded, last_write_ms).await?
            }
        };
        let wall = self.wall();
        let trust = trust.after(wall);
        let (next, edit) = match (trust.has_jumped(wall), recorded) {
            (false, None) => return Ok(Own::Alone(trust)),
            (true, Some(_)) => return Ok(Own::Jumped(trust)),
            (false, Some(_)) => (Own::Alone(trust), DocumentEdit::delete(clocks::jump_key())),
            (true, None) => {
                let trusted_ms = trust.trusted_ms(wall);
                let seconds = (wall.ms - trusted_ms) / 1000;
                tracing::error!(
                    seconds,
                    "the clock is far ahead of the last trusted time, and erasure does not follow \
                     it; correct it, or run `enfilade cluster confirm-clock`"
                );
                let edit = DocumentEdit::put(clocks::jump_key(), trusted_ms.to_string());
                (Own::Jumped(trust), edit)
            }
        };
        let request = RequestId::new(self.0.env.random.next_u128());
        let outcome = client.root(request, editing(edit)).await?;
        outcome.map_err(|refusal| MetadataError::Unavailable(refusal.to_string()))?;
        Ok(next)
    }

    /// The trust of a replica that has just started, or has just become the only voter.
    async fn stored_trust(
        &self,
        client: &dyn MetadataClient,
        jump_ms: Option<u64>,
        last_write_ms: Option<u64>,
    ) -> Result<Trust> {
        let stored = stored_time(client).await?;
        let root_time = self.root_time()?;
        let wall = self.wall();
        let stored_ms = stored.map(|stored| stored.ms_at(root_time));
        let ms = stored_ms.or(jump_ms).or(last_write_ms).unwrap_or(wall.ms);
        let latest = Mark { ms, ..wall };
        // A jump of a running clock must not pass for a stop after a restart.
        let has_jumped_running = jump_ms.is_some() && !stored.is_some_and(|it| it.is_after_stop);
        Ok(match has_jumped_running {
            true => Trust::running(latest),
            false => Trust::after_stop(latest),
        })
    }

    /// As root's leader, rewrites the document of the trusted time if it is off. Root's ticks carry
    /// it forward, so that happens only after a stop or a change of the clocks. Several voters keep
    /// it too, because a restore begins with one. `known` caches the document.
    async fn store_trusted_time(
        &self,
        client: &dyn MetadataClient,
        agreed: Mark,
        known: &mut Option<TrustedTime>,
    ) -> Result<()> {
        let leads = self.group(PartitionId::ROOT).is_ok_and(|root| root.leads());
        let may_store = self
            .known_view()
            .is_some_and(|view| Level::new(view.level) >= Level::FIFTH && !view.is_recovering());
        if !leads || !may_store {
            *known = None;
            return Ok(());
        }
        let root_time = self.root_time()?;
        let now = self.0.env.clock.now();
        let own = *self.0.clocks.own.lock();
        let current = TrustedTime {
            ms: match own {
                Own::Alone(trust) | Own::Jumped(trust) => trust.latest_ms(now),
                Own::Unchecked { .. } | Own::Outvotable => agreed.ms_at(now),
            },
            root_time,
            is_after_stop: matches!(own, Own::Jumped(trust) if trust.is_after_stop()),
        };
        if known.is_none() {
            *known = stored_time(client).await?;
        }
        let is_right = known.is_some_and(|stored| {
            stored.ms_at(root_time).abs_diff(current.ms) <= DRIFT_MAX_MS
                && stored.is_after_stop == current.is_after_stop
        });
        if !is_right {
            *known = None;
            let edit = DocumentEdit::put(clocks::trusted_key(), encode(&current));
            self.keep(editing(edit)).await;
        }
        Ok(())
    }

    fn wall(&self) -> Mark {
        let clock = &self.0.env.clock;
        Mark {
            ms: clock.wall_ms(),
            at: clock.now(),
        }
    }

    pub(super) fn read_clock(&self) -> ClockReading {
        let wall = self.wall();
        let trusted_ms = match *self.0.clocks.own.lock() {
            Own::Unchecked { .. } => None,
            Own::Outvotable => Some(wall.ms),
            Own::Alone(trust) | Own::Jumped(trust) => Some(trust.trusted_ms(wall)),
        };
        ClockReading {
            wall_ms: wall.ms,
            trusted_ms,
        }
    }

    /// The Unix time by which data may be erased.
    ///
    /// # Errors
    /// While fewer than a majority of the clocks are known.
    pub(super) fn agreed_ms(&self) -> Result<u64> {
        let wall = self.wall();
        if Bug::OneClockDecides.is_on() {
            return Ok(wall.ms);
        }
        let agreed = *self.0.clocks.agreed.lock();
        match agreed {
            Some(agreed) => Ok(agreed.ms_at(wall.at)),
            None => Err(MetadataError::Unavailable(
                "too few metadata replicas have told their time yet; retry later".to_owned(),
            )),
        }
    }

    /// Whether this service's wall clock is known to show the agreed time.
    pub(crate) fn is_clock_right(&self) -> bool {
        let own_ms = self.0.env.clock.wall_ms();
        let is_near = |ms: u64| Duration::from_millis(ms.abs_diff(own_ms)) <= DEVIATION_MAX;
        self.agreed_ms().is_ok_and(is_near)
    }

    /// Limits the time against which a command checks a retention to the agreed one.
    ///
    /// # Errors
    /// For such a command, while there is no agreed time.
    pub(super) fn at_agreed_time<'a>(
        &self,
        envelope: &'a PartitionEnvelope,
    ) -> Result<Cow<'a, PartitionEnvelope>> {
        let mut envelope = Cow::Borrowed(envelope);
        if matches!(&envelope.command, PartitionCommand::Key { op, .. } if may_end_retention(op))
            && !Bug::RetentionEndIsNow.is_on()
            && let PartitionCommand::Key { op, .. } = &mut envelope.to_mut().command
        {
            limit_time(op, self.agreed_ms()?);
        }
        Ok(envelope)
    }
}

fn editing(edit: DocumentEdit) -> RootCommand {
    RootCommand::EditDocuments {
        edits: vec![edit],
        expected: None,
    }
}

async fn body_of(client: &dyn MetadataClient, key: DocumentKey) -> Result<Option<Bytes>> {
    let mut page = client.documents(DocumentQuery::Get(key)).await?;
    let document = page.entries.pop().and_then(|(_, document)| document);
    Ok(document.map(|document| document.body))
}

/// The time before a jump that awaits confirmation.
async fn recorded_jump(client: &dyn MetadataClient) -> Result<Option<u64>> {
    let body = body_of(client, clocks::jump_key()).await?;
    let time = |body: &[u8]| str::from_utf8(body).ok()?.parse().ok();
    Ok(body.map(|body| time(&body).unwrap_or(0)))
}

/// The stored trusted time. An unreadable one is 1970, so that the date needs a confirmation.
async fn stored_time(client: &dyn MetadataClient) -> Result<Option<TrustedTime>> {
    let body = body_of(client, clocks::trusted_key()).await?;
    Ok(body.map(|body| decode(&body).unwrap_or_default()))
}

/// A bucket with object lock is always versioned, so no other operation removes a locked version.
fn may_end_retention(op: &KeyOp) -> bool {
    match op.base() {
        KeyOp::Delete { version, .. } => version.is_some(),
        KeyOp::DeleteBypassingGovernance { .. } | KeyOp::Expire { .. } => true,
        KeyOp::Amend { change, .. } => matches!(change, Amendment::Retention { .. }),
        _ => false,
    }
}

fn limit_time(op: &mut KeyOp, agreed_ms: u64) {
    match op {
        KeyOp::Extended { op, .. } | KeyOp::Fenced { op, .. } | KeyOp::Publish { op, .. } => {
            limit_time(op, agreed_ms);
        }
        KeyOp::Delete {
            modified_ms: ms, ..
        }
        | KeyOp::DeleteBypassingGovernance {
            modified_ms: ms, ..
        }
        | KeyOp::Expire { at_ms: ms, .. }
        | KeyOp::Amend { at_ms: ms, .. } => *ms = agreed_ms.min(*ms),
        _ => {}
    }
}

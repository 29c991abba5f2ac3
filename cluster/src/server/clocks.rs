//! The time by which data may be erased (PROTOCOLS 3).
//!
//! Expiry and the end of a retention depend on the date, and any one clock may be wrong. Every
//! service therefore polls the clocks of the root group's voters, and carries the time that a
//! majority of them have reached forward on its monotonic clock. No request waits for a poll.
//!
//! A single replica has no majority. It compares its wall clock with its monotonic clock instead,
//! and does not follow a large jump ahead until an operator confirms it. The jump is recorded in a
//! document, because a restart would otherwise pass for a confirmation.

use std::borrow::Cow;
use std::time::Duration;

use enfilade_core::api::clocks::{self, ClockReading, DEVIATION_MAX};
use enfilade_core::bugs::Bug;
use enfilade_placement::{PartitionId, RequestId};
use parking_lot::Mutex;

use crate::api::command::{KeyOp, PartitionCommand, PartitionEnvelope};
use crate::api::document::{DocumentEdit, DocumentQuery};
use crate::api::error::MetadataError;
use crate::api::extension::Amendment;
use crate::api::level::Level;
use crate::api::root::RootCommand;
use crate::api::{MetadataClient, Result};
use crate::client::in_process;
use crate::server::MetadataService;

/// The pause between polls, and while there is no agreed time.
const PERIOD: Duration = Duration::from_secs(2);
const RETRY: Duration = Duration::from_millis(200);

/// A single replica follows a smaller jump by itself, such as the first step of a time service.
const JUMP_MAX_MS: u64 = 3_600_000;

/// A service's knowledge of the time.
#[derive(Default)]
pub(super) struct Clocks {
    agreed: Mutex<Option<Mark>>,
    own: Mutex<Own>,
}

/// A Unix time, and the monotonic time at which it held.
#[derive(Debug, Clone, Copy)]
struct Mark {
    ms: u64,
    at: Duration,
}

/// How far the service trusts its own wall clock.
#[derive(Debug, Clone, Copy, Default)]
enum Own {
    /// It has not looked for a recorded jump yet.
    #[default]
    Unchecked,
    /// Other clocks can outvote it.
    Outvotable,
    /// It is the only voter, and its clock was last trusted at the mark.
    Alone(Mark),
    /// The same, and a jump since then is recorded.
    Jumped(Mark),
}

impl Mark {
    fn ms_at(self, now: Duration) -> u64 {
        let elapsed = now.saturating_sub(self.at);
        self.ms.saturating_add(elapsed.as_millis() as u64)
    }

    /// The time that a wall clock shows, unless it has jumped ahead since this mark.
    fn trusted_ms(self, wall: Self) -> u64 {
        let expected = self.ms_at(wall.at);
        match wall.ms > expected.saturating_add(JUMP_MAX_MS) {
            true => expected,
            false => wall.ms,
        }
    }
}

impl MetadataService {
    /// Polls the clocks until the service stops.
    pub(super) async fn compare_clocks(self) {
        let client = in_process::client(&self);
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
            if !self.pause(agreed.map_or(RETRY, |_| PERIOD)).await {
                return;
            }
        }
    }

    async fn poll_clocks(&self, client: &dyn MetadataClient) -> Result<Option<Mark>> {
        let view = self.known_view();
        let Some(view) = view.filter(|view| Level::new(view.level) >= Level::FOURTH) else {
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
        let wall = self.wall();
        let last = match (own, recorded) {
            (Own::Alone(last), _) | (Own::Jumped(last), Some(_)) => last,
            // The time for which the process was stopped is unknown.
            (_, Some(ms)) => Mark { ms, ..wall },
            (_, None) => wall,
        };
        let trusted_ms = last.trusted_ms(wall);
        let (next, edit) = match (trusted_ms == wall.ms, recorded) {
            (true, None) => return Ok(Own::Alone(wall)),
            (false, Some(_)) => return Ok(Own::Jumped(last)),
            (true, Some(_)) => (Own::Alone(wall), DocumentEdit::delete(clocks::jump_key())),
            (false, None) => {
                let seconds = (wall.ms - trusted_ms) / 1000;
                tracing::error!(
                    seconds,
                    "the clock has jumped ahead; erasure does not follow it"
                );
                let edit = DocumentEdit::put(clocks::jump_key(), trusted_ms.to_string());
                (Own::Jumped(last), edit)
            }
        };
        let command = RootCommand::EditDocuments {
            edits: vec![edit],
            expected: None,
        };
        let request = RequestId::new(self.0.env.random.next_u128());
        let outcome = client.root(request, command).await?;
        outcome.map_err(|refusal| MetadataError::Unavailable(refusal.to_string()))?;
        Ok(next)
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
            Own::Unchecked => None,
            Own::Outvotable => Some(wall.ms),
            Own::Alone(last) | Own::Jumped(last) => Some(last.trusted_ms(wall)),
        };
        ClockReading {
            wall_ms: wall.ms,
            trusted_ms,
        }
    }

    /// The Unix time by which data may be erased. Below level 4, it is this service's own.
    ///
    /// # Errors
    /// While fewer than a majority of the clocks are known.
    pub(super) fn agreed_ms(&self) -> Result<u64> {
        let wall = self.wall();
        if Bug::OneClockDecides.is_on() {
            return Ok(wall.ms);
        }
        let agreed = *self.0.clocks.agreed.lock();
        let is_early = || (self.known_view()).is_some_and(|it| it.level < Level::FOURTH.get());
        match agreed {
            Some(agreed) => Ok(agreed.ms_at(wall.at)),
            None if is_early() => Ok(wall.ms),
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

/// The time before a jump that awaits confirmation.
async fn recorded_jump(client: &dyn MetadataClient) -> Result<Option<u64>> {
    let page = client.documents(DocumentQuery::Get(clocks::jump_key()));
    let document = page.await?.entries.pop().and_then(|(_, document)| document);
    let time = |body: &[u8]| str::from_utf8(body).ok()?.parse().ok();
    Ok(document.map(|document| time(&document.body).unwrap_or(0)))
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

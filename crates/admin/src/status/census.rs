//! The totals over a large volume table, which `status` counts again only when the health of a
//! volume may have changed, or when they have grown old.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow};
use enfilade_host::plural::duration;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::env::{Clock, Env};
use enfilade_placement::Topology;
use enfilade_placement::durability::Hardware;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;

use super::gather::scan;
use super::tally::Tally;
use super::{Facts, present_state};
use crate::model;

/// Sizes and new volumes show after this time, or after this multiple of the time of a count.
const AGE_MAX: Duration = Duration::from_secs(60);
const AGE_FACTOR: u32 = 50;

/// A request waits this long for a count, which then continues without it.
const WAIT: Duration = Duration::from_secs(4);

/// Everything that changes the health of a sealed volume.
#[derive(Clone, PartialEq)]
struct Basis {
    topology: Topology,
    hardware: Hardware,
    /// The bytes that were rebuilt and moved, and the moves in flight.
    moves: (u64, u64, usize),
}

struct Count {
    basis: Basis,
    tally: Tally,
    began: Duration,
    took: Duration,
}

#[derive(Default)]
struct State {
    last: Option<Count>,
    running: Option<JoinHandle<Result<Count>>>,
}

/// The latest totals of this process.
pub(crate) struct Census {
    clock: Arc<dyn Clock>,
    state: Mutex<State>,
}

impl Default for Census {
    fn default() -> Self {
        Self {
            clock: Env::real().clock,
            state: Mutex::default(),
        }
    }
}

impl Census {
    /// Sets the totals of `facts`. Returns a warning if they predate a fault or a move.
    pub(crate) async fn fill(
        &self,
        metadata: &Arc<dyn MetadataClient>,
        processes: &[model::Process],
        facts: &mut Facts,
    ) -> Result<Option<String>> {
        let (clock, moves) = (&self.clock, &facts.view.moves);
        let deadline = tokio::time::Instant::now() + WAIT;
        let basis = Basis {
            topology: present_state(&facts.view, &facts.unreported, processes)
                .topology
                .clone(),
            hardware: facts.inspection.hardware(),
            moves: (moves.rebuilt_bytes, moves.moved_bytes, moves.intents.len()),
        };
        let mut state = self.state.lock().await;
        let is_current = |count: &Count| {
            let age = clock.now().saturating_sub(count.began);
            count.basis == basis && age < AGE_MAX.max(count.took * AGE_FACTOR)
        };
        while !state.last.as_ref().is_some_and(is_current) {
            let start = || {
                tokio::spawn(count(
                    Arc::clone(metadata),
                    Arc::clone(clock),
                    basis.clone(),
                ))
            };
            let running = state.running.get_or_insert_with(start);
            let Ok(counted) = tokio::time::timeout_at(deadline, running).await else {
                break;
            };
            state.running = None;
            state.last = Some(counted??);
        }
        let pending = || anyhow!("its volumes are still being counted; retry in a minute");
        let last = state.last.as_ref().ok_or_else(pending)?;
        facts.tally = last.tally.clone();
        let age = duration(clock.now().saturating_sub(last.began).as_secs());
        Ok((last.basis != basis).then(|| {
            format!("the state of the volumes is {age} old: drives or shards have changed since")
        }))
    }
}

async fn count(
    metadata: Arc<dyn MetadataClient>,
    clock: Arc<dyn Clock>,
    basis: Basis,
) -> Result<Count> {
    let began = clock.now();
    let tally = scan(metadata.as_ref(), &basis.topology, &basis.hardware, drop).await?;
    Ok(Count {
        basis,
        tally,
        began,
        took: clock.now().saturating_sub(began),
    })
}

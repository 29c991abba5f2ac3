//! The other lost members of a volume, which a rebuild decodes from the same reads (PROTOCOLS 21).
//!
//! Delivery is an optimisation only. Each companion's own move follows, compares its shard with the
//! other members, and rebuilds whatever did not arrive.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::api::moves::{Intent, Reason, Stage};
use enfilade_meta::api::root::RootView;
use enfilade_meta::env::Env;
use enfilade_placement::Volume;

use super::sources::Source;
use super::{Label, headers};
use crate::api::Nodes;
use crate::api::append::{AppendHeader, AppendRequest};
use crate::api::error::ShardError;
use crate::engine::ShardKey;

/// The attempts of a delivery to a node that is busy or has not seen its intent yet, and the pause
/// between them.
const TRIES: u32 = 20;
const PAUSE: Duration = Duration::from_millis(50);

/// The target of another rebuild of the same volume.
pub(crate) struct Companion {
    target: Source,
    /// Set after a failed delivery, so that a broken node delays the rebuild only once.
    has_failed: AtomicBool,
}

/// The rebuilds that share their reads with `intent`, including itself. The oldest one reads.
pub(crate) fn sharing<'a>(
    view: &'a RootView,
    intent: &Intent,
) -> impl Iterator<Item = &'a Intent> + use<'a> {
    let is_rebuild = |one: &Intent| one.reason == Reason::Repair && one.stage == Stage::Make;
    let shares = is_rebuild(intent);
    let volume = intent.volume;
    let intents = view.moves.intents.iter();
    intents.filter(move |one| shares && one.volume == volume && is_rebuild(one))
}

impl Companion {
    /// Those for which `intent` reads.
    pub(crate) fn all(
        view: &RootView,
        nodes: &dyn Nodes,
        volume: &Volume,
        intent: &Intent,
    ) -> Arc<[Self]> {
        let later = sharing(view, intent).filter(|one| one.id > intent.id);
        let targets =
            later.filter_map(|one| Source::of(view, nodes, volume, one.member.into(), one.to));
        let companion = |target| Self {
            target,
            has_failed: AtomicBool::new(false),
        };
        targets.map(companion).collect()
    }

    /// Its member index, unless deliveries to it have failed.
    pub(super) fn member(&self) -> Option<usize> {
        (!self.has_failed.load(Ordering::Relaxed)).then_some(self.target.member)
    }

    /// Sends fragments of consecutive stripes, which its node syncs and reads back.
    pub(super) async fn deliver(
        &self,
        env: &Env,
        label: &Label<'_>,
        run: &[(u32, u32)],
        fragments: Vec<Bytes>,
    ) {
        let (at, Some((first_stripe, _))) = (self.target.at, run.first()) else {
            return;
        };
        let key = ShardKey {
            volume: at.volume,
            member: at.member,
        };
        let header = AppendHeader {
            at,
            blob: label.blob,
            first_stripe: *first_stripe,
            fragments: headers(key, label.blob, run, &fragments),
            owner: label.owner.cloned(),
            committed: Vec::new(),
        };
        let request = AppendRequest { header, fragments };
        for _ in 0..TRIES {
            if self.member().is_none() {
                return;
            }
            match self.target.client.append(request.clone()).await {
                Ok(_) => return,
                Err(ShardError::Busy | ShardError::NotOpen(_)) => env.clock.sleep(PAUSE).await,
                Err(_) => break,
            }
        }
        tracing::debug!(
            ?key,
            "failed to deliver rebuilt fragments; their move will read them"
        );
        self.has_failed.store(true, Ordering::Relaxed);
    }
}

//! Starts the jobs that merge sparse volumes, so that the volume table follows the live data
//! (PROTOCOLS 19).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;
use std::time::Duration;

use anyhow::Result;
use enfilade_gateway::jobs::{self, JobSpec};
use enfilade_host::limits::Limits;
use enfilade_meta::api::root::RootView;
use enfilade_meta::env::Env;
use enfilade_placement::{Volume, VolumeId, VolumeState};

use crate::api::routes::Admin;

/// A sealed volume is sparse below this fraction of a full one, which bounds what merges copy to a
/// third of what clients write.
const SPARSE_DIVISOR: u64 = 4;

/// Volumes are merged once this many, and this fraction of the sealed ones, are sparse.
const SPARSE_MIN: u64 = 16;
const TABLE_DIVISOR: u64 = 10;

/// The most volumes of a job, and the most that are watched.
const JOB_MAX: usize = 1024;
const WATCHED_MAX: usize = 16 * JOB_MAX;

/// A volume that a job has left as it was is tried again after this many looks: a day.
const RETRY_LOOKS: u32 = 144;

/// Looks at a large table take at most the time divided by this.
const PAUSE_FACTOR: u32 = 100;

/// Runs in every process, and acts in the one that leads the root group.
pub(crate) async fn run(admin: Weak<Admin>, env: Env) {
    let (mut sparse, mut took) = (SparseVolumes::default(), Duration::ZERO);
    loop {
        // Deletes take this long to show in the sizes.
        let grace = Limits::of_process().meta.keeper.garbage_grace;
        env.clock.sleep(grace.max(took * PAUSE_FACTOR)).await;
        let Some(admin) = admin.upgrade().filter(|admin| admin.exports_status()) else {
            continue;
        };
        let began = env.clock.now();
        if let Err(error) = look(&admin, &env, &mut sparse).await {
            tracing::debug!(%error, "failed to look for sparse volumes; will retry");
            continue;
        }
        took = env.clock.now().saturating_sub(began);
    }
}

async fn look(admin: &Admin, env: &Env, sparse: &mut SparseVolumes) -> Result<()> {
    let (view, metadata) = (admin.monitor.view(), admin.metadata()?);
    if view.sealed_volumes < SPARSE_MIN || !is_calm(&view) {
        return Ok(());
    }
    let running = jobs::unfinished(&*admin.documents()?.refresh().await?);
    if (running.iter()).any(|(_, spec)| matches!(spec, JobSpec::Merge { .. })) {
        return Ok(());
    }
    let (mut found, mut after) = (Vec::new(), None);
    loop {
        let page = metadata.all_volumes(after, 1000).await?;
        let Some(last) = page.last() else { break };
        after = Some(last.id);
        let page = page.iter().filter(|volume| is_sparse(&view, volume));
        found.extend(page.map(|volume| (volume.bytes, volume.id)));
    }
    let volumes = sparse.choose(found, view.sealed_volumes);
    if !volumes.is_empty() {
        tracing::info!(volumes = volumes.len(), "merging sparse volumes");
        jobs::submit(metadata.as_ref(), env, JobSpec::Merge { volumes }).await?;
    }
    Ok(())
}

/// Whether a merge would compete with no move, and could free what it leaves.
fn is_calm(view: &RootView) -> bool {
    let is_moving = !view.moves.intents.is_empty() || view.moves.backlog_bytes() > 0;
    !view.keeps_unnamed() && !view.moves.paused && !is_moving
}

fn is_sparse(view: &RootView, volume: &Volume) -> bool {
    let is_whole = |drive: &Option<_>| drive.is_some_and(|id| view.topology.is_present(id));
    volume.state == VolumeState::Sealed
        && (1..view.volume_target / SPARSE_DIVISOR).contains(&volume.bytes)
        && volume.members.iter().all(is_whole)
}

/// The sparsest volumes at the last look: their live bytes, and the looks that they must wait.
#[derive(Default)]
struct SparseVolumes(BTreeMap<VolumeId, (u64, u32)>);

impl SparseVolumes {
    /// Chooses among the volumes that have not shrunk much since the last look. The others are
    /// being deleted, and may become empty without a copy.
    fn choose(&mut self, mut found: Vec<(u64, VolumeId)>, sealed: u64) -> BTreeSet<VolumeId> {
        let is_due = found.len() as u64 >= SPARSE_MIN.max(sealed / TABLE_DIVISOR);
        found.sort_unstable();
        found.truncate(WATCHED_MAX);
        let (before, mut chosen) = (std::mem::take(&mut self.0), BTreeSet::new());
        for (bytes, id) in found {
            let steady = before.get(&id).filter(|(then, _)| bytes >= then - then / 8);
            let wait = match steady {
                Some((_, 0)) if is_due && chosen.len() < JOB_MAX => {
                    chosen.insert(id);
                    RETRY_LOOKS
                }
                Some((_, wait)) => wait.saturating_sub(1),
                None => 0,
            };
            self.0.insert(id, (bytes, wait));
        }
        chosen
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn volumes(count: u64, bytes: u64) -> Vec<(u64, VolumeId)> {
        (1..=count).map(|id| (bytes, VolumeId::new(id))).collect()
    }

    #[test]
    fn many_steady_sparse_volumes_are_merged_and_stuck_ones_are_rarely_tried_again() {
        let mut sparse = SparseVolumes::default();
        let mut chosen = |count, bytes, sealed| sparse.choose(volumes(count, bytes), sealed).len();
        assert_eq!(chosen(20, 900, 100), 0, "not seen before");
        assert_eq!(chosen(20, 500, 100), 0, "being deleted");
        assert_eq!(chosen(20, 500, 1000), 0, "a small part of the table");
        assert_eq!(chosen(20, 500, 100), 20);
        assert!((0..RETRY_LOOKS).all(|_| chosen(20, 500, 100) == 0));
        assert_eq!(chosen(20, 500, 100), 20);
        assert_eq!(
            [0; 3].map(|_| chosen(1500, 9, 2000)),
            [0, JOB_MAX, 1500 - JOB_MAX]
        );
    }
}

//! Reports the work that waits in each partition to the root leader (PROTOCOLS 20).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use enfilade_meta::reports::pending::PendingTable;
use enfilade_meta::reports::pending::{due_volumes, queues_hash};
use enfilade_placement::PartitionId;

use crate::raft::groups::Group;
use crate::server::{MetadataService, read};
use enfilade_meta::api::Result;
use enfilade_meta::api::pending::{PendingAnswer, PendingCall, PendingReport};
use enfilade_meta::client::in_process;
use enfilade_meta::env;
use enfilade_meta::rows::Rows;

/// Unchanged reports that a leader sends per silence timeout. It looks for garbage as often.
const REPEATS: u32 = 5;

/// A leader's latest look at a partition.
#[derive(Clone)]
struct Look {
    report: PendingReport,
    /// The applied index at which the queues were read.
    applied: u64,
    /// The applied index and the grace period with which the garbage was read.
    garbage_basis: (u64, Duration),
}

impl MetadataService {
    /// Serves a [`PendingCall`], if this replica leads the root group.
    pub(crate) fn pending(&self, call: &PendingCall) -> Result<PendingAnswer> {
        let at = (self.check_root_leader()?, self.0.env.clock.now());
        let (view, silence) = (self.local_view()?, self.0.settings.keeper.silence);
        Ok(self.0.pending.answer(call, &view, at, silence))
    }

    /// Reports on the partitions that this process leads, until the service stops.
    pub(crate) async fn report_pending(self) {
        let (client, settings) = (in_process::client(&self), &self.0.settings.keeper);
        let mut looks: BTreeMap<PartitionId, Look> = BTreeMap::new();
        let mut repeat_at = Duration::ZERO;
        while self.pause(settings.period).await {
            let now = self.0.env.clock.now();
            let repeats = now >= repeat_at;
            if repeats {
                repeat_at = now + settings.silence / REPEATS;
            }
            let (mut before, mut reports) = (std::mem::take(&mut looks), Vec::new());
            for group in self.0.groups.all() {
                let id = group.id;
                if id == PartitionId::ROOT || !group.leads() || !group.is_followed() {
                    continue;
                }
                let last = before.remove(&id);
                let Some(look) = self.look_for_work(group, last.as_ref(), repeats).await else {
                    continue;
                };
                if repeats || last.is_none_or(|last| last.report != look.report) {
                    reports.push(look.report.clone());
                }
                looks.insert(id, look);
            }
            if reports.is_empty() {
                continue;
            }
            let send = client.report_pending(reports);
            if let Some(Err(error)) = self.0.stop.run_until_cancelled(send).await {
                tracing::debug!(%error, "failed to report pending work; will retry");
            }
        }
    }

    /// Reads what has changed since the `last` look. Garbage costs a seek per volume, so it is read
    /// again only `with_garbage`. Returns `None` if the rows are unreadable.
    async fn look_for_work(
        &self,
        group: Arc<Group>,
        last: Option<&Look>,
        with_garbage: bool,
    ) -> Option<Look> {
        let applied = *group.applied().borrow();
        let grace = self.migrated_grace();
        let kept = last.filter(|last| !with_garbage || last.garbage_basis == (applied, grace));
        if let Some(kept) = kept.filter(|kept| kept.applied == applied) {
            return Some(kept.clone());
        }
        let garbage_basis = kept.map_or((applied, grace), |kept| kept.garbage_basis);
        let (partition, garbage) = (group.id, kept.map(|kept| kept.report.garbage.clone()));
        let report = move |rows: &dyn Rows| {
            let garbage = garbage.map_or_else(|| due_volumes(rows, partition, grace), Ok);
            Ok(PendingReport {
                partition,
                garbage: garbage.map_err(read::failed)?,
                queues: queues_hash(rows, partition).map_err(read::failed)?,
            })
        };
        let report = env::spawn_blocking(move || group.with_rows(report)).await;
        Some(Look {
            report: report.ok()?.ok()?,
            applied,
            garbage_basis,
        })
    }
}

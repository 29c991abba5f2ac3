//! The root leader's side of the gateways' leases (PROTOCOLS 6).

use enfilade_meta::api::Result;
use enfilade_meta::api::watch::{LeaseHolder, RootUpdate, WatchQuery};
use enfilade_placement::PartitionId;

use super::MetadataService;

impl MetadataService {
    /// Records a gateway's lease, and then serves its watch.
    pub(super) async fn lease(
        &self,
        query: &WatchQuery,
        holder: LeaseHolder,
    ) -> Result<RootUpdate> {
        let leases = &self.0.views.leases;
        // The wait for inherited leases then runs from the election, not from the first change.
        if let Ok(term) = self.check_root_leader() {
            leases.lead(term, self.0.env.clock.now());
        }
        leases.renew(holder, self.0.env.clock.now());
        self.watch(query).await
    }

    /// Waits until no gateway judges requests by a root state older than the present one. A later
    /// leader only grants leases on newer states, so losing leadership meanwhile does no harm.
    pub(super) async fn await_in_force(&self) -> Result<()> {
        let term = self.confirm_root_leader().await?;
        let revision = self.local_view()?.revision;
        let leases = &self.0.views.leases;
        leases.lead(term, self.0.env.clock.now());
        leases.await_in_force(revision, &*self.0.env.clock).await;
        Ok(())
    }

    /// Spares the first changes of a new cluster the wait for inherited leases.
    pub(super) async fn lead_if_unborn(&self) {
        if let Ok(term) = self.confirm_root_leader().await
            && self.local_view().is_ok_and(|view| view.revision == 0)
        {
            self.0.views.leases.lead_first(term);
        }
    }

    /// Returns the term in which this replica leads root, once it has applied every commit.
    async fn confirm_root_leader(&self) -> Result<u64> {
        self.group(PartitionId::ROOT)?.linearize().await?;
        self.check_root_leader()
    }
}

//! Metadata that goes back to a snapshot, while the drives keep their saved changes (PROTOCOLS 9).

use anyhow::{Context as _, Result, ensure};
use enfilade_cluster::simulation::Snapshot;
use futures::future::join_all;

use super::drills::SCRATCH;
use super::operator::hosts_in;
use super::{ADMIN, DAY, SECOND, Scenario};
use crate::client::{Admin, request};
use crate::plan::Item;
use crate::world::Host;

impl Scenario {
    pub(super) fn snapshot_metadata(&self) -> Result<Vec<(Host, Snapshot)>> {
        let mut hosts = self.enclosures.borrow().clone();
        hosts.retain(|_| self.plan.has(Item::OldMetadata));
        let snapshot = |host| Ok((host, Snapshot::of(&self.world.process(host).meta_folder())?));
        hosts.into_iter().map(snapshot).collect()
    }

    /// One replica catches up from its peers. Then all go back, and must wait for the restore that
    /// follows, whose audit shows that nothing was erased meanwhile.
    pub(super) async fn set_metadata_back(&self, snapshots: &[(Host, Snapshot)]) -> Result<()> {
        if snapshots.is_empty() {
            return Ok(());
        }
        let root = &ADMIN.list("groups").await?[0];
        let mut followers = hosts_in(&root["voters"]);
        followers.retain(|host| root["leader"] != host.0);
        let one = snapshots.iter().find(|it| followers.contains(&it.0));
        let (host, snapshot) = one.context("the root group has no follower")?;
        self.occur(Item::OldMetadata, host);
        self.world.power_off(*host).await;
        snapshot.put_back()?;
        self.world.start(*host).await;
        let newer = request("HEAD", format_args!("{SCRATCH}/newer"));
        self.within(30, async || newer.clone().expect(Host::GATEWAY).await)
            .await?;
        self.rest().await?;
        self.wait(8).await;

        self.occur(Item::OldMetadata, "all enclosures");
        let hosts = self.hosts();
        join_all(hosts.iter().map(|host| self.world.power_off(*host))).await;
        for (_, snapshot) in snapshots {
            snapshot.put_back()?;
        }
        for host in hosts {
            self.world.start(host).await;
        }
        self.wait(15).await;
        self.idle(3 * DAY).await;
        let put = request("PUT", format_args!("{SCRATCH}/refused")).body("data");
        let sent = put.patient(5 * SECOND).send(Host::GATEWAY).await;
        ensure!(
            !sent.is_ok_and(|response| response.status.is_success()),
            "metadata that has gone back in time takes a write"
        );
        let names_restore = async || {
            let report = match Admin(*host).get("status").await {
                Ok(status) => status.to_string(),
                Err(error) => format!("{error:#}"),
            };
            ensure!(report.contains("meta restore --latest"), "{report}");
            Ok(())
        };
        let named = self.within(40, names_restore).await;
        named.context("status does not say that the metadata has gone back in time")
    }
}

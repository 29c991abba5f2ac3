//! Drills in which a request outlasts the leader or the partition that it was meant for.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use enfilade_meta::api::key::ObjectKey;
use futures::future::join;
use tokio::time::sleep;

use super::drills::SCRATCH;
use super::operator::split_among;
use super::{ADMIN, MINUTE, SECOND, Scenario};
use crate::client::{Admin, request};
use crate::plan::Item;
use crate::world::Host;
use crate::world::network::Stall;

impl Scenario {
    /// Writes an object of the scratch bucket, if need be through an election.
    async fn write_scratch(&self, gateway: Host, key: &str, body: &'static str) -> Result<()> {
        let put = request("PUT", format_args!("{SCRATCH}/{key}")).body(body);
        let write = async || put.clone().expect(gateway).await;
        self.within(60, write).await.map(drop)
    }

    /// A leader that its followers have replaced serves no read, although it has heard of no
    /// successor and clients still reach it (PROTOCOLS 3).
    pub(super) async fn read_at_deposed_leader(&self) -> Result<()> {
        const KEY: &str = "deposed";
        const NEWER: &str = "a newer write";
        self.write_scratch(Host::GATEWAY, KEY, "old").await?;

        // A gateway soon turns to the new leader for its other work. This client has none, so its
        // next read goes where its last one went.
        let reader = enfilade::simulation::metadata(&self.world.process(Host(1)).config)?;
        let view = reader.watch_shared(0, Duration::ZERO).await?;
        let at = ObjectKey::new(view.buckets[SCRATCH].id, KEY);
        let partition = view.partition_of(at.row_prefix().as_bytes());
        let partition = partition.context("no partition holds the key")?.id;
        reader.record(&at, None).await?;
        let groups = ADMIN.list("groups").await?;
        let group = groups.iter().find(|group| group["id"] == partition.get());
        let leader = group.and_then(|group| group["leader"].as_u64());
        let leader = Host(leader.context("the partition has no leader")? as u8);

        self.occur(
            Item::DeposedLeader,
            format_args!("{leader} of partition {partition}"),
        );
        let mut others = self.hosts();
        others.retain(|host| *host != leader);
        let cut = |other| [Stall::new(leader, other), Stall::new(other, leader)];
        let isolation = Vec::from_iter(others.into_iter().map(cut));
        self.write_scratch(Host::GATEWAY, KEY, NEWER).await?;
        let read = self.within(60, async || Ok(reader.record(&at, None).await?));
        let len = read.await?.map(|record| record.len);
        ensure!(
            len == Some(NEWER.len() as u64),
            "a deposed leader served a read that lacks an acknowledged write"
        );
        drop(isolation);
        Ok(())
    }

    /// A command whose response was lost is repeated after its key has moved to a new partition. It
    /// gets its first result there, and does not replace the later write (PROTOCOLS 2).
    pub(super) async fn split_in_doubt(&self) -> Result<()> {
        const KEY: &str = "repeated/key";
        let to = |method| request(method, format_args!("{SCRATCH}/{KEY}"));
        let other = Host(1);
        let admin = Admin(other);
        // The gateway then knows the partition's leader and time, and needs no response to send.
        self.write_scratch(Host::GATEWAY, KEY, "warm").await?;

        let enclosures = self.enclosures.borrow().clone();
        let deafen = |from| Stall::new(from, Host::GATEWAY);
        let unheard = Vec::from_iter(enclosures.into_iter().map(deafen));
        let in_doubt = to("PUT").body("first").patient(MINUTE).send(Host::GATEWAY);
        let overtake = async {
            let is_applied = async || {
                ensure!(
                    to("GET").expect(other).await?.body == "first",
                    "not applied"
                );
                Ok(())
            };
            // Otherwise the leader has just changed, and the first write may yet come second.
            let was_applied = self.within(3, is_applied).await.is_ok();
            self.write_scratch(other, KEY, "second").await?;
            let groups = admin.list("groups").await?;
            let at = split_among(admin, &groups, format!("{SCRATCH}/repeated/")).await?;
            let is_split = async || {
                let now = admin.list("groups").await?;
                let has_ended = now.iter().all(|group| group["splitting"].is_null());
                ensure!(has_ended && now.len() > groups.len(), "the split goes on");
                Ok(())
            };
            self.within(60, is_split).await?;
            self.occur(Item::SplitInDoubt, at);
            unheard.into_iter().for_each(Stall::lose);
            anyhow::Ok(was_applied)
        };
        let (_, was_applied) = join(in_doubt, overtake).await;
        if was_applied? {
            sleep(SECOND).await;
            let read = self.within(30, async || to("GET").expect(other).await);
            ensure!(
                read.await?.body == "second",
                "a repeated command was applied again after a split"
            );
        }
        Ok(())
    }
}

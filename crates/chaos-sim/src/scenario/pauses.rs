//! Drills at a process that is paused or cut off, while clients go on at the others.

use anyhow::{Context as _, Result, ensure};
use futures::future::join;
use serde_json::json;
use tokio::time::sleep;

use super::drills::SCRATCH;
use super::{GATEWAYS, SECOND, Scenario};
use crate::client::{Request, request};
use crate::plan::Item;
use crate::world::Host;
use crate::world::network::{Pause, Stall};

/// The keys of a PUT and of a DELETE that their clients give up.
const KEYS: [&str; 2] = ["paused/put", "paused/delete"];

/// The key that a policy forbids.
const FORBIDDEN: &str = "paused/forbidden";

fn to(method: &'static str, key: &str) -> Request {
    request(method, format_args!("{SCRATCH}/{key}"))
}

impl Scenario {
    pub(super) async fn drill_pauses(&self) -> Result<()> {
        let host = self.pick(&GATEWAYS);
        self.occur(Item::Pause, format_args!("{host}, whose clients give up"));
        self.give_up(host, Pause::new(host)).await?;
        self.rest().await?;

        // The commands have left the gateway this time, and wait on their links.
        self.say("the gateway's links stall, and its clients give up");
        let enclosures = self.enclosures.borrow().clone();
        let stall = |to| Stall::new(Host::GATEWAY, to);
        let stalls = Vec::from_iter(enclosures.into_iter().map(stall));
        self.give_up(Host::GATEWAY, stalls).await?;
        self.rest().await?;

        self.deny_beside(self.pick(&GATEWAYS)).await
    }

    /// A policy is acknowledged while a gateway is paused. That gateway obeys it from the first
    /// request that it reads afterwards (PROTOCOLS 6).
    async fn deny_beside(&self, gateway: Host) -> Result<()> {
        let other = self.gateway_besides(gateway);
        let policy = |method| request(method, SCRATCH).query("policy", "");
        let resource = format!("arn:aws:s3:::{SCRATCH}/{FORBIDDEN}");
        let deny = json!({
            "Version": "2012-10-17",
            "Statement": [
                {"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject", "Resource": resource}
            ],
        });
        self.say(format_args!("{gateway} is paused while a policy is set"));
        let pause = Pause::new(gateway);
        let set = policy("PUT").body(deny.to_string());
        self.within(60, async || set.clone().expect(other).await)
            .await?;
        let resume = async {
            sleep(SECOND / 4).await;
            drop(pause);
        };
        let (put, ()) = join(to("PUT", FORBIDDEN).body("data").send(gateway), resume).await;
        ensure!(
            !put.is_ok_and(|response| response.status.is_success()),
            "{gateway} ignored an acknowledged policy"
        );
        self.within(60, async || policy("DELETE").expect(other).await)
            .await?;
        Ok(())
    }

    /// Clients give up at a gateway, and write the same keys at another. Their first requests take
    /// no effect when the fault ends (PROTOCOLS 2).
    async fn give_up<Fault>(&self, gateway: Host, fault: Fault) -> Result<()> {
        let put = to("PUT", KEYS[0]).body("abandoned").patient(SECOND);
        let delete = to("DELETE", KEYS[1]).patient(SECOND);
        let (put, delete) = join(put.send(gateway), delete.send(gateway)).await;
        ensure!(put.is_err(), "a cut-off gateway answers {put:?}");
        ensure!(delete.is_err(), "a cut-off gateway answers {delete:?}");

        let other = self.gateway_besides(gateway);
        for key in KEYS {
            let write = to("PUT", key).body("acknowledged");
            self.within(60, async || write.clone().expect(other).await)
                .await?;
        }
        // Longer than a command that was already sent can take to arrive.
        sleep(self.between(3 * SECOND..6 * SECOND)).await;
        drop(fault);
        sleep(4 * SECOND).await;

        for key in KEYS {
            let read = self.within(30, async || to("GET", key).expect(other).await);
            let read = read.await.context("after an abandoned delete")?;
            ensure!(
                read.body == "acknowledged",
                "an abandoned write replaced a later one"
            );
        }
        Ok(())
    }

    fn gateway_besides(&self, gateway: Host) -> Host {
        let others = Vec::from_iter(GATEWAYS.into_iter().filter(|other| *other != gateway));
        self.pick(&others)
    }
}

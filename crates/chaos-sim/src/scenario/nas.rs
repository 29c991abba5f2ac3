//! The cluster's side of a NAS volume, through a split and a power cut.

use std::cell::RefCell;
use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use futures::future::join3;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{ADMIN, SECOND, Scenario};
use crate::client::{elements, request};
use crate::world::Host;

const BUCKET: &str = "files";
const KEY: (&str, &str) = ("nas-access-key", "nas-secret-key");

async fn as_volume(route: &str, mut body: Value) -> Result<Value> {
    body["volume"] = json!(7);
    let path = format!("nas/{BUCKET}/{route}");
    let response = ADMIN
        .send_as(KEY, "POST", path, body.to_string().into())
        .await?;
    Ok(serde_json::from_slice(&response)?)
}

impl Scenario {
    /// The volume hears of every acknowledged write, and no other client deletes a version.
    pub(super) async fn drill_nas(&self) -> Result<()> {
        self.say("a NAS volume is attached");
        ADMIN
            .post(
                "users",
                json!({"name": "nas", "access_key": KEY.0, "secret_key": KEY.1}),
            )
            .await?;
        let volume = json!({"volume": 7, "epoch": 1, "user": "nas", "attached": true});
        ADMIN
            .post(format_args!("buckets/{BUCKET}/nas"), volume)
            .await?;

        let (unheard, positions) = (RefCell::new(BTreeSet::new()), RefCell::new(json!([])));
        let heard = RefCell::new(BTreeSet::new());
        let follow = async || {
            let acknowledge = positions.replace(json!([]));
            let page = as_volume("changes", json!({"acknowledge": acknowledge})).await?;
            let keys = page["keys"].as_array().into_iter().flatten();
            heard
                .borrow_mut()
                .extend(keys.filter_map(Value::as_str).map(str::to_owned));
            positions.replace(page["positions"].clone());
            ensure!(page["positions"] == json!([]), "changes remain");
            Ok(())
        };
        let writes = async {
            for number in 0..20 {
                let key = format!("{}/{number}", ["a", "z"][number % 2]);
                let put = request("PUT", format_args!("{BUCKET}/{key}")).body("1");
                if put.expect(Host::GATEWAY).await.is_ok() {
                    unheard.borrow_mut().insert(key);
                }
                sleep(SECOND / 4).await;
            }
        };
        let reads = async {
            for _ in 0..3 {
                sleep(2 * SECOND).await;
                follow().await.ok();
            }
        };
        join3(writes, reads, self.split_and_cut_power()).await;
        self.within(60, &follow).await?;
        let missed: Vec<_> = unheard
            .borrow()
            .difference(&heard.borrow())
            .cloned()
            .collect();
        ensure!(
            missed.is_empty(),
            "the NAS volume never hears of {missed:?}"
        );
        ensure!(
            !unheard.borrow().is_empty(),
            "no write to the NAS bucket succeeds"
        );
        self.remove_nas_bucket().await
    }

    async fn split_and_cut_power(&self) {
        sleep(SECOND).await;
        for group in ADMIN.list("groups").await.unwrap_or_default() {
            let at = json!({"at": format!("{BUCKET}/m")});
            ADMIN
                .post(format_args!("groups/{}/split", group["id"]), at)
                .await
                .ok();
        }
        let host = self.pick(&self.enclosures.borrow());
        self.world.power_off(host).await;
        sleep(SECOND).await;
        self.world.start(host).await;
    }

    async fn remove_nas_bucket(&self) -> Result<()> {
        self.rest().await?;
        let listing = request("GET", BUCKET).query("versions", "");
        let listing = listing.expect(Host::GATEWAY).await?;
        let [keys, versions] = ["Key", "VersionId"].map(|name| elements(listing.text(), name));
        let delete = |index: usize| {
            let delete = request("DELETE", format_args!("{BUCKET}/{}", keys[index]));
            delete.query("versionId", versions[index])
        };
        let refused = delete(0).send(Host::GATEWAY).await?;
        ensure!(
            refused.code() == "AccessDenied",
            "a version of a NAS volume can be deleted"
        );
        as_volume("detach", json!({})).await?;
        for index in 0..keys.len() {
            self.within(10, async || delete(index).expect(Host::GATEWAY).await)
                .await?;
        }
        request("DELETE", BUCKET)
            .expect(Host::GATEWAY)
            .await
            .map(drop)
    }
}

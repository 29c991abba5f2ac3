//! The rollback of a bucket after a bad sync, while gateways are killed.

use std::time::SystemTime;

use anyhow::{Context as _, Result, ensure};
use futures::future::try_join_all;
use serde_json::json;
use tokio::time::sleep;

use super::operator::has_succeeded;
use super::settle::delete_all;
use super::setup::create_bucket;
use super::{ADMIN, GATEWAYS, SECOND, Scenario};
use crate::client::{elements, request};
use crate::plan::Item;
use crate::world::Host;

const BUCKET: &str = "synced";

/// The keys from before the sync, which adds as many again.
const KEYS: usize = 9;

fn content(number: usize) -> Vec<u8> {
    vec![number as u8; [50, 30_000][number % 2]]
}

async fn versions() -> Result<Vec<String>> {
    let listing = request("GET", BUCKET).query("versions", "");
    let listing = listing.expect(Host::GATEWAY).await?;
    let versions = elements(listing.text(), "Version").into_iter();
    Ok(Vec::from_iter(
        versions.map(|it| elements(it, "VersionId").concat()),
    ))
}

impl Scenario {
    /// Every key gets its bytes back, and no version is destroyed.
    pub(super) async fn undo_sync(&self) -> Result<()> {
        create_bucket(Host::GATEWAY, BUCKET, true).await?;
        let to = |method, number| request(method, format_args!("{BUCKET}/{number}"));
        let put = |number| {
            to("PUT", number)
                .body(content(number))
                .expect(Host::GATEWAY)
        };
        try_join_all((0..KEYS).map(put)).await?;
        sleep(2 * SECOND).await;
        let time = humantime::format_rfc3339_millis(SystemTime::now()).to_string();
        sleep(2 * SECOND).await;
        let spoil = |number| match number % 3 {
            0 => to("GET", number % KEYS),
            1 => to("DELETE", number),
            _ => to("PUT", number).body("spoiled"),
        };
        try_join_all((0..2 * KEYS).map(|number| spoil(number).expect(Host::GATEWAY))).await?;
        let before = versions().await?;

        let path = format!("buckets/{BUCKET}/rollback");
        let job = ADMIN.post(path, json!({"to": time})).await?;
        self.occur(Item::UndoSync, &job);
        while self.has_traffic.get() && self.chance(80) {
            sleep(self.between(SECOND / 10..SECOND)).await;
        }
        self.world.start(self.pick(&GATEWAYS)).await;
        has_succeeded(&self.await_job(ADMIN, &job).await?)?;

        self.rest().await?;
        for number in 0..2 * KEYS {
            let read = to("GET", number).send(Host::GATEWAY).await?;
            let is_back = match number < KEYS {
                true => read.body == content(number),
                false => read.code() == "NoSuchKey",
            };
            ensure!(
                is_back,
                "{BUCKET}/{number} is not as it was before the sync"
            );
        }
        let after = versions().await?;
        let lost = before.iter().find(|version| !after.contains(version));
        ensure!(lost.is_none(), "a rollback has destroyed version {lost:?}");
        delete_all(Host::GATEWAY, BUCKET).await?;
        let deleted = request("DELETE", BUCKET).expect(Host::GATEWAY).await;
        deleted.map(drop).context("after a rollback")
    }
}

//! The widening of the default class, which begins under faults.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::operator::has_succeeded;
use super::{ADMIN, Scenario};
use crate::client::Admin;
use crate::plan::Item;

impl Scenario {
    /// Adds a data fragment. A repetition resumes the conversion.
    pub(super) async fn widen(&self, admin: Admin) -> Result<Value> {
        let (k, m) = self.plan.last_profile();
        let request = json!({"profile": format!("{k}+{m}"), "force": true});
        admin.post("widen", request).await
    }

    /// Requires that a conversion without faults leaves no version in the former profile.
    pub(super) async fn check_widened(&self) -> Result<()> {
        if !self.plan.has(Item::Widen) {
            return Ok(());
        }
        let resume = async || self.widen(ADMIN).await;
        let resumed = self.until("the conversion is resumed", resume).await?;
        has_succeeded(&self.await_job(ADMIN, &resumed["job"]).await?)?;
        for bucket in self.buckets() {
            let is_converted = async || self.is_converted(bucket).await;
            self.within(30, is_converted).await?;
        }
        self.rest().await
    }

    async fn is_converted(&self, bucket: &str) -> Result<()> {
        let (mut after, path) = (Value::Null, format!("buckets/{bucket}/extents"));
        loop {
            let page = ADMIN.post(&path, json!({"after": after})).await?;
            for blob in page["blobs"].as_array().into_iter().flatten() {
                let is_part = blob["version_id"].is_null();
                let is_old = blob["k"] == self.plan.profile.0;
                ensure!(
                    is_part || !is_old,
                    "{bucket} keeps the former profile: {blob}"
                );
            }
            after = page["next"].clone();
            if after.is_null() {
                return Ok(());
            }
        }
    }
}

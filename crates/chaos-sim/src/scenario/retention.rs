//! A lifecycle rule that falls due on a version under retention.

use std::time::SystemTime;

use anyhow::{Context as _, Result, ensure};

use super::model::RETENTION;
use super::{DAY, HOUR, SLOW, Scenario};
use crate::client::{Request, Response, request};
use crate::plan::Item;
use crate::world::Host;

const BUCKET: &str = "retained";

const RULE: &str = "<LifecycleConfiguration><Rule><Filter></Filter><Status>Enabled</Status>\
    <NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration>\
    </Rule></LifecycleConfiguration>";

impl Scenario {
    /// The version stays until its retention ends, and expires then (PROTOCOLS 4).
    pub(super) async fn expire_retained_version(&self) -> Result<()> {
        let to = |method| request(method, format_args!("{BUCKET}/key"));
        let version =
            |method, put: &Response| to(method).query("versionId", put.header("x-amz-version-id"));
        let send = async |request: Request| request.expect(Host::GATEWAY).await;
        send(request("PUT", BUCKET).header("x-amz-bucket-object-lock-enabled", true)).await?;
        send(request("PUT", BUCKET).query("lifecycle", "").body(RULE)).await?;
        let end = humantime::format_rfc3339_seconds(SystemTime::now() + RETENTION);
        let lock = to("PUT")
            .header("x-amz-object-lock-mode", "COMPLIANCE")
            .header("x-amz-object-lock-retain-until-date", end);
        let retained = send(lock.body("retained")).await?;
        let newer = send(to("PUT").body("newer")).await?;

        // A rule falls due at the midnight after its days.
        self.idle(2 * DAY + 2 * HOUR).await;
        self.wait(10).await;
        let read = self.within(30, async || send(version("GET", &retained)).await);
        read.await.context("a rule expired a retained version")?;
        self.occur(Item::RetainedExpiry, BUCKET);

        self.idle(DAY).await;
        let has_expired = async || {
            let status = version("GET", &retained).send(Host::GATEWAY).await?.status;
            ensure!(status == 404, "the version gives {status}");
            Ok(())
        };
        self.until_by(SLOW, "a version expires after its retention", has_expired)
            .await?;
        let remove = async || {
            send(version("DELETE", &newer)).await?;
            send(request("DELETE", BUCKET)).await
        };
        self.within(30, remove).await.map(drop)
    }
}

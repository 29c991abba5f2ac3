//! An administrator's access key that expires, and that a policy narrows to one listing.

use std::time::{Duration, SystemTime};

use anyhow::{Result, ensure};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::drills::SCRATCH;
use super::{ADMIN, GATEWAYS, HOUR, SECOND, Scenario};
use crate::client::{Admin, OTHER_USER, PASSWORD, request};
use crate::plan::Item;
use crate::world::Host;

const KEY: &str = "limited";

/// A gateway refuses every request if its clock is wrong by more than this.
const SKEW_MAX: Duration = Duration::from_secs(15 * 60);

impl Scenario {
    pub(super) async fn issue_limited_key(&self) -> Result<()> {
        if !self.plan.has(Item::KeyLimits) {
            return Ok(());
        }
        let expiry = SystemTime::now() + HOUR;
        let resource = format!("arn:aws:s3:::{SCRATCH}");
        let allow = json!({"Effect": "Allow", "Action": "s3:ListBucket", "Resource": resource});
        let key = json!({
            "user": OTHER_USER,
            "access_key": KEY,
            "secret_key": PASSWORD,
            "expires": humantime::format_rfc3339_seconds(expiry).to_string(),
            "policy": json!({"Version": "2012-10-17", "Statement": [allow]}).to_string(),
        });
        ADMIN.post("keys", key).await?;
        self.key_expiry.set(Some(expiry));
        for gateway in GATEWAYS {
            let list = request("GET", SCRATCH).signed_by(KEY);
            self.within(10, async || list.clone().expect(gateway).await)
                .await?;
        }
        Ok(())
    }

    /// Uses the key under faults.
    pub(super) async fn use_limited_key(&self, end: Instant) -> Result<()> {
        while self.plan.has(Item::KeyLimits) && Instant::now() < end {
            self.try_limited_key(self.pick(&GATEWAYS)).await?;
            sleep(self.between(SECOND / 5..2 * SECOND)).await;
        }
        Ok(())
    }

    /// Lets the key expire, if it has not. Every gateway must then refuse it.
    pub(super) async fn outlive_limited_key(&self) -> Result<()> {
        let Some(expiry) = self.key_expiry.get() else {
            return Ok(());
        };
        if SystemTime::now() < expiry + SKEW_MAX {
            self.idle(2 * HOUR).await;
            self.rest().await?;
        }
        for gateway in GATEWAYS {
            let is_refused = async || {
                let code = self.try_limited_key(gateway).await?;
                ensure!(code == "InvalidAccessKeyId", "an expired key gets {code:?}");
                Ok(())
            };
            self.within(10, is_refused).await?;
        }
        self.occur(Item::KeyLimits, "an expired key is refused");
        Ok(())
    }

    /// The key does only what its policy allows, and that until its expiry. Returns the error code
    /// of the listing.
    async fn try_limited_key(&self, gateway: Host) -> Result<String> {
        let (expiry, start) = (self.key_expiry.get(), SystemTime::now());
        let send = |method, path| request(method, path).signed_by(KEY).send(gateway);
        let write = send("PUT", format!("{SCRATCH}/forbidden")).await;
        let admin = Admin(gateway).send_as((KEY, PASSWORD), "GET", "users", Vec::new());
        ensure!(
            admin.await.is_err() && !write.is_ok_and(|it| it.status.is_success()),
            "a key has exceeded its policy at {gateway}"
        );
        let Ok(list) = send("GET", SCRATCH.to_owned()).await else {
            return Ok(String::new());
        };
        ensure!(
            !list.status.is_success() || Some(start - SKEW_MAX) < expiry,
            "{gateway} accepts an expired key"
        );
        // A gateway whose clock is far ahead takes the key for expired.
        let is_valid = Some(SystemTime::now() + SKEW_MAX) < expiry;
        ensure!(
            list.status != 403 || !is_valid || self.plan.has(Item::WrongClock),
            "{gateway} refuses a valid key with {}",
            list.code()
        );
        Ok(list.code().to_owned())
    }
}

//! The requests that only the ageing scenario makes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aws_sdk_s3::types::{
    BucketLifecycleConfiguration, ExpirationStatus, LifecycleExpiration, LifecycleRule,
    LifecycleRuleFilter,
};

use super::{S3, chain, failure};
use crate::client::Failure;
use crate::history::Value;
use crate::workload::body::Reading;

impl S3 {
    /// Expires every object of the bucket after a day.
    pub(crate) async fn expire_daily(&self) -> Result<(), Failure> {
        let rule = LifecycleRule::builder()
            .status(ExpirationStatus::Enabled)
            .filter(LifecycleRuleFilter::builder().prefix("").build())
            .expiration(LifecycleExpiration::builder().days(1).build())
            .build();
        let rules =
            rule.and_then(|rule| BucketLifecycleConfiguration::builder().rules(rule).build());
        let rules = rules.map_err(|error| Failure::Refused(chain(&error)))?;
        let request = self.client().put_bucket_lifecycle_configuration();
        let request = request.bucket(&self.bucket).lifecycle_configuration(rules);
        self.within(async { request.send().await.map(drop).map_err(failure) })
            .await
    }

    /// Reads an object at `rate` bytes per second, and at full speed once `hurry` is set.
    pub(crate) async fn get_slowly(
        &self,
        key: &str,
        rate: u32,
        hurry: &AtomicBool,
    ) -> Result<Option<Value>, Failure> {
        let Some(mut answer) = self.within(self.open(key, None)).await? else {
            return Ok(None);
        };
        let mut reading = Reading::default();
        while let Some(piece) = answer.body.next().await {
            let piece = piece.map_err(|error| Failure::Unknown(chain(&error)))?;
            reading.take(&piece);
            if !hurry.load(Ordering::Relaxed) {
                tokio::time::sleep(Duration::from_secs(piece.len() as u64) / rate).await;
            }
        }
        Ok(Some(reading.value(answer.e_tag().unwrap_or_default())))
    }
}

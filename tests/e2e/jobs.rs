//! Jobs and lifecycle rules through the command line, across a restart.

use aws_sdk_s3::types::{
    BucketLifecycleConfiguration, ExpirationStatus, LifecycleExpiration, LifecycleRule,
    LifecycleRuleFilter,
};
use enfilade_meta::testing::eventually;

use crate::cluster::Cluster;
use crate::cluster::Findings as _;
use crate::objects::put;

const BUCKET: &str = "logs";

fn expire_old_logs() -> BucketLifecycleConfiguration {
    let rule = LifecycleRule::builder()
        .status(ExpirationStatus::Enabled)
        .filter(LifecycleRuleFilter::builder().prefix("old/").build())
        .expiration(LifecycleExpiration::builder().days(1).build());
    let rules = BucketLifecycleConfiguration::builder().rules(rule.build().unwrap());
    rules.build().unwrap()
}

#[tokio::test]
async fn lifecycle_is_paused_across_a_crash_and_expires_objects_once_resumed() {
    let flags = ["--drives", "1", "--profile", "2+1", "--enclosures", "3"];
    let mut cluster = Cluster::start(&flags).await;
    let client = cluster.client();
    client.create_bucket().bucket(BUCKET).send().await.unwrap();
    for key in ["new/a", "old/a", "old/b"] {
        put(&client, BUCKET, key, b"data").await;
    }
    let rules = client.put_bucket_lifecycle_configuration().bucket(BUCKET);
    let rules = rules.lifecycle_configuration(expire_old_logs());
    rules.send().await.unwrap();
    let paused = cluster.admin(&["job", "pause", "lifecycle"]).await;
    assert_eq!(paused.unwrap()["state"], "paused");
    for (arguments, expected) in [
        (&["job", "cancel", "lifecycle"][..], "cannot be cancelled"),
        (&["job", "show", "lifecycle", "--wait"], "never ends"),
        (&["job", "show", "a/b?c"], "there is no job"),
        (&["settings", "set", "--lifecycle-day", "2d"], "to 1 day"),
    ] {
        let error = cluster.admin(arguments).await.unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    let day = async |cluster: &Cluster, day| {
        let set = ["settings", "set", "--lifecycle-day", day];
        cluster.admin(&set).await.unwrap()["lifecycle_day_seconds"].clone()
    };
    assert_eq!(day(&cluster, "1s").await, 1);

    cluster.kill_all().await;
    cluster.up().await;
    let warnings = cluster.status().await.warnings().to_string();
    assert!(warnings.contains("lasts 1s") && warnings.contains("lifecycle is paused"));
    let client = cluster.client();
    let count = || async {
        let list = eventually(|| client.list_objects_v2().bucket(BUCKET).send()).await;
        list.contents().len()
    };
    assert_eq!(count().await, 3);
    let resumed = cluster.admin(&["job", "resume", "lifecycle"]).await;
    assert_eq!(resumed.unwrap()["state"], "running");
    eventually(|| async { cluster.admin(&["job", "list"]).await.unwrap()[0]["objects"] == 2 })
        .await;
    assert_eq!(count().await, 1);
    assert_eq!(day(&cluster, "1d").await, 86_400);
    let warnings = cluster.status().await.warnings().to_string();
    assert!(!warnings.contains("lifecycle"), "{warnings}");
    cluster.stop().await;
}

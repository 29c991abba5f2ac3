//! Lifecycle and tiering rules that move objects between storage classes.

use std::time::Duration;

use enfilade_gateway::class::rule_naming;
use enfilade_gateway::jobs::MoveAction::Migrate;
use enfilade_gateway::jobs::{self, JobReport, JobSpec};
use enfilade_gateway::tiering::rules::{Policy, Rule};
use enfilade_meta::testing::until;

use super::fixture::{LEN, class, lifecycle, transition};
use crate::support::cluster::Cluster;
use crate::tiering::fixture::{COLD, Fixture, Options};

const DAY_SECONDS: u64 = 24 * 3600;

impl Fixture {
    async fn set_policy(&self, prefix: &str, rule: Rule, pins: &[&str]) {
        let mut policy = Policy::default();
        policy.set_rule(prefix, rule).unwrap();
        for pin in pins {
            policy.pin(pin).unwrap();
        }
        self.cluster.edit(vec![policy.edit(self.bucket())]).await;
    }

    async fn set_day(&self, day: Duration) {
        self.cluster.edit(vec![jobs::set_day(day).unwrap()]).await;
    }

    /// Runs jobs until the versions have these classes.
    async fn await_classes(&self, expected: &[&str]) {
        self.cluster.run_jobs();
        let is_reached = async || self.listed_classes().await == expected;
        until(&format!("the classes are {expected:?}"), is_reached).await;
    }

    /// Enforces the tiering rules once.
    async fn enforce(&self, dry_run: bool) -> JobReport {
        let spec = JobSpec::Rules {
            bucket: self.bucket(),
            prefix: String::new(),
            rules: None,
            dry_run,
        };
        self.cluster.job(spec).await
    }
}

fn at_once(class: &str) -> Rule {
    Rule {
        class: Some(class.to_owned()),
        after_seconds: Some(0),
        ..Rule::default()
    }
}

#[tokio::test(start_paused = true)]
async fn lifecycle_rules_move_current_and_noncurrent_versions_and_recall_nothing() {
    let fixture = Fixture::with_classes().await;
    let client = &fixture.client;
    fixture.remove_class("PACKED").await;
    for class in ["STANDARD", "PACKED", "slow"] {
        let refused = client.send(lifecycle(&transition(class))).await;
        refused.refused(400, "InvalidStorageClass");
    }
    fixture.keep_versions().await;
    for key in ["key", "key", "migrated"] {
        fixture.put_in(key, "").await;
    }
    let options = Options {
        prefix: "migrated",
        ..Options::default()
    };
    fixture.run_with(Migrate, COLD, options).await;
    let before = client.head("/data/key").await;
    let noncurrent = "<NoncurrentVersionTransition><NoncurrentDays>1</NoncurrentDays>\
                      <StorageClass>SLOW</StorageClass></NoncurrentVersionTransition>";
    let actions = transition("FAST") + noncurrent;
    fixture.set_day(Duration::from_secs(1)).await;
    client.send(lifecycle(&actions)).await.expect(200);
    fixture.await_classes(&["FAST", "SLOW", "COLD"]).await;
    fixture.assert_in("key", "FAST", true).await;
    let after = client.get("/data/key").await;
    assert!(after.body == vec![7; LEN]);
    for name in ["etag", "x-amz-version-id", "last-modified"] {
        assert_eq!(after.header(name), before.header(name));
    }
    let documents = fixture.cluster.gateway.view().documents();
    let is_named = |class| rule_naming(&documents, class).is_some();
    assert_eq!(
        ["FAST", "SLOW", "PACKED"].map(is_named),
        [true, true, false]
    );
}

#[tokio::test(start_paused = true)]
async fn idle_objects_move_down_and_a_read_brings_them_back_to_stay() {
    let fixture = Fixture::with_classes().await;
    fixture.set_bucket_class("FAST").await;
    fixture.put_in("read", "").await;
    fixture.put_in("unread", "").await;
    let rule = Rule {
        class: Some("SLOW".to_owned()),
        idle_seconds: Some(DAY_SECONDS),
        recall_on_read: true,
        ..Rule::default()
    };
    fixture.set_policy("", rule, &[]).await;
    fixture.set_day(Duration::from_secs(1)).await;
    fixture.await_classes(&["SLOW", "SLOW"]).await;
    fixture.assert_in("read", "SLOW", true).await;

    // With real days, neither object is idle any longer, and only the read may move one.
    fixture.set_day(Duration::from_secs(DAY_SECONDS)).await;
    assert!(fixture.client.get("/data/read").await.body == vec![7; LEN]);
    fixture.await_classes(&["FAST", "SLOW"]).await;
    assert_eq!(fixture.enforce(false).await.objects, 0);
    fixture.assert_in("read", "FAST", false).await;
    fixture.assert_in("unread", "SLOW", true).await;
    assert!(rule_naming(&fixture.cluster.gateway.view().documents(), "SLOW").is_some());
}

#[tokio::test(start_paused = true)]
async fn a_tiering_rule_or_a_pin_overrides_a_lifecycle_transition_to_a_class() {
    let fixture = Fixture::with_classes().await;
    for key in ["other", "ruled/key", "ruled/pinned"] {
        fixture.put_in(key, "").await;
    }
    fixture.set_policy("ruled/", at_once("SLOW"), &[]).await;
    fixture.await_classes(&["STANDARD", "SLOW", "SLOW"]).await;
    let pins = ["ruled/pinned"];
    fixture.set_policy("ruled/", at_once("SLOW"), &pins).await;
    fixture
        .await_classes(&["STANDARD", "SLOW", "STANDARD"])
        .await;

    let put = lifecycle(&transition("FAST"));
    fixture.client.send(put).await.expect(200);
    let id = JobSpec::Lifecycle.standing_id().unwrap();
    let is_done = |job: &JobReport| job.objects + job.skipped + job.failed == 3;
    let job = fixture.cluster.job_until(id, is_done).await;
    assert_eq!((job.objects, job.skipped), (1, 2));
    assert_eq!(fixture.listed_classes().await, ["FAST", "SLOW", "STANDARD"]);
    assert_eq!(fixture.enforce(true).await.objects, 0);
}

#[tokio::test(start_paused = true)]
async fn a_rule_for_a_class_needs_no_tier() {
    let fixture = Fixture::without_tiers(Cluster::start().await).await;
    fixture.cluster.open_class(&class("SLOW")).await;
    fixture.put_in("old", "").await;
    fixture.set_policy("", at_once("SLOW"), &[]).await;
    fixture.await_classes(&["SLOW"]).await;
    fixture.put_in("written later", "").await;
    fixture.await_classes(&["SLOW", "SLOW"]).await;
}

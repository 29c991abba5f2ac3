//! Recoveries that a standby repeats while the owner of the tiers keeps working.

use std::fs;

use enfilade_gateway::jobs::JobSpec;
use enfilade_gateway::jobs::MoveAction::{Migrate, Premigrate, Recall};

use super::{enable_versioning, identities, recover, standby};
use crate::support::client::call;
use crate::tiering::audit::{file, finished, settle, sweep};
use crate::tiering::fixture::{COLD, DEEP, Fixture, Options};

#[tokio::test(start_paused = true)]
async fn a_deletion_on_the_tier_removes_only_that_copy() {
    let live = Fixture::start().await;
    let keys = ["collected", "local", "marked", "twice"];
    for key in keys {
        live.client.put(&format!("/data/{key}"), key).await;
    }
    live.run(Migrate, COLD).await;
    let under = |prefix| Options {
        prefix,
        ..Options::default()
    };
    live.run_with(Premigrate, DEEP, under("twice")).await;
    let cluster = standby(&live, false).await;
    let client = cluster.client();
    recover(&cluster, COLD).await;
    recover(&cluster, DEEP).await;
    let mut recall = live.spec(Recall, COLD, under("local"));
    if let JobSpec::Move { bucket, .. } = &mut recall {
        *bucket = cluster.gateway.view().root().buckets["data"].id;
    }
    assert_eq!(finished(&cluster, recall).await.objects, 1);

    for suffix in ["0", "json"] {
        fs::remove_file(file(&live, "collected", suffix).await).unwrap();
    }
    for key in &keys[1..] {
        fs::write(file(&live, key, "deleted").await, b"").unwrap();
    }
    let (tier, dry_run) = (COLD, true);
    let preview = finished(&cluster, JobSpec::Recover { tier, dry_run }).await;
    client.head("/data/marked").await.expect(200);
    let report = recover(&cluster, COLD).await;
    assert_eq!((report.failed, &report.notes), (0, &preview.notes));
    for wanted in ["2 copies were deleted", "2 versions were deleted"] {
        let found = report.notes.iter().any(|note| note.starts_with(wanted));
        assert!(found, "{report:#?}");
    }
    for key in ["collected", "marked"] {
        client.get(&format!("/data/{key}")).await.expect(404);
    }
    for key in ["local", "twice"] {
        assert_eq!(client.get(&format!("/data/{key}")).await.text(), key);
    }
    let (deep, repair) = (false, false);
    let audit = finished(&cluster, JobSpec::Audit { tier, deep, repair }).await;
    assert_eq!((audit.objects, audit.failed), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_repeated_recovery_ends_with_the_versions_of_a_first_one() {
    let live = Fixture::start().await;
    enable_versioning(&live.client).await;
    let mut newest = Vec::new();
    for key in ["covered", "hidden", "replaced", "reverted", "undeleted"] {
        let path = format!("/data/{key}");
        live.client.put(&path, "first").await;
        let put = live.client.put(&path, "second").await;
        newest.push(put.header("x-amz-version-id").to_owned());
    }
    let marker = live.client.delete("/data/undeleted").await;
    live.run(Migrate, COLD).await;
    let cluster = standby(&live, false).await;
    recover(&cluster, COLD).await;
    cluster.client().delete("/data/hidden").await.expect(204);

    live.client.delete("/data/covered").await.expect(204);
    live.client.put("/data/replaced", "third").await;
    for (key, version) in [
        ("reverted", newest[3].as_str()),
        ("undeleted", marker.header("x-amz-version-id")),
    ] {
        let delete = call("DELETE", &format!("/data/{key}")).query("versionId", version);
        live.client.send(delete).await.expect(204);
    }
    live.run(Migrate, COLD).await;
    let fresh = standby(&live, false).await;
    recover(&fresh, COLD).await;
    assert_eq!(recover(&cluster, COLD).await.failed, 0);
    let client = cluster.client();
    assert_eq!(identities(&client).await, identities(&fresh.client()).await);
    client.get("/data/covered").await.expect(404);
    assert_eq!(client.get("/data/hidden").await.text(), "second");
    assert_eq!(client.get("/data/reverted").await.text(), "first");
    assert_eq!(recover(&cluster, COLD).await.objects, 0);
    settle(&cluster).await;
    assert_eq!(sweep(&cluster, false).await.failed, 0);
}

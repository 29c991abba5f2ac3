//! Claims that come at a bad time: without a recovery, or during the former owner's upload.

use std::sync::Arc;
use std::time::Duration;

use enfilade_gateway::jobs::MoveAction::{Migrate, Premigrate, Recall};
use enfilade_gateway::jobs::{self, JobReport};
use enfilade_meta::api::work::Queue;
use enfilade_meta::env::Env;
use enfilade_meta::testing::Turn;
use tokio::sync::Barrier;

use super::{add_tiers, enable_versioning, recover, standby};
use crate::support::client::{Call, call};
use crate::support::cluster::Cluster;
use crate::tiering::audit::settle;
use crate::tiering::fixture::{COLD, Fixture, Options};

const BYPASS: &str = "x-amz-bypass-governance-retention";

fn hold(path: &str, status: &str) -> Call {
    let body = format!("<LegalHold><Status>{status}</Status></LegalHold>");
    call("PUT", path).query("legal-hold", "").body(body)
}

fn retain(path: &str, mode: &str, year: u32) -> Call {
    call("PUT", path).query("retention", "").body(format!(
        "<Retention><Mode>{mode}</Mode>\
         <RetainUntilDate>{year}-01-01T00:00:00Z</RetainUntilDate></Retention>"
    ))
}

/// Migrates a version for each path, and returns their ids and a standby that has recovered them.
async fn rehearsed(paths: &[&str]) -> (Fixture, Vec<String>, Cluster) {
    const LOCK: &str = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>\
                        </ObjectLockConfiguration>";
    let (live, mut ids) = (Fixture::start().await, Vec::new());
    enable_versioning(&live.client).await;
    let lock = call("PUT", "/data").query("object-lock", "").body(LOCK);
    live.client.send(lock).await.expect(200);
    for path in paths {
        let put = live.client.put(path, (*path).to_owned()).await;
        ids.push(put.header("x-amz-version-id").to_owned());
    }
    live.run(Migrate, COLD).await;
    let cluster = standby(&live, false).await;
    recover(&cluster, COLD).await;
    (live, ids, cluster)
}

#[tokio::test(start_paused = true)]
async fn a_lock_on_the_tier_survives_an_owner_that_does_not_know_it() {
    const TAGS: &str =
        "<Tagging><TagSet><Tag><Key>k</Key><Value>v</Value></Tag></TagSet></Tagging>";
    for mode in [Some("COMPLIANCE"), Some("GOVERNANCE"), None] {
        let paths = [
            "/data/tagged",
            "/data/deleted",
            "/data/bypassed",
            "/data/free",
        ];
        let (live, ids, cluster) = rehearsed(&paths).await;
        let delete = |index: usize| call("DELETE", paths[index]).query("versionId", &ids[index]);
        for path in &paths[..3] {
            let lock = mode.map_or_else(|| hold(path, "ON"), |mode| retain(path, mode, 2099));
            live.client.send(lock).await.expect(200);
        }
        settle(&live.cluster).await;
        live.cluster.kill_jobs();

        add_tiers(&live, &cluster, &cluster).await;
        let client = cluster.client();
        let tag = call("PUT", paths[0]).query("tagging", "").body(TAGS);
        for change in [
            tag,
            hold(paths[0], "OFF"),
            retain(paths[2], "GOVERNANCE", 2098),
        ] {
            client.send(change).await.expect(200);
        }
        for request in [delete(1), delete(2).header(BYPASS, "true"), delete(3)] {
            client.send(request).await.expect(204);
        }
        let queue = cluster.drain(Queue::Manifests(COLD)).await;
        assert!(queue.notes.concat().contains("tier recover"), "{queue:#?}");
        assert_eq!(live.files(COLD, ".deleted").len(), 1, "{mode:?}");
        assert_eq!(recover(&cluster, COLD).await.failed, 0);
        for (index, path) in paths[..3].iter().enumerate() {
            client.send(delete(index)).await.expect(403);
            assert_eq!(client.get(path).await.text(), *path);
        }
        let tags = call("GET", paths[0]).query("tagging", "");
        assert_eq!(client.send(tags).await.elements("Value"), ["v"]);
        client.get(paths[3]).await.expect(404);
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_that_the_owner_did_not_know_undoes_none_of_its_changes() {
    let paths = [
        "/data/held",
        "/data/retained",
        "/data/theirs",
        "/data/last",
        "/data/gone",
    ];
    let (live, ids, cluster) = rehearsed(&paths).await;
    let tag = |path: &str, value: &str| {
        let tag = format!("<Tag><Key>k</Key><Value>{value}</Value></Tag>");
        let body = format!("<Tagging><TagSet>{tag}</TagSet></Tagging>");
        call("PUT", path).query("tagging", "").body(body)
    };
    // The former owner replaces or deletes every copy.
    let options = Options {
        drop_remote: true,
        ..Options::default()
    };
    assert_eq!(live.run_with(Recall, COLD, options).await.objects, 5);
    let delete = |index: usize| call("DELETE", paths[index]).query("versionId", &ids[index]);
    live.client.send(delete(3)).await.expect(204);
    for change in [
        retain(paths[1], "GOVERNANCE", 2098),
        hold(paths[2], "ON"),
        tag(paths[2], "theirs"),
    ] {
        live.client.send(change).await.expect(200);
    }
    live.run(Premigrate, COLD).await;
    settle(&live.cluster).await;
    live.cluster.kill_jobs();

    add_tiers(&live, &cluster, &cluster).await;
    let client = cluster.client();
    for change in [
        hold(paths[0], "ON"),
        tag(paths[0], "ours"),
        retain(paths[1], "GOVERNANCE", 2099),
        retain(paths[3], "GOVERNANCE", 2099),
    ] {
        client.send(change).await.expect(200);
    }
    client.delete(paths[4]).await.expect(204);
    // The second recovery follows the manifests that the first has added.
    for _ in 0..2 {
        settle(&cluster).await;
        assert_eq!(recover(&cluster, COLD).await.failed, 0);
        for (index, path) in paths[..4].iter().enumerate() {
            client.send(delete(index)).await.expect(403);
            assert_eq!(client.get(path).await.text(), *path);
        }
        let head = client.head(paths[1]).await;
        let until = head.header("x-amz-object-lock-retain-until-date");
        assert!(until.starts_with("2099"), "{until}");
        for (path, value) in [(paths[0], "ours"), (paths[2], "theirs")] {
            let tags = client.send(call("GET", path).query("tagging", "")).await;
            assert_eq!(tags.elements("Value"), [value]);
        }
        client.get(paths[4]).await.expect(404);
    }
}

#[tokio::test(start_paused = true)]
async fn an_owner_lifts_the_locks_that_it_has_recovered_or_set() {
    let paths = ["/data/held", "/data/bypassed", "/data/own", "/data/eased"];
    let (live, ids, cluster) = rehearsed(&paths).await;
    let delete = |index: usize| call("DELETE", paths[index]).query("versionId", &ids[index]);
    for lock in [
        hold(paths[0], "ON"),
        retain(paths[1], "GOVERNANCE", 2099),
        retain(paths[3], "GOVERNANCE", 2099),
        hold(paths[3], "ON"),
    ] {
        live.client.send(lock).await.expect(200);
    }
    settle(&live.cluster).await;
    live.cluster.kill_jobs();
    recover(&cluster, COLD).await;
    add_tiers(&live, &cluster, &cluster).await;
    let client = cluster.client();
    client.send(hold(paths[2], "ON")).await.expect(200);
    settle(&cluster).await;

    // The versions are gone before the queue delivers the ends of their holds.
    cluster.kill_jobs();
    for index in [0, 2, 3] {
        client.send(hold(paths[index], "OFF")).await.expect(200);
    }
    let shorten = retain(paths[3], "GOVERNANCE", 2098).header(BYPASS, "true");
    client.send(shorten).await.expect(200);
    for request in [delete(0), delete(1).header(BYPASS, "true"), delete(2)] {
        client.send(request).await.expect(204);
    }
    cluster.run_jobs();
    let is_delivered = |job: &JobReport| {
        cluster.metadata.advance(Duration::from_millis(100));
        job.backlog.unwrap().entries == 0
    };
    cluster
        .queue_until(Queue::Manifests(COLD), is_delivered)
        .await;
    assert_eq!(live.files(COLD, ".deleted").len(), 3);
    let report = recover(&cluster, COLD).await;
    assert_eq!((report.objects, report.failed), (0, 0), "{report:#?}");
    let head = client.head(paths[3]).await;
    assert_ne!(head.header("x-amz-object-lock-legal-hold"), "ON");
    let until = head.header("x-amz-object-lock-retain-until-date");
    assert!(until.starts_with("2098"), "{until}");
}

#[tokio::test(start_paused = true)]
async fn a_former_owner_does_not_clean_up_an_upload_that_its_successor_has_recovered() {
    let former = Fixture::start().await;
    former.client.put("/data/key", "bytes").await.expect(200);
    let barrier = Arc::new(Barrier::new(2));
    // The intent and the confirmation.
    let turns = [(); 2].map(|()| Turn::Held(Arc::clone(&barrier)));
    former.cluster.metadata.next(turns);
    let spec = former.spec(Premigrate, COLD, Options::default());
    let id = jobs::submit(&*former.cluster.metadata, &Env::real(), spec).await;
    former.cluster.run_jobs();
    for _ in 0..3 {
        barrier.wait().await;
    }
    let cluster = standby(&former, true).await;
    assert_eq!(recover(&cluster, COLD).await.objects, 1);
    former.client.delete("/data/key").await.expect(204);
    settle(&former.cluster).await;
    barrier.wait().await;
    let has_ended = |job: &JobReport| {
        former.tick();
        job.state.has_ended()
    };
    former.cluster.job_until(id.unwrap(), has_ended).await;
    assert_eq!(cluster.client().get("/data/key").await.text(), "bytes");
}

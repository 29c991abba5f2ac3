//! Claims that come at a bad time: without a recovery, or during the former owner's upload.

use std::sync::Arc;

use enfilade_cluster::env::Env;
use enfilade_gateway::jobs::MoveAction::{Migrate, Premigrate};
use enfilade_gateway::jobs::{self, JobReport};
use tokio::sync::Barrier;

use super::{add_tiers, enable_versioning, recover, standby};
use crate::support::client::call;
use crate::support::scripted::Turn;
use crate::tiering::audit::settle;
use crate::tiering::fixture::{COLD, Fixture, Options};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compliance_retention_on_the_tier_survives_an_owner_that_does_not_know_it() {
    const LOCK: &str = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>\
                        </ObjectLockConfiguration>";
    const RETENTION: &str = "<Retention><Mode>COMPLIANCE</Mode>\
                             <RetainUntilDate>2099-01-01T00:00:00Z</RetainUntilDate></Retention>";
    const TAGS: &str =
        "<Tagging><TagSet><Tag><Key>k</Key><Value>v</Value></Tag></TagSet></Tagging>";
    let live = Fixture::start().await;
    enable_versioning(&live.client).await;
    let lock = call("PUT", "/data").query("object-lock", "").body(LOCK);
    live.client.send(lock).await.expect(200);
    let (paths, mut ids) = (["/data/tagged", "/data/deleted", "/data/free"], Vec::new());
    for path in paths {
        let put = live.client.put(path, path).await;
        ids.push(put.header("x-amz-version-id").to_owned());
    }
    let delete = |index: usize| call("DELETE", paths[index]).query("versionId", &ids[index]);
    live.run(Migrate, COLD).await;
    let cluster = standby(&live, false).await;
    recover(&cluster, COLD).await;
    for path in &paths[..2] {
        let retain = call("PUT", path).query("retention", "").body(RETENTION);
        live.client.send(retain).await.expect(200);
    }
    settle(&live.cluster).await;
    live.cluster.kill_jobs();

    add_tiers(&live, &cluster, &cluster).await;
    let client = cluster.client();
    let tag = call("PUT", paths[0]).query("tagging", "").body(TAGS);
    client.send(tag).await.expect(200);
    for index in [1, 2] {
        client.send(delete(index)).await.expect(204);
    }
    settle(&cluster).await;
    assert_eq!(live.files(COLD, ".deleted").len(), 1);
    assert_eq!(recover(&cluster, COLD).await.failed, 0);
    for (index, path) in paths[..2].iter().enumerate() {
        client.send(delete(index)).await.expect(403);
        assert_eq!(client.get(path).await.text(), *path);
    }
    let tags = call("GET", paths[0]).query("tagging", "");
    assert_eq!(client.send(tags).await.elements("Value"), ["v"]);
    client.get(paths[2]).await.expect(404);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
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

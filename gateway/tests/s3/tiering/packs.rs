//! Small objects in packs: reads, recovery, damage and erasure.

use std::cell::Cell;
use std::time::Duration;

use enfilade_gateway::jobs::MoveAction::{Migrate, Premigrate, Recall};
use enfilade_gateway::jobs::{self, JobSpec};
use enfilade_meta::api::MetadataClient as _;
use enfilade_meta::testing::until;
use http::Method;

use super::audit::{finished, settle};
use super::cloud::{CLOUD, Cloud, body};
use super::fixture::{COLD, KEEP};
use crate::support::client::call;

const LENS: [usize; 5] = [0, 1, 70_000, (256 << 10) - 1, 256 << 10];

pub(super) async fn delete(cloud: &Cloud, key: usize) {
    let request = call("DELETE", &format!("/data/{key}"));
    cloud.fixture.client.send(request).await.expect(204);
}

pub(super) async fn shorten_days(cloud: &Cloud) {
    let edit = jobs::set_day(Duration::from_secs(1)).unwrap();
    cloud.fixture.cluster.edit(vec![edit]).await;
}

#[tokio::test(start_paused = true)]
async fn small_objects_share_requests_on_a_cloud_tier_and_not_in_a_folder() {
    let cloud = Cloud::start(true, None).await;
    cloud.fill(&[2000; 300]).await;
    cloud.fixture.run(Premigrate, COLD).await;
    assert_eq!(cloud.fixture.files(COLD, ".0").len(), 300);
    assert_eq!(cloud.fixture.run(Migrate, CLOUD).await.objects, 300);
    let (writes, _) = cloud.tier.served("PUT objects/", "");
    assert!((4..=20).contains(&writes), "{writes}");
    assert_eq!(cloud.tier.served("GET objects/", ""), (0, 0));
    assert!(cloud.is_intact(0, 2000).await && cloud.is_intact(299, 2000).await);
}

#[tokio::test(start_paused = true)]
async fn members_are_read_by_range_and_recovered_with_their_latest_manifests() {
    let cloud = Cloud::start(false, None).await;
    cloud.fill(&LENS).await;
    cloud.fixture.run(Migrate, CLOUD).await;
    assert_eq!([".0", "/data"].map(|it| cloud.objects(it).len()), [1, 1]);
    let (_, before) = cloud.tier.served("GET objects/", "");
    let range = call("GET", "/data/2").header("range", "bytes=65530-65540");
    let part = cloud.fixture.client.send(range).await.expect(206);
    assert!(part.body == body(2, LENS[2]).slice(65530..65541));
    assert!(cloud.tier.served("GET objects/", "").1 - before < 80_000);
    let tags = "<Tagging><TagSet><Tag><Key>k</Key><Value>new</Value></Tag></TagSet></Tagging>";
    let tag = call("PUT", "/data/2").query("tagging", "").body(tags);
    cloud.fixture.client.send(tag).await.expect(200);
    delete(&cloud, 1).await;
    settle(&cloud.fixture.cluster).await;
    assert_eq!(cloud.audit(false).await, (0, 0));

    cloud.fixture.cluster.kill_jobs();
    let successor = cloud.fixture.cluster.successor().await;
    cloud.hand_to(&successor, |_| {}).await;
    let (tier, dry_run) = (CLOUD, false);
    let job = finished(&successor, JobSpec::Recover { tier, dry_run }).await;
    assert_eq!((job.objects, job.failed), (4, 0), "{job:#?}");
    let client = successor.client();
    client.get("/data/1").await.expect(404);
    for key in [0, 2, 3, 4] {
        let read = client.get(&format!("/data/{key}")).await.expect(200);
        assert!(read.body == body(key, LENS[key]), "{key}");
    }
    let tags = client
        .send(call("GET", "/data/2").query("tagging", ""))
        .await;
    assert_eq!(tags.elements("Value"), ["new"]);
}

#[tokio::test(start_paused = true)]
async fn a_damaged_member_gives_503_is_repaired_and_spares_its_neighbours() {
    let cloud = Cloud::start(false, None).await;
    cloud.fill(&[50_000; 2]).await;
    cloud.fixture.run(Premigrate, CLOUD).await;
    cloud.tier.corrupt(&cloud.objects("/data")[0], 10_000);
    assert_eq!(cloud.audit(false).await, (1, 0));
    cloud.fixture.run(Migrate, CLOUD).await;
    assert!(cloud.is_intact(0, 50_000).await && cloud.is_intact(1, 50_000).await);
    for pack in cloud.objects("/data") {
        cloud.tier.corrupt(&pack, 20);
    }
    cloud.fixture.client.get("/data/0").await.expect(503);
}

#[tokio::test(start_paused = true)]
async fn a_repack_erases_deleted_members_and_changes_no_record() {
    for (checksums, fault) in [
        (true, None),
        (false, Some(Method::PUT)),
        (false, Some(Method::GET)),
    ] {
        let cloud = Cloud::start(checksums, None).await;
        cloud.fill(&[9000; 3]).await;
        cloud.fixture.run(Migrate, CLOUD).await;
        let kept = [
            cloud.fixture.record("0").await,
            cloud.fixture.record("2").await,
        ];
        delete(&cloud, 1).await;
        let is_marked = || {
            cloud
                .tier
                .names()
                .iter()
                .any(|name| name.starts_with("erase/"))
        };
        cloud
            .pass_until("the member is marked", KEEP, is_marked)
            .await;
        let secret = body(1, 9000).slice(..100);
        assert!(
            cloud.tier.holds(&secret),
            "the pack is too young to be rewritten"
        );
        fault.into_iter().for_each(|fault| cloud.tier.garble(fault));
        shorten_days(&cloud).await;
        let step = Duration::from_secs(1);
        cloud
            .pass_until("the pack is rewritten", step, || !is_marked())
            .await;
        cloud.tier.stop_faults();
        assert!(!cloud.tier.holds(&secret) && !cloud.tier.holds(br#""key":"1""#));
        assert!(cloud.objects(".spare").is_empty());
        for (key, record) in [0, 2].into_iter().zip(kept) {
            assert_eq!(cloud.fixture.record(&key.to_string()).await, record);
            assert!(cloud.is_intact(key, 9000).await);
        }
        assert_eq!(cloud.audit(false).await, (0, 0));
        cloud.fixture.run(Recall, CLOUD).await;
        delete(&cloud, 0).await;
        delete(&cloud, 2).await;
        let is_empty = || cloud.objects("").is_empty() && !is_marked();
        cloud
            .pass_until("the pack is deleted", KEEP, is_empty)
            .await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_deletion_of_a_pack_ends_before_the_daily_repack() {
    for (start, end) in [("DELETE objects/", "/data"), ("DELETE erase/", "")] {
        let cloud = Cloud::start(true, None).await;
        cloud.fill(&[9000; 2]).await;
        cloud.fixture.run(Migrate, CLOUD).await;
        delete(&cloud, 0).await;
        delete(&cloud, 1).await;
        cloud.tier.refuse(start, end);
        let is_marked = || cloud.tier.names().iter().any(|it| it.starts_with("erase/"));
        cloud
            .pass_until("a member is marked", KEEP, is_marked)
            .await;
        let metadata = &cloud.fixture.cluster.metadata;
        until("the deletion has failed", async || {
            let all = metadata.work().status().await.unwrap();
            (all.iter()).all(|it| it.tasks.iter().all(|task| !task.is_leased(it.now)))
        })
        .await;
        assert!(is_marked());
        cloud.tier.stop_faults();
        let minutes = Cell::new(0);
        let is_gone = || {
            assert!(minutes.replace(minutes.get() + 1) < 600, "{start}");
            cloud.objects("").is_empty() && !is_marked()
        };
        cloud
            .pass_until("the pack is deleted", Duration::from_secs(60), is_gone)
            .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_pack_whose_members_are_unknown_is_kept_and_left_to_the_operator() {
    let cloud = Cloud::start(true, None).await;
    cloud.fill(&[9000; 2]).await;
    cloud.fixture.run(Migrate, CLOUD).await;
    let (data, index) = (&cloud.objects("/data")[0], &cloud.objects("/index")[0]);
    cloud.tier.corrupt(data, 20);
    cloud.store().delete(index).await.unwrap();
    assert_eq!(cloud.audit(false).await, (2, 1));
    delete(&cloud, 0).await;
    delete(&cloud, 1).await;
    let is_marked = || cloud.tier.names().iter().any(|it| it.starts_with("erase/"));
    cloud
        .pass_until("a member is marked", KEEP, is_marked)
        .await;

    let (tier, repair) = (CLOUD, true);
    let sweep = finished(&cloud.fixture.cluster, JobSpec::Sweep { tier, repair }).await;
    let notes = sweep.notes.concat();
    assert!(notes.contains(data) && notes.ends_with("delete it on the tier"));
    assert_eq!(&cloud.objects("/data")[0], data);
    cloud.store().delete(data).await.unwrap();
    assert_eq!(cloud.audit(true).await, (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_repack_that_stops_halfway_leaves_every_member_readable() {
    let cloud = Cloud::start(false, None).await;
    cloud.fill(&[9000; 2]).await;
    cloud.fixture.run(Migrate, CLOUD).await;
    delete(&cloud, 1).await;
    cloud.tier.refuse("PUT objects/", "/data");
    shorten_days(&cloud).await;
    let has_spare = || !cloud.objects(".spare").is_empty();
    cloud
        .pass_until("the spare is written", KEEP, has_spare)
        .await;
    // As an upload that arrived corrupted, just before a crash.
    cloud.tier.corrupt(&cloud.objects("/data")[0], 20);
    assert!(cloud.is_intact(0, 9000).await);
    cloud.tier.stop_faults();
    let is_done = || {
        !cloud
            .tier
            .names()
            .iter()
            .any(|name| name.starts_with("erase/"))
    };
    cloud
        .pass_until("the pack is rewritten", KEEP, is_done)
        .await;
    assert!(!has_spare() && cloud.is_intact(0, 9000).await);
}

#[tokio::test(start_paused = true)]
async fn a_repack_does_not_write_back_a_pack_whose_last_member_is_deleted_meanwhile() {
    let cloud = Cloud::start(true, None).await;
    cloud.fill(&[9000; 2]).await;
    cloud.fixture.run(Migrate, CLOUD).await;
    delete(&cloud, 1).await;
    cloud.tier.refuse("PUT objects/", "/data.spare");
    shorten_days(&cloud).await;
    let has_begun = || cloud.tier.served("GET objects/", "/data").1 > 18_000;
    cloud.pass_until("the repack begins", KEEP, has_begun).await;
    delete(&cloud, 0).await;
    let is_empty = || cloud.objects("").is_empty();
    cloud
        .pass_until("the pack is deleted", KEEP, is_empty)
        .await;
    cloud.tier.stop_faults();
    tokio::time::sleep(Duration::from_secs(5)).await;
    cloud.pass_until("no spare remains", KEEP, is_empty).await;
}

#[tokio::test(start_paused = true)]
async fn a_short_pack_fails_a_quick_audit_and_does_not_cost_the_local_data() {
    let archive = Some("GLACIER");
    for (class, len, keeps_metadata) in [
        (None, 12_000, true),
        (None, 13_000, false),
        (archive, 13_000, true),
        (archive, 4, false),
    ] {
        let cloud = Cloud::start(false, class).await;
        cloud.fill(&[9000; 2]).await;
        cloud.fixture.run(Premigrate, CLOUD).await;
        let short = &cloud.objects("/data")[0];
        cloud.tier.truncate(short, len, keeps_metadata);
        let (tier, deep, repair) = (CLOUD, false, false);
        let audit = finished(
            &cloud.fixture.cluster,
            JobSpec::Audit { tier, deep, repair },
        )
        .await;
        assert!(audit.failed > 0, "{class:?} {len} {keeps_metadata}");
        cloud.fixture.run(Migrate, CLOUD).await;
        assert_eq!(cloud.audit(false).await.0, 0);
    }
}

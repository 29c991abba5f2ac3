//! The requests and bytes that packs cost.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use enfilade_gateway::jobs::MoveAction::{Migrate, Premigrate};
use enfilade_gateway::jobs::{self, JobSpec, JobState};
use enfilade_gateway::remotes;
use enfilade_gateway::tiering::rules::{Policy, Rule};
use enfilade_meta::api::document::DocumentEdit;
use enfilade_meta::api::qos::{BuiltIn, QosPolicy};
use enfilade_meta::api::root::RootCommand;
use enfilade_meta::env::Env;
use enfilade_meta::testing::until;
use tokio::time::sleep;

use super::audit::{finished, settle};
use super::cloud::{CLOUD, Cloud, body};
use super::fixture::KEEP;
use super::packs::{delete, shorten_days};
use crate::support::client::call;
use crate::support::cluster::Cluster;

impl Cloud {
    fn packs(&self) -> usize {
        self.objects("/index").len()
    }

    fn marks(&self) -> usize {
        let names = self.tier.names();
        names.iter().filter(|it| it.starts_with("erase/")).count()
    }

    async fn put(&self, key: usize, len: usize) {
        let path = format!("/data/{key}");
        let client = &self.fixture.client;
        client.put(&path, body(key, len)).await.expect(200);
    }

    /// The requests of a job that finds no fault, and the objects that it counts.
    async fn cost(&self, cluster: &Cluster, spec: JobSpec) -> (usize, u64) {
        let before = self.tier.received();
        let job = finished(cluster, spec).await;
        assert_eq!(job.failed, 0, "{job:#?}");
        (self.tier.received() - before, job.objects)
    }

    async fn quick_audit(&self) -> (usize, u64) {
        let (cluster, tier, deep, repair) = (&self.fixture.cluster, CLOUD, false, false);
        let (copies, count) = self
            .cost(cluster, JobSpec::Audit { tier, deep, repair })
            .await;
        let (sweep, _) = self.cost(cluster, JobSpec::Sweep { tier, repair }).await;
        (copies + sweep, count)
    }

    /// Deletes keys with one request, and waits for their tombstones.
    async fn delete_together(&self, keys: Range<usize>) {
        let object = |key| format!("<Object><Key>{key}</Key></Object>");
        let body = format!("<Delete>{}</Delete>", String::from_iter(keys.map(object)));
        let delete = call("POST", "/data").query("delete", "").body(body);
        self.fixture.client.send(delete).await.expect(200);
        settle(&self.fixture.cluster).await;
    }

    /// The name of the tombstone of a key's copy.
    async fn tombstone(&self, key: usize) -> String {
        let record = self.fixture.record(&key.to_string()).await;
        let name = &record.residency().copies[0].name;
        let (pack, slot) = name.split_at(name.len() - 3);
        format!("objects/{}/{pack}/{slot}.deleted", &pack[..2])
    }
}

#[tokio::test(start_paused = true)]
async fn a_quick_audit_and_a_recovery_take_ten_requests_per_pack_or_version_of_its_own() {
    for checksums in [true, false] {
        let cloud = Cloud::start(checksums, None).await;
        // The listings of the 256 folders, which an empty tier costs too.
        let (fixed, _) = cloud.quick_audit().await;
        let (unpacked, changed) = (2, 3);
        let limit = || fixed + 10 * (cloud.packs() + unpacked + changed);
        cloud.fill(&[&[300_000; 2][..], &[100; 298]].concat()).await;
        cloud.fixture.run(Migrate, CLOUD).await;
        let tags = "<Tagging><TagSet><Tag><Key>k</Key><Value>v</Value></Tag></TagSet></Tagging>";
        for path in ["/data/7", "/data/8"] {
            let tag = call("PUT", path).query("tagging", "").body(tags);
            cloud.fixture.client.send(tag).await.expect(200);
        }
        delete(&cloud, 9).await;
        settle(&cloud.fixture.cluster).await;

        let follower = cloud.fixture.cluster.successor().await;
        let owner = remotes::owner_of(&cloud.fixture.cluster.gateway.view().root());
        cloud.hand_to(&follower, |tier| tier.owner = owner).await;
        let (tier, dry_run) = (CLOUD, false);
        let recover = || cloud.cost(&follower, JobSpec::Recover { tier, dry_run });
        let (requests, objects) = recover().await;
        assert!(
            requests <= limit() && objects == 299,
            "{requests} {objects}"
        );

        // A second pack, whose keys lie between those of the first.
        for key in 300..400 {
            cloud.put(key, 100).await;
        }
        cloud.fixture.run(Migrate, CLOUD).await;
        let (requests, objects) = recover().await;
        assert!(
            requests <= limit() && objects == 100,
            "{requests} {objects}"
        );
        let (requests, objects) = cloud.quick_audit().await;
        assert!(
            requests <= limit() && objects == 399,
            "{requests} {objects}"
        );
        assert!(cloud.packs() <= 5, "{}", cloud.packs());
    }
}

#[tokio::test(start_paused = true)]
async fn premigrated_members_share_the_check_before_their_migration() {
    let cloud = Cloud::start(true, None).await;
    cloud.fill(&[100; 200]).await;
    cloud.fixture.run(Premigrate, CLOUD).await;
    let before = cloud.tier.received();
    assert_eq!(cloud.fixture.run(Migrate, CLOUD).await.objects, 200);
    let requests = cloud.tier.received() - before;
    assert!(requests <= 20, "{requests}");
}

#[tokio::test(start_paused = true)]
async fn a_shared_check_finds_what_was_damaged_after_an_audit() {
    for checksums in [true, false] {
        for fault in ["data", "index", "tombstone"] {
            let cloud = Cloud::start(checksums, None).await;
            cloud.fill(&[1000; 20]).await;
            cloud.fixture.run(Premigrate, CLOUD).await;
            cloud.quick_audit().await;
            if fault == "tombstone" {
                let name = cloud.tombstone(3).await;
                cloud.store().write(&name, Bytes::new()).await.unwrap();
            } else {
                cloud.tier.corrupt(&cloud.objects(fault)[0], 5000);
            }
            let (cluster, tier, deep, repair) = (&cloud.fixture.cluster, CLOUD, true, false);
            assert_eq!(cloud.fixture.run(Migrate, CLOUD).await.objects, 20);
            let audit = finished(cluster, JobSpec::Audit { tier, deep, repair }).await;
            assert_eq!((audit.objects, audit.failed), (20, 0), "{fault}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_audit_finds_the_one_member_that_has_a_tombstone_or_a_corrupt_manifest() {
    let cloud = Cloud::start(true, None).await;
    cloud.fill(&[1000; 20]).await;
    cloud.fixture.run(Migrate, CLOUD).await;
    let (cluster, tier, deep, repair) = (&cloud.fixture.cluster, CLOUD, false, false);
    let audit = || finished(cluster, JobSpec::Audit { tier, deep, repair });
    let (index, name) = (&cloud.objects("/index")[0], cloud.tombstone(3).await);
    cloud.tier.corrupt(index, 5000);
    assert_eq!(audit().await.failed, 1);
    cloud.tier.corrupt(index, 5000);
    cloud.store().write(&name, Bytes::new()).await.unwrap();
    assert_eq!(audit().await.failed, 1);
}

#[tokio::test(start_paused = true)]
async fn members_that_are_deleted_together_share_their_requests() {
    let cloud = Cloud::start(true, None).await;
    cloud.fill(&[100; 200]).await;
    cloud.fixture.run(Migrate, CLOUD).await;
    cloud.delete_together(0..200).await;
    let is_empty = || cloud.objects("").is_empty() && cloud.marks() == 0;
    cloud
        .pass_until("the pack is deleted", KEEP, is_empty)
        .await;
    let requests = ["HEAD objects/", "PUT objects/", "DELETE objects/"];
    let requests = requests.map(|start| cloud.tier.served(start, "").0);
    assert!(requests.iter().all(|count| *count < 10), "{requests:?}");
}

#[tokio::test(start_paused = true)]
async fn a_shared_tombstone_keeps_exactly_its_members_from_being_recovered() {
    let cloud = Cloud::start(true, None).await;
    cloud.fill(&[100; 20]).await;
    cloud.fixture.run(Migrate, CLOUD).await;
    let owner = remotes::owner_of(&cloud.fixture.cluster.gateway.view().root());
    let (tier, dry_run) = (CLOUD, false);
    let recover = || JobSpec::Recover { tier, dry_run };
    let early = cloud.fixture.cluster.successor().await;
    cloud
        .hand_to(&early, |tier| tier.owner = owner.clone())
        .await;
    assert_eq!(cloud.cost(&early, recover()).await.1, 20);

    cloud.delete_together(5..12).await;
    assert_eq!(cloud.objects(".deleted").len(), 1);
    assert_eq!(cloud.quick_audit().await.1, 13);
    let (deep, repair) = (false, false);
    let audit = finished(&early, JobSpec::Audit { tier, deep, repair }).await;
    assert_eq!(audit.failed, 7, "{audit:#?}");
    let late = cloud.fixture.cluster.successor().await;
    cloud.hand_to(&late, |tier| tier.owner = owner).await;
    assert_eq!(cloud.cost(&late, recover()).await.1, 13);
    finished(&early, recover()).await;
    for cluster in [early, late] {
        let (_, copies) = cloud
            .cost(&cluster, JobSpec::Audit { tier, deep, repair })
            .await;
        assert_eq!(copies, 13);
    }
}

#[tokio::test(start_paused = true)]
async fn members_share_the_downloads_of_a_read_back_and_of_a_deep_audit() {
    let cloud = Cloud::start(false, None).await;
    cloud.fill(&[1000; 200]).await;
    cloud.fixture.run(Premigrate, CLOUD).await;
    let before = cloud.tier.received();
    assert_eq!(cloud.fixture.run(Migrate, CLOUD).await.objects, 200);
    let requests = cloud.tier.received() - before;
    assert!(requests <= 20, "{requests}");
    let (cluster, tier, deep, repair) = (&cloud.fixture.cluster, CLOUD, true, false);
    let audit = || JobSpec::Audit { tier, deep, repair };
    let (requests, objects) = cloud.cost(cluster, audit()).await;
    assert!(requests <= 20 && objects == 200, "{requests} {objects}");
    cloud.tier.corrupt(&cloud.objects("/data")[0], 50_000);
    assert_eq!(finished(cluster, audit()).await.failed, 1);
}

#[tokio::test(start_paused = true)]
async fn a_throttled_pack_is_sent_again() {
    for end in ["/data", "/index"] {
        let cloud = Cloud::start(true, None).await;
        cloud.fill(&[100; 20]).await;
        cloud.tier.refuse("PUT objects/", end);
        let job = cloud.submit(Migrate).await;
        sleep(Duration::from_secs(8)).await;
        assert_eq!(cloud.packs(), 0);
        cloud.tier.stop_faults();
        let job = cloud
            .job_until(job, |job| job.state == JobState::Done)
            .await;
        assert_eq!(
            (job.objects, cloud.tier.served("PUT objects/", "").0),
            (20, 2)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_pack_fills_across_the_pages_of_a_scan() {
    let cloud = Cloud::start(true, None).await;
    cloud.fill(&[1; 2100]).await;
    cloud.fixture.run(Premigrate, CLOUD).await;
    // One in each page.
    for key in [0, 2, 999] {
        cloud.put(key, 100).await;
    }
    let before = cloud.packs();
    let job = cloud.fixture.run(Premigrate, CLOUD).await;
    assert_eq!((job.objects, job.scanned), (3, 2100));
    assert_eq!(cloud.packs(), before + 1);
}

#[tokio::test(start_paused = true)]
async fn a_trickle_under_a_rule_shares_a_pack() {
    let cloud = Cloud::start(true, None).await;
    let (mut policy, mut rule) = (Policy::default(), Rule::default());
    (rule.tier, rule.after_seconds) = (Some(CLOUD), Some(0));
    policy.set_rule("", rule).unwrap();
    let cluster = &cloud.fixture.cluster;
    cluster
        .edit(vec![policy.edit(cloud.fixture.bucket())])
        .await;
    cluster.run_jobs();
    for key in 0..6 {
        sleep(Duration::from_millis(2500)).await;
        cloud.put(key, 100).await;
    }
    let has_moved = async || !cloud.fixture.record("5").await.is_local();
    until("the last object migrates", has_moved).await;
    assert!(cloud.packs() <= 2, "{}", cloud.packs());
}

#[tokio::test(start_paused = true)]
async fn a_pack_is_rewritten_when_half_is_deleted_or_at_its_deadline() {
    let cloud = Cloud::start(true, None).await;
    let cluster = &cloud.fixture.cluster;
    let set = |days| cloud.hand_to(cluster, move |tier| tier.options.erase_days = Some(days));
    set(3650).await;
    cloud.fill(&[9000; 6]).await;
    cloud.fixture.run(Migrate, CLOUD).await;
    shorten_days(&cloud).await;
    let holds = |key| cloud.tier.holds(&body(key, 9000)[..100]);
    let stays = async |key| {
        delete(&cloud, key).await;
        cloud
            .pass_until("it is marked", KEEP, || cloud.marks() > 0)
            .await;
        sleep(Duration::from_secs(10)).await;
        // Each pass reads the table of the index.
        let looks = || cloud.tier.served("GET objects/", "/index").0;
        let (before, step) = (looks(), Duration::from_secs(1));
        cloud
            .pass_until("repacks pass", step, || looks() > before + 3)
            .await;
        holds(key)
    };
    assert!(stays(0).await);
    assert_eq!(cloud.tier.served("GET objects/", "/data"), (0, 0));
    delete(&cloud, 1).await;
    delete(&cloud, 2).await;
    let is_erased = || !holds(0) && !holds(2) && cloud.marks() == 0;
    cloud.pass_until("half is erased", KEEP, is_erased).await;
    assert!(stays(3).await);
    set(1).await;
    cloud
        .pass_until("the deadline passes", KEEP, || !holds(3))
        .await;
    assert!(cloud.is_intact(4, 9000).await && cloud.is_intact(5, 9000).await);
}

#[tokio::test(start_paused = true)]
async fn a_repack_takes_the_members_from_local_data() {
    for class in [None, Some("DEEP_ARCHIVE")] {
        let cloud = Cloud::start(true, class).await;
        let cluster = &cloud.fixture.cluster;
        cloud
            .hand_to(cluster, |tier| tier.options.minimum_days = Some(0))
            .await;
        let lens = [9000, 0, 70_000, 9000];
        cloud.fill(&lens).await;
        cloud.fixture.run(Premigrate, CLOUD).await;
        delete(&cloud, 0).await;
        cloud
            .pass_until("it is marked", KEEP, || cloud.marks() > 0)
            .await;
        shorten_days(&cloud).await;
        cloud
            .pass_until("it is erased", KEEP, || cloud.marks() == 0)
            .await;
        assert!(!cloud.tier.holds(&body(0, 9000)[..100]));
        assert_eq!(cloud.tier.served("GET objects/", "/data"), (0, 0));
        assert_eq!(cloud.tier.served("POST ", ""), (0, 0));
        cloud
            .store()
            .restore(&cloud.objects("/data")[0])
            .await
            .unwrap();
        cloud.tier.finish_restores();
        assert_eq!(cloud.audit(false).await, (0, 0));
        cloud.fixture.run(Migrate, CLOUD).await;
        for (key, len) in lens.into_iter().enumerate().skip(1) {
            assert!(cloud.is_intact(key, len).await, "{key}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_recovery_that_loses_its_lease_counts_each_copy_once() {
    let cloud = Cloud::start(true, None).await;
    cloud.fill(&[300_000; 30]).await;
    cloud.fixture.run(Migrate, CLOUD).await;
    let follower = cloud.fixture.cluster.successor().await;
    let owner = remotes::owner_of(&cloud.fixture.cluster.gateway.view().root());
    cloud.hand_to(&follower, |tier| tier.owner = owner).await;
    // The walk must outlast a renewal of its lease.
    let slow = QosPolicy {
        requests: Some(8),
        ..QosPolicy::default()
    };
    let edits = vec![DocumentEdit::put(BuiltIn::Jobs.key(), slow.body())];
    let expected = None;
    (follower.apply(RootCommand::EditDocuments { edits, expected })).await;
    sleep(Duration::from_secs(1)).await;

    let (tier, dry_run) = (CLOUD, false);
    let spec = JobSpec::Recover { tier, dry_run };
    let job = jobs::submit(&*follower.metadata, &Env::real(), spec).await;
    let job = job.unwrap();
    follower.run_jobs();
    let begun = follower.job_until(job, |job| job.objects > 0).await;
    assert!(begun.objects < 30, "{begun:?}");
    follower.kill_jobs();
    follower.metadata.advance(Duration::from_secs(20));
    follower.run_jobs();
    let done = follower.job_until(job, |job| job.state.has_ended()).await;
    assert_eq!((done.objects, done.bytes), (30, 30 * 300_000));
}

//! Offline classes, and the provider's checksums.

use std::time::Duration;

use enfilade_gateway::jobs::MoveAction::{Migrate, Premigrate, Recall};
use enfilade_gateway::jobs::{JobReport, JobSpec, JobState};
use enfilade_gateway::remotes::Price;
use enfilade_meta::api::work::Queue;

use super::audit::finished;
use super::cloud::{CLOUD, Cloud};
use super::fixture::{COLD, Options};

/// A member of a pack, one chunk, and two.
const LENS: [usize; 3] = [1000, 300_000, (16 << 20) + 1];

pub(super) const ARCHIVE: Option<&str> = Some("DEEP_ARCHIVE");

#[tokio::test(start_paused = true)]
async fn a_checksum_replaces_the_download_and_still_catches_damage() {
    let cloud = Cloud::start(true, None).await;
    cloud.fill(&[300_000; 8]).await;
    cloud.tier.garble(http::Method::PUT);
    let job = cloud.submit(Premigrate).await;
    cloud.job_until(job, |job| job.state.has_ended()).await;
    cloud.tier.stop_faults();
    let damaged = &cloud.objects(".0")[0];
    cloud.tier.corrupt(damaged, 5);
    cloud.fixture.run(Migrate, CLOUD).await;
    let downloads = |suffix| cloud.tier.served("GET objects/", suffix).0;
    assert_eq!(
        downloads(".0"),
        downloads(damaged.rsplit('/').next().unwrap())
    );
    let (before, tier, repair) = (downloads(".0"), CLOUD, false);
    let sample = finished(&cloud.fixture.cluster, JobSpec::Sample { tier, repair }).await;
    assert_eq!((sample.objects, sample.failed), (8, 0));
    assert!(downloads(".0") > before);
    for key in 0..8 {
        assert!(cloud.is_intact(key, 300_000).await);
    }
}

#[tokio::test(start_paused = true)]
async fn an_archive_is_audited_and_recovered_offline_and_recalled_through_a_crash() {
    for checksums in [true, false] {
        let cloud = Cloud::start(checksums, ARCHIVE).await;
        cloud.fill(&LENS).await;
        cloud.fixture.run(Premigrate, CLOUD).await;
        cloud.fixture.run(Migrate, CLOUD).await;
        for key in 0..3 {
            let refusal = cloud.fixture.client.get(&format!("/data/{key}")).await;
            assert_eq!(refusal.expect(403).elements("Code"), ["InvalidObjectState"]);
        }
        assert_eq!(cloud.audit(true).await, (0, 0));
        assert_eq!(cloud.tier.finish_restores(), 0, "nothing has asked for one");

        let job = cloud.submit(Recall).await;
        let waiting = cloud.job_until(job, |job| job.waiting == 3).await;
        assert_eq!((waiting.state, waiting.error), (JobState::Running, None));
        cloud.fixture.cluster.kill_jobs();
        cloud
            .fixture
            .cluster
            .metadata
            .advance(Duration::from_secs(20));
        assert_eq!(cloud.tier.finish_restores(), 4);
        cloud.fixture.cluster.run_jobs();
        let done = cloud.job_until(job, |job| job.state.has_ended()).await;
        assert_eq!((done.objects, done.failed, done.scanned), (3, 0, 3));
        assert_eq!(cloud.tier.served("POST objects/", "").0, 4);
        for (key, len) in LENS.into_iter().enumerate() {
            assert!(cloud.fixture.record(&key.to_string()).await.is_local());
            assert!(cloud.is_intact(key, len).await);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn empty_members_of_an_archived_pack_are_recalled_without_a_restore() {
    for checksums in [true, false] {
        let cloud = Cloud::start(checksums, ARCHIVE).await;
        cloud.fill(&[0, 0]).await;
        cloud.fixture.run(Migrate, CLOUD).await;
        assert_eq!(cloud.objects("/data").len(), 1);

        let job = cloud.submit(Recall).await;
        let done = cloud.job_until(job, |job| job.state.has_ended() || job.waiting > 0);
        let done = done.await;
        assert_eq!((done.objects, done.waiting, done.failed), (2, 0, 0));
        assert_eq!(cloud.tier.finish_restores(), 0);
        assert!(cloud.is_intact(0, 0).await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_recovery_needs_no_restore() {
    let cloud = Cloud::start(true, ARCHIVE).await;
    cloud.fill(&LENS[..2]).await;
    cloud.fixture.run(Migrate, CLOUD).await;
    cloud.fixture.cluster.kill_jobs();
    let (successor, tier, dry_run) = (cloud.fixture.cluster.successor().await, CLOUD, false);
    cloud.hand_to(&successor, |_| {}).await;
    let job = finished(&successor, JobSpec::Recover { tier, dry_run }).await;
    assert_eq!(
        (job.objects, job.failed, cloud.tier.finish_restores()),
        (2, 0, 0)
    );
}

#[tokio::test(start_paused = true)]
async fn a_restore_that_waits_for_the_provider_delays_no_other_and_is_no_failure() {
    let cloud = Cloud::start(false, None).await;
    cloud.fill(&[LENS[2], LENS[1]]).await;
    cloud.fixture.run(Migrate, CLOUD).await;
    // The provider's own rule has archived only the second chunk.
    cloud.tier.archive(&cloud.objects("-2.1")[0]);
    for key in ["0", "1"] {
        cloud.fixture.restore(key, "").await.expect(202);
    }
    let queue = JobSpec::Queue(Queue::Recalls).standing_id().unwrap();
    let is_left = |job: &JobReport| {
        job.backlog
            .is_some_and(|it| (it.entries, it.set_aside) == (1, 1))
    };
    let job = cloud.job_until(queue, is_left).await;
    assert_eq!((job.backlog.unwrap().failing, job.error), (0, None));
    assert!(cloud.fixture.record("1").await.is_local());
    assert_eq!(cloud.tier.finish_restores(), 1);
    cloud
        .job_until(queue, |job| job.backlog.unwrap().entries == 0)
        .await;
    assert!(cloud.fixture.record("0").await.is_local() && cloud.is_intact(0, LENS[2]).await);
}

#[tokio::test(start_paused = true)]
async fn an_online_copy_serves_reads_before_an_archived_one() {
    let cloud = Cloud::start(true, ARCHIVE).await;
    cloud.fill(&[1000]).await;
    cloud.fixture.run(Migrate, CLOUD).await;
    let spec = cloud.fixture.spec(Premigrate, COLD, Options::default());
    let finish = async {
        let is_finished = || cloud.tier.finish_restores() == 1;
        cloud
            .pass_until("a restore begins", Duration::ZERO, is_finished)
            .await;
        let is_copied = || !cloud.fixture.manifests(COLD).is_empty();
        cloud
            .pass_until("the copy exists", Duration::from_secs(1), is_copied)
            .await;
    };
    let (job, ()) = tokio::join!(cloud.fixture.cluster.job(spec), finish);
    assert_eq!(job.objects, 1);
    let before = cloud.tier.served("GET objects/", "");
    assert!(cloud.is_intact(0, 1000).await);
    assert_eq!(cloud.tier.served("GET objects/", ""), before);
}

#[tokio::test(start_paused = true)]
async fn a_dry_run_predicts_the_requests_and_bytes_of_the_real_one() {
    for (checksums, class) in [(true, None), (false, None), (false, ARCHIVE)] {
        let cloud = Cloud::start(checksums, class).await;
        let prices = [(Price::Write, 1_000_000_000)].into();
        cloud
            .hand_to(&cloud.fixture.cluster, |tier| tier.prices = prices)
            .await;
        cloud.fill(&LENS[1..]).await;
        let options = Options {
            dry_run: true,
            ..Options::default()
        };
        let bill = cloud
            .fixture
            .run_with(Migrate, CLOUD, options)
            .await
            .bill
            .unwrap();
        assert!(cloud.objects("").is_empty());
        cloud.fixture.run(Migrate, CLOUD).await;
        let [writes, reads, heads] =
            ["PUT", "GET", "HEAD"].map(|it| cloud.tier.served(&format!("{it} objects/"), ""));
        assert_eq!(bill.write_requests, writes.0 as u64);
        assert_eq!(bill.read_requests, (reads.0 + heads.0) as u64);
        assert!(
            bill.download_bytes.abs_diff(reads.1 as u64) < 2000,
            "{bill:?}"
        );
        assert_eq!(bill.minimum_days, class.map_or(0, |_| 180));
        assert_eq!(bill.cost.unwrap().once_micros, 1000 * bill.write_requests);
    }
}

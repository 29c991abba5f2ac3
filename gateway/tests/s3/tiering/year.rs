//! A year of one bucket on a cloud tier, whose server counts what it serves.

use std::collections::BTreeMap;
use std::time::Duration;

use enfilade_gateway::jobs::MoveAction::{Migrate, Recall};
use enfilade_gateway::jobs::{self, Bill, JobReport, JobSpec, JobState, MoveAction};
use enfilade_gateway::remotes::Price;
use enfilade_meta::api::MetadataClient as _;
use enfilade_meta::env::Env;
use enfilade_meta::testing::until;

use super::archives::ARCHIVE;
use super::audit::finished;
use super::bills::costs;
use super::cloud::{CLOUD, Cloud, body};
use super::fixture::{KEEP, Options};

const OBJECTS: usize = 400;

/// In billionths, of the order of a large provider's.
const PRICES: [(Price, u64); 7] = [
    (Price::Write, 5_000_000),
    (Price::Read, 400_000),
    (Price::Restore, 100_000_000),
    (Price::Download, 90_000_000),
    (Price::Retrieval, 20_000_000),
    (Price::Storage, 10_000_000),
    (Price::Restored, 23_000_000),
];

/// Mostly members of packs, and some objects of their own.
const fn len_of(key: usize) -> usize {
    match key % 40 {
        0 => 2_000_000,
        10 | 25 => 300_000,
        rest => 500 + 1500 * rest,
    }
}

fn money(bill: Bill) -> f64 {
    let cost = bill.cost.unwrap();
    (cost.once_micros + cost.minimum_micros) as f64
}

/// The requests for copies that the server has answered, and the bytes that it has sent.
fn served(cloud: &Cloud) -> (u64, u64) {
    let each =
        ["PUT", "POST", "GET", "HEAD"].map(|it| cloud.tier.served(&format!("{it} objects/"), ""));
    (each.iter().map(|it| it.0 as u64).sum(), each[2].1 as u64)
}

/// Runs a job after its dry run, and compares both with what the server has counted. Describes
/// the job if it has missed its estimate.
async fn run(
    cloud: &Cloud,
    action: MoveAction,
    prefix: &'static str,
    is_throttled: bool,
) -> Option<String> {
    let (fixture, cluster) = (&cloud.fixture, &cloud.fixture.cluster);
    let options = |dry_run| Options {
        prefix,
        dry_run,
        ..Options::default()
    };
    let estimate = fixture
        .run_with(action, CLOUD, options(true))
        .await
        .bill
        .unwrap();
    let (before, spec) = (served(cloud), fixture.spec(action, CLOUD, options(false)));
    let all_bytes = || cloud.tier.served("GET ", "").1 as u64;
    let puts = || cloud.tier.served("PUT objects/", "").0 as u64;
    let (all_before, puts_before) = (all_bytes(), puts());
    if is_throttled {
        match action {
            Recall => cloud.tier.refuse("GET objects/", ""),
            _ => cloud.tier.refuse("PUT objects/", "/data"),
        }
    }
    let job = jobs::submit(&*cluster.metadata, &Env::real(), spec)
        .await
        .unwrap();
    let recover = async {
        tokio::time::sleep(Duration::from_secs(if is_throttled { 3 } else { 0 })).await;
        cloud.tier.stop_faults();
    };
    let has_ended = |job: &JobReport| {
        cloud.tier.finish_restores();
        job.state.has_ended()
    };
    let (done, ()) = tokio::join!(cloud.job_until(job, has_ended), recover);
    assert_eq!((done.state, done.failed), (JobState::Done, 0));
    let (actual, after) = (costs(cloud, job).await.actual.unwrap(), served(cloud));
    let context =
        format!("{action:?} {prefix:?}: {estimate:?}, {actual:?}, {before:?} to {after:?}");
    // The job also counts its listings, and its requests for the marker and the description.
    // The server does not count listings. They are the writes without a PUT.
    let listed = 20_000 * (actual.write_requests - (puts() - puts_before));
    let requests = actual.write_requests + actual.read_requests + actual.restore_requests;
    assert!(requests >= after.0 - before.0, "{context}");
    assert!(
        (after.1 - before.1..=all_bytes() - all_before + listed).contains(&actual.download_bytes),
        "{context}"
    );
    let ratio = money(actual) / money(estimate);
    (!(0.8..=1.2).contains(&ratio)).then(|| format!("{ratio}: {context}"))
}

/// Lets a week pass, in which the queues delete the overwritten copies. Their requests would
/// otherwise count for the next job.
async fn pass_week(cloud: &Cloud) {
    let metadata = &cloud.fixture.cluster.metadata;
    let queued = std::cell::Cell::new(0);
    for step in std::iter::once(Duration::from_secs(7 * 86_400)).chain([KEEP; 20]) {
        let has_rested = async || {
            let before = served(cloud);
            tokio::time::sleep(Duration::from_millis(700)).await;
            let all = metadata.work().status().await.unwrap();
            let lens = all.iter().flat_map(|it| &it.queues).map(|it| it.len);
            queued.set(lens.sum::<u64>());
            before == served(cloud)
                && (all.iter()).all(|it| it.tasks.iter().all(|task| !task.is_leased(it.now)))
        };
        until("the jobs rest", has_rested).await;
        if step == KEEP && queued.get() == 0 {
            return;
        }
        metadata.advance(step);
    }
    panic!("{} entries stay queued", queued.get());
}

async fn year(class: Option<&str>) {
    let cloud = Cloud::start(true, class).await;
    cloud.tier.use_full_pages();
    let mut misses = Vec::new();
    let (cluster, client) = (&cloud.fixture.cluster, &cloud.fixture.client);
    cloud
        .hand_to(cluster, |tier| tier.prices = BTreeMap::from(PRICES))
        .await;
    cloud.fill(&Vec::from_iter((0..OBJECTS).map(len_of))).await;
    misses.extend(run(&cloud, Migrate, "", true).await);
    for week in 1..=52 {
        for key in (0..OBJECTS / 100).map(|index| (week * 37 + index * 101) % OBJECTS) {
            let path = format!("/data/{key}");
            client.put(&path, body(key, len_of(key))).await.expect(200);
        }
        pass_week(&cloud).await;
        misses.extend(run(&cloud, Migrate, "", false).await);
        match week {
            20 => misses.extend(run(&cloud, Recall, "1", true).await),
            45 => misses.extend(run(&cloud, Recall, "", true).await),
            _ => {}
        }
        if week % 13 == 0 {
            let (tier, deep, repair) = (CLOUD, false, false);
            let audit = finished(cluster, JobSpec::Audit { tier, deep, repair }).await;
            assert_eq!((audit.objects, audit.failed), (OBJECTS as u64, 0));
        }
    }
    // This only brings the bytes back. It costs less than its estimate in an archive, because the
    // server keeps restored copies for ever.
    run(&cloud, Recall, "", false).await;
    assert!(misses.is_empty(), "{}", misses.join("\n"));
    for key in 0..OBJECTS {
        assert!(cloud.is_intact(key, len_of(key)).await);
    }
}

#[tokio::test(start_paused = true)]
async fn each_job_of_a_year_costs_within_a_fifth_of_its_estimate() {
    year(None).await;
}

#[tokio::test(start_paused = true)]
async fn each_job_of_a_year_in_an_archive_costs_within_a_fifth_of_its_estimate() {
    year(ARCHIVE).await;
}

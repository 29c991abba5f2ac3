//! A recall pays once, and a job keeps to its estimate and its budget.

use std::time::Duration;

use enfilade_gateway::jobs::MoveAction::{Migrate, Premigrate, Recall};
use enfilade_gateway::jobs::{self, Bill, Control, Costs, JobSpec, JobState};
use enfilade_gateway::remotes::Price;
use enfilade_gateway::tiering::rules::{Policy, Rule};
use enfilade_meta::api::MetadataClient as _;
use enfilade_meta::api::heartbeat::{DriveHeartbeat, Heartbeat};
use enfilade_meta::api::work::JobId;
use enfilade_meta::env::Env;

use super::archives::ARCHIVE;
use super::audit::settle;
use super::budgets::is_still;
use super::cloud::{CLOUD, Cloud};
use super::fixture::{COLD, Options};
use super::packs::delete;
use crate::jobs::split;
use crate::support::client::call;

/// A tier at which a byte costs a millionth to download, and nothing else costs anything.
async fn priced(class: Option<&str>, lens: &[usize]) -> Cloud {
    let cloud = Cloud::start(true, class).await;
    let prices = [(Price::Download, 1000 << 30)].into();
    cloud
        .hand_to(&cloud.fixture.cluster, |tier| tier.prices = prices)
        .await;
    cloud.fill(lens).await;
    cloud.fixture.run(Migrate, CLOUD).await;
    cloud
}

pub(super) async fn costs(cloud: &Cloud, id: JobId) -> Costs {
    let cluster = &cloud.fixture.cluster;
    cluster.gateway.view().refresh().await.unwrap();
    let documents = cluster.gateway.view().documents();
    jobs::costs(&*cluster.metadata, &documents, id)
        .await
        .unwrap()
        .unwrap()
}

fn money(bill: Option<Bill>) -> u64 {
    bill.unwrap().cost.unwrap().once_micros
}

fn downloaded(cloud: &Cloud) -> u64 {
    cloud.tier.served("GET objects/", "").1 as u64
}

#[tokio::test(start_paused = true)]
async fn a_job_reports_what_the_provider_has_served_beside_its_estimate() {
    let cloud = priced(None, &[1000, 2000, 300_000, (40 << 20) + 1]).await;
    let before = downloaded(&cloud);
    let job = cloud.submit(Recall).await;
    cloud.job_until(job, |job| job.state.has_ended()).await;
    let (costs, served) = (costs(&cloud, job).await, downloaded(&cloud) - before);
    assert_eq!(money(costs.actual), served);
    assert!(
        money(costs.estimated).abs_diff(served) < 10_000,
        "{costs:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_budget_pauses_a_job_before_it_overspends_and_no_read() {
    const LEN: usize = 300_000;
    let cloud = priced(None, &[LEN; 40]).await;
    let (cluster, before) = (&cloud.fixture.cluster, downloaded(&cloud));
    let (spec, env) = (
        cloud.fixture.spec(Recall, CLOUD, Options::default()),
        Env::real(),
    );
    let budget = 25 * LEN as u64;
    let job = jobs::submit_within(&*cluster.metadata, &env, spec, Some(budget), Vec::new());
    let job = job.await.unwrap();
    let paused = cloud.job_until(job, is_still).await;
    assert_eq!(paused.state, JobState::Paused);
    assert!(paused.error.unwrap().contains("job budget"));
    let spent = downloaded(&cloud) - before;
    assert!(
        (budget - 2 * LEN as u64..=budget).contains(&spent),
        "{spent}"
    );
    assert_eq!(money(costs(&cloud, job).await.actual), spent);
    assert!(!cloud.fixture.record("9").await.is_local() && cloud.is_intact(9, LEN).await);

    // The estimate for all of them, and not a version more.
    let (documents, enough) = (
        cluster.gateway.view().documents(),
        40 * LEN as u64 + 100_000,
    );
    jobs::set_budget(&*cluster.metadata, &env, &documents, (job, Some(enough)))
        .await
        .unwrap();
    let done = cloud
        .job_until(job, |job| job.state.has_ended() || job.error.is_some())
        .await;
    assert_eq!((done.state, done.objects), (JobState::Done, 40));
}

#[tokio::test(start_paused = true)]
async fn a_budget_restores_no_more_than_it_can_download() {
    let cloud = priced(ARCHIVE, &[300_000; 20]).await;
    let cluster = &cloud.fixture.cluster;
    let (spec, env) = (
        cloud.fixture.spec(Recall, CLOUD, Options::default()),
        Env::real(),
    );
    let job = jobs::submit_within(&*cluster.metadata, &env, spec, Some(1_600_000), Vec::new());
    let job = job.await.unwrap();
    let control = async |change| {
        cluster.refresh().await;
        let documents = cluster.gateway.view().documents();
        jobs::control(&*cluster.metadata, &env, &documents, job, change)
            .await
            .unwrap();
    };
    cloud.job_until(job, |job| job.waiting > 0).await;
    // A new attempt remembers what the earlier restores will cost.
    control(Control::Pause).await;
    control(Control::Resume).await;
    cluster.metadata.advance(Duration::from_secs(3));
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(cloud.tier.finish_restores(), 5);
    for _ in 0..2 {
        let paused = cloud
            .job_until(job, |job| job.state == JobState::Paused)
            .await;
        assert_eq!((paused.objects, cloud.tier.finish_restores()), (5, 0));
        control(Control::Resume).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_budget_without_prices_pauses_its_job() {
    let cloud = priced(None, &[300_000]).await;
    let (cluster, before) = (&cloud.fixture.cluster, downloaded(&cloud));
    cloud.hand_to(cluster, |_| {}).await;
    let (spec, env) = (
        cloud.fixture.spec(Recall, CLOUD, Options::default()),
        Env::real(),
    );
    let job = jobs::submit_within(&*cluster.metadata, &env, spec, Some(1), Vec::new());
    let paused = cloud
        .job_until(job.await.unwrap(), |job| job.state != JobState::Running)
        .await;
    assert!(paused.error.unwrap().contains("no prices"));
    assert_eq!(downloaded(&cloud), before);
}

#[tokio::test(start_paused = true)]
async fn members_share_the_restore_and_the_download_of_their_pack() {
    let cloud = priced(ARCHIVE, &[2000; 200]).await;
    let packs = cloud.objects("/data").len();
    let options = Options {
        dry_run: true,
        ..Options::default()
    };
    let bill = cloud
        .fixture
        .run_with(Recall, CLOUD, options)
        .await
        .bill
        .unwrap();
    assert_eq!(bill.restore_requests, packs as u64);
    let requests = |method| cloud.tier.served(&format!("{method} objects/"), "/data").0;
    let (job, before) = (cloud.submit(Recall).await, requests("HEAD"));
    cloud.job_until(job, |job| job.waiting == 200).await;
    assert_eq!(cloud.tier.finish_restores(), packs);
    cloud.job_until(job, |job| job.state.has_ended()).await;
    let (gets, heads) = (requests("GET"), requests("HEAD") - before);
    assert!(
        gets <= 6 * packs && heads <= 6 * packs,
        "{gets} {heads} {packs}"
    );
    for key in 0..200 {
        assert!(cloud.is_intact(key, 2000).await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_rule_leaves_the_data_of_a_recall_until_that_has_ended() {
    let cloud = priced(None, &[300_000; 5]).await;
    let (cluster, before) = (&cloud.fixture.cluster, downloaded(&cloud));
    // One version keeps the job waiting.
    cloud.tier.archive(&cloud.objects(".0")[0]);
    let job = cloud.submit(Recall).await;
    cloud
        .job_until(job, |job| (job.waiting, job.objects) == (1, 4))
        .await;
    let (mut policy, bucket) = (Policy::default(), cloud.fixture.bucket());
    let rule = Rule {
        tier: Some(CLOUD),
        after_seconds: Some(0),
        ..Rule::default()
    };
    policy.set_rule("", rule).unwrap();
    let pass = JobSpec::Rules {
        bucket,
        prefix: String::new(),
        rules: None,
        dry_run: false,
    };
    let (env, edits) = (Env::real(), vec![policy.edit(bucket)]);
    let pass = jobs::submit_with(&*cluster.metadata, &env, pass, edits).await;
    let pass = cloud
        .job_until(pass.unwrap(), |job| job.state.has_ended())
        .await;
    assert_eq!((pass.objects, pass.skipped), (0, 4));
    assert_eq!(cloud.tier.finish_restores(), 1);
    let done = cloud.job_until(job, |job| job.state.has_ended()).await;
    assert!(done.warnings.concat().contains("tier pin"), "{done:?}");
    assert_eq!(
        (done.objects, (downloaded(&cloud) - before) / 300_000),
        (5, 5)
    );
}

#[tokio::test(start_paused = true)]
async fn an_archive_replaces_a_failing_online_copy_only_after_a_day_or_on_request() {
    for is_requested in [false, true] {
        let cloud = Cloud::start(true, ARCHIVE).await;
        cloud.fill(&[300_000]).await;
        cloud.fixture.run(Premigrate, CLOUD).await;
        cloud.fixture.run(Migrate, COLD).await;
        let (cluster, folder) = (&cloud.fixture.cluster, cloud.fixture.root(COLD));
        std::fs::rename(&folder, folder.with_extension("away")).unwrap();
        let from = if is_requested { CLOUD } else { COLD };
        let (spec, env) = (
            cloud.fixture.spec(Recall, from, Options::default()),
            Env::real(),
        );
        let job = jobs::submit(&*cluster.metadata, &env, spec).await.unwrap();
        if !is_requested {
            cloud.job_until(job, |job| job.error.is_some()).await;
            for _ in 0..4 {
                cluster.metadata.advance(Duration::from_secs(30));
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            assert_eq!(cloud.tier.finish_restores(), 0);
            cluster
                .edit(vec![jobs::set_day(Duration::from_secs(2)).unwrap()])
                .await;
        }
        cloud.job_until(job, |job| job.waiting == 1).await;
        assert_eq!(cloud.tier.finish_restores(), 1);
        cloud.job_until(job, |job| job.state.has_ended()).await;
        assert!(cloud.is_intact(0, 300_000).await);
    }
}

#[tokio::test(start_paused = true)]
async fn clients_see_an_offline_class_if_the_tier_shows_it() {
    let cloud = priced(ARCHIVE, &[1000]).await;
    for (shows, class) in [(false, "CLOUD"), (true, "DEEP_ARCHIVE")] {
        let cluster = &cloud.fixture.cluster;
        cloud
            .hand_to(cluster, |tier| tier.options.shows_offline = shows)
            .await;
        cluster.gateway.view().refresh().await.unwrap();
        let listed = cloud.fixture.client.get("/data").await;
        assert_eq!(listed.expect(200).elements("StorageClass"), [class]);
    }
}

/// Sends a heartbeat by which the cluster has room for `bytes` more.
async fn report_room(cloud: &Cloud, bytes: u64) {
    let cluster = &cloud.fixture.cluster;
    let root = cluster.gateway.view().root();
    let drive = root.topology.drives.values().next().unwrap();
    let used = 900_000_000 - (bytes + 1000) / root.profile.unwrap().k() as u64;
    let beat = Heartbeat {
        cluster: root.cluster,
        incarnation: root.incarnation,
        enclosure: drive.enclosure,
        drives: vec![DriveHeartbeat::new(
            drive.id,
            drive.state,
            1_000_000_000,
            used,
        )],
        shards: Vec::new(),
        leaves: false,
    };
    cluster.metadata.heartbeat(beat).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_tasks_of_a_gateway_do_not_take_the_same_room() {
    const LEN: u64 = 300_000;
    let cloud = priced(None, &[LEN as usize; 10]).await;
    let (cluster, before) = (&cloud.fixture.cluster, downloaded(&cloud));
    split(cluster, "data", "5").await;
    report_room(&cloud, 4 * LEN).await;
    let job = cloud.submit(Recall).await;
    let is_blocked = |job: &jobs::JobReport| {
        let blocked = job.tasks.iter().filter(|task| task.error.is_some());
        blocked.count() == 2
    };
    cloud.job_until(job, is_blocked).await;
    assert_eq!((downloaded(&cloud) - before) / LEN, 4);
}

#[tokio::test(start_paused = true)]
async fn a_recall_restores_and_downloads_only_what_fits() {
    const LEN: u64 = 300_000;
    let cloud = priced(ARCHIVE, &[LEN as usize; 10]).await;
    let before = downloaded(&cloud);
    report_room(&cloud, 4 * LEN).await;
    let options = Options {
        dry_run: true,
        ..Options::default()
    };
    let preview = cloud.fixture.run_with(Recall, CLOUD, options).await;
    assert!(
        preview.warnings.concat().contains("wait for space"),
        "{preview:?}"
    );
    let job = cloud.submit(Recall).await;
    let blocked = cloud.job_until(job, |job| job.error.is_some()).await;
    assert!(blocked.error.unwrap().contains("waiting for space"));
    assert_eq!(
        (cloud.tier.finish_restores(), downloaded(&cloud)),
        (4, before)
    );
    report_room(&cloud, 100 * LEN).await;
    let has_ended = |job: &jobs::JobReport| {
        cloud.tier.finish_restores();
        job.state.has_ended()
    };
    assert_eq!(cloud.job_until(job, has_ended).await.objects, 10);
    assert_eq!((downloaded(&cloud) - before) / LEN, 10);
}

#[tokio::test(start_paused = true)]
async fn the_estimate_knows_that_the_versions_of_a_key_share_no_pack() {
    let cloud = Cloud::start(true, None).await;
    let status = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    let enable = call("PUT", "/data").query("versioning", "").body(status);
    cloud.fixture.client.send(enable).await.expect(200);
    for _ in 0..4 {
        cloud.fill(&[1000; 3]).await;
    }
    let options = Options {
        dry_run: true,
        ..Options::default()
    };
    let preview = cloud.fixture.run_with(Premigrate, CLOUD, options).await;
    assert_eq!(preview.bill.unwrap().write_requests, 2 * 4);
    cloud.fixture.run(Premigrate, CLOUD).await;
    assert!(cloud.objects("/data").len() >= 4);
}

#[tokio::test(start_paused = true)]
async fn the_estimate_and_the_budget_count_the_gaps_that_deleted_members_leave() {
    // A short gap is downloaded, and a long one costs another request.
    for (len, price) in [(1000, Price::Download), (10_000, Price::Read)] {
        let cloud = Cloud::start(true, None).await;
        let cluster = &cloud.fixture.cluster;
        let prices = [(price, 1000 << 30)].into();
        cloud.hand_to(cluster, |tier| tier.prices = prices).await;
        cloud.fill(&[len; 60]).await;
        cloud.fixture.run(Migrate, CLOUD).await;
        for key in 0..60 {
            let record = cloud.fixture.record(&key.to_string()).await;
            if record.residency().copies[0]
                .name
                .ends_with(['1', '2', '5', '8'])
            {
                delete(&cloud, key).await;
            }
        }
        settle(cluster).await;
        let options = Options {
            dry_run: true,
            ..Options::default()
        };
        let preview = cloud.fixture.run_with(Recall, CLOUD, options).await;
        let estimate = money(preview.bill);

        let spec = cloud.fixture.spec(Recall, CLOUD, Options::default());
        let (metadata, env, low) = (&*cluster.metadata, Env::real(), estimate * 8 / 10);
        let job = jobs::submit_within(metadata, &env, spec, Some(low), Vec::new());
        let job = job.await.unwrap();
        assert_eq!(cloud.job_until(job, is_still).await.state, JobState::Paused);
        let first = money(costs(&cloud, job).await.actual);
        assert!(first <= low, "{first} of {low}");

        let documents = cluster.gateway.view().documents();
        let raised = jobs::set_budget(metadata, &env, &documents, (job, None));
        raised.await.unwrap();
        cloud.job_until(job, |job| job.state.has_ended()).await;
        let actual = money(costs(&cloud, job).await.actual) - first;
        assert!(
            actual.abs_diff(estimate) < estimate / 20,
            "{actual} for {estimate}"
        );
    }
}

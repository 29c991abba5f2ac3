//! A budget holds for all tasks of a job together, whoever runs them.

use std::time::Duration;

use enfilade_gateway::jobs::MoveAction::{self, Migrate, Premigrate, Recall};
use enfilade_gateway::jobs::TaskPhase;
use enfilade_gateway::jobs::{self, JobReport, JobState};
use enfilade_gateway::remotes::Price;
use enfilade_meta::api::MetadataClient as _;
use enfilade_meta::api::work::{JobId, TaskOp};
use enfilade_meta::env::Env;
use enfilade_placement::PartitionId;

use super::bills::costs;
use super::cloud::{CLOUD, Cloud};
use super::fixture::Options;
use crate::jobs::{split, split_during_write};

/// The price of a request, in millionths.
const REQUEST: u64 = 1_000_000;

/// A tier that charges only for one kind of request.
async fn charging(price: Price, lens: &[usize]) -> Cloud {
    let cloud = Cloud::start(true, None).await;
    let prices = [(price, 1_000_000 * REQUEST)].into();
    cloud
        .hand_to(&cloud.fixture.cluster, |tier| tier.prices = prices)
        .await;
    cloud.fill(lens).await;
    cloud
}

async fn submit(cloud: &Cloud, action: MoveAction, requests: u64) -> JobId {
    let spec = cloud.fixture.spec(action, CLOUD, Options::default());
    let (metadata, env) = (&*cloud.fixture.cluster.metadata, Env::real());
    let job = jobs::submit_within(metadata, &env, spec, Some(requests * REQUEST), Vec::new());
    job.await.unwrap()
}

async fn raise(cloud: &Cloud, job: JobId, requests: u64) {
    let cluster = &cloud.fixture.cluster;
    cluster.refresh().await;
    let (documents, budget) = (cluster.gateway.view().documents(), requests * REQUEST);
    let (metadata, env) = (&*cluster.metadata, Env::real());
    let raised = jobs::set_budget(metadata, &env, &documents, (job, Some(budget)));
    raised.await.unwrap();
}

pub(super) fn is_still(job: &JobReport) -> bool {
    job.state != JobState::Running
        && job
            .tasks
            .iter()
            .all(|task| task.state != TaskPhase::Running)
}

#[tokio::test(start_paused = true)]
async fn a_budget_holds_across_partitions_splits_and_a_crash() {
    const LEN: usize = 300_000;
    let cloud = charging(Price::Read, &[LEN; 30]).await;
    cloud.fixture.run(Migrate, CLOUD).await;
    let cluster = &cloud.fixture.cluster;
    let earlier = cloud.tier.served("GET objects/", "").0;
    let downloads = || (cloud.tier.served("GET objects/", "").0 - earlier) as u64;
    let pauses_within = async |job, budget| {
        let job = cloud.job_until(job, is_still).await;
        let served = downloads();
        assert!(served <= budget, "{served} of {budget}: {job:?}");
        assert_eq!(job.state, JobState::Paused);
    };

    // The split ends the lease before the task has stored what it has spent.
    let job = split_during_write(cluster, ("data", "24"), submit(&cloud, Recall, 8)).await;
    pauses_within(job, 8).await;
    split(cluster, "data", "16").await;
    let before = downloads();
    raise(&cloud, job, 16).await;
    cloud.job_until(job, |_| downloads() > before).await;
    cluster.kill_jobs();
    cluster.metadata.advance(Duration::from_secs(20));
    cluster.run_jobs();
    pauses_within(job, 16).await;
    raise(&cloud, job, 24).await;
    pauses_within(job, 24).await;

    raise(&cloud, job, 60).await;
    let has_stopped = |job: &JobReport| job.state != JobState::Running;
    let done = cloud.job_until(job, has_stopped).await;
    assert_eq!((done.state, done.failed), (JobState::Done, 0), "{done:?}");
    assert_eq!(cluster.gateway.view().root().partitions.len(), 3);
    for key in 0..30 {
        assert!(cloud.fixture.record(&key.to_string()).await.is_local());
        assert!(cloud.is_intact(key, LEN).await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_second_division_keeps_what_the_first_slices_have_spent() {
    let cloud = charging(Price::Write, &[64 << 20; 2]).await;
    let (cluster, job) = (
        &cloud.fixture.cluster,
        submit(&cloud, Premigrate, 100).await,
    );
    // The job's first slice is done, and has spent the whole budget.
    let money = u128::from(100 * REQUEST) << 40;
    let claim = TaskOp::Claim {
        holder: "earlier".to_owned(),
        lease_ms: 10_000,
        fence: 0,
        restart: false,
    };
    let finish = TaskOp::Advance {
        fence: 1,
        lease_ms: 0,
        cursor: None,
        state: format!(r#"{{"spent":{{"money":[{money},0,0]}}}}"#).into(),
        done: true,
        ack: None,
    };
    let (work, slice) = (cluster.metadata.work(), JobId(job.0 | 1 << 49));
    for op in [claim, finish] {
        let outcome = work.task(PartitionId::new(1), slice, op).await;
        outcome.unwrap().unwrap();
    }
    cluster.run_jobs();
    let report = cloud.job_until(job, is_still).await;
    assert_eq!(
        (report.state, cloud.objects("")),
        (JobState::Paused, vec![])
    );
    let status = work.partition_status(PartitionId::new(1)).await.unwrap();
    assert!(status.task(slice).unwrap().fence > 1, "it was not divided");
    let actual = costs(&cloud, job).await.actual.unwrap();
    assert_eq!(actual.cost.unwrap().once_micros, 100 * REQUEST);
}

//! Tiers that are down, or have lost or altered their data.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use enfilade_gateway::jobs;
use enfilade_gateway::jobs::MoveAction::{Migrate, Premigrate, Recall};
use enfilade_meta::api::residency::CopyState;
use enfilade_meta::api::root::RootCommand;
use enfilade_meta::env::Env;
use enfilade_meta::testing::Turn;
use enfilade_placement::{EnclosureId, EnclosureState};
use tokio::sync::Barrier;

use super::fixture::{COLD, DEEP, Fixture, Options, flip_byte};
use crate::encryption::fixture::{FRAME, noise};
use crate::support::client::call;

const LEN: usize = 4 * FRAME;

async fn with_object() -> Fixture {
    let fixture = Fixture::start().await;
    fixture
        .client
        .put("/data/key", noise(LEN, 1))
        .await
        .expect(200);
    fixture
}

async fn assert_intact(fixture: &Fixture) {
    assert!(fixture.client.get("/data/key").await.expect(200).body == noise(LEN, 1));
}

#[tokio::test(start_paused = true)]
async fn a_tier_that_is_down_fails_only_reads_of_its_data() {
    let fixture = with_object().await;
    fixture.run(Migrate, COLD).await;
    let (client, root) = (&fixture.client, fixture.root(COLD));
    let while_down = async || {
        let refusal = client
            .get("/data/key")
            .await
            .refused(503, "ServiceUnavailable");
        assert!(!refusal.text().contains(root.to_str().unwrap()));
        let copy = call("PUT", "/data/copy").header("x-amz-copy-source", "/data/key");
        client.send(copy).await.refused(503, "ServiceUnavailable");
        client.head("/data/key").await.expect(200);
        assert_eq!(client.get("/data").await.elements("Key"), ["key"]);
    };
    fixture.unmounted(COLD, while_down).await;
    assert_intact(&fixture).await;
}

#[tokio::test(start_paused = true)]
async fn a_migration_keeps_local_data_until_its_tier_returns() {
    for is_premigrated in [false, true] {
        let fixture = with_object().await;
        if is_premigrated {
            fixture.run(Premigrate, COLD).await;
        }
        let (cluster, mut id) = (&fixture.cluster, None);
        let while_down = async || {
            let spec = fixture.spec(Migrate, COLD, Options::default());
            let job = jobs::submit(&*cluster.metadata, &Env::real(), spec)
                .await
                .unwrap();
            cluster.run_jobs();
            cluster.job_until(job, |job| job.error.is_some()).await;
            assert!(fixture.record("key").await.is_local());
            id = Some(job);
        };
        fixture.unmounted(COLD, while_down).await;
        let has_ended = |job: &jobs::JobReport| {
            fixture.tick();
            job.state.has_ended()
        };
        assert_eq!(cluster.job_until(id.unwrap(), has_ended).await.failed, 0);
        assert!(!fixture.record("key").await.is_local());
        assert_intact(&fixture).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_damaged_copy_gives_503_and_is_never_recalled() {
    let fixture = with_object().await;
    fixture.run(Migrate, COLD).await;
    let chunk = fixture.files(COLD, ".0").remove(0);
    let good = fs::read(&chunk).unwrap();
    let damages: [&dyn Fn(); 3] = [
        &|| flip_byte(&chunk, 3 * FRAME + 100),
        &|| fs::write(&chunk, &good[..FRAME]).unwrap(),
        &|| fs::remove_file(&chunk).unwrap(),
    ];
    for damage in damages {
        damage();
        let last = call("GET", "/data/key").header("range", "bytes=-10");
        let refusal = fixture
            .client
            .send(last)
            .await
            .refused(503, "ServiceUnavailable");
        assert!(refusal.text().contains("damaged"), "{}", refusal.text());
        let options = Options {
            drop_remote: true,
            ..Options::default()
        };
        assert_eq!(fixture.run_with(Recall, COLD, options).await.failed, 1);
        let record = fixture.record("key").await;
        assert!(!record.is_local() && record.residency().copies.len() == 1);
    }
    fs::write(&chunk, good).unwrap();
    assert_intact(&fixture).await;
}

#[tokio::test(start_paused = true)]
async fn a_read_continues_from_another_copy() {
    let fixture = with_object().await;
    fixture.run(Migrate, COLD).await;
    fixture.run(Premigrate, DEEP).await;
    flip_byte(&fixture.files(COLD, ".0")[0], 2 * FRAME + 100);
    flip_byte(&fixture.files(DEEP, ".0")[0], 100);
    assert_intact(&fixture).await;
}

#[tokio::test(start_paused = true)]
async fn a_copy_that_decayed_since_premigration_is_replaced_before_local_data_goes() {
    let fixture = with_object().await;
    fixture.run(Premigrate, COLD).await;
    let decayed = fixture.files(COLD, ".0").remove(0);
    flip_byte(&decayed, LEN);
    fixture.run(Migrate, COLD).await;
    fixture.collect_garbage(COLD, 2).await;
    assert!(!decayed.exists());
    assert_intact(&fixture).await;

    fixture.run(Recall, COLD).await;
    fs::remove_file(&fixture.files(COLD, ".json")[0]).unwrap();
    fixture.run(Migrate, COLD).await;
    assert_eq!(fixture.manifests(COLD)[0]["key"], "key");
}

#[tokio::test(start_paused = true)]
async fn concurrent_jobs_leave_one_copy_of_each_version() {
    let fixture = Fixture::start().await;
    for seed in 0..8 {
        let path = format!("/data/{seed}");
        fixture
            .client
            .put(&path, noise(LEN, seed))
            .await
            .expect(200);
    }
    let (migrate, premigrate) = (fixture.run(Migrate, COLD), fixture.run(Premigrate, COLD));
    tokio::join!(migrate, premigrate, fixture.run(Migrate, COLD));
    fixture.collect_garbage(COLD, 16).await;
    tokio::join!(fixture.run(Recall, COLD), fixture.run(Recall, COLD));
    for seed in 0..8 {
        let record = fixture.record(&seed.to_string()).await;
        let states: Vec<_> = record
            .residency()
            .copies
            .iter()
            .map(|it| it.state)
            .collect();
        assert!(record.is_local() && states == [CopyState::Verified]);
        assert!(fixture.client.get(&format!("/data/{seed}")).await.body == noise(LEN, seed));
    }
}

#[tokio::test(start_paused = true)]
async fn a_remote_copy_stays_while_an_enclosure_is_silent_or_suspect() {
    for is_suspect in [false, true] {
        let fixture = with_object().await;
        fixture.run(Premigrate, COLD).await;
        let (cluster, id) = (&fixture.cluster, EnclosureId::new(6));
        let judge = |state| RootCommand::SetEnclosure { id, state };
        match is_suspect {
            true => cluster.apply(judge(EnclosureState::Suspect)).await,
            false => cluster.nodes.at(6).stop(),
        }
        let options = Options {
            drop_remote: true,
            ..Options::default()
        };
        let (spec, env) = (fixture.spec(Recall, COLD, options), Env::real());
        let job = jobs::submit(&*cluster.metadata, &env, spec).await.unwrap();
        cluster.run_jobs();
        let error = cluster
            .job_until(job, |job| job.error.is_some())
            .await
            .error;
        assert!(error.unwrap().contains("the remote copy stays"));
        assert_eq!(fixture.record("key").await.residency().copies.len(), 1);

        match is_suspect {
            true => cluster.apply(judge(EnclosureState::Up)).await,
            false => cluster.nodes.at(6).start(),
        }
        let has_ended = |job: &jobs::JobReport| {
            fixture.tick();
            job.state.has_ended()
        };
        assert_eq!(cluster.job_until(job, has_ended).await.failed, 0);
        assert!(fixture.record("key").await.residency().copies.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn the_description_of_another_bucket_with_the_same_id_is_never_replaced() {
    let description = |fixture: &Fixture| {
        let mut files = fs::read_dir(fixture.root(COLD).join("buckets")).unwrap();
        files.next().unwrap().unwrap().path()
    };
    let original = with_object().await;
    original.run(Migrate, COLD).await;
    let file = description(&original);
    let before = fs::read(&file).unwrap();

    // The same cluster id, bucket id and name, but a later creation time.
    let copy = with_object().await;
    let folder = copy.root(COLD).join("buckets");
    fs::create_dir_all(&folder).unwrap();
    fs::write(folder.join(file.file_name().unwrap()), &before).unwrap();
    let job = copy.run_with(Migrate, COLD, Options::default()).await;
    assert_eq!(job.failed, 1);
    assert!(format!("{job:?}").contains("belongs to another bucket"));
    assert_eq!(fs::read(description(&copy)).unwrap(), before);
    assert!(copy.record("key").await.is_local() && copy.manifests(COLD).is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_crash_after_any_step_of_a_move_between_tiers_leaves_no_copy_on_the_first() {
    for steps in 1..=3 {
        let fixture = with_object().await;
        fixture.run(Migrate, COLD).await;
        let cluster = &fixture.cluster;
        let barrier = Arc::new(Barrier::new(2));
        let held = || Turn::Held(Arc::clone(&barrier));
        cluster.metadata.next((0..=steps).map(|_| held()));
        let spec = fixture.spec(Migrate, DEEP, Options::default());
        let job = jobs::submit(&*cluster.metadata, &Env::real(), spec).await;
        let job = job.unwrap();
        for _ in 0..2 * steps {
            barrier.wait().await;
        }
        tokio::select! {
            _ = barrier.wait() => {
                cluster.kill_jobs();
                cluster.metadata.advance(Duration::from_secs(60));
                cluster.run_jobs();
            }
            _ = cluster.job_until(job, |job| job.state.has_ended()) => {}
        }
        let has_ended = |job: &jobs::JobReport| {
            fixture.tick();
            job.state.has_ended()
        };
        assert_eq!(cluster.job_until(job, has_ended).await.failed, 0);
        let record = fixture.record("key").await;
        let tiers = record.residency().copies.iter().map(|copy| copy.remote);
        assert_eq!(tiers.collect::<Vec<_>>(), [DEEP], "after {steps} steps");
        assert_intact(&fixture).await;
    }
}

//! Uploads and reads while one tier throttles or is down.

use std::sync::{Arc, Mutex};

use enfilade_gateway::jobs;
use enfilade_gateway::jobs::MoveAction::{Migrate, Premigrate};
use enfilade_gateway::tiering::rules::{Policy, Rule};
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::env::Env;
use enfilade_meta::testing::until;
use enfilade_remote::Credentials;
use enfilade_remote::mock::{MockServer, error};

use super::fixture::{COLD, DEEP, Fixture, Options};
use crate::encryption::fixture::noise;

const EAST: RemoteId = RemoteId(3);
const WEST: RemoteId = RemoteId(4);

/// Three chunks.
const LARGE: usize = 33 << 20;

/// Requests are written as `METHOD PATH`.
#[derive(Default)]
struct Script {
    /// The start and end of requests to refuse, and how many more.
    refusals: Vec<(&'static str, &'static str, usize)>,
    refused: Vec<String>,
    served: Vec<String>,
}

/// A server with the tiers `EAST` and `WEST`.
struct Cloud {
    script: Arc<Mutex<Script>>,
    _server: MockServer,
}

impl Cloud {
    async fn of(fixture: &Fixture) -> Self {
        let script = Arc::new(Mutex::new(Script::default()));
        let shared = Arc::clone(&script);
        let server = MockServer::bucket("cloud", move |request| {
            let line = format!("{} {}", request.method(), request.uri().path());
            let mut script = shared.lock().unwrap();
            for (start, end, left) in &mut script.refusals {
                if line.starts_with(*start) && line.ends_with(*end) && *left > 0 {
                    *left -= 1;
                    script.refused.push(line);
                    return Some(error(503, "SlowDown"));
                }
            }
            script.served.push(line);
            None
        });
        let server = server.await;
        let keys = Credentials::Keys {
            access_key: "access".to_owned(),
            secret_key: "secret".to_owned(),
        };
        for tier in [(EAST, "EAST"), (WEST, "WEST")] {
            let location = format!("s3://cloud/{}", tier.1);
            fixture.add_tier(tier, &location, &server.url, &keys).await;
        }
        Self {
            script,
            _server: server,
        }
    }

    fn refuse(&self, start: &'static str, end: &'static str, count: usize) {
        let mut script = self.script.lock().unwrap();
        script.refusals.push((start, end, count));
    }

    fn refused(&self, start: &str) -> usize {
        let script = self.script.lock().unwrap();
        let lines = script.refused.iter();
        lines.filter(|line| line.starts_with(start)).count()
    }

    fn served(&self, start: &str) -> usize {
        let script = self.script.lock().unwrap();
        let lines = script.served.iter();
        lines.filter(|line| line.starts_with(start)).count()
    }
}

const WRITE: &str = "PUT /cloud/EAST/objects/";
const READ: &str = "GET /cloud/EAST/objects/";

#[tokio::test(start_paused = true)]
async fn throttling_at_any_step_of_an_upload_repeats_nothing_that_has_arrived() {
    let (fixture, body) = (Fixture::start().await, noise(LARGE, 1));
    let cloud = Cloud::of(&fixture).await;
    let put = fixture.client.put("/data/key", body.clone());
    put.await.expect(200);
    // One more than the attempts of a request.
    for (start, end) in [(WRITE, ".1"), (READ, ".0"), (WRITE, ".2"), (WRITE, ".json")] {
        cloud.refuse(start, end, 5);
    }
    let spec = fixture.spec(Migrate, EAST, Options::default());
    let job = jobs::submit(&*fixture.cluster.metadata, &Env::real(), spec).await;
    fixture.cluster.run_jobs();
    let is_over = |job: &jobs::JobReport| job.state.has_ended() || job.error.is_some();
    let job = fixture.cluster.job_until(job.unwrap(), is_over).await;
    assert_eq!((job.objects, job.error), (1, None));
    assert_eq!((cloud.refused(""), cloud.served(WRITE)), (20, 4));
    assert!(!fixture.record("key").await.is_local());
    assert!(fixture.client.get("/data/key").await.expect(200).body == body);
}

#[tokio::test(start_paused = true)]
async fn a_tier_that_is_down_keeps_no_version_from_its_other_tier() {
    for (down, healthy) in [(COLD, DEEP), (DEEP, COLD)] {
        let fixture = Fixture::start().await;
        let (mut policy, mut rule) = (Policy::default(), Rule::default());
        (rule.local, rule.copies) = (true, vec![COLD, DEEP]);
        policy.set_rule("", rule).unwrap();
        (fixture.cluster.edit(vec![policy.edit(fixture.bucket())])).await;
        let until_copied = async |tier| {
            until("the tier has its copy", async || {
                fixture.tick();
                fixture.manifests(tier).len() == 1
            })
            .await;
        };
        let while_down = async || {
            let put = fixture.client.put("/data/key", noise(1000, 1));
            put.await.expect(200);
            fixture.cluster.run_jobs();
            until_copied(healthy).await;
        };
        fixture.unmounted(down, while_down).await;
        until_copied(down).await;
    }
}

#[tokio::test(start_paused = true)]
async fn reads_avoid_the_tier_that_has_just_failed() {
    let mut refused = 0;
    for down in ["GET /cloud/EAST/", "GET /cloud/WEST/"] {
        let (fixture, body) = (Fixture::start().await, noise(1000, 1));
        let cloud = Cloud::of(&fixture).await;
        let put = fixture.client.put("/data/key", body.clone());
        put.await.expect(200);
        fixture.run(Migrate, EAST).await;
        fixture.run(Premigrate, WEST).await;
        cloud.refuse(down, "", usize::MAX);
        let read = async || {
            assert!(fixture.client.get("/data/key").await.expect(200).body == body);
            cloud.refused(&format!("{down}objects/"))
        };
        let first = read().await;
        assert_eq!(read().await, first);
        refused += first;
    }
    assert!(refused > 0, "no read met the tier that was down");
}

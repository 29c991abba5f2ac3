//! A cluster with a tier on an S3 server that has checksums, archives and faults.

use std::time::Duration;

use bytes::Bytes;
use enfilade_gateway::jobs::TaskPhase;
use enfilade_gateway::jobs::{self, JobReport, JobSpec, MoveAction};
use enfilade_gateway::remotes::{self, Remote, RemoteKind};
use enfilade_meta::api::MetadataClient as _;
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::work::JobId;
use enfilade_meta::env::Env;
use enfilade_meta::testing::{pace, until};
use enfilade_remote::mock::{MockBucket, MockServer};
use enfilade_remote::{Checksum, Credentials, Endpoint, Location, Marker};
use futures::future::join_all;

use super::fixture::{Fixture, KEEP, Options};
use crate::encryption::fixture::noise;
use crate::support::cluster::Cluster;

pub(super) const CLOUD: RemoteId = RemoteId(5);

pub(super) struct Cloud {
    pub(super) fixture: Fixture,
    pub(super) tier: MockBucket,
    remote: Remote,
    _server: MockServer,
}

/// The body of the object `key`.
pub(super) fn body(key: usize, len: usize) -> Bytes {
    noise(len, key as u64 + 1)
}

impl Cloud {
    pub(super) async fn start(checksums: bool, class: Option<&str>) -> Self {
        pace();
        let tier = MockBucket::new("cloud");
        let server = tier.serve().await;
        let mut endpoint = Endpoint::from("s3://cloud".parse::<Location>().unwrap());
        endpoint.endpoint = Some(server.url.clone());
        let mut remote = Remote::new(CLOUD, "CLOUD", RemoteKind::Tier, endpoint);
        let fixture = Fixture::start().await;
        let keyring = &fixture.cluster.keyring;
        remote.set_credentials(keyring, &Credentials::None).unwrap();
        if checksums {
            tier.enforce_checksums();
        }
        let probed = remote
            .open_unmarked(keyring)
            .unwrap()
            .probe_checksum(1)
            .await;
        remote.options.checksum = probed.unwrap();
        assert_eq!(
            remote.options.checksum,
            checksums.then_some(Checksum::Crc64Nvme)
        );
        remote.options.storage_class = class.map(str::to_owned);
        (remote.marker, remote.keep_deleted_ms) = (CLOUD.0, KEEP.as_secs() * 1000);
        let cloud = Self {
            fixture,
            tier,
            remote,
            _server: server,
        };
        cloud.hand_to(&cloud.fixture.cluster, |_| {}).await;
        cloud
    }

    /// A client of the tier.
    pub(super) fn store(&self) -> enfilade_remote::TierStore {
        self.remote
            .open_tier(&self.fixture.cluster.keyring)
            .unwrap()
    }

    /// Registers the tier in a cluster, as its owner.
    pub(super) async fn hand_to(&self, cluster: &Cluster, change: impl FnOnce(&mut Remote)) {
        let mut remote = self.remote.clone();
        remote.owner = remotes::owner_of(&cluster.gateway.view().root());
        change(&mut remote);
        let marker = Marker {
            tier: remote.marker,
            owner: remote.owner.clone(),
        };
        let store = remote.open_tier(&cluster.keyring).unwrap();
        store.set_marker(&marker).await.unwrap();
        let body = String::from_utf8(remote.encode()).unwrap();
        cluster.put_document(remotes::DOCUMENT, "CLOUD", body).await;
    }

    /// Writes the objects `0`, `1` and so on.
    pub(super) async fn fill(&self, lens: &[usize]) {
        let put = async |(key, len): (usize, &usize)| {
            let path = format!("/data/{key}");
            self.fixture
                .client
                .put(&path, body(key, *len))
                .await
                .expect(200);
        };
        for group in Vec::from_iter(lens.iter().enumerate()).chunks(16) {
            join_all(group.iter().copied().map(put)).await;
        }
    }

    pub(super) async fn is_intact(&self, key: usize, len: usize) -> bool {
        let answer = self.fixture.client.get(&format!("/data/{key}")).await;
        answer.expect(200).body == body(key, len)
    }

    pub(super) fn objects(&self, suffix: &str) -> Vec<String> {
        let mut names = self.tier.names();
        names.retain(|name| name.starts_with("objects/") && name.ends_with(suffix));
        names
    }

    pub(super) async fn submit(&self, action: MoveAction) -> JobId {
        let cluster = &self.fixture.cluster;
        let spec = self.fixture.spec(action, CLOUD, Options::default());
        let id = jobs::submit(&*cluster.metadata, &Env::real(), spec).await;
        cluster.run_jobs();
        id.unwrap()
    }

    /// Waits for a condition of a job, while partition time passes whenever no task is running.
    pub(super) async fn job_until(
        &self,
        id: JobId,
        test: impl Fn(&JobReport) -> bool,
    ) -> JobReport {
        let cluster = &self.fixture.cluster;
        let ticking = |job: &JobReport| {
            if job
                .tasks
                .iter()
                .all(|task| task.state != TaskPhase::Running)
            {
                cluster.metadata.advance(Duration::from_millis(200));
            }
            test(job)
        };
        cluster.job_until(id, ticking).await
    }

    /// Lets `step` of partition time pass whenever no task is running, until a condition holds.
    pub(super) async fn pass_until(&self, what: &str, step: Duration, test: impl Fn() -> bool) {
        let metadata = &self.fixture.cluster.metadata;
        self.fixture.cluster.run_jobs();
        until(what, async || {
            let all = metadata.work().status().await.unwrap();
            if (all.iter()).all(|it| it.tasks.iter().all(|task| !task.is_leased(it.now))) {
                metadata.advance(step);
            }
            test()
        })
        .await;
    }

    /// The findings of both jobs of an audit.
    pub(super) async fn audit(&self, repair: bool) -> (u64, u64) {
        let (cluster, tier, deep) = (&self.fixture.cluster, CLOUD, true);
        let copies = super::audit::finished(cluster, JobSpec::Audit { tier, deep, repair }).await;
        let sweep = super::audit::finished(cluster, JobSpec::Sweep { tier, repair }).await;
        (copies.failed, sweep.failed)
    }
}

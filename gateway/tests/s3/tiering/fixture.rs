//! A cluster with a bucket and two folder tiers.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use enfilade_gateway::jobs::{JobReport, JobSpec, JobState, MoveAction};
use enfilade_gateway::remotes::{self, Remote, RemoteKind};
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::record::ObjectRecord;
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::testing::until;
use enfilade_placement::BucketId;
use enfilade_remote::{Credentials, Endpoint, Location, Marker};
use serde_json::Value;
use tempfile::TempDir;

use crate::support::client::{Answer, Client, call};
use crate::support::cluster::Cluster;

pub(crate) const COLD: RemoteId = RemoteId(1);
pub(crate) const DEEP: RemoteId = RemoteId(2);

/// The time for which the tiers keep released copies.
pub(crate) const KEEP: Duration = Duration::from_secs(3600);

pub(crate) struct Fixture {
    pub(crate) cluster: Cluster,
    /// A client of the bucket `data`.
    pub(crate) client: Client,
    folder: TempDir,
}

impl Fixture {
    pub(crate) async fn without_tiers(cluster: Cluster) -> Self {
        Self {
            client: cluster.bucket("data").await,
            cluster,
            folder: tempfile::tempdir().unwrap(),
        }
    }

    pub(crate) async fn start() -> Self {
        Self::on(Cluster::start().await).await
    }

    pub(crate) async fn on(cluster: Cluster) -> Self {
        let fixture = Self::without_tiers(cluster).await;
        for (id, name) in [(COLD, "COLD"), (DEEP, "DEEP")] {
            fs::create_dir(fixture.root(id)).unwrap();
            let owner = remotes::owner_of(&fixture.cluster.gateway.view().root());
            let mut tier = Remote::folder(id, name, fixture.root(id), owner).await;
            tier.keep_deleted_ms = KEEP.as_secs() * 1000;
            let body = String::from_utf8(tier.encode()).unwrap();
            fixture
                .cluster
                .put_document(remotes::DOCUMENT, name, body)
                .await;
        }
        fixture
    }

    /// Adds a tier on an S3 server.
    pub(crate) async fn add_tier(
        &self,
        (id, name): (RemoteId, &str),
        location: &str,
        server: &str,
        credentials: &Credentials,
    ) {
        let mut endpoint = Endpoint::from(location.parse::<Location>().unwrap());
        endpoint.endpoint = Some(server.to_owned());
        let mut tier = Remote::new(id, name, RemoteKind::Tier, endpoint);
        let keyring = &self.cluster.keyring;
        tier.set_credentials(keyring, credentials).unwrap();
        tier.marker = id.0;
        tier.owner = remotes::owner_of(&self.cluster.gateway.view().root());
        let marker = Marker {
            tier: tier.marker,
            owner: tier.owner.clone(),
        };
        let store = tier.open_tier(keyring).unwrap();
        store.set_marker(&marker).await.unwrap();
        let body = String::from_utf8(tier.encode()).unwrap();
        (self.cluster.put_document(remotes::DOCUMENT, name, body)).await;
    }

    pub(crate) fn root(&self, tier: RemoteId) -> PathBuf {
        self.folder.path().join(tier.0.to_string())
    }

    /// Runs `test` while the tier's folder is empty, as it is when its file system is not mounted.
    pub(crate) async fn unmounted(&self, tier: RemoteId, test: impl AsyncFnOnce()) {
        let (root, aside) = (self.root(tier), self.folder.path().join("aside"));
        fs::rename(&root, &aside).unwrap();
        fs::create_dir(&root).unwrap();
        test().await;
        fs::remove_dir(&root).expect("nothing was written to the mount point");
        fs::rename(&aside, &root).unwrap();
    }

    /// The objects of all copies on a tier whose names end with `suffix`.
    pub(crate) fn files(&self, tier: RemoteId, suffix: &str) -> Vec<PathBuf> {
        let entries = |folder: PathBuf| {
            let entries = fs::read_dir(folder).into_iter().flatten().flatten();
            entries.map(|entry| entry.path())
        };
        let files = entries(self.root(tier).join("objects")).flat_map(entries);
        files
            .filter(|file| file.to_str().unwrap().ends_with(suffix))
            .collect()
    }

    pub(crate) fn manifests(&self, tier: RemoteId) -> Vec<Value> {
        let read = |file| serde_json::from_slice::<Value>(&fs::read(file).ok()?).ok();
        let manifests = self.files(tier, ".json").into_iter().filter_map(read);
        manifests.map(|manifest| manifest["body"].clone()).collect()
    }

    pub(crate) fn bucket(&self) -> BucketId {
        self.cluster.gateway.view().root().buckets["data"].id
    }

    pub(crate) async fn record(&self, key: &str) -> ObjectRecord {
        let at = ObjectKey::new(self.bucket(), key);
        let found = self.cluster.metadata.inner.object(&at, None).await;
        found.unwrap().unwrap().record
    }

    pub(crate) fn spec(&self, action: MoveAction, tier: RemoteId, options: Options) -> JobSpec {
        JobSpec::Move {
            bucket: self.bucket(),
            prefix: options.prefix.to_owned(),
            condition: None,
            action,
            tier: Some(tier),
            drop_remote: options.drop_remote,
            dry_run: options.dry_run,
        }
    }

    /// Moves the whole bucket, which must succeed.
    pub(crate) async fn run(&self, action: MoveAction, tier: RemoteId) -> JobReport {
        let job = self.run_with(action, tier, Options::default()).await;
        assert_eq!((job.state, job.failed), (JobState::Done, 0), "{job:#?}");
        job
    }

    pub(crate) async fn run_with(
        &self,
        action: MoveAction,
        tier: RemoteId,
        options: Options,
    ) -> JobReport {
        self.cluster.job(self.spec(action, tier, options)).await
    }

    /// Advances partition time a little, so that a task that has backed off runs again.
    pub(crate) fn tick(&self) {
        self.cluster.metadata.advance(Duration::from_millis(100));
    }

    /// Lets the time for released copies pass, until the tier has `count` objects.
    pub(crate) async fn collect_garbage(&self, tier: RemoteId, count: usize) {
        let is_collected = async || {
            let is_idle = self
                .cluster
                .metadata
                .work()
                .status()
                .await
                .unwrap()
                .iter()
                .all(|it| it.tasks.iter().all(|task| !task.is_leased(it.now)));
            if is_idle {
                self.cluster.metadata.advance(KEEP);
            }
            self.files(tier, "").len() == count
        };
        until("the garbage is collected", is_collected).await;
    }

    pub(crate) async fn restore(&self, key: &str, body: &str) -> Answer {
        let request = call("POST", &format!("/data/{key}")).query("restore", "");
        self.client.send(request.body(body.to_owned())).await
    }
}

#[derive(Default, Clone, Copy)]
pub(crate) struct Options {
    pub(crate) prefix: &'static str,
    pub(crate) drop_remote: bool,
    pub(crate) dry_run: bool,
}

pub(crate) fn flip_byte(file: &Path, offset: usize) {
    let mut bytes = fs::read(file).unwrap();
    bytes[offset] ^= 1;
    fs::write(file, bytes).unwrap();
}

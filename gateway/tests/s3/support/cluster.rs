//! A gateway on port 0 over the in-memory twins.

use std::sync::{Arc, Mutex};

use enfilade_crypto::keyring::Keyring;
use enfilade_gateway::jobs::{self, JobReport, JobRunner, JobSpec};
use enfilade_gateway::kms::Kms;
use enfilade_gateway::root_user::RootUser;
use enfilade_gateway::{Gateway, GatewaySettings};
use enfilade_iam::{AccessKey, Account, ROOT_ACCOUNT, User, directory, secret_context};
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::document::{DocumentEdit, DocumentKey};
use enfilade_meta::api::level::Level;
use enfilade_meta::api::memory::MemoryMetadata;
use enfilade_meta::api::root::{Addresses, BootstrapParams, RootCommand};
use enfilade_meta::api::work::JobId;
use enfilade_meta::env::Env;
use enfilade_meta::testing::{FaultyMetadata, check, pace, until};
use enfilade_placement::{
    ChainId, ClusterId, EnclosureId, Generation, Incarnation, Profile, RequestId,
};
use enfilade_storage_node::client::memory::MemoryNodes;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::client::{ACCESS_KEY, Client, SECRET_KEY, call};

const ENCLOSURES: u32 = 6;

/// A running gateway, and what it runs on.
pub(crate) struct Cluster {
    pub(crate) metadata: Arc<FaultyMetadata>,
    pub(crate) nodes: Arc<MemoryNodes>,
    pub(crate) registry: prometheus::Registry,
    pub(crate) keyring: Keyring,
    pub(crate) gateway: Gateway,
    client: Client,
    stop: Option<oneshot::Sender<()>>,
    server: Option<JoinHandle<()>>,
    runner: Mutex<Option<JobRunner>>,
}

impl Cluster {
    /// Six enclosures at 4+2.
    pub(crate) async fn start() -> Self {
        Self::with(|_| {}).await
    }

    /// The same, with settings of its own.
    pub(crate) async fn with(change: impl FnOnce(&mut GatewaySettings)) -> Self {
        Self::at(Level::NEWEST, change).await
    }

    /// An empty cluster with another id and the same keyring.
    pub(crate) async fn successor(&self) -> Self {
        let identity = (ClusterId::new(2), self.keyring.clone());
        Self::create(identity, Level::NEWEST, |_| {}).await
    }

    pub(crate) async fn at(level: Level, change: impl FnOnce(&mut GatewaySettings)) -> Self {
        Self::create((ClusterId::new(1), Keyring::ephemeral()), level, change).await
    }

    async fn create(
        (cluster, keyring): (ClusterId, Keyring),
        level: Level,
        change: impl FnOnce(&mut GatewaySettings),
    ) -> Self {
        pace();
        let env = Env::real();
        let profile: Profile = "4+2".parse().unwrap();
        let birth = BootstrapParams {
            cluster,
            profile,
            volume_target: 1 << 40,
            open_volumes: 2,
            replicas: vec![EnclosureId::new(1)],
        };
        let metadata = MemoryMetadata::born_at(birth, env.clone(), level);
        let metadata = Arc::new(FaultyMetadata::around(metadata, env.clone()));
        let nodes = Arc::new(MemoryNodes::new(
            cluster,
            Incarnation::new(1),
            ENCLOSURES,
            1,
        ));
        furnish(&metadata.inner, &nodes, profile, &env).await;
        let mut settings = GatewaySettings::new(RootUser::new(ACCESS_KEY, SECRET_KEY));
        change(&mut settings);
        let registry = prometheus::Registry::new();
        let (own, theirs) = (metadata.clone(), nodes.clone());
        let kms = Kms::embedded(keyring.clone());
        let gateway = Gateway::with_keys(settings, env, own, theirs, &registry, kms).unwrap();
        gateway.view().refresh().await.unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = Client::new(listener.local_addr().unwrap());
        let (stop, stopped) = oneshot::channel::<()>();
        let serving = gateway.clone();
        let server = tokio::spawn(async move {
            serving.serve(listener, async { drop(stopped.await) }).await;
        });
        Self {
            metadata,
            nodes,
            registry,
            keyring,
            gateway,
            client,
            stop: Some(stop),
            server: Some(server),
            runner: Mutex::default(),
        }
    }

    pub(crate) fn client(&self) -> Client {
        self.client.clone()
    }

    /// Starts another gateway, which runs until the test ends, and returns its client.
    pub(crate) async fn add_gateway(&self) -> Client {
        let settings = GatewaySettings::new(RootUser::new(ACCESS_KEY, SECRET_KEY));
        let (metadata, nodes) = (self.metadata.clone(), self.nodes.clone());
        let (registry, kms) = (
            prometheus::Registry::new(),
            Kms::embedded(self.keyring.clone()),
        );
        let gateway = Gateway::with_keys(settings, Env::real(), metadata, nodes, &registry, kms);
        let gateway = gateway.unwrap();
        gateway.view().refresh().await.unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = Client::new(listener.local_addr().unwrap());
        tokio::spawn(async move { gateway.serve(listener, std::future::pending()).await });
        client
    }

    /// A client, and a bucket made.
    pub(crate) async fn bucket(&self, name: &str) -> Client {
        let client = self.client();
        client
            .send(call("PUT", &format!("/{name}")))
            .await
            .expect(200);
        client
    }

    /// Makes the gateway see the current root state.
    pub(crate) async fn refresh(&self) {
        self.gateway.view().refresh().await.unwrap();
    }

    /// Applies a command to the root group, and refreshes the gateway.
    pub(crate) async fn apply(&self, command: RootCommand) {
        let request = RequestId::new(Env::real().random.next_u128());
        self.metadata
            .inner
            .root(request, command)
            .await
            .unwrap()
            .unwrap();
        self.refresh().await;
    }

    /// Stores a document of the cluster.
    pub(crate) async fn put_document(&self, kind: &str, name: &str, body: impl Into<String>) {
        let edits = vec![DocumentEdit::put(
            DocumentKey::cluster(kind, name),
            body.into(),
        )];
        self.apply(RootCommand::EditDocuments {
            edits,
            expected: None,
        })
        .await;
    }

    /// Creates or replaces a user of the root account, with this identity policy.
    pub(crate) async fn user(&self, name: &str, policy: Option<&str>) -> Client {
        let mut user = User {
            account: ROOT_ACCOUNT.to_owned(),
            ..User::default()
        };
        if let Some(policy) = policy {
            self.put_document(directory::POLICY, name, policy).await;
            user.policies.insert(name.to_owned());
        }
        self.add_user(name, user).await
    }

    /// Creates the account [`account_id`] of `name` and returns a client of its owner.
    pub(crate) async fn account(&self, name: &str) -> Client {
        let account = Account {
            id: account_id(name),
            display_name: name.to_owned(),
            email: Some(format!("{name}@example.com")),
        };
        let json = serde_json::to_string(&account).unwrap();
        self.put_document(directory::ACCOUNT, &account.id, json)
            .await;
        let user = User {
            account: account.id,
            owns_account: true,
            ..User::default()
        };
        self.add_user(name, user).await
    }

    /// Gives a user a name and an access key, and stores it.
    pub(crate) async fn add_user(&self, name: &str, mut user: User) -> Client {
        let (id, secret) = (format!("{name}-key"), format!("{name}-secret-key"));
        let sealed = self.keyring.seal(&secret_context(&id), secret.as_bytes());
        (user.name, user.id) = (name.to_owned(), format!("{name}-id"));
        user.keys.push(AccessKey {
            id: id.clone(),
            sealed_secret: hex::encode(sealed.unwrap()),
            ..AccessKey::default()
        });
        let json = serde_json::to_string(&user).unwrap();
        self.put_document(directory::USER, name, json).await;
        let mut client = self.client();
        (client.signer.access_key, client.signer.secret_key) = (id, secret);
        client
    }

    /// Lets the gateway run jobs, unless it does already. Partition time stands still unless the
    /// test advances it.
    pub(crate) fn run_jobs(&self) {
        let mut runner = self.runner.lock().unwrap();
        runner.get_or_insert_with(|| self.gateway.run_jobs("test"));
    }

    /// Stops the jobs as a crash does, without releasing their leases.
    pub(crate) fn kill_jobs(&self) {
        drop(self.runner.lock().unwrap().take());
    }

    /// Submits a job, runs it, and returns its report once it has ended.
    pub(crate) async fn job(&self, spec: JobSpec) -> JobReport {
        let id = jobs::submit(&*self.metadata, &Env::real(), spec).await;
        let id = id.unwrap();
        self.run_jobs();
        self.job_until(id, |job| job.state.has_ended()).await
    }

    /// Waits until a job's report meets a condition.
    pub(crate) async fn job_until(
        &self,
        id: JobId,
        test: impl Fn(&JobReport) -> bool,
    ) -> JobReport {
        let job = until("the job is as wanted", async || {
            self.refresh().await;
            let (root, documents) = (self.gateway.view().root(), self.gateway.view().documents());
            let report = jobs::report(&*self.metadata, &root, &documents, id).await;
            check(report.unwrap(), |job| job.as_ref().is_some_and(&test))
        });
        job.await.unwrap()
    }

    /// Stops the server; done when it has ended.
    pub(crate) async fn stop(mut self) {
        drop(self.stop.take());
        self.server.take().unwrap().await.unwrap();
    }
}

/// The ID of the account that [`Cluster::account`] creates for a name.
pub(crate) fn account_id(name: &str) -> String {
    let hash = name.bytes().fold(1, |hash, byte| {
        (hash * 257 + u64::from(byte)) % 999_999_999_989
    });
    format!("{hash:012}")
}

/// Enters enclosures and drives, and opens volumes over them.
async fn furnish(metadata: &MemoryMetadata, nodes: &MemoryNodes, profile: Profile, env: &Env) {
    let root = async |command| {
        let request = RequestId::new(env.random.next_u128());
        metadata.root(request, command).await.unwrap().unwrap()
    };
    for drive in nodes.topology().drives.values() {
        root(RootCommand::JoinEnclosure {
            id: Some(drive.enclosure),
            chain: ChainId::new(1),
            addresses: Addresses::default(),
        })
        .await;
        root(RootCommand::AttachDrive {
            drive: drive.id,
            enclosure: drive.enclosure,
            slot: drive.slot,
            capacity: drive.capacity,
            generation: Generation::new(0),
        })
        .await;
    }
    for _ in 0..2 {
        let members = nodes.topology().drives.keys().copied().map(Some).collect();
        root(RootCommand::OpenVolume {
            profile,
            members,
            violation: false,
        })
        .await;
    }
}

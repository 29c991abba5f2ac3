//! A cluster in one process that can lose and regain its replicas.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::api::command::{Conditions, KeyOp, NewObject, Outcome, WriteRequest};
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::level::Level;
use enfilade_meta::api::record::{Attributes, Blob, Place};
use enfilade_meta::api::root::{Addresses, BootstrapParams, RootCommand, RootReply};
use enfilade_meta::api::{MetadataClient, Result};
use enfilade_meta::client::{ClientSettings, Remote, remote};
use enfilade_meta::env::Env;
use enfilade_meta::testing::{Skew, eventually, pace, until};
use enfilade_meta::wire::{Identity, Peers, dial_tcp};
use enfilade_placement::{
    BlobId, BucketId, ChainId, ClusterId, EnclosureId, Incarnation, PartitionId, Profile, RequestId,
};
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use crate::backup::Target;
use crate::server::{MetadataService, Replica, StartError, read};
use crate::settings::Settings;

pub(super) const FIRST: PartitionId = PartitionId::new(1);

pub(super) struct Cluster {
    dir: TempDir,
    identity: Identity,
    host: Ipv4Addr,
    addresses: BTreeMap<EnclosureId, String>,
    /// What processes know when they start.
    known: BTreeMap<EnclosureId, String>,
    running: BTreeMap<u32, Running>,
    /// Each start gets another seed. A replica that repeated the request ids of its earlier run
    /// would get their stored results, and its commands would not be applied.
    starts: AtomicU64,
    /// The error of each enclosure's wall clock.
    skews: Mutex<BTreeMap<u32, Skew>>,
    pub(super) tune: fn(&mut Settings),
    /// The level that processes and clients can do that start from now on.
    pub(super) newest: Level,
    /// The folder of backups that each replica reads when it starts.
    pub(super) backups: BTreeMap<u32, PathBuf>,
}

struct Running {
    service: MetadataService,
    serving: JoinHandle<()>,
}

/// A random loopback address for one cluster. Replicas keep dialling a stopped peer, and all test
/// clusters have the same identity, so another cluster must never take over that peer's socket.
fn private_host() -> Ipv4Addr {
    let [a, b, c, ..] = Env::real().random.next_u64().to_le_bytes();
    Ipv4Addr::new(127, a.clamp(1, 254), b, c)
}

/// Elections in tenths of seconds, so that tests need not wait.
fn settings(dir: PathBuf, tune: fn(&mut Settings)) -> Settings {
    let mut settings = Settings {
        dir,
        ..Settings::default()
    };
    settings.raft.election_min = Duration::from_millis(300);
    settings.raft.election_max = Duration::from_millis(600);
    settings.raft.heartbeat = Duration::from_millis(60);
    settings.raft.rpc = Duration::from_millis(500);
    settings.keeper.period = Duration::from_millis(50);
    settings.keeper.garbage_grace = Duration::ZERO;
    // Many run beside each other on one file system.
    settings.storage.reserve = 1 << 20;
    tune(&mut settings);
    settings
}

impl Cluster {
    /// A cluster that has just been born, with so many replicas.
    pub(super) async fn start(replicas: u32) -> Self {
        Self::start_tuned(replicas, |_| ()).await
    }

    pub(super) async fn start_tuned(replicas: u32, tune: fn(&mut Settings)) -> Self {
        let profile = Profile::new(4, 2).unwrap();
        Self::start_with(profile, replicas, tune).await
    }

    /// As above, with another erasure code: it decides how many replicas groups have at most.
    pub(super) async fn start_with(
        profile: Profile,
        replicas: u32,
        tune: fn(&mut Settings),
    ) -> Self {
        Self::start_at(Level::NEWEST, profile, replicas, tune).await
    }

    /// As above, with processes of a release that supports levels up to `newest`.
    pub(super) async fn start_at(
        newest: Level,
        profile: Profile,
        replicas: u32,
        tune: fn(&mut Settings),
    ) -> Self {
        pace();
        let dir = TempDir::new().unwrap();
        let cluster = ClusterId::new(7);
        let identity = Identity::new(cluster, Incarnation::new(1), "credential").unwrap();
        let host = private_host();
        let mut listeners = BTreeMap::new();
        for id in 1..=replicas {
            listeners.insert(id, TcpListener::bind((host, 0)).await.unwrap());
        }
        let address = |listener: &TcpListener| listener.local_addr().unwrap().to_string();
        let addresses = listeners
            .iter()
            .map(|(id, l)| (EnclosureId::new(*id), address(l)))
            .collect();
        let mut started = Self {
            dir,
            identity,
            host,
            addresses,
            known: BTreeMap::new(),
            running: BTreeMap::new(),
            starts: AtomicU64::new(0),
            skews: Mutex::default(),
            tune,
            newest,
            backups: BTreeMap::new(),
        };
        for (id, listener) in listeners {
            started.run(id, listener).await;
        }
        started.bear(1, profile).await.unwrap();
        started
    }

    /// Has a replica create the cluster.
    pub(super) async fn bear(&self, id: u32, profile: Profile) -> Result<()> {
        let birth = BootstrapParams {
            cluster: self.identity.cluster,
            profile,
            volume_target: 1 << 30,
            open_volumes: 2,
            replicas: self.addresses.keys().copied().collect(),
        };
        self.service(id).bootstrap(birth, &self.addresses).await
    }

    async fn run(&mut self, id: u32, listener: TcpListener) {
        let address = listener.local_addr().unwrap().to_string();
        let service = match self.open(id, &address).await {
            Ok(service) => service,
            Err(error) => panic!("{}", read::report(&error)),
        };
        let served = service.clone();
        let serving = tokio::spawn(async move { served.serve(listener).await.unwrap() });
        self.running.insert(id, Running { service, serving });
    }

    /// Starts a replica that nobody reaches yet.
    pub(super) async fn open(
        &self,
        id: u32,
        address: &str,
    ) -> std::result::Result<MetadataService, StartError> {
        until("the folder is free", async || {
            let folder = self.dir.path().join(id.to_string()).join("meta");
            let mut settings = settings(folder, self.tune);
            settings.backups.extend(self.backups.get(&id).cloned());
            let peers = Peers::new(self.identity(), self.known.clone(), dial_tcp());
            let replica = Replica {
                id: EnclosureId::new(id),
                address: address.to_owned(),
            };
            let mut env = Env::seeded(self.starts.fetch_add(1, Ordering::Relaxed));
            env.clock = self.skews.lock().entry(id).or_default().on(env.clock);
            match MetadataService::start(settings, replica, peers, env).await {
                // Tasks of the one before it still let go of the folder.
                Err(error) if read::report(&error).contains("is in use") => Err(error),
                started => Ok(started),
            }
        })
        .await
    }

    /// Sets the wall clock of an enclosure ahead or back, also across restarts.
    pub(super) fn set_clock(&self, id: u32, days: i64) {
        self.skews.lock().entry(id).or_default().set_days(days);
    }

    /// The identity of a process of its own.
    fn identity(&self) -> Identity {
        self.identity.up_to(self.newest)
    }

    /// Starts a process without replicas, and enters its enclosure.
    pub(super) async fn add(&mut self, id: u32) {
        let listener = TcpListener::bind((self.host, 0)).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        self.known = self.addresses.clone();
        self.addresses.insert(EnclosureId::new(id), address);
        self.run(id, listener).await;
        self.enter(id).await;
    }

    /// Enters an enclosure, on the first chain.
    pub(super) async fn enter(&self, id: u32) {
        let id = EnclosureId::new(id);
        let addresses = Addresses {
            meta: self.addresses[&id].clone(),
            ..Addresses::default()
        };
        let join = RootCommand::JoinEnclosure {
            id: Some(id),
            chain: ChainId::new(1),
            addresses,
        };
        self.root(join).await;
    }

    /// Has the root group do something.
    pub(super) async fn root(&self, command: RootCommand) {
        let request = RequestId::new(Env::real().random.next_u128());
        let outcome = self.client().root(request, command).await.unwrap();
        outcome.unwrap();
    }

    /// Stops a replica at once.
    pub(super) async fn kill(&mut self, id: u32) {
        let Running { service, serving } = self.running.remove(&id).unwrap();
        serving.abort();
        let _ = serving.await;
        service.halt().await;
    }

    /// Stops a replica as an operator does.
    pub(super) async fn shut_down(&mut self, id: u32) {
        let Running { service, serving } = self.running.remove(&id).unwrap();
        service.shutdown().await;
        serving.abort();
        let _ = serving.await;
    }

    /// Stops a replica as an operator does, and waits until its server has ended.
    pub(super) async fn shut_down_and_drain(&mut self, id: u32) {
        let Running { service, serving } = self.running.remove(&id).unwrap();
        service.shutdown().await;
        let drained = tokio::time::timeout(Duration::from_secs(120), serving).await;
        drained.expect("the server does not end").unwrap();
    }

    /// Waits until nothing of a replica that was stopped is open any more. Its database would
    /// remove files by their names, whoever has them by then.
    pub(super) async fn rest(&self, id: u32) -> PathBuf {
        let folder = self.dir.path().join(id.to_string());
        let is_open = || {
            let open = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
            let mut open = open.filter_map(|one| std::fs::read_link(one.path()).ok());
            open.any(|file| file.starts_with(&folder))
        };
        eventually(async || !is_open()).await;
        folder
    }

    /// Removes all that a replica had, as if its device was lost.
    pub(super) async fn wipe(&self, id: u32) {
        std::fs::remove_dir_all(self.rest(id).await).unwrap();
    }

    /// Keeps what a replica has, which is stopped.
    pub(super) async fn copy(&self, id: u32) {
        let kept = self.dir.path().join(format!("copy-{id}"));
        copy_folder(&self.rest(id).await, &kept);
    }

    /// Gives a replica back what it had when it was copied, as if its device had lost the rest.
    pub(super) async fn restore(&self, id: u32) {
        self.wipe(id).await;
        let kept = self.dir.path().join(format!("copy-{id}"));
        std::fs::rename(kept, self.dir.path().join(id.to_string())).unwrap();
    }

    /// Where the metadata of a replica is.
    pub(super) fn folder(&self, id: u32) -> PathBuf {
        self.dir.path().join(id.to_string()).join("meta")
    }

    /// What a replica is restored with: its folder and address, in the next life of the cluster,
    /// which begins with it.
    pub(super) fn next_life(&mut self, id: u32) -> Target {
        self.identity.incarnation = self.identity.incarnation.next();
        let enclosure = EnclosureId::new(id);
        Target {
            folder: self.folder(id),
            enclosure,
            address: self.addresses[&enclosure].clone(),
            incarnation: self.identity.incarnation,
        }
    }

    /// Lets processes that start from now on know all addresses, as from a configuration file.
    pub(super) fn configure(&mut self) {
        self.known = self.addresses.clone();
    }

    /// Starts stopped replicas at new addresses, with a new configuration.
    pub(super) async fn renumber(&mut self) {
        let mut listeners = Vec::new();
        for (id, address) in &mut self.addresses {
            let listener = TcpListener::bind((self.host, 0)).await.unwrap();
            *address = listener.local_addr().unwrap().to_string();
            listeners.push((id.get(), listener));
        }
        self.configure();
        for (id, listener) in listeners {
            self.run(id, listener).await;
        }
    }

    /// The address that a replica listens on.
    pub(super) fn address(&self, id: u32) -> &str {
        &self.addresses[&EnclosureId::new(id)]
    }

    /// Starts a replica again, at its address.
    pub(super) async fn revive(&mut self, id: u32) {
        let address = &self.addresses[&EnclosureId::new(id)];
        let listener = until("the port is free", async || {
            TcpListener::bind(address).await
        })
        .await;
        self.run(id, listener).await;
    }

    pub(super) fn service(&self, id: u32) -> &MetadataService {
        &self.running[&id].service
    }

    pub(super) fn services(&self) -> impl Iterator<Item = (u32, &MetadataService)> {
        self.running
            .iter()
            .map(|(id, running)| (*id, &running.service))
    }

    /// A client that knows nothing but the addresses.
    pub(super) fn client(&self) -> Arc<Remote> {
        let peers = Peers::new(self.identity(), self.addresses.clone(), dial_tcp());
        let settings = ClientSettings {
            attempt: Duration::from_secs(1),
            ..ClientSettings::default()
        };
        Arc::new(remote::client(peers, Env::real(), settings))
    }

    /// A client that does not know of one replica.
    pub(super) fn client_without(&self, id: u32) -> Arc<Remote> {
        let mut addresses = self.addresses.clone();
        addresses.remove(&EnclosureId::new(id));
        let peers = Peers::new(self.identity(), addresses, dial_tcp());
        let settings = ClientSettings {
            attempt: Duration::from_secs(1),
            ..ClientSettings::default()
        };
        Arc::new(remote::client(peers, Env::real(), settings))
    }

    /// A client that gives up early.
    pub(super) fn hurried_client(&self, total: Duration) -> Arc<Remote> {
        let peers = Peers::new(self.identity(), self.addresses.clone(), dial_tcp());
        let attempt = total / 4;
        let settings = ClientSettings {
            total,
            attempt,
            ..ClientSettings::default()
        };
        Arc::new(remote::client(peers, Env::real(), settings))
    }

    /// A client with another credential.
    pub(super) fn stranger(&self) -> Arc<Remote> {
        let identity = &self.identity;
        let other = Identity::new(identity.cluster, identity.incarnation, "other").unwrap();
        let peers = Peers::new(other, self.addresses.clone(), dial_tcp());
        Arc::new(remote::client(
            peers,
            Env::real(),
            ClientSettings::default(),
        ))
    }

    /// Waits until a group has a leader among the replicas that run.
    pub(super) async fn leader(&self, group: PartitionId) -> u32 {
        let leader = async || {
            let mut held = Vec::new();
            for (id, service) in self.services() {
                match service.groups().get(group) {
                    Some(group) if group.leads() => return Ok(id),
                    group => held.push((id, group.map(|group| group.metrics().to_string()))),
                }
            }
            Err(held)
        };
        until(&format!("group {group} has a leader"), leader).await
    }

    pub(super) async fn stop(mut self) {
        for id in self.running.keys().copied().collect::<Vec<_>>() {
            self.kill(id).await;
        }
    }
}

fn copy_folder(from: &Path, to: &Path) {
    std::fs::create_dir(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            copy_folder(&from, &to);
        } else {
            std::fs::copy(&from, &to).unwrap();
        }
    }
}

pub(super) async fn bucket(client: &dyn MetadataClient, name: &str) -> BucketId {
    let request = RequestId::new(Env::real().random.next_u128());
    let (name, owner) = (name.to_owned(), "owner".to_owned());
    let command = RootCommand::CreateBucket {
        name,
        owner,
        created_ms: 1,
    };
    match client.root(request, command).await.unwrap() {
        Ok(RootReply::Bucket(bucket)) => bucket.id,
        other => panic!("{other:?}"),
    }
}

/// Puts an inline object whose blob and request id is `id`.
pub(super) async fn put(
    client: &dyn MetadataClient,
    bucket: BucketId,
    key: &str,
    id: u128,
    bytes: Bytes,
) -> Result<Outcome> {
    let blob = Blob {
        id: BlobId::new(id),
        len: bytes.len() as u64,
        crc64: 0,
        place: Place::Inline,
    };
    let request = blob.id.into();
    let object = NewObject {
        etag: "etag".to_owned(),
        modified_ms: 1,
        attributes: Attributes::default(),
        checksum: None,
        blob,
        inline: bytes,
    };
    let op = KeyOp::Put {
        object,
        conditions: Conditions::default(),
    };
    let (revision, key) = (1, key.to_owned());
    client
        .write(WriteRequest {
            request,
            bucket,
            revision,
            key,
            op,
        })
        .await
}

/// Deletes an object for good.
pub(super) async fn delete(
    client: &dyn MetadataClient,
    bucket: BucketId,
    key: &str,
) -> Result<Outcome> {
    let op = KeyOp::Delete {
        version: None,
        conditions: Conditions::default(),
        modified_ms: 1,
    };
    let request = RequestId::new(Env::real().random.next_u128());
    let (revision, key) = (1, key.to_owned());
    client
        .write(WriteRequest {
            request,
            bucket,
            revision,
            key,
            op,
        })
        .await
}

pub(super) async fn get(client: &dyn MetadataClient, bucket: BucketId, key: &str) -> Option<Bytes> {
    let found = client
        .object(&ObjectKey::new(bucket, key), None)
        .await
        .unwrap();
    found.map(|found| found.inline)
}

#[tokio::test(start_paused = true)]
async fn test_clusters_do_not_share_a_host() {
    let mut hosts = Vec::new();
    for _ in 0..2 {
        let mut cluster = Cluster::start(1).await;
        cluster.add(2).await;
        let host = |id| cluster.address(id).split_once(':').unwrap().0.to_owned();
        assert_eq!(host(1), host(2));
        hosts.push(host(1));
        cluster.stop().await;
    }
    assert_ne!(hosts[0], hosts[1]);
}

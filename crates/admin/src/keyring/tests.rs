//! The replication protocol, on an in-memory metadata service and network.

use std::fs;

use enfilade_crypto::CryptoError;
use enfilade_meta::api::memory::MemoryMetadata;
use enfilade_meta::api::root::{Addresses, BootstrapParams};
use enfilade_meta::testing::until;
use enfilade_placement::{ChainId, Profile};
use tempfile::TempDir;

use super::*;
use crate::join::join;

const CLUSTER: ClusterId = ClusterId::new(7);
const ENCLOSURES: u32 = 5;
/// The number of a gateway-only process.
const GATEWAY: u32 = 9;

/// The running processes, by number. The number is also the admin address.
#[derive(Default)]
struct Network(Mutex<BTreeMap<u32, Arc<Custodian>>>);

#[async_trait]
impl Courier for Network {
    async fn exchange(&self, address: &str, offer: &KeyFile) -> Result<KeyFile> {
        let peer = self
            .0
            .lock()
            .get(&address.parse()?)
            .cloned()
            .context("connection refused")?;
        Ok(peer.answer_exchange(offer.text()?.as_bytes()).await?)
    }
}

/// A cluster with profile 2+2, so that a key needs three holders.
struct Site {
    folder: TempDir,
    metadata: Arc<dyn MetadataClient>,
    network: Arc<Network>,
}

impl Site {
    async fn new() -> Self {
        let (folder, metadata) = (tempfile::tempdir().unwrap(), metadata().await);
        Self {
            folder,
            metadata,
            network: Arc::default(),
        }
    }

    async fn with_active_key() -> Self {
        let site = Self::new().await;
        site.start(1..=ENCLOSURES).await;
        site.run().await;
        site
    }

    fn file(&self, id: u32) -> PathBuf {
        self.folder.path().join(id.to_string()).join("keyring.json")
    }

    async fn start(&self, ids: impl IntoIterator<Item = u32>) {
        for id in ids {
            let folder = self.file(id).parent().unwrap().to_owned();
            fs::create_dir_all(&folder).unwrap();
            let (metadata, network) = (Arc::clone(&self.metadata), Arc::clone(&self.network));
            let env = Env::real();
            let (keyring, registry) = (Keyring::default(), Registry::new());
            let process = Custodian::new(&env, CLUSTER, keyring, metadata, network, &registry);
            let process = process.unwrap();
            process
                .folders
                .lock()
                .insert((id != GATEWAY).then(|| EnclosureId::new(id)), folder);
            process.sync_files().await;
            self.network.0.lock().insert(id, process);
        }
    }

    fn destroy(&self, ids: impl IntoIterator<Item = u32>) {
        for id in ids {
            self.network.0.lock().remove(&id);
            let _ = fs::remove_file(self.file(id));
        }
    }

    fn process(&self, id: u32) -> Arc<Custodian> {
        Arc::clone(&self.network.0.lock()[&id])
    }

    /// Steps all processes concurrently, for longer than any timeout of the protocol.
    async fn run(&self) {
        let processes: Vec<_> = self.network.0.lock().values().cloned().collect();
        for _ in 0..16 {
            let steps = processes.iter().map(|process| process.step());
            futures::future::try_join_all(steps).await.unwrap();
            tokio::time::sleep(worker::ABANDON_AFTER / 6).await;
        }
    }

    async fn status(&self, id: u32) -> KeyringStatus {
        self.process(id).status().await.unwrap()
    }

    fn seal(&self, id: u32) -> Result<Vec<u8>, CryptoError> {
        self.process(id).keyring.seal(b"", b"secret")
    }

    fn opens(&self, id: u32, sealed: &[u8]) -> bool {
        self.process(id).keyring.open(b"", sealed).is_ok()
    }

    async fn rotate(&self, id: u32) -> KeyringStatus {
        let workers: Vec<_> = self
            .network
            .0
            .lock()
            .values()
            .map(Custodian::start)
            .collect();
        let status = self.process(id).rotate().await.unwrap();
        drop(workers);
        self.run().await;
        status
    }
}

async fn metadata() -> Arc<dyn MetadataClient> {
    let params = BootstrapParams {
        cluster: CLUSTER,
        profile: Profile::new(2, 2).unwrap(),
        volume_target: 1 << 30,
        open_volumes: 1,
        replicas: vec![EnclosureId::new(1)],
    };
    let metadata = MemoryMetadata::born(params, Env::real());
    for id in 1..=ENCLOSURES {
        let addresses = Addresses {
            shard: format!("host{id}:1"),
            meta: String::new(),
            admin: id.to_string(),
        };
        let (id, chain) = (Some(EnclosureId::new(id)), ChainId::new(1));
        join(&metadata, &Env::real(), id, chain, addresses)
            .await
            .unwrap();
    }
    Arc::new(metadata)
}

#[tokio::test(start_paused = true)]
async fn concurrent_enclosures_agree_on_one_key_and_deliver_it_to_a_gateway() {
    let site = Site::with_active_key().await;
    let status = site.status(1).await;
    assert_eq!(
        (status.keys.len(), status.warnings.len()),
        (1, 0),
        "{status:?}"
    );
    assert_eq!(status.keys[0].holders, [1, 2, 3, 4, 5]);
    site.start([GATEWAY]).await;
    site.run().await;
    assert!(site.opens(5, &site.seal(GATEWAY).unwrap()));
    assert_eq!(
        fs::read(site.file(GATEWAY)).unwrap(),
        fs::read(site.file(1)).unwrap()
    );
}

#[tokio::test(start_paused = true)]
async fn a_key_is_not_used_until_three_enclosures_have_stored_it() {
    let site = Site::new().await;
    site.start([1, 2, 3]).await;
    site.process(1).step().await.unwrap();
    // Enclosure 3 runs, but cannot write its file. A gateway does not count.
    fs::create_dir(site.file(3)).unwrap();
    site.start([GATEWAY]).await;
    site.run().await;
    assert_eq!(site.seal(1), Err(CryptoError::NoActiveKey));
    let warnings = site.process(3).warnings().join("\n");
    assert!(warnings.contains("2 of the required 3") && warnings.contains("keyring.json"));
    site.start([4]).await;
    site.run().await;
    assert!(site.seal(1).is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_key_whose_creator_was_lost_before_its_first_use_is_replaced() {
    let site = Site::new().await;
    site.start(1..=ENCLOSURES).await;
    for _ in 0..2 {
        site.process(1).step().await.unwrap();
    }
    let lost = site.status(2).await.keys[0].id;
    site.destroy([1]);
    site.run().await;
    let status = site.status(2).await;
    assert_eq!(status.keys.len(), 1);
    assert!(status.active.is_some_and(|id| id != lost), "{status:?}");
}

#[tokio::test(start_paused = true)]
async fn lost_and_damaged_files_are_restored_from_other_processes() {
    let site = Site::with_active_key().await;
    let (sealed, text) = (site.seal(1).unwrap(), fs::read(site.file(1)).unwrap());
    site.start([GATEWAY]).await;
    site.run().await;
    fs::remove_file(site.file(5)).unwrap();
    site.run().await;
    assert_eq!(fs::read(site.file(5)).unwrap(), text);

    // Only the gateway still has the key.
    site.destroy(1..=ENCLOSURES);
    fs::write(site.file(2), "{").unwrap();
    site.start(1..=ENCLOSURES).await;
    site.run().await;
    for id in 1..=ENCLOSURES {
        assert!(site.opens(id, &sealed));
        assert_eq!(fs::read(site.file(id)).unwrap(), text);
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_keyring_is_reported_and_never_regenerated() {
    let site = Site::with_active_key().await;
    let (sealed, active) = (site.seal(1).unwrap(), site.status(1).await.active);
    let backup = site.process(1).export().await.unwrap().text().unwrap();
    site.destroy(1..=ENCLOSURES);
    site.start((1..=ENCLOSURES).chain([GATEWAY])).await;
    site.run().await;
    let status = site.status(1).await;
    assert_eq!((status.active, status.keys.len()), (active, 1));
    assert!(status.warnings[0].contains("enfilade keyring import"));
    assert_eq!(site.seal(1), Err(CryptoError::MissingKey(active.unwrap())));
    assert!(site.process(1).export().await.is_err());

    let _workers: Vec<_> = site
        .network
        .0
        .lock()
        .values()
        .map(Custodian::start)
        .collect();
    site.process(GATEWAY)
        .import(backup.as_bytes())
        .await
        .unwrap();
    assert!((1..=ENCLOSURES).all(|id| site.opens(id, &sealed)));
}

impl Site {
    /// For each key at risk, whether it is lost, as every enclosure sees it.
    async fn risks(&self) -> Vec<bool> {
        self.run().await;
        let risks = self.process(1).risks();
        for id in 2..=ENCLOSURES {
            assert_eq!(self.process(id).risks(), risks);
        }
        risks.iter().map(|risk| risk.is_lost).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn each_key_is_a_risk_until_its_export_is_recorded() {
    let site = Site::with_active_key().await;
    let first = site.process(1).export().await.unwrap().ids();
    assert_eq!(site.risks().await, [false], "no file is written yet");
    site.rotate(2).await;
    assert_eq!(site.risks().await, [false, false]);
    site.process(3).note_exported(&first).await.unwrap();
    assert_eq!(site.risks().await, [false]);
    let unknown = [enfilade_crypto::DataKey::generate().id()];
    assert!(site.process(3).note_exported(&unknown).await.is_err());
    let both = site.process(1).export().await.unwrap().ids();
    site.process(1).note_exported(&both).await.unwrap();
    assert!(site.risks().await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_lost_key_is_a_fault_until_it_is_abandoned_or_imported() {
    let site = Site::with_active_key().await;
    let backup = site.process(1).export().await.unwrap();
    let refusal = async || {
        let abandoned = site.process(1).abandon_keys(&backup.ids()).await;
        abandoned.unwrap_err().to_string()
    };
    assert!(refusal().await.contains("not lost"));
    site.destroy(1..=ENCLOSURES);
    site.start(1..=ENCLOSURES).await;
    assert_eq!(site.risks().await, [true]);
    assert!(refusal().await.contains("rotate"));
    site.rotate(1).await;
    assert_eq!(site.risks().await, [true, false]);
    site.process(1).abandon_keys(&backup.ids()).await.unwrap();
    assert_eq!(site.risks().await, [false]);
    assert_eq!(site.process(1).export().await.unwrap().ids().len(), 1);

    let processes = Vec::from_iter((1..=ENCLOSURES).map(|id| site.process(id)));
    let workers = Vec::from_iter(processes.iter().map(Custodian::start));
    let text = backup.text().unwrap();
    let status = site.process(1).import(text.as_bytes()).await.unwrap();
    drop(workers);
    assert!(status.keys[0].exported && !status.keys[0].abandoned);
    assert_eq!(site.risks().await, [false]);
}

#[tokio::test(start_paused = true)]
async fn metadata_older_than_the_keyring_adopts_the_stored_keys() {
    let mut site = Site::with_active_key().await;
    let old = site.seal(1).unwrap();
    let rotated = site.rotate(2).await;
    assert_eq!(rotated.active, Some(rotated.keys[1].id));

    // The first enclosures to return have lost their files, and must not start a new keyring.
    site.network.0.lock().clear();
    site.destroy([1, 2]);
    site.metadata = metadata().await;
    site.start([1, 2]).await;
    site.run().await;
    assert_eq!(site.status(1).await.keys, []);
    site.start([3]).await;
    site.run().await;
    let status = site.status(1).await;
    assert_eq!((status.active, status.keys.len()), (rotated.active, 2));
    assert!(site.opens(1, &old));
}

#[tokio::test(start_paused = true)]
async fn a_gateway_has_a_rotated_key_before_another_process_uses_it() {
    let site = Site::with_active_key().await;
    site.start([GATEWAY]).await;
    site.run().await;
    let (old, rotating) = (site.status(1).await.active, site.process(1));
    let rotation = tokio::spawn(async move { rotating.rotate().await });
    let _workers: Vec<_> = site
        .network
        .0
        .lock()
        .values()
        .map(Custodian::start)
        .collect();
    until("the rotation ends", async || {
        assert!(site.opens(GATEWAY, &site.seal(1).unwrap()));
        rotation.is_finished()
    })
    .await;
    assert_ne!(rotation.await.unwrap().unwrap().active, old);
}

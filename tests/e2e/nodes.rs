//! The production form: `enfilade node` processes that lose their metadata, change their addresses
//! or claim a number that is in use.

use std::net::TcpListener;
use std::path::PathBuf;

use aws_sdk_s3::Client;
use aws_sdk_s3::types::ServerSideEncryption;
use enfilade_meta::testing::eventually;
use serde_json::Value;
use tempfile::TempDir;
use tokio::process::Child;

use crate::cluster::{PASSWORD, USER, client, program, run};

/// The replicas are nodes 1 to 3; node 4 is given its number.
const NODES: [usize; 4] = [1, 2, 3, 4];
const ADMIN: usize = 0;
const META: usize = 1;
const DATA: usize = 2;
const S3: usize = 3;

struct Site {
    folder: TempDir,
    /// By node; index 0 is a spare.
    addresses: Vec<[String; 4]>,
    running: Vec<Option<Child>>,
}

/// Free ports on a loopback address that no other test uses, so that they stay free.
fn free_addresses(generation: u8) -> Vec<[String; 4]> {
    let [.., high, low] = std::process::id().to_be_bytes();
    let bind = || TcpListener::bind(format!("127.{high}.{low}.{generation}:0")).unwrap();
    let held: Vec<[TcpListener; 4]> = (0..5).map(|_| [(); 4].map(|()| bind())).collect();
    let address = |socket: &TcpListener| socket.local_addr().unwrap().to_string();
    held.iter().map(|all| all.each_ref().map(address)).collect()
}

impl Site {
    fn path(&self, node: usize, name: &str) -> PathBuf {
        self.folder.path().join(node.to_string()).join(name)
    }

    /// Writes a node's configuration, which lists the first `listed` replicas.
    fn configure(&self, node: usize, number: Option<usize>, listed: usize) -> String {
        std::fs::create_dir_all(self.path(node, "shelf/0")).unwrap();
        let at = &self.addresses[node];
        let replica = |id: usize| {
            let address = &self.addresses[id][META];
            format!("{{ enclosure = {id}, address = '{address}' }}")
        };
        let replicas = (1..=listed).map(replica).collect::<Vec<_>>().join(", ");
        let number = number.map_or(String::new(), |id| format!("enclosure = {id}"));
        let text = format!(
            "folder = 'state'\nroles = ['meta', 'node', 'gateway']\n{number}\n\
             metadata = [{replicas}]\ntoken_file = '../token'\n[admin]\nlisten = '{}'\n\
             [meta]\nlisten = '{}'\nfolder = 'meta'\n[node]\nlisten = '{}'\nshelf = 'shelf'\n\
             [gateway]\nlisten = '{}'\n",
            at[ADMIN], at[META], at[DATA], at[S3]
        );
        std::fs::write(self.path(node, "node.toml"), text).unwrap();
        self.path(node, "node.toml").display().to_string()
    }

    fn start(&mut self, node: usize, listed: usize) {
        let config = self.configure(node, (node < 4).then_some(node), listed);
        self.running[node] = Some(program(&["node", "--config", &config]).spawn().unwrap());
    }

    async fn kill(&mut self, node: usize) {
        self.running[node].take().unwrap().kill().await.unwrap();
    }

    async fn init(&self, replicas: usize) -> bool {
        let mut text = "profile = '2+1'\ntoken_file = 'token'\n".to_owned();
        for (id, at) in self.addresses.iter().enumerate().skip(1).take(replicas) {
            let (meta, admin) = (&at[META], &at[ADMIN]);
            text += &format!(
                "[[replicas]]\nenclosure = {id}\naddress = '{meta}'\nadmin = 'http://{admin}'\n"
            );
        }
        let path = self.folder.path().join("cluster.toml");
        std::fs::write(&path, text).unwrap();
        let init = run(&["cluster", "init", "--config", path.to_str().unwrap()]).await;
        init.status.success()
    }

    async fn status(&self) -> Value {
        let url = format!("http://{}", self.addresses[4][ADMIN]);
        let output = run(&["status", "--json", "--admin", &url]).await;
        serde_json::from_slice(&output.stdout).unwrap_or_default()
    }

    /// Waits until the cluster is healthy with four enclosures, and serves the object.
    async fn await_whole(&self, object: Option<&[u8]>) {
        eventually(|| async {
            let status = self.status().await;
            status["healthy"] == true && status["enclosures"].as_array().unwrap().len() == 4
        })
        .await;
        for node in NODES.into_iter().filter(|_| object.is_some()) {
            let get = || {
                self.client(node)
                    .get_object()
                    .bucket("kept")
                    .key("k")
                    .send()
            };
            eventually(|| async { get().await.is_ok() }).await;
            let body = get().await.unwrap().body.collect().await.unwrap();
            assert_eq!(Some(&body.to_vec()[..]), object);
        }
    }

    fn client(&self, node: usize) -> Client {
        client(self.addresses[node][S3].parse().unwrap(), USER, PASSWORD)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_keep_distinct_numbers_and_survive_lost_metadata_and_new_addresses() {
    let mut site = Site {
        folder: tempfile::tempdir().unwrap(),
        addresses: free_addresses(2),
        running: (0..5).map(|_| None).collect(),
    };
    assert!(site.init(0).await);
    for node in NODES.into_iter().rev() {
        let config = site.configure(node, (node < 4).then_some(node), 1);
        let drive = site.path(node, "shelf/0").display().to_string();
        let added = run(&["drive", "add", "--config", &config, &drive]).await;
        assert!(added.status.success(), "{added:?}");
        site.start(node, 1);
    }
    eventually(|| site.init(3)).await;
    site.await_whole(None).await;
    let object = vec![7; 300_000];
    let s3 = site.client(4);
    s3.create_bucket().bucket("kept").send().await.unwrap();
    // Encrypted, so that reading it also shows that a node has recovered the keyring.
    let put = || {
        s3.put_object()
            .bucket("kept")
            .key("k")
            .server_side_encryption(ServerSideEncryption::Aes256)
    };
    eventually(|| async { put().body(object.clone().into()).send().await.is_ok() }).await;

    // A second claimant is refused: a new node, and one with a copied identity.
    for number in [1, 2, 4] {
        let config = site.configure(0, Some(number), 3);
        if number == 2 {
            let name = "state/identity.toml";
            std::fs::create_dir(site.path(0, "state")).unwrap();
            std::fs::copy(site.path(2, name), site.path(0, name)).unwrap();
        }
        let refused = run(&["node", "--config", &config]).await;
        let error = String::from_utf8_lossy(&refused.stderr);
        assert!(!refused.status.success());
        assert!(error.contains("already in use"), "{error}");
        std::fs::remove_dir_all(site.path(0, "")).unwrap();
    }

    // Node 1 lists only itself, and loses its metadata; node 4 also loses its identity.
    for (node, lost) in [(1, &["meta"][..]), (4, &["meta", "state"])] {
        site.kill(node).await;
        for folder in lost {
            std::fs::remove_dir_all(site.path(node, folder)).unwrap();
        }
        site.start(node, 1);
        site.await_whole(Some(&object)).await;
    }

    for node in NODES {
        site.kill(node).await;
    }
    site.addresses = free_addresses(3);
    for node in NODES {
        site.start(node, 3);
    }
    site.await_whole(Some(&object)).await;
}

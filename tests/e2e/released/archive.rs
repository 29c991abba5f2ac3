//! An unpacked archive, and the remotes that its cluster needs.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use enfilade_meta::testing::eventually;
use serde::Deserialize;
use serde_json::Value;
use tempfile::TempDir;
use tokio::net::TcpSocket;

use crate::cluster::{Cluster, PASSWORD, USER, program};

/// The writes that the release acknowledged.
#[derive(Deserialize)]
pub(super) struct Manifest {
    pub(super) cluster: String,
    pub(super) versions: Vec<Version>,
    pub(super) upload: Upload,
    /// The addresses on which the release served, and which its data therefore names.
    #[serde(default)]
    addresses: Vec<SocketAddr>,
    /// The replicas and the import source in the second cluster.
    #[serde(default)]
    pub(super) site: Vec<Version>,
    #[serde(default)]
    pub(super) nas: NasFiles,
}

/// A version of an object, or a delete marker, which has neither an ETag nor an MD5.
#[derive(Deserialize)]
pub(super) struct Version {
    pub(super) bucket: String,
    pub(super) key: String,
    pub(super) id: String,
    pub(super) latest: bool,
    pub(super) etag: Option<String>,
    pub(super) md5: Option<String>,
    /// `None` if the script wrote the version, with its usual headers.
    pub(super) headers: Option<Headers>,
}

#[derive(Clone, Deserialize)]
pub(super) struct Headers {
    pub(super) content_type: String,
    pub(super) metadata: HashMap<String, String>,
}

/// The open multipart upload of `plain/open`.
#[derive(Deserialize)]
pub(super) struct Upload {
    pub(super) id: String,
    pub(super) md5: String,
}

/// The MD5 of the regular files of the NAS volume, by path.
#[derive(Default, Deserialize)]
pub(super) struct NasFiles {
    pub(super) files: BTreeMap<String, String>,
    /// The same at the time of the last catalog.
    pub(super) catalogued: BTreeMap<String, String>,
}

pub(super) struct Archive {
    pub(super) level: u32,
    pub(super) manifest: Manifest,
    root: PathBuf,
    /// From level 4, the running second cluster.
    site: Option<Cluster>,
    _reserved: Vec<TcpSocket>,
}

impl Archive {
    /// Returns the archive of a level, and its folder for [`Cluster::start_in`].
    pub(super) async fn unpack(level: u32) -> (Self, TempDir) {
        let name = format!("tests/released/version-{level}.tar.gz");
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(name);
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().to_owned();
        let mut tar = std::process::Command::new("tar");
        // With the old dates of its files, a cluster would take its age for a jump of the clock.
        tar.args(["--touch", "-xzf"]).arg(file).arg("-C").arg(&root);
        assert!(tar.status().unwrap().success());
        let manifest = std::fs::read(root.join("manifest.json")).unwrap();
        let manifest: Manifest = serde_json::from_slice(&manifest).unwrap();
        let reserved = manifest.addresses.iter().copied().map(reserve).collect();
        let mut site = None;
        if level >= 4 {
            let own = tempfile::tempdir().unwrap();
            std::fs::rename(root.join("site/data"), own.path().join("data")).unwrap();
            let cluster = Cluster::start_in(own, &[]).await;
            cluster.await_health(true).await;
            site = Some(cluster);
        }
        let archive = Self {
            level,
            manifest,
            root,
            site,
            _reserved: reserved,
        };
        (archive, folder)
    }

    /// Starts the cluster of an archive, as an upgrade in its original folder does.
    pub(super) async fn start(level: u32) -> (Self, Cluster) {
        let (archive, folder) = Self::unpack(level).await;
        if level >= 4 {
            // It would reveal the folder as a copy, which owns no tier and replicates nothing.
            std::fs::remove_file(archive.path("data/origin.json")).unwrap();
        }
        let cluster = Cluster::start_in(folder, &[]).await;
        archive.connect(&cluster).await;
        (archive, cluster)
    }

    /// Points the tiers and remotes to their present places, and waits for a healthy cluster at the
    /// floor.
    pub(super) async fn connect(&self, cluster: &Cluster) {
        if self.level >= 2 {
            let tier = self.path("tier");
            let update = ["tier", "update", "COLD", "--url", &tier];
            eventually(|| cluster.admin(&update)).await;
        }
        if self.level >= 4 {
            let endpoint = self.site_url();
            for (kind, name) in [
                ("tier", "CLOUD"),
                ("remote", "DR"),
                ("remote", "import-imported"),
            ] {
                let update = [kind, "update", name, "--endpoint", &endpoint];
                eventually(|| cluster.admin(&update)).await;
            }
        }
        cluster.await_health(true).await;
        let levels = cluster.admin(&["upgrade", "status"]).await.unwrap();
        assert_eq!(
            levels["level"], 4,
            "only an operator raises the level beyond the floor"
        );
    }

    pub(super) fn path(&self, entry: &str) -> String {
        self.root.join(entry).to_str().unwrap().to_owned()
    }

    pub(super) fn site(&self) -> &Cluster {
        self.site.as_ref().unwrap()
    }

    pub(super) fn site_url(&self) -> String {
        format!("http://{}", self.site().s3)
    }

    /// Runs an admin command that needs the credentials of the site.
    pub(super) async fn admin_with_site(&self, cluster: &Cluster, arguments: &[&str]) -> Value {
        let mut command = program(arguments);
        command
            .args(["--endpoint", &self.site_url(), "--json"])
            .args(["--admin", &format!("http://{}", cluster.admin)])
            .env("ENFILADE_TIER_ACCESS_KEY", USER)
            .env("ENFILADE_TIER_SECRET_KEY", PASSWORD);
        let output = command.output().await.unwrap();
        assert!(output.status.success(), "{output:?}");
        serde_json::from_slice(&output.stdout).unwrap()
    }
}

/// Proves that nothing listens at an address, so that requests to it reach no other server. Tests
/// can share the reservation.
fn reserve(address: SocketAddr) -> TcpSocket {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    let bound = socket.bind(address);
    bound.unwrap_or_else(|error| panic!("cannot reserve {address}: {error}"));
    socket
}

//! The paths within the folder of an embedded cluster.

use std::path::{Path, PathBuf};

use enfilade_placement::EnclosureId;

/// The default data directory of an embedded cluster.
pub const DATA_DEFAULT: &str = "./data";

/// The name of the optional configuration file, which only the operator writes.
pub const CONFIG: &str = "config.toml";

/// The folder of an embedded cluster.
#[derive(Debug, Clone)]
pub struct Layout {
    root: PathBuf,
}

impl Layout {
    pub fn new(root: &Path) -> Self {
        Self {
            root: root.to_owned(),
        }
    }

    /// The folder itself.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The absolute path of the folder, without links; none if it is not valid UTF-8.
    pub fn canonical_root(&self) -> Option<String> {
        let root = self.root.canonicalize().ok()?;
        root.into_os_string().into_string().ok()
    }

    /// The folder that holds the folders of all enclosures.
    pub fn enclosures(&self) -> PathBuf {
        self.root.join("enclosures")
    }

    /// Locked by the process that runs the cluster.
    pub fn lock(&self) -> PathBuf {
        self.root.join("lock")
    }

    /// The cluster description.
    pub fn description(&self) -> PathBuf {
        self.root.join("cluster.toml")
    }

    /// Generated root credentials.
    pub fn credentials(&self) -> PathBuf {
        self.root.join(crate::credentials::CREDENTIALS_FILE)
    }

    /// The cluster's token.
    pub fn token(&self) -> PathBuf {
        self.root.join("token")
    }

    /// The link to the cluster's own certificate; it exists only if `up` was given one.
    pub fn certificate_link(&self) -> PathBuf {
        self.root.join("certificate.link")
    }

    /// The list of processes and their addresses.
    pub fn run_file(&self) -> PathBuf {
        self.root.join("run.json")
    }

    /// The folder with all state of one enclosure.
    pub fn enclosure(&self, id: EnclosureId) -> PathBuf {
        self.enclosures().join(id.to_string())
    }

    /// The configuration of an enclosure's process.
    pub fn node_config(&self, id: EnclosureId) -> PathBuf {
        self.enclosure(id).join("node.toml")
    }

    /// The metadata replicas of an enclosure.
    pub fn meta(&self, id: EnclosureId) -> PathBuf {
        self.enclosure(id).join("meta")
    }

    /// The folders of an enclosure's drives.
    pub fn shelf(&self, id: EnclosureId) -> PathBuf {
        self.enclosure(id).join("drives")
    }

    /// One drive of an enclosure.
    pub fn drive(&self, id: EnclosureId, slot: usize) -> PathBuf {
        self.shelf(id).join(slot.to_string())
    }
}

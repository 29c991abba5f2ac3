//! The configuration of a node: a TOML file, overridden by environment variables, validated before
//! anything is opened.

pub mod access;
pub mod audit;
pub mod backup;
pub mod extractor;
pub mod kms;
pub mod tls;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use enfilade_formats::External;
use enfilade_gateway::IgnoredHeader;
use enfilade_gateway::proxy::{Network, TrustedProxy};
use enfilade_placement::units::ByteSize;
use enfilade_placement::{ChainId, DriveId, EnclosureId, Topology};
use serde::{Deserialize, Serialize};

use self::audit::AuditSettings;
use self::backup::BackupConfig;
use self::extractor::{ExtractorConfig, Extractors};
use self::kms::KmsConfig;
use self::tls::TlsConfig;
use crate::credentials::Token;
use crate::files;
use crate::limits::{Deployment, LimitOverrides, Limits};
use crate::settings::access::{AdminAccess, MetricsAccess};
use crate::transport::current_token;

/// The configuration file that the set-up commands write by default, and the systemd unit reads.
pub const CONFIG_DEFAULT: &str = "/etc/enfilade/node.toml";

/// `ENFILADE_NODE_META__LISTEN=127.0.0.1:7001` overrides `listen` in `[meta]`.
pub const OVERRIDE_PREFIX: &str = "ENFILADE_NODE_";

/// A role that a process can run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Metadata replicas.
    Meta,
    /// Drives.
    Node,
    /// S3.
    Gateway,
}

/// The configuration of a process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeConfig {
    /// The state folder, which holds the lock and the identity.
    pub folder: PathBuf,
    pub roles: BTreeSet<Role>,
    /// The chain that its enclosure is linked into.
    #[serde(default = "first_chain")]
    pub chain: ChainId,
    /// Required for an enclosure with an initial metadata replica; others are assigned an id when
    /// they join.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub enclosure: Option<EnclosureId>,
    /// The initial metadata replicas, the same on every node. Others are discovered through them.
    pub metadata: Vec<MetaAddress>,
    /// A file with the token of the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_file: Option<PathBuf>,
    /// The token itself; meant for the environment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// A file with the root credentials; `ENFILADE_ROOT_*` take precedence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials_file: Option<PathBuf>,
    /// The proxies whose forwarding headers name the client, on the S3 and the admin port.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub trusted_proxies: Vec<TrustedProxy>,
    /// The networks that are served in plaintext, instead of the cluster's.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub plaintext_from: Vec<Network>,
    /// Metrics, health and the admin API.
    pub admin: AdminConfig,
    /// The certificate for clients, and whether plaintext is refused.
    #[serde(default, skip_serializing_if = "TlsConfig::is_default")]
    pub tls: TlsConfig,
    /// An external key management service for SSE-KMS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kms: Option<KmsConfig>,
    /// An audit log, whatever the cluster's setting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audit: Option<AuditSettings>,
    /// A program that extracts further fields from objects, for the role `node`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub extractor: Option<External>,
    /// Further such programs, each with a name and options.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub extractors: Vec<ExtractorConfig>,
    /// Settings of the role `meta`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub meta: Option<MetaConfig>,
    /// Settings of the role `node`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<DrivesConfig>,
    /// Settings of the role `gateway`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gateway: Option<GatewayConfig>,
    /// The schedule of metadata backups to the drives of the role `node`.
    #[serde(default, skip_serializing_if = "BackupConfig::is_default")]
    pub backup: BackupConfig,
    /// Overrides of the process limits.
    #[serde(default, skip_serializing_if = "LimitOverrides::is_empty")]
    pub limits: LimitOverrides,
}

/// The address of a metadata replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MetaAddress {
    /// The enclosure that holds it.
    pub enclosure: EnclosureId,
    /// `host:port`.
    pub address: String,
}

/// Settings of the admin port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AdminConfig {
    /// The address to listen on.
    pub listen: SocketAddr,
    /// The `host:port` that peers connect to; defaults to `listen`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advertise: Option<String>,
    /// Whether users may authenticate with HTTP Basic.
    #[serde(default = "open", skip_serializing_if = "is_open")]
    basic_auth: bool,
    /// Whether `/metrics` needs no credentials; by default, only on loopback.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    open_metrics: Option<bool>,
    /// Whether `/health` needs no credentials.
    #[serde(default = "open", skip_serializing_if = "is_open")]
    open_health: bool,
}

impl AdminConfig {
    /// The settings of a port that advertises its listen address.
    pub fn with_access(listen: SocketAddr, access: AdminAccess) -> Self {
        Self {
            listen,
            advertise: None,
            basic_auth: access.basic_auth,
            open_metrics: match access.metrics {
                MetricsAccess::Nobody => Some(false),
                MetricsAccess::Loopback => None,
                MetricsAccess::Anyone => Some(true),
            },
            open_health: access.open_health,
        }
    }

    /// Which weaker forms of access are allowed.
    pub fn access(&self) -> AdminAccess {
        AdminAccess {
            basic_auth: self.basic_auth,
            metrics: match self.open_metrics {
                Some(false) => MetricsAccess::Nobody,
                None => MetricsAccess::Loopback,
                Some(true) => MetricsAccess::Anyone,
            },
            open_health: self.open_health,
        }
    }
}

const fn open() -> bool {
    true
}

const fn is_open(setting: &bool) -> bool {
    *setting
}

/// Settings of the role `meta`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MetaConfig {
    /// The address to listen on.
    pub listen: SocketAddr,
    /// The `host:port` that peers connect to; defaults to `listen`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advertise: Option<String>,
    /// The folder of the replicas.
    pub folder: PathBuf,
    /// A capacity below the size of the file system (PROTOCOLS 8).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity: Option<Capacity>,
    /// Space held back until the device is full.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reserve: Option<Capacity>,
}

/// Settings of the role `node`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DrivesConfig {
    /// The address to listen on.
    pub listen: SocketAddr,
    /// The `host:port` that peers connect to; defaults to `listen`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advertise: Option<String>,
    /// The drives, by slot.
    #[serde(default)]
    pub drives: Vec<DriveConfig>,
    /// A folder that is scanned for drives: every subfolder that is a drive of this cluster is
    /// served, even if it appears later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shelf: Option<PathBuf>,
    /// A capacity for each discovered drive, below the size of its file system.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shelf_capacity: Option<Capacity>,
}

/// A drive, identified by its UUID. If its folder is empty or holds another drive, the drive is
/// lost (PROTOCOLS 26).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DriveConfig {
    /// The mount point.
    pub folder: PathBuf,
    /// The UUID in its superblock.
    pub uuid: DriveId,
    /// A capacity below the size of the file system.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity: Option<Capacity>,
}

/// A size, as text with a unit or as a number of bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "toml::Value", into = "String")]
pub struct Capacity(pub ByteSize);

impl TryFrom<toml::Value> for Capacity {
    type Error = enfilade_placement::units::ParseSizeError;

    fn try_from(value: toml::Value) -> Result<Self, Self::Error> {
        match value {
            toml::Value::String(text) => text.parse().map(Self),
            other => other.to_string().parse().map(Self),
        }
    }
}

impl From<Capacity> for String {
    fn from(capacity: Capacity) -> Self {
        capacity.0.get().to_string()
    }
}

/// Settings of the role `gateway`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GatewayConfig {
    /// The S3 address.
    pub listen: SocketAddr,
    /// The base domain for virtual-hosted-style requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub domain: Option<String>,
    /// Unknown request headers that are dropped instead of refused.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ignored_headers: Vec<IgnoredHeader>,
}

fn first_chain() -> ChainId {
    ChainId::new(1)
}

impl NodeConfig {
    /// Reads a file and applies the environment's overrides.
    ///
    /// # Errors
    /// When the file cannot be read, has unknown keys, or is inconsistent.
    pub fn load(path: &Path) -> Result<Self> {
        let text = files::read_if_there(path)?;
        let text = text.with_context(|| format!("{} does not exist", path.display()))?;
        let read = Self::parse(&text, std::env::vars());
        let mut config = read.with_context(|| path.display().to_string())?;
        config.anchor(path.parent().unwrap_or(Path::new("")));
        Ok(config)
    }

    /// Reads a file without applying overrides or resolving relative paths.
    ///
    /// # Errors
    /// As for [`NodeConfig::load`].
    pub fn load_file(path: &Path) -> Result<Self> {
        let text = files::read_if_there(path)?;
        let text = text.with_context(|| format!("{} does not exist", path.display()))?;
        Self::parse(&text, std::iter::empty()).with_context(|| path.display().to_string())
    }

    fn parse(text: &str, variables: impl Iterator<Item = (String, String)>) -> Result<Self> {
        let mut table: toml::Table = text.parse()?;
        for (name, value) in variables {
            if let Some(path) = name.strip_prefix(OVERRIDE_PREFIX) {
                let keys: Vec<String> = path.split("__").map(str::to_lowercase).collect();
                ensure!(
                    keys.first()
                        .is_none_or(|key| !extractor::SECTIONS.contains(&&**key)),
                    "{name}: the external extractor can be set only in the configuration file"
                );
                set(&mut table, &keys, literal(&value)).with_context(|| name.clone())?;
            }
        }
        let mut config: Self = table.try_into()?;
        if let Some(node) = &mut config.node {
            // A script may append the entry that `drive add` has already written.
            let mut seen = BTreeSet::new();
            node.drives
                .retain(|drive| seen.insert((drive.uuid, drive.folder.clone())));
        }
        config.check()?;
        Ok(config)
    }

    /// The `[extractor]` and `[[extractors]]` sections.
    pub fn all_extractors(&self) -> Extractors {
        Extractors {
            extractor: self.extractor.clone(),
            extractors: self.extractors.clone(),
        }
    }

    /// Resolves relative paths against the file's folder, so that the folder can be moved.
    fn anchor(&mut self, base: &Path) {
        let drives = self.node.iter_mut().flat_map(|node| &mut node.drives);
        let paths = drives.map(|drive| &mut drive.folder);
        let paths = paths.chain(self.meta.iter_mut().map(|meta| &mut meta.folder));
        let paths = paths
            .chain(self.token_file.iter_mut())
            .chain(self.audit.iter_mut().map(|audit| &mut audit.path))
            .chain(self.tls.cert.iter_mut().chain(self.tls.key.iter_mut()))
            .chain(self.credentials_file.iter_mut());
        for path in paths.chain(std::iter::once(&mut self.folder)) {
            *path = base.join(&*path);
        }
        if let Some(shelf) = self.node.as_mut().and_then(|node| node.shelf.as_mut()) {
            *shelf = base.join(&*shelf);
        }
        if let Some(kms) = &mut self.kms {
            kms.anchor(base);
        }
    }

    fn check(&self) -> Result<()> {
        ensure!(
            !self.roles.is_empty(),
            "roles: list at least one of meta, node and gateway"
        );
        for (role, there) in [
            (Role::Meta, self.meta.is_some()),
            (Role::Node, self.node.is_some()),
            (Role::Gateway, self.gateway.is_some()),
        ] {
            let wanted = self.roles.contains(&role);
            let name = format!("{role:?}").to_lowercase();
            ensure!(
                !wanted || there,
                "roles includes {name}, but the [{name}] section is missing"
            );
            ensure!(
                wanted || !there,
                "the [{name}] section is present, but roles does not include {name}"
            );
        }
        ensure!(
            !self.metadata.is_empty(),
            "metadata: list at least one metadata service"
        );
        for replica in &self.metadata {
            check_address("metadata", &replica.address)?;
        }
        let ids: BTreeSet<_> = self
            .metadata
            .iter()
            .map(|replica| replica.enclosure)
            .collect();
        ensure!(
            ids.len() == self.metadata.len(),
            "metadata: an enclosure is listed twice"
        );
        // Other nodes are assigned an id when they join, and replicas as needed.
        let founder = self.roles.contains(&Role::Meta) && {
            let [_, own, _] = self.addresses()?;
            self.metadata.iter().any(|replica| replica.address == own)
        };
        ensure!(
            !founder || self.enclosure.is_some(),
            "a node listed in metadata needs an id: set enclosure = N"
        );
        ensure!(
            self.token.is_some() != self.token_file.is_some(),
            "set exactly one of token and token_file"
        );
        ensure!(
            self.enclosure != Some(EnclosureId::new(0)),
            "enclosures are numbered from 1"
        );
        if let Some(node) = &self.node {
            let folders: BTreeSet<_> = node.drives.iter().map(|drive| &drive.folder).collect();
            let uuids: BTreeSet<_> = node.drives.iter().map(|drive| drive.uuid).collect();
            let distinct = folders.len().min(uuids.len()) == node.drives.len();
            ensure!(distinct, "node.drives: a folder or uuid is listed twice");
        }
        self.tls.check()?;
        self.audit.iter().try_for_each(AuditSettings::check)?;
        ensure!(
            (self.extractor.is_none() && self.extractors.is_empty()) || self.node.is_some(),
            "an [extractor] or [[extractors]] section is present, but roles does not include node"
        );
        self.all_extractors().programs()?;
        self.limits()?;
        self.addresses().map(drop)
    }

    /// The validated limits of the process.
    ///
    /// # Errors
    /// When a setting is unknown or invalid.
    pub fn limits(&self) -> Result<Limits> {
        self.limits_as(Deployment::Alone)
    }

    /// Like [`Self::limits`], for a process of another form.
    ///
    /// # Errors
    /// When a setting is unknown or invalid.
    pub fn limits_as(&self, deployment: Deployment) -> Result<Limits> {
        let limits = Limits::new(&self.limits, deployment)?;
        let Some(meta) = &self.meta else {
            return Ok(limits);
        };
        let [capacity, reserve] = [meta.capacity, meta.reserve].map(|size| size.map(|size| size.0));
        limits.with_device(capacity, reserve)
    }

    /// The advertised shard, metadata and admin addresses.
    ///
    /// # Errors
    /// When peers could not connect to one of them.
    pub fn addresses(&self) -> Result<[String; 3]> {
        let reach = |what: &str, listen: SocketAddr, advertise: Option<&String>| {
            if let Some(address) = advertise {
                check_address(what, address)?;
                return Ok(address.clone());
            }
            if listen.ip().is_unspecified() {
                bail!("{what} listens on all addresses: set `advertise` to a reachable address");
            }
            Ok(listen.to_string())
        };
        let node = self.node.as_ref();
        let meta = self.meta.as_ref();
        Ok([
            node.map_or(Ok(String::new()), |n| {
                reach("node", n.listen, n.advertise.as_ref())
            })?,
            meta.map_or(Ok(String::new()), |m| {
                reach("meta", m.listen, m.advertise.as_ref())
            })?,
            reach("admin", self.admin.listen, self.admin.advertise.as_ref())?,
        ])
    }

    /// Whether the cluster has recorded the configured addresses of all enclosures but `own`. Until
    /// then, the recorded addresses of a copied cluster are those of its original.
    pub fn agrees_with(&self, topology: &Topology, own: EnclosureId) -> bool {
        let mut others = self.metadata.iter().filter(|one| one.enclosure != own);
        others.all(|configured| {
            let recorded = topology.enclosures.get(&configured.enclosure);
            recorded.is_none_or(|recorded| recorded.meta_address == configured.address)
        })
    }

    /// The token of the cluster: the configured one, unless a rotation has replaced it.
    ///
    /// # Errors
    /// When the token is unreadable or invalid.
    pub fn read_token(&self) -> Result<Token> {
        let configured = match (&self.token, &self.token_file) {
            (Some(text), _) => text.parse().context("token"),
            (None, Some(path)) => Token::from_file(path)?
                .with_context(|| format!("{} does not exist", path.display())),
            (None, None) => bail!("set exactly one of token and token_file"),
        };
        current_token(&self.folder, &configured?)
    }

    /// Serializes the configuration as TOML.
    ///
    /// # Errors
    /// When a path is not valid UTF-8.
    pub fn text(&self) -> Result<String> {
        toml::to_string(self).context("cannot encode the configuration")
    }
}

fn check_address(what: &str, address: &str) -> Result<()> {
    let port = address
        .rsplit_once(':')
        .filter(|(host, _)| !host.is_empty());
    let port = port
        .and_then(|(_, port)| port.parse::<u16>().ok())
        .filter(|port| *port > 0);
    ensure!(port.is_some(), "{what}: '{address}' is not host:port");
    Ok(())
}

/// Parses a TOML value, falling back to a string.
fn literal(text: &str) -> toml::Value {
    let table = format!("value = {text}").parse::<toml::Table>();
    let value = table.ok().and_then(|mut table| table.remove("value"));
    value.unwrap_or_else(|| toml::Value::String(text.to_owned()))
}

fn set(table: &mut toml::Table, keys: &[String], value: toml::Value) -> Result<()> {
    match keys {
        [] => bail!("the override names no key"),
        [key] => {
            table.insert(key.clone(), value);
            Ok(())
        }
        [key, rest @ ..] => {
            let entry = table.entry(key.clone());
            let inner = entry.or_insert_with(|| toml::Value::Table(toml::Table::new()));
            let inner = inner
                .as_table_mut()
                .with_context(|| format!("'{key}' is not a section"))?;
            set(inner, rest, value)
        }
    }
}

#[cfg(test)]
mod tests;

//! The steps that `cluster create` and `join` share: checking a host, writing the files of its
//! node, and starting it.

mod start;

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use enfilade_admin::join::token::JoinToken;
use enfilade_admin::model;
use enfilade_crypto::tls::peer::Mode;
use enfilade_gateway::IgnoredHeader;
use enfilade_host::credentials::{PASSWORD_VARIABLE, RootCredentials, Token, USER_VARIABLE};
use enfilade_host::files::{self, Secrecy};
use enfilade_host::lock::FolderLock;
use enfilade_host::security::SecuritySettings;
use enfilade_host::settings::access::AdminAccess;
use enfilade_host::settings::audit::AuditSettings;
use enfilade_host::settings::{
    AdminConfig, Capacity, DriveConfig, DrivesConfig, GatewayConfig, MetaAddress, MetaConfig,
    NodeConfig, Role,
};
use enfilade_host::transport;
use enfilade_placement::{ChainId, ClusterId, EnclosureId};
use enfilade_recovery::catalog;
use rustix::fs::Access;
use rustix::process::umask;

use super::address::{self, Address};
use super::adoption;
use super::drives::{self, DriveArgs, Selection};
use super::service::Service;
use crate::role::CONFIG_DEFAULT;
use crate::role::identity::Identity;
use crate::role::marker::Marker;
use crate::role::owner::Owner;
use crate::role::{self};

const LOCK: &str = "lock";

/// The flags that describe a host.
#[derive(Debug, Clone, Args)]
pub(super) struct HostArgs {
    #[command(flatten)]
    drives: DriveArgs,
    /// IP address or host name at which other enclosures reach this host [default: detected].
    #[arg(long, value_name = "HOST")]
    address: Option<Address>,
    /// Port for S3; 0 picks a free port.
    #[arg(long, value_name = "PORT", default_value_t = 9000)]
    s3_port: u16,
    /// Port for the admin API, the console and metrics.
    #[arg(long, value_name = "PORT", default_value_t = 9001)]
    admin_port: u16,
    /// Port for metadata traffic between enclosures.
    #[arg(long, value_name = "PORT", default_value_t = 7001)]
    meta_port: u16,
    /// Port for data traffic between enclosures.
    #[arg(long, value_name = "PORT", default_value_t = 7002)]
    data_port: u16,
    /// Configuration file to write; the token and the credentials are written next to it.
    #[arg(long, value_name = "FILE", default_value = CONFIG_DEFAULT)]
    pub(super) config: PathBuf,
    /// Unknown request header that S3 ignores instead of refusing; repeatable.
    #[arg(long = "ignore-header", value_name = "NAME", value_delimiter = ',')]
    ignored_headers: Vec<IgnoredHeader>,
    /// Folder for the node's state and its metadata replicas.
    #[arg(long, value_name = "DIR", default_value = "/var/lib/enfilade")]
    state: PathBuf,
    /// Runs the node in this process, even if a systemd unit is installed.
    #[arg(long)]
    foreground: bool,
}

/// The place of a host in its cluster.
pub(super) struct Membership {
    pub(super) token: Token,
    pub(super) credentials: RootCredentials,
    /// The mode of mutual TLS in the cluster.
    pub(super) tls: Mode,
    /// The chain of a new enclosure, or why there is none to choose.
    pub(super) chain: Result<ChainId, String>,
    /// The metadata replicas of an existing cluster.
    pub(super) metadata: Vec<MetaAddress>,
    /// `None` for the first host.
    pub(super) joining: Option<Joining>,
    /// The first settings of a new cluster.
    pub(super) settings: Option<SecuritySettings>,
}

/// The cluster that a host joins.
pub(super) struct Joining {
    pub(super) token: JoinToken,
    pub(super) enclosures: Vec<model::Enclosure>,
    pub(super) drives: Vec<model::Drive>,
    /// The value of `--replace`.
    pub(super) replace: Option<u32>,
    /// Whether the host runs only a gateway.
    pub(super) is_gateway: bool,
    /// Whether the cluster says if its processes keep an audit log.
    pub(super) sets_audit: bool,
}

impl Membership {
    fn drives(&self) -> &[model::Drive] {
        self.joining.as_ref().map_or(&[], |joining| &joining.drives)
    }

    fn is_gateway(&self) -> bool {
        self.joining.as_ref().is_some_and(|it| it.is_gateway)
    }
}

/// A host that is not set up yet, or whose set-up was interrupted.
pub(super) struct Host {
    args: HostArgs,
    founder: bool,
    flags: String,
    service: Service,
    /// The user who receives the node's files, if the systemd unit could run the node.
    owner: Option<Owner>,
    interrupted: Option<Marker>,
}

impl Host {
    /// Checks that setting up the host would replace nothing. `flags` describes the flags of the
    /// command other than `args`.
    ///
    /// # Errors
    /// When the host is set up already, or a folder is unusable.
    pub(super) fn inspect(mut args: HostArgs, founder: bool, flags: &str) -> Result<Self> {
        // This flag does not affect the files, so a repeated command may differ in it.
        let foreground = std::mem::take(&mut args.foreground);
        let flags = format!("{flags} {args:?}");
        args.config = std::path::absolute(&args.config)?;
        args.state = std::path::absolute(&args.state)?;
        let service = match foreground {
            true => Service::Foreground,
            false => Service::detect(&args.config)?,
        };
        let host = Self {
            interrupted: Marker::read(&args.state)?,
            owner: Owner::find().filter(|_| args.config == Path::new(CONFIG_DEFAULT)),
            args,
            founder,
            flags,
            service,
        };
        for folder in [host.config_folder(), &host.args.state] {
            check_writable(folder)?;
        }
        match &host.interrupted {
            None => host.check_unused()?,
            Some(marker) => host.check_repeated(marker)?,
        }
        Ok(host)
    }

    fn check_unused(&self) -> Result<()> {
        let HostArgs { config, state, .. } = &self.args;
        ensure!(
            !self.is_configured(),
            "this host is already set up: {} exists, and is never overwritten. Start the node with \
             `{}`",
            config.display(),
            self.service.start_command(config)
        );
        ensure!(!self.token_file().exists(), self.foreign_token());
        let entries = match state.read_dir() {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            entries => entries.with_context(|| format!("cannot list {}", state.display()))?,
        };
        for entry in entries {
            let name = entry?.file_name().to_string_lossy().into_owned();
            ensure!(
                name == LOCK || name == "lost+found" || Marker::is_temporary(&name),
                "the state folder {} is not empty; move its contents away, or pass another --state",
                state.display()
            );
        }
        Ok(())
    }

    fn check_repeated(&self, marker: &Marker) -> Result<()> {
        ensure!(marker.founder == self.founder, self.other_cluster(marker));
        ensure!(
            !self.is_configured() || marker.flags == self.flags,
            "an interrupted command with other flags has written {}, which is never overwritten. \
             Repeat that command, or stop the node and delete the file",
            self.args.config.display()
        );
        Ok(())
    }

    fn foreign_token(&self) -> String {
        format!(
            "{} is left from an earlier cluster; move it away, or pass another --config",
            self.token_file().display()
        )
    }

    fn other_cluster(&self, marker: &Marker) -> String {
        let command = if marker.founder {
            "cluster create"
        } else {
            "join"
        };
        format!(
            "`enfilade {command}` for cluster {} was interrupted on this host. Repeat it, or start \
             over: stop the node, delete {}, {} and {}, and empty {} and the drives {:?}",
            marker.cluster,
            self.args.config.display(),
            self.token_file().display(),
            self.credentials_file().display(),
            self.args.state.display(),
            marker.drives
        )
    }

    /// Whether the configuration has been written.
    pub(super) fn is_configured(&self) -> bool {
        self.args.config.symlink_metadata().is_ok()
    }

    /// The cluster of the interrupted command.
    pub(super) fn cluster(&self) -> Option<ClusterId> {
        self.interrupted.as_ref().map(|marker| marker.cluster)
    }

    fn config_folder(&self) -> &Path {
        self.args.config.parent().unwrap_or(Path::new("/"))
    }

    pub(super) fn token_file(&self) -> PathBuf {
        self.config_folder().join("token")
    }

    pub(super) fn credentials_file(&self) -> PathBuf {
        self.config_folder().join("credentials")
    }

    /// Checks the drives and the ports, and then writes the files of the node, unless an
    /// interrupted command has done so. `detect` supplies the address if no flag does.
    ///
    /// # Errors
    /// When a check fails, in which case nothing has changed, or a file cannot be written.
    pub(super) async fn install(
        &self,
        membership: &Membership,
        detect: impl FnOnce() -> Result<IpAddr>,
    ) -> Result<NodeConfig> {
        if let Some(marker) = &self.interrupted {
            let same = marker.cluster == membership.token.cluster;
            ensure!(same, self.other_cluster(marker));
        }
        let stored = Token::from_file(&self.token_file())?;
        let is_own = |stored: &Token| stored.cluster == membership.token.cluster;
        ensure!(stored.as_ref().is_none_or(is_own), self.foreign_token());
        self.check_credentials(&membership.credentials)?;
        if !self.is_configured() {
            self.set_up(membership, detect).await?;
        } else if stored.as_ref() != Some(&membership.token) {
            // The cluster has rotated its token since the interruption.
            membership.token.write(&self.token_file())?;
        }
        let config = NodeConfig::load_file(&self.args.config)?;
        self.hand_over(&config)?;
        Ok(config)
    }

    async fn set_up(
        &self,
        membership: &Membership,
        detect: impl FnOnce() -> Result<IpAddr>,
    ) -> Result<()> {
        let (joining, known) = (membership.joining.as_ref(), membership.drives());
        let cluster = joining.map(|_| membership.token.cluster).or(self.cluster());
        let selection = drives::check(&self.args.drives, cluster, known)?;
        selection.ensure_outside("--state", &self.args.state)?;
        selection.ensure_outside("--config", &self.args.config)?;
        let state = drives::resolve("--state", &self.args.state)?;
        for folder in selection.folders().chain([state.as_path()]) {
            self.service.ensure_usable(folder)?;
            if let Some(owner) = &self.owner {
                owner.ensure_reachable(folder)?;
            }
        }
        let replaced = match joining {
            Some(it) => {
                adoption::choose(it.replace, &selection.members(known), &it.enclosures).await?
            }
            None => None,
        };
        selection.ensure_independent(&self.args.drives.how, replaced.map(|it| it.id), known)?;
        let address = self
            .args
            .address
            .clone()
            .map_or_else(|| detect().map(Address::Ip), Ok)?;
        let config = self.configure(membership, &address, replaced)?;
        // A path that TOML cannot hold must fail before the first change.
        config.text()?;
        if let Some(joining) = joining {
            let peers = config.meta.iter().map(|meta| meta.listen);
            let peers = peers.chain(config.node.iter().map(|node| node.listen));
            let listen = Vec::from_iter(peers.chain([config.admin.listen]));
            address::check_way_back(&joining.token, &listen, &config.addresses()?).await?;
        }
        // Under a stricter mask, the node's user could not read the configuration.
        let mask = umask(rustix::fs::Mode::WGRP | rustix::fs::Mode::WOTH);
        let written = self.write(membership, selection, config, replaced);
        umask(mask);
        written
    }

    /// Gives the node's files to its user. A repeated command does so too, because the user may
    /// not have existed before.
    fn hand_over(&self, config: &NodeConfig) -> Result<()> {
        let Some(owner) = &self.owner else {
            return Ok(());
        };
        let mut paths = catalog::drive_folders(config);
        paths.extend([self.token_file(), self.credentials_file()]);
        paths.extend([self.log_folder(), config.folder.clone()]);
        let mut existing = paths.iter().filter(|path| path.exists());
        existing.try_for_each(|path| owner.hand_over(path))
    }

    fn log_folder(&self) -> PathBuf {
        role::log_folder(&self.args.config, &self.args.state)
    }

    fn check_credentials(&self, wanted: &RootCredentials) -> Result<()> {
        ensure!(
            RootCredentials::from_environment()?.is_none_or(|found| found == *wanted),
            "{USER_VARIABLE} and {PASSWORD_VARIABLE} differ from the cluster's; unset them"
        );
        let file = self.credentials_file();
        ensure!(
            RootCredentials::from_file(&file)?.is_none_or(|found| found == *wanted),
            "{} holds other credentials than the cluster's; move it away",
            file.display()
        );
        Ok(())
    }

    /// The configuration without its drives.
    fn configure(
        &self,
        membership: &Membership,
        address: &Address,
        replaced: Option<&model::Enclosure>,
    ) -> Result<NodeConfig> {
        let is_gateway = membership.is_gateway();
        let chain = match replaced {
            Some(enclosure) => ChainId::new(enclosure.chain),
            None if is_gateway => ChainId::new(1),
            None => membership.chain.clone().map_err(anyhow::Error::msg)?,
        };
        let (_, ip) = address.listen()?;
        ensure!(
            !ip.is_loopback() || !membership.metadata.iter().any(is_remote),
            "other enclosures cannot reach the loopback address {ip}; pass another --address"
        );
        let [s3, admin, meta, data] = self.listen_addresses(address, is_gateway)?;
        let own = address.of(meta);
        let advertise =
            |listen: SocketAddr| Some(address.of(listen)).filter(|it| *it != listen.to_string());
        let enclosure = self.founder.then_some(EnclosureId::new(1));
        let former = replaced.map(|enclosure| EnclosureId::new(enclosure.id));
        let metadata = replicas(&membership.metadata, own, enclosure, former);
        ensure!(
            !metadata.is_empty(),
            "the cluster's only metadata replica is registered at {meta}; pass another --address"
        );
        let mut admin = AdminConfig::with_access(admin, AdminAccess::default());
        admin.advertise = Some(address.of(admin.listen));
        let has_own_log = membership.joining.as_ref().is_some_and(|it| !it.sets_audit);
        let mut config = NodeConfig {
            folder: self.args.state.clone(),
            roles: BTreeSet::from([Role::Meta, Role::Node, Role::Gateway]),
            chain,
            enclosure,
            metadata,
            token_file: Some(self.token_file()),
            token: None,
            credentials_file: Some(self.credentials_file()),
            admin,
            tls: Default::default(),
            trusted_proxies: Vec::new(),
            plaintext_from: Vec::new(),
            kms: None,
            extractor: None,
            extractors: Vec::new(),
            meta: Some(MetaConfig {
                listen: meta,
                advertise: advertise(meta),
                folder: self.args.state.join("meta"),
                capacity: None,
                reserve: None,
            }),
            node: Some(DrivesConfig {
                listen: data,
                advertise: advertise(data),
                drives: Vec::new(),
                shelf: None,
                shelf_capacity: None,
            }),
            gateway: Some(GatewayConfig {
                listen: s3,
                domain: None,
                ignored_headers: self.args.ignored_headers.clone(),
            }),
            audit: has_own_log.then(|| AuditSettings::new(self.log_folder().join("audit.log"))),
            backup: Default::default(),
            limits: Default::default(),
        };
        if is_gateway {
            (config.roles, config.meta, config.node) = ([Role::Gateway].into(), None, None);
        }
        Ok(config)
    }

    /// The addresses for S3, the admin API, metadata and data, which are free at this moment. The
    /// first two serve every network, unless `address` is a loopback address.
    fn listen_addresses(&self, address: &Address, is_gateway: bool) -> Result<[SocketAddr; 4]> {
        let (all, address) = address.listen()?;
        // The listeners stay open until all are bound, which detects a port that is given twice.
        let mut listeners = Vec::new();
        let mut bind = |flag: &str, ip: IpAddr, port: u16| -> Result<SocketAddr> {
            let wanted = SocketAddr::new(ip, port);
            let listener = TcpListener::bind(wanted);
            let listener = listener.with_context(|| {
                format!("cannot listen on {wanted}; check --address and {flag}")
            })?;
            let bound = listener.local_addr()?;
            listeners.push(listener);
            Ok(bound)
        };
        // A gateway has neither of these ports, so another process may hold them.
        let ports = [self.args.meta_port, self.args.data_port];
        let [meta_port, data_port] = if is_gateway { [0, 0] } else { ports };
        Ok([
            bind("--s3-port", all, self.args.s3_port)?,
            bind("--admin-port", all, self.args.admin_port)?,
            bind("--meta-port", address, meta_port)?,
            bind("--data-port", address, data_port)?,
        ])
    }

    /// Writes the marker first and the configuration last. Every step can be repeated.
    fn write(
        &self,
        member: &Membership,
        drives: Selection,
        mut config: NodeConfig,
        replaced: Option<&model::Enclosure>,
    ) -> Result<()> {
        let (state, cluster) = (&self.args.state, member.token.cluster);
        // The node's user must be able to pass through these folders.
        for folder in [self.config_folder(), state.parent().unwrap_or(state)] {
            let made = std::fs::create_dir_all(folder);
            made.with_context(|| format!("cannot create the folder {}", folder.display()))?;
            files::make_folder(folder)?;
        }
        files::make_folder(state)?;
        let _lock = FolderLock::acquire(&state.join(LOCK))?;
        ensure!(
            !self.is_configured() && Marker::read(state)? == self.interrupted,
            "another command has set up this host in the meantime"
        );
        let claimed = self.interrupted.as_ref().map(|marker| &marker.drives);
        let mut marker = Marker {
            cluster,
            founder: self.founder,
            flags: self.flags.clone(),
            drives: claimed.cloned().unwrap_or_default(),
        };
        marker.write(state)?;
        member.token.write(&self.token_file())?;
        member.credentials.write(&self.credentials_file())?;
        if member.tls == Mode::Required {
            let root = self.founder.then_some(&member.credentials);
            transport::start_with_tls(state, &member.token, root)?;
        }
        if let Some(settings) = &member.settings {
            settings.save(state, cluster)?;
        }
        let entries = self.format_drives(drives, &mut marker, member.drives())?;
        if let Some(replaced) = replaced {
            // The node then claims the number as its own, even at another address.
            let identity = Identity {
                cluster,
                enclosure: Some(EnclosureId::new(replaced.id)),
                meta: false,
                incarnation: role::incarnation::first(),
            };
            identity.write(state)?;
        }
        files::make_folder(&self.log_folder())?;
        if let Some(node) = &mut config.node {
            node.drives = entries;
        }
        files::replace(
            &self.args.config,
            config.text()?.as_bytes(),
            Secrecy::Public,
        )
    }

    fn format_drives(
        &self,
        drives: Selection,
        marker: &mut Marker,
        known: &[model::Drive],
    ) -> Result<Vec<DriveConfig>> {
        let mut drives = drives.prepare()?;
        let slot = |drive: &drives::Drive| {
            let id = drive.existing?.1.to_string();
            known.iter().find(|one| one.id == id).map(|one| one.slot)
        };
        // Adopted drives keep their order.
        drives.sort_by_key(|drive| slot(drive).unwrap_or(u32::MAX));
        for drive in &drives {
            ensure!(
                drive.existing.is_none()
                    || slot(drive).is_some()
                    || marker.drives.contains(&drive.folder),
                "{} is a drive of another enclosure; remove it from --drives",
                drive.folder.display()
            );
            marker.drives.insert(drive.folder.clone());
        }
        marker.write(&self.args.state)?;
        let mut entries = Vec::new();
        for drive in drives {
            let uuid = match drive.existing {
                Some((_, uuid)) => uuid,
                None => role::drives::format_new(&drive.folder, marker.cluster)?,
            };
            entries.push(DriveConfig {
                folder: drive.folder,
                uuid,
                capacity: self.args.drives.drive_capacity.map(Capacity),
            });
        }
        Ok(entries)
    }
}

/// Checks that the caller may write to a folder, or create it.
fn check_writable(folder: &Path) -> Result<()> {
    let nearest = folder.ancestors().find(|path| path.exists());
    let nearest = nearest.unwrap_or(folder);
    ensure!(nearest.is_dir(), "{} is not a folder", nearest.display());
    rustix::fs::access(nearest, Access::WRITE_OK | Access::EXEC_OK).with_context(|| {
        let folder = folder.display();
        format!("cannot write to {folder}; run the command as root, or pass --config and --state")
    })
}

fn is_remote(replica: &MetaAddress) -> bool {
    let parsed = replica.address.parse::<SocketAddr>();
    parsed.is_ok_and(|replica| !replica.ip().is_loopback())
}

/// The replicas that a host at `own` starts with. A reinstalled host finds its `former` self
/// among the cluster's, and only a `founder` has a replica from the start.
fn replicas(
    known: &[MetaAddress],
    own: String,
    founder: Option<EnclosureId>,
    former: Option<EnclosureId>,
) -> Vec<MetaAddress> {
    let mut replicas = known.to_vec();
    replicas.retain(|replica| replica.address != own && Some(replica.enclosure) != former);
    replicas.extend(founder.map(|enclosure| MetaAddress {
        enclosure,
        address: own,
    }));
    replicas
}

//! A volume's description and settings, and the folder that holds them.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use serde::{Deserialize, Serialize};

use crate::backing::{Attributes, Backing, Found, ROOT, STAGING, STATE};
use crate::cluster::addresses::Addresses;
use crate::filesystem::linux::{self, Linux};
use crate::filesystem::unless_gone;

const DESCRIPTION: &str = "volume.json";
const ADDRESSES: &str = "addresses.json";
const AUTHORITIES: &str = "ca.crt";

/// An attribute of the volume's own folder: the id of the backing folder. It shows whether a copy
/// was made, and whether that has kept the marks.
const HOME: &str = "trusted.enfilade.home";

/// The version of the description, the ledger, the marker and the catalogs.
pub(crate) const FORMAT: u32 = 1;

/// The description of a volume, with its credentials.
#[derive(Clone, Serialize, Deserialize)]
pub struct Config {
    /// The bucket.
    pub bucket: String,
    /// The volume's id.
    pub id: u64,
    /// Each restore raises it.
    pub epoch: u32,
    /// Whether the volume only shows the bucket, and is not attached to it.
    pub read_only: bool,
    /// Whether it was made to follow a writer, and so never shows the bucket's keys.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub follows: bool,
    /// Whether a restore has begun and not finished.
    pub restoring: bool,
    /// The URL of an S3 gateway.
    pub s3: String,
    /// The URL of the admin API.
    pub admin: String,
    /// The addresses that it uses beside those two.
    #[serde(default)]
    pub discovery: Discovery,
    /// A file with certificates that both clients trust, besides `authorities`.
    pub ca_cert: Option<PathBuf>,
    /// The cluster's certificate authorities, in PEM form. They have a file of their own, which a
    /// mounted volume keeps current.
    #[serde(skip)]
    pub authorities: String,
    /// The name of the volume's user.
    pub user: String,
    /// That user's access key.
    pub access_key: String,
    /// Its secret.
    pub secret_key: String,
}

/// The addresses that a volume learns from its cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Discovery {
    /// None, as in a volume of a former release.
    #[default]
    Off,
    /// Only admin ports, because its gateway was named.
    Admin,
    /// Admin ports and gateways.
    All,
}

#[derive(Serialize, Deserialize)]
struct Stored<T> {
    format: u32,
    #[serde(flatten)]
    config: T,
}

/// The policy of a mounted volume.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The fill, in percent, above which files migrate.
    pub high: u8,
    /// The fill at which that stops.
    pub low: u8,
    /// A file is uploaded after this time without a writer.
    pub idle: Duration,
    /// A file that is never idle is uploaded after this time.
    pub max_delay: Duration,
    /// Such a file is cloned or copied for that, if it has at most so many bytes.
    pub clone_max: u64,
    /// A file migrates after this time without use.
    pub migrate_after: Option<Duration>,
    /// The time between catalogs.
    pub catalog_interval: Duration,
    /// A version is kept for this time after its file has gone.
    pub keep_deleted: Duration,
    /// Whether that also ends versions that other clients wrote.
    pub delete_foreign: bool,
    /// The address of `/metrics`.
    pub metrics: Option<SocketAddr>,
    /// Whether the bare mount point becomes immutable.
    pub protect_mount_point: bool,
    /// Whether the mount gets a UUID, which keeps the handles of NFS-Ganesha valid.
    pub with_uuid: bool,
    /// The users whose reads do not count as use.
    pub scanners: Vec<u32>,
    /// The file of the access log.
    pub audit_log: Option<PathBuf>,
    /// Whether resource forks move from attributes to `._` files.
    pub apple_double: bool,
    /// Whether the modes that the mount shows give nobody more than the ACLs.
    pub narrow_modes: bool,
}

/// A locked backing folder, which may hold a volume.
pub struct Folder {
    path: PathBuf,
    _lock: File,
}

impl Folder {
    /// Locks a folder, and checks that it can hold a volume.
    pub fn lock(path: &Path) -> Result<Self> {
        let name = path.display();
        ensure!(
            rustix::process::geteuid().is_root(),
            "cannot use {name} as a NAS volume: that needs root; run the command with sudo"
        );
        let path = fs::canonicalize(path).with_context(|| format!("cannot open {name}"))?;
        ensure!(
            path.is_dir() && linux::is_xfs(&path)?.is_some(),
            "cannot use {name} as a NAS volume: choose a folder on XFS or ext4"
        );
        ensure!(
            path.parent().is_some(),
            "cannot use / as a NAS volume: choose a folder"
        );
        let holds_volume = |above: &&Path| above.join(STATE).join(DESCRIPTION).exists();
        if let Some(outer) = path.ancestors().skip(1).find(holds_volume) {
            bail!(
                "cannot use {name}: it is inside the volume in {}",
                outer.display()
            );
        }
        let lock = File::open(&path).with_context(|| format!("cannot open {name}"))?;
        let locked = lock.try_lock().ok();
        locked.with_context(|| format!("the volume in {name} is in use: stop its mount first"))?;
        Ok(Self { path, _lock: lock })
    }

    /// The absolute path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The description; `None` if the folder is no volume yet.
    pub fn config(&self) -> Result<Option<Config>> {
        let path = self.path.join(STATE).join(DESCRIPTION);
        let read = || {
            let Some(bytes) = unless_gone(fs::read(&path))? else {
                return Ok(None);
            };
            let stored: Stored<serde_json::Value> = serde_json::from_slice(&bytes)?;
            ensure!(
                stored.format == FORMAT,
                "it is from a newer release; upgrade enfilade"
            );
            ensure!(
                self.home()?.is_some(),
                "the folder was copied without its extended attributes, so its stubs would read \
                 as zeros. Copy it again with `cp -a` as root, or use `enfilade nas restore`"
            );
            let authorities = fs::read_to_string(path.with_file_name(AUTHORITIES));
            Ok(Some(Config {
                authorities: unless_gone(authorities)?.unwrap_or_default(),
                ..serde_json::from_value(stored.config)?
            }))
        };
        read().with_context(|| format!("cannot read {}", path.display()))
    }

    fn home(&self) -> io::Result<Option<Vec<u8>>> {
        linux::open(self.path.join(STATE))?.attribute(HOME.as_ref())
    }

    fn identity(&self) -> io::Result<Vec<u8>> {
        let id = Found::of(linux::open(&self.path)?)?.id;
        Ok(format!("{}-{}", id.inode, id.generation).into())
    }

    /// Whether the folder's volume is a copy of another, which may still be in use.
    pub fn is_copy(&self) -> Result<bool> {
        Ok(self.home()? != Some(self.identity()?))
    }

    /// Fails if there is a volume below the folder. Its stubs would be taken for ours.
    pub fn check_no_inner_volume(&self) -> Result<()> {
        let (device, mut folders) = (self.path.metadata()?.dev(), vec![self.path.clone()]);
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(&folder).into_iter().flatten().flatten() {
                if entry.file_type()?.is_dir() && entry.metadata()?.dev() == device {
                    ensure!(
                        entry.file_name() != STATE || !entry.path().join(DESCRIPTION).exists(),
                        "cannot create a volume: {} below it is one; choose another folder",
                        folder.display()
                    );
                    folders.push(entry.path());
                }
            }
        }
        Ok(())
    }

    /// Whether the folder has no files, apart from a volume's own and an empty `lost+found`.
    pub fn is_empty(&self) -> Result<bool> {
        for entry in fs::read_dir(&self.path)? {
            let entry = entry?;
            let is_spare = entry.file_name() == "lost+found"
                && fs::read_dir(entry.path()).is_ok_and(|mut found| found.next().is_none());
            if entry.file_name() != STATE && !is_spare {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Fails if the name of the volume's own folder is taken by something else.
    pub fn check_state_name(&self) -> Result<()> {
        let state = self.path.join(STATE);
        let is_own = |entry: io::Result<fs::DirEntry>| {
            let own = [ROOT, STAGING, "volume.new"];
            entry.is_ok_and(|entry| own.iter().any(|name| entry.file_name() == *name))
        };
        let is_usable = match unless_gone(state.symlink_metadata())? {
            None => true,
            Some(meta) if !meta.is_dir() => false,
            Some(_) => state.join(DESCRIPTION).exists() || fs::read_dir(&state)?.all(is_own),
        };
        ensure!(
            is_usable,
            "cannot create a volume: rename {}, which is in the way",
            state.display()
        );
        Ok(())
    }

    /// The addresses that were learnt last. They are only a hint, so a damaged file has none.
    pub(crate) fn addresses(&self) -> Addresses {
        let bytes = fs::read(self.path.join(STATE).join(ADDRESSES));
        serde_json::from_slice(&bytes.unwrap_or_default()).unwrap_or_default()
    }

    pub(crate) fn save_addresses(&self, addresses: &Addresses) -> Result<()> {
        if !addresses.authorities.is_empty() {
            self.replace(AUTHORITIES, addresses.authorities.as_bytes())?;
        }
        Ok(self.replace(ADDRESSES, &serde_json::to_vec(addresses)?)?)
    }

    fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let path = self.path.join(STATE).join(name);
        let new = path.with_extension("new");
        fs::write(&new, bytes)?;
        File::open(&new)?.sync_all()?;
        fs::rename(new, path)
    }

    /// Stores the description. The first time, that makes the folder a volume.
    pub fn save(&self, config: &Config) -> Result<()> {
        self.check_state_name()?;
        let state = self.path.join(STATE);
        let save = || {
            if !state.join(DESCRIPTION).exists() {
                let visible = Attributes::read(&linux::open(&self.path)?)?;
                for name in [ROOT, STAGING] {
                    DirBuilder::new()
                        .recursive(true)
                        .mode(0o700)
                        .create(state.join(name))?;
                }
                let private = Attributes {
                    mode: 0o700,
                    user: 0,
                    extended: Vec::new(),
                    ..visible.clone()
                };
                private.write(&linux::open(&state)?)?;
                private.write(&linux::open(state.join(STAGING))?)?;
                visible.write(&linux::open(state.join(ROOT))?)?;
            }
            linux::open(&state)?.set_attribute(HOME.as_ref(), Some(&self.identity()?))?;
            let (format, new) = (FORMAT, state.join("volume.new"));
            let mut options = File::options();
            let mut file = options
                .write(true)
                .create(true)
                .truncate(true)
                .mode(0o600)
                .open(&new)?;
            file.write_all(&serde_json::to_vec_pretty(&Stored { format, config })?)?;
            file.sync_all()?;
            fs::rename(new, state.join(DESCRIPTION))?;
            self.replace(AUTHORITIES, config.authorities.as_bytes())?;
            File::open(&state)?.sync_all()?;
            Backing::new(Linux::open(&self.path)?)?.mirror_root()
        };
        save().with_context(|| format!("cannot write to {}", state.display()))
    }
}

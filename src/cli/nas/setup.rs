//! Registers volumes with the cluster: `nas init`, `nas restore`, `nas list` and `nas forget`.

use std::fmt::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use enfilade_admin::client::AdminClient;
use enfilade_admin::model::BucketAccess;
use enfilade_admin::model::identity::{AddPolicy, Holder};
use enfilade_admin::model::nas::NasVolume;
use enfilade_admin::signature::Signer;
use enfilade_core::env::Env;
use enfilade_host::credentials::RootCredentials;
use enfilade_host::layout::Layout;
use enfilade_host::shell::quote;
use enfilade_nas::{AdminApi, Cluster, Config, Folder, Restored};
use enfilade_placement::units::ByteSize;
use serde_json::{Value, json};
use tokio::runtime::Handle;
use tokio::task::block_in_place;

use super::VolumeArgs;
use crate::AdminArgs;
use crate::commands::{client, print, show};
use crate::render::{printable, table};
use crate::share::access::{self, Key};
use crate::share::command::own_gateway;

const USER_PREFIX: &str = "nas-";

/// A request of a volume to the admin API fails after this time.
const DEADLINE: Duration = Duration::from_secs(25);

struct VolumeAdmin(AdminClient, Handle);

impl AdminApi for VolumeAdmin {
    fn post(&self, path: &str, body: &Value) -> Result<Value> {
        let Self(client, runtime) = self;
        let sent = runtime
            .block_on(async { tokio::time::timeout(DEADLINE, client.post(path, body)).await });
        let url = client.url();
        let response = sent.with_context(|| format!("the admin API at {url} did not respond"))?;
        response.map_err(|error| match error.to_string().contains("password is wrong") {
            true => anyhow!(
                "the cluster refuses the volume's key: another server has taken the volume over, \
                 or it was removed. Otherwise stop it, and repeat `enfilade nas init`"
            ),
            false => error,
        })
    }
}

/// The clients of a volume, with its own key.
pub(super) fn connect(config: &Config) -> Result<Cluster> {
    let (user, password) = (config.access_key.clone(), config.secret_key.clone());
    let signer = Signer::new(&RootCredentials { user, password });
    // The URL is complete, so no embedded cluster is consulted.
    let (ca_file, nowhere) = (
        config.ca_cert.as_deref(),
        Layout::new(Path::new("/dev/null")),
    );
    let client = AdminClient::for_command(&config.admin, ca_file, &nowhere, signer)?;
    Cluster::new(
        config,
        Arc::new(VolumeAdmin(client, Handle::current())),
        Handle::current(),
    )
}

/// A volume that is being registered by an administrator.
pub(crate) struct Setup<'a> {
    pub(crate) client: &'a AdminClient,
    pub(crate) bucket: &'a str,
    pub(crate) s3: Option<&'a str>,
}

impl Setup<'_> {
    async fn volumes(&self) -> Result<Vec<NasVolume>> {
        self.client
            .get(&format!("buckets/{}/nas", self.bucket))
            .await
    }

    async fn access(&self) -> Result<BucketAccess> {
        self.client
            .get(&format!("buckets/{}/access", self.bucket))
            .await
    }

    /// Registers a volume, and revokes the key of the server that had it before.
    async fn register(&self, config: &Config) -> Result<()> {
        let volume = NasVolume {
            volume: config.id,
            epoch: config.epoch,
            user: config.user.clone(),
            attached: !config.read_only,
        };
        let path = format!("buckets/{}/nas", self.bucket);
        let replaced: Vec<NasVolume> = self.client.post(&path, &volume).await?;
        for old in replaced.iter().filter(|old| old.user != config.user) {
            revoke(self.client, &old.user).await?;
        }
        Ok(())
    }

    /// A description with a usable key, and still without the gateway's address.
    async fn describe(
        &self,
        kept: Option<&Config>,
        account: &str,
        read_only: bool,
    ) -> Result<Config> {
        let key = kept.map(key_of);
        let key = access::key(self.client, (account, USER_PREFIX), key).await?;
        let name = access::policy_name(USER_PREFIX, self.bucket, !read_only);
        let mut actions = vec![
            "s3:ListBucket",
            "s3:ListBucketVersions",
            "s3:GetObject",
            "s3:GetObjectVersion",
            "s3:GetObjectTagging",
        ];
        if !read_only {
            actions.extend([
                "s3:PutObject",
                "s3:DeleteObject",
                "s3:DeleteObjectVersion",
                "s3:AbortMultipartUpload",
            ]);
        }
        let policy = AddPolicy {
            name: name.clone(),
            document: access::allow(self.bucket, &actions).to_string(),
            replace: true,
        };
        self.client.post::<Value>("policies", &policy).await?;
        let holder = Holder::User(key.user.clone());
        self.client
            .post::<Value>(&format!("policies/{name}/attach"), &holder)
            .await?;
        let ca_cert = self.client.ca_file().map(std::path::absolute).transpose();
        Ok(Config {
            bucket: self.bucket.to_owned(),
            id: kept.map_or_else(|| Env::real().random.next_u64() >> 16, |kept| kept.id),
            epoch: kept.map_or(1, |kept| kept.epoch),
            read_only,
            restoring: false,
            s3: String::new(),
            admin: self.client.url().to_owned(),
            ca_cert: ca_cert.context("cannot resolve the path of --ca-cert")?,
            user: key.user,
            access_key: key.access_key,
            secret_key: key.secret_key,
        })
    }

    async fn reach(&self, config: &mut Config) -> Result<Cluster> {
        config.s3 = match self.s3 {
            Some(url) => url.to_owned(),
            None => own_gateway(self.client, &self.access().await?)?,
        };
        let cluster = connect(config)?;
        block_in_place(|| cluster.await_access())?;
        Ok(cluster)
    }

    /// Makes a folder a volume, or renews the registration of one. A writable one stays writable.
    pub(crate) async fn init(&self, path: &Path, read_only: bool) -> Result<Config> {
        let (folder, bucket) = (lock(path)?, self.bucket);
        let (kept, name) = (folder.config()?, folder.path().display());
        if let Some(kept) = &kept {
            ensure!(
                kept.bucket == bucket,
                "{name} is the volume of bucket {}: choose another folder",
                kept.bucket
            );
            ensure!(
                !kept.restoring,
                "the restore into {name} is unfinished: repeat `enfilade nas restore`"
            );
            ensure!(
                read_only || !kept.read_only,
                "{name} is a read-only volume: choose another folder"
            );
        }
        let read_only = kept.as_ref().map_or(read_only, |kept| kept.read_only);
        let is_copy = kept.is_some() && folder.is_copy()?;
        if kept.is_none() {
            folder.check_no_inner_volume()?;
        }
        ensure!(
            !read_only || kept.is_some() || folder.is_empty()?,
            "cannot make {name} a read-only volume: it has files; choose an empty folder"
        );
        let buckets: Vec<String> = self.client.get("buckets").await?;
        let is_missing = !read_only && kept.is_none() && !buckets.iter().any(|one| one == bucket);
        let account = match is_missing {
            true => enfilade_iam::ROOT_ACCOUNT.to_owned(),
            false => self.access().await?.account,
        };
        // A copy gets a new key. It fences its original, unless both only read.
        let own = kept.as_ref().filter(|_| !is_copy);
        let mut config = self.describe(own, &account, read_only).await?;
        if let Some(original) = kept.as_ref().filter(|_| !read_only) {
            (config.id, config.epoch) = (original.id, original.epoch);
        }
        let joined = self
            .join(&mut config, is_missing, kept.is_none(), is_copy)
            .await;
        let saved = joined.and_then(|()| folder.save(&config));
        if saved.is_err() && kept.is_none() {
            let _ = remove(self.client, bucket, config.id).await;
        }
        if saved.is_err() && kept.is_none_or(|kept| kept.user != config.user) {
            let _ = revoke(self.client, &config.user).await;
        }
        saved.map(|()| config)
    }

    async fn join(
        &self,
        config: &mut Config,
        is_missing: bool,
        is_new: bool,
        is_copy: bool,
    ) -> Result<()> {
        if is_missing {
            self.register(config).await?;
        }
        let cluster = self.reach(config).await?;
        if config.read_only {
            return self.register(config).await;
        }
        let marker = block_in_place(|| cluster.marker())?;
        let named = marker.as_ref().map(|marker| (marker.volume, marker.epoch));
        match named {
            Some((_, epoch)) if is_new => config.epoch = epoch + 1,
            Some((_, epoch)) if epoch > config.epoch => bail!(
                "cannot use this folder: another server has taken over the volume of bucket {}. \
                 Copy out what was never uploaded, and use the other server",
                self.bucket
            ),
            _ => config.epoch += u32::from(is_copy),
        }
        self.register(config).await?;
        if named == Some((config.id, config.epoch)) {
            return Ok(());
        }
        block_in_place(|| cluster.write_marker(config.epoch, marker.as_ref()))
    }

    async fn restore(&self, path: &Path) -> Result<Restored> {
        let (folder, bucket) = (lock(path)?, self.bucket);
        let kept = folder.config()?;
        ensure!(
            kept.as_ref()
                .map_or(folder.is_empty()?, |kept| kept.restoring
                    && kept.bucket == bucket),
            "cannot restore into {}: it is not empty; choose an empty folder",
            folder.path().display()
        );
        let mut config = self
            .describe(kept.as_ref(), &self.access().await?.account, false)
            .await?;
        let found = async {
            let cluster = self.reach(&mut config).await?;
            let marker = block_in_place(|| cluster.marker())?;
            marker.with_context(|| {
                format!("bucket {bucket} has no volume to restore: use `enfilade nas init`")
            })
        };
        let found = found.await;
        if found.is_err() {
            let _ = revoke(self.client, &config.user).await;
        }
        let (marker, volumes) = (found?, self.volumes().await?);
        let epochs = volumes
            .iter()
            .filter(|one| one.attached)
            .map(|one| one.epoch);
        config.epoch = epochs.fold(marker.epoch, u32::max) + 1;
        (config.id, config.restoring) = (marker.volume, true);
        folder.save(&config)?;
        self.register(&config).await?;
        let cluster = connect(&config)?;
        let restored = block_in_place(|| {
            cluster.write_marker(config.epoch, Some(&marker))?;
            enfilade_nas::restore(&folder, &config, &cluster)
        })?;
        config.restoring = false;
        folder.save(&config)?;
        Ok(restored)
    }
}

pub(crate) fn key_of(config: &Config) -> Key {
    Key {
        user: config.user.clone(),
        access_key: config.access_key.clone(),
        secret_key: config.secret_key.clone(),
    }
}

/// Creates a folder if necessary, and locks it.
fn lock(path: &Path) -> Result<Folder> {
    std::fs::create_dir_all(path).with_context(|| format!("cannot create {}", path.display()))?;
    let folder = Folder::lock(path)?;
    folder.check_state_name()?;
    Ok(folder)
}

/// Removes a volume's user, if it still exists.
async fn revoke(client: &AdminClient, user: &str) -> Result<()> {
    let users: Vec<Value> = client.get("users").await?;
    if user.starts_with(USER_PREFIX) && users.iter().any(|one| one["name"] == user) {
        client
            .post::<Value>(&format!("users/{user}/remove"), &json!({}))
            .await?;
    }
    Ok(())
}

async fn remove(client: &AdminClient, bucket: &str, volume: u64) -> Result<Value> {
    client
        .post(
            &format!("buckets/{bucket}/nas/remove"),
            &json!({"volume": volume}),
        )
        .await
}

impl VolumeArgs {
    fn setup<'a>(&'a self, client: &'a AdminClient) -> Setup<'a> {
        let (bucket, s3) = (&self.bucket, self.s3.as_deref());
        Setup { client, bucket, s3 }
    }

    fn next_step(&self) -> String {
        format!("  enfilade nas mount {} MOUNTPOINT\n", quote(&self.backing))
    }
}

pub(super) async fn run_init(args: &VolumeArgs, read_only: bool) -> Result<()> {
    let client = client(&args.admin)?;
    let config = args.setup(&client).init(&args.backing, read_only).await?;
    let summary = json!({
        "bucket": config.bucket, "volume": config.id, "epoch": config.epoch, "user": config.user,
        "read_only": config.read_only, "backing": args.backing.to_string_lossy(),
    });
    print(&args.admin, &summary, || {
        let (folder, mode) = (
            quote(&args.backing),
            if config.read_only {
                "a read-only"
            } else {
                "the"
            },
        );
        format!(
            "{folder} is {mode} volume of bucket {}. Use it only through its mount:\n{}",
            config.bucket,
            args.next_step()
        )
    })
}

pub(super) async fn run_restore(args: &VolumeArgs) -> Result<()> {
    let client = client(&args.admin)?;
    let restored = args.setup(&client).restore(&args.backing).await?;
    print(&args.admin, &restored, || {
        let source = restored.catalog_ms.map_or("no catalog".to_owned(), |ms| {
            let time = UNIX_EPOCH + Duration::from_millis(ms);
            format!("the catalog of {}", humantime::format_rfc3339_seconds(time))
        });
        let (files, size, later) = (
            restored.files,
            ByteSize::bytes(restored.bytes),
            restored.later_uploads,
        );
        let mut text =
            format!("Restored {files} files ({size}) from {source} and {later} later uploads.\n");
        for (label, lines) in [
            ("never uploaded", &restored.never_uploaded),
            ("older content", &restored.outdated),
            ("warning", &restored.warnings),
        ] {
            for line in lines {
                let _ = writeln!(text, "{label}: {}", printable(line));
            }
        }
        format!(
            "{text}The former server is fenced. Next:\n{}  enfilade nas check MOUNTPOINT\n",
            args.next_step()
        )
    })
}

pub(super) async fn list(bucket: &str, admin: &AdminArgs) -> Result<()> {
    show(
        admin,
        &format!("buckets/{bucket}/nas"),
        |volumes: &Vec<NasVolume>| {
            let row = |one: &NasVolume| {
                let mode = if one.attached {
                    "attached"
                } else {
                    "read-only"
                };
                vec![
                    one.volume.to_string(),
                    mode.to_owned(),
                    one.epoch.to_string(),
                    one.user.clone(),
                ]
            };
            let titles = ["VOLUME", "MODE", "EPOCH", "USER"]
                .map(str::to_owned)
                .to_vec();
            table(
                &std::iter::once(titles)
                    .chain(volumes.iter().map(row))
                    .collect::<Vec<_>>(),
            )
        },
    )
    .await
}

pub(super) async fn forget(
    bucket: &str,
    id: Option<u64>,
    force: bool,
    admin: &AdminArgs,
) -> Result<()> {
    let client = client(admin)?;
    let mut volumes: Vec<NasVolume> = client.get(&format!("buckets/{bucket}/nas")).await?;
    volumes.retain(|one| id.is_none_or(|id| id == one.volume));
    let [volume] = &volumes[..] else {
        bail!(
            "bucket {bucket} has {} such volumes: name one with --volume, from \
             `enfilade nas list {bucket}`",
            volumes.len()
        );
    };
    ensure!(
        force || !volume.attached,
        "cannot forget volume {}: its stubs need the versions in bucket {bucket}. Use \
         `enfilade nas detach` or `enfilade nas restore`, or give it up with --force",
        volume.volume
    );
    remove(&client, bucket, volume.volume).await?;
    revoke(&client, &volume.user).await?;
    print(admin, volume, || {
        format!("removed volume {} from bucket {bucket}\n", volume.volume)
    })
}

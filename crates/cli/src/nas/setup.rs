//! Registers volumes with the cluster: `nas init`, and the steps that `nas restore` shares.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use enfilade_admin::client::AdminClient;
use enfilade_admin::model::BucketAccess;
use enfilade_admin::model::identity::{AddPolicy, Holder};
use enfilade_admin::model::nas::{NasServer, NasVolume};
use enfilade_host::shell::quote;
use enfilade_meta::env::Env;
use enfilade_nas::{Cluster, Config, Discovery, Folder};
use serde_json::{Value, json};
use tokio::task::block_in_place;

use super::VolumeArgs;
use super::clients::connect;
use crate::commands::{client, print};
use crate::share::access::{self, Key};
use crate::share::command::{foreign_certificates, own_gateway};

const USER_PREFIX: &str = "nas-";

/// A server that sends no request for this long is not connected. It would send several.
const SILENCE: Duration = Duration::from_secs(8);

/// A mistyped gateway is reported after this time.
const REACH_WAIT: Duration = Duration::from_secs(2);

/// A volume that is being registered by an administrator.
pub(crate) struct Setup<'a> {
    pub(crate) client: &'a AdminClient,
    pub(crate) bucket: &'a str,
    pub(crate) s3: Option<&'a str>,
    /// Whether a connected server may be fenced.
    pub(crate) force: bool,
    /// Whether a volume that learns no addresses begins to.
    pub(crate) opts_in: bool,
}

impl Setup<'_> {
    pub(super) async fn volumes(&self) -> Result<Vec<NasVolume>> {
        self.client
            .get(&format!("buckets/{}/nas", self.bucket))
            .await
    }

    pub(super) async fn access(&self) -> Result<BucketAccess> {
        self.client
            .get(&format!("buckets/{}/access", self.bucket))
            .await
    }

    /// Registers a volume, and revokes the key of the server that had it before.
    pub(super) async fn register(&self, config: &Config) -> Result<()> {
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
    pub(super) async fn describe(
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
        let authorities = self.client.authorities().await?;
        Ok(Config {
            bucket: self.bucket.to_owned(),
            id: kept.map_or_else(|| Env::real().random.next_u64() >> 16, |kept| kept.id),
            epoch: kept.map_or(1, |kept| kept.epoch),
            read_only,
            follows: false,
            restoring: false,
            s3: String::new(),
            admin: self.client.url().to_owned(),
            discovery: match kept.map(|kept| kept.discovery) {
                Some(Discovery::Off) if !self.opts_in => Discovery::Off,
                _ if self.s3.is_some() => Discovery::Admin,
                _ => Discovery::All,
            },
            ca_cert: foreign_certificates(self.client, &authorities)?,
            authorities,
            user: key.user,
            access_key: key.access_key,
            secret_key: key.secret_key,
        })
    }

    pub(super) async fn reach(&self, config: &mut Config) -> Result<Cluster> {
        config.s3 = match self.s3 {
            Some(url) => url.to_owned(),
            None => own_gateway(self.client, &self.access().await?)?,
        };
        let cluster = connect(config, REACH_WAIT)?;
        block_in_place(|| cluster.await_access())?;
        Ok(cluster)
    }

    fn check_renewal(
        &self,
        (folder, kept): (&Folder, &Config),
        read_only: bool,
        follows: bool,
    ) -> Result<()> {
        let name = folder.path().display();
        ensure!(
            kept.bucket == self.bucket,
            "{name} is the volume of bucket {}: choose another folder",
            kept.bucket
        );
        ensure!(
            !kept.restoring,
            "the restore into {name} is unfinished: repeat `enfilade nas {}`",
            if kept.follows { "promote" } else { "restore" }
        );
        ensure!(
            read_only || !kept.read_only,
            "{name} is a read-only volume: choose another folder, or make a follower the writer \
             with `enfilade nas promote`"
        );
        ensure!(
            !follows || kept.read_only,
            "cannot follow in {name}: it is a writable volume, whose files may have no other \
             copy. Choose an empty folder"
        );
        Ok(())
    }

    /// Makes a folder a volume, or renews the registration of one. A writable one stays writable.
    pub(crate) async fn init(&self, path: &Path, read_only: bool, follows: bool) -> Result<Config> {
        let (folder, bucket) = (lock(path)?, self.bucket);
        let (kept, name) = (folder.config()?, folder.path().display());
        if let Some(kept) = &kept {
            self.check_renewal((&folder, kept), read_only, follows)?;
        }
        let read_only = kept.as_ref().map_or(read_only, |kept| kept.read_only);
        let is_copy = kept.is_some() && folder.is_copy()?;
        if is_copy && !read_only {
            self.check_consent().await?;
        }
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
        config.follows = follows || kept.as_ref().is_some_and(|kept| kept.follows);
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
        match &marker {
            Some(old) if is_new && !old.ended => bail!(
                "cannot create a volume: bucket {0} holds the files of volume {1}, which was not \
                 detached. Take it over with `enfilade nas restore {0}`, follow it with --follow, \
                 or give that volume's names up with `enfilade nas forget {0} --force`",
                self.bucket,
                old.volume
            ),
            Some(old) if is_new => config.epoch = old.epoch + 1,
            Some(old) if old.epoch > config.epoch => bail!(
                "cannot use this folder: another server has taken over the volume of bucket {}. \
                 Copy out what was never uploaded, and use the other server",
                self.bucket
            ),
            _ => config.epoch += u32::from(is_copy),
        }
        self.register(config).await?;
        block_in_place(|| cluster.write_marker(config.epoch, marker.as_ref()))
    }

    /// Fails if the server of the attached volume is connected, or may be. One that has died needs
    /// no consent, so this watches for a further request of it.
    pub(super) async fn check_consent(&self) -> Result<()> {
        let bucket = self.bucket;
        let began = Instant::now();
        let doubt = loop {
            if self.force || self.volumes().await?.iter().all(|one| !one.attached) {
                return Ok(());
            }
            let path = format!("buckets/{bucket}/nas/server");
            let asked = began.elapsed();
            let server = self.client.get::<NasServer>(&path).await;
            let NasServer { contact, silent } = match server {
                Ok(server) => server,
                Err(error) => break format!("may be connected ({error:#})"),
            };
            let age = contact.map(|it| Duration::from_millis(it.age_ms));
            if contact.is_some_and(|it| it.stopped) {
                return Ok(());
            } else if age.is_some_and(|age| age < asked) {
                break "is connected".to_owned();
            } else if asked >= SILENCE && silent.is_empty() {
                return Ok(());
            } else if asked >= SILENCE {
                break format!(
                    "may be connected to {}, which does not respond",
                    silent.join(", ")
                );
            }
            tokio::time::sleep(Duration::from_millis(250)).await;
        };
        bail!(
            "cannot take over the volume of bucket {bucket}: its server {doubt}. That server would \
             refuse all writes, and could not read its stubs. For deleted files, use \
             `enfilade nas recover` there. Otherwise stop its mount first, or give this command \
             the flag --force"
        )
    }

    /// Runs `work` with a new key, which it then revokes.
    pub(super) async fn with_key<T>(&self, work: impl FnOnce(&Cluster) -> Result<T>) -> Result<T> {
        let account = self.access().await?.account;
        let mut config = self.describe(None, &account, false).await?;
        let cluster = self.reach(&mut config).await;
        let result = cluster.and_then(|cluster| block_in_place(|| work(&cluster)));
        revoke(self.client, &config.user).await.and(result)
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
pub(super) fn lock(path: &Path) -> Result<Folder> {
    std::fs::create_dir_all(path).with_context(|| format!("cannot create {}", path.display()))?;
    let folder = Folder::lock(path)?;
    folder.check_state_name()?;
    Ok(folder)
}

/// Removes a volume's user, if it still exists.
pub(super) async fn revoke(client: &AdminClient, user: &str) -> Result<()> {
    let users: Vec<Value> = client.get("users").await?;
    if user.starts_with(USER_PREFIX) && users.iter().any(|one| one["name"] == user) {
        client
            .post::<Value>(&format!("users/{user}/remove"), &json!({}))
            .await?;
    }
    Ok(())
}

pub(super) async fn remove(client: &AdminClient, bucket: &str, volume: u64) -> Result<Value> {
    client
        .post(
            &format!("buckets/{bucket}/nas/remove"),
            &json!({"volume": volume}),
        )
        .await
}

impl VolumeArgs {
    pub(super) fn setup<'a>(&'a self, client: &'a AdminClient) -> Setup<'a> {
        Setup {
            client,
            bucket: &self.bucket,
            s3: self.s3.as_deref(),
            force: self.force,
            opts_in: true,
        }
    }

    pub(super) fn next_step(&self) -> String {
        format!("  enfilade nas mount {} MOUNTPOINT\n", quote(&self.backing))
    }
}

pub(super) async fn run_init(args: &VolumeArgs, read_only: bool, follows: bool) -> Result<()> {
    let client = client(&args.admin)?;
    let config = args
        .setup(&client)
        .init(&args.backing, read_only, follows)
        .await?;
    let summary = json!({
        "bucket": config.bucket, "volume": config.id, "epoch": config.epoch, "user": config.user,
        "read_only": config.read_only, "follows": config.follows,
        "backing": args.backing.to_string_lossy(),
    });
    print(&args.admin, &summary, || {
        let folder = quote(&args.backing);
        let mode = if config.read_only {
            "a read-only"
        } else {
            "the"
        };
        format!(
            "{folder} is {mode} volume of bucket {}. Use it only through its mount:\n{}",
            config.bucket,
            args.next_step()
        )
    })
}

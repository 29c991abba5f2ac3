//! Creates the clusters, and switches on the features of a plan.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use chaos_check::tier::Tier;
use enfilade_host::credentials::Token;
use enfilade_meta::api::level::Level;
use enfilade_meta::env::Env;
use enfilade_meta::testing::simulation::{NEWEST_LEVEL, PAGE_LEN};
use futures::future::try_join;
use serde_json::{Value, json};

use super::drills::SCRATCH;
use super::model::{EXPIRING, KEPT, LOCKED, PLAIN, REPLICA, SOURCE, VERSIONED};
use super::{ADMIN, GATEWAYS, Scenario, TIERS};
use crate::client::{Admin, OTHER_USER, PASSWORD, USER, request};
use crate::plan::{Item, Plan, draw};
use crate::world::process::Hardware;
use crate::world::{Host, META_PORT, S3_PORT, trace};

/// The storage class beside `STANDARD`.
pub(super) const CLASS: &str = "MIRROR";

/// The quota of the plain bucket.
pub(super) const QUOTA_BYTES: u64 = 500 << 10;

/// The port of the first tier.
pub(super) const TIER_PORT: u16 = 8000;

/// The bytes of a drive, and of one that clients fill.
const DRIVE_BYTES: u64 = 256 << 20;
pub(super) const SMALL_DRIVE_BYTES: u64 = 2 << 20;

pub(super) async fn start_tiers(plan: &Plan) -> Result<Vec<Tier>> {
    let mut tiers = Vec::new();
    for (port, name) in (TIER_PORT..).zip(TIERS) {
        let listener = enfilade_net::simulated::bind(Host::OPERATOR.port(port)).await;
        let listener = listener.context("the network is not simulated")??;
        tiers.push(Tier::start_on(
            listener,
            plan.seed,
            &Path::new(name).with_extension("log"),
        )?);
    }
    if plan.has(Item::TierChecksums) {
        tiers.iter().for_each(Tier::enforce_checksums);
    }
    Ok(tiers)
}

pub(super) fn remote(name: &str, bucket: &str, host: Host, port: u16) -> Value {
    json!({
        "name": name,
        "url": format!("s3://{bucket}"),
        "endpoint": format!("http://{}", host.port(port)),
        "credentials": {"keys": {"access_key": USER, "secret_key": PASSWORD}},
    })
}

pub(super) async fn create_bucket(gateway: Host, bucket: &str, is_versioned: bool) -> Result<()> {
    let create =
        request("PUT", bucket).header("x-amz-bucket-object-lock-enabled", bucket == LOCKED);
    create.expect(gateway).await?;
    if is_versioned {
        let xml = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
        request("PUT", bucket)
            .query("versioning", "")
            .body(xml)
            .expect(gateway)
            .await?;
    }
    Ok(())
}

impl Scenario {
    fn starts_below_floor(&self) -> bool {
        self.plan.has(Item::RaiseLevel) && draw(self.plan.seed, "former level") < 50
    }

    /// Bootstraps a cluster, and waits until it is healthy.
    async fn found(
        &self,
        founders: &[Host],
        admin: Admin,
        (k, m): (u8, u8),
        drives: usize,
    ) -> Result<()> {
        let founder = |host: &Host| json!({"id": host.0, "meta": host.port(META_PORT)});
        let birth = json!({
            "profile": format!("{k}+{m}"),
            "volume_target": 512 << 10,
            "open_volumes": 4,
            "plaintext_peers": true,
            "replicas": founders.iter().map(founder).collect::<Vec<_>>(),
        });
        self.within(10, async || {
            Admin(founders[0]).post("birth", birth.clone()).await
        })
        .await?;
        if self.starts_below_floor() {
            // The cluster raises its level by itself, once the last of its hosts has this release.
            NEWEST_LEVEL.set(Level::NEWEST);
            let hosts = match founders {
                [alone] => vec![*alone],
                _ => Vec::from_iter(self.hosts()),
            };
            for host in hosts {
                self.world.stop(host).await;
                self.world.start(host).await;
            }
        }
        let is_ready = async || {
            let status = admin.get("status").await?;
            ensure!(status["healthy"] == true, "{}", status["findings"]);
            ensure!(status["drives"]["total"] == drives, "{}", status["drives"]);
            ensure!(
                status["volumes"]["by_state"]["open"].as_u64() > Some(0),
                "no volume is open"
            );
            ensure!(
                admin.get("keyring").await?["active"].is_string(),
                "there is no master key"
            );
            request("GET", "").expect(admin.0).await
        };
        self.within(90, is_ready)
            .await
            .context("a new cluster does not become ready")?;
        Ok(())
    }

    /// Registers one of [`TIERS`].
    pub(super) async fn add_tier(&self, admin: Admin, index: u8) -> Result<()> {
        let (name, port) = (TIERS[usize::from(index)], TIER_PORT + u16::from(index));
        let mut tier = remote(name, "tier", Host::OPERATOR, port);
        tier["keep_deleted_seconds"] = json!(600);
        let add = async || admin.post("tiers", tier.clone()).await;
        if self.within(30, add).await?["verification"] == "md5" {
            trace::mark(Item::TierChecksums);
        }
        Ok(())
    }

    pub(super) async fn set_up(&self) -> Result<()> {
        if self.plan.has(Item::RaiseLevel) {
            // Level 4 is that of the last release, from which users upgrade node by node.
            NEWEST_LEVEL.set(match self.starts_below_floor() {
                true => Level::THIRD,
                false => Level::FOURTH,
            });
        }
        if self.plan.has(Item::ShortPages) {
            PAGE_LEN.set(Some(self.pick(&[2, 3, 5])));
            trace::mark(Item::ShortPages);
        }
        if self.plan.has(Item::WideProfile) {
            trace::mark(Item::WideProfile);
        }
        try_join(self.start_first(), self.start_second()).await?;
        self.configure_access().await?;
        for bucket in self.buckets() {
            create_bucket(Host::GATEWAY, bucket, bucket != PLAIN).await?;
        }
        create_bucket(Host::GATEWAY, SCRATCH, false).await?;
        self.configure_storage().await?;
        self.configure_tiers().await?;
        self.configure_lifecycle().await?;
        self.configure_sites().await?;
        self.issue_limited_key().await?;
        self.begin_import().await
    }

    /// Adds an enclosure to the first cluster, or its gateway.
    pub(super) async fn add_host(&self, host: Host) -> Result<()> {
        let is_larger = self.plan.has(Item::GrowUnequally) && host.0 == self.plan.enclosures + 1;
        let factor = 1 + u16::from(is_larger);
        let hardware = Hardware {
            drives: if host == Host::GATEWAY { 0 } else { 2 * factor },
            capacity: u64::from(factor)
                * match self.plan.has(Item::SmallDrives) {
                    true => SMALL_DRIVE_BYTES,
                    false => DRIVE_BYTES,
                },
            has_gateway: GATEWAYS.contains(&host),
            is_tidy: self.plan.has(Item::EarlyOrphans),
        };
        self.world
            .add(host, &self.token, &[1, 2, 3].map(Host), &hardware)
            .await
    }

    async fn start_first(&self) -> Result<()> {
        for host in self.hosts() {
            self.add_host(host).await?;
        }
        let drives = 2 * usize::from(self.plan.enclosures);
        self.found(&[1, 2, 3].map(Host), ADMIN, self.plan.profile, drives)
            .await
    }

    async fn start_second(&self) -> Result<()> {
        if self
            .plan
            .among(&[
                Item::Import,
                Item::LiveImport,
                Item::Replication,
                Item::Recover,
            ])
            .is_empty()
        {
            return Ok(());
        }
        let hardware = Hardware {
            drives: 3,
            capacity: DRIVE_BYTES,
            has_gateway: true,
            is_tidy: false,
        };
        let (host, token) = (Host::SECOND, Token::generate(&Env::real()));
        self.world.add(host, &token, &[host], &hardware).await?;
        self.found(&[host], Admin(host), (2, 1), 3).await
    }

    async fn configure_access(&self) -> Result<()> {
        if self.plan.has(Item::Tls) {
            ADMIN.post("tls", json!({"enabled": true})).await?;
            let is_required = async || {
                let tls = ADMIN.get("tls").await?;
                ensure!(tls["mode"] == "required" && tls["phase"].is_null(), "{tls}");
                Ok(())
            };
            self.within(60, is_required).await?;
            trace::mark(Item::Tls);
        }
        if self.plan.has(Item::Users) {
            let user = json!({
                "name": OTHER_USER,
                "access_key": OTHER_USER,
                "secret_key": PASSWORD,
            });
            ADMIN.post("users", user).await?;
            let holder = json!({"user": OTHER_USER});
            ADMIN.post("policies/admin/attach", holder).await?;
            for gateway in GATEWAYS {
                let list = request("GET", "").signed_by(OTHER_USER);
                self.within(10, async || list.clone().expect(gateway).await)
                    .await?;
            }
            trace::mark(Item::Users);
        }
        Ok(())
    }

    async fn configure_storage(&self) -> Result<()> {
        if self.plan.has(Item::Classes) {
            let profile = format!("1+{}", self.plan.profile.1);
            ADMIN
                .post("classes", json!({"name": CLASS, "profile": profile}))
                .await?;
        }
        for bucket in self
            .buckets()
            .into_iter()
            .filter(|_| self.plan.has(Item::Compression))
        {
            let settings = json!({"compression": "zstd", "compress_encrypted": true});
            ADMIN
                .post(format_args!("buckets/{bucket}"), settings)
                .await?;
            trace::mark(Item::Compression);
        }
        if self.plan.has(Item::Quotas) {
            let quota = json!({"bucket": PLAIN, "bytes": QUOTA_BYTES, "objects": 1000});
            ADMIN.post("quotas", quota).await?;
        }
        Ok(())
    }

    async fn configure_tiers(&self) -> Result<()> {
        if self.plan.has(Item::TierMoves) {
            try_join(self.add_tier(ADMIN, 0), self.add_tier(ADMIN, 1)).await?;
        }
        for bucket in self
            .buckets()
            .into_iter()
            .filter(|_| self.plan.has(Item::TierRules))
        {
            let mut rule = self.pick(&[
                json!({"copies": ["local", "COLD"]}),
                json!({"to": "COLD", "after_seconds": 0}),
                json!({"to": "DEEP", "copies": ["COLD", "DEEP"], "after_seconds": 600}),
                json!({"to": "COLD", "idle_seconds": 3600, "recall_on_read": true}),
            ]);
            (rule["bucket"], rule["prefix"]) = (json!(bucket), json!("a/"));
            ADMIN
                .post("tiering/rules", json!({"change": {"set": rule}}))
                .await?;
            trace::mark(Item::TierRules);
        }
        Ok(())
    }

    pub(super) async fn configure_lifecycle(&self) -> Result<()> {
        let rule = |prefix: &str, actions: &str| {
            let filter = format!("<Filter><Prefix>{prefix}</Prefix></Filter>");
            format!("<Rule>{filter}<Status>Enabled</Status>{actions}</Rule>")
        };
        let mut rules = rule(
            EXPIRING,
            "<Expiration><Days>1</Days></Expiration><NoncurrentVersionExpiration>\
             <NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration>",
        );
        rules += &rule(
            KEPT,
            "<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays>\
             </NoncurrentVersionExpiration>",
        );
        if self.plan.has(Item::TierMoves) {
            rules += &rule(
                "b/",
                "<Transition><Days>1</Days><StorageClass>DEEP</StorageClass></Transition>",
            );
        }
        let xml = format!("<LifecycleConfiguration>{rules}</LifecycleConfiguration>");
        for bucket in self
            .buckets()
            .into_iter()
            .filter(|_| self.plan.has(Item::Lifecycle))
        {
            let put = request("PUT", bucket)
                .query("lifecycle", "")
                .body(xml.clone());
            put.expect(Host::GATEWAY).await?;
        }
        Ok(())
    }

    async fn configure_sites(&self) -> Result<()> {
        for (item, name, bucket) in [
            (Item::Replication, "SITE", REPLICA),
            (Item::Import, "OLD", SOURCE),
        ] {
            if self.plan.has(item) {
                create_bucket(Host::SECOND, bucket, bucket == REPLICA).await?;
                ADMIN
                    .post("remotes", remote(name, bucket, Host::SECOND, S3_PORT))
                    .await?;
            }
        }
        if self.plan.has(Item::Replication) {
            let rule = json!({"remotes": ["SITE"], "prefix": "a/", "delete_markers": true});
            ADMIN
                .post(format_args!("buckets/{VERSIONED}/replication"), rule)
                .await?;
        }
        Ok(())
    }
}

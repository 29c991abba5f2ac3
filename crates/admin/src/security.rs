//! Brings this process up to date with the cluster's secrets and security settings, and reports on
//! those of all processes (PROTOCOLS F).

mod report;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use enfilade_host::security::{SecuritySettings, now};
use enfilade_host::transport::NamedPassword;
use enfilade_host::transport::policy::{PasswordChange, Policy};
use enfilade_meta::api::document::Documents;
use enfilade_meta::api::level::Level;
use enfilade_meta::api::root::{RootRefusal, RootView};
use enfilade_meta::env::{Env, spawn_blocking};
use futures::StreamExt as _;
use tokio::time::timeout;

pub(crate) use self::report::{LOCAL_ROUTE, ProcessQuery, ProcessReport};
use crate::api::routes::Admin;
use crate::client::AdminClient;
use crate::model::identity::Name;
use crate::status::ports::IN_FLIGHT;

/// The internal route at which a process hands a root password to another.
pub(crate) const PASSWORD_ROUTE: &str = "local/root-password";

/// The time that another process has to hand it over.
const PASSWORD_TIMEOUT: Duration = Duration::from_secs(2);

/// The pause between the attempts of a starting process.
const PAUSE: Duration = Duration::from_millis(200);

impl Admin {
    /// Returns once the cluster's settings have been read. A process must not serve S3 before, or
    /// it might write without Vault, or without an audit log.
    pub async fn settle(self: &Arc<Self>) {
        while let Err(error) = self.follow_settings().await {
            *self.awaited.lock() = Some(format!("{error:#}"));
            self.clock.sleep(PAUSE).await;
        }
        // The follower repeats this, and logs its failure.
        let _ = self.follow().await;
    }

    /// Reads and applies the security settings and the transport policy, and returns what it read.
    pub(crate) async fn follow(
        self: &Arc<Self>,
    ) -> Result<(Arc<RootView>, Arc<Documents>, Policy)> {
        let (view, documents) = self.follow_settings().await?;
        let policy = Policy::read(&documents)?;
        let is_current = Some(policy.step) >= self.transport.saved().step;
        let lacks = |change: &&PasswordChange| self.transport.password(&change.id).is_none();
        let fetched = match policy.password.as_ref().filter(lacks) {
            Some(change) if is_current => self.fetch_password(change, &view).await,
            _ => None,
        };
        let (admin, applied) = (Arc::clone(self), policy.clone());
        let apply = spawn_blocking(move || {
            fetched.map_or(Ok(()), |password| admin.transport.offer(password))?;
            admin.transport.apply(&applied, &admin.keyring)
        });
        apply
            .await
            .context("failed to apply the transport policy")??;
        Ok((view, documents, policy))
    }

    async fn follow_settings(self: &Arc<Self>) -> Result<(Arc<RootView>, Arc<Documents>)> {
        let _alone = self.following.lock().await;
        // The level comes first: the settings of an upgraded cluster are stored before it rises.
        let view = self.metadata()?.watch_shared(0, Duration::ZERO).await?;
        let mut documents = self.documents()?.refresh().await?;
        let has_settings = Level::new(view.level) >= Level::FIFTH;
        let mut stored = Ok(SecuritySettings::upgraded());
        if has_settings {
            match self.complete_settings(&documents).await {
                Ok(newer) => documents = newer.unwrap_or(documents),
                Err(error) => tracing::debug!(%error, "cannot store the security settings"),
            }
            stored = SecuritySettings::read(&documents);
        }
        // `doctor` reports an unreadable document. Until it is discarded, the known settings stay.
        if let Ok(stored) = stored {
            let admin = Arc::clone(self);
            let apply = spawn_blocking(move || {
                let security = &admin.security;
                security.apply(security.reconcile(stored), has_settings);
            });
            apply
                .await
                .context("failed to apply the security settings")?;
        }
        Ok((view, documents))
    }

    /// Gives a new cluster its authority, and a restored one its later settings. Returns the
    /// documents afterwards, or `None` if there was nothing to do.
    async fn complete_settings(&self, documents: &Documents) -> Result<Option<Arc<Documents>>> {
        let stored = SecuritySettings::read(documents)?;
        let mut wanted = self.security.reconcile(stored.clone());
        if wanted.authorities.is_empty() && self.keyring.active().is_some() {
            wanted.replace_authority(&self.keyring, now(), Duration::ZERO)?;
        }
        if wanted == stored {
            return Ok(None);
        }
        let cache = self.documents()?;
        match cache
            .edit(&Env::real(), vec![wanted.edit(documents)], None)
            .await?
        {
            Ok(documents) => Ok(Some(documents)),
            // Another process was faster.
            Err(RootRefusal::StaleDocument) => Ok(Some(cache.refresh().await?)),
            Err(refusal) => Err(refusal.into()),
        }
    }

    /// Asks the other processes for a root password, over mutual TLS whatever the cluster's mode.
    async fn fetch_password(
        &self,
        change: &PasswordChange,
        view: &RootView,
    ) -> Option<NamedPassword> {
        let enclosures = view.topology.enclosures.values();
        let addresses = change
            .origin
            .iter()
            .chain(enclosures.map(|it| &it.admin_address));
        let mut requests = Vec::new();
        for address in addresses {
            requests.push(async move {
                let client = AdminClient::peer(address, &self.transport, true).ok()?;
                let name = change.id.clone();
                client.post(PASSWORD_ROUTE, &Name { name }).await.ok()
            });
        }
        let responses = futures::stream::iter(requests).buffer_unordered(IN_FLIGHT);
        let mut found = responses.filter_map(std::future::ready);
        timeout(PASSWORD_TIMEOUT, found.next()).await.ok()?
    }
}

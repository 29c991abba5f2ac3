//! Applies the cluster's security settings to this process: its certificates, the rules for
//! plaintext and proxies, the audit log and Vault (PROTOCOLS F).

mod concerns;
mod overrides;
mod stored;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use enfilade_crypto::Keyring;
use enfilade_crypto::tls::certificate::Certificate;
use enfilade_crypto::tls::client_authority::ClientAuthority;
use enfilade_crypto::tls::files::CertificateFiles;
use enfilade_crypto::tls::server::{ClusterCertificates, ServerTls};
use enfilade_gateway::ingress::Ingress;
use enfilade_gateway::kms::Kms;
use enfilade_meta::env::{self, Env};
use enfilade_meta::workers::Supervisor;
use enfilade_placement::ClusterId;
use parking_lot::Mutex;
use prometheus::Registry;
use tokio_util::sync::CancellationToken;

pub use self::concerns::Concern;
pub use self::overrides::{Overrides, host_of, is_certificate_name};
pub use self::stored::{Sealed, SecuritySettings, StoredAuthority, StoredPair, StoredVault};
use crate::audit::{Audit, AuditLog};
use crate::files::{self, Secrecy};
use crate::settings::audit::AuditSettings;
use crate::settings::kms::KmsConfig;
use crate::settings::tls::name_setting;

/// The file in a state folder with the authorities that the commands on its host trust.
pub const AUTHORITY_FILE: &str = "ca.crt";

/// The interval between reads of the process's own certificate and its key.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// The interval at which the file with its own Vault token is read again.
const TOKEN_PERIOD: Duration = Duration::from_secs(2);

/// The security settings in effect, and the components that they configure.
pub struct Security {
    pub ingress: Ingress,
    pub audit: Audit,
    pub kms: Kms,
    pub overrides: Overrides,
    cluster: ClusterId,
    /// The state folder; `None` in tests.
    folder: Option<PathBuf>,
    registry: Registry,
    state: Mutex<State>,
    /// Held while settings are applied, so that readers of `state` never wait for a file system.
    applied: Mutex<Applied>,
    _workers: Supervisor,
}

#[derive(Default)]
struct State {
    settings: Arc<SecuritySettings>,
    /// Why parts of them are not in effect.
    faults: Vec<String>,
}

/// The results of earlier calls to [`Security::apply`].
#[derive(Default)]
struct Applied {
    /// The settings that are wholly in effect.
    settings: Option<SecuritySettings>,
    /// The contents of the two files in the state folder.
    saved: Option<SecuritySettings>,
    authorities: String,
    vault: Option<StoredVault>,
    /// It stays open while it is switched off.
    log: Option<Arc<AuditLog>>,
    is_vault_registered: bool,
}

impl Security {
    /// Starts with the copy of the settings in `folder`. Without one, a process that has run
    /// before is from a cluster below level 5, and stays open; a new one is closed.
    ///
    /// # Errors
    /// When that copy is malformed, or an override cannot be put into effect.
    pub fn open(
        (folder, has_run): (Option<&Path>, bool),
        cluster: ClusterId,
        overrides: Overrides,
        registry: &Registry,
    ) -> Result<Self> {
        let saved = folder.map(|folder| SecuritySettings::load(folder, cluster));
        let saved = saved.transpose()?.flatten();
        let (kms, audit) = (Kms::embedded(Keyring::default()), Audit::default());
        if let Some(config) = &overrides.kms {
            kms.set_vault(Some(config.load()?));
            kms.register(registry)?;
        }
        if let Some(settings) = &overrides.audit {
            audit.set(Some(AuditLog::start(settings, registry)?));
        }
        let settings = match &saved {
            Some(saved) => saved.clone(),
            None if has_run => SecuritySettings::upgraded(),
            None => SecuritySettings::default(),
        };
        let security = Self {
            ingress: Ingress::new(ServerTls::new(overrides.certificate.clone())),
            _workers: start_workers(&overrides, &kms),
            audit,
            kms,
            overrides,
            cluster,
            folder: folder.map(Path::to_owned),
            registry: registry.clone(),
            state: Mutex::default(),
            applied: Mutex::new(Applied {
                saved,
                ..Applied::default()
            }),
        };
        security.apply(settings, false);
        Ok(security)
    }

    /// The cluster's settings, as this process knows them.
    pub fn settings(&self) -> Arc<SecuritySettings> {
        Arc::clone(&self.state.lock().settings)
    }

    /// The settings that should hold, given the stored ones. These may be from a restored backup.
    pub fn reconcile(&self, mut stored: SecuritySettings) -> SecuritySettings {
        let own = self.settings();
        if own.step > stored.step {
            return SecuritySettings::clone(&own);
        }
        if stored.authorities.is_empty() {
            stored.authorities.clone_from(&own.authorities);
        }
        stored
    }

    /// Puts settings into effect as far as possible, and keeps a copy if `saves`. What fails is
    /// reported by [`Self::concerns`], and tried again by the next call. Blocks on the file system.
    pub fn apply(&self, settings: SecuritySettings, saves: bool) {
        let mut applied = self.applied.lock();
        let mut results = Vec::new();
        if saves {
            results.push(self.save(&settings, &mut applied));
        }
        if applied.settings.as_ref() != Some(&settings) {
            self.ingress.set_rules(self.overrides.rules(&settings));
            let parts = [
                self.use_certificates(&settings),
                self.use_vault(&settings, &mut applied),
                self.use_audit(&settings, &mut applied),
            ];
            applied.settings = parts.iter().all(Result::is_ok).then(|| settings.clone());
            results.extend(parts);
        }
        let faults = results.into_iter().filter_map(Result::err);
        *self.state.lock() = State {
            settings: Arc::new(settings),
            faults: faults.map(|error| format!("{error:#}")).collect(),
        };
    }

    /// Applies the known settings again, after the keyring has been loaded.
    pub fn unseal(&self) {
        self.apply(SecuritySettings::clone(&self.settings()), false);
    }

    /// The audit log that the process keeps whenever it keeps one.
    pub fn audit_settings(&self) -> AuditSettings {
        let default = || AuditSettings::new(self.overrides.log_folder.join("audit.log"));
        self.overrides.audit.clone().unwrap_or_else(default)
    }

    fn save(&self, settings: &SecuritySettings, applied: &mut Applied) -> Result<()> {
        let Some(folder) = &self.folder else {
            return Ok(());
        };
        if applied.saved.as_ref() != Some(settings) {
            settings.save(folder, self.cluster)?;
            applied.saved = Some(settings.clone());
        }
        let authorities = settings.trusted_pem(now());
        if applied.authorities != authorities {
            let path = folder.join(AUTHORITY_FILE);
            files::replace(&path, authorities.as_bytes(), Secrecy::Public)?;
            applied.authorities = authorities;
        }
        Ok(())
    }

    /// A master key may arrive after what it seals, so whatever opens is used meanwhile.
    fn use_certificates(&self, settings: &SecuritySettings) -> Result<()> {
        let (tls, keyring) = (self.ingress.tls(), self.kms.keyring());
        let mut result = Ok(());
        let mut authorities = Vec::new();
        for stored in &settings.authorities {
            let open = || anyhow::Ok(ClientAuthority::open(&stored.pair.open(keyring)?.key)?);
            match open() {
                Ok(authority) => authorities.push((stored.from(), authority)),
                Err(error) => result = Err(error.context("cannot use the certificate authority")),
            }
        }
        let open = |stored: &StoredPair| anyhow::Ok(Certificate::parse(&stored.open(keyring)?)?);
        let shared = match settings.certificate.as_ref().map(open).transpose() {
            Ok(shared) => shared.map(Arc::new),
            Err(error) => {
                result = Err(error.context("cannot use the cluster's certificate"));
                tls.shared()
            }
        };
        tls.set(ClusterCertificates {
            shared,
            authorities,
            names: self.overrides.names(settings),
            prefers_files: settings.is_open,
        });
        result
    }

    fn use_vault(&self, settings: &SecuritySettings, applied: &mut Applied) -> Result<()> {
        if self.overrides.kms.is_some() {
            return Ok(());
        }
        let Some(vault) = &settings.vault else {
            applied.vault = None;
            self.kms.set_vault(None);
            return Ok(());
        };
        if applied.vault.as_ref() == Some(vault) {
            return Ok(());
        }
        if !std::mem::replace(&mut applied.is_vault_registered, true) {
            self.kms.register(&self.registry)?;
        }
        let token = vault.token.open(self.kms.keyring());
        // Without any token, writes must fail, and not fall back to the keyring.
        if token.is_ok() || applied.vault.is_none() {
            let text = token.as_ref().map_or_default(String::clone);
            self.kms
                .set_vault(Some(vault.config.connect(&vault.ca_pem, text)?));
        }
        token.context("cannot use the Vault token")?;
        applied.vault = Some(vault.clone());
        Ok(())
    }

    fn use_audit(&self, settings: &SecuritySettings, applied: &mut Applied) -> Result<()> {
        if self.overrides.audit.is_some() {
            return Ok(());
        }
        let is_on = settings.audit == Some(true);
        if is_on && applied.log.is_none() {
            applied.log = Some(AuditLog::start(&self.audit_settings(), &self.registry)?);
        }
        self.audit.set(applied.log.clone().filter(|_| is_on));
        Ok(())
    }
}

/// The Unix time.
pub fn now() -> Duration {
    Duration::from_millis(Env::real().clock.wall_ms())
}

fn start_workers(overrides: &Overrides, kms: &Kms) -> Supervisor {
    let workers = Supervisor::new(Env::real().clock, CancellationToken::new());
    if let Some(files) = overrides.certificate.clone() {
        workers.spawn("certificate", move || reload(files.clone()));
    }
    if let Some(config) = overrides.kms.clone().filter(|it| it.token_file.is_some()) {
        let kms = kms.clone();
        workers.spawn("vault_token", move || {
            follow_token(config.clone(), kms.clone())
        });
    }
    let kms = kms.clone();
    workers.spawn("vault_renewal", move || {
        let kms = kms.clone();
        async move { kms.renew_vault_token(&*Env::real().clock).await }
    });
    workers
}

/// Polls, which also notices a replaced link or mount. Logs each distinct failure once.
async fn reload(files: CertificateFiles) {
    if let Err(cause) = files.certificate().check(now()) {
        tracing::error!(cause, "clients refuse the TLS certificate");
    }
    loop {
        tokio::time::sleep(RELOAD_INTERVAL).await;
        let (files, logged) = (files.clone(), files.refusal());
        match env::spawn_blocking(move || files.reload()).await {
            Ok(Ok(true)) => tracing::info!("reloaded the TLS certificate"),
            Ok(Err(error)) if logged.as_ref() != Some(&error) => {
                let error = name_setting(&error);
                tracing::error!(%error, "keeping the previous TLS certificate");
            }
            _ => {}
        }
    }
}

async fn follow_token(config: KmsConfig, kms: Kms) {
    let mut failing = false;
    loop {
        tokio::time::sleep(TOKEN_PERIOD).await;
        let config = config.clone();
        let read = env::spawn_blocking(move || config.read_token()).await;
        let read = read.map_err(anyhow::Error::from).flatten();
        match read.map(|token| kms.set_vault_token(token)) {
            Err(error) if !std::mem::replace(&mut failing, true) => {
                let error = format!("{error:#}");
                tracing::warn!(error, "keeping the previous Vault token");
            }
            read => failing = read.is_err(),
        }
    }
}

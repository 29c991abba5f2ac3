//! The security of a process's connections: its cluster token, mutual TLS towards its peers, and
//! the certificate for its clients. The token and the mode follow a cluster-wide [`policy`].

pub mod policy;
mod saved;
#[cfg(test)]
mod tests;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use enfilade_crypto::Keyring;
use enfilade_crypto::tls::connector::PeerConnector;
use enfilade_crypto::tls::peer::{Mode, PeerTls};
use enfilade_crypto::tls::server::ServerTls;
use enfilade_meta::env::{self, Env};
use enfilade_meta::wire::{Identity, Peers, dial_tcp};
use enfilade_meta::workers::Supervisor;
use enfilade_placement::{EnclosureId, Incarnation};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use self::policy::Policy;
use self::saved::Saved;
pub use self::saved::{current_token, start_with_tls};
use crate::credentials::{RootCredentials, Token};
use crate::layout::Layout;
use crate::settings::tls::{LoadedTls, name_setting};

/// The HTTP Basic user with which processes call each other; the password is the token.
pub const PEER_USER: &str = "cluster-token";

/// The interval between reads of the certificate and its key.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// The time that a peer has to show whether it shares this process's token.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// The interval between such checks while the metadata service is unreachable.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The token and the TLS state of a process. Clones share them.
#[derive(Clone)]
pub struct Transport(Arc<Shared>);

struct Shared {
    tls: PeerTls,
    settings: LoadedTls,
    /// The token that the process was started with.
    configured: Token,
    saved: Mutex<Saved>,
    /// The state folder; `None` in tests.
    folder: Option<PathBuf>,
    /// The token file of an embedded cluster, which follows rotations.
    token_file: Option<PathBuf>,
    /// Whether the policy has been unreadable for a while.
    cut_off: AtomicBool,
    _reloader: Option<Supervisor>,
}

impl Transport {
    /// Resumes from the state in `folder`, which the caller has locked.
    ///
    /// # Errors
    /// When the state file is unreadable or malformed.
    pub fn open(folder: &Path, token: Token, tls: LoadedTls) -> Result<Self> {
        Self::new(Some(folder), None, token, tls)
    }

    /// Like [`Transport::open`], for `up`. Also keeps the token file current, and links the
    /// certificate into the folder, where commands find it.
    ///
    /// # Errors
    /// When the folder cannot be read or written.
    pub fn open_embedded(layout: &Layout, token: Token, tls: LoadedTls) -> Result<Self> {
        let transport = Self::new(Some(layout.root()), Some(layout.token()), token, tls)?;
        if transport.token() != transport.0.configured {
            transport.token().write(&layout.token())?;
        }
        let link = certificate_link(layout);
        let linked = match std::fs::remove_file(&link) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => transport
                .certificate_file()
                .map_or(Ok(()), |file| std::os::unix::fs::symlink(file, &link)),
        };
        linked.with_context(|| format!("cannot replace {}", link.display()))?;
        Ok(transport)
    }

    /// A transport without a state folder or a certificate.
    #[cfg(any(test, feature = "test-util"))]
    pub fn ephemeral(token: Token) -> Self {
        Self::new(None, None, token, LoadedTls::default()).expect("the token is valid")
    }

    fn new(
        folder: Option<&Path>,
        token_file: Option<PathBuf>,
        configured: Token,
        settings: LoadedTls,
    ) -> Result<Self> {
        let saved = Saved::read(folder, &configured)?;
        let mode = match saved.mode {
            _ if settings.required => Mode::Required,
            // TLS may have been enabled meanwhile, and plaintext would disclose the token.
            Mode::Off => Mode::Unknown,
            mode => mode,
        };
        let tls = PeerTls::new(&configured.credential, mode)?;
        if let Some(tokens) = &saved.tokens {
            tls.set_credentials(&tokens.current, tokens.other.as_deref())?;
        }
        Ok(Self(Arc::new(Shared {
            tls,
            _reloader: settings.certificate.clone().map(start_reloader),
            settings,
            configured,
            saved: Mutex::new(saved),
            folder: folder.map(Path::to_owned),
            token_file,
            cut_off: AtomicBool::new(false),
        })))
    }

    /// The credentials, certificate and mode for traffic between processes.
    pub fn tls(&self) -> &PeerTls {
        &self.0.tls
    }

    /// The certificate for clients, if one is configured.
    pub fn certificate(&self) -> Option<ServerTls> {
        self.0.settings.certificate.clone()
    }

    /// The absolute path of that certificate.
    pub fn certificate_file(&self) -> Option<PathBuf> {
        self.certificate().map(|tls| tls.certificate_file().into())
    }

    /// Whether the configuration forbids plaintext on every port.
    pub fn requires_tls(&self) -> bool {
        self.0.settings.required
    }

    /// The current token.
    pub fn token(&self) -> Token {
        self.0.saved.lock().token(&self.0.configured)
    }

    /// The current credentials for the internal admin routes of other processes.
    pub fn credentials(&self) -> RootCredentials {
        RootCredentials {
            user: PEER_USER.to_owned(),
            password: self.token().text(),
        }
    }

    /// Whether a request with this token may use the internal admin routes. `from_peer` says
    /// whether it arrived over mutual TLS.
    pub fn admits(&self, token: &str, from_peer: bool) -> bool {
        let credential = token.strip_prefix(&format!("{}.", self.0.configured.cluster));
        credential.is_some_and(|credential| {
            let header = format!("Bearer {credential}");
            self.0.tls.admit(header.as_bytes(), from_peer).is_ok()
        })
    }

    /// A peer table that follows this transport.
    ///
    /// # Errors
    /// When the token's credential is not a valid header value.
    pub fn peers(
        &self,
        life: Incarnation,
        addresses: impl IntoIterator<Item = (EnclosureId, String)>,
    ) -> Result<Arc<Peers>> {
        peers_with(&self.token(), self.0.tls.clone(), life, addresses)
    }

    /// Checks the token against the metadata services, without sending it.
    ///
    /// # Errors
    /// When at least half of them have another token.
    pub async fn check_token(&self, peers: &Peers) -> Result<()> {
        let known = peers.known().into_iter();
        let addresses: Vec<String> = known.filter_map(|peer| peers.address(peer)).collect();
        let checks = addresses
            .iter()
            .map(|address| PeerConnector::is_trusted_by(&self.0.tls, address, CHECK_TIMEOUT));
        let answers = futures::future::join_all(checks).await;
        let count = |trusted| answers.iter().filter(|one| **one == Some(trusted)).count();
        ensure!(
            count(false) <= count(true) || 2 * count(false) < addresses.len(),
            "the metadata service rejected this process: its cluster token is wrong, or was \
             rotated while it was away. Set token or token_file to the token that `enfilade \
             cluster token` prints, and start it again"
        );
        Ok(())
    }

    /// Returns when the cluster has rotated its token without this process.
    pub async fn rejected(&self, peers: &Peers) -> anyhow::Error {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if self.0.cut_off.load(Ordering::Relaxed)
                && let Err(error) = self.check_token(peers).await
            {
                return error;
            }
        }
    }

    /// Records whether the policy has been unreadable for a while, and returns the previous value.
    pub fn set_cut_off(&self, cut_off: bool) -> bool {
        self.0.cut_off.swap(cut_off, Ordering::Relaxed)
    }

    /// The state that this process has saved.
    pub fn saved(&self) -> Saved {
        self.0.saved.lock().clone()
    }

    /// Saves what `policy` demands of this process, then puts it into effect. Blocks on the file
    /// system. Only the follower calls this, so calls do not overlap.
    pub fn apply(&self, policy: &Policy, keyring: &Keyring) -> Result<()> {
        let before = self.0.saved.lock().clone();
        let after = before.following(policy, &self.0.configured, keyring)?;
        if after != before {
            if let Some(folder) = &self.0.folder {
                after.write(folder)?;
            }
            if let Some(tokens) = after
                .tokens
                .as_ref()
                .filter(|_| after.tokens != before.tokens)
            {
                if let Some(file) = &self.0.token_file {
                    after.token(&self.0.configured).write(file)?;
                }
                let other = tokens.other.as_deref();
                self.0.tls.set_credentials(&tokens.current, other)?;
            }
            if let Some(phase) = policy.phase {
                tracing::info!(%phase, "changing the connections between processes");
            }
        }
        if !self.requires_tls() {
            self.0.tls.set_mode(after.mode);
        }
        *self.0.saved.lock() = after;
        Ok(())
    }
}

/// The link to the certificate of an embedded cluster; it exists only if `up` serves https.
pub fn certificate_link(layout: &Layout) -> PathBuf {
    layout.root().join("certificate.link")
}

fn start_reloader(tls: ServerTls) -> Supervisor {
    let supervisor = Supervisor::new(Env::real().clock, CancellationToken::new());
    supervisor.spawn("certificate", move || reload(tls.clone()));
    supervisor
}

/// Polls, which also notices a replaced link or mount. Logs each distinct failure once.
async fn reload(tls: ServerTls) {
    let mut logged = None;
    loop {
        tokio::time::sleep(RELOAD_INTERVAL).await;
        let tls = tls.clone();
        let Ok(result) = env::spawn_blocking(move || tls.reload()).await else {
            continue;
        };
        match &result {
            Ok(true) => tracing::info!("reloaded the TLS certificate"),
            Err(error) if logged.as_ref() != Some(error) => {
                let error = name_setting(error);
                tracing::error!(%error, "keeping the previous TLS certificate");
            }
            _ => {}
        }
        logged = result.err();
    }
}

/// A peer table whose credentials and mode follow `tls`.
pub fn peers_with(
    token: &Token,
    tls: PeerTls,
    life: Incarnation,
    addresses: impl IntoIterator<Item = (EnclosureId, String)>,
) -> Result<Arc<Peers>> {
    let identity = Identity::new(token.cluster, life, &token.credential);
    let identity = identity.context("invalid credential in the token")?;
    #[cfg(feature = "test-util")]
    let identity = identity.up_to(enfilade_meta::testing::simulation::NEWEST_LEVEL.get());
    Ok(Peers::new(
        identity.with_tls(tls),
        addresses.into_iter().collect(),
        dial_tcp(),
    ))
}

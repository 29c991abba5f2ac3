//! What a process must share with its peers before it can reach the metadata: the cluster token,
//! the mode of mutual TLS, and the root password. All three follow a cluster-wide [`policy`].

mod passwords;
pub mod policy;
mod saved;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use enfilade_crypto::Keyring;
use enfilade_crypto::tls::connector::PeerConnector;
use enfilade_crypto::tls::peer::{Mode, PeerTls};
use enfilade_gateway::root_user::RootUser;
use enfilade_meta::wire::{Identity, Peers, dial_tcp};
use enfilade_placement::{EnclosureId, Incarnation};
use parking_lot::Mutex;

pub use self::passwords::NamedPassword;
use self::passwords::Passwords;
use self::policy::Policy;
use self::saved::Saved;
pub use self::saved::{current_token, random_id, start_with_tls};
use crate::credentials::{CREDENTIALS_FILE, RootCredentials, Token};

/// The HTTP Basic user with which processes call each other; the password is the token.
pub const PEER_USER: &str = "cluster-token";

/// The time that a peer has to show whether it shares this process's token.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// The interval between such checks while the metadata service is unreachable.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The startup configuration of a process.
#[derive(Debug, Clone)]
pub struct Configured {
    pub token: Token,
    pub root: RootCredentials,
    /// Whether it refuses plaintext on every port.
    pub requires_tls: bool,
    /// Whether it is `up` or one of its children, which all get the same root credentials.
    pub is_embedded: bool,
    /// The token file of `up`, which follows rotations.
    pub token_file: Option<PathBuf>,
}

/// The token, the TLS state and the root user of a process. Clones share them.
#[derive(Clone)]
pub struct Transport(Arc<Shared>);

struct Shared {
    tls: PeerTls,
    root: RootUser,
    configured: Configured,
    saved: Mutex<Saved>,
    /// Held during a change, so that readers of `saved` never wait for the file system.
    changing: Mutex<()>,
    /// The state folder; `None` in tests.
    folder: Option<PathBuf>,
    /// Whether the policy has been unreadable for a while.
    cut_off: AtomicBool,
}

#[cfg(any(test, feature = "test-util"))]
impl Configured {
    /// For a node with random root credentials.
    pub fn sample(token: Token) -> Self {
        Self {
            token,
            root: RootCredentials::generate(&enfilade_meta::env::Env::real()),
            requires_tls: false,
            is_embedded: false,
            token_file: None,
        }
    }
}

impl Transport {
    /// Resumes from the state in `folder`, which the caller has locked.
    ///
    /// # Errors
    /// When the folder cannot be read or written, or the state file is malformed.
    pub fn open(folder: &Path, configured: Configured) -> Result<Self> {
        let transport = Self::new(Some(folder), configured)?;
        let configured = &transport.0.configured;
        if let Some(file) = &configured.token_file
            && transport.token() != configured.token
        {
            transport.token().write(file)?;
        }
        Ok(transport)
    }

    /// The transport of a command, which has no state folder.
    ///
    /// # Errors
    /// When the token's credential is not a valid header value.
    pub fn of_command(token: Token, root: RootCredentials) -> Result<Self> {
        let configured = Configured {
            token,
            root,
            requires_tls: true,
            is_embedded: false,
            token_file: None,
        };
        Self::new(None, configured)
    }

    /// A transport without a state folder.
    #[cfg(any(test, feature = "test-util"))]
    pub fn ephemeral(token: Token) -> Self {
        Self::new(None, Configured::sample(token)).expect("the token is valid")
    }

    fn new(folder: Option<&Path>, configured: Configured) -> Result<Self> {
        let mut saved = Saved::read(folder, &configured.token)?;
        if let Some(root) = saved.root.as_mut().filter(|_| configured.is_embedded) {
            root.follow_configuration(&configured.root);
            folder.map(|folder| saved.write(folder)).transpose()?;
        }
        if let Some((folder, root)) = folder.zip(saved.root.as_ref())
            && root.current.credentials != configured.root
            && !configured.is_embedded
        {
            // The configured file may have been edited since the cluster named the password.
            (root.current.credentials).write(&folder.join(CREDENTIALS_FILE))?;
        }
        let mode = match saved.mode {
            _ if configured.requires_tls => Mode::Required,
            // TLS may have been enabled meanwhile, and plaintext would disclose the token.
            Mode::Off => Mode::Unknown,
            mode => mode,
        };
        let tls = PeerTls::new(&configured.token.credential, mode)?;
        if let Some(tokens) = &saved.tokens {
            tls.set_credentials(&tokens.current, tokens.other.as_deref())?;
        }
        let root = RootUser::new(&configured.root.user, &configured.root.password);
        saved.root.iter().for_each(|held| accept(&root, held));
        Ok(Self(Arc::new(Shared {
            tls,
            root,
            configured,
            saved: Mutex::new(saved),
            changing: Mutex::default(),
            folder: folder.map(Path::to_owned),
            cut_off: AtomicBool::new(false),
        })))
    }

    /// The credentials, certificate and mode for traffic between processes.
    pub fn tls(&self) -> &PeerTls {
        &self.0.tls
    }

    /// The root user, for authenticating requests.
    pub fn root(&self) -> &RootUser {
        &self.0.root
    }

    /// The current root credentials.
    pub fn root_credentials(&self) -> RootCredentials {
        let saved = self.0.saved.lock();
        let held = saved.root.as_ref().map(|it| &it.current.credentials);
        held.unwrap_or(&self.0.configured.root).clone()
    }

    /// The root password with this id, if the process holds it.
    pub fn password(&self, id: &str) -> Option<NamedPassword> {
        self.0.saved.lock().root.as_ref()?.find(id).cloned()
    }

    /// Saves a root password, which takes effect once the policy names it. Blocks on the file
    /// system.
    ///
    /// # Errors
    /// When the state folder cannot be written.
    pub fn offer(&self, password: NamedPassword) -> Result<()> {
        self.change(|before| {
            let mut after = before.clone();
            let unnamed = || Passwords::new(String::new(), &self.0.configured.root);
            after.root.get_or_insert_with(unnamed).offered = Some(password);
            Ok(after)
        })
    }

    /// Makes this process propose the first policy of the cluster that it has bootstrapped. Blocks
    /// on the file system.
    ///
    /// # Errors
    /// When the state folder cannot be written.
    pub fn found(&self, mode: Mode) -> Result<()> {
        let configured = &self.0.configured;
        self.change(|before| {
            let mut after = before.clone();
            after.propose(mode, (!configured.is_embedded).then_some(&configured.root));
            Ok(after)
        })
    }

    /// Whether the configuration forbids plaintext on every port.
    pub fn requires_tls(&self) -> bool {
        self.0.configured.requires_tls
    }

    /// The current token.
    pub fn token(&self) -> Token {
        self.0.saved.lock().token(&self.0.configured.token)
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
        let credential = token.strip_prefix(&format!("{}.", self.0.configured.token.cluster));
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
    /// system.
    pub fn apply(&self, policy: &Policy, keyring: &Keyring) -> Result<()> {
        self.change(|before| {
            let after = before.following(policy, &self.0.configured.token, keyring)?;
            if let Some(phase) = policy.phase.filter(|_| after != *before) {
                tracing::info!(%phase, "applying a change of the cluster's secrets or TLS mode");
            }
            Ok(after)
        })?;
        let saved = self.saved();
        if !self.requires_tls() && saved.step.is_some() {
            self.0.tls.set_mode(saved.mode);
        }
        Ok(())
    }

    /// Saves the state that `decide` derives from the present one, and then uses its secrets.
    fn change(&self, decide: impl FnOnce(&Saved) -> Result<Saved>) -> Result<()> {
        let (_changing, configured) = (self.0.changing.lock(), &self.0.configured);
        let before = self.saved();
        let after = decide(&before)?;
        if after == before {
            return Ok(());
        }
        if let Some(folder) = &self.0.folder {
            // For the commands on this host. It comes first, so that a failure is repeated.
            let root = after.root.as_ref().map(|root| &root.current.credentials);
            if let Some(root) = root.filter(|root| **root != self.root_credentials()) {
                root.write(&folder.join(CREDENTIALS_FILE))?;
            }
            after.write(folder)?;
        }
        if let Some(tokens) = (after.tokens.as_ref()).filter(|_| after.tokens != before.tokens) {
            if let Some(file) = &configured.token_file {
                after.token(&configured.token).write(file)?;
            }
            let other = tokens.other.as_deref();
            self.0.tls.set_credentials(&tokens.current, other)?;
        }
        after
            .root
            .iter()
            .for_each(|held| accept(&self.0.root, held));
        *self.0.saved.lock() = after;
        Ok(())
    }
}

fn accept(root: &RootUser, held: &Passwords) {
    let current = &held.current.credentials;
    let next = held.next.as_ref().map(|it| &*it.credentials.password);
    root.set(&current.user, &current.password, next);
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

//! Resolves an access key, with or without a session token, to its caller and its secret key.
//!
//! Everything that is derived from the identity documents is cached until one of them changes, so a
//! request costs a hash lookup, and a revocation takes effect with the next cluster view.

use std::collections::HashMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use enfilade_crypto::tls::http::proxy::Proxy;
use enfilade_crypto::{CryptoError, Keyring};
use enfilade_iam::directory::{KEY_LIMITS, KINDS};
use enfilade_iam::{Caller, Directory, Session, SessionError, SessionSource, secret_context};
use enfilade_meta::api::document::Unreadable;
use enfilade_meta::api::document::from_text;
use enfilade_meta::api::document::{DocumentKey, Documents, Scope};
use enfilade_meta::api::snapshots::Snapshots;
use enfilade_meta::typed_document;
use parking_lot::RwLock;

use crate::store::root_user::RootUser;

/// The longest session token. Its header must fit in the 8 KiB that proxies allow for a line.
const TOKEN_LEN_MAX: usize = 8000;

/// The session of a longer token is compressed.
const PLAIN_LEN_MAX: usize = 6 << 10;

/// The longest session after decompression.
const SESSION_LEN_MAX: usize = 64 << 10;

/// The most cached sessions. A full cache is emptied.
const SESSIONS_MAX: usize = 2048;

const SESSION_CONTEXT: &[u8] = b"session-token";

/// The kind of the documents that hold the URL of an OpenID Connect provider's HTTP proxy. They
/// have the provider's name.
pub const OIDC_PROXY: &str = "oidc-proxy";

pub(crate) struct OidcProxy(Proxy);

typed_document!(OidcProxy, OIDC_PROXY, |body| from_text(body).map(OidcProxy));

/// The proxy through which an OpenID Connect provider is reached, if it has one.
pub fn oidc_proxy(documents: &Documents, provider: &str) -> Result<Option<Proxy>, Unreadable> {
    Ok(documents.read(provider)?.map(|OidcProxy(proxy)| proxy))
}

/// The holder of an access key.
#[derive(Clone)]
pub struct Credential {
    /// The caller, once a signature made with `secret_key` has been verified.
    pub caller: Caller,
    /// The secret key.
    pub secret_key: Arc<str>,
    /// Another that is valid, while the root password changes.
    pub next_secret_key: Option<Arc<str>>,
}

impl Credential {
    pub const fn new(caller: Caller, secret_key: Arc<str>) -> Self {
        Self {
            caller,
            secret_key,
            next_secret_key: None,
        }
    }

    /// Whether any of its secret keys satisfies `is_right`.
    pub fn has_secret(&self, is_right: impl Fn(&str) -> bool) -> bool {
        is_right(&self.secret_key) || self.next_secret_key.as_deref().is_some_and(is_right)
    }
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credential")
            .field("caller", &self.caller.arn())
            .finish_non_exhaustive()
    }
}

/// Why credentials were not accepted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    /// The key does not exist or has expired, or it or its user is disabled.
    #[error("The AWS access key Id you provided does not exist in our records")]
    UnknownKey,
    /// The token is malformed, belongs to another key, or was revoked.
    #[error("The provided token is malformed or otherwise invalid")]
    InvalidToken,
    /// The session has ended.
    #[error("The provided token has expired")]
    ExpiredToken,
    /// This process cannot decrypt the secret. The request may be retried.
    #[error("Cannot verify the credentials: {0}")]
    Unavailable(String),
}

/// The root user, the users in the cluster's documents, and their sessions.
pub struct Identities {
    root: RootUser,
    keyring: Keyring,
    current: RwLock<Option<Parsed>>,
}

/// The kinds of the identity documents.
fn kinds() -> impl Iterator<Item = &'static str> {
    KINDS.into_iter().chain([KEY_LIMITS])
}

/// The identity documents in parsed form.
struct Parsed {
    /// The revisions of the documents at which the identities are those of `snapshot`.
    revisions: RangeInclusive<u64>,
    directories: Snapshots<Directory>,
    snapshot: Arc<Snapshot>,
}

impl Parsed {
    /// Parses all identity documents.
    fn load(documents: &Documents) -> Self {
        let all = kinds().flat_map(|kind| {
            let of_kind = documents.of_kind(kind);
            of_kind.map(move |(name, document)| (kind, name, &*document.body))
        });
        let directories = Snapshots::new(Arc::new(Directory::load(all)));
        Self::new(documents.revision(), directories)
    }

    /// Parses only the documents that have changed. `None` if those are not known.
    fn advance(mut self, documents: &Documents) -> Option<Self> {
        let is_identity =
            |key: &&DocumentKey| key.scope == Scope::Cluster && kinds().any(|it| it == key.kind);
        let body = |key| documents.get(key).map(|document| document.body.clone());
        let keys = documents.changed_since(*self.revisions.end())?;
        let keys = keys.filter(is_identity);
        let changed: Vec<_> = keys.map(|key| (key.clone(), body(key))).collect();
        if changed.is_empty() {
            self.revisions = *self.revisions.start()..=documents.revision();
            return Some(self);
        }
        self.directories.update(move |directory| {
            for (key, body) in &changed {
                directory.update(&key.kind, &key.name, body.as_deref());
            }
        });
        Some(Self::new(documents.revision(), self.directories))
    }

    fn new(revision: u64, directories: Snapshots<Directory>) -> Self {
        let directory = Arc::clone(directories.current());
        for problem in directory.problems() {
            tracing::warn!(?problem, "ignoring an unreadable identity document");
        }
        Self {
            revisions: revision..=revision,
            directories,
            snapshot: Arc::new(Snapshot {
                directory,
                keys: RwLock::default(),
                sessions: RwLock::default(),
            }),
        }
    }
}

/// The data derived from one state of the identity documents.
struct Snapshot {
    directory: Arc<Directory>,
    /// By access key.
    keys: RwLock<HashMap<String, Credential>>,
    /// By token.
    sessions: RwLock<HashMap<String, Arc<OpenSession>>>,
}

struct OpenSession {
    access_key: String,
    source: SessionSource,
    expires_s: i64,
    credential: Credential,
}

impl Identities {
    /// Identities with these root credentials, which work without a keyring.
    pub fn new(root: RootUser, keyring: Keyring) -> Self {
        Self {
            root,
            keyring,
            current: RwLock::default(),
        }
    }

    /// The users, groups, policies and roles in `documents`.
    pub fn directory(&self, documents: &Documents) -> Arc<Directory> {
        Arc::clone(&self.snapshot(documents).directory)
    }

    /// Looks up credentials at `now_s`, in seconds of Unix time.
    ///
    /// # Errors
    /// See [`IdentityError`].
    pub fn resolve(
        &self,
        documents: &Documents,
        access_key: &str,
        session_token: Option<&str>,
        now_s: i64,
    ) -> Result<Credential, IdentityError> {
        let credential = match session_token {
            Some(token) => self.resolve_session(documents, access_key, token, now_s)?,
            None if self.root.has(access_key) => self.root.credential(),
            None => self.resolve_key(documents, access_key)?,
        };
        match (credential.caller.key_expires_s(), session_token) {
            (Some(end), Some(_)) if now_s >= end => Err(IdentityError::ExpiredToken),
            (Some(end), None) if now_s >= end => Err(IdentityError::UnknownKey),
            _ => Ok(credential),
        }
    }

    /// The source of sessions that are requested with a long-term access key.
    pub(crate) fn source(&self, directory: &Directory, access_key: &str) -> Option<SessionSource> {
        match self.root.has(access_key) {
            true => Some(self.root.source()),
            false => directory.session_source(access_key),
        }
    }

    /// Encrypts a session into its token, unless it is too large.
    pub(crate) fn seal(&self, session: &Session) -> Result<Option<String>, CryptoError> {
        let json = serde_json::to_vec(session).expect("a session has only strings and numbers");
        let seal = |bytes: &[u8], max| {
            let token = URL_SAFE_NO_PAD.encode(self.keyring.seal(SESSION_CONTEXT, bytes)?);
            Ok((token.len() <= max).then_some(token))
        };
        match seal(&json, PLAIN_LEN_MAX)? {
            None if json.len() <= SESSION_LEN_MAX => {
                let packed = zstd::bulk::compress(&json, 9);
                packed.map_or(Ok(None), |packed| seal(&packed, TOKEN_LEN_MAX))
            }
            plain => Ok(plain),
        }
    }

    /// Decrypts a token. The session may have expired or been revoked.
    ///
    /// # Errors
    /// When the token is not one of this cluster, or its key is missing.
    pub fn open(&self, documents: &Documents, token: &str) -> Result<Session, IdentityError> {
        let sealed = (token.len() <= TOKEN_LEN_MAX).then(|| URL_SAFE_NO_PAD.decode(token).ok());
        let sealed = sealed.flatten().ok_or(IdentityError::InvalidToken)?;
        match self.keyring.open(SESSION_CONTEXT, &sealed) {
            Ok(mut json) => {
                if !json.starts_with(b"{") {
                    json = zstd::bulk::decompress(&json, SESSION_LEN_MAX).unwrap_or_default();
                }
                serde_json::from_slice(&json).map_err(|_| IdentityError::InvalidToken)
            }
            // Any other unknown key means a forged token, or one of another cluster.
            Err(error @ CryptoError::MissingKey(id)) if is_declared(documents, &id.to_string()) => {
                Err(IdentityError::Unavailable(error.to_string()))
            }
            Err(_) => Err(IdentityError::InvalidToken),
        }
    }

    /// Whether an access key exists, even if it is disabled or has expired.
    pub(crate) fn knows(&self, documents: &Documents, access_key: &str) -> bool {
        self.root.has(access_key) || self.directory(documents).user_of_key(access_key).is_some()
    }

    fn resolve_key(&self, documents: &Documents, id: &str) -> Result<Credential, IdentityError> {
        let snapshot = self.snapshot(documents);
        if let Some(credential) = snapshot.keys.read().get(id) {
            return Ok(credential.clone());
        }
        let directory = &snapshot.directory;
        let (_, key) = directory.access_key(id).ok_or(IdentityError::UnknownKey)?;
        let caller = directory.key_caller(id);
        let secret = hex::decode(&key.sealed_secret)
            .map_err(|_| CryptoError::Corrupt)
            .and_then(|sealed| self.keyring.open(&secret_context(id), &sealed))
            .and_then(|secret| String::from_utf8(secret).map_err(|_| CryptoError::Corrupt))
            .map_err(|error| IdentityError::Unavailable(error.to_string()))?;
        let credential = Credential::new(caller.ok_or(IdentityError::UnknownKey)?, secret.into());
        let mut keys = snapshot.keys.write();
        Ok(keys.entry(id.to_owned()).or_insert(credential).clone())
    }

    fn resolve_session(
        &self,
        documents: &Documents,
        access_key: &str,
        token: &str,
        now_s: i64,
    ) -> Result<Credential, IdentityError> {
        let snapshot = self.snapshot(documents);
        let cached = snapshot.sessions.read().get(token).cloned();
        let session = match cached {
            Some(session) => session,
            None => {
                let session = self.open(documents, token)?;
                let session = Arc::new(Self::admit(&snapshot.directory, session, now_s)?);
                let mut sessions = snapshot.sessions.write();
                if sessions.len() >= SESSIONS_MAX {
                    sessions.clear();
                }
                sessions.insert(token.to_owned(), Arc::clone(&session));
                session
            }
        };
        // The root password changes without any document, and so without a new cache.
        let is_of_root = matches!(session.source, SessionSource::Root { .. });
        if session.access_key != access_key || (is_of_root && session.source != self.root.source())
        {
            return Err(IdentityError::InvalidToken);
        }
        match now_s < session.expires_s {
            true => Ok(session.credential.clone()),
            false => Err(IdentityError::ExpiredToken),
        }
    }

    /// Checks that everything from which a session was derived still exists.
    fn admit(
        directory: &Directory,
        session: Session,
        now_s: i64,
    ) -> Result<OpenSession, IdentityError> {
        let caller = directory.session_caller(&session, now_s);
        let caller = caller.map_err(|error| match error {
            SessionError::Expired => IdentityError::ExpiredToken,
            SessionError::Revoked(_) => IdentityError::InvalidToken,
        })?;
        Ok(OpenSession {
            access_key: session.access_key,
            source: session.source,
            expires_s: session.expires_s,
            credential: Credential::new(caller, session.secret_key.into()),
        })
    }

    fn snapshot(&self, documents: &Documents) -> Arc<Snapshot> {
        let checked = |current: &Option<Parsed>| {
            let parsed = current.as_ref()?;
            let is_valid = parsed.revisions.contains(&documents.revision());
            is_valid.then(|| Arc::clone(&parsed.snapshot))
        };
        if let Some(snapshot) = checked(&self.current.read()) {
            return snapshot;
        }
        // Held while parsing, so that concurrent requests do not all parse.
        let mut current = self.current.write();
        if let Some(snapshot) = checked(&current) {
            return snapshot;
        }
        let advanced = current.take().and_then(|old| old.advance(documents));
        let parsed = advanced.unwrap_or_else(|| Parsed::load(documents));
        Arc::clone(&current.insert(parsed).snapshot)
    }
}

impl fmt::Debug for Identities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identities").finish_non_exhaustive()
    }
}

/// Whether the cluster's keyring document mentions the key with this id.
fn is_declared(documents: &Documents, id: &str) -> bool {
    let keyring = documents.get(&DocumentKey::cluster("keyring", ""));
    keyring.is_some_and(|document| String::from_utf8_lossy(&document.body).contains(id))
}

#[cfg(test)]
mod tests {
    use enfilade_iam::User;
    use enfilade_iam::directory::USER;
    use enfilade_meta::api::document::DocumentEdit;
    use enfilade_meta::client::documents::DocumentCache;
    use enfilade_meta::env::Env;

    use super::*;
    use crate::path::tests::{Cluster, profile};

    #[tokio::test(start_paused = true)]
    async fn a_change_neither_reloads_nor_clones_the_directory() {
        let cluster = Cluster::bare(profile("2+1"), 3, |_| {}).await;
        let (cache, env) = (DocumentCache::new(cluster.metadata.clone()), Env::real());
        let write = async |edit| cache.edit(&env, vec![edit], None).await.unwrap().unwrap();
        let key = |number: usize| DocumentKey::cluster(USER, &number.to_string());
        let identities = Identities::new(RootUser::new("root", "secret"), Keyring::ephemeral());
        let body = serde_json::to_vec(&User::default()).unwrap();
        for number in 1..=30 {
            let documents = write(DocumentEdit::put(key(number), body.clone())).await;
            assert_eq!(identities.directory(&documents).users().len(), number);
        }
        let older = write(DocumentEdit::delete(key(7))).await;
        let directory = identities.directory(&older);
        assert!(directory.caller("7").is_none() && directory.caller("8").is_some());

        let newer = write(DocumentEdit::put(DocumentKey::cluster("other", ""), "{}")).await;
        for documents in [&newer, &older] {
            assert!(Arc::ptr_eq(&identities.directory(documents), &directory));
        }
        // A reload resets the count.
        let current = identities.current.read();
        assert_eq!(current.as_ref().unwrap().directories.clones(), 1);
    }

    fn root_token(identities: &Identities) -> String {
        let session = Session {
            access_key: "temporary".to_owned(),
            secret_key: "temporary-secret".to_owned(),
            issued_s: 0,
            expires_s: 100,
            source: identities.root.source(),
            role: None,
            policy: None,
        };
        identities.seal(&session).unwrap().unwrap()
    }

    #[test]
    fn a_session_with_200_groups_fits() {
        let (identities, env) = (
            Identities::new(RootUser::new("a", "b"), Keyring::ephemeral()),
            Env::seeded(1),
        );
        let documents = Documents::default();
        let mut session = identities
            .open(&documents, &root_token(&identities))
            .unwrap();
        let group = |_| enfilade_placement::DriveId::new(env.random.next_u128()).to_string();
        session.source = SessionSource::WebIdentity(enfilade_iam::WebIdentity {
            provider: "entra".to_owned(),
            provider_id: String::new(),
            claims: [("groups".to_owned(), (0..200).map(group).collect())].into(),
        });
        let token = identities.seal(&session).unwrap().unwrap();
        assert_eq!(identities.open(&documents, &token), Ok(session));
    }

    #[test]
    fn a_cached_session_is_still_bound_to_its_key_and_its_lifetime() {
        let identities = Identities::new(RootUser::new("root", "secret"), Keyring::ephemeral());
        let (documents, token) = (Documents::default(), root_token(&identities));
        let resolve = |key, now_s| identities.resolve(&documents, key, Some(&token), now_s);
        assert_eq!(
            resolve("temporary", 100).unwrap_err(),
            IdentityError::ExpiredToken
        );
        assert_eq!(
            &*resolve("temporary", 99).unwrap().secret_key,
            "temporary-secret"
        );
        assert_eq!(
            resolve("temporary", 100).unwrap_err(),
            IdentityError::ExpiredToken
        );
        assert_eq!(
            resolve("root", 99).unwrap_err(),
            IdentityError::InvalidToken
        );
    }

    #[test]
    fn a_token_needs_the_same_root_credentials_and_keyring() {
        let keyring = Keyring::ephemeral();
        let token = root_token(&Identities::new(
            RootUser::new("root", "secret"),
            keyring.clone(),
        ));
        let refusal = |secret, keyring, token: &str| {
            let identities = Identities::new(RootUser::new("root", secret), keyring);
            identities
                .resolve(&Documents::default(), "temporary", Some(token), 0)
                .err()
        };
        let invalid = Some(IdentityError::InvalidToken);
        assert_eq!(refusal("secret", keyring.clone(), &token), None);
        assert_eq!(refusal("changed", keyring.clone(), &token), invalid);
        assert_eq!(refusal("secret", Keyring::ephemeral(), &token), invalid);
        for len in 0..token.len() {
            assert_eq!(refusal("secret", keyring.clone(), &token[..len]), invalid);
        }
    }
}

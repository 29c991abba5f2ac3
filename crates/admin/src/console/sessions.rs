//! The console's login sessions. They exist only in the memory of one process.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use enfilade_gateway::identity::Credential;
use enfilade_gateway::throttle::{Source, Throttle};
use enfilade_iam::SessionSource;
use enfilade_meta::env::Env;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;

/// A session ends this long after its login.
pub(crate) const LIFETIME: Duration = Duration::from_hours(12);

/// The most sessions of a process. A further login ends one of them.
const SESSIONS_MAX: usize = 1024;

/// A login. It holds no permissions and no secret key: both are looked up for each request.
pub(crate) struct Session {
    pub(crate) access_key: String,
    /// The token of temporary credentials.
    pub(crate) session_token: Option<String>,
    pub(crate) csrf_token: String,
    /// The user or role that the session counts against.
    pub(crate) principal: String,
    /// The user at the time of the login. Only for the audit log, never for authorization.
    pub(crate) caller: enfilade_iam::Caller,
    /// The state of a user's key at the login. Disabling the key or its user changes it.
    pub(crate) key_state: Option<SessionSource>,
    secret_digest: [u8; 32],
    expires: Duration,
}

impl Session {
    /// Whether the login was made with this secret key.
    pub(crate) fn has_secret(&self, secret_key: &str) -> bool {
        self.secret_digest.ct_eq(&digest(secret_key)).into()
    }
}

/// The open sessions of a process.
pub(crate) struct Sessions {
    env: Env,
    /// By the digest of the id, so that the time of a lookup reveals nothing about an id.
    open: Mutex<HashMap<[u8; 32], Arc<Session>>>,
    throttle: Throttle,
    exchanges: Throttle,
}

impl Sessions {
    pub(crate) fn new(env: Env) -> Self {
        Self {
            env,
            open: Mutex::default(),
            throttle: Throttle::of_logins(),
            exchanges: Throttle::of_requests(),
        }
    }

    /// Checks the secret key of a login. `found` is the holder of its access key, if there is one.
    ///
    /// # Errors
    /// The time to wait, if too many logins from `peer` have failed.
    pub(crate) fn verify_login(
        &self,
        peer: Option<IpAddr>,
        found: Option<Credential>,
        secret_key: &str,
    ) -> Result<Option<Credential>, Duration> {
        let arn = found.as_ref().map(|found| found.caller.arn());
        let source = Source::new(peer, arn.map(principal));
        let sent = secret_key.as_bytes();
        let verified =
            found.filter(|found| found.has_secret(|it| it.as_bytes().ct_eq(sent).into()));
        let now = self.env.clock.now();
        self.throttle.admit(source, verified.is_none(), now)?;
        Ok(verified)
    }

    /// Counts a login through a provider, whose outcome is not known yet.
    ///
    /// # Errors
    /// As for [`Self::verify_login`].
    pub(crate) fn admit_exchange(&self, peer: Option<IpAddr>) -> Result<(), Duration> {
        let (source, now) = (Source::new(peer, Some("")), self.env.clock.now());
        self.exchanges.admit(source, true, now).map(drop)
    }

    /// Opens a session for verified credentials, and returns it with its id.
    pub(crate) fn open(
        &self,
        access_key: String,
        session_token: Option<String>,
        credential: &Credential,
        key_state: Option<SessionSource>,
    ) -> (String, Arc<Session>) {
        let now = self.env.clock.now();
        let mut open = self.open.lock();
        open.retain(|_, session| session.expires > now);
        if open.len() >= SESSIONS_MAX {
            evict(&mut open);
        }
        let session = Arc::new(Session {
            access_key,
            session_token,
            csrf_token: self.random_token(),
            principal: principal(credential.caller.arn()).to_owned(),
            caller: credential.caller.clone(),
            key_state,
            secret_digest: digest(&credential.secret_key),
            expires: now + LIFETIME,
        });
        let id = self.random_token();
        open.insert(digest(&id), Arc::clone(&session));
        (id, session)
    }

    /// Finds a session that has not expired.
    pub(crate) fn find(&self, id: &str) -> Option<Arc<Session>> {
        let session = self.open.lock().get(&digest(id)).cloned();
        session.filter(|session| !self.remaining(session).is_zero())
    }

    /// Ends a session, if it exists.
    pub(crate) fn close(&self, id: &str) {
        self.open.lock().remove(&digest(id));
    }

    /// The time until a session expires.
    pub(crate) fn remaining(&self, session: &Session) -> Duration {
        session.expires.saturating_sub(self.env.clock.now())
    }

    fn random_token(&self) -> String {
        format!("{:032x}", self.env.random.next_u128())
    }
}

/// Removes the name of a role's session from an ARN, because the caller chooses that name.
fn principal(arn: &str) -> &str {
    match arn.rsplit_once('/') {
        Some((role, _)) if arn.contains(":assumed-role/") => role,
        _ => arn,
    }
}

/// Ends the oldest session of the principal that has the most, so that a flood of logins ends only
/// its own sessions.
fn evict(open: &mut HashMap<[u8; 32], Arc<Session>>) {
    let mut counts = HashMap::<&str, usize>::new();
    for session in open.values() {
        *counts.entry(&session.principal).or_default() += 1;
    }
    let victim = open
        .iter()
        .max_by_key(|(_, session)| (counts[&*session.principal], Reverse(session.expires)));
    if let Some(victim) = victim.map(|(id, _)| *id) {
        open.remove(&victim);
    }
}

fn digest(text: &str) -> [u8; 32] {
    Sha256::digest(text).into()
}

#[cfg(test)]
mod tests {
    use enfilade_iam::Caller;

    use super::*;

    fn sessions() -> Sessions {
        Sessions::new(Env::seeded(1))
    }

    fn log_in(sessions: &Sessions) -> String {
        let credential = Credential {
            caller: Caller::root(),
            secret_key: "secret".into(),
            next_secret_key: None,
        };
        sessions.open("key".to_owned(), None, &credential, None).0
    }

    #[tokio::test(start_paused = true)]
    async fn a_session_expires_and_its_memory_is_freed() {
        let (sessions, second) = (sessions(), Duration::from_secs(1));
        let id = log_in(&sessions);
        sessions.env.clock.sleep(LIFETIME - second).await;
        let session = sessions.find(&id).unwrap();
        assert!(session.has_secret("secret") && !session.has_secret("rotated"));
        sessions.env.clock.sleep(second).await;
        assert!(sessions.find(&id).is_none());
        log_in(&sessions);
        assert_eq!(sessions.open.lock().len(), 1);
    }

    #[test]
    fn the_sessions_of_a_role_count_as_one_principal() {
        let (role, user) = ("arn:aws:sts::1:assumed-role/ops", "arn:aws:iam::1:user/ann");
        assert_eq!(principal(&format!("{role}/any-name")), role);
        assert_eq!(principal(user), user);
    }

    #[tokio::test(start_paused = true)]
    async fn a_login_beyond_the_limit_ends_the_oldest_session() {
        let (sessions, mut ids) = (sessions(), Vec::new());
        for _ in 0..=SESSIONS_MAX {
            ids.push(log_in(&sessions));
            sessions.env.clock.sleep(Duration::from_secs(1)).await;
        }
        assert!(sessions.find(&ids[0]).is_none());
        assert!(ids[1..].iter().all(|id| sessions.find(id).is_some()));
    }
}

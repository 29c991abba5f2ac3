//! Login and logout, and the authentication of requests by their session cookie.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{FromRequest as _, FromRequestParts, Request, State};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use enfilade_gateway::identity::Credential;
use enfilade_host::plural::counted;
use enfilade_iam::SessionSource;
use enfilade_meta::connections::Call;
use enfilade_meta::env::Env;
use http::StatusCode;
use http::header::{COOKIE, HOST, RETRY_AFTER, SET_COOKIE};
use http::request::Parts;
use http::uri::Authority;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq as _;
use tokio::time::timeout;

use super::objects::gateway;
use crate::api::audit;
use crate::api::auth::{self, BODY_TIMEOUT, header, unauthorized};
use crate::api::error::{AdminError, Reply};
use crate::api::extract::Json;
use crate::api::identity::now_s;
use crate::api::routes::{Admin, Routes};
use crate::console::s3_request::S3Signer;
use crate::console::sessions::{LIFETIME, Session};
use crate::server::Client;

/// Marks the console's requests and carries the session's CSRF token. A page of another origin
/// cannot send it, because the admin port allows no CORS preflight.
pub(in crate::api) const CSRF_HEADER: &str = "x-enfilade-csrf";

pub(super) fn routes() -> Routes {
    Routes::new()
        .route("/console/api/session", get(show).post(log_in))
        .route("/console/api/logout", post(log_out))
}

/// The user of a session, with the permissions that the user has now.
pub(in crate::api) struct User {
    session: Arc<Session>,
    pub(in crate::api) credential: Credential,
}

impl User {
    /// Authenticates a request by its cookie and its CSRF token.
    pub(in crate::api) async fn of(admin: &Admin, parts: &Parts) -> Result<Self, AdminError> {
        Self::verify(admin, parts, find(admin, parts)?).await
    }

    /// Authenticates a download by its cookie alone, because a link cannot add a header.
    pub(super) async fn of_download(admin: &Admin, parts: &Parts) -> Result<Self, AdminError> {
        let found = sessions(admin, parts).pop().ok_or_else(no_session)?;
        Self::verify(admin, parts, found).await
    }

    /// Looks up the key of a session, and ends the session if the key no longer works.
    async fn verify(
        admin: &Admin,
        parts: &Parts,
        (id, session): (&str, Arc<Session>),
    ) -> Result<Self, AdminError> {
        let token = session.session_token.as_deref();
        match auth::look_up(admin, &session.access_key, token, false).await {
            Ok(credential)
                if session.has_secret(&credential.secret_key)
                    && session.key_state == key_state(admin, &session.access_key) =>
            {
                audit::claim(parts, &session.access_key);
                audit::verified(parts, &credential.caller);
                // Otherwise the server would close the connection during a long download.
                if let Some(call) = parts.extensions.get::<Call>() {
                    call.authenticated();
                }
                Ok(Self {
                    session,
                    credential,
                })
            }
            Err(error) if error.status != StatusCode::UNAUTHORIZED => Err(error),
            _ => {
                admin.sessions.close(id);
                Err(unauthorized(
                    "the session has ended because its access key is no longer valid: log in again",
                ))
            }
        }
    }

    /// The user or role that limits apply to.
    pub(super) fn principal(&self) -> &str {
        &self.session.principal
    }

    /// The seconds until the user's credentials expire, if they do.
    pub(super) fn validity_s(&self, admin: &Admin) -> Result<Option<u64>, AdminError> {
        let mut expires_s = self.credential.caller.key_expires_s();
        if let Some(token) = &self.session.session_token {
            let opened = admin.identities.open(&admin.documents()?.current(), token);
            expires_s = Some(opened.map_err(AdminError::unavailable)?.expires_s);
        }
        // The credentials were valid when the request was authenticated.
        Ok(expires_s.map(|end| (end - now_s(&Env::real())).max(1).unsigned_abs()))
    }

    pub(super) fn signer(&self) -> S3Signer {
        let (session, secret_key) = (&self.session, &self.credential.secret_key);
        let token = session.session_token.clone();
        S3Signer::new(&session.access_key, secret_key, token)
    }
}

impl FromRequestParts<Arc<Admin>> for User {
    type Rejection = AdminError;

    async fn from_request_parts(parts: &mut Parts, admin: &Arc<Admin>) -> Result<Self, AdminError> {
        Self::of(admin, parts).await
    }
}

/// The state of a user's key, as of the last lookup.
fn key_state(admin: &Admin, access_key: &str) -> Option<SessionSource> {
    let documents = admin.documents().ok()?.current();
    let directory = admin.identities.directory(&documents);
    directory.session_source(access_key)
}

/// Finds the session that has the request's CSRF token. Reads need the token too: a browser sends
/// the cookie to every port of the host, but keeps the token within the console's origin.
fn find<'a>(admin: &Admin, parts: &'a Parts) -> Result<(&'a str, Arc<Session>), AdminError> {
    let sent = header(parts, CSRF_HEADER).unwrap_or_default().as_bytes();
    let mut sessions = sessions(admin, parts).into_iter();
    let found = sessions.find(|(_, session)| sent.ct_eq(session.csrf_token.as_bytes()).into());
    found.ok_or_else(no_session)
}

/// The sessions of a request's cookies, with their ids. A page on another port can add cookies of
/// the same name for longer paths, which browsers send first.
fn sessions<'a>(admin: &Admin, parts: &'a Parts) -> Vec<(&'a str, Arc<Session>)> {
    let prefix = format!("{}=", cookie_name(parts));
    // Bytes, because other services on the host may have set cookies that are not text.
    let lines = parts.headers.get_all(COOKIE).iter();
    let cookies = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    let found = cookies.filter_map(|cookie| {
        let id = cookie.trim_ascii().strip_prefix(prefix.as_bytes())?;
        let id = std::str::from_utf8(id).ok()?;
        Some((id, admin.sessions.find(id)?))
    });
    found.collect()
}

fn no_session() -> AdminError {
    unauthorized("the session has expired, or its cookie or CSRF token is missing: log in")
}

/// Cookies ignore ports, so the name has the port to separate the consoles of one host.
fn cookie_name(parts: &Parts) -> String {
    let prefix = if client(parts).secure { "__Host-" } else { "" };
    match host(parts).and_then(|host| host.port_u16()) {
        Some(port) => format!("{prefix}enfilade-session-{port}"),
        None => format!("{prefix}enfilade-session"),
    }
}

fn cookie(parts: &Parts, id: &str, lifetime_s: u64) -> String {
    let name = cookie_name(parts);
    let secure = if client(parts).secure { "; Secure" } else { "" };
    format!("{name}={id}; Path=/; Max-Age={lifetime_s}; HttpOnly; SameSite=Strict{secure}")
}

/// The host and port by which the browser reached this process.
pub(super) fn host(parts: &Parts) -> Option<Authority> {
    header(parts, HOST.as_str())?.parse().ok()
}

pub(super) fn client(parts: &Parts) -> Client {
    parts.extensions.get().copied().unwrap_or_default()
}

fn forbidden(message: &str) -> AdminError {
    AdminError::new(StatusCode::FORBIDDEN, message)
}

#[derive(Deserialize)]
pub(super) struct Login {
    pub(super) access_key: String,
    pub(super) secret_key: String,
    pub(super) session_token: Option<String>,
}

#[derive(Serialize)]
struct SessionReport {
    access_key: String,
    arn: String,
    csrf_token: String,
    expires_in_s: u64,
    /// Whether the user has `admin:Read` on any resource.
    admin_read: bool,
    /// Whether the user has `admin:Write` on any resource.
    admin_write: bool,
    /// The reason why this process does not serve objects to this connection.
    objects_unavailable: Option<String>,
}

fn report(admin: &Admin, user: &User, parts: &Parts) -> Json<SessionReport> {
    let (session, caller) = (&user.session, &user.credential.caller);
    Json(SessionReport {
        access_key: session.access_key.clone(),
        arn: caller.arn().to_owned(),
        csrf_token: session.csrf_token.clone(),
        expires_in_s: admin.sessions.remaining(session).as_secs(),
        admin_read: auth::allows_any(caller, "admin:Read", parts),
        admin_write: auth::allows_any(caller, "admin:Write", parts),
        objects_unavailable: gateway(admin, parts).err().map(|error| error.message),
    })
}

async fn show(State(admin): State<Arc<Admin>>, user: User, parts: Parts) -> Reply<SessionReport> {
    Ok(report(&admin, &user, &parts))
}

async fn log_in(State(admin): State<Arc<Admin>>, request: Request) -> Result<Response, AdminError> {
    let (parts, login) = read_login(request).await?;
    require_private_login(&admin, &parts)?;
    open(&admin, &parts, login).await
}

/// Reads the body of a request that no session authenticates yet.
pub(super) async fn read_login<T: DeserializeOwned>(
    request: Request,
) -> Result<(Parts, T), AdminError> {
    let (parts, body) = request.into_parts();
    let read = Json::<T>::from_request(Request::new(body), &());
    let late = |_| AdminError::bad_request("the request body did not arrive in time");
    let Json(login) = timeout(BODY_TIMEOUT, read).await.map_err(late)??;
    if !parts.headers.contains_key(CSRF_HEADER) {
        return Err(forbidden("cannot log in: add the header x-enfilade-csrf"));
    }
    Ok((parts, login))
}

/// Verifies credentials, and responds with a new session.
pub(super) async fn open(
    admin: &Admin,
    parts: &Parts,
    login: Login,
) -> Result<Response, AdminError> {
    let token = login.session_token.filter(|token| !token.is_empty());
    let found = match auth::look_up(admin, &login.access_key, token.as_deref(), false).await {
        Err(error) if error.status != StatusCode::UNAUTHORIZED => return Err(error),
        found => found.ok(),
    };
    let known = found.as_ref().map(|_| login.access_key.as_str());
    audit::claim(parts, known.unwrap_or(audit::UNKNOWN_KEY));
    let peer = client(parts).peer;
    let credential = match admin.sessions.verify_login(peer, found, &login.secret_key) {
        Ok(Some(credential)) => credential,
        Err(wait) => return Ok(too_many_failures(wait)),
        Ok(None) => {
            // Without the access key, which may be a secret that was pasted in the wrong field.
            tracing::info!(?peer, "refused a login to the console");
            return Err(unauthorized(
                "cannot log in: the access key or the secret key is wrong, disabled or expired",
            ));
        }
    };
    audit::verified(parts, &credential.caller);
    for (replaced, _) in sessions(admin, parts) {
        admin.sessions.close(replaced);
    }
    let state = key_state(admin, &login.access_key);
    let (id, session) = admin
        .sessions
        .open(login.access_key, token, &credential, state);
    let arn = credential.caller.arn();
    tracing::info!(arn, ?peer, "a user logged in to the console");
    let user = User {
        session,
        credential,
    };
    let headers = [(SET_COOKIE, cookie(parts, &id, LIFETIME.as_secs()))];
    Ok((headers, report(admin, &user, parts)).into_response())
}

pub(super) fn too_many_failures(wait: Duration) -> Response {
    let seconds = wait.as_secs() + u64::from(wait.subsec_nanos() > 0);
    let message = format!(
        "cannot log in: too many logins from this address have failed; try again in {}",
        counted(seconds, "second", "seconds")
    );
    let error = AdminError::new(StatusCode::TOO_MANY_REQUESTS, message);
    ([(RETRY_AFTER, seconds.to_string())], error).into_response()
}

/// A login sends the secret key as HTTP Basic does, so it needs TLS where Basic is disabled.
pub(super) fn require_private_login(admin: &Admin, parts: &Parts) -> Result<(), AdminError> {
    if admin.access.basic_auth || client(parts).secure {
        return Ok(());
    }
    Err(forbidden(
        "cannot log in without TLS, because admin.basic_auth is false: open the \
         console with https://",
    ))
}

/// Does not look up the key, so that it works during a metadata outage.
async fn log_out(State(admin): State<Arc<Admin>>, parts: Parts) -> Result<Response, AdminError> {
    let (id, session) = find(&admin, &parts)?;
    audit::claim(&parts, &session.access_key);
    audit::verified(&parts, &session.caller);
    admin.sessions.close(id);
    let headers = [(SET_COOKIE, cookie(&parts, "", 0))];
    Ok((StatusCode::NO_CONTENT, headers).into_response())
}

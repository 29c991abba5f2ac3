//! Authentication and authorization of admin requests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::{FromRequest as _, Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use enfilade_gateway::identity::{Credential, IdentityError};
use enfilade_gateway::ingress::{Exposure, is_loopback};
use enfilade_host::settings::access::MetricsAccess;
use enfilade_host::transport::PEER_USER;
use enfilade_iam::{Caller, Decision};
use enfilade_meta::env::Env;
use http::request::Parts;
use hyper::header::{AUTHORIZATION, HOST, HeaderValue, ORIGIN, WWW_AUTHENTICATE};
use hyper::{Method, StatusCode};
use subtle::ConstantTimeEq as _;
use tokio::time::timeout;

use super::console::protect;
use super::console::session::{CSRF_HEADER, User};
use super::error::AdminError;
use super::extract::{RawBody, is_import};
use super::identity::{now_s, time_context};
use super::routes::{Admin, PREFIX};
use super::table::{Access, ROUTES};
use super::{audit, conceal};
use crate::server::{Client, FromPeer};
use crate::signature::{CHALLENGE, Message, SESSION_TOKEN, STALE, Signature};

/// The ARN of a resource is this prefix and the first segment of its routes.
pub(super) const RESOURCE_PREFIX: &str = "arn:enfilade:admin:::";

/// The resources that an import of identities writes.
const IMPORTED: [&str; 4] = ["keys", "policies", "user-groups", "users"];

/// The other resources whose `admin:Write` yields credentials or permissions.
const EMPOWERING: [&str; 6] = [
    "export",
    "keyring",
    "oidc-providers",
    "roles",
    "security",
    "token",
];

/// The time allowed for reading the current identities.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// The time allowed for the body of a request whose credentials have not been verified yet.
pub(super) const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// The access that a request needs.
enum Route {
    /// A path below `/admin/v1/`.
    Api(String),
    /// `metrics` or `health`.
    Probe(&'static str),
}

impl Route {
    /// Returns `None` for a path whose handler decides on its own.
    fn of(path: &str) -> Option<Self> {
        if let Some(route) = path
            .strip_prefix(PREFIX)
            .and_then(|route| route.strip_prefix('/'))
        {
            return Some(Self::Api(route.to_owned()));
        }
        match path.split('/').nth(1)? {
            "metrics" | "prometheus" => Some(Self::Probe("metrics")),
            "health" => Some(Self::Probe("health")),
            _ => None,
        }
    }

    /// The access that the request needs, and the name of its resource.
    fn permission(&self, method: &Method) -> (Access, &str) {
        let resource = match self {
            Self::Probe(name) => return (Access::Read, name),
            Self::Api(route) => route.split('/').next().unwrap_or_default(),
        };
        (Access::of(method, resource), resource)
    }

    /// Whether the cluster token opens the path.
    fn admits_peers(&self) -> bool {
        let mut open = ROUTES.iter().filter(|route| route.admits_peers);
        matches!(self, Self::Api(path) if open.any(|route| route.path[1..] == *path))
    }
}

/// Why a request is not admitted.
enum Refusal {
    /// The signature answers no current challenge. The client should sign again.
    Stale,
    Error(AdminError),
}

impl From<AdminError> for Refusal {
    fn from(error: AdminError) -> Self {
        Self::Error(error)
    }
}

/// Applies the rule for plaintext. Requests between processes follow the mode of mutual TLS.
fn check_encryption(admin: &Admin, route: Option<&Route>, parts: &Parts) -> Result<(), AdminError> {
    let client = Client::of(parts);
    let is_from_peer = |route| {
        let login = header(parts, AUTHORIZATION.as_str()).and_then(basic_credentials);
        login.is_some_and(|(user, password)| is_peer(admin, route, parts, &user, &password))
    };
    let is_health = matches!(route, Some(Route::Probe("health")));
    if client.secure || is_health || route.is_some_and(is_from_peer) {
        return Ok(());
    }
    let (request, now_ms) = ((client.peer, Exposure::Admin), || admin.clock.wall_ms());
    let admitted = admin
        .security
        .ingress
        .admit(request, &parts.headers, now_ms);
    admitted.map_err(AdminError::bad_request)
}

fn needs_credentials(admin: &Admin, route: &Route, parts: &Parts) -> bool {
    let peer = Client::of(parts).peer;
    match (route, admin.access.metrics) {
        (Route::Api(_), _) => true,
        (Route::Probe("health"), _) => !admin.access.open_health,
        (Route::Probe(_), MetricsAccess::Nobody) => true,
        (Route::Probe(_), MetricsAccess::Anyone) => false,
        // A scraper with credentials does not depend on the cluster staying open.
        _ if parts.headers.contains_key(AUTHORIZATION) => !is_loopback(peer),
        _ => {
            let (ingress, now_ms) = (&admin.security.ingress, || admin.clock.wall_ms());
            (ingress.admit((peer, Exposure::Metrics), &parts.headers, now_ms)).is_err()
        }
    }
}

/// Rejects requests in plaintext, then those without valid credentials, then those that the
/// caller's policies do not allow, then those that are neither GET nor POST. The checks apply to
/// unknown paths too.
pub(super) async fn authenticate(
    State(admin): State<Arc<Admin>>,
    request: Request,
    next: Next,
) -> Response {
    let (parts, body) = request.into_parts();
    let route = Route::of(parts.uri.path());
    if let Err(error) = check_encryption(&admin, route.as_ref(), &parts) {
        return error.into_response();
    }
    let route = route.filter(|route| needs_credentials(&admin, route, &parts));
    let request = Request::from_parts(parts, body);
    let Some(route) = route else {
        return next.run(request).await;
    };
    let from_console = request.headers().contains_key(CSRF_HEADER);
    let _turn = match is_import(request.uri()) {
        true => Some(admin.identity_import.lock().await),
        false => None,
    };
    let request = match admit(&admin, &route, request).await {
        Ok(request) => request,
        // Without a challenge, which would open the browser's own login dialog.
        Err(Refusal::Error(error)) if from_console => return protect(error.into_response()),
        Err(refusal) => return refuse(&admin, refusal),
    };
    if matches!(route, Route::Api(_)) && !matches!(*request.method(), Method::GET | Method::POST) {
        let message = "method not allowed: the admin API accepts only GET and POST";
        return AdminError::new(StatusCode::METHOD_NOT_ALLOWED, message).into_response();
    }
    let (parts, body) = request.into_parts();
    let hidden = conceal::fields(&parts, route.permission(&parts.method).1);
    let response = next.run(Request::from_parts(parts, body)).await;
    let response = conceal::apply(response, hidden).await;
    if from_console {
        return protect(response);
    }
    response
}

async fn admit(admin: &Admin, route: &Route, request: Request) -> Result<Request, Refusal> {
    let (mut parts, mut body) = request.into_parts();
    let authorization = header(&parts, AUTHORIZATION.as_str()).unwrap_or_default();
    let caller = if parts.headers.contains_key(CSRF_HEADER) {
        User::of(admin, &parts).await?.credential.caller
    } else if let Some(signature) = Signature::parse(authorization) {
        // Read first: refusing with an unread body would close the connection under the retry.
        let bytes = read_body(&parts, body).await?;
        if !admin.replays.is_fresh(&signature) {
            return Err(Refusal::Stale);
        }
        let credential = credential(admin, route, &parts, &signature.access_key).await?;
        let target = parts
            .uri
            .path_and_query()
            .map_or("", |target| target.as_str());
        let message = Message {
            method: &parts.method,
            target,
            body: &bytes,
        };
        let token = header(&parts, SESSION_TOKEN);
        let is_right = credential.has_secret(|secret| signature.covers(secret, token, &message));
        judge(admin, &parts, Some(&signature.access_key), is_right).await?;
        if !admin.replays.consume(&signature) {
            return Err(Refusal::Stale);
        }
        body = bytes.into();
        credential.caller
    } else if let Some((user, password)) = basic_credentials(authorization) {
        if is_peer(admin, route, &parts, &user, &password) {
            audit::omit(&parts);
            return Ok(Request::from_parts(parts, body));
        }
        if !admin.access.basic_auth {
            let message = "HTTP Basic is disabled: sign the request, as the enfilade command does";
            return Err(unauthorized(message).into());
        }
        // A browser adds the credentials that it has cached to the requests of any page.
        if is_cross_origin(&parts) {
            let message = "HTTP Basic is refused for requests from other sites: use the console, \
                           or remove the Origin header";
            return Err(AdminError::new(StatusCode::FORBIDDEN, message).into());
        }
        let credential = credential(admin, route, &parts, &user).await?;
        let is_right = credential.has_secret(|it| it.as_bytes().ct_eq(password.as_bytes()).into());
        judge(admin, &parts, Some(&user), is_right).await?;
        credential.caller
    } else {
        let message = "authentication required: sign the request, or use HTTP Basic if enabled";
        return Err(unauthorized(message).into());
    };
    audit::verified(&parts, &caller);
    if audit::wants_parameters(&parts) {
        let bytes = read_body(&parts, body).await?;
        audit::note_parameters(&parts, &bytes);
        body = bytes.into();
    }
    authorize(&caller, route, &parts)?;
    parts.extensions.insert(caller);
    Ok(Request::from_parts(parts, body))
}

async fn read_body(parts: &Parts, body: Body) -> Result<Bytes, AdminError> {
    let mut request = Request::new(body);
    request.uri_mut().clone_from(&parts.uri);
    let read = timeout(BODY_TIMEOUT, RawBody::from_request(request, &())).await;
    let late = |_| AdminError::bad_request("the request body did not arrive in time");
    Ok(read.map_err(late)??.0)
}

/// Reveals whether the secret of a known key was right, at the pace that earlier failures allow.
pub(super) async fn judge(
    admin: &Admin,
    parts: &Parts,
    key: Option<&str>,
    is_right: bool,
) -> Result<(), AdminError> {
    let peer = parts.extensions.get::<Client>().and_then(|it| it.peer);
    let proof = parts.extensions.get().cloned().unwrap_or_default();
    let clock = &*admin.clock;
    let paced = admin.throttle.pace(clock, &proof, (peer, key), !is_right);
    let text = "too many requests from this address have failed authentication; correct their \
                credentials, and retry";
    let limited = |_| AdminError::new(StatusCode::TOO_MANY_REQUESTS, text);
    paced.await.map_err(limited)?;
    is_right.then_some(()).ok_or_else(wrong_credentials)
}

/// Whether a web page of another host or port made the request.
fn is_cross_origin(parts: &Parts) -> bool {
    let text = |name| parts.headers.get(name)?.to_str().ok();
    let page = text(ORIGIN).and_then(|origin| origin.split_once("://"));
    let same = page.is_some_and(|(_, host)| Some(host) == text(HOST));
    parts.headers.contains_key(ORIGIN) && !same
}

fn is_peer(admin: &Admin, route: &Route, parts: &Parts, user: &str, password: &str) -> bool {
    route.admits_peers()
        && user == PEER_USER
        && admin
            .transport
            .admits(password, parts.extensions.get::<FromPeer>().is_some())
}

/// Finds the holder of the access key that a request names.
async fn credential(
    admin: &Admin,
    route: &Route,
    parts: &Parts,
    access_key: &str,
) -> Result<Credential, AdminError> {
    // Monitoring matters most during an outage, so probes make do with the last known users.
    let may_be_stale = matches!(route, Route::Probe(_));
    let token = header(parts, SESSION_TOKEN);
    audit::claim(parts, audit::UNKNOWN_KEY);
    let found = look_up(admin, access_key, token, may_be_stale).await;
    if found
        .as_ref()
        .is_err_and(|it| it.status == StatusCode::UNAUTHORIZED)
        && let Err(error) = judge(admin, parts, None, false).await
        && error.status != StatusCode::UNAUTHORIZED
    {
        return Err(error);
    }
    let credential = found?;
    audit::claim(parts, access_key);
    Ok(credential)
}

/// Finds the holder of an access key. The root user needs no metadata service.
pub(super) async fn look_up(
    admin: &Admin,
    access_key: &str,
    token: Option<&str>,
    may_be_stale: bool,
) -> Result<Credential, AdminError> {
    let root = admin.transport.root();
    if root.has(access_key) && token.is_none() {
        return Ok(root.credential());
    }
    let Ok(cache) = admin.documents() else {
        return Err(unauthorized(
            "the user or password is wrong: only the root credentials work during startup",
        ));
    };
    let documents = match timeout(LOOKUP_TIMEOUT, cache.refresh()).await {
        Ok(Ok(documents)) => documents,
        _ if may_be_stale => cache.current(),
        _ => {
            return Err(AdminError::unavailable(
                "cannot look up the access key: the metadata service does not respond; only the \
                 root credentials work without it",
            ));
        }
    };
    let found = admin
        .identities
        .resolve(&documents, access_key, token, now_s(&Env::real()));
    found.map_err(|error| match error {
        IdentityError::UnknownKey => wrong_credentials(),
        IdentityError::Unavailable(_) => AdminError::unavailable(error),
        _ => unauthorized(error),
    })
}

/// The values of the condition keys for a request.
pub(super) fn condition_keys(parts: &Parts) -> BTreeMap<String, Vec<String>> {
    let client = parts.extensions.get::<Client>();
    let keys = [
        (
            "aws:sourceip",
            client
                .and_then(|client| client.peer)
                .map(|peer| peer.to_string()),
        ),
        (
            "aws:securetransport",
            Some(client.is_some_and(|client| client.secure).to_string()),
        ),
        (
            "aws:useragent",
            header(parts, "user-agent").map(str::to_owned),
        ),
        ("aws:referer", header(parts, "referer").map(str::to_owned)),
    ];
    let mut context = time_context(&Env::real());
    context.extend(keys.map(|(key, value)| (key.to_owned(), Vec::from_iter(value))));
    context
}

/// Whether the caller may perform `action` on at least one resource.
pub(super) fn allows_any(caller: &Caller, action: &str, parts: &Parts) -> bool {
    let context = &condition_keys(parts);
    let readable = ROUTES.iter().filter(|route| route.access == Access::Read);
    readable.map(|route| route.resource()).any(|name| {
        let request = enfilade_iam::Request {
            action,
            resource: &format!("{RESOURCE_PREFIX}{name}"),
            context,
        };
        caller.evaluate(&request).is_allowed()
    })
}

fn authorize(caller: &Caller, route: &Route, parts: &Parts) -> Result<(), AdminError> {
    let (access, name) = route.permission(&parts.method);
    authorize_on(caller, access, name, parts)?;
    if is_import(&parts.uri) {
        for name in IMPORTED {
            authorize_on(caller, Access::Write, name, parts)?;
        }
    }
    Ok(())
}

fn authorize_on(
    caller: &Caller,
    access: Access,
    name: &str,
    parts: &Parts,
) -> Result<(), AdminError> {
    let empowers =
        access == Access::Write && IMPORTED.iter().chain(&EMPOWERING).any(|it| *it == name);
    let Some(action) = access.action() else {
        return Ok(());
    };
    let resource = &format!("{RESOURCE_PREFIX}{name}");
    let context = &condition_keys(parts);
    let cause = match caller.evaluate(&enfilade_iam::Request {
        action,
        resource,
        context,
    }) {
        Decision::Allow(_) if empowers && caller.has_limited_key() => {
            "a key with an expiry or a policy could escape its limits with it; use a key without"
                .to_owned()
        }
        Decision::Allow(_) => return Ok(()),
        Decision::Deny(statement) => format!("it is denied by {statement}"),
        Decision::Default if caller.has_limited_key() => {
            "the user's policies or the access key's own do not allow it".to_owned()
        }
        Decision::Default => "no policy allows it; see `enfilade policy attach`".to_owned(),
    };
    let message = format!(
        "access denied: {} needs {action} on {resource}: {cause}",
        caller.arn()
    );
    Err(AdminError::new(StatusCode::FORBIDDEN, message))
}

fn refuse(admin: &Admin, refusal: Refusal) -> Response {
    let mut response = match refusal {
        Refusal::Error(error) => error.into_response(),
        Refusal::Stale => {
            let message = "the signature is stale or already used: sign the new challenge";
            ([(STALE, "true")], unauthorized(message)).into_response()
        }
    };
    if response.status() == StatusCode::UNAUTHORIZED {
        let headers = response.headers_mut();
        if let Ok(challenge) = HeaderValue::try_from(admin.replays.challenge()) {
            headers.insert(CHALLENGE, challenge);
        }
        if admin.access.basic_auth {
            headers.insert(
                WWW_AUTHENTICATE,
                HeaderValue::from_static("Basic realm=\"enfilade\""),
            );
        }
    }
    response
}

pub(super) fn unauthorized(message: impl std::fmt::Display) -> AdminError {
    AdminError::new(StatusCode::UNAUTHORIZED, message)
}

fn wrong_credentials() -> AdminError {
    unauthorized(
        "the user or password is wrong: check ENFILADE_ACCESS_KEY and ENFILADE_SECRET_KEY, or the \
         root credentials in ENFILADE_ROOT_USER and ENFILADE_ROOT_PASSWORD, or in the credentials \
         file",
    )
}

pub(super) fn header<'a>(parts: &'a Parts, name: &str) -> Option<&'a str> {
    parts.headers.get(name)?.to_str().ok()
}

/// Decodes the user and password of an HTTP Basic header.
fn basic_credentials(header: &str) -> Option<(String, String)> {
    let (scheme, encoded) = header.split_once(' ')?;
    let bytes = base64::engine::general_purpose::STANDARD.decode(encoded.trim());
    let text = String::from_utf8(bytes.ok()?).ok()?;
    let (user, password) = text.split_once(':')?;
    let basic = scheme.eq_ignore_ascii_case("basic");
    basic.then(|| (user.to_owned(), password.to_owned()))
}

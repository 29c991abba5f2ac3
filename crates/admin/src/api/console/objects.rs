//! The console's access to buckets and objects, always with the credentials of its user.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::{get, post};
use enfilade_gateway::{Gateway, bucket_account};
use enfilade_meta::connections::Call;
use http::header::{CONTENT_DISPOSITION, CONTENT_SECURITY_POLICY, CONTENT_TYPE};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use http_body_util::BodyExt as _;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::session::{User, client, host};
use crate::api::audit;
use crate::api::auth::condition_keys;
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json};
use crate::api::identity::bucket_policy;
use crate::api::routes::{Admin, Routes, Starting};
use crate::console::s3_request::{Resource, encode};
use crate::health::FACTS_TIMEOUT;

/// The request headers that reach the gateway, besides `x-amz-*`.
const REQUEST_HEADERS: [&str; 9] = [
    "content-length",
    "content-md5",
    "content-type",
    "if-match",
    "if-none-match",
    "if-range",
    "if-unmodified-since",
    "range",
    "user-agent",
];

/// The `x-amz-*` request headers that only the signer sets.
const SIGNER_HEADERS: [&str; 3] = ["x-amz-content-sha256", "x-amz-date", "x-amz-security-token"];

/// The response headers that reach the browser, besides `x-amz-*`.
const RESPONSE_HEADERS: [&str; 5] = [
    "accept-ranges",
    "content-length",
    "content-range",
    "etag",
    "last-modified",
];

/// The longest lifetime of a presigned URL, as in S3.
const SHARE_MAX_S: u64 = 7 * 24 * 60 * 60;

/// The most actions that one request may ask about.
const ACTIONS_MAX: usize = 32;

pub(super) fn routes() -> Routes {
    let s3 = get(forward).put(forward).post(forward).delete(forward);
    Routes::new()
        .route("/console/api/s3", s3)
        .route("/console/api/share", post(share))
        .route("/console/api/allowed", post(allowed))
}

/// This process's gateway, if the connection may use it.
pub(super) fn gateway(admin: &Admin, parts: &Parts) -> Result<Arc<Gateway>, AdminError> {
    if admin.security.ingress.rules().is_s3_https_only && !client(parts).secure {
        let message = "the S3 gateway accepts only TLS: open the console with https://";
        return Err(AdminError::new(StatusCode::FORBIDDEN, message));
    }
    match admin.gateway.get().and_then(Weak::upgrade) {
        Some(gateway) => Ok(gateway),
        None if admin.ready.get().is_none() => Err(Starting.into()),
        None => Err(AdminError::new(
            StatusCode::NOT_IMPLEMENTED,
            "this process runs no S3 gateway: to work with objects, open the console of a process \
             that has the gateway role",
        )),
    }
}

/// Signs a request with the user's key and streams it through the gateway, which authorizes it.
async fn forward(
    State(admin): State<Arc<Admin>>,
    request: Request,
) -> Result<Response, AdminError> {
    let (parts, body) = request.into_parts();
    let invalid =
        |error: anyhow::Error| AdminError::bad_request(error.context("invalid S3 request"));
    let resource = Resource::parse(parts.uri.query().unwrap_or_default()).map_err(invalid)?;
    let download = resource
        .object_key()
        .filter(|_| parts.method == Method::GET);
    let user = match download {
        Some(_) => User::of_download(&admin, &parts).await?,
        None => User::of(&admin, &parts).await?,
    };
    let gateway = gateway(&admin, &parts)?;
    let request = Request::builder()
        .method(parts.method.clone())
        .uri(resource.target().map_err(invalid)?);
    let mut request = request.body(body).map_err(AdminError::bad_request)?;
    *request.headers_mut() = select(&parts.headers, &REQUEST_HEADERS);
    user.signer().sign(&mut request).map_err(invalid)?;
    let sent = admin
        .s3_proxy
        .send(&gateway, user.principal(), client(&parts), request)
        .await;
    let (answer, body) = sent
        .map_err(|error| AdminError::unavailable(error.context("the S3 request failed")))?
        .into_parts();
    audit::omit(&parts);
    // The request is in flight until its response body is dropped.
    let call = parts.extensions.get::<Call>().cloned();
    let mut response = Response::new(Body::new(body.map_err(move |error| {
        let _held = &call;
        error
    })));
    *response.status_mut() = answer.status;
    *response.headers_mut() = inert_headers(&answer.headers, download);
    Ok(response)
}

/// Copies the headers in `names`, and the `x-amz-*` headers that are not part of a signature.
fn select(headers: &HeaderMap, names: &[&str]) -> HeaderMap {
    let selected = headers.iter().filter(|(name, _)| {
        let name = name.as_str();
        names.contains(&name) || (name.starts_with("x-amz-") && !SIGNER_HEADERS.contains(&name))
    });
    selected
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}

/// Response headers with which a browser saves the body, and never displays or runs it.
fn inert_headers(answer: &HeaderMap, key: Option<&str>) -> HeaderMap {
    let mut headers = select(answer, &RESPONSE_HEADERS);
    if let Some(stored) = answer.get(CONTENT_TYPE) {
        headers.insert("x-enfilade-content-type", stored.clone());
    }
    let name = key.and_then(|key| key.rsplit('/').find(|part| !part.is_empty()));
    let named = name.map(|name| format!("attachment; filename*=UTF-8''{}", encode(name)));
    let named = named.and_then(|value| HeaderValue::try_from(value).ok());
    let fixed = HeaderValue::from_static;
    headers.insert(CONTENT_DISPOSITION, named.unwrap_or(fixed("attachment")));
    headers.insert(CONTENT_TYPE, fixed("application/octet-stream"));
    let policy = fixed("sandbox; default-src 'none'; frame-ancestors 'none'");
    headers.insert(CONTENT_SECURITY_POLICY, policy);
    headers
}

#[derive(Deserialize)]
struct Share {
    bucket: String,
    key: String,
    version_id: Option<String>,
    expires_s: u64,
}

#[derive(Serialize)]
struct Link {
    url: String,
    expires_in_s: u64,
}

/// Presigns a download from the S3 port. The gateway authorizes each use of the link.
async fn share(
    State(admin): State<Arc<Admin>>,
    user: User,
    parts: Parts,
    Json(share): Json<Share>,
) -> Reply<Link> {
    gateway(&admin, &parts)?;
    let invalid =
        |error: anyhow::Error| AdminError::bad_request(error.context("cannot share the object"));
    if !(1..=SHARE_MAX_S).contains(&share.expires_s) {
        let cause = anyhow::anyhow!("expires_s must be between 1 and {SHARE_MAX_S} (seven days)");
        return Err(invalid(cause));
    }
    // Browsers share cookies between the ports of a host, so the object must not run there either.
    let disposition = "response-content-disposition".to_owned();
    let mut parameters = vec![(disposition, "attachment".to_owned())];
    parameters.extend(share.version_id.map(|id| ("versionId".to_owned(), id)));
    let resource = Resource {
        bucket: Some(share.bucket),
        key: Some(share.key),
        parameters,
    };
    let listener = *admin.s3.get().ok_or(Starting)?;
    let tls = admin.security.ingress.suggests_https(client(&parts).secure);
    let endpoint = endpoint(listener, tls, &parts);
    let url = endpoint + &resource.target().map_err(invalid)?;
    // A link ends with the credentials that signed it.
    let validity_s = user.validity_s(&admin)?.unwrap_or(u64::MAX);
    let expires_in_s = share.expires_s.min(validity_s);
    let lifetime = Duration::from_secs(expires_in_s);
    Ok(Json(Link {
        url: user.signer().presign(&url, lifetime).map_err(invalid)?,
        expires_in_s,
    }))
}

/// The URL of the S3 port. It has the browser's name for this host if the listener has no address
/// of its own, or if a certificate must match the name.
fn endpoint(listener: SocketAddr, tls: bool, parts: &Parts) -> String {
    let name = match (host(parts), listener.ip()) {
        (Some(host), ip) if tls || ip.is_unspecified() => host.host().to_owned(),
        (_, IpAddr::V4(ip)) => ip.to_string(),
        (_, IpAddr::V6(ip)) => format!("[{ip}]"),
    };
    let scheme = if tls { "https" } else { "http" };
    // Clients omit a default port from the Host header, which the signature covers.
    match (tls, listener.port()) {
        (true, 443) | (false, 80) => format!("{scheme}://{name}"),
        (_, port) => format!("{scheme}://{name}:{port}"),
    }
}

#[derive(Deserialize)]
struct Question {
    bucket: Option<String>,
    key: Option<String>,
    actions: Vec<String>,
}

#[derive(Serialize)]
struct Allowed {
    allowed: Vec<String>,
}

/// Selects the actions that the user's and the bucket's policies allow. The console only disables
/// controls by it: the gateway decides each request, and also considers ACLs and tags.
async fn allowed(
    user: User,
    cluster: Cluster,
    parts: Parts,
    Json(question): Json<Question>,
) -> Reply<Allowed> {
    let mut allowed = question.actions;
    if allowed.len() > ACTIONS_MAX {
        let message = format!("too many actions: ask about at most {ACTIONS_MAX} at a time");
        return Err(AdminError::bad_request(message));
    }
    let name = question.bucket.as_deref().unwrap_or("*");
    let resource = &match question.key {
        Some(key) => format!("arn:aws:s3:::{name}/{key}"),
        None => format!("arn:aws:s3:::{name}"),
    };
    let view = timeout(FACTS_TIMEOUT, cluster.view()).await??;
    let (caller, context) = (&user.credential.caller, &condition_keys(&parts));
    let documents = cluster.documents().await?;
    let (account, policy) = match view.buckets.get(name) {
        Some(bucket) => (bucket_account(bucket), bucket_policy(&documents, bucket)?),
        None => (caller.account(), None),
    };
    allowed.retain(|action| {
        let request = enfilade_iam::Request {
            action,
            resource,
            context,
        };
        enfilade_iam::decide(Some(caller), &request, account, policy.as_ref(), false).is_allowed()
    });
    Ok(Json(Allowed { allowed }))
}

//! Pins the HTTP behaviour that clients rely on, against a process without a metadata service.

mod activity;
mod capacity;
mod classes;
mod console;
mod directory;
mod floor;
mod identity;
mod identity_import;
mod inline;
mod join;
mod mistakes;
mod openapi;
mod plaintext;
mod unreadable;

use std::sync::Arc;

use async_trait::async_trait;
use base64::Engine as _;
use bytes::Bytes;
use enfilade_host::credentials::{RootCredentials, Token};
use enfilade_host::run_file::ProcessState;
use enfilade_host::security::{Overrides, Security};
use enfilade_host::settings::access::{AdminAccess, MetricsAccess};
use enfilade_host::transport::Transport;
use enfilade_meta::env::Env;
use enfilade_meta::testing::pace;
use enfilade_placement::DriveId;
use http_body_util::Full;
use hyper::service::Service as _;
use hyper::{HeaderMap, Request};
use hyper_util::service::TowerToHyperService;
use prometheus::Registry;
use serde_json::Value;

use super::routes::{Admin, router};
use crate::client::AdminClient;
use crate::server::{AdminServer, bind};
use crate::{EnclosureError, Enclosures, model};

/// Echoes `stop` requests, and fails the others in a different way each.
struct FakeEnclosures;

#[async_trait]
impl Enclosures for FakeEnclosures {
    fn processes(&self) -> Vec<model::Process> {
        Vec::new()
    }

    async fn start(&self, id: u32) -> Result<model::EnclosureResponse, EnclosureError> {
        Err(match id {
            1 => EnclosureError::Conflict("already running".to_owned()),
            2 => EnclosureError::Failed(anyhow::anyhow!("cause").context("spawn failed")),
            _ => EnclosureError::NotFound(id),
        })
    }

    async fn stop(
        &self,
        id: u32,
        how: model::StopEnclosure,
    ) -> Result<model::EnclosureResponse, EnclosureError> {
        let state = match how.kill {
            true => ProcessState::Exited,
            false => ProcessState::Stopped,
        };
        Ok(model::EnclosureResponse {
            id,
            state,
            pid: None,
        })
    }

    async fn add(
        &self,
        _: model::AddEnclosure,
    ) -> Result<model::EnclosureResponse, EnclosureError> {
        Err(EnclosureError::Unsupported("not supervised".to_owned()))
    }

    async fn forget(&self, _: u32) -> Result<(), EnclosureError> {
        Ok(())
    }
}

struct Received {
    status: u16,
    headers: HeaderMap,
    body: Bytes,
}

impl Received {
    fn json(&self) -> Value {
        assert_eq!(self.headers["content-type"], "application/json");
        serde_json::from_slice(&self.body).unwrap()
    }

    /// The status code of a response that must be a JSON error.
    fn error(&self) -> u16 {
        assert!(self.json()["error"].is_string(), "{:?}", self.body);
        self.status
    }
}

fn starting() -> Arc<Admin> {
    starting_with(AdminAccess::default())
}

fn starting_with(access: AdminAccess) -> Arc<Admin> {
    with_transport(Transport::ephemeral(Token::generate(&Env::real())), access)
}

fn with_transport(transport: Transport, access: AdminAccess) -> Arc<Admin> {
    let (registry, cluster) = (Registry::new(), transport.token().cluster);
    let overrides = Overrides {
        access,
        ..Overrides::default()
    };
    let security = Security::open((None, false), cluster, overrides, &registry).unwrap();
    Admin::new(transport, security, registry)
}

fn with_enclosures() -> Arc<Admin> {
    let admin = starting();
    assert!(admin.enclosures.set(Arc::new(FakeEnclosures)).is_ok());
    admin
}

/// Sends a request such as `GET /health`, without a content type.
async fn send(
    admin: &Arc<Admin>,
    credentials: Option<&RootCredentials>,
    line: &str,
    body: &str,
) -> Received {
    let (method, path) = line.split_once(' ').unwrap();
    let mut request = Request::builder().method(method).uri(path);
    if let Some(RootCredentials { user, password }) = credentials {
        let pair = base64::engine::general_purpose::STANDARD.encode(format!("{user}:{password}"));
        request = request.header("authorization", format!("Basic {pair}"));
    }
    call(admin, request, body).await
}

async fn call(admin: &Arc<Admin>, request: http::request::Builder, body: &str) -> Received {
    let mut request = request
        .body(Full::new(Bytes::from(body.to_owned())))
        .unwrap();
    request
        .extensions_mut()
        .get_or_insert(crate::server::Client {
            peer: Some([127, 0, 0, 1].into()),
            secure: false,
        });
    let (method, uri) = (request.method().clone(), request.uri().clone());
    let service = TowerToHyperService::new(router(Arc::clone(admin)));
    let (parts, content) = service.call(request).await.unwrap().into_parts();
    let response = Received {
        status: parts.status.as_u16(),
        headers: parts.headers,
        body: axum::body::to_bytes(content, usize::MAX).await.unwrap(),
    };
    openapi::check_exchange(method.as_str(), uri.path(), body, &response);
    response
}

/// Sends a request such as `GET status` below `/admin/v1/`, with the root credentials.
async fn as_root(admin: &Arc<Admin>, line: &str, body: &str) -> Received {
    let line = line.replacen(' ', " /admin/v1/", 1);
    send(
        admin,
        Some(&admin.transport.root_credentials()),
        &line,
        body,
    )
    .await
}

#[tokio::test(start_paused = true)]
async fn health_and_metrics_need_no_credentials() {
    let admin = starting();
    for (line, status, text) in [
        ("GET /health", 503, "starting\n"),
        ("GET /health/ready", 503, "starting\n"),
        ("GET /health/started", 503, "starting\n"),
        ("GET /health/live", 200, "live\n"),
        ("POST /health/live", 200, "live\n"),
        ("GET /metrics", 200, "enfilade_admin_ready 0"),
    ] {
        let response = send(&admin, None, line, "").await;
        assert_eq!(response.status, status, "{line}");
        assert!(
            String::from_utf8_lossy(&response.body).contains(text),
            "{line}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn authentication_comes_before_routing() {
    let (admin, wrong) = (starting(), RootCredentials::generate(&Env::real()));
    for line in [
        "GET /admin/v1/token",
        "GET /admin/v1/unknown",
        "GET /admin/v1/",
        "POST /admin/v1/token",
        "DELETE /admin/v1/token",
        "POST /admin/v1/drives/x/fail",
    ] {
        for credentials in [None, Some(&wrong)] {
            let response = send(&admin, credentials, line, "").await;
            assert_eq!(response.error(), 401, "{line}");
            assert_eq!(
                response.headers["www-authenticate"],
                "Basic realm=\"enfilade\""
            );
        }
    }
    for line in [
        "GET /",
        "GET /admin/v1",
        "GET /admin/v1token",
        "GET /health/unknown",
    ] {
        assert_eq!(send(&admin, None, line, "").await.error(), 404, "{line}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_cluster_token_opens_only_internal_routes() {
    let admin = starting();
    for (line, status) in [
        ("GET /admin/v1/backups", 200),
        ("POST /admin/v1/local", 503),
        ("GET /admin/v1/token", 401),
        ("POST /admin/v1/export", 401),
    ] {
        let response = send(&admin, Some(&admin.transport.credentials()), line, "").await;
        assert_eq!(response.status, status, "{line}");
    }
}

#[tokio::test(start_paused = true)]
async fn errors_are_json_and_keep_their_status_codes() {
    let admin = with_enclosures();
    for (line, status) in [
        ("GET unknown", 404),
        ("GET token/", 404),
        ("POST token", 404),
        ("GET moves/pause", 404),
        ("DELETE token", 405),
        ("PUT unknown", 405),
        ("POST enclosures/x/start", 400),
        ("POST enclosures/%ff/stop", 400),
        ("POST drives/x/replace", 400),
        ("POST enclosures/x/drain", 404),
        ("POST drives/x/fail", 404),
        ("POST chains/x/close", 404),
        ("POST enclosures/1/start", 409),
        ("POST enclosures/2/start", 500),
        ("POST enclosures/3/start", 404),
        ("POST enclosures", 501),
        ("POST birth", 409),
    ] {
        assert_eq!(as_root(&admin, line, "").await.error(), status, "{line}");
    }
    let failed = as_root(&admin, "POST enclosures/2/start", "").await;
    assert_eq!(failed.json()["error"], "spawn failed: cause");
}

#[tokio::test(start_paused = true)]
async fn bodies_default_when_empty_need_no_content_type_and_are_limited() {
    let (admin, line) = (with_enclosures(), "POST enclosures/7/stop");
    let empty = as_root(&admin, line, "").await.json();
    assert_eq!(empty["id"], 7);
    assert_eq!(empty["state"], "stopped");
    let mut largest = r#"{"kill":true}"#.to_owned();
    largest.push_str(&" ".repeat(64 * 1024 - largest.len()));
    assert_eq!(
        as_root(&admin, line, &largest).await.json()["state"],
        "exited"
    );
    for invalid in ["{", r#"{"unknown":1}"#, &format!("{largest} ")] {
        assert_eq!(as_root(&admin, line, invalid).await.error(), 400);
    }
}

#[tokio::test(start_paused = true)]
async fn every_cluster_route_is_unavailable_while_the_process_starts() {
    let admin = starting();
    let reads = "topology enclosures drives moves settings volumes buckets buckets/b/usage groups \
                 ledger upgrade restore";
    let writes = "buckets/b buckets/b/extents buckets/b/gone groups groups/1/move groups/1/split \
                  local export restore/newer restore/finish settings upgrade/finish plan/add \
                  plan/drain plan/fail plan/remove moves/pause moves/resume moves/cancel \
                  moves/drain drives/ID/drain drives/ID/fail drives/ID/remove drives/ID/replace \
                  enclosures enclosures/1/start enclosures/1/stop enclosures/1/drain \
                  enclosures/1/out enclosures/1/maintenance enclosures/1/remove chains/1/close \
                  chains/1/open";
    for (method, routes) in [("GET", reads), ("POST", writes)] {
        for route in routes
            .replace("ID", &DriveId::new(7).to_string())
            .split(' ')
        {
            let response = as_root(&admin, &format!("{method} {route}"), "").await;
            assert_eq!(response.error(), 503, "{method} {route}");
        }
    }
    let status = as_root(&admin, "GET status", "").await;
    assert_eq!(status.status, 200);
    assert_eq!(status.json()["healthy"], false);
}

#[tokio::test(start_paused = true)]
async fn the_client_reaches_the_router_through_the_server() {
    pace();
    let admin = starting();
    let listener = bind("the admin API", ([127, 0, 0, 1], 0).into())
        .await
        .unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let server = AdminServer::start(listener, Arc::clone(&admin));
    let client = AdminClient::new(
        &url,
        "",
        crate::signature::Signer::new(&admin.transport.root_credentials()),
    )
    .unwrap();
    let token: model::TokenText = client.get("token").await.unwrap();
    assert_eq!(token.token, admin.transport.token().text());
    let error = client.get::<Value>("drives").await.unwrap_err();
    assert!(error.to_string().contains("is starting"), "{error}");
    server.stop().await;
}

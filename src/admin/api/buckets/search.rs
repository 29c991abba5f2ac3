//! Search. Every authenticated principal may call it, and a gateway decides what it may see.

use std::sync::{Arc, Weak};

use axum::response::{IntoResponse as _, Response};
use axum::routing::post;
use enfilade_core::env::Env;
use enfilade_gateway::kms::Kms;
use enfilade_gateway::search::{Requester, SearchRequest};
use enfilade_gateway::{Gateway, GatewaySettings};
use enfilade_iam::Caller;
use enfilade_storage_node::client::in_process::LocalNodes;
use http::header::CONTENT_TYPE;
use http::request::Parts;
use prometheus::Registry;

use crate::api::auth::unauthorized;
use crate::api::error::AdminError;
use crate::api::extract::{Cluster, Json};
use crate::api::routes::{Routes, Starting};
use crate::server::Client;

/// The route below `/admin/v1/`.
pub(in crate::api) const ROUTE: &str = "search";

pub(in crate::api) fn routes() -> Routes {
    Routes::new().route("/search", post(search))
}

async fn search(
    cluster: Cluster,
    mut parts: Parts,
    Json(request): Json<SearchRequest>,
) -> Result<Response, AdminError> {
    cluster.require_level_2("search").await?;
    let (caller, client) = (
        parts.extensions.remove::<Caller>(),
        parts.extensions.get::<Client>(),
    );
    let requester = Requester {
        caller: caller.ok_or_else(|| unauthorized("a search requires credentials"))?,
        peer: client.and_then(|client| client.peer),
        secure: client.is_some_and(|client| client.secure),
        headers: parts.headers,
    };
    let page = gateway(&cluster).await?.search(requester, &request).await;
    let page = page.map_err(|error| AdminError::new(error.status, error.message))?;
    let (objects, next) = (page.objects.join(","), serde_json::Value::from(page.next));
    let body = format!(r#"{{"objects":[{objects}],"next":{next}}}"#);
    Ok(([(CONTENT_TYPE, "application/json")], body).into_response())
}

/// This process's gateway. A process without that role starts one at its first search, which has
/// no listener, no jobs and no access to drives.
async fn gateway(cluster: &Cluster) -> Result<Arc<Gateway>, AdminError> {
    let admin = &cluster.admin;
    if let Some(gateway) = admin.gateway.get().and_then(Weak::upgrade) {
        return Ok(gateway);
    }
    admin.ready.get().ok_or(Starting)?;
    let start = || async {
        let settings = GatewaySettings::new(&admin.credentials.user, &admin.credentials.password);
        let (metadata, nodes) = (Arc::clone(&cluster.metadata), LocalNodes::default());
        let (registry, kms) = (Registry::new(), Kms::embedded(admin.keyring.clone()));
        Gateway::without_listener(
            settings,
            Env::real(),
            metadata,
            Arc::new(nodes),
            &registry,
            kms,
        )
        .map(Arc::new)
    };
    let gateway = admin.search_gateway.get_or_try_init(start).await;
    gateway.cloned().map_err(AdminError::internal)
}

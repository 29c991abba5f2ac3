//! Search. Every authenticated principal may call it, and a gateway decides what it may see.

use std::sync::{Arc, Weak};

use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use enfilade_gateway::Gateway;
use enfilade_gateway::kms::Kms;
use enfilade_gateway::search::{Requester, SearchRequest};
use enfilade_host::parse;
use enfilade_iam::Caller;
use enfilade_meta::env::Env;
use enfilade_storage_node::client::in_process::LocalNodes;
use http::header::CONTENT_TYPE;
use http::request::Parts;
use prometheus::Registry;

use crate::api::auth::unauthorized;
use crate::api::error::AdminError;
use crate::api::extract::{Cluster, Json};
use crate::api::routes::Starting;
use crate::api::table::Access::Authenticated;
use crate::api::table::{Route, post};
use crate::model::buckets::search::SearchPage;
use crate::server::Client;

pub(in crate::api) fn routes() -> Vec<Route> {
    vec![
        post("/search", Authenticated, search)
            .about(
                "Finds the objects of a bucket that match an expression (`search`). It needs \
             `s3:ListBucket` for the prefix, and returns only objects for which the caller \
             has `s3:GetObject`. Send each `next` as `after` until it is `null`.",
            )
            .returns::<SearchPage>()
            .fails(
                400,
                "The expression, the prefix, the limit or the page token is invalid.",
            )
            .fails(
                503,
                "The page could not be read; repeat the request with the same token.",
            ),
    ]
}

async fn search(
    cluster: Cluster,
    mut parts: Parts,
    Json(mut request): Json<SearchRequest>,
) -> Result<Response, AdminError> {
    request.prefix = parse::prefix(&request.prefix).map_err(AdminError::bad_request)?;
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
    let gateway = gateway(&cluster).await?;
    let page = gateway.search(requester, &request).await;
    let body = page.and_then(|page| gateway.search_response(page, &request));
    let body = body.map_err(|error| AdminError::new(error.status, error.message))?;
    Ok(([(CONTENT_TYPE, "application/json")], Body::new(body)).into_response())
}

/// This process's gateway. A process without that role starts one at its first search, which has
/// no listener, no jobs and no access to drives.
pub(in crate::api) async fn gateway(cluster: &Cluster) -> Result<Arc<Gateway>, AdminError> {
    let admin = &cluster.admin;
    if let Some(gateway) = admin.gateway.get().and_then(Weak::upgrade) {
        return Ok(gateway);
    }
    admin.ready.get().ok_or(Starting)?;
    let start = || async {
        let settings = admin.gateway_settings();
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

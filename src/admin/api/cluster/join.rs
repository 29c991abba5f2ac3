//! Issues join tokens, and admits the hosts that present one.

use std::sync::Arc;

use axum::extract::{Request, State};
use enfilade_core::env::Env;
use enfilade_host::settings::MetaAddress;
use enfilade_host::transport::policy::Policy;
use enfilade_placement::{Enclosure, EnclosureState, Topology};
use futures::future::join_all;
use hyper::StatusCode;
use hyper::header::AUTHORIZATION;
use tokio::time::timeout;

use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json};
use crate::api::routes::{Admin, Routes};
use crate::api::table::Access::Write;
use crate::api::table::{Route, post};
use crate::health::{FACTS_TIMEOUT, Sources};
use crate::join::enrolment;
use crate::join::token::{JoinToken, VALID_SECONDS_DEFAULT, VALID_SECONDS_MAX};
use crate::model::join::{Admission, ChainMembers, IssuedJoinToken, JoinTokenRequest};
use crate::server::Client;
use crate::status::gather::Volumes;
use crate::status::{self, ports};

/// The ports of a host that are probed: for the admin API, metadata and data.
const PROBES_MAX: usize = 3;

pub(in crate::api) fn routes() -> Vec<Route> {
    vec![
        post("/token/join", Write, issue)
            .about(
                "Issues a join token (`cluster token join`). `enfilade join` redeems it at \
             `/join`, outside `/admin/v1`.",
            )
            .fails(409, "The cluster is embedded."),
    ]
}

/// The route outside `/admin/v1/`, which a join token authenticates.
pub(in crate::api) fn enrolment_routes() -> Routes {
    Routes::new().route(enrolment::PATH, axum::routing::post(admit))
}

async fn issue(cluster: Cluster, Json(request): Json<JoinTokenRequest>) -> Reply<IssuedJoinToken> {
    let seconds = request.valid_seconds.unwrap_or(VALID_SECONDS_DEFAULT);
    if !(1..=VALID_SECONDS_MAX).contains(&seconds) {
        return Err(AdminError::bad_request(
            "a join token must be valid for at least a second and at most seven days",
        ));
    }
    cluster.require_level_2("a join token").await?;
    let view = timeout(FACTS_TIMEOUT, cluster.view()).await??;
    let enclosures = || view.topology.enclosures.values();
    let has_ports = |one: &Enclosure| !one.shard_address.is_empty() || !one.meta_address.is_empty();
    if !cluster.admin.processes().is_empty() || !enclosures().any(has_ports) {
        return Err(AdminError::conflict(
            "other hosts cannot join an embedded cluster; grow it with `enfilade enclosure add`",
        ));
    }
    let contact = enclosures()
        .find(|one| one.state == EnclosureState::Up && !one.admin_address.is_empty())
        .ok_or_else(|| AdminError::unavailable("no enclosure is up; see `enfilade status`"))?;
    let expires_ms = Env::real().clock.wall_ms() + seconds * 1000;
    let address = contact.admin_address.clone();
    let token = JoinToken::issue(&cluster.admin.transport.token(), address, expires_ms);
    let token = token.map_err(AdminError::internal)?;
    Ok(Json(IssuedJoinToken {
        token: token.text(),
        address: token.address,
        expires_ms,
    }))
}

async fn admit(State(admin): State<Arc<Admin>>, request: Request) -> Reply<Admission> {
    let client = request.extensions().get::<Client>().copied();
    let Some(Client { peer, .. }) = client.filter(|client| client.secure) else {
        return Err(AdminError::bad_request(
            "this route accepts only TLS: use `enfilade join`",
        ));
    };
    let token = admin.transport.token();
    let header = request.headers().get(AUTHORIZATION);
    let bearer = header.and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
    let presented = bearer.unwrap_or_default().parse::<JoinToken>();
    presented
        .and_then(|presented| presented.verify(&token, Env::real().clock.wall_ms()))
        .map_err(|error| AdminError::new(StatusCode::UNAUTHORIZED, error))?;

    let probed = request.headers().get(enrolment::PROBE_HEADER);
    let probed = probed
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    let probe = async |address: &str| {
        let error = ports::exchange(address).await.err()?;
        Some(format!("{address}: {error}"))
    };
    let probes: Vec<_> = probed
        .split_whitespace()
        .take(PROBES_MAX)
        .map(probe)
        .collect();
    let unreachable = join_all(probes).await.into_iter().flatten().collect();

    let metadata = Arc::clone(admin.metadata()?);
    let cluster = Cluster { admin, metadata };
    let facts = cluster
        .facts_with(Volumes::Sums, Sources::Processes)
        .await?;
    let (view, documents) = (&facts.view, &facts.documents);
    let policy = Policy::read(documents).map_err(AdminError::internal)?;
    let progress = policy.progress(documents, &view.topology);
    // A change does not wait for a host that has not registered yet, which could thus miss it.
    if progress.phase.is_some() {
        return Err(AdminError::unavailable(
            "the cluster is changing its token or TLS mode; join when `enfilade cluster tls \
             status` shows no change in progress",
        ));
    }
    let enclosures = &view.topology.enclosures;
    let replicas = view.replicas.root.iter();
    let replicas = replicas.filter_map(|id| enclosures.get(id));
    let metadata = replicas.map(|one| MetaAddress {
        enclosure: one.id,
        address: one.meta_address.clone(),
    });
    tracing::info!(?peer, "admitted a host with a join token");
    Ok(Json(Admission {
        token: token.text(),
        root_user: cluster.admin.credentials.user.clone(),
        root_password: cluster.admin.credentials.password.clone(),
        tls: progress.mode,
        metadata: metadata.collect(),
        chains: chains(&view.topology),
        enclosures: status::build(&facts, &[]).enclosures,
        drives: status::drives::list(&facts, &[]),
        unreachable,
    }))
}

fn chains(topology: &Topology) -> ChainMembers {
    let mut cabled = Vec::from_iter(topology.enclosures.values());
    cabled.sort_by_key(|one| one.position);
    let mut chains = ChainMembers::new();
    for enclosure in cabled {
        chains
            .entry(enclosure.chain)
            .or_default()
            .push(enclosure.id);
    }
    chains
}

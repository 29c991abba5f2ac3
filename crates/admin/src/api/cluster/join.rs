//! Issues join tokens, and admits the hosts that present one.

use std::collections::BTreeMap;
use std::future::ready;
use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use enfilade_host::settings::MetaAddress;
use enfilade_host::transport::policy::Policy;
use enfilade_meta::api::document::{DocumentEdit, Documents};
use enfilade_meta::env::Env;
use enfilade_placement::{Enclosure, EnclosureState, Topology};
use futures::future::join_all;
use hyper::header::{AUTHORIZATION, HeaderValue};
use sha2::{Digest as _, Sha256};
use tokio::time::timeout;

use crate::api::auth::unauthorized;
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json, Param};
use crate::api::routes::{Admin, Routes};
use crate::api::table::Access::Write;
use crate::api::table::{Route, get, post};
use crate::health::{FACTS_TIMEOUT, Sources};
use crate::join::enrolment;
use crate::join::register::{self, Entry, USES_MAX};
use crate::join::token::{JoinToken, VALID_SECONDS_DEFAULT, VALID_SECONDS_MAX};
use crate::model::join::{
    Admission, ChainMembers, IssuedJoinToken, JoinTokenInfo, JoinTokenRequest,
};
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
        get("/token/join", Write, list).about("Lists the join tokens (`cluster token list`)."),
        post("/token/join/{id}/revoke", Write, revoke)
            .about("Revokes a join token (`cluster token revoke`)."),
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
    let view = timeout(FACTS_TIMEOUT, cluster.view()).await??;
    let uses_max = request.uses.unwrap_or(USES_MAX);
    if !(1..=USES_MAX).contains(&uses_max) {
        let text = format!("a join token must allow from 1 to {USES_MAX} uses");
        return Err(AdminError::bad_request(text));
    }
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
    let (now_ms, secret) = (Env::real().clock.wall_ms(), cluster.admin.transport.token());
    let token = |expires_ms| {
        let token = JoinToken::issue(&secret, contact.admin_address.clone(), expires_ms);
        token.map_err(AdminError::internal)
    };
    let mut expires_ms = now_ms + seconds * 1000;
    let mut register = |documents: &Documents| {
        // Two tokens differ only in their expiry.
        while register::all(documents).any(|(_, it)| it.expires_ms == expires_ms) {
            expires_ms += 1;
        }
        let token = token(expires_ms)?;
        let expired = register::all(documents).filter(|(_, it)| it.expires_ms <= now_ms);
        let expired = expired.map(|(id, _)| DocumentEdit::delete(register::key(id)));
        let entry = Entry {
            expires_ms,
            uses_max,
            hosts: BTreeMap::new(),
        };
        Ok((expired.chain([entry.edit(&token.id())]).collect(), token))
    };
    let token = cluster
        .update(|documents| ready(register(&documents)))
        .await?;
    Ok(Json(IssuedJoinToken {
        token: token.text(),
        id: token.id(),
        expires_ms: token.expires_ms,
        address: token.address,
    }))
}

fn describe((id, entry): (&str, Entry)) -> JoinTokenInfo {
    JoinTokenInfo {
        id: id.to_owned(),
        expires_ms: entry.expires_ms,
        uses: entry.uses_max,
        used_by: entry.hosts.into_values().collect(),
    }
}

async fn list(cluster: Cluster) -> Reply<Vec<JoinTokenInfo>> {
    let (documents, now_ms) = (cluster.documents().await?, Env::real().clock.wall_ms());
    let valid = register::all(&documents).filter(|(_, it)| it.expires_ms > now_ms);
    Ok(Json(valid.map(describe).collect()))
}

async fn revoke(Param(id): Param<String>, cluster: Cluster) -> Reply<JoinTokenInfo> {
    let delete = |documents: &Documents| {
        let found = register::all(documents).find(|(other, _)| *other == id);
        let text = "no join token has that id; see `enfilade cluster token list`";
        let found = found.ok_or_else(|| AdminError::not_found(text))?;
        Ok((
            vec![DocumentEdit::delete(register::key(&id))],
            describe(found),
        ))
    };
    cluster
        .update(|documents| ready(delete(&documents)))
        .await
        .map(Json)
}

pub(in crate::api) async fn revoke_all(cluster: &Cluster) -> Result<(), AdminError> {
    let delete = |documents: &Documents| {
        let keys = register::all(documents).map(|(id, _)| register::key(id));
        Ok((keys.map(DocumentEdit::delete).collect(), ()))
    };
    cluster.update(|documents| ready(delete(&documents))).await
}

/// Counts a host among the users of a registered token, or refuses it.
async fn count_use(
    cluster: &Cluster,
    id: &str,
    peer: Option<IpAddr>,
    name: Option<HeaderValue>,
) -> Result<(), AdminError> {
    let address = peer.map_or_else(String::new, |peer| peer.to_canonical().to_string());
    let name = name.as_ref().map_or(&[][..], HeaderValue::as_bytes);
    let host = hex::encode(&Sha256::digest([address.as_bytes(), b" ", name].concat())[..16]);
    let refused = |cause: &str| {
        let advice = "print a new one with `enfilade cluster token join`";
        unauthorized(format!("the join token {cause}; {advice}"))
    };
    let count = |documents: &Documents| {
        let found = register::all(documents).find(|(other, _)| *other == id);
        let (_, mut entry) = found.ok_or_else(|| refused("was revoked"))?;
        match entry.hosts.insert(host.clone(), address.clone()) {
            Some(_) => Ok((Vec::new(), ())),
            None if entry.hosts.len() > entry.uses_max as usize => Err(refused("is used up")),
            None => Ok((vec![entry.edit(id)], ())),
        }
    };
    cluster.update(|documents| ready(count(&documents))).await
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
    let presented: JoinToken = bearer.unwrap_or_default().parse().map_err(unauthorized)?;
    let verified = presented.verify(&token, Env::real().clock.wall_ms());
    verified.map_err(unauthorized)?;
    let metadata = Arc::clone(admin.metadata()?);
    let cluster = Cluster { admin, metadata };
    let name = request.headers().get(enrolment::HOLDER_HEADER).cloned();
    count_use(&cluster, &presented.id(), peer, name).await?;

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

    let facts = cluster
        .facts_with(Volumes::Sums, Sources::Processes)
        .await?;
    let (view, documents) = (&facts.view, &facts.documents);
    let policy = Policy::read(documents).map_err(AdminError::internal)?;
    let progress = policy.progress(documents, &view.topology);
    // A change does not wait for a host that has not registered yet, which could thus miss it.
    if progress.phase.is_some() {
        return Err(AdminError::unavailable(
            "the cluster is changing its token, root password or TLS mode; join when `enfilade \
             cluster tls status` shows no change in progress",
        ));
    }
    let enclosures = &view.topology.enclosures;
    let replicas = view.replicas.root.iter();
    let replicas = replicas.filter_map(|id| enclosures.get(id));
    let metadata = replicas.map(|one| MetaAddress {
        enclosure: one.id,
        address: one.meta_address.clone(),
    });
    let root = cluster.admin.transport.root_credentials();
    tracing::info!(?peer, "admitted a host with a join token");
    Ok(Json(Admission {
        token: token.text(),
        root_user: root.user,
        root_password: root.password,
        sets_audit: cluster.admin.security.settings().audit.is_some(),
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

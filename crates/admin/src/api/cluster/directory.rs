//! The directory of processes: Prometheus's service discovery, and the internal announcements.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::State;
use http::Method;
use http::header::HOST;
use http::request::Parts;
use http::uri::Authority;
use serde_json::{Value, json};

use crate::api::error::{AdminError, Reply};
use crate::api::extract::Json;
use crate::api::routes::{Admin, Routes};
use crate::api::table::Access::Write;
use crate::api::table::{Route, internal};
use crate::directory::{AnnouncementError, Entry};
use crate::model::directory::{AgedAnnouncement, Announcement, Https, TargetGroup};
use crate::server::Client;
use crate::status::word;

/// The routes below `/admin/v1`.
pub(in crate::api) fn routes() -> Vec<Route> {
    vec![
        internal(Method::GET, "/directory", Write, announcements)
            .about("Lists the announcements of processes.")
            .for_peers(),
        internal(Method::POST, "/directory", Write, announce)
            .about("Announces a process.")
            .for_peers(),
    ]
}

/// The route that is open whenever `/metrics` is.
pub(in crate::api) fn discovery_routes() -> Routes {
    Routes::new().route("/prometheus/targets", axum::routing::get(targets))
}

async fn announcements(State(admin): State<Arc<Admin>>) -> Json<Vec<AgedAnnouncement>> {
    Json(admin.directory.announcements())
}

async fn announce(
    State(admin): State<Arc<Admin>>,
    Json(announcement): Json<Announcement>,
) -> Reply<Value> {
    match admin.directory.record(announcement) {
        Ok(()) => Ok(Json(json!({}))),
        Err(error @ AnnouncementError::Address) => Err(AdminError::bad_request(error)),
        Err(error @ AnnouncementError::Full) => Err(AdminError::unavailable(error)),
    }
}

/// Fails until the topology is known: Prometheus keeps its targets on an error, but would drop them
/// on an empty list.
async fn targets(State(admin): State<Arc<Admin>>, request: Parts) -> Reply<Vec<TargetGroup>> {
    let entries = admin.directory.list().await?;
    let cluster = admin.monitor.view().cluster.to_string();
    let client = request.extensions.get::<Client>();
    let secure = client.is_some_and(|client| client.secure);
    let group = |entry: Entry| {
        let mut labels = BTreeMap::from([
            ("__scheme__", scheme(entry.https, secure).to_owned()),
            ("cluster", cluster.clone()),
            ("role", word(entry.role)),
        ]);
        if let Some((enclosure, chain)) = entry.enclosure {
            labels.insert("enclosure", enclosure.get().to_string());
            labels.insert("chain", chain.get().to_string());
        }
        let targets = [reachable(entry.address, &request)];
        TargetGroup { targets, labels }
    };
    Ok(Json(entries.into_iter().map(group).collect()))
}

/// The scheme of the discovery request, unless the target is known not to serve it. Prometheus has
/// been configured for that scheme, and may lack the certificate authority for the other.
fn scheme(target: Option<Https>, secure: bool) -> &'static str {
    match (target, secure) {
        (Some(Https::Required), _) | (Some(Https::Optional) | None, true) => "https",
        (Some(Https::Off), _) | (Some(Https::Optional) | None, false) => "http",
    }
}

/// Replaces a wildcard address, which can only be this process's, with the request's host.
fn reachable(address: String, request: &Parts) -> String {
    let socket = address.parse::<SocketAddr>();
    let is_wildcard = socket.is_ok_and(|socket| socket.ip().is_unspecified());
    let host = request.headers.get(HOST).filter(|_| is_wildcard);
    let host = host.and_then(|host| Authority::try_from(host.as_bytes()).ok());
    host.map_or(address, |host| host.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_has_the_scheme_of_the_request_if_it_serves_it() {
        for (target, expected) in [
            (None, ["http", "https"]),
            (Some(Https::Optional), ["http", "https"]),
            (Some(Https::Off), ["http", "http"]),
            (Some(Https::Required), ["https", "https"]),
        ] {
            assert_eq!([false, true].map(|secure| scheme(target, secure)), expected);
        }
    }
}

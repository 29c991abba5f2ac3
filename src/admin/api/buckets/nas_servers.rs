//! The servers of NAS volumes: whether one is connected, where it finds the cluster, and how it
//! learns that another has taken over.
//!
//! Each process remembers, in memory, the last request that it got from each volume.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, State};
use enfilade_gateway::nas::Volume;
use http::request::Parts;
use http::{Method, StatusCode};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::nas::{NOT_ITS_USER, Registry};
use crate::api::audit;
use crate::api::error::Reply;
use crate::api::extract::{Cluster, Json, Param};
use crate::api::routes::Admin;
use crate::api::table::Access::{Authenticated, Read, Write};
use crate::api::table::{Route, get, internal, post};
use crate::model::nas::{NasAddresses, NasContact, NasPorts, NasPresence, NasRequest, NasServer};

/// The internal route of a process's own part.
const LOCAL: &str = "local/nas";

pub(in crate::api) fn routes() -> Vec<Route> {
    vec![
        get("/buckets/{name}/nas/server", Read, server)
            .about("Returns the last request of the server of a bucket's attached NAS volume."),
        post("/nas/{name}/presence", Authenticated, presence)
            .about("Reports that a NAS volume's server runs, or has stopped cleanly.")
            .fails(403, NOT_ITS_USER),
        post("/nas/{name}/addresses", Authenticated, addresses)
            .about("Lists the admin and S3 ports of all processes, for a NAS volume.")
            .fails(403, NOT_ITS_USER),
        internal(Method::POST, &format!("/{LOCAL}"), Write, local)
            .about("Returns this process's ports, and its last request from a NAS volume.")
            .for_peers(),
    ]
}

/// A fenced server has no key left, so this route needs none. The volume's random id opens it.
pub(in crate::api) fn epoch_routes() -> Router<Arc<Admin>> {
    Router::new().route("/nas/{name}/{volume}/epoch", axum::routing::get(epoch))
}

/// The epoch and the time of each volume's last request, and whether that announced a stop.
#[derive(Default)]
pub(in crate::api) struct Contacts(Mutex<HashMap<u64, (u32, Duration, bool)>>);

impl Admin {
    pub(super) fn record_contact(&self, volume: &Volume, stopped: bool) {
        let contact = (volume.epoch, self.clock.now(), stopped);
        self.nas_contacts.0.lock().insert(volume.id, contact);
    }

    fn local_part(&self, query: &Query) -> Part {
        let contact = self.nas_contacts.0.lock().get(&query.volume).copied();
        let contact = contact.filter(|(epoch, ..)| *epoch == query.epoch);
        Part {
            ports: NasPorts {
                admin: self.directory.own_address().unwrap_or_default(),
                s3: self.s3.get().copied(),
                tls: self.transport.certificate().is_some(),
            },
            contact: contact.map(|(_, at, stopped)| NasContact {
                age_ms: self.clock.now().saturating_sub(at).as_millis() as u64,
                stopped,
            }),
        }
    }
}

#[derive(Serialize, Deserialize)]
struct Query {
    volume: u64,
    epoch: u32,
}

/// One process's part of a response.
#[derive(Serialize, Deserialize)]
struct Part {
    ports: NasPorts,
    contact: Option<NasContact>,
}

async fn local(State(admin): State<Arc<Admin>>, parts: Parts, query: Json<Query>) -> Json<Part> {
    audit::omit(&parts);
    Json(admin.local_part(&query.0))
}

/// The parts of all processes, and the addresses of the silent ones.
async fn gather(admin: &Admin, volume: &Volume) -> Reply<(Vec<Part>, Vec<String>)> {
    let (volume, epoch) = (volume.id, volume.epoch);
    let query = Query { volume, epoch };
    let mut responses = admin.directory.ask_others(LOCAL, || &query).await?;
    responses.received.push(admin.local_part(&query));
    Ok(Json((responses.received, responses.silent)))
}

async fn server(Param(name): Param<String>, cluster: Cluster) -> Reply<NasServer> {
    let volumes = Registry::read(&cluster, &name).await?.volumes;
    let (parts, silent) = match volumes.0.iter().find(|volume| volume.attached) {
        Some(volume) => gather(&cluster.admin, volume).await?.0,
        None => Default::default(),
    };
    let contact = parts.iter().filter_map(|part| part.contact).min();
    Ok(Json(NasServer { contact, silent }))
}

async fn presence(
    Param(name): Param<String>,
    cluster: Cluster,
    parts: Parts,
    Json(request): Json<NasPresence>,
) -> Reply<NasContact> {
    let (_, volume) = Registry::of_caller(&cluster, &name, &parts, request.volume).await?;
    audit::omit(&parts);
    let stopped = request.stopped;
    cluster.admin.record_contact(&volume, stopped);
    Ok(Json(NasContact { age_ms: 0, stopped }))
}

async fn addresses(
    Param(name): Param<String>,
    cluster: Cluster,
    parts: Parts,
    Json(request): Json<NasRequest>,
) -> Reply<NasAddresses> {
    let (_, volume) = Registry::of_caller(&cluster, &name, &parts, request.volume).await?;
    audit::omit(&parts);
    let (parts, silent) = gather(&cluster.admin, &volume).await?.0;
    let processes = parts.into_iter().map(|part| part.ports).collect();
    Ok(Json(NasAddresses { processes, silent }))
}

/// The epoch in which a volume is attached to a bucket; `null` if it is not.
async fn epoch(Path((name, id)): Path<(String, String)>, cluster: Cluster) -> Reply<Option<u32>> {
    let volumes = match Registry::read(&cluster, &name).await {
        Err(error) if error.status == StatusCode::NOT_FOUND => return Ok(Json(None)),
        other => other?.volumes,
    };
    let is_asked = |volume: &&Volume| volume.attached && id.parse() == Ok(volume.id);
    Ok(Json(volumes.0.iter().find(is_asked).map(|it| it.epoch)))
}

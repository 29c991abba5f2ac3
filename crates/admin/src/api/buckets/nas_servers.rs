//! The servers of NAS volumes: whether one is connected, where it finds the cluster, and how it
//! learns that another has taken over.
//!
//! Each process remembers, in memory, the last request and the last state that it got from each
//! volume.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, State};
use enfilade_gateway::nas::Volume;
use enfilade_host::security::now;
use futures::future::try_join_all;
use http::request::Parts;
use http::{Method, StatusCode};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::nas::{NOT_ITS_USER, Registry, describe};
use crate::api::audit;
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json, Param};
use crate::api::routes::Admin;
use crate::api::table::Access::{Authenticated, Read, Write};
use crate::api::table::{Route, get, internal, post};
use crate::model::nas::{
    NasAddresses, NasContact, NasPorts, NasPresence, NasReport, NasRequest, NasServer, NasState,
    NasVolume,
};

/// The internal route of a process's own part.
const LOCAL: &str = "local/nas";

pub(in crate::api) fn routes() -> Vec<Route> {
    vec![
        get("/buckets/{name}/nas/server", Read, server)
            .about("Returns the last request of the server of a bucket's attached NAS volume."),
        get("/buckets/{name}/nas/reports", Read, reports)
            .about("Lists the NAS volumes of a bucket, with their last state (`nas list`)."),
        post("/nas/{name}/presence", Authenticated, presence)
            .about("Reports that a NAS volume's server runs or has stopped, and its state.")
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

#[derive(Default)]
pub(in crate::api) struct Contacts(Mutex<HashMap<u64, Contact>>);

/// The last request of a volume.
#[derive(Clone)]
struct Contact {
    epoch: u32,
    at: Duration,
    /// Whether it announced a stop.
    stopped: bool,
    /// The last state, with its time.
    state: Option<(Duration, NasState)>,
}

impl Admin {
    pub(super) fn record_contact(&self, volume: &Volume, stopped: bool, state: Option<NasState>) {
        let at = self.clock.now();
        let mut contacts = self.nas_contacts.0.lock();
        let old = contacts.remove(&volume.id);
        let old = old.filter(|old| old.epoch == volume.epoch);
        let contact = Contact {
            epoch: volume.epoch,
            at,
            stopped,
            state: state.map(|it| (at, it)).or_else(|| old?.state),
        };
        contacts.insert(volume.id, contact);
    }

    fn local_part(&self, query: &Query) -> Part {
        let contact = self.nas_contacts.0.lock().get(&query.volume).cloned();
        let contact = contact.filter(|contact| contact.epoch == query.epoch);
        let age_ms = |at| self.clock.now().saturating_sub(at).as_millis() as u64;
        Part {
            ports: NasPorts {
                admin: self.directory.own_address().unwrap_or_default(),
                s3: self.s3.get().copied(),
                tls: self.security.ingress.tls().is_available(),
            },
            contact: contact.as_ref().map(|contact| NasContact {
                age_ms: age_ms(contact.at),
                stopped: contact.stopped,
            }),
            state: contact.and_then(|it| it.state.map(|(at, state)| (age_ms(at), state))),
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
    /// The last state, with its age in milliseconds.
    #[serde(default)]
    state: Option<(u64, NasState)>,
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

async fn reports(Param(name): Param<String>, cluster: Cluster) -> Reply<Vec<NasReport>> {
    let volumes = Registry::read(&cluster, &name).await?.volumes;
    let report = async |volume: Volume| {
        let (parts, _) = gather(&cluster.admin, &volume).await?.0;
        let contact = parts.iter().filter_map(|part| part.contact).min();
        let states = parts.into_iter().filter_map(|part| part.state);
        let (state_age_ms, state) = states.min_by_key(|(age_ms, _)| *age_ms).unzip();
        let NasVolume {
            volume,
            epoch,
            user,
            attached,
        } = describe(&volume);
        Ok::<_, AdminError>(NasReport {
            volume,
            epoch,
            user,
            attached,
            contact,
            state,
            state_age_ms,
        })
    };
    Ok(Json(try_join_all(volumes.0.into_iter().map(report)).await?))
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
    cluster
        .admin
        .record_contact(&volume, stopped, request.state);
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
    let authorities = cluster.admin.security.settings().trusted_pem(now());
    Ok(Json(NasAddresses {
        processes,
        silent,
        authorities,
    }))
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

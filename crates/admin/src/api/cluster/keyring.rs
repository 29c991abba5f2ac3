//! The cluster keyring and named KMS keys.

use std::sync::Arc;

use axum::Extension;
use axum::extract::FromRequestParts;
use http::Method;
use http::request::Parts;
use hyper::StatusCode;

use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Json, RawBody};
use crate::api::openapi::body::Payload;
use crate::api::routes::{Admin, Starting};
use crate::api::table::Access::{Read, Write};
use crate::api::table::{Route, get, internal, post};
use crate::keyring::file::KeyFile;
use crate::keyring::{Custodian, KeyringError};
use crate::model::keyring::{ExportRequest, KeyList, KeyringStatus, KmsKey};
use crate::server::{Client, FromPeer};

pub(in crate::api) fn routes() -> Vec<Route> {
    vec![
        get("/keyring", Read, status).about("Lists the master keys (`keyring status`)."),
        post("/keyring/rotate", Write, rotate)
            .about("Requests a new master key (`keyring rotate`)."),
        post("/keyring/export", Write, export)
            .about("Returns the master keys with their secrets (`keyring export`).")
            .fails(400, "The connection is neither TLS nor loopback."),
        post("/keyring/exported", Write, exported)
            .about("Records that master keys are stored outside the cluster (`keyring export`)."),
        post("/keyring/abandon", Write, abandon)
            .about("Gives up lost master keys (`keyring abandon`).")
            .fails(409, "A key is not lost, or is still the active one."),
        post("/keyring/import", Write, import)
            .about("Adds exported master keys (`keyring import`).")
            .takes::<KeyFile>(),
        post("/keyring/adopt", Write, adopt)
            .about("Adds the master keys of another cluster (`keyring import --other-cluster`).")
            .takes::<KeyFile>(),
        internal(Method::POST, "/keyring/exchange", Write, exchange)
            .about("Exchanges master keys with another process, over mutual TLS.")
            .for_peers(),
        get("/kms/keys", Read, list_keys).about("Lists the named keys for SSE-KMS (`kms list`)."),
        post("/kms/keys", Write, create_key).about("Creates a named key (`kms create`)."),
    ]
}

/// Access to the keys. Responds with 503 until the process has loaded them.
struct Keys(Arc<Custodian>);

impl Payload for Keys {}

impl FromRequestParts<Arc<Admin>> for Keys {
    type Rejection = AdminError;

    async fn from_request_parts(_: &mut Parts, admin: &Arc<Admin>) -> Result<Self, AdminError> {
        Ok(Self(Arc::clone(admin.custodian.get().ok_or(Starting)?)))
    }
}

async fn status(Keys(keys): Keys) -> Reply<KeyringStatus> {
    Ok(Json(keys.status().await?))
}

async fn rotate(Keys(keys): Keys) -> Reply<KeyringStatus> {
    Ok(Json(keys.rotate().await?))
}

async fn export(
    client: Option<Extension<Client>>,
    Keys(keys): Keys,
    Json(request): Json<ExportRequest>,
) -> Reply<KeyFile> {
    let is_local = |client: &Client| {
        client
            .peer
            .is_some_and(|ip| ip.to_canonical().is_loopback())
    };
    if !client.is_some_and(|client| client.secure || is_local(&client)) {
        let message =
            "cannot export the keyring over plain HTTP; use https, or connect on loopback";
        return Err(AdminError::bad_request(message));
    }
    let file = keys.export().await?;
    tracing::info!("exported the master keys");
    // The keys matter more than the record of their export.
    if !request.confirm_later
        && let Err(error) = keys.note_exported(&file.ids()).await
    {
        tracing::warn!(%error, "failed to record the export of the master keys");
    }
    Ok(Json(file))
}

async fn exported(Keys(keys): Keys, Json(list): Json<KeyList>) -> Reply<KeyringStatus> {
    Ok(Json(keys.note_exported(&list.keys).await?))
}

async fn abandon(Keys(keys): Keys, Json(list): Json<KeyList>) -> Reply<KeyringStatus> {
    Ok(Json(keys.abandon_keys(&list.keys).await?))
}

async fn import(Keys(keys): Keys, RawBody(text): RawBody) -> Reply<KeyringStatus> {
    Ok(Json(keys.import(&text).await?))
}

async fn adopt(Keys(keys): Keys, RawBody(text): RawBody) -> Reply<KeyringStatus> {
    Ok(Json(keys.adopt(&text).await?))
}

async fn exchange(
    peer: Option<Extension<FromPeer>>,
    Keys(keys): Keys,
    RawBody(offer): RawBody,
) -> Reply<KeyFile> {
    if peer.is_none() {
        let message = "master keys are exchanged only between processes, over mutual TLS";
        return Err(AdminError::new(StatusCode::FORBIDDEN, message));
    }
    Ok(Json(keys.answer_exchange(&offer).await?))
}

async fn list_keys(Keys(keys): Keys) -> Reply<Vec<KmsKey>> {
    let names = keys.kms_keys().await?;
    Ok(Json(
        names.into_iter().map(|name| KmsKey { name }).collect(),
    ))
}

async fn create_key(Keys(keys): Keys, Json(key): Json<KmsKey>) -> Reply<KmsKey> {
    keys.create_kms_key(&key.name).await?;
    Ok(Json(key))
}

impl From<KeyringError> for AdminError {
    fn from(error: KeyringError) -> Self {
        match error {
            KeyringError::Invalid(_) => Self::bad_request(error.to_string()),
            KeyringError::Conflict(_) => Self::conflict(error.to_string()),
            KeyringError::Unavailable(_) => Self::unavailable(error.to_string()),
        }
    }
}

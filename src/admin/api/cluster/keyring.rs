//! The cluster keyring and named KMS keys.

use std::sync::Arc;

use axum::Extension;
use axum::extract::FromRequestParts;
use axum::routing::{get, post};
use http::request::Parts;
use hyper::StatusCode;

use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Json, RawBody};
use crate::api::routes::{Admin, Routes, Starting};
use crate::keyring::file::KeyFile;
use crate::keyring::{Custodian, KeyringError};
use crate::model::keyring::{KeyringStatus, KmsKey};
use crate::server::{Client, FromPeer};

pub(in crate::api) fn routes() -> Routes {
    Routes::new()
        .route("/keyring", get(status))
        .route("/keyring/rotate", post(rotate))
        .route("/keyring/export", post(export))
        .route("/keyring/import", post(import))
        .route("/keyring/adopt", post(adopt))
        .route("/keyring/exchange", post(exchange))
        .route("/kms/keys", get(list_keys).post(create_key))
}

/// Access to the keys. Responds with 503 until the process has loaded them.
struct Keys(Arc<Custodian>);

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

async fn export(client: Option<Extension<Client>>, Keys(keys): Keys) -> Reply<KeyFile> {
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
    Ok(Json(file))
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

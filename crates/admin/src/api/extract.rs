//! Extractors for path parameters, request bodies and the cluster. All reject with JSON errors.

use std::fmt::Display;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{FromRequest, FromRequestParts, Path, Request};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use enfilade_gateway::jobs::Replacement;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::document::DocumentEdit;
use enfilade_meta::api::document::Documents;
use enfilade_meta::api::level::Level;
use enfilade_meta::api::root::{RootCommand, RootReply, RootView};
use enfilade_meta::env::Env;
use enfilade_placement::RequestId;
use http::request::Parts;
use hyper::StatusCode;
use hyper::header::CONTENT_TYPE;
use percent_encoding::percent_decode_str;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::error::AdminError;
use super::routes::{Admin, PREFIX, Starting};
use crate::Enclosures;
use crate::health::{FACTS_TIMEOUT, Sources};
use crate::status::Facts;
use crate::status::gather::Volumes;

/// The maximum size of a request body.
const BODY_MAX: usize = 64 * 1024;

/// The only route with a larger body, which holds all identities of another server.
pub(super) const IMPORT_ROUTE: &str = "/identity-imports";
const IMPORT_BODY_MAX: usize = 4 << 20;

/// The router removes the prefix before a handler sees the path.
pub(super) fn is_import(uri: &http::Uri) -> bool {
    let path = uri.path();
    path.strip_prefix(PREFIX).unwrap_or(path) == IMPORT_ROUTE
}

/// A request body of at most [`BODY_MAX`] bytes, or [`IMPORT_BODY_MAX`].
pub(super) struct RawBody(pub(super) Bytes);

impl<S: Send + Sync> FromRequest<S> for RawBody {
    type Rejection = AdminError;

    async fn from_request(request: Request, _: &S) -> Result<Self, AdminError> {
        let max = match is_import(request.uri()) {
            true => IMPORT_BODY_MAX,
            false => BODY_MAX,
        };
        match axum::body::to_bytes(request.into_body(), max).await {
            Ok(bytes) => Ok(Self(bytes)),
            Err(error) => Err(AdminError::bad_request(format!(
                "failed to read the request body: {error}"
            ))),
        }
    }
}

/// A JSON request or response body.
///
/// Unlike axum's extractor, it ignores the content type and treats an empty body as `{}`, so that
/// `curl -X POST` and `curl -d` work without further flags.
pub(super) struct Json<T>(pub(super) T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for Json<T> {
    type Rejection = AdminError;

    async fn from_request(request: Request, state: &S) -> Result<Self, AdminError> {
        let RawBody(bytes) = RawBody::from_request(request, state).await?;
        let bytes: &[u8] = if bytes.is_empty() { b"{}" } else { &bytes };
        serde_json::from_slice(bytes)
            .map(Self)
            .map_err(|error| AdminError::bad_request(format!("invalid request body: {error}")))
    }
}

impl<T: Serialize> IntoResponse for Json<T> {
    fn into_response(self) -> Response {
        match serde_json::to_vec(&self.0) {
            Ok(bytes) => ([(CONTENT_TYPE, "application/json")], bytes).into_response(),
            Err(error) => {
                tracing::error!(%error, "failed to encode an admin API response");
                let message = "failed to encode the response\n";
                (StatusCode::INTERNAL_SERVER_ERROR, message).into_response()
            }
        }
    }
}

/// The route's only path parameter. Responds with 400 when it does not parse.
pub(super) struct Param<T>(pub(super) T);

impl<S: Send + Sync, T: FromStr<Err: Display>> FromRequestParts<S> for Param<T> {
    type Rejection = AdminError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, AdminError> {
        let path = Path::<String>::from_request_parts(parts, state).await;
        let Path(text) = path.map_err(AdminError::bad_request)?;
        text.parse().map(Self).map_err(|error| {
            AdminError::bad_request(format!("invalid path parameter '{text}': {error}"))
        })
    }
}

/// Like [`Param`], for the routes that respond to a malformed id as to an unknown one: with 404.
pub(super) struct Target<T>(pub(super) T);

impl<S: Send + Sync, T: FromStr<Err: Display>> FromRequestParts<S> for Target<T> {
    type Rejection = AdminError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, AdminError> {
        match Param::<T>::from_request_parts(parts, state).await {
            Ok(Param(id)) => Ok(Self(id)),
            Err(mut error) => {
                error.status = StatusCode::NOT_FOUND;
                Err(error)
            }
        }
    }
}

/// The percent-decoded value of a query parameter. A plus sign stands for itself.
pub(super) fn query_value(uri: &http::Uri, name: &str) -> Option<String> {
    let mut pairs = uri
        .query()?
        .split('&')
        .filter_map(|pair| pair.split_once('='));
    let (_, value) = pairs.find(|(key, _)| *key == name)?;
    Some(percent_decode_str(value).decode_utf8_lossy().into_owned())
}

/// The time allowed for an update of documents, including its retries.
pub(super) const UPDATE_TIMEOUT: Duration = Duration::from_secs(30);

/// Access to the cluster. Responds with 503 until the process has a metadata client.
pub(crate) struct Cluster {
    pub(crate) admin: Arc<Admin>,
    pub(crate) metadata: Arc<dyn MetadataClient>,
}

impl FromRequestParts<Arc<Admin>> for Cluster {
    type Rejection = AdminError;

    async fn from_request_parts(_: &mut Parts, admin: &Arc<Admin>) -> Result<Self, AdminError> {
        Ok(Self {
            metadata: Arc::clone(admin.metadata()?),
            admin: Arc::clone(admin),
        })
    }
}

impl Cluster {
    /// Reads the current root state.
    pub(super) async fn view(&self) -> Result<Arc<RootView>, AdminError> {
        Ok(self.metadata.watch_shared(0, Duration::ZERO).await?)
    }

    /// Fails with 409 unless the cluster has reached a level.
    pub(super) async fn require_level(
        &self,
        level: Level,
        feature: &'static str,
    ) -> Result<(), AdminError> {
        let view = timeout(FACTS_TIMEOUT, self.view()).await??;
        Level::new(view.level)
            .allows(feature, level)
            .map_err(AdminError::conflict)
    }

    /// Reads the current documents.
    pub(super) async fn documents(&self) -> Result<Arc<Documents>, AdminError> {
        Ok(timeout(FACTS_TIMEOUT, self.admin.documents()?.refresh()).await??)
    }

    /// See [`DocumentCache::update`](enfilade_meta::client::documents::DocumentCache::update).
    pub(super) async fn update<T, F>(
        &self,
        decide: impl FnMut(Arc<Documents>) -> F,
    ) -> Result<T, AdminError>
    where
        F: Future<Output = Result<(Vec<DocumentEdit>, T), AdminError>>,
    {
        let (cache, env) = (self.admin.documents()?, Env::real());
        timeout(UPDATE_TIMEOUT, cache.update(&env, decide)).await?
    }

    /// Finishes a replacement that has been committed. It takes effect even if this times out.
    pub(super) async fn finish(&self, replacement: &Replacement) {
        let _timed_out = timeout(FACTS_TIMEOUT, replacement.finish(&*self.metadata)).await;
    }

    /// Gathers the cluster state from the metadata service, with volume totals only.
    pub(super) async fn facts(&self) -> Result<Facts, AdminError> {
        self.facts_with(Volumes::Sums, Sources::Metadata).await
    }

    /// Gathers what planning needs: every volume, and the hardware that the processes report.
    pub(crate) async fn planning_facts(&self) -> Result<Facts, AdminError> {
        self.facts_with(Volumes::All, Sources::Processes).await
    }

    /// Gathers the cluster state in the given detail.
    pub(super) async fn facts_with(
        &self,
        volumes: Volumes,
        sources: Sources,
    ) -> Result<Facts, AdminError> {
        let facts = self.admin.facts_with(volumes, sources).await;
        facts.map_err(AdminError::unavailable)
    }

    /// Submits a command to the root group. A refusal becomes 404 or 409.
    pub(crate) async fn submit(&self, command: RootCommand) -> Result<RootReply, AdminError> {
        let request = RequestId::new(Env::real().random.next_u128());
        Ok(self.metadata.root(request, command).await??)
    }

    /// Like [`Self::submit`], with a timeout. The command may still be applied after a timeout.
    pub(crate) async fn submit_with_timeout(
        &self,
        command: RootCommand,
    ) -> Result<RootReply, AdminError> {
        timeout(FACTS_TIMEOUT, self.submit(command)).await?
    }
}

/// Control over enclosure processes. Responds with 503 until the process has set it up.
pub(super) struct EnclosureControl(pub(super) Arc<dyn Enclosures>);

impl FromRequestParts<Arc<Admin>> for EnclosureControl {
    type Rejection = AdminError;

    async fn from_request_parts(_: &mut Parts, admin: &Arc<Admin>) -> Result<Self, AdminError> {
        Ok(Self(Arc::clone(admin.enclosures.get().ok_or(Starting)?)))
    }
}

//! The error type of all admin API handlers.

use std::fmt::Display;

use axum::response::{IntoResponse, Response};
use enfilade_meta::api::document::Unreadable;
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::root::RootRefusal;
use hyper::StatusCode;
use tokio::time::error::Elapsed;

use super::extract::Json;
use super::routes::Starting;
use crate::{EnclosureError, model};

/// A failed request. It is sent as `{"error": "..."}` with its status code.
#[derive(Debug)]
pub(crate) struct AdminError {
    pub(super) status: StatusCode,
    pub(super) message: String,
}

/// The result of a handler that responds with JSON.
pub(super) type Reply<T> = Result<Json<T>, AdminError>;

impl AdminError {
    /// An error with any status code. The message of an [`anyhow::Error`] includes its causes.
    pub(super) fn new(status: StatusCode, message: impl Display) -> Self {
        Self {
            status,
            message: format!("{message:#}"),
        }
    }

    /// 400: the request is malformed.
    pub(super) fn bad_request(message: impl Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    /// 404: the resource does not exist.
    pub(super) fn not_found(message: impl Display) -> Self {
        Self::new(StatusCode::NOT_FOUND, message)
    }

    /// 409: the state of the cluster does not allow the operation.
    pub(super) fn conflict(message: impl Display) -> Self {
        Self::new(StatusCode::CONFLICT, message)
    }

    /// 500: the operation failed unexpectedly.
    pub(crate) fn internal(message: impl Display) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    }

    /// 503: a retry may succeed.
    pub(super) fn unavailable(message: impl Display) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, message)
    }

    /// 404: no route matches the method and path.
    pub(super) fn unknown_route() -> Self {
        Self::not_found("no such route: check the method and the path")
    }
}

impl IntoResponse for AdminError {
    fn into_response(self) -> Response {
        let error = self.message;
        (self.status, Json(model::ErrorBody { error })).into_response()
    }
}

impl From<Starting> for AdminError {
    fn from(error: Starting) -> Self {
        Self::unavailable(error)
    }
}

impl From<MetadataError> for AdminError {
    fn from(error: MetadataError) -> Self {
        Self::unavailable(error)
    }
}

impl From<Unreadable> for AdminError {
    fn from(error: Unreadable) -> Self {
        Self::conflict(error)
    }
}

impl From<Elapsed> for AdminError {
    fn from(_: Elapsed) -> Self {
        Self::unavailable("the request timed out; check the cluster with `enfilade status`")
    }
}

impl From<RootRefusal> for AdminError {
    fn from(refusal: RootRefusal) -> Self {
        match refusal {
            RootRefusal::NotFound(_) => Self::not_found(refusal),
            _ => Self::conflict(refusal),
        }
    }
}

impl From<EnclosureError> for AdminError {
    fn from(error: EnclosureError) -> Self {
        let status = match error {
            EnclosureError::NotFound(_) => StatusCode::NOT_FOUND,
            EnclosureError::Conflict(_) => StatusCode::CONFLICT,
            EnclosureError::Unsupported(_) => StatusCode::NOT_IMPLEMENTED,
            EnclosureError::Failed(_) => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, error)
    }
}

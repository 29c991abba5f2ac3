//! The routes below `/console/`: the console's files, its login, and its access to objects.

mod objects;
pub(super) mod session;
mod sign_in;

use axum::middleware::map_response;
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::routing::get;
use http::HeaderValue;
use http::header::CONTENT_TYPE;

use super::error::AdminError;
use super::extract::Param;
use super::routes::Routes;
use crate::console::assets;

/// Allows only the console's own files, and no conversion of text to markup or script.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      media-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; \
                      frame-ancestors 'none'; require-trusted-types-for 'script'; \
                      trusted-types 'none'";

const HEADERS: [(&str, &str); 6] = [
    ("cache-control", "no-store"),
    ("content-security-policy", POLICY),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "no-referrer"),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
];

pub(super) fn routes() -> Routes {
    Routes::new()
        .route("/console", get(async || Redirect::temporary("/console/")))
        .route("/console/", get(async || file("index.html")))
        .route("/console/{*name}", get(named_file))
        .merge(session::routes())
        .merge(sign_in::routes())
        .merge(objects::routes())
        .layer(map_response(async |response: Response| protect(response)))
}

/// Adds the security headers that a response does not set itself.
pub(super) fn protect(mut response: Response) -> Response {
    for (name, value) in HEADERS {
        let value = HeaderValue::from_static(value);
        response.headers_mut().entry(name).or_insert(value);
    }
    response
}

async fn named_file(Param(name): Param<String>) -> Result<Response, AdminError> {
    file(&name)
}

fn file(name: &str) -> Result<Response, AdminError> {
    let (content_type, text) = assets::find(name).ok_or_else(AdminError::unknown_route)?;
    Ok(([(CONTENT_TYPE, content_type)], text).into_response())
}

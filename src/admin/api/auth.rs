//! HTTP Basic authentication for the routes under `/admin/v1/`.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use hyper::header::{AUTHORIZATION, HeaderValue, WWW_AUTHENTICATE};
use hyper::{Method, StatusCode};

use super::error::AdminError;
use super::routes::{Admin, PREFIX};

/// Routes that other processes call. They also accept the cluster token.
const INTERNAL_ROUTES: [&str; 2] = ["local", "backups"];

/// Rejects admin requests without valid credentials, then those that are neither GET nor POST.
/// Both checks come before the body is read and apply to unknown paths too.
pub(super) async fn authenticate(
    State(admin): State<Arc<Admin>>,
    request: Request,
    next: Next,
) -> Response {
    let route = request.uri().path().strip_prefix(PREFIX);
    if let Some(route) = route.and_then(|route| route.strip_prefix('/')) {
        if let Err(error) = check_credentials(&admin, route, request.headers().get(AUTHORIZATION)) {
            return ([(WWW_AUTHENTICATE, "Basic realm=\"enfilade\"")], error).into_response();
        }
        if !matches!(*request.method(), Method::GET | Method::POST) {
            let message = "method not allowed: the admin API accepts only GET and POST";
            return AdminError::new(StatusCode::METHOD_NOT_ALLOWED, message).into_response();
        }
    }
    next.run(request).await
}

fn check_credentials(
    admin: &Admin,
    route: &str,
    header: Option<&HeaderValue>,
) -> Result<(), AdminError> {
    let Some((user, password)) = basic_credentials(header) else {
        let message = "authentication required: send the root credentials with HTTP Basic";
        return Err(AdminError::new(StatusCode::UNAUTHORIZED, message));
    };
    let internal = INTERNAL_ROUTES.contains(&route);
    if admin.credentials.are(&user, &password)
        || internal && admin.inspector.credentials.are(&user, &password)
    {
        return Ok(());
    }
    Err(AdminError::new(
        StatusCode::UNAUTHORIZED,
        "the user or password is wrong: check the root credentials in ENFILADE_ROOT_USER and \
         ENFILADE_ROOT_PASSWORD, or in the credentials file",
    ))
}

/// Decodes the user and password of an HTTP Basic header.
fn basic_credentials(header: Option<&HeaderValue>) -> Option<(String, String)> {
    let (scheme, encoded) = header?.to_str().ok()?.split_once(' ')?;
    let bytes = base64::engine::general_purpose::STANDARD.decode(encoded.trim());
    let text = String::from_utf8(bytes.ok()?).ok()?;
    let (user, password) = text.split_once(':')?;
    let basic = scheme.eq_ignore_ascii_case("basic");
    basic.then(|| (user.to_owned(), password.to_owned()))
}

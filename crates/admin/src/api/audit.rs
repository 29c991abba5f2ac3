//! Records admin changes, console logins and refused credentials in the audit log.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use enfilade_gateway::access::AccessRecord;
use enfilade_gateway::remotes::abridged;
use enfilade_host::audit::{AdminRecord, AuditLog};
use enfilade_iam::Caller;
use enfilade_meta::env::Env;
use http::header::USER_AGENT;
use http::request::Parts;
use http::{HeaderValue, Method, StatusCode, Uri};
use parking_lot::Mutex;
use serde_json::Value;

use super::routes::{Admin, PREFIX};
use crate::server::Client;
use crate::signature::STALE;

/// The response header with the `request_id` of the line.
const REQUEST_ID: &str = "x-enfilade-request-id";

/// The claimed key of a request whose key does not exist: it may be a secret in the wrong field.
pub(super) const UNKNOWN_KEY: &str = "(unknown)";

/// The most characters of a path, and of other text from the client.
const PATH_LEN_MAX: usize = 1024;
const TEXT_LEN_MAX: usize = 255;

/// The record of a request in flight, as a request extension. Empty if no line is to be written.
#[derive(Clone)]
struct Draft(Arc<Mutex<Option<AdminRecord>>>);

impl Draft {
    fn edit(&self, edit: impl FnOnce(&mut AccessRecord)) {
        if let Some(record) = self.0.lock().as_mut() {
            edit(&mut record.access);
        }
    }
}

/// Logs the request when dropped, so that a client cannot avoid its line by disconnecting.
struct Pending {
    log: Arc<AuditLog>,
    draft: Draft,
    env: Env,
    began: Duration,
    /// Whether the request gets a line.
    is_due: bool,
}

impl Drop for Pending {
    fn drop(&mut self) {
        if let Some(mut record) = self.draft.0.lock().take().filter(|_| self.is_due) {
            record.access.duration = self.env.clock.now().saturating_sub(self.began);
            record.access.is_cut_short = record.access.status.is_none();
            self.log.record_admin(record);
        }
    }
}

/// The middleware. It runs before authentication, so that it also sees refusals.
pub(super) async fn record(
    State(admin): State<Arc<Admin>>,
    mut request: Request,
    next: Next,
) -> Response {
    let Some(log) = admin.security.audit.log() else {
        return next.run(request).await;
    };
    let env = Env::real();
    let record = describe(&request, &env);
    let id = format!("{:016X}", record.access.request_id);
    let mut pending = Pending {
        is_due: is_sensitive(request.method(), request.uri()),
        log,
        draft: Draft(Arc::new(Mutex::new(Some(record)))),
        began: env.clock.now(),
        env,
    };
    request.extensions_mut().insert(pending.draft.clone());
    let mut response = next.run(request).await;
    let status = response.status();
    let mut is_refused = false;
    // As in a refused body, a secret may be in the place of a key's id.
    if let Some(record) = pending.draft.0.lock().as_mut()
        && let Some((_, action)) = (record.path.strip_prefix(&format!("{PREFIX}/keys/")))
            .and_then(|rest| rest.rsplit_once('/'))
        && status == StatusCode::NOT_FOUND
    {
        record.path = format!("{PREFIX}/keys/{UNKNOWN_KEY}/{action}");
    }
    pending.draft.edit(|record| {
        record.status = Some(status.as_u16());
        // Nothing has changed, and a secret may be in the wrong field.
        if status == StatusCode::BAD_REQUEST {
            record.parameters.clear();
        }
        is_refused = status == StatusCode::UNAUTHORIZED && record.access_key.is_some();
    });
    // A stale signature is a step of the signature protocol: the client repeats the request.
    pending.is_due = (pending.is_due || is_refused) && !response.headers().contains_key(STALE);
    let has_line = pending.is_due && pending.draft.0.lock().is_some();
    if has_line && let Ok(id) = HeaderValue::try_from(id) {
        response.headers_mut().insert(REQUEST_ID, id);
    }
    response
}

/// Whether a request can change something, or reads the cluster's token.
fn is_sensitive(method: &Method, uri: &Uri) -> bool {
    let path = uri.path();
    let route = path.strip_prefix(PREFIX).unwrap_or_default();
    match route.split('/').nth(1).unwrap_or_default() {
        "token" => true,
        "activity" | "explain" | "plan" | "top" => false,
        _ => !method.is_safe() && path != "/console/api/allowed",
    }
}

fn describe(request: &Request, env: &Env) -> AdminRecord {
    let client: Client = request.extensions().get().copied().unwrap_or_default();
    let agent = request.headers().get(USER_AGENT);
    let agent = agent.map(|agent| String::from_utf8_lossy(agent.as_bytes()));
    let mut access = AccessRecord::default();
    access.time_ms = env.clock.wall_ms();
    access.request_id = env.random.next_u64();
    access.client = client.peer.map(|peer| peer.to_canonical());
    access.secure = client.secure;
    access.user_agent = agent.map(|agent| bounded(&agent, TEXT_LEN_MAX));
    AdminRecord {
        access,
        method: bounded(request.method().as_str(), TEXT_LEN_MAX),
        path: bounded(request.uri().path(), PATH_LEN_MAX),
    }
}

fn bounded(text: &str, max: usize) -> String {
    text.chars().take(max).collect()
}

/// Notes an access key that exists, or [`UNKNOWN_KEY`].
pub(super) fn claim(parts: &Parts, access_key: &str) {
    if let Some(draft) = parts.extensions.get::<Draft>() {
        draft.edit(|record| {
            record.access_key = Some(bounded(access_key, TEXT_LEN_MAX));
            record.is_key_known = true;
        });
    }
}

/// Notes the user, once the credentials have been verified.
pub(super) fn verified(parts: &Parts, caller: &Caller) {
    if let Some(draft) = parts.extensions.get::<Draft>() {
        draft.edit(|record| record.caller = Some(caller.clone()));
    }
}

/// Whether the request's line is to have the fields of its body. A keyring is all secret, an
/// import is too long, and a search changes nothing.
pub(super) fn wants_parameters(parts: &Parts) -> bool {
    parts.extensions.get::<Draft>().is_some()
        && is_sensitive(&parts.method, &parts.uri)
        && !matches!(
            parts.uri.path().split('/').nth(3),
            Some("identity-imports" | "keyring" | "search")
        )
}

/// Notes the fields of a request's body, without secrets.
pub(super) fn note_parameters(parts: &Parts, body: &[u8]) {
    let (mut body, draft) = (
        serde_json::from_slice(body).unwrap_or_default(),
        parts.extensions.get::<Draft>(),
    );
    redact(&mut body);
    if let (Value::Object(fields), Some(draft)) = (body, draft) {
        draft.edit(|record| record.parameters = fields);
    }
}

fn redact(value: &mut Value) {
    const SECRETS: [&str; 4] = ["credential", "pass", "secret", "token"];
    match value {
        Value::Object(fields) => {
            fields.retain(|_, value| !value.is_null());
            for (name, value) in fields {
                match SECRETS
                    .iter()
                    .any(|word| name.to_lowercase().contains(word))
                {
                    true if value.is_string() || value.is_object() => *value = "(secret)".into(),
                    _ => redact(value),
                }
            }
        }
        Value::Array(items) => items.iter_mut().for_each(redact),
        // A PEM file may hold a key beside its certificates.
        Value::String(text) if text.contains("PRIVATE KEY") => *value = "(secret)".into(),
        Value::String(text)
            if text.to_ascii_lowercase().starts_with("http") || text.contains('?') =>
        {
            *text = abridged(text);
        }
        _ => {}
    }
}

/// Leaves out a routine request of another process, or one that the gateway records.
pub(super) fn omit(parts: &Parts) {
    if let Some(draft) = parts.extensions.get::<Draft>() {
        *draft.0.lock() = None;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_private_key_is_a_secret_in_any_field() {
        let (public, key) = (
            "-----BEGIN CERTIFICATE-----",
            "-----BEGIN EC PRIVATE KEY-----",
        );
        let mut body = json!({"chain": format!("{public}\n{key}"), "all": [key], "ca_pem": public});
        redact(&mut body);
        let expected = json!({"chain": "(secret)", "all": ["(secret)"], "ca_pem": public});
        assert_eq!(body, expected);
    }
}

//! Removes object keys from the responses to a caller who may only read a resource.

use axum::body::to_bytes;
use axum::response::{IntoResponse as _, Response};
use enfilade_iam::{Caller, Request};
use http::request::Parts;
use serde_json::Value;

use super::auth::{RESOURCE_PREFIX, condition_keys};
use super::error::AdminError;
use super::extract::Json;
use crate::model::health::remove_details;

/// Replaces a text that can quote a key.
const HIDDEN: &str = "(hidden: it can name an object, which needs admin:Write)";

/// The field of a status whose details are hidden, in its texts too.
const FINDINGS: &str = "findings";

/// The fields, at any depth, that the response to a request must not show.
pub(super) fn fields(parts: &Parts, resource: &str) -> &'static [&'static str] {
    let fields: &[&str] = match resource {
        "jobs" => &["notes", "error", "key", "cause", "subject", "warnings"],
        "replication" => &["notes", "error"],
        "buckets" if parts.uri.path().ends_with("/replication") => &["notes", "error"],
        "buckets" if parts.uri.path().ends_with("/nas/reports") => &[
            "fault",
            "space_fault",
            "upload_fault",
            "catalog_fault",
            "waiting",
        ],
        "groups" | "status" => &["range", FINDINGS],
        _ => return &[],
    };
    let request = Request {
        action: "admin:Write",
        resource: &format!("{RESOURCE_PREFIX}{resource}"),
        context: &condition_keys(parts),
    };
    match parts.extensions.get::<Caller>() {
        Some(caller) if !caller.evaluate(&request).is_allowed() => fields,
        _ => &[],
    }
}

pub(super) async fn apply(response: Response, fields: &[&str]) -> Response {
    if fields.is_empty() || !response.status().is_success() {
        return response;
    }
    // A handler has built this body in memory.
    let bytes = to_bytes(response.into_body(), usize::MAX).await;
    let Some(mut body) = bytes.ok().and_then(|it| serde_json::from_slice(&it).ok()) else {
        return AdminError::internal("the response is not JSON").into_response();
    };
    if fields.contains(&FINDINGS) {
        remove_details(&mut body);
    }
    hide(&mut body, fields, "");
    Json(body).into_response()
}

fn hide(value: &mut Value, fields: &[&str], name: &str) {
    match value {
        Value::Object(members) => {
            (members.iter_mut()).for_each(|(name, it)| hide(it, fields, name))
        }
        Value::Array(items) => {
            items.iter_mut().for_each(|item| hide(item, fields, name));
            items.dedup_by(|a, b| a == b && *a == HIDDEN);
        }
        Value::String(text) if fields.contains(&name) => match (name, text.split_once('/')) {
            ("range", Some((bucket, key))) if !key.is_empty() => *text = format!("{bucket}/..."),
            ("range", _) => {}
            ("subject", _) => {
                cut(text, "/");
                cut(text, " where ");
            }
            _ => HIDDEN.clone_into(text),
        },
        _ => {}
    }
}

/// Ends a text before `next`.
fn cut(text: &mut String, next: &str) {
    text.truncate(text.find(next).unwrap_or(text.len()));
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn texts_are_hidden_at_any_depth_and_the_shape_stays() {
        let mut body = json!([{
            "id": "a", "notes": ["x", "y"], "error": null, "tasks": [{"error": "z"}],
            "range": ["", "staff/z"],
        }]);
        hide(&mut body, &["notes", "error", "range"], "");
        let expected = json!([{
            "id": "a", "notes": [HIDDEN], "error": null, "tasks": [{"error": HIDDEN}],
            "range": ["", "staff/..."],
        }]);
        assert_eq!(body, expected);
    }

    #[test]
    fn a_text_ends_before_it_can_quote_a_key() {
        let mut body = json!({
            "subject": ["staff/z", "staff where key = 'a/z'", "staff to COLD"],
        });
        hide(&mut body, &["subject"], "");
        let expected = json!({
            "subject": ["staff", "staff", "staff to COLD"],
        });
        assert_eq!(body, expected);
    }
}

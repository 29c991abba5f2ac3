//! The OpenAPI description of the routes below `/admin/v1`.

pub(super) mod body;
mod plain;

use enfilade_host::version::VERSION;
use serde_json::{Value, json};

use self::body::{Body as _, Schemas};
use super::auth::RESOURCE_PREFIX;
use super::extract::Json;
use super::routes::PREFIX;
use super::table::Access::Read;
use super::table::{ROUTES, Route, get};
use crate::model::ErrorBody;

pub(super) fn routes() -> Vec<Route> {
    vec![
        get("/openapi.json", Read, async || Json(description()))
            .about("Returns the description of this API, in OpenAPI 3.1."),
    ]
}

/// The OpenAPI document.
pub(super) fn description() -> Value {
    let (mut schemas, mut paths) = (Schemas::new(), json!({}));
    for route in ROUTES.iter() {
        let method = route.method.as_str().to_ascii_lowercase();
        paths[&route.path][&method] = operation(route, &method, &mut schemas);
    }
    let mut sections: Vec<_> = ROUTES
        .iter()
        .map(|route| json!({"name": route.section}))
        .collect();
    sections.dedup();
    let basic =
        |description| json!({"type": "http", "scheme": "basic", "description": description});
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Enfilade admin API",
            "version": VERSION,
            "description": "Sizes are in bytes, and rates in bytes per second. An empty request \
                body counts as `{}`. Responses may gain fields.",
        },
        "servers": [{"url": PREFIX}],
        "tags": sections,
        "paths": paths,
        "components": {
            "schemas": plain::schemas(&schemas),
            "securitySchemes": {
                "basic": basic("An access key and its secret key, or the root credentials. \
                    Temporary credentials add the header `x-amz-security-token`."),
                "signature": {
                    "type": "http",
                    "scheme": "ENFILADE-HMAC-SHA256",
                    "description": "A request that is signed with the same credentials.",
                },
                "peer": basic("The cluster token. Only processes of the cluster use it."),
            },
        },
    })
}

fn operation(route: &Route, method: &str, schemas: &mut Schemas) -> Value {
    let content = |schema: Value| json!({"application/json": {"schema": schema}});
    let words = route.path.split(|c: char| !c.is_ascii_alphanumeric());
    let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
    let (summary, details) = route.about.split_once(". ").unwrap_or((route.about, ""));
    let mut security = vec![json!({"basic": []}), json!({"signature": []})];
    security.extend(route.admits_peers.then(|| json!({"peer": []})));
    let error = content(ErrorBody::describe(schemas));
    let mut operation = json!({
        "operationId": format!("{method}_{}", words.join("_")),
        "tags": [route.section],
        "summary": summary.trim_end_matches('.'),
        "parameters": parameters(route),
        "security": security,
        "responses": {
            "200": {"description": "The request succeeded."},
            "default": {"description": "The request failed.", "content": error},
        },
    });
    if !details.is_empty() {
        operation["description"] = details.into();
    }
    if let Some(action) = route.access.action() {
        operation["x-action"] = action.into();
        operation["x-resource"] = format!("{RESOURCE_PREFIX}{}", route.resource()).into();
    }
    if let Some(describe) = route.request {
        operation["requestBody"]["content"] = content(describe(schemas));
    }
    match route.response {
        Some(describe) => operation["responses"]["200"]["content"] = content(describe(schemas)),
        None => operation["x-internal"] = true.into(),
    }
    for (status, cause) in &route.errors {
        operation["responses"][status.to_string()] =
            json!({"description": cause, "content": error});
    }
    operation
}

fn parameters(route: &Route) -> Vec<Value> {
    let text = json!({"type": "string"});
    let names = route.path.split('/');
    let names = names.filter_map(|segment| segment.strip_prefix('{')?.strip_suffix('}'));
    let path =
        names.map(|name| json!({"name": name, "in": "path", "required": true, "schema": text}));
    let query = route.query.iter().map(|(name, meaning)| {
        json!({"name": name, "in": "query", "description": meaning, "schema": text})
    });
    path.chain(query).collect()
}

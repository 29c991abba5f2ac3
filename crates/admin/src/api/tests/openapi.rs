//! Compares the OpenAPI description with the router, its permissions and its responses.

mod reference;
mod schema;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, LazyLock};

use enfilade_crypto::DataKey;
use enfilade_meta::api::root::RootCommand;
use enfilade_placement::{DriveId, EnclosureId, Generation, RequestId};
use serde_json::{Value, json};

use super::identity::{add_user, post, processes};
use super::{Admin, AdminAccess, Received, as_root, directory, router, send, starting};
use crate::api::error::AdminError;
use crate::api::openapi::description;
use crate::api::routes::PREFIX;

static DESCRIPTION: LazyLock<Value> = LazyLock::new(description);

/// The members of a JSON object, sorted by name. Any other value has none.
fn members(value: &Value) -> Vec<(&str, &Value)> {
    let members = value.as_object().into_iter().flatten();
    let mut members: Vec<_> = members
        .map(|(name, value)| (name.as_str(), value))
        .collect();
    members.sort_by_key(|(name, _)| *name);
    members
}

/// The elements of a JSON array. Any other value has none.
fn elements(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// The method, path and description of every operation.
fn operations() -> Vec<(String, &'static str, &'static Value)> {
    let mut all = Vec::new();
    for (path, item) in members(&DESCRIPTION["paths"]) {
        let methods = members(item).into_iter();
        all.extend(methods.map(|(method, operation)| (method.to_uppercase(), path, operation)));
    }
    all
}

/// The JSON schema of a request body or a response, or null.
fn schema_of(body: &Value) -> &Value {
    &body["content"]["application/json"]["schema"]
}

/// Checks an exchange against the description. Every request of these tests passes through here.
pub(super) fn check_exchange(method: &str, path: &str, request: &str, response: &Received) {
    let Some(path) = path.strip_prefix(PREFIX) else {
        return;
    };
    let fits = |template: &str| {
        let mut pairs = template.split('/').zip(path.split('/'));
        template.matches('/').count() == path.matches('/').count()
            && pairs.all(|(wanted, given)| wanted == given || wanted.starts_with('{'))
    };
    let check = |schema: &Value, body: &[u8]| {
        if !schema.is_null() {
            let result = schema::check(schema, &serde_json::from_slice(body).unwrap());
            assert_eq!(result, Ok(()), "{method} {path}");
        }
    };
    let mut all = operations().into_iter();
    match all.find(|(known, template, _)| known == method && fits(template)) {
        Some((.., operation)) if response.status == 200 => {
            let request = if request.is_empty() { "{}" } else { request };
            check(schema_of(&operation["requestBody"]), request.as_bytes());
            check(schema_of(&operation["responses"]["200"]), &response.body);
        }
        Some((.., operation)) => check(
            schema_of(&operation["responses"]["default"]),
            &response.body,
        ),
        None => assert!(response.status >= 400, "{method} {path} is not described"),
    }
}

/// A request line, with `1` for each path parameter.
fn line(method: &str, path: &str) -> String {
    let segments = path.split('/');
    let segments = segments.map(|segment| {
        if segment.starts_with('{') {
            "1"
        } else {
            segment
        }
    });
    format!(
        "{method} {PREFIX}{}",
        segments.collect::<Vec<_>>().join("/")
    )
}

#[tokio::test(start_paused = true)]
async fn the_router_has_exactly_the_described_operations() {
    let admin = starting();
    // A router lists its paths only in its debug output.
    let shown = format!("{:?}", router(admin.clone()));
    let routed = shown
        .split('"')
        .filter_map(|text| text.strip_prefix(PREFIX));
    let paths = members(&DESCRIPTION["paths"]);
    let described: BTreeSet<_> = paths.iter().map(|(path, _)| *path).collect();
    assert_eq!(routed.collect::<BTreeSet<_>>(), described);
    for (path, item) in paths {
        for method in ["GET", "POST"] {
            let response = send(
                &admin,
                Some(&admin.transport.root_credentials()),
                &line(method, path),
                "",
            )
            .await;
            let is_routed = response.json()["error"] != AdminError::unknown_route().message;
            assert_eq!(
                is_routed,
                item[method.to_lowercase()].is_object(),
                "{method} {path}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_served_description_is_complete() {
    let served = as_root(&starting(), "GET openapi.json", "").await.json();
    assert_eq!(served["paths"], DESCRIPTION["paths"]);
    let text = served.to_string();
    let references = text.split("\"$ref\":\"#").skip(1);
    let references: BTreeSet<_> = references
        .filter_map(|rest| rest.split('"').next())
        .collect();
    let schemas = members(&served["components"]["schemas"]).into_iter();
    let schemas: Vec<_> = schemas
        .map(|(name, _)| format!("/components/schemas/{name}"))
        .collect();
    assert_eq!(Vec::from_iter(references), schemas);
    let mut ids = BTreeSet::new();
    for (method, path, operation) in operations() {
        assert!(
            ids.insert(operation["operationId"].as_str().unwrap()),
            "{method} {path}"
        );
        assert_ne!(operation["summary"], "", "{method} {path}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_described_permissions_are_enforced() {
    let [admin, _] = processes(AdminAccess::default());
    let nobody = add_user(&admin, "nobody", None).await;
    let peer = admin.transport.credentials();
    let (mut unusual, mut for_peers) = (Vec::new(), Vec::new());
    for (method, path, operation) in operations() {
        let (line, action) = (line(&method, path), operation["x-action"].as_str());
        let response = send(&admin, Some(&nobody), &line, "").await;
        let error = response.json()["error"].as_str().unwrap().to_owned();
        match action.zip(operation["x-resource"].as_str()) {
            Some((action, resource)) => {
                assert!(
                    error.contains(&format!("needs {action} on {resource}:")),
                    "{line}: {error}"
                );
            }
            // This process has no master key.
            None if path == "/ca" => assert_eq!(response.status, 409, "{line}: {error}"),
            None => assert_eq!(response.status, 400, "{line}: {error}"),
        }
        if action
            != Some(if method == "GET" {
                "admin:Read"
            } else {
                "admin:Write"
            })
        {
            unusual.push(format!("{method} {path}"));
        }
        // A new process, which has not counted the earlier refusals.
        let other = starting();
        assert_eq!(
            send(&other, Some(&peer), &line, "").await.status,
            401,
            "{line}"
        );
        let own = send(&other, Some(&other.transport.credentials()), &line, "").await;
        let admits_peers = elements(&operation["security"]).contains(&json!({"peer": []}));
        assert_eq!(own.status != 401, admits_peers, "{line}");
        for_peers.extend(admits_peers.then_some(path));
    }
    assert_eq!(
        unusual.join(", "),
        "GET /ca, GET /directory, POST /explain, \
         POST /nas/{name}/addresses, POST /nas/{name}/backup, \
         POST /nas/{name}/changes, POST /nas/{name}/detach, POST /nas/{name}/presence, \
         POST /objects/where, POST /plan/add, POST /plan/drain, \
         POST /plan/fail, POST /plan/remove, POST /plan/stop, GET /remotes, GET /remotes/{name}, \
         POST /search, GET /token, GET /token/join, POST /top/buckets, POST /top/users"
    );
    assert_eq!(
        for_peers.join(" "),
        "/activity/local/requests /activity/local/top /backups /backups /directory /directory \
         /keyring/exchange /local /local/events /local/locate /local/nas \
         /local/root-password /local/security /local/traffic /local/version /restore/holdings"
    );
}

/// Adds one of each resource to a cluster, with a tier in `folder`.
async fn populate(admin: &Arc<Admin>, folder: &Path) {
    let key = admin.keyring.insert(DataKey::from_bytes([7; 32]));
    admin.keyring.set_active(Some(key));
    let drive = RootCommand::AttachDrive {
        drive: DriveId::new(7),
        enclosure: EnclosureId::new(1),
        slot: 0,
        capacity: 1 << 40,
        generation: Generation::new(0),
    };
    let bucket = RootCommand::CreateBucket {
        name: "photos".to_owned(),
        owner: format!("account:{}", enfilade_iam::ROOT_ACCOUNT),
        created_ms: 1,
    };
    for (id, command) in [(1, drive), (2, bucket)] {
        let applied = admin.metadata().unwrap().root(RequestId::new(id), command);
        applied.await.unwrap().unwrap();
    }
    let url = format!("file://{}", folder.display());
    let alice = format!("arn:aws:iam::{}:user/alice", enfilade_iam::ROOT_ACCOUNT);
    let grant = json!({"Effect": "Allow", "Principal": {"AWS": alice}, "Action": "sts:AssumeRole"});
    let trust = json!({"Statement": [grant]});
    for (route, body) in [
        ("users", json!({"name": "alice"})),
        ("user-groups", json!({"name": "staff"})),
        (
            "roles",
            json!({"name": "deploy", "trust_policy": trust.to_string()}),
        ),
        ("quotas", json!({"bucket": "photos", "bytes": 1 << 30})),
        ("qos", json!({"user": "alice", "requests": 100})),
        ("tiers", json!({"name": "COLD", "url": url})),
        (
            "tiering/rules",
            json!({"change": {"pin": {"bucket": "photos"}}}),
        ),
        ("buckets/photos/extents", json!({})),
        ("plan/add", json!({})),
        ("search", json!({"bucket": "photos"})),
    ] {
        let response = post(admin, route, body).await;
        assert_eq!(response.status, 200, "{route}: {:?}", response.body);
    }
}

#[tokio::test(start_paused = true)]
async fn the_responses_of_a_cluster_conform() {
    let directory::Running { admin, server, .. } = directory::run(None).await;
    let folder = tempfile::tempdir().unwrap();
    populate(&admin, folder.path()).await;
    let job = post(&admin, "inline-moves", json!({})).await.json();
    admin.follow().await.unwrap();
    let mut failed = Vec::new();
    for (_, path, _) in operations().iter().filter(|(method, ..)| method == "GET") {
        let name = match path.split('/').nth(1).unwrap() {
            "classes" => "STANDARD",
            "jobs" => job["id"].as_str().unwrap(),
            "policies" => "monitor",
            "roles" => "deploy",
            "tiers" | "tiering" => "COLD",
            "users" => "alice",
            _ => "photos",
        };
        let filled = ["{id}", "{name}", "{tier}"]
            .iter()
            .fold(path[1..].to_owned(), |path, parameter| {
                path.replace(parameter, name)
            });
        let response = as_root(&admin, &format!("GET {filled}?bucket=photos"), "").await;
        failed.extend((response.status != 200).then(|| format!("{path} {}", response.status)));
    }
    // This process stores no master keys, and the only remote is a tier.
    assert_eq!(
        failed,
        ["/keyring 503", "/kms/keys 503", "/remotes/{name} 404",]
    );
    server.stop().await;
}

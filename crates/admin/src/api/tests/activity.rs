//! Permissions for rankings and recent requests, and their sums over processes.

use std::sync::Arc;

use enfilade_gateway::access::{AccessObserver as _, AccessRecord};
use serde_json::json;

use super::directory::{run, targets};
use super::identity::{add_user, post, processes};
use super::{Admin, AdminAccess, send, starting};

fn observe(admin: &Admin, bucket: &str, time_ms: u64, status: u16) {
    let mut record = AccessRecord::default();
    record.bucket = Some(bucket.to_owned());
    record.status = Some(status);
    record.time_ms = time_ms;
    record.request_id = time_ms;
    record.sent = 100;
    admin.activity.observe(&Arc::new(record));
}

#[tokio::test(start_paused = true)]
async fn a_monitor_sees_users_and_buckets_but_no_keys() {
    let [admin, _] = processes(AdminAccess::default());
    let monitor = add_user(&admin, "watcher", Some("monitor")).await;
    let tenant = add_user(&admin, "tenant", None).await;
    let (token, root) = (
        admin.transport.credentials(),
        admin.transport.root_credentials(),
    );
    let callers = [
        None,
        Some(&tenant),
        Some(&monitor),
        Some(&token),
        Some(&root),
    ];
    // An admitted query gets 503, because the process has not entered the directory.
    for (route, statuses) in [
        ("top/users", [401, 403, 503, 401, 503]),
        ("top/buckets", [401, 403, 503, 401, 503]),
        ("top/prefixes", [401, 403, 404, 401, 404]),
        ("activity/prefixes", [401, 403, 403, 401, 503]),
        ("activity/requests", [401, 403, 403, 401, 503]),
        ("activity/local/top", [401, 403, 403, 200, 200]),
        ("activity/local/requests", [401, 403, 403, 200, 200]),
    ] {
        let line = format!("POST /admin/v1/{route}");
        for (caller, status) in callers.into_iter().zip(statuses) {
            let body = r#"{"subject": "prefixes", "query": {}}"#;
            let response = send(&admin, caller, &line, body).await;
            assert_eq!(response.status, status, "{route}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn values_out_of_range_are_rejected() {
    let admin = starting();
    for (route, body) in [
        ("top/users", json!({"limit": 0})),
        ("top/users", json!({"limit": 101})),
        ("top/users", json!({"by": "size"})),
        ("top/buckets", json!({"window_seconds": 301})),
        ("activity/prefixes", json!({"depth": 3})),
        ("activity/requests", json!({"limit": 201})),
    ] {
        assert_eq!(
            post(&admin, route, body.clone()).await.error(),
            400,
            "{body}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn gateways_are_merged_and_silent_processes_are_named() {
    let enclosure = run(None).await;
    let first = run(Some(&enclosure.admin)).await;
    let second = run(Some(&enclosure.admin)).await;
    let silent = run(Some(&enclosure.admin)).await;
    silent.server.stop().await;
    targets(&enclosure.admin, 4).await;
    observe(&first.admin, "shared", 1, 200);
    observe(&second.admin, "shared", 2, 200);
    observe(&second.admin, "refused", 3, 403);
    observe(&first.admin, "single", 4, 200);

    let top = post(&enclosure.admin, "top/buckets", json!({"limit": 1}));
    let top = top.await.json();
    assert_eq!(top["gateways"], 2);
    assert_eq!(top["silent"], json!([silent.address]));
    assert_eq!(top["rows"][0]["name"], "shared");
    assert_eq!(top["rows"][0]["bytes_out"], 200);
    assert_eq!(top["other"]["requests"], 2);
    assert_eq!(top["total"]["errors"], 1);

    let recent = post(&enclosure.admin, "activity/requests", json!({"limit": 2}));
    let requests = &recent.await.json()["requests"];
    assert_eq!(requests.as_array().unwrap().len(), 2);
    assert_eq!(requests[0]["request_id"], "0000000000000004");
    assert_eq!(requests[1]["gateway"], json!(second.address));
}

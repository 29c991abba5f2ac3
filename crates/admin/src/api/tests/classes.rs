//! Refusals and permissions of the routes of classes and labels, in a cluster without drives.

use serde_json::json;

use super::identity::{add_user, post, processes};
use super::{AdminAccess, as_root, send};

#[tokio::test(start_paused = true)]
async fn a_refused_request_gives_the_reason_and_changes_nothing() {
    let [admin, _] = processes(AdminAccess::default());
    let before = as_root(&admin, "GET classes", "").await.json();
    let add = |field: &str, value| ("classes", json!({"name": "A", field: value}));
    let label = |body| ("labels", body);
    for ((route, body), status, reason) in [
        (add("name", json!("a\r\nb")), 400, "letters, digits"),
        (add("name", json!("<A>")), 400, "letters, digits"),
        (add("name", json!("standard")), 400, "choose another"),
        (add("profile", json!("8+0")), 400, "m 1 to 16"),
        (add("max_overhead", json!(0.4)), 400, "above 1"),
        (add("nines", json!(0)), 400, "at least 1"),
        (add("compression", json!("gzip")), 400, "zstd"),
        (add("nine", json!(11)), 400, "unknown field"),
        (add("profile", json!("8+3")), 409, "needs 11 more drives"),
        (
            add("survive_enclosures", json!(2)),
            409,
            "3 more enclosures",
        ),
        (
            add("survive_enclosures", json!(4)),
            409,
            "at most 7 replicas",
        ),
        (add("nines", json!(99)), 409, "lower --nines"),
        (
            add("max_overhead", json!(1.01)),
            409,
            "raise --max-overhead",
        ),
        (add("pool", json!("TLC")), 409, "no drive has the label"),
        (("classes/A", json!({})), 404, "does not exist"),
        (
            ("classes/STANDARD", json!({"nines": 9})),
            409,
            "more enclosures",
        ),
        (("classes/STANDARD/remove", json!({})), 409, "built in"),
        (
            label(json!({"enclosures": [1]})),
            400,
            "missing field `label`",
        ),
        (label(json!({"label": "a b"})), 400, "letters, digits"),
        (label(json!({"label": "a"})), 400, "at least one drive"),
        (
            label(json!({"label": null, "enclosures": [9]})),
            404,
            "enclosure 9",
        ),
    ] {
        let response = post(&admin, route, body).await;
        let error = response.json()["error"].as_str().unwrap().to_owned();
        assert!(
            response.status == status && error.contains(reason),
            "{error}"
        );
    }
    assert_eq!(as_root(&admin, "GET classes", "").await.json(), before);
}

#[tokio::test(start_paused = true)]
async fn a_monitor_sees_the_change_of_an_administrator_but_makes_none() {
    let [first, second] = processes(AdminAccess::default());
    let watcher = add_user(&first, "watcher", Some("monitor")).await;
    post(&first, "classes/STANDARD", json!({"compression": "zstd"})).await;
    let as_watcher = async |line| send(&second, Some(&watcher), line, "").await;
    let shown = as_watcher("GET /admin/v1/classes/STANDARD").await;
    assert_eq!(shown.json()["compression"], "zstd");
    for line in ["POST /admin/v1/classes", "POST /admin/v1/labels"] {
        assert_eq!(as_watcher(line).await.error(), 403);
    }
}

//! The setting and the job that move inline objects, against an in-memory metadata service.

use serde_json::json;

use super::identity::{add_user, post, processes};
use super::{AdminAccess, as_root, send};

#[tokio::test(start_paused = true)]
async fn the_age_is_stored_and_survives_changes_to_other_settings() {
    let [first, second] = processes(AdminAccess::default());
    let shown = async || as_root(&second, "GET settings", "").await.json();
    assert_eq!(shown().await["inline_days"], 30);
    for days in [json!(0), json!("off"), json!(36_500), json!(30)] {
        let set = post(&first, "settings", json!({"inline_days": days})).await;
        assert_eq!(set.json()["inline_days"], days);
        let other = post(&first, "settings", json!({"lifecycle_day_seconds": 60})).await;
        assert_eq!(other.status, 200);
        assert_eq!(shown().await["inline_days"], days);
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_request_gives_the_reason_and_changes_nothing() {
    let [admin, _] = processes(AdminAccess::default());
    let state = async || {
        let jobs = as_root(&admin, "GET jobs", "").await.json();
        (as_root(&admin, "GET settings", "").await.json(), jobs)
    };
    let before = state().await;
    let too_old = json!({"inline_days": 36_501, "lifecycle_day_seconds": 1, "repair_rate": 1});
    let no_day = json!({"inline_days": 1, "lifecycle_day_seconds": 0});
    for (route, body, status, reason) in [
        ("settings", too_old, 400, "from 0 to 36500 days"),
        ("settings", no_day, 400, "lifecycle day"),
        ("settings", json!({"inline_days": -1}), 400, "whole number"),
        ("settings", json!({"inline_days": "on"}), 400, "or \"off\""),
        ("inline-moves", json!({"days": 36_501}), 400, "36500 days"),
        ("inline-moves", json!({"day": 1}), 400, "unknown field"),
        ("inline-moves", json!({"bucket": "b"}), 404, "not exist"),
        ("inline-moves", json!({"bucket": ""}), 404, "not exist"),
    ] {
        let response = post(&admin, route, body).await;
        let error = response.json()["error"].as_str().unwrap().to_owned();
        assert!(
            response.status == status && error.contains(reason),
            "{error}"
        );
        assert_eq!(state().await, before, "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_an_administrator_starts_the_job_even_while_the_setting_is_off() {
    let [admin, _] = processes(AdminAccess::default());
    post(&admin, "settings", json!({"inline_days": "off"})).await;
    let watcher = add_user(&admin, "watcher", Some("monitor")).await;
    let refused = send(&admin, Some(&watcher), "POST /admin/v1/inline-moves", "").await;
    assert_eq!(refused.error(), 403);
    let job = post(&admin, "inline-moves", json!({"dry_run": true})).await;
    let job = job.json();
    assert!(job["kind"] == "inline" && job["dry_run"] == true, "{job}");
}

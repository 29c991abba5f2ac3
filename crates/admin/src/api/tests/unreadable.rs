//! Stored settings that do not parse, against an in-memory metadata service.

use enfilade_meta::api::document::{DocumentEdit, DocumentKey};
use enfilade_meta::env::Env;
use serde_json::json;

use super::identity::{post, processes};
use super::{AdminAccess, as_root};

#[tokio::test(start_paused = true)]
async fn an_unreadable_setting_fails_only_its_readers_until_it_is_discarded() {
    let [admin, _] = processes(AdminAccess::default());
    for (key, route) in [
        (DocumentKey::cluster("capacity-history", ""), "GET capacity"),
        (DocumentKey::cluster("remote", "COLD"), "GET tiers/COLD"),
        (
            DocumentKey::cluster("watermarks", ""),
            "GET tiering/watermarks",
        ),
    ] {
        let (name, before) = (key.to_string(), as_root(&admin, route, "").await.status);
        let damage = vec![DocumentEdit::put(key, "{")];
        let documents = admin.documents().unwrap();
        documents
            .edit(&Env::real(), damage, None)
            .await
            .unwrap()
            .unwrap();

        let refused = as_root(&admin, route, "").await;
        assert_eq!(refused.status, 409, "{route}");
        assert!(refused.json().to_string().contains(&name));
        assert_eq!(as_root(&admin, "GET settings", "").await.status, 200);

        let discard = async || {
            post(&admin, "settings/discard", json!({"name": name}))
                .await
                .status
        };
        assert_eq!([discard().await, discard().await], [200, 404]);
        assert_eq!(as_root(&admin, route, "").await.status, before);
    }
}

#[tokio::test(start_paused = true)]
async fn a_readable_setting_is_never_discarded() {
    let [admin, _] = processes(AdminAccess::default());
    post(&admin, "settings", json!({"inline_days": 7})).await;
    let refused = post(&admin, "settings/discard", json!({"name": "inline-days"})).await;
    assert_eq!(refused.status, 404);
    assert_eq!(
        as_root(&admin, "GET settings", "").await.json()["inline_days"],
        7
    );
}

#[tokio::test(start_paused = true)]
async fn unreadable_periods_are_not_shown_as_off_and_can_be_discarded() {
    let [admin, _] = processes(AdminAccess::default());
    let names = ["inline-days", "lifecycle-day"];
    let damage = names.map(|kind| DocumentEdit::put(DocumentKey::cluster(kind, ""), "soon"));
    let documents = admin.documents().unwrap();
    let edited = documents.edit(&Env::real(), damage.to_vec(), None).await;
    edited.unwrap().unwrap();

    let shown = as_root(&admin, "GET settings", "").await.json();
    assert!(shown["inline_days"].is_null(), "{shown}");
    assert_eq!(shown["lifecycle_day_seconds"], 86_400);
    for name in names {
        let discarded = post(&admin, "settings/discard", json!({"name": name})).await;
        assert_eq!(discarded.status, 200, "{name}");
    }
    let shown = as_root(&admin, "GET settings", "").await.json();
    assert_eq!(shown["inline_days"], 30);
}

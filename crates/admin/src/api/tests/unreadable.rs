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

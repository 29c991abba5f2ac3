//! An older image of the owner, which has its name (PROTOCOLS G).

use std::fs;
use std::time::Duration;

use enfilade_gateway::jobs::MoveAction::Migrate;
use enfilade_gateway::remotes::{self, LATER_STATE};
use enfilade_meta::testing::until;
use enfilade_remote::PROGRESS;
use serde_json::{Value, json};

use crate::support::client::call;
use crate::tiering::audit::settle;
use crate::tiering::fixture::{COLD, Fixture};

fn progress(fixture: &Fixture) -> Value {
    serde_json::from_slice(&fs::read(fixture.root(COLD).join(PROGRESS)).unwrap()).unwrap()
}

fn stored(owner: &str, count: u64) -> Value {
    let crc32c = crc_fast::crc32_iscsi(format!("{owner} {count}").as_bytes());
    json!({"owner": owner, "count": count, "crc32c": crc32c})
}

fn owner(fixture: &Fixture) -> String {
    let documents = fixture.cluster.gateway.view().documents();
    remotes::by_id(&documents, COLD).unwrap().owner
}

async fn migrated() -> Fixture {
    let fixture = Fixture::start().await;
    fixture.client.put("/data/key", "data").await.expect(200);
    fixture.run(Migrate, COLD).await;
    settle(&fixture.cluster).await;
    fixture
}

#[tokio::test(start_paused = true)]
async fn a_cluster_deletes_nothing_on_a_tier_that_a_later_state_has_used() {
    let fixture = migrated().await;
    let files = fixture.files(COLD, "");
    let count = progress(&fixture)["count"].as_u64().unwrap();
    let later = stored(&owner(&fixture), count + (1 << 40));
    fs::write(fixture.root(COLD).join(PROGRESS), later.to_string()).unwrap();
    let delete = call("DELETE", "/data/key");
    fixture.client.send(delete).await.expect(204);
    until("the tier is read-only", async || {
        owner(&fixture) == LATER_STATE
    })
    .await;
    settle(&fixture.cluster).await;
    assert_eq!(fixture.files(COLD, ""), files);
    assert_eq!(progress(&fixture), later);
}

#[tokio::test(start_paused = true)]
async fn the_count_rises_with_use_and_a_lost_corrupt_or_foreign_one_stops_nothing() {
    let fixture = migrated().await;
    let (us, path) = (owner(&fixture), fixture.root(COLD).join(PROGRESS));
    let foreign = stored("another", 1 << 40).to_string();
    let mut raised = progress(&fixture);
    raised["count"] = (1_u64 << 40).into();
    let raised = raised.to_string();
    for (number, found) in ["", "{", &foreign, &raised].into_iter().enumerate() {
        let before = progress(&fixture)["count"].as_u64();
        match found {
            "" => fs::remove_file(&path).unwrap(),
            found => fs::write(&path, found).unwrap(),
        }
        tokio::time::advance(Duration::from_secs(11)).await;
        let key = format!("/data/{number}");
        fixture.client.put(&key, "data").await.expect(200);
        fixture.run(Migrate, COLD).await;
        let after = progress(&fixture);
        assert!(after["count"].as_u64() > before && after["owner"] == *us);
        assert_eq!(owner(&fixture), us);
    }
}

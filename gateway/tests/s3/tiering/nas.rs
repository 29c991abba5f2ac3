//! The catalogs and the marker of a NAS volume on tiers.

use enfilade_gateway::jobs::MoveAction::{Migrate, Premigrate, Recall};
use enfilade_meta::testing::until;

use super::cloud::{CLOUD, Cloud};
use super::fixture::{COLD, DEEP, Options};
use crate::nas::{EVERYTHING, attach};
use crate::support::client::call;

const OWN: [&str; 3] = [
    ".enfilade/volume",
    ".enfilade/catalog/1/0",
    ".enfilade/catalog/2/0",
];

#[tokio::test(start_paused = true)]
async fn catalogs_stay_local_and_follow_the_data_to_each_tier_where_they_stay_online() {
    let cloud = Cloud::start(true, Some("DEEP_ARCHIVE")).await;
    let (fixture, cluster) = (&cloud.fixture, &cloud.fixture.cluster);
    let xml = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    let enable = call("PUT", "/data").query("versioning", "").body(xml);
    fixture.client.send(enable).await.expect(200);
    let nas = cluster.user("nas", Some(EVERYTHING)).await;
    let put = async |key: &str| nas.put(&format!("/data/{key}"), "body").await.expect(200);
    for key in ["file", OWN[0], OWN[1]] {
        put(key).await;
    }
    // One tier has data from before the attachment, and the other gets it afterwards.
    let file = || Options {
        prefix: "file",
        ..Options::default()
    };
    fixture.run_with(Premigrate, COLD, file()).await;
    attach(cluster, "data").await;
    fixture.run_with(Migrate, CLOUD, file()).await;
    put(OWN[2]).await;
    let tiers = async |key: &str| {
        let record = fixture.record(key).await;
        [COLD, DEEP, CLOUD].map(|tier| record.residency().verified_on(tier).is_some())
    };
    for key in OWN {
        until("the copies", async || {
            fixture.tick();
            tiers(key).await == [true, false, true]
        })
        .await;
    }
    fixture.run(Migrate, CLOUD).await;
    let tier = cloud.store();
    for key in OWN {
        assert!(fixture.record(key).await.is_local(), "{key}");
    }
    for object in cloud.objects(".0") {
        let name = &object[object.find("objects/").unwrap()..];
        assert_eq!(
            tier.inspect(name).await.unwrap().access,
            enfilade_remote::Access::Online
        );
    }
    assert_eq!(
        cloud.objects(".0").len(),
        OWN.len(),
        "the file alone is in a pack"
    );

    let emptying = Options {
        drop_remote: true,
        ..Options::default()
    };
    fixture.run_with(Recall, COLD, emptying).await;
    put(".enfilade/catalog/3/0").await;
    until("the copy", async || tiers(".enfilade/catalog/3/0").await[2]).await;
    for key in OWN.into_iter().chain([".enfilade/catalog/3/0"]) {
        assert_eq!(tiers(key).await, [false, false, true], "{key}");
    }
}

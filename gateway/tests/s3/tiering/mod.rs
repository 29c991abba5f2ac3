//! Moving versions to tiers and back, and reading them wherever they are.

mod archives;
mod audit;
mod bills;
mod budgets;
mod cloud;
mod faults;
pub(crate) mod fixture;
mod nas;
mod outages;
mod pack_costs;
mod packs;
mod proofs;
mod recover;
mod safeguards;
mod transfers;
mod year;

use bytes::Bytes;
use enfilade_gateway::jobs::MoveAction::{Migrate, Premigrate, Recall};
use enfilade_meta::testing::until;

use self::fixture::{COLD, DEEP, Fixture, Options};
use crate::compression::{digits, set_compression};
use crate::encryption::fixture::{FRAME, MODES, Mode, PART, Upload, noise};
use crate::support::client::call;

/// Objects of every layout, in every mode of encryption, and compressed ones.
async fn write_all_kinds(fixture: &Fixture) -> Vec<(String, Mode, Bytes)> {
    let mut objects = Vec::new();
    for (seed, mode) in (0..).zip(MODES) {
        for len in [0, 100, FRAME, 5 * FRAME + 7] {
            let (path, body) = (format!("/data/{seed}-{len}"), noise(len, seed));
            mode.put(&fixture.client, &path, &body).await;
            objects.push((path, mode, body));
        }
    }
    for (seed, mode) in [(8, Mode::Plain), (9, Mode::S3)] {
        let (path, body) = (format!("/data/parts-{seed}"), noise(4 * PART + 50, seed));
        let mut upload = Upload::create(&fixture.client, mode, call("POST", &path)).await;
        for (number, part) in (1..).zip(body.chunks(2 * PART + 3)) {
            upload
                .add(number, |call| call.body(body.slice_ref(part)))
                .await;
        }
        upload.complete().await;
        objects.push((path, mode, body));
    }
    set_compression(&fixture.cluster, "data", true, true).await;
    for (seed, mode) in [(10, Mode::Plain), (11, Mode::S3)] {
        let path = format!("/data/compressed-{seed}");
        let parts = [vec![7; PART].into(), digits(5 * FRAME + 7, seed)];
        let mut upload = Upload::create(&fixture.client, mode, call("POST", &path)).await;
        for (number, part) in (1..).zip(&parts) {
            upload.add(number, |call| call.body(part.clone())).await;
        }
        upload.complete().await;
        objects.push((path, mode, parts.concat().into()));
    }
    set_compression(&fixture.cluster, "data", false, false).await;
    objects
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_object_reads_the_same_after_each_move() {
    let fixture = Fixture::start().await;
    let (client, objects) = (&fixture.client, write_all_kinds(&fixture).await);
    let identities = async || {
        let listing = client
            .send(call("GET", "/data").query("versions", ""))
            .await;
        ["VersionId", "ETag", "LastModified", "Size"].map(|name| listing.elements(name))
    };
    let before = identities().await;
    let bytes: usize = objects.iter().map(|(.., body)| body.len()).sum();
    for (action, class) in [
        (Premigrate, ""),
        (Migrate, "COLD"),
        (Recall, ""),
        (Migrate, "COLD"),
    ] {
        let job = fixture.run(action, COLD).await;
        assert_eq!(
            (job.objects, job.bytes),
            (objects.len() as u64, bytes as u64)
        );
        assert_eq!(
            fixture.run(action, COLD).await.objects,
            0,
            "{action:?} again"
        );
        assert_eq!(fixture.record("0-100").await.is_local(), class.is_empty());
        assert_eq!(identities().await, before);
        for (path, mode, body) in &objects {
            let whole = mode.get(client, path).await;
            assert!(whole.body == body, "{path} after {action:?}");
            assert_eq!(whole.header("x-amz-storage-class"), class);
            if let Some(last) = body.len().checked_sub(2) {
                let range = format!("bytes={}-{last}", last / 3);
                let get = mode.access(call("GET", path)).header("range", &range);
                assert!(client.send(get).await.expect(206).body == body[last / 3..=last]);
            }
        }
    }
    assert_eq!(
        fixture.manifests(COLD).len(),
        objects.len(),
        "one copy each"
    );
    let second = call("GET", "/data/parts-9").query("partNumber", "2");
    assert!(client.send(second).await.body == noise(4 * PART + 50, 9)[2 * PART + 3..4 * PART + 6]);
    let copy = Mode::S3.source(call("PUT", "/data/copy"), "/data/parts-9");
    client.send(copy).await.expect(200);
    let copy = client.get("/data/copy").await;
    assert!(copy.body == noise(4 * PART + 50, 9) && copy.header("x-amz-storage-class").is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_dry_run_counts_a_prefix_and_listings_show_the_class() {
    let fixture = Fixture::start().await;
    let client = &fixture.client;
    for key in ["a/1", "a/2", "b"] {
        client
            .put(&format!("/data/{key}"), "12345")
            .await
            .expect(200);
    }
    for (dry_run, files) in [(true, 0), (false, 4)] {
        let options = Options {
            prefix: "a/",
            dry_run,
            ..Options::default()
        };
        let job = fixture.run_with(Migrate, COLD, options).await;
        assert_eq!((job.objects, job.bytes), (2, 10));
        assert_eq!(fixture.files(COLD, "").len(), files);
    }
    for (name, value) in [("prefix", ""), ("list-type", "2"), ("versions", "")] {
        let listing = client.send(call("GET", "/data").query(name, value)).await;
        assert_eq!(
            listing.elements("StorageClass"),
            ["COLD", "COLD", "STANDARD"]
        );
    }
    let attributes = call("GET", "/data/a/1").query("attributes", "");
    let attributes = attributes.header("x-amz-object-attributes", "StorageClass");
    assert_eq!(
        client.send(attributes).await.elements("StorageClass"),
        ["COLD"]
    );
}

#[tokio::test(start_paused = true)]
async fn a_copy_onto_itself_stays_on_the_tier_unless_it_names_standard() {
    let fixture = Fixture::start().await;
    let client = &fixture.client;
    client.put("/data/key", "12345").await.expect(200);
    fixture.run(Migrate, COLD).await;
    for (name, value, class) in [
        ("x-amz-metadata-directive", "REPLACE", "COLD"),
        ("x-amz-storage-class", "STANDARD", ""),
    ] {
        let copy = call("PUT", "/data/key").header("x-amz-copy-source", "/data/key");
        client.send(copy.header(name, value)).await.expect(200);
        let read = client.get("/data/key").await;
        assert_eq!(
            (read.header("x-amz-storage-class"), &*read.text()),
            (class, "12345")
        );
    }
}

#[tokio::test(start_paused = true)]
async fn manifests_follow_changes_and_released_copies_are_deleted_after_their_time() {
    let fixture = Fixture::start().await;
    let client = &fixture.client;
    let enabled = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    let versioning = call("PUT", "/data").query("versioning", "").body(enabled);
    client.send(versioning).await.expect(200);
    let version = client
        .put("/data/key", "old")
        .await
        .header("x-amz-version-id")
        .to_owned();
    fixture.run(Migrate, COLD).await;
    assert_eq!(fixture.manifests(COLD)[0]["current"], true);

    let tags = "<Tagging><TagSet><Tag><Key>k</Key><Value>v</Value></Tag></TagSet></Tagging>";
    let tagging = call("PUT", "/data/key").query("tagging", "").body(tags);
    client.send(tagging).await.expect(200);
    client.put("/data/key", "new").await.expect(200);
    until("the manifest is rewritten", async || {
        let manifest = fixture.manifests(COLD).remove(0);
        manifest["current"] == false && manifest["attributes"]["tags"]["k"] == "v"
    })
    .await;

    let old = |method| call(method, "/data/key").query("versionId", &version);
    assert_eq!(client.send(old("GET")).await.text(), "old");
    client.send(old("DELETE")).await.expect(204);
    let has_tombstone = async || fixture.files(COLD, ".deleted").len() == 1;
    until("the copy has a tombstone", has_tombstone).await;
    assert_eq!(
        fixture.files(COLD, ".0").len(),
        1,
        "the data is kept for now"
    );
    fixture.collect_garbage(COLD, 0).await;
}

#[tokio::test(start_paused = true)]
async fn a_version_moves_between_tiers_and_leaves_them_on_request() {
    let fixture = Fixture::start().await;
    let body = noise(3 * FRAME, 1);
    fixture
        .client
        .put("/data/key", body.clone())
        .await
        .expect(200);
    fixture.run(Migrate, COLD).await;
    fixture.run(Migrate, DEEP).await;
    fixture.collect_garbage(COLD, 0).await;
    let read = fixture.client.get("/data/key").await;
    assert!(read.body == body && read.header("x-amz-storage-class") == "DEEP");

    let options = Options {
        drop_remote: true,
        ..Options::default()
    };
    assert_eq!(fixture.run_with(Recall, COLD, options).await.objects, 0);
    assert_eq!(fixture.run_with(Recall, DEEP, options).await.objects, 1);
    fixture.collect_garbage(DEEP, 0).await;
    assert!(fixture.client.get("/data/key").await.body == body);
}

#[tokio::test(start_paused = true)]
async fn restore_object_answers_as_s3_does() {
    const DAY: &str = "<RestoreRequest><Days>1</Days></RestoreRequest>";
    let fixture = Fixture::start().await;
    let client = &fixture.client;
    client.put("/data/key", "12345").await.expect(200);
    fixture
        .restore("key", DAY)
        .await
        .refused(403, "InvalidObjectState");
    fixture
        .restore("absent", DAY)
        .await
        .refused(404, "NoSuchKey");
    fixture.run(Migrate, COLD).await;
    for days in ["0", "-1", "x", "99999999999"] {
        let body = DAY.replace('1', days);
        fixture.restore("key", &body).await.expect(400);
    }
    let stranger = fixture.cluster.user("stranger", None).await;
    let request = call("POST", "/data/key").query("restore", "").body(DAY);
    stranger.send(request).await.refused(403, "AccessDenied");

    let status = async || {
        client
            .head("/data/key")
            .await
            .header("x-amz-restore")
            .to_owned()
    };
    let while_down = async || {
        fixture.restore("key", DAY).await.expect(202);
        fixture
            .restore("key", DAY)
            .await
            .refused(409, "RestoreAlreadyInProgress");
        assert_eq!(status().await, "ongoing-request=\"true\"");
    };
    fixture.unmounted(COLD, while_down).await;
    let is_restored = async || {
        fixture.tick();
        status().await.contains("\"false\", expiry-date=")
    };
    until("the object is restored", is_restored).await;
    let read = async || {
        let read = client.get("/data/key").await;
        assert_eq!(
            (&*read.text(), read.header("x-amz-storage-class")),
            ("12345", "COLD")
        );
    };
    fixture.unmounted(COLD, read).await;

    let first = status().await;
    fixture
        .restore("key", &DAY.replace('1', "9"))
        .await
        .expect(200);
    assert_ne!(status().await, first);
    fixture
        .restore("key", "<RestoreRequest/>")
        .await
        .expect(200);
    let head = client.head("/data/key").await;
    assert_eq!(
        (
            head.header("x-amz-restore"),
            head.header("x-amz-storage-class")
        ),
        ("", "")
    );
}

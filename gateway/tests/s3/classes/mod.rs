//! How an object gets its storage class, and where clients see it.

mod combinations;
mod fixture;
mod rules;

use enfilade_gateway::jobs::MoveAction::{Migrate, Recall};
use enfilade_meta::api::class::{BucketStorage, Compression};

use self::fixture::{CLASS, LEN};
use crate::encryption::fixture::{Mode, PART, Upload, noise};
use crate::support::client::call;
use crate::tiering::fixture::{COLD, Fixture};

#[tokio::test(start_paused = true)]
async fn the_header_overrides_the_class_of_the_bucket_and_standard_does_not() {
    let fixture = Fixture::with_classes().await;
    fixture.put_in("a", "").await;
    assert!(fixture.record("a").await.extensions().is_empty());
    fixture.set_bucket_class("SLOW").await;
    for (key, class) in [("b", ""), ("c", "STANDARD"), ("d", "FAST")] {
        fixture.put_in(key, class).await;
    }
    let expected = ["STANDARD", "SLOW", "SLOW", "FAST"];
    for (key, class) in ["a", "b", "c", "d"].into_iter().zip(expected) {
        fixture.assert_in(key, class, key == "d").await;
        let get = call("GET", &format!("/data/{key}")).query("attributes", "");
        let get = get.header("x-amz-object-attributes", "StorageClass");
        let attributes = fixture.client.send(get).await;
        assert_eq!(attributes.elements("StorageClass"), [class]);
    }
    for (name, value) in [("prefix", ""), ("list-type", "2"), ("versions", "")] {
        let list = call("GET", "/data").query(name, value);
        let listing = fixture.client.send(list).await;
        assert_eq!(listing.elements("StorageClass"), expected, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_name_that_takes_no_writes_is_refused_with_its_cause() {
    let fixture = Fixture::with_classes().await;
    fixture.put_in("source", "SLOW").await;
    fixture.remove_class("SLOW").await;
    for (class, cause) in [
        ("GLACIER", "no storage class"),
        ("fast", "no storage class"),
        ("COLD", "is a tier"),
        ("SLOW", "was removed"),
    ] {
        for request in [
            call("PUT", "/data/key").body("data"),
            call("PUT", "/data/key").header("x-amz-copy-source", "/data/source"),
            call("POST", "/data/key").query("uploads", ""),
        ] {
            let answer = fixture.client.send(request.header(CLASS, class)).await;
            let text = answer.refused(400, "InvalidStorageClass").text();
            assert!(text.contains(cause), "{text}");
        }
    }
    assert_eq!(fixture.listed_classes().await, ["SLOW"]);
    assert!(fixture.client.get("/data/source").await.body == vec![7; LEN]);
}

#[tokio::test(start_paused = true)]
async fn all_parts_follow_the_class_with_which_their_upload_began() {
    let fixture = Fixture::with_classes().await;
    let client = &fixture.client;
    fixture.put_in("source", "PACKED").await;
    fixture.set_bucket_class("SLOW").await;
    let create = call("POST", "/data/chosen").header(CLASS, "FAST");
    let mut chosen = Upload::create(client, Mode::Plain, create).await;
    let mut default = Upload::create(client, Mode::Plain, call("POST", "/data/default")).await;
    fixture.set_bucket_class("STANDARD").await;
    let uploads = client.send(call("GET", "/data").query("uploads", "")).await;
    assert_eq!(uploads.elements("StorageClass"), ["FAST", "SLOW"]);
    for (upload, key, class) in [
        (&mut chosen, "/data/chosen", "FAST"),
        (&mut default, "/data/default", "SLOW"),
    ] {
        upload.add(1, |part| part.body(noise(PART, 1))).await;
        (upload.add(2, |part| Mode::Plain.source(part, "/data/source"))).await;
        let parts = call("GET", key).query("uploadId", &upload.id);
        assert_eq!(client.send(parts).await.elements("StorageClass"), [class]);
    }
    fixture.remove_class("FAST").await;
    let late = client.send(chosen.part(3).body("data")).await;
    late.refused(400, "InvalidStorageClass");
    chosen.complete().await;
    default.complete().await;
    fixture.assert_in("chosen", "FAST", true).await;
    fixture.assert_in("default", "SLOW", false).await;
}

#[tokio::test(start_paused = true)]
async fn a_copy_onto_itself_moves_the_data_only_to_a_class_that_it_names() {
    let fixture = Fixture::with_classes().await;
    let copy = async |key: &str, name: &str, value: &str| {
        let copy = call("PUT", &format!("/data/{key}")).header("x-amz-copy-source", "/data/key");
        let answer = fixture.client.send(copy.header(name, value)).await;
        answer.expect(200);
        fixture.record(key).await.stamp
    };
    fixture.put_in("key", "FAST").await;
    let (stamp, directive) = (
        fixture.record("key").await.stamp,
        "x-amz-metadata-directive",
    );
    copy("other", directive, "COPY").await;
    fixture.assert_in("other", "STANDARD", false).await;
    for (name, value) in [(directive, "REPLACE"), (CLASS, "FAST")] {
        assert_eq!(copy("key", name, value).await, stamp);
        fixture.assert_in("key", "FAST", true).await;
    }
    assert_ne!(copy("key", CLASS, "SLOW").await, stamp);
    fixture.assert_in("key", "SLOW", true).await;
    fixture.keep_versions().await;
    copy("key", directive, "REPLACE").await;
    fixture.assert_in("key", "SLOW", true).await;
    copy("key", CLASS, "STANDARD").await;
    fixture.assert_in("key", "STANDARD", false).await;
    assert!(fixture.client.get("/data/key").await.body == vec![7; LEN]);
}

#[tokio::test(start_paused = true)]
async fn a_policy_can_reserve_a_class() {
    let fixture = Fixture::with_classes().await;
    let policy = r#"{"Version":"2012-10-17","Statement":[
        {"Effect":"Allow","Action":"s3:*","Resource":"*"},
        {"Effect":"Deny","Action":"s3:PutObject","Resource":"*",
         "Condition":{"StringEquals":{"s3:x-amz-storage-class":"FAST"}}}]}"#;
    let user = fixture.cluster.user("user", Some(policy)).await;
    for (class, status) in [("SLOW", 200), ("FAST", 403)] {
        for request in [
            call("PUT", "/data/key"),
            call("PUT", "/data/copy").header("x-amz-copy-source", "/data/key"),
            call("POST", "/data/key").query("uploads", ""),
        ] {
            user.send(request.header(CLASS, class)).await.expect(status);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_recall_returns_to_a_chosen_class_and_otherwise_to_that_of_the_bucket() {
    let fixture = Fixture::with_classes().await;
    // Compressed, the data would be small enough to stay inline.
    let off = |settings: &mut BucketStorage| settings.compression = Some(Compression::Off);
    fixture.cluster.set_storage("data", off).await;
    for (key, class) in [("chosen", "FAST"), ("default", ""), ("removed", "PACKED")] {
        fixture.put_in(key, class).await;
    }
    fixture.run(Migrate, COLD).await;
    assert_eq!(fixture.listed_classes().await, ["COLD"; 3]);
    fixture.set_bucket_class("SLOW").await;
    fixture.remove_class("PACKED").await;
    assert_eq!(fixture.run(Recall, COLD).await.objects, 3);
    fixture.assert_in("chosen", "FAST", true).await;
    fixture.assert_in("default", "SLOW", false).await;
    fixture.assert_in("removed", "SLOW", false).await;
    assert!(fixture.client.get("/data/removed").await.body == vec![7; LEN]);
}

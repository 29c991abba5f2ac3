//! Tags, CORS, lifecycle rules and the fixed bucket sub-resources.

use crate::support::client::{Call, call};
use crate::support::cluster::Cluster;

const TAGS: &str =
    "<Tagging><TagSet><Tag><Key>a&lt;b</Key><Value>1</Value></Tag></TagSet></Tagging>";
const CORS: &str = "<CORSConfiguration><CORSRule><AllowedOrigin>https://*.example</AllowedOrigin>\
    <AllowedMethod>GET</AllowedMethod><AllowedHeader>range</AllowedHeader>\
    <ExposeHeader>ETag</ExposeHeader></CORSRule></CORSConfiguration>";
const LIFECYCLE: &str = "<LifecycleConfiguration><Rule><Filter><Prefix>log/</Prefix></Filter>\
    <Status>Enabled</Status><Expiration><Date>2200-01-01T00:00:00Z</Date></Expiration></Rule>\
    </LifecycleConfiguration>";

/// The sub-resource, a valid document, an element in it, and the error while none is stored.
const KINDS: [(&str, &str, &str, &str); 3] = [
    ("tagging", TAGS, "Value", "NoSuchTagSet"),
    ("cors", CORS, "ExposeHeader", "NoSuchCORSConfiguration"),
    (
        "lifecycle",
        LIFECYCLE,
        "Prefix",
        "NoSuchLifecycleConfiguration",
    ),
];

fn on(method: &'static str, resource: &str) -> Call {
    call(method, "/bucket").query(resource, "")
}

#[tokio::test(start_paused = true)]
async fn a_malformed_configuration_is_named_and_changes_nothing() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    for (kind, xml, element, missing) in KINDS {
        client.send(on("GET", kind)).await.refused(404, missing);
        client.send(on("PUT", kind).body(xml)).await.expect(200);
        let stored = client.send(on("GET", kind)).await.expect(200);
        assert!(stored.element(element).is_some(), "{}", stored.text());
        let misspelt = on("PUT", kind).body(xml.replace(element, "Misspelt"));
        let error = client.send(misspelt).await.refused(400, "MalformedXML");
        assert!(error.text().contains("/Misspelt is unknown"), "{kind}");
        assert_eq!(client.send(on("GET", kind)).await.text(), stored.text());
        client.send(on("DELETE", kind)).await.expect(204);
        client.send(on("GET", kind)).await.refused(404, missing);
    }
}

#[tokio::test(start_paused = true)]
async fn changing_tags_keeps_the_object() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let put = call("PUT", "/bucket/key").header("x-amz-tagging", "x=1&y");
    client.send(put.body("data")).await.expect(200);
    let before = client.head("/bucket/key").await;
    assert_eq!(before.header("x-amz-tagging-count"), "2");
    let tagging = |method| call(method, "/bucket/key").query("tagging", "");
    client.send(tagging("PUT").body(TAGS)).await.expect(200);
    assert_eq!(client.send(tagging("GET")).await.elements("Value"), ["1"]);
    client.send(tagging("DELETE")).await.expect(204);
    let after = client.get("/bucket/key").await.expect(200);
    assert_eq!(after.header("x-amz-tagging-count"), "");
    assert_eq!(after.header("etag"), before.header("etag"));
    assert_eq!(after.text(), "data");
}

#[tokio::test(start_paused = true)]
async fn cors_headers_accompany_errors_and_grant_no_access() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let origin = "https://app.example";
    let from = |method, origin| call(method, "/bucket/key").header("origin", origin);
    let preflight = |origin, headers| {
        from("OPTIONS", origin)
            .header("access-control-request-method", "GET")
            .header("access-control-request-headers", headers)
    };
    client
        .anonymous(preflight(origin, "range"))
        .await
        .expect(403);
    client.send(on("PUT", "cors").body(CORS)).await.expect(200);
    let allowed = client
        .anonymous(preflight(origin, "Range"))
        .await
        .expect(200);
    assert_eq!(allowed.header("access-control-allow-headers"), "Range");
    for refused in [
        preflight(origin, "range, other"),
        preflight("https://b.test", "range"),
    ] {
        let answer = client.anonymous(refused).await.expect(403);
        assert_eq!(answer.header("access-control-allow-origin"), "");
    }
    for answer in [
        client.anonymous(from("GET", origin)).await.expect(403),
        client.send(from("GET", origin)).await.expect(404),
    ] {
        assert_eq!(answer.header("access-control-allow-origin"), origin);
        assert_eq!(answer.header("access-control-expose-headers"), "ETag");
    }
}

#[tokio::test(start_paused = true)]
async fn lifecycle_rules_get_ids_and_announce_expirations() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let name = "x-amz-transition-default-minimum-object-size";
    let put = on("PUT", "lifecycle").body(LIFECYCLE);
    let default = client.send(put.clone()).await.expect(200);
    assert_eq!(default.header(name), "all_storage_classes_128K");
    let varies = put.clone().header(name, "varies_by_storage_class");
    client.send(varies).await.expect(200);
    client
        .send(put.header(name, "1"))
        .await
        .refused(400, "InvalidArgument");
    let stored = client.send(on("GET", "lifecycle")).await.expect(200);
    assert_eq!(stored.header(name), "varies_by_storage_class");
    let id = stored.element("ID").unwrap();
    let expected = format!("expiry-date=\"Wed, 01 Jan 2200 00:00:00 GMT\", rule-id=\"{id}\"");
    for answer in [
        client.put("/bucket/log/a", "a").await,
        client.head("/bucket/log/a").await,
    ] {
        assert_eq!(answer.header("x-amz-expiration"), expected);
    }
    assert_eq!(
        client
            .put("/bucket/a", "a")
            .await
            .header("x-amz-expiration"),
        ""
    );
}

#[tokio::test(start_paused = true)]
async fn sub_resources_read_as_never_set() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    for (resource, status, text) in [
        ("accelerate", 200, "<AccelerateConfiguration"),
        ("logging", 200, "<BucketLoggingStatus"),
        ("notification", 200, "<NotificationConfiguration"),
        ("requestPayment", 200, "<Payer>BucketOwner</Payer>"),
        ("replication", 404, "ReplicationConfigurationNotFoundError"),
        ("website", 404, "NoSuchWebsiteConfiguration"),
    ] {
        let answer = client.send(on("GET", resource)).await.expect(status);
        assert!(answer.text().contains(text), "{}", answer.text());
        if !["notification", "replication"].contains(&resource) {
            client.send(on("PUT", resource)).await.expect(501);
        }
        let elsewhere = call("GET", "/missing").query(resource, "");
        client.send(elsewhere).await.refused(404, "NoSuchBucket");
    }
}

#[tokio::test(start_paused = true)]
async fn each_key_of_a_batch_delete_is_authorized() {
    let cluster = Cluster::start().await;
    let root = cluster.bucket("bucket").await;
    let policy = r#"{"Version": "2012-10-17", "Statement": [{"Effect": "Allow",
        "Action": "s3:DeleteObject", "Resource": "arn:aws:s3:::bucket/mine*"}]}"#;
    let user = cluster.user("alice", Some(policy)).await;
    for key in ["mine", "mine-too", "theirs"] {
        root.put(&format!("/bucket/{key}"), "data")
            .await
            .expect(200);
    }
    let batch = on("POST", "delete").body(
        "<Delete><Object><Key>mine</Key></Object><Object><Key>theirs</Key></Object>\
         <Object><Key>mine-too</Key><VersionId>null</VersionId></Object>\
         <Object><Key>mine-too</Key><ETag>\"guess\"</ETag></Object></Delete>",
    );
    let answer = user.send(batch).await.expect(200);
    assert_eq!(answer.elements("Code"), ["AccessDenied"; 3]);
    for (key, status) in [("mine", 404), ("mine-too", 200), ("theirs", 200)] {
        root.head(&format!("/bucket/{key}")).await.expect(status);
    }
}

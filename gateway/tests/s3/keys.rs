//! Keys and parameters with the characters that XML 1.0 forbids.

use crate::forms;
use crate::multipart::{begin, complete, etag, part};
use crate::support::client::call;
use crate::support::cluster::Cluster;

/// Every forbidden character.
pub(crate) fn forbidden() -> String {
    let controls = ('\0'..' ').filter(|control| !"\t\n\r".contains(*control));
    controls.chain(['\u{fffe}', '\u{ffff}']).collect()
}

fn references(text: &str) -> String {
    let reference = |character| format!("&#x{:x};", u32::from(character));
    text.chars().map(reference).collect()
}

#[tokio::test(start_paused = true)]
async fn every_response_refers_to_the_forbidden_characters_of_a_key() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    for key in [forbidden(), "\u{ffff}".to_owned()] {
        let path = format!("/bucket/{key}");
        let escaped = references(&key);
        let names_key = async |request| {
            let answer = client.send(request).await.expect(200);
            assert_eq!(answer.elements("Key"), [escaped.as_str()]);
            assert!(!answer.text().contains(|it| key.contains(it)));
            answer
        };
        let listing = || call("GET", "/bucket").query("prefix", &key);

        let created = names_key(call("POST", &path).query("uploads", "")).await;
        let upload = created.element("UploadId").unwrap();
        let stored = client.send(part(&path, &upload, "1").body("data")).await;
        names_key(call("GET", &path).query("uploadId", &upload)).await;
        names_key(listing().query("uploads", "")).await;
        names_key(complete(&path, &upload, &[("1", &etag(&stored))])).await;
        names_key(listing().query("delimiter", &key)).await;
        names_key(listing().query("list-type", "2")).await;
        names_key(listing().query("versions", "")).await;
        let buckets = client.send(call("GET", "/").query("prefix", &key)).await;
        assert_eq!(buckets.expect(200).elements("Prefix"), [escaped.as_str()]);

        for spelling in [&escaped, &key] {
            client.put(&path, "data").await.expect(200);
            let body = format!("<Delete><Object><Key>{spelling}</Key></Object></Delete>");
            names_key(call("POST", "/bucket").query("delete", "").body(body)).await;
            client.head(&path).await.expect(404);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_form_may_name_such_a_key() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("forms").await;
    let key = format!("up/{}", forbidden());
    let status = serde_json::json!({"success_action_status": "201"});
    let fields = [("key", key.as_str()), ("success_action_status", "201")];
    let form = forms::signed(&client, &[status], &fields);
    let answer = forms::post(&client, &form, b"data").await.expect(201);
    let escaped = format!("up/{}", references(&forbidden()));
    assert_eq!(answer.elements("Key"), [escaped]);
}

#[tokio::test(start_paused = true)]
async fn an_error_stays_well_formed_whatever_it_repeats() {
    let cluster = Cluster::start().await;
    let root = cluster.bucket("bucket").await;
    let stranger = cluster.user("stranger", None).await;
    let text = forbidden();
    let path = format!("/bucket/{text}");
    let upload = begin(&root, &path).await;
    let bucket = || call("GET", "/bucket");
    let parts = || call("GET", &path).query("uploadId", &upload);
    let tagging = call("PUT", &path).header("x-amz-tagging", "%01=%00");
    let metadata = call("PUT", &path).query(&format!("x-amz-meta-{text}"), "a");
    let reference = format!("<Delete>&#{text};</Delete>");
    let malformed = call("POST", "/bucket").query("delete", "").body(reference);
    for (client, request, status) in [
        (&root, bucket().query("max-keys", &text), 400),
        (
            &root,
            bucket().query("uploads", "").query("max-uploads", &text),
            400,
        ),
        (
            &root,
            bucket().query("list-type", "2").query("fetch-owner", &text),
            400,
        ),
        (&root, bucket().query("encoding-type", &text), 400),
        (&root, call("GET", "/").query("max-buckets", &text), 400),
        (&root, call("GET", &path).query("partNumber", &text), 400),
        (&root, call("GET", &path).query("versionId", &text), 404),
        (&root, call("GET", &path).query("uploadId", &text), 404),
        (&root, call("GET", &path), 404),
        (&root, parts().query("max-parts", &text), 400),
        (&root, parts().query("part-number-marker", &text), 400),
        (&root, tagging, 400),
        (&root, metadata, 400),
        (&root, malformed, 400),
        (&stranger, call("GET", &path), 403),
        (&stranger, call("PUT", &path), 403),
    ] {
        let answer = client.send(request.clone()).await;
        let document = answer.text();
        assert_eq!(answer.status, status, "{request:?}: {document}");
        assert!(document.ends_with("</Error>"), "{request:?}: {document}");
        assert!(!document.contains(|it| text.contains(it)), "{document}");
        assert!(!document.contains("&#x"), "{document}");
    }
}

//! Listings through the whole stack.

use enfilade_meta::call::{Answer as MetadataAnswer, Call as MetadataCall};

use crate::support::client::{Answer, Client, call};
use crate::support::cluster::Cluster;

async fn filled(cluster: &Cluster, keys: &[&'static str]) -> Client {
    let client = cluster.bucket("bucket").await;
    for key in keys {
        client
            .put(&format!("/bucket/{key}"), *key)
            .await
            .expect(200);
    }
    client
}

fn list(parameters: &[(&str, &str)]) -> crate::support::client::Call {
    let list = call("GET", "/bucket");
    parameters
        .iter()
        .fold(list, |list, (name, value)| list.query(name, value))
}

/// All keys and folded prefixes, over all pages of that size, by the second version.
async fn pages(client: &Client, parameters: &[(&str, &str)], size: &str) -> Vec<String> {
    let (mut all, mut token) = (Vec::new(), None::<String>);
    loop {
        let mut request = list(parameters)
            .query("list-type", "2")
            .query("max-keys", size);
        if let Some(token) = &token {
            request = request.query("continuation-token", token);
        }
        let page = client.send(request).await.expect(200);
        let mut entries = page.elements("Key");
        for prefixes in page.elements("CommonPrefixes") {
            entries.push(prefixes.replace("<Prefix>", "").replace("</Prefix>", ""));
        }
        assert_eq!(page.element("KeyCount").unwrap(), entries.len().to_string());
        all.extend(entries);
        token = page.element("NextContinuationToken");
        assert_eq!(
            page.element("IsTruncated").unwrap(),
            token.is_some().to_string()
        );
        if token.is_none() {
            return all;
        }
    }
}

const KEYS: [&str; 7] = ["a", "b/1", "b/2", "b/c/3", "d", "e/4", "f"];

#[tokio::test(start_paused = true)]
async fn pages_of_any_size_give_every_entry_once_in_order() {
    let cluster = Cluster::start().await;
    let client = filled(&cluster, &KEYS).await;
    for size in ["1", "2", "3", "1000"] {
        assert_eq!(pages(&client, &[], size).await, KEYS, "{size}");
        let mut folded = pages(&client, &[("delimiter", "/")], size).await;
        folded.sort();
        assert_eq!(folded, ["a", "b/", "d", "e/", "f"], "{size}");
        let mut inner = pages(&client, &[("delimiter", "/"), ("prefix", "b/")], size).await;
        inner.sort();
        assert_eq!(inner, ["b/1", "b/2", "b/c/"], "{size}");
        let after = pages(&client, &[("start-after", "b/2")], size).await;
        assert_eq!(after, ["b/c/3", "d", "e/4", "f"], "{size}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_first_version_pages_by_markers() {
    let cluster = Cluster::start().await;
    let client = filled(&cluster, &KEYS).await;
    let page =
        |marker: &'static str| list(&[("delimiter", "/"), ("max-keys", "2"), ("marker", marker)]);
    let first = client.send(page("")).await.expect(200);
    assert_eq!(first.elements("Key"), ["a"]);
    assert_eq!(first.element("NextMarker").as_deref(), Some("b/"));
    assert_eq!(first.element("IsTruncated").as_deref(), Some("true"));
    let second = client.send(page("b/")).await.expect(200);
    assert_eq!(second.elements("Key"), ["d"]);
    assert_eq!(second.element("NextMarker").as_deref(), Some("e/"));
    let last = client.send(page("e/")).await.expect(200);
    assert_eq!(last.elements("Key"), ["f"]);
    assert_eq!(last.element("IsTruncated").as_deref(), Some("false"));
}

#[tokio::test(start_paused = true)]
async fn entries_tell_size_etag_and_owner_when_asked() {
    let cluster = Cluster::start().await;
    let client = filled(&cluster, &["a"]).await;
    let told = |answer: &Answer| {
        (
            answer.element("Size"),
            answer.element("ETag"),
            answer.element("StorageClass"),
        )
    };
    let plain = client.send(list(&[("list-type", "2")])).await.expect(200);
    let etag = "\"0cc175b9c0f1b6a831c399e269772661\"".to_owned();
    assert_eq!(
        told(&plain),
        (
            Some("1".to_owned()),
            Some(etag),
            Some("STANDARD".to_owned())
        )
    );
    assert_eq!(plain.element("Owner"), None);
    let owned = client
        .send(list(&[("list-type", "2"), ("fetch-owner", "true")]))
        .await
        .expect(200);
    assert!(owned.element("Owner").is_some());
}

#[tokio::test(start_paused = true)]
async fn keys_that_xml_cannot_hold_are_listed_in_url_encoding() {
    let cluster = Cluster::start().await;
    let client = filled(&cluster, &["a b+c", "\u{1}\u{2}", "\u{e9}/x"]).await;
    let request = list(&[
        ("list-type", "2"),
        ("encoding-type", "url"),
        ("delimiter", "/"),
    ]);
    let page = client.send(request).await.expect(200);
    assert_eq!(page.elements("Key"), ["%01%02", "a%20b%2Bc"]);
    assert!(
        page.text().contains("<Prefix>%C3%A9/</Prefix>"),
        "{}",
        page.text()
    );
}

#[tokio::test(start_paused = true)]
async fn wrong_parameters_are_told() {
    let cluster = Cluster::start().await;
    let client = filled(&cluster, &["a"]).await;
    for (name, value) in [
        ("max-keys", "-1"),
        ("max-keys", "many"),
        ("continuation-token", "no token of ours"),
        ("encoding-type", "base64"),
    ] {
        let answer = client
            .send(list(&[("list-type", "2"), (name, value)]))
            .await;
        answer.refused(400, "InvalidArgument");
    }
    let none = client
        .send(list(&[("list-type", "2"), ("max-keys", "0")]))
        .await
        .expect(200);
    assert_eq!(none.element("IsTruncated").as_deref(), Some("false"));
    let missing = call("GET", "/missing").query("list-type", "2");
    client.send(missing).await.refused(404, "NoSuchBucket");
}

#[tokio::test(start_paused = true)]
async fn a_small_page_is_filled_past_many_deleted_keys() {
    let cluster = Cluster::start().await;
    let client = filled(&cluster, &["logs/", "logs/zz-keep"]).await;
    for version in ["1", "2"] {
        // The next pages end among deleted keys that follow the key `logs/`.
        let mut deleted = 0..200;
        cluster.metadata.rewrite(move |call, answer| {
            if let (MetadataCall::List { query, .. }, Ok(MetadataAnswer::List(page))) =
                (call, answer)
                && let Some(number) = deleted.next()
            {
                page.entries.truncate(usize::from(query.after.is_none()));
                page.next = Some(format!("logs/{number:010}"));
            }
        });
        let request = list(&[
            ("list-type", version),
            ("prefix", "logs/"),
            ("max-keys", "2"),
        ]);
        let page = client.send(request).await.expect(200);
        assert_eq!(page.elements("Key"), ["logs/", "logs/zz-keep"]);
    }
}

#[tokio::test(start_paused = true)]
async fn versions_and_delete_markers_form_one_sequence_in_whole_seconds() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let enable = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    let enable = call("PUT", "/bucket").query("versioning", "").body(enable);
    client.send(enable).await.expect(200);
    let mut expected = Vec::new();
    for path in ["/bucket/b", "/bucket/a"] {
        for method in ["PUT", "DELETE", "PUT", "DELETE"] {
            let written = client.send(call(method, path)).await;
            expected.insert(0, written.header("x-amz-version-id").to_owned());
        }
    }
    let page = client.send(list(&[("versions", "")])).await.expect(200);
    assert_eq!(page.elements("VersionId"), expected);
    assert_eq!(page.elements("DeleteMarker").len(), 4);
    assert!(
        page.elements("LastModified")
            .iter()
            .all(|time| time.ends_with(".000Z"))
    );
}

#[tokio::test(start_paused = true)]
async fn the_uploads_of_a_key_are_listed_in_the_order_of_their_creation() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let mut created = Vec::new();
    for _ in 0..12 {
        let upload = client
            .send(call("POST", "/bucket/key").query("uploads", ""))
            .await;
        created.extend(upload.expect(200).element("UploadId"));
    }
    let all = client.send(list(&[("uploads", "")])).await;
    assert_eq!(all.elements("UploadId"), created);
    let rest = list(&[
        ("uploads", ""),
        ("key-marker", "key"),
        ("upload-id-marker", &created[4]),
    ]);
    assert_eq!(client.send(rest).await.elements("UploadId"), created[5..]);
}

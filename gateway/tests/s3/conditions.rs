//! Preconditions on writes.

use crate::support::client::{Call, Client, call};
use crate::support::cluster::Cluster;

const PAST: &str = "Sat, 29 Oct 1994 19:43:31 GMT";
const FUTURE: &str = "Fri, 01 Jan 2100 00:00:00 GMT";

/// Uploads two parts and returns a completion for each of them alone.
async fn completions(client: &Client) -> Vec<Call> {
    let upload = client
        .send(call("POST", "/bucket/key").query("uploads", ""))
        .await;
    let upload = upload.element("UploadId").unwrap();
    let mut completions = Vec::new();
    for number in ["1", "2"] {
        let part = call("PUT", "/bucket/key").query("uploadId", &upload);
        let part = part.header("if-none-match", "*");
        let part = client
            .send(part.query("partNumber", number).body(number))
            .await;
        let body = format!(
            "<CompleteMultipartUpload><Part><PartNumber>{number}</PartNumber><ETag>{}</ETag></Part>\
             </CompleteMultipartUpload>",
            part.header("etag")
        );
        completions.push(
            call("POST", "/bucket/key")
                .query("uploadId", &upload)
                .body(body),
        );
    }
    completions
}

#[tokio::test(start_paused = true)]
async fn every_write_honors_every_precondition() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    client.put("/bucket/source", "copied").await.expect(200);
    for write in [
        call("PUT", "/bucket/key").body("new"),
        call("PUT", "/bucket/key").header("x-amz-copy-source", "bucket/source"),
        call("DELETE", "/bucket/key"),
        call("DELETE", "/bucket/key").query("versionId", "null"),
        call("POST", "/bucket/key").query("uploads", ""),
        completions(&client).await.remove(0),
    ] {
        client.put("/bucket/key", "kept").await.expect(200);
        for (name, value) in [
            ("if-unmodified-since", PAST),
            ("if-none-match", "*"),
            ("if-match", ""),
            ("if-match", "\"a\", \"b\""),
        ] {
            let failing = write.clone().header(name, value);
            client
                .send(failing)
                .await
                .refused(412, "PreconditionFailed");
        }
        let kept = client.get("/bucket/key").await;
        assert_eq!(kept.text(), "kept");
        let holding = write.header("if-unmodified-since", kept.header("last-modified"));
        assert!(client.send(holding).await.status.is_success());
    }
    for (path, date) in [("/bucket/key", FUTURE), ("/bucket/new", PAST)] {
        let put = call("PUT", path).header("if-unmodified-since", date);
        client.send(put).await.expect(200);
    }
}

#[tokio::test(start_paused = true)]
async fn a_finished_upload_completes_again_only_with_the_same_parts() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let completions = completions(&client).await;
    client.send(completions[0].clone()).await.expect(200);
    client.send(completions[0].clone()).await.expect(200);
    client
        .send(completions[1].clone())
        .await
        .refused(404, "NoSuchUpload");
    assert_eq!(client.get("/bucket/key").await.text(), "1");
}

#[tokio::test(start_paused = true)]
async fn copy_sources_and_attributes_honor_if_match() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    client.put("/bucket/key", "x").await.expect(200);
    let copy = call("PUT", "/bucket/copy").header("x-amz-copy-source", "bucket/key");
    client
        .send(copy.header("x-amz-copy-source-if-match", ""))
        .await
        .expect(412);
    let get = call("GET", "/bucket/key").query("attributes", "");
    let get = get.header("x-amz-object-attributes", "ETag");
    client
        .send(get.header("if-match", "other"))
        .await
        .expect(412);
}

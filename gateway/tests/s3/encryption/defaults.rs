//! A bucket's default encryption.

use super::PATH;
use super::fixture::{MODES, Mode, Upload, noise};
use crate::support::client::{Answer, Client, call};
use crate::support::cluster::Cluster;

async fn configure(client: &Client, rule: &str) -> Answer {
    let root = "ServerSideEncryptionConfiguration";
    let put = call("PUT", "/bucket").query("encryption", "");
    let xml = format!("<{root}><Rule>{rule}</Rule></{root}>");
    client.send(put.body(xml)).await
}

async fn configuration(client: &Client) -> Answer {
    let get = call("GET", "/bucket").query("encryption", "");
    client.send(get).await
}

fn by_default(algorithm: &str, more: &str) -> String {
    let name = "ApplyServerSideEncryptionByDefault";
    format!("<{name}><SSEAlgorithm>{algorithm}</SSEAlgorithm>{more}</{name}>")
}

#[tokio::test(start_paused = true)]
async fn the_default_applies_to_every_write_that_names_no_mode() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let body = noise(100, 1);
    Mode::Plain.put(&client, "/bucket/old", &body).await;
    for (algorithm, default) in [("AES256", Mode::S3), ("aws:kms", Mode::Kms)] {
        let rule = by_default(algorithm, "");
        configure(&client, &rule).await.expect(200);
        let stored = configuration(&client).await.expect(200);
        assert_eq!(stored.elements("SSEAlgorithm"), [algorithm]);
        default.reported(client.put(PATH, body.clone()).await);
        assert_eq!(default.get(&client, PATH).await.body, body);
        let copy = Mode::Plain.source(call("PUT", PATH), "/bucket/old");
        default.reported(client.send(copy).await);
        default.reported(client.send(call("POST", PATH).query("uploads", "")).await);
        for named in &MODES[1..] {
            named.put(&client, PATH, &body).await;
        }
    }
    // A copy onto itself encrypts an older object.
    assert_eq!(Mode::Plain.get(&client, "/bucket/old").await.body, body);
    let copy = Mode::Plain.source(call("PUT", "/bucket/old"), "/bucket/old");
    Mode::Kms.reported(client.send(copy).await);

    let delete = call("DELETE", "/bucket").query("encryption", "");
    client.send(delete).await.expect(204);
    let code = "ServerSideEncryptionConfigurationNotFoundError";
    configuration(&client).await.refused(404, code);
    Mode::Plain.put(&client, PATH, &body).await;
    assert_eq!(Mode::Kms.get(&client, "/bucket/old").await.body, body);
}

#[tokio::test(start_paused = true)]
async fn an_upload_keeps_the_mode_with_which_it_was_created() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let mut upload = Upload::create(&client, Mode::Plain, call("POST", PATH)).await;
    let rule = by_default("AES256", "");
    configure(&client, &rule).await.expect(200);
    upload.add(1, |put| put.body("part")).await;
    upload.complete().await;
    assert_eq!(Mode::Plain.get(&client, PATH).await.text(), "part");
}

#[tokio::test(start_paused = true)]
async fn a_malformed_configuration_names_its_field_and_changes_nothing() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let valid = by_default("AES256", "");
    configure(&client, &valid).await.expect(200);
    let before = configuration(&client).await.text();
    for (rule, field) in [
        (String::new(), "ApplyServerSideEncryptionByDefault"),
        (by_default("DES", ""), "SSEAlgorithm"),
        (
            by_default("AES256", "<KMSMasterKeyID>key</KMSMasterKeyID>"),
            "KMSMasterKeyID",
        ),
        (
            by_default("aws:kms", "<KMSMasterKeyId>key</KMSMasterKeyId>"),
            "KMSMasterKeyId",
        ),
        (
            format!("{valid}<BucketKeyEnabled>1</BucketKeyEnabled>"),
            "BucketKeyEnabled",
        ),
        (format!("{valid}</Rule><Rule>{valid}"), "Rule"),
    ] {
        let message = configure(&client, &rule).await.expect(400).text();
        assert!(message.contains(field), "{message}");
        assert_eq!(configuration(&client).await.text(), before);
    }
}

#[tokio::test(start_paused = true)]
async fn a_bucket_can_block_customer_keys() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let (mode, body) = (Mode::Customer(1), noise(100, 1));
    mode.put(&client, PATH, &body).await;
    let rule = "<BlockedEncryptionTypes><EncryptionType>SSE-C</EncryptionType>\
                </BlockedEncryptionTypes>";
    configure(&client, rule).await.expect(200);
    let put = client.send(mode.create(call("PUT", PATH))).await;
    put.refused(403, "AccessDenied");
    assert_eq!(mode.get(&client, PATH).await.body, body);
}

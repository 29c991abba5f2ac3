//! A protection applies at every gateway from its acknowledgement (PROTOCOLS 6).

use std::sync::{Arc, Mutex};
use std::time::Duration;

use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::watch::VIEW_LEASE;
use enfilade_meta::call::Call as MetadataCall;
use tokio::time::Instant;

use crate::support::client::call;
use crate::support::cluster::Cluster;

const ENCRYPT: &str = "<ServerSideEncryptionConfiguration><Rule>\
    <ApplyServerSideEncryptionByDefault><SSEAlgorithm>AES256</SSEAlgorithm>\
    </ApplyServerSideEncryptionByDefault></Rule></ServerSideEncryptionConfiguration>";
const RETAIN: &str = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>\
    <Rule><DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule>\
    </ObjectLockConfiguration>";
const DENY: &str = r#"{"Version": "2012-10-17", "Statement": [{"Effect": "Deny", "Principal": "*",
    "Action": "s3:PutObject", "Resource": "arn:aws:s3:::bucket/*"}]}"#;

/// Sets each protection at one gateway, and at once relies on it at another. Returns the longest
/// time that one took. `before` runs before each change.
async fn protect(cluster: &Cluster, before: impl Fn()) -> Duration {
    let client = cluster.client();
    let other = cluster.add_gateway().await;
    let create = call("PUT", "/bucket").header("x-amz-bucket-object-lock-enabled", "true");
    client.send(create).await.expect(200);
    other.put("/bucket/plain", "data").await.expect(200);
    let mut longest = Duration::ZERO;
    let mut set = async |setting, body: &'static str, status| {
        before();
        let began = Instant::now();
        let change = call("PUT", "/bucket").query(setting, "").body(body);
        client.send(change).await.expect(status);
        longest = longest.max(began.elapsed());
    };

    set("encryption", ENCRYPT, 200).await;
    let stored = other.put("/bucket/secret", "data").await.expect(200);
    assert_eq!(stored.header("x-amz-server-side-encryption"), "AES256");

    set("object-lock", RETAIN, 200).await;
    other.put("/bucket/kept", "data").await.expect(200);
    let kept = client.get("/bucket/kept").await.expect(200);
    assert_eq!(kept.header("x-amz-object-lock-mode"), "COMPLIANCE");

    set("policy", DENY, 204).await;
    other.put("/bucket/denied", "data").await.expect(403);
    longest
}

#[tokio::test(start_paused = true)]
async fn a_protection_waits_for_no_lease_while_all_gateways_respond() {
    let cluster = Cluster::start().await;
    assert!(protect(&cluster, || ()).await < VIEW_LEASE / 2);
}

#[tokio::test(start_paused = true)]
async fn a_protection_applies_from_its_acknowledgement_at_a_gateway_that_lags() {
    let cluster = Cluster::start().await;
    // For two seconds from each change, the gateways' long polls fail.
    let deaf_until = Arc::new(Mutex::new(Instant::now()));
    let deadline = Arc::clone(&deaf_until);
    cluster.metadata.rewrite(move |call, answer| {
        let is_poll = matches!(call, MetadataCall::Lease(query, _) if query.since > 0);
        if is_poll && Instant::now() < *deadline.lock().unwrap() {
            *answer = Err(MetadataError::Unavailable("lost".to_owned()));
        }
    });
    let deafen = || *deaf_until.lock().unwrap() = Instant::now() + Duration::from_secs(2);
    protect(&cluster, deafen).await;
}

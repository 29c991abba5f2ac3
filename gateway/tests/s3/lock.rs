//! Object lock through the whole stack.

use crate::support::client::{Answer, Call, Client, call};
use crate::support::cluster::Cluster;

const BYPASS: &str = "x-amz-bypass-governance-retention";
const UNTIL: &str = "x-amz-object-lock-retain-until-date";

fn on(method: &'static str, version: &str) -> Call {
    call(method, "/vault/key").query("versionId", version)
}

fn retain(version: &str, mode: &str, year: u32) -> Call {
    on("PUT", version).query("retention", "").body(format!(
        "<Retention><Mode>{mode}</Mode>\
         <RetainUntilDate>{year}-01-01T00:00:00Z</RetainUntilDate></Retention>"
    ))
}

fn hold(version: &str, status: &str) -> Call {
    let xml = format!("<LegalHold><Status>{status}</Status></LegalHold>");
    on("PUT", version).query("legal-hold", "").body(xml)
}

fn versioning(status: &str) -> Call {
    call("PUT", "/vault").query("versioning", "").body(format!(
        "<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>"
    ))
}

fn configure() -> Call {
    call("PUT", "/vault").query("object-lock", "").body(
        "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>\
         <DefaultRetention><Mode>GOVERNANCE</Mode><Days>1</Days></DefaultRetention></Rule>\
         </ObjectLockConfiguration>",
    )
}

fn version(answer: Answer) -> String {
    answer.expect(200).header("x-amz-version-id").to_owned()
}

/// A bucket with a default governance retention, and a version in it.
async fn vault(cluster: &Cluster) -> (Client, String) {
    let client = cluster.bucket("vault").await;
    client.send(versioning("Enabled")).await.expect(200);
    client.send(configure()).await.expect(200);
    let id = version(client.put("/vault/key", "data").await);
    (client, id)
}

#[tokio::test(start_paused = true)]
async fn object_lock_needs_versioning_and_keeps_it_enabled() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("vault").await;
    client
        .send(configure())
        .await
        .refused(409, "InvalidBucketState");
    let held = call("PUT", "/vault/key").header("x-amz-object-lock-legal-hold", "ON");
    client.send(held).await.refused(400, "InvalidRequest");
    client.send(versioning("Enabled")).await.expect(200);
    let earlier = version(client.put("/vault/key", "data").await);
    client.send(configure()).await.expect(200);
    client
        .send(versioning("Suspended"))
        .await
        .refused(409, "InvalidBucketState");
    // The default retention applies only to new versions.
    client.send(on("DELETE", &earlier)).await.expect(204);
}

#[tokio::test(start_paused = true)]
async fn the_default_retention_covers_puts_and_copies() {
    let cluster = Cluster::start().await;
    let (client, put) = vault(&cluster).await;
    let copy = call("PUT", "/vault/key")
        .header("x-amz-copy-source", "/vault/key")
        .header("x-amz-metadata-directive", "REPLACE");
    for id in [put, version(client.send(copy).await)] {
        let head = client.send(on("HEAD", &id)).await.expect(200);
        assert_eq!(head.header("x-amz-object-lock-mode"), "GOVERNANCE");
        client
            .send(on("DELETE", &id))
            .await
            .refused(403, "AccessDenied");
    }
    client.delete("/vault/key").await.expect(204);
}

#[tokio::test(start_paused = true)]
async fn bypassing_governance_needs_the_header_and_the_permission() {
    let cluster = Cluster::start().await;
    let (root, id) = vault(&cluster).await;
    let policy = r#"{"Version": "2012-10-17", "Statement": [{"Effect": "Allow",
        "NotAction": "s3:BypassGovernanceRetention", "Resource": "*"}]}"#;
    let user = cluster.user("clerk", Some(policy)).await;
    let batch = call("POST", "/vault").query("delete", "").body(format!(
        "<Delete><Object><Key>key</Key><VersionId>{id}</VersionId></Object></Delete>"
    ));
    let release = on("PUT", &id).query("retention", "").body("<Retention/>");
    for request in [on("DELETE", &id), release, batch.clone()] {
        assert_eq!(root.send(request.clone()).await.code(), "AccessDenied");
        let bypassing = request.header(BYPASS, "true");
        assert_eq!(user.send(bypassing).await.code(), "AccessDenied");
    }
    user.send(retain(&id, "GOVERNANCE", 2200)).await.expect(200);
    let deleted = root.send(batch.header(BYPASS, "true")).await.expect(200);
    assert_eq!(deleted.element("Code"), None);
    root.send(on("GET", &id)).await.expect(404);
}

#[tokio::test(start_paused = true)]
async fn nobody_bypasses_compliance_mode() {
    let cluster = Cluster::start().await;
    let (root, id) = vault(&cluster).await;
    let bypass = async |request: Call| root.send(request.header(BYPASS, "true")).await;
    bypass(retain(&id, "COMPLIANCE", 2200)).await.expect(200);
    for request in [
        on("DELETE", &id),
        retain(&id, "COMPLIANCE", 2199),
        retain(&id, "GOVERNANCE", 2201),
    ] {
        bypass(request).await.refused(403, "AccessDenied");
    }
    root.send(retain(&id, "COMPLIANCE", 2201)).await.expect(200);
    let head = root.send(on("HEAD", &id)).await;
    assert_eq!(head.header(UNTIL), "2201-01-01T00:00:00.000Z");
}

#[tokio::test(start_paused = true)]
async fn a_legal_hold_cannot_be_bypassed() {
    let cluster = Cluster::start().await;
    let (root, id) = vault(&cluster).await;
    let delete = on("DELETE", &id).header(BYPASS, "true");
    root.send(hold(&id, "ON")).await.expect(200);
    root.send(hold(&id, "off"))
        .await
        .refused(400, "MalformedXML");
    root.send(delete.clone()).await.refused(403, "AccessDenied");
    root.send(hold(&id, "OFF")).await.expect(200);
    root.send(delete).await.expect(204);
}

#[tokio::test(start_paused = true)]
async fn policy_conditions_see_the_retention_in_the_body() {
    let cluster = Cluster::start().await;
    let (_root, id) = vault(&cluster).await;
    let policy = r#"{"Version": "2012-10-17", "Statement": [
        {"Effect": "Allow", "Action": "s3:GetObjectVersion", "Resource": "*"},
        {"Effect": "Allow", "Action": "s3:PutObjectRetention", "Resource": "*", "Condition":
            {"DateLessThan": {"s3:object-lock-retain-until-date": "2201-01-01T00:00:00Z"}}}]}"#;
    let user = cluster.user("clerk", Some(policy)).await;
    user.send(retain(&id, "GOVERNANCE", 2300)).await.expect(403);
    user.send(retain(&id, "GOVERNANCE", 2200)).await.expect(200);
    // Reading the object does not reveal its lock.
    assert_eq!(
        user.send(on("HEAD", &id)).await.expect(200).header(UNTIL),
        ""
    );
}

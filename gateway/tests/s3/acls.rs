//! ACLs, ownership controls and the public access block.

use crate::policies::{put_policy, statement};
use crate::support::client::{Call, call};
use crate::support::cluster::{Cluster, account_id};

fn acl(method: &'static str, path: &str) -> Call {
    call(method, path).query("acl", "")
}

fn canned(path: &str, name: &str) -> Call {
    acl("PUT", path).header("x-amz-acl", name)
}

fn ownership(value: &str) -> Call {
    call("PUT", "/bucket")
        .query("ownershipControls", "")
        .body(format!(
            "<OwnershipControls><Rule><ObjectOwnership>{value}</ObjectOwnership></Rule>\
         </OwnershipControls>"
        ))
}

fn block(setting: &str) -> Call {
    call("PUT", "/bucket")
        .query("publicAccessBlock", "")
        .body(format!(
            "<PublicAccessBlockConfiguration><{setting}>true</{setting}>\
         </PublicAccessBlockConfiguration>"
        ))
}

#[tokio::test(start_paused = true)]
async fn each_permission_allows_its_own_operations() {
    let cluster = Cluster::start().await;
    let (root, partner) = (
        cluster.bucket("bucket").await,
        cluster.account("partner").await,
    );
    root.put("/bucket/key", "x").await.expect(200);
    let requests = [
        ("/bucket", "read", call("GET", "/bucket")),
        ("/bucket", "write", call("PUT", "/bucket/new")),
        ("/bucket", "read-acp", acl("GET", "/bucket")),
        ("/bucket", "write-acp", canned("/bucket", "private")),
        ("/bucket/key", "read", call("GET", "/bucket/key")),
        ("/bucket/key", "read-acp", acl("GET", "/bucket/key")),
        ("/bucket/key", "write-acp", canned("/bucket/key", "private")),
    ];
    let grantee = format!("id=\"{}\"", account_id("partner"));
    for (path, permission, _) in &requests {
        let grant = acl("PUT", path).header(&format!("x-amz-grant-{permission}"), &grantee);
        for (other_path, needed, request) in &requests {
            root.send(grant.clone()).await.expect(200);
            let is_granted = (path, permission) == (other_path, needed);
            partner
                .send(request.clone())
                .await
                .expect(if is_granted { 200 } else { 403 });
            root.anonymous(request.clone()).await.expect(403);
        }
        root.send(canned(path, "private")).await.expect(200);
    }
}

#[tokio::test(start_paused = true)]
async fn an_acl_round_trips_and_an_invalid_one_changes_nothing() {
    let cluster = Cluster::start().await;
    let root = cluster.bucket("bucket").await;
    cluster.account("partner").await;
    let grant =
        acl("PUT", "/bucket").header("x-amz-grant-read", "emailAddress=partner@example.com");
    root.send(grant.clone()).await.expect(200);
    let stored = root.send(acl("GET", "/bucket")).await.expect(200);
    assert_eq!(stored.elements("DisplayName").len(), 2);
    let (xml, id) = (stored.text(), account_id("partner"));
    let put = |xml: String| acl("PUT", "/bucket").body(xml);
    root.send(put(xml.clone())).await.expect(200);
    for (request, status, code) in [
        (put(xml.replace(">READ<", ">LOOK<")), 400, "MalformedXML"),
        (put(xml.replace(&id, "nobody")), 400, "InvalidArgument"),
        (
            put(xml.replace(enfilade_iam::ROOT_ACCOUNT, &id)),
            403,
            "AccessDenied",
        ),
        (put(String::new()), 400, "MissingSecurityHeader"),
        (canned("/bucket", "public"), 400, "InvalidArgument"),
        (grant.header("x-amz-acl", "private"), 400, "InvalidRequest"),
    ] {
        root.send(request).await.refused(status, code);
    }
    assert_eq!(root.send(acl("GET", "/bucket")).await.text(), xml);
}

#[tokio::test(start_paused = true)]
async fn the_writer_owns_an_object_unless_ownership_controls_say_otherwise() {
    let cluster = Cluster::start().await;
    let (root, partner) = (
        cluster.bucket("bucket").await,
        cluster.account("partner").await,
    );
    let policy = [
        statement("Allow", "s3:PutObject"),
        statement("Allow", "s3:GetObject"),
    ];
    root.send(put_policy(&policy)).await.expect(204);
    let owners = async || root.get("/bucket").await.elements("DisplayName");
    partner.put("/bucket/a", "theirs").await.expect(200);
    assert_eq!(owners().await, ["partner"]);
    root.get("/bucket/a").await.expect(403);
    root.anonymous(call("GET", "/bucket/a")).await.expect(403);
    partner.get("/bucket/a").await.expect(200);

    root.send(ownership("BucketOwnerPreferred"))
        .await
        .expect(200);
    let put = |name| call("PUT", "/bucket/b").header("x-amz-acl", name);
    partner
        .send(put("bucket-owner-full-control"))
        .await
        .expect(200);
    assert_eq!(owners().await, ["partner", "root"]);
    // Sharing an object requires s3:PutObjectAcl.
    partner.send(put("public-read")).await.expect(403);

    root.send(canned("/bucket", "public-read"))
        .await
        .expect(200);
    let enforce = ownership("BucketOwnerEnforced");
    root.send(enforce.clone())
        .await
        .refused(400, "InvalidBucketAclWithObjectOwnership");
    root.send(canned("/bucket", "private")).await.expect(200);
    root.send(enforce).await.expect(200);
    assert_eq!(owners().await, ["root", "root"]);
    root.get("/bucket/a").await.expect(200);
    partner.send(acl("GET", "/bucket/a")).await.expect(403);
    root.send(put("public-read"))
        .await
        .refused(400, "AccessControlListNotSupported");
    root.send(put("private")).await.expect(200);
    root.send(ownership("Nobody"))
        .await
        .refused(400, "MalformedXML");
}

#[tokio::test(start_paused = true)]
async fn overwriting_or_copying_an_object_does_not_carry_its_acl_over() {
    let cluster = Cluster::start().await;
    let root = cluster.bucket("bucket").await;
    let copy = |to| {
        call("PUT", to)
            .header("x-amz-copy-source", "bucket/key")
            .header("x-amz-metadata-directive", "REPLACE")
    };
    for write in [
        call("PUT", "/bucket/key"),
        copy("/bucket/copy"),
        copy("/bucket/key"),
    ] {
        root.send(call("PUT", "/bucket/key").header("x-amz-acl", "public-read"))
            .await
            .expect(200);
        root.anonymous(call("GET", "/bucket/key")).await.expect(200);
        root.send(write.clone()).await.expect(200);
        root.anonymous(call("GET", &write.path)).await.expect(403);
    }
}

#[tokio::test(start_paused = true)]
async fn each_setting_of_the_public_access_block_has_its_effect() {
    let cluster = Cluster::start().await;
    let root = cluster.bucket("bucket").await;
    let public_put = call("PUT", "/bucket/key").header("x-amz-acl", "public-read");
    let public_policy = put_policy(&[statement("Allow", "s3:ListBucket")]);
    let status = call("GET", "/bucket").query("policyStatus", "");
    assert_eq!(
        root.send(status.clone()).await.elements("IsPublic"),
        ["false"]
    );
    root.send(public_put.clone()).await.expect(200);
    root.send(public_policy.clone()).await.expect(204);
    assert_eq!(root.send(status).await.elements("IsPublic"), ["true"]);
    for (setting, expected) in [
        ("BlockPublicAcls", [403, 403, 200, 204, 200]),
        ("IgnorePublicAcls", [200, 200, 403, 204, 200]),
        ("BlockPublicPolicy", [200, 200, 200, 403, 200]),
        ("RestrictPublicBuckets", [200, 200, 200, 204, 403]),
    ] {
        root.send(block(setting)).await.expect(200);
        let answers = [
            root.send(public_put.clone()).await,
            root.send(canned("/bucket/key", "public-read")).await,
            root.anonymous(call("GET", "/bucket/key")).await,
            root.send(public_policy.clone()).await,
            root.anonymous(call("GET", "/bucket")).await,
        ];
        assert_eq!(
            answers.map(|answer| answer.status.as_u16()),
            expected,
            "{setting}"
        );
    }
    let typo = root
        .send(block("BlockPublicAcl"))
        .await
        .refused(400, "MalformedXML");
    assert!(typo.text().contains("BlockPublicAcl"));
    root.anonymous(call("GET", "/bucket")).await.expect(403);
}

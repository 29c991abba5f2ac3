//! Accounts: their buckets, and owner IDs across upgrades and renames.

use enfilade_iam::ROOT_ACCOUNT;
use enfilade_meta::api::root::RootCommand;

use crate::support::client::{ACCESS_KEY, call};
use crate::support::cluster::{Cluster, account_id};

#[tokio::test(start_paused = true)]
async fn an_account_lists_and_uses_only_its_own_buckets() {
    let cluster = Cluster::start().await;
    let (root, tenant) = (
        cluster.bucket("bucket").await,
        cluster.account("tenant").await,
    );
    tenant.send(call("PUT", "/theirs")).await.expect(200);
    let listed = tenant.get("/").await.expect(200);
    assert_eq!(listed.elements("Name"), ["theirs"]);
    assert_eq!(listed.elements("ID"), [account_id("tenant")]);
    assert_eq!(root.get("/").await.elements("Name"), ["bucket"]);
    root.get("/theirs").await.expect(403);
    let head = |owner: &str| call("HEAD", "/theirs").header("x-amz-expected-bucket-owner", owner);
    tenant.send(head(&account_id("tenant"))).await.expect(200);
    tenant.send(head(ACCESS_KEY)).await.expect(403);
}

#[tokio::test(start_paused = true)]
async fn a_bucket_is_created_with_all_its_options_or_not_at_all() {
    let cluster = Cluster::start().await;
    let root = cluster.client();
    let policy = r#"{"Version": "2012-10-17",
        "Statement": [{"Effect": "Allow", "Action": "s3:CreateBucket", "Resource": "*"}]}"#;
    let creator = cluster.user("creator", Some(policy)).await;
    let options = [
        ("x-amz-acl", "public-read"),
        ("x-amz-object-ownership", "BucketOwnerPreferred"),
        ("x-amz-bucket-object-lock-enabled", "true"),
    ];
    let mut create = call("PUT", "/bucket");
    for (name, value) in options {
        creator
            .send(call("PUT", "/bucket").header(name, value))
            .await
            .expect(403);
        root.send(call("PUT", "/bucket").header(name, "x"))
            .await
            .refused(400, "InvalidArgument");
        create = create.header(name, value);
    }
    root.head("/bucket").await.expect(404);
    root.send(create.clone()).await.expect(200);
    for (name, element, value) in [
        ("versioning", "Status", "Enabled"),
        ("object-lock", "ObjectLockEnabled", "Enabled"),
        (
            "ownershipControls",
            "ObjectOwnership",
            "BucketOwnerPreferred",
        ),
    ] {
        let answer = root.send(call("GET", "/bucket").query(name, "")).await;
        assert_eq!(answer.elements(element), [value]);
    }
    // Creating it again resets the ACL, which not every creator may do.
    root.send(create)
        .await
        .refused(409, "BucketAlreadyOwnedByYou");
    creator
        .send(call("PUT", "/bucket"))
        .await
        .refused(409, "BucketAlreadyOwnedByYou");
    root.anonymous(call("GET", "/bucket")).await.expect(200);
    root.send(call("PUT", "/bucket")).await.expect(200);
    root.anonymous(call("GET", "/bucket")).await.expect(403);
}

#[tokio::test(start_paused = true)]
async fn a_bucket_of_a_renamed_root_user_from_level_1_keeps_its_owner() {
    let cluster = Cluster::start().await;
    let command = RootCommand::CreateBucket {
        name: "bucket".to_owned(),
        owner: "former-name".to_owned(),
        created_ms: 1,
    };
    cluster.apply(command).await;
    let root = cluster.client();
    let head = |owner| call("HEAD", "/bucket").header("x-amz-expected-bucket-owner", owner);
    assert_eq!(root.get("/").await.elements("ID"), [ROOT_ACCOUNT]);
    for owner in [ROOT_ACCOUNT, ACCESS_KEY, "former-name"] {
        root.send(head(owner)).await.expect(200);
    }
    root.send(head("somebody")).await.expect(403);
}

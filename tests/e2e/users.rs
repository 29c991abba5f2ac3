//! Users, keys and policies, from the command line to S3.

use enfilade_meta::testing::eventually;
use serde_json::{Value, json};

use crate::cluster::{Cluster, client, program};

async fn admin(cluster: &Cluster, line: &str) -> Value {
    cluster
        .admin(&line.split(' ').collect::<Vec<_>>())
        .await
        .unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_gains_and_loses_access_through_groups_policies_and_keys() {
    let mut cluster = Cluster::start(&["--drives", "1", "--no-basic-auth"]).await;
    let root = cluster.client();
    eventually(|| root.create_bucket().bucket("photos").send()).await;
    admin(
        &cluster,
        "user add alice --access-key alice-key --secret-key alice-secret",
    )
    .await;
    let writes = async |key: &str, secret: &str| {
        let put = client(cluster.s3, key, secret)
            .put_object()
            .bucket("photos")
            .key("a");
        put.send().await.is_ok()
    };
    let explain = "policy explain alice s3:DeleteObject photos/a";
    assert_eq!(admin(&cluster, explain).await["decision"], "implicit-deny");
    assert!(!writes("alice-key", "alice-secret").await);

    admin(&cluster, "group add staff").await;
    admin(&cluster, "group add-user staff alice").await;
    admin(&cluster, "policy attach readwrite --group staff").await;
    eventually(|| writes("alice-key", "alice-secret")).await;
    assert_eq!(
        admin(&cluster, explain).await["statement"]["policy"],
        "readwrite"
    );
    let denial = json!({"Statement": {
        "Sid": "Keep", "Effect": "Deny", "Principal": "*", "Action": "s3:DeleteObject",
        "Resource": "arn:aws:s3:::photos/*",
    }});
    root.put_bucket_policy()
        .bucket("photos")
        .policy(denial.to_string())
        .send()
        .await
        .unwrap();
    let expected = json!({"policy": "the bucket policy", "index": 0, "sid": "Keep"});
    assert_eq!(admin(&cluster, explain).await["statement"], expected);

    let lists_users = async || {
        let mut command = program(&[
            "user",
            "list",
            "--admin",
            &format!("http://{}", cluster.admin),
        ]);
        command
            .env("ENFILADE_ACCESS_KEY", "alice-key")
            .env("ENFILADE_SECRET_KEY", "alice-secret");
        command.output().await.unwrap().status.success()
    };
    assert!(!lists_users().await);
    admin(&cluster, "policy attach monitor --user alice").await;
    assert!(lists_users().await);

    let new = admin(&cluster, "key rotate alice-key").await;
    let (key, secret) = (
        new["access_key"].as_str().unwrap(),
        new["secret_key"].as_str().unwrap(),
    );
    eventually(|| writes(key, secret)).await;
    assert!(!writes("alice-key", "alice-secret").await && !lists_users().await);
    admin(&cluster, "user remove alice").await;
    eventually(|| async { !writes(key, secret).await }).await;
    cluster.stop().await;
}

//! `tier audit`, and `tier recover` after the loss of a whole cluster.

#[path = "tier_recovery/procedures.rs"]
mod procedures;

use std::fs;

use aws_sdk_s3::primitives::ByteStream;
use aws_sdk_s3::types::ServerSideEncryption;

use crate::cluster::{Cluster, bytes};
use crate::refused;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_recovers_from_the_tier_and_the_keyring() {
    let (mut old, safe) = (Cluster::start(&[]).await, tempfile::tempdir().unwrap());
    let (folder, keys) = (safe.path().join("tier"), safe.path().join("keys.json"));
    fs::create_dir(&folder).unwrap();
    let (tier, keys) = (folder.to_str().unwrap(), keys.to_str().unwrap());
    let (client, body) = (old.client(), bytes(1, 300_000));
    client.create_bucket().bucket("data").send().await.unwrap();
    for (key, encryption) in [
        ("plain", None),
        ("secret", Some(ServerSideEncryption::Aes256)),
    ] {
        let put = client.put_object().bucket("data").key(key);
        let put = put.set_server_side_encryption(encryption);
        put.body(ByteStream::from(body.clone()))
            .send()
            .await
            .unwrap();
    }
    old.admin(&["tier", "add", "COLD", tier]).await.unwrap();
    old.admin(&["tier", "migrate", "data", "--wait"])
        .await
        .unwrap();
    assert_eq!(
        old.admin(&["tier", "audit"]).await.unwrap()["copies"]["objects"],
        2
    );
    old.admin(&["keyring", "export", keys]).await.unwrap();
    old.stop().await;
    drop(old);

    let mut new = Cluster::start(&[]).await;
    let refusal = async |arguments: &[&str]| new.admin(arguments).await.unwrap_err();
    assert!(
        refusal(&["tier", "recover", "COLD"])
            .await
            .contains("tier add")
    );
    assert!(refusal(&["tier", "recover"]).await.contains("tier add"));
    new.admin(&["tier", "add", "COLD", tier]).await.unwrap();
    assert!(
        refusal(&["tier", "audit", "COLD"])
            .await
            .contains("2 open finding")
    );
    assert!(
        refusal(&["tier", "audit", "COLD", "--repair"])
            .await
            .contains("tier claim")
    );
    let job = new.admin(&["tier", "recover"]).await.unwrap();
    assert_eq!(job["objects"], 2);
    assert!(
        job["notes"][0]
            .as_str()
            .unwrap()
            .contains("--other-cluster"),
        "{job}"
    );
    let get = async |key| {
        new.client()
            .get_object()
            .bucket("data")
            .key(key)
            .send()
            .await
    };
    assert_eq!(refused(get("secret").await).0, 503);
    assert!(
        refusal(&["keyring", "import", keys])
            .await
            .contains("--other-cluster")
    );
    new.admin(&["keyring", "import", keys, "--other-cluster"])
        .await
        .unwrap();
    for key in ["plain", "secret"] {
        assert!(
            get(key)
                .await
                .unwrap()
                .body
                .collect()
                .await
                .unwrap()
                .to_vec()
                == body,
            "{key}"
        );
    }
    new.admin(&["tier", "claim", "COLD"]).await.unwrap();
    new.admin(&["tier", "audit", "COLD", "--repair"])
        .await
        .unwrap();
    fs::rename(&folder, safe.path().join("unmounted")).unwrap();
    assert!(
        refusal(&["tier", "audit", "COLD"])
            .await
            .contains("is down")
    );
    new.stop().await;
}

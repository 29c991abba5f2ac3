//! The S3 client against the faulty tier, which tests both.

use std::time::Duration;

use super::{Condition, S3, Store};
use crate::cluster::Login;
use crate::tier::{Fault, Tier};
use crate::workload::body;

async fn start() -> (Tier, S3, tempfile::TempDir) {
    let folder = tempfile::tempdir().unwrap();
    let tier = Tier::start(1, &folder.path().join("log")).await.unwrap();
    let login = Login {
        user: "user".to_owned(),
        password: "password".to_owned(),
    };
    let s3 = S3::new("cold", login, tier.address, Duration::from_secs(60));
    (tier, s3, folder)
}

async fn put(s3: &S3, key: &str) -> bool {
    let body = body::whole(1, 1, 100);
    s3.put(key, body, Condition::None).await.is_ok()
}

async fn is_intact(s3: &S3, key: &str) -> bool {
    s3.get_range(key, 0..100).await == Ok(Some(body::bytes(1, 1, 0, 100)))
}

#[tokio::test]
async fn a_healthy_tier_stores_reads_lists_and_deletes() {
    let (tier, s3, _folder) = start().await;
    for index in 0..203 {
        assert!(put(&s3, &format!("a/{index:03}")).await);
    }
    assert!(put(&s3, "b").await);
    let range = s3.get_range("b", 90..200).await;
    assert_eq!(range, Ok(Some(body::bytes(1, 1, 90, 10))));
    s3.delete("b").await.unwrap();
    assert_eq!(s3.get("b").await, Ok(None));
    let listed = s3.list("a/").await.unwrap();
    let keys: Vec<String> = listed.into_iter().map(|entry| entry.key).collect();
    assert_eq!((keys.len(), keys), (203, tier.names()));
}

#[tokio::test]
async fn each_fault_has_its_effect() {
    let (tier, s3, _folder) = start().await;
    assert!(put(&s3, "old").await);
    // The fault, and whether an upload is acknowledged, it is stored intact, and a read works.
    for (fault, expected) in [
        (Fault::Down, (false, false, false)),
        (Fault::Slow, (true, true, true)),
        (Fault::Throttling, (false, false, false)),
        (Fault::LostResponse, (false, true, false)),
        (Fault::CorruptUpload, (true, false, true)),
        (Fault::LostUpload, (true, false, true)),
        (Fault::CorruptDownload, (true, true, false)),
        (Fault::BrokenDownload, (true, true, false)),
        (Fault::FalseNotFound, (true, true, false)),
    ] {
        tier.inject(fault, 1.0);
        let (acked, read) = (put(&s3, fault.name()).await, is_intact(&s3, "old").await);
        tier.stop_faults();
        let stored = is_intact(&s3, fault.name()).await;
        assert_eq!((acked, stored, read), expected, "{fault:?}");
        assert!(tier.injected(fault) > 0 && is_intact(&s3, "old").await);
    }
}

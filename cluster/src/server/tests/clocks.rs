//! Wrong clocks (PROTOCOLS 3).

use std::time::Duration;

use bytes::Bytes;
use enfilade_core::api::clocks::jump_key;
use enfilade_core::testing::until;
use enfilade_placement::{BlobId, BucketId, PartitionId, RequestId};

use super::harness::{Cluster, FIRST};
use crate::api::MetadataClient as _;
use crate::api::command::{Conditions, KeyOp, NewObject, Outcome, Position, Refusal, WriteRequest};
use crate::api::document::{DocumentEdit, DocumentQuery};
use crate::api::extension::Amendment;
use crate::api::key::ObjectKey;
use crate::api::record::{Attributes, Blob, Lock, Place};
use crate::api::root::RootCommand;
use crate::env::Env;

const DAY_MS: u64 = 86_400_000;
const BUCKET: BucketId = BucketId::new(1);

fn in_days(days: u64) -> u64 {
    Env::real().clock.wall_ms() + days * DAY_MS
}

async fn write(cluster: &Cluster, op: KeyOp) -> Outcome {
    let request = WriteRequest {
        request: RequestId::new(Env::real().random.next_u128()),
        bucket: BUCKET,
        revision: 1,
        key: "evidence".to_owned(),
        op,
    };
    cluster.client().write(request).await.unwrap()
}

/// Stores a version under a year's retention. Returns the commands that would end it in 400 days.
async fn lock(cluster: &Cluster) -> Vec<KeyOp> {
    let lock = Lock {
        retain_until: Some((in_days(365), true)),
        legal_hold: false,
    };
    let object = NewObject {
        etag: "e".to_owned(),
        modified_ms: in_days(0),
        attributes: Attributes {
            lock,
            ..Attributes::default()
        },
        checksum: None,
        blob: Blob {
            id: BlobId::new(1),
            len: 1,
            crc64: 0,
            place: Place::Inline,
        },
        inline: Bytes::from_static(b"x"),
    };
    let put = KeyOp::Put {
        object,
        conditions: Conditions::default(),
    };
    write(cluster, put).await.unwrap();
    let at = ObjectKey::new(BUCKET, "evidence");
    let record = cluster.client().record(&at, None).await.unwrap().unwrap();
    let (stamp, revision, at_ms) = (record.stamp, record.revision(), in_days(400));
    vec![
        KeyOp::Delete {
            version: Some(stamp.into()),
            conditions: Conditions::default(),
            modified_ms: at_ms,
        },
        KeyOp::DeleteBypassingGovernance {
            version: stamp.into(),
            conditions: Conditions::default(),
            modified_ms: at_ms,
        },
        KeyOp::Amend {
            stamp,
            revision,
            at_ms,
            change: Amendment::Retention {
                retain_until: None,
                bypass_governance: false,
            },
        },
        KeyOp::Expire {
            stamp,
            revision,
            at_ms,
            position: Position::Current,
        },
    ]
}

async fn assert_locked(cluster: &Cluster, attempts: &[KeyOp]) {
    for op in attempts {
        assert_eq!(
            write(cluster, op.clone()).await,
            Err(Refusal::Locked),
            "{op:?}"
        );
    }
}

/// Waits until every service's agreed time is so many days ahead, and stays so for some polls.
async fn until_agreed(cluster: &Cluster, days: u64) {
    let is_agreed = || {
        let is_near = |ms: u64| ms.abs_diff(in_days(days)) < DAY_MS / 2;
        let mut services = cluster.services();
        services.all(|(_, service)| service.agreed_ms().is_ok_and(is_near))
    };
    until("the time is agreed", async || is_agreed()).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    until("it still is", async || is_agreed()).await;
}

async fn is_jump_recorded(cluster: &Cluster) -> bool {
    let page = cluster
        .client()
        .documents(DocumentQuery::Get(jump_key()))
        .await;
    page.unwrap().entries.iter().any(|entry| entry.1.is_some())
}

#[tokio::test(start_paused = true)]
async fn only_a_majority_of_the_clocks_ends_a_retention() {
    let cluster = Cluster::start(3).await;
    for id in 1..=3 {
        cluster.enter(id).await;
    }
    let attempts = lock(&cluster).await;
    for group in [FIRST, PartitionId::ROOT] {
        let leader = cluster.leader(group).await;
        cluster.set_clock(leader, 400);
        until_agreed(&cluster, 0).await;
        assert!(!cluster.service(leader).is_clock_right());
        assert_locked(&cluster, &attempts).await;
        cluster.set_clock(leader, 0);
    }
    for days in [400, 0] {
        cluster.set_clock(1, days);
        cluster.set_clock(2, days);
        until_agreed(&cluster, days.cast_unsigned()).await;
    }
    assert_locked(&cluster, &attempts).await;
    cluster.set_clock(2, 400);
    cluster.set_clock(3, 400);
    until_agreed(&cluster, 400).await;
    let told = cluster.client().agreed_ms().await.unwrap().unwrap();
    assert!(told > in_days(399));
    write(&cluster, attempts[0].clone()).await.unwrap();
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_single_replica_follows_a_jump_only_once_it_is_confirmed() {
    let mut cluster = Cluster::start(1).await;
    let attempts = lock(&cluster).await;
    until_agreed(&cluster, 0).await;
    for days in [400, 0, 400] {
        cluster.set_clock(1, days);
        assert_locked(&cluster, &attempts).await;
        until("the record follows the clock", async || {
            is_jump_recorded(&cluster).await == (days > 0)
        })
        .await;
    }
    cluster.shut_down(1).await;
    cluster.revive(1).await;
    assert_locked(&cluster, &attempts).await;
    until_agreed(&cluster, 0).await;
    assert!(cluster.service(1).read_clock().has_jumped());

    let confirm = RootCommand::EditDocuments {
        edits: vec![DocumentEdit::delete(jump_key())],
        expected: None,
    };
    cluster.root(confirm).await;
    until_agreed(&cluster, 400).await;
    assert!(!is_jump_recorded(&cluster).await);
    write(&cluster, attempts[0].clone()).await.unwrap();
    cluster.stop().await;
}

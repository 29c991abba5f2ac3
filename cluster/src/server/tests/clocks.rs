//! Wrong clocks (PROTOCOLS 3).

use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::api::MetadataClient as _;
use enfilade_meta::api::clocks::{TrustedTime, jump_key, trusted_key};
use enfilade_meta::api::command::{
    Conditions, KeyOp, NewObject, Outcome, Position, Refusal, WriteRequest,
};
use enfilade_meta::api::document::{DocumentEdit, DocumentQuery};
use enfilade_meta::api::encoding::decode;
use enfilade_meta::api::extension::Amendment;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::level::Level;
use enfilade_meta::api::record::{Attributes, Blob, Lock, Place};
use enfilade_meta::api::root::RootCommand;
use enfilade_meta::env::Env;
use enfilade_meta::testing::until;
use enfilade_placement::{BlobId, BucketId, PartitionId, Profile, RequestId};

use super::harness::{Cluster, FIRST};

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

async fn confirm(cluster: &Cluster) {
    let confirm = RootCommand::EditDocuments {
        edits: vec![DocumentEdit::delete(jump_key())],
        expected: None,
    };
    cluster.root(confirm).await;
}

async fn stored_time(cluster: &Cluster) -> Option<TrustedTime> {
    let query = DocumentQuery::Get(trusted_key());
    let mut page = cluster.client().documents(query).await.unwrap();
    Some(decode(&page.entries.pop()?.1?.body).unwrap())
}

/// Kills the only replica, and starts it with its clock so many days ahead.
async fn restart_at(cluster: &mut Cluster, days: i64) {
    cluster.kill(1).await;
    cluster.set_clock(1, days);
    cluster.revive(1).await;
}

#[tokio::test(start_paused = true)]
async fn only_a_majority_of_the_clocks_ends_a_retention() {
    let cluster = Cluster::start(3).await;
    for id in 1..=3 {
        cluster.enter(id).await;
    }
    let attempts = lock(&cluster).await;
    until("the time is stored for a restore", async || {
        stored_time(&cluster).await.is_some()
    })
    .await;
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
    let told = cluster.client().agreed_ms().await.unwrap();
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

    confirm(&cluster).await;
    until_agreed(&cluster, 400).await;
    assert!(!is_jump_recorded(&cluster).await);
    write(&cluster, attempts[0].clone()).await.unwrap();
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_single_replica_counts_a_stop_of_four_days_and_takes_a_longer_one_for_a_jump() {
    let mut cluster = Cluster::start(1).await;
    let attempts = lock(&cluster).await;
    until_agreed(&cluster, 0).await;
    let first = stored_time(&cluster).await.unwrap();
    restart_at(&mut cluster, 0).await;
    until_agreed(&cluster, 0).await;
    assert_eq!(stored_time(&cluster).await, Some(first), "a needless write");
    for (days, agreed) in [(4, 4), (400, 4), (400, 4), (9, 4), (7, 7), (400, 7)] {
        restart_at(&mut cluster, days).await;
        assert_locked(&cluster, &attempts).await;
        until_agreed(&cluster, agreed).await;
        let has_jumped = days.cast_unsigned() != agreed;
        assert_eq!(is_jump_recorded(&cluster).await, has_jumped, "{days}");
        let stored = stored_time(&cluster).await.unwrap();
        assert_eq!(stored.is_after_stop, has_jumped, "{days}");
    }
    confirm(&cluster).await;
    until_agreed(&cluster, 400).await;
    restart_at(&mut cluster, 400).await;
    write(&cluster, attempts[0].clone()).await.unwrap();
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_restart_neither_confirms_a_short_jump_nor_forgets_the_time_before_a_step_back() {
    let mut cluster = Cluster::start(1).await;
    until_agreed(&cluster, 0).await;
    cluster.set_clock(1, 2);
    until("it is recorded", async || is_jump_recorded(&cluster).await).await;
    restart_at(&mut cluster, 2).await;
    until_agreed(&cluster, 0).await;

    restart_at(&mut cluster, -4000).await;
    until("erasure follows the clock back", async || {
        let agreed = cluster.service(1).agreed_ms();
        agreed.is_ok_and(|ms| ms < in_days(0) - 3999 * DAY_MS)
    })
    .await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    restart_at(&mut cluster, 3).await;
    until_agreed(&cluster, 3).await;
    assert!(!is_jump_recorded(&cluster).await);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn below_level_5_a_start_goes_by_the_dates_of_the_files() {
    let profile = Profile::new(4, 2).unwrap();
    let mut cluster = Cluster::start_at(Level::FOURTH, profile, 1, |_| ()).await;
    let attempts = lock(&cluster).await;
    cluster.newest = Level::NEWEST;
    for (days, agreed) in [(3, 3), (400, 0), (400, 0), (0, 0)] {
        restart_at(&mut cluster, days).await;
        assert_locked(&cluster, &attempts).await;
        until_agreed(&cluster, agreed).await;
    }
    assert_eq!(stored_time(&cluster).await, None);
    cluster.stop().await;
}

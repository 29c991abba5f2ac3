//! What becomes of a group whose write fails, in part or whole, and of one that is written while
//! the one before it is synced.

use tokio::sync::oneshot;

use super::*;
use crate::api::read::FragmentFault;
use crate::drive::Drive;
use crate::drive::memory::Action;
use crate::engine::log::read_record;
use crate::engine::record::BLOCK;
use crate::engine::tests::{Rig, append_of, fragment, key};

type Answer = oneshot::Receiver<Result<CommitAck, EngineError>>;

fn order(rig: &Rig, shard: ShardKey, work: Work) -> (CommitRequest, Answer) {
    let (reply, answer) = oneshot::channel();
    let order = CommitRequest {
        engine: Arc::clone(&rig.engine),
        shard,
        work,
        reply,
        _leases: Vec::new(),
    };
    (order, answer)
}

fn append(
    rig: &Rig,
    shard: ShardKey,
    blob: u128,
    stripes: std::ops::Range<u32>,
) -> (CommitRequest, Answer) {
    let append = append_of(shard, 1, blob, stripes);
    let work = Work::Append {
        epoch: append.epoch,
        blob: append.blob,
        first_stripe: append.first_stripe,
        fragments: append.fragments,
        owner: None,
        marks: Vec::new(),
        payload: append.payload,
    };
    order(rig, shard, work)
}

fn delete(rig: &Rig, shard: ShardKey, blob: u128) -> (CommitRequest, Answer) {
    let work = Work::Delete {
        blob: BlobId::new(blob),
        runs: Vec::new(),
    };
    order(rig, shard, work)
}

/// Writes orders to a group, after another one; their answers, and those to be tried again.
fn write(
    group: &mut Group,
    orders: Vec<(CommitRequest, Answer)>,
    ahead: &mut PreviousGroup,
) -> (Vec<Answer>, Vec<CommitRequest>) {
    let (orders, answers): (Vec<_>, Vec<_>) = orders.into_iter().unzip();
    let again = group.write(orders, ahead, &mut WriteQueue::default());
    (answers, again)
}

fn settle(rig: &Rig, group: Group) -> GroupOutcome {
    group.settle(&rig.host.env, &SyncPolicy::default())
}

fn answered(answers: Vec<Answer>) -> Vec<Result<CommitAck, EngineError>> {
    let answers = answers.into_iter();
    answers.filter_map(|mut a| a.try_recv().ok()).collect()
}

/// Commits the orders as one group; the answers of those that were answered, and the rest.
fn commit(
    rig: &Rig,
    orders: Vec<(CommitRequest, Answer)>,
) -> (Vec<Result<CommitAck, EngineError>>, Vec<CommitRequest>) {
    let mut group = Group::default();
    let (answers, again) = write(&mut group, orders, &mut PreviousGroup::default());
    settle(rig, group);
    (answered(answers), again)
}

#[tokio::test(start_paused = true)]
async fn a_corruption_report_spares_the_fragments_that_its_group_has_replaced() {
    for (has_space, is_first) in [(true, false), (true, true), (false, false), (false, true)] {
        let (rig, shard, blob) = (Rig::new(), key(1, 0), BlobId::new(1));
        commit(&rig, vec![append(&rig, shard, 1, 0..2)]);
        let place = |stripe| (stripe, rig.engine.locate(shard, blob, stripe).unwrap().1);
        let report = Work::Bad {
            incarnation: rig.engine.log_id(shard).unwrap().incarnation,
            blob,
            found: vec![place(0), place(1)],
        };
        if !has_space {
            let space = rig.drive.space().unwrap();
            (rig.drive).set_capacity(space.total - space.available + 2 * BLOCK);
        }
        let mut orders = vec![append(&rig, shard, 1, 1..9), order(&rig, shard, report)];
        orders.rotate_left(is_first.into());
        let (mut group, mut ahead) = (Group::default(), PreviousGroup::default());
        let (_answers, again) = write(&mut group, orders, &mut ahead);
        group.write(again, &mut ahead, &mut WriteQueue::default());
        settle(&rig, group);
        let replaced = has_space.then(|| fragment(1, 1));
        let expected = replaced.ok_or(FragmentFault::Corrupt);
        assert_eq!(rig.read(shard, 1, 0).await, Err(FragmentFault::Corrupt));
        assert_eq!(rig.read(shard, 1, 1).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_is_padded_once_and_shares_its_blocks() {
    let mut rig = Rig::new();
    let shard = key(1, 0);
    for group in 0..4u128 {
        let (answers, _) = commit(
            &rig,
            (0..3)
                .map(|i| append(&rig, shard, group * 3 + i + 5, 0..1))
                .collect(),
        );
        let ends: Vec<u64> = answers.into_iter().map(|a| a.unwrap().log_bytes).collect();
        assert!(
            ends.iter()
                .all(|end| *end == ends[0] && end.is_multiple_of(BLOCK))
        );
    }
    let fragments: u64 = (5..17).map(|blob| fragment(blob, 0).len() as u64).sum();
    let log = rig.engine.shard_stats(shard).unwrap().log_bytes;
    let most = HEAD_LEN + fragments + 12 * 128 + 4 * BLOCK;
    assert!(
        log <= most,
        "{log} bytes of log for {fragments}, at most {most}"
    );
    rig.reopen_without_index().await;
    for blob in 5..17 {
        assert_eq!(rig.read(shard, blob, 0).await, Ok(fragment(blob, 0)));
    }
}

#[tokio::test(start_paused = true)]
async fn without_room_appends_are_refused_and_deletes_are_done() {
    let mut rig = Rig::new();
    let shard = key(1, 0);
    rig.append(shard, 1, 2, 0..4).await.unwrap();
    let before = rig.engine.shard_stats(shard).unwrap().log_bytes;
    let space = rig.drive.replug().space().unwrap();
    rig.drive
        .set_capacity(space.total - space.available + BLOCK + 100);
    let orders = vec![
        append(&rig, shard, 7, 0..4),
        delete(&rig, shard, 2),
        append(&rig, shard, 8, 0..4),
    ];
    let (answers, again) = commit(&rig, orders);
    assert_eq!(answers, [Err(EngineError::Full), Err(EngineError::Full)]);
    assert_eq!(again.len(), 1);
    let mut group = Group::default();
    let (mut ahead, mut queue) = Default::default();
    assert!(group.write(again, &mut ahead, &mut queue).is_empty());
    settle(&rig, group);
    let stats = rig.engine.shard_stats(shard).unwrap();
    assert_eq!((stats.log_bytes, stats.live), (before + BLOCK, 0));
    rig.drive.set_capacity(1 << 40);
    rig.crash(3).await;
    for blob in [2, 7, 8] {
        let read = rig.read(shard, blob, 0).await;
        assert_eq!(read, Err(FragmentFault::Missing), "{blob}");
    }
    rig.append(shard, 1, 9, 0..4).await.unwrap();
    assert_eq!(rig.read(shard, 9, 3).await, Ok(fragment(9, 3)));
}

#[tokio::test(start_paused = true)]
async fn a_write_that_fails_acks_nothing_of_its_drive() {
    let mut rig = Rig::new();
    rig.append(key(1, 0), 1, 2, 0..4).await.unwrap();
    rig.append(key(2, 0), 1, 2, 0..4).await.unwrap();
    // The first log is written, the second fails.
    let error = DriveError::Io("write".to_owned());
    rig.drive.fail(Action::Write, 1, 1, error);
    let orders = vec![
        append(&rig, key(1, 0), 5, 0..2),
        append(&rig, key(2, 0), 5, 0..2),
        append(&rig, key(1, 0), 6, 0..2),
    ];
    let (answers, again) = commit(&rig, orders);
    assert_eq!((answers.len(), again.len()), (3, 0));
    for answer in answers {
        assert!(matches!(answer, Err(EngineError::Failed(_))), "{answer:?}");
    }
    assert!(rig.read(key(1, 0), 5, 0).await.is_err());
    rig.crash(8).await;
    assert_eq!(rig.read(key(2, 0), 2, 1).await, Ok(fragment(2, 1)));
    rig.append(key(2, 0), 1, 5, 0..2).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_part_without_room_takes_nothing_from_the_parts_before_it() {
    let mut rig = Rig::new();
    let shard = key(1, 0);
    rig.append(shard, 1, 2, 0..4).await.unwrap();
    let mut group = Group::default();
    let mut ahead = PreviousGroup::default();
    let (first, _) = write(&mut group, vec![append(&rig, shard, 5, 0..4)], &mut ahead);
    let space = rig.drive.replug().space().unwrap();
    rig.drive
        .set_capacity(space.total - space.available + BLOCK + 100);
    let orders = vec![append(&rig, shard, 6, 0..4), delete(&rig, shard, 2)];
    let (second, again) = write(&mut group, orders, &mut ahead);
    assert_eq!(again.len(), 1);
    let again = group.write(again, &mut ahead, &mut WriteQueue::default());
    assert!(again.is_empty());
    settle(&rig, group);
    assert!(matches!(answered(first)[..], [Ok(_)]));
    assert!(matches!(
        answered(second)[..],
        [Err(EngineError::Full), Ok(_)]
    ));
    rig.drive.set_capacity(1 << 40);
    rig.crash(3).await;
    assert_eq!(rig.read(shard, 5, 3).await, Ok(fragment(5, 3)));
    for blob in [2, 6] {
        let read = rig.read(shard, blob, 0).await;
        assert_eq!(read, Err(FragmentFault::Missing), "{blob}");
    }
}

/// Writes two groups, the second one while the first is not synced, and settles both.
fn overlap(
    rig: &Rig,
    orders: [Vec<(CommitRequest, Answer)>; 2],
) -> [Vec<Result<CommitAck, EngineError>>; 2] {
    let (mut first, mut second) = (Group::default(), Group::default());
    let [before, after] = orders;
    let (before, _) = write(&mut first, before, &mut PreviousGroup::default());
    let (told, done) = oneshot::channel();
    let mut ahead = first.ahead(done);
    let (after, _) = write(&mut second, after, &mut ahead);
    assert!(ahead.is_under_way(), "it waited for what is not done");
    told.send(settle(rig, first)).unwrap();
    if ahead.wait() == GroupOutcome::Lost {
        second.lose();
    }
    settle(rig, second);
    [answered(before), answered(after)]
}

#[tokio::test(start_paused = true)]
async fn a_group_that_is_written_while_one_is_synced_goes_on_where_that_one_ends() {
    let mut rig = Rig::new();
    let (old, new) = (key(1, 0), key(2, 0));
    rig.append(old, 1, 2, 0..4).await.unwrap();
    let synced = rig.engine.shard_stats(old).unwrap().log_bytes;
    let before = [old, new].map(|shard| append(&rig, shard, 5, 0..4));
    let after = [old, new].map(|shard| append(&rig, shard, 5, 4..8));
    let answers = overlap(&rig, [before.into(), after.into()]);
    let ends: Vec<u64> = answers
        .into_iter()
        .flatten()
        .map(|answer| answer.unwrap().log_bytes)
        .collect();
    assert!(synced < ends[0] && ends[0] < ends[2] && ends[1] < ends[3]);
    // Nobody knew yet that the first one would be durable.
    let file = rig.engine.log_file(rig.engine.log_id(old).unwrap());
    let incarnation = rig.engine.log_id(old).unwrap().incarnation;
    let second = read_record(file.unwrap().as_ref(), ends[0], incarnation);
    assert_eq!(second.unwrap().unwrap().0.synced, synced);
    let live = rig.engine.shard_stats(old).unwrap().live;
    for round in 0..2 {
        for (shard, stripe) in [(old, 0), (old, 7), (new, 3), (new, 4)] {
            let read = rig.read(shard, 5, stripe).await;
            assert_eq!(read, Ok(fragment(5, stripe)), "{round} {shard:?} {stripe}");
        }
        assert_eq!(rig.engine.shard_stats(old).unwrap().live, live);
        rig.reopen_without_index().await;
    }
}

#[tokio::test(start_paused = true)]
async fn what_is_written_while_a_sync_fails_is_not_acked() {
    for (alone, shards) in [(false, 1), (true, 2)] {
        let mut rig = Rig::new();
        rig.drive.set_alone(alone);
        rig.append(key(1, 0), 1, 2, 0..4).await.unwrap();
        let appends = |blob| (1..=shards).map(move |volume| (key(volume, 0), blob));
        let before = appends(5).map(|(shard, blob)| append(&rig, shard, blob, 0..4));
        let after = appends(6).map(|(shard, blob)| append(&rig, shard, blob, 0..4));
        // The next one would succeed.
        let error = DriveError::Io("sync".to_owned());
        rig.drive.fail(Action::Sync, 0, 1, error);
        let answers = overlap(&rig, [before.collect(), after.collect()]);
        for answer in answers.into_iter().flatten() {
            assert!(matches!(answer, Err(EngineError::Failed(_))), "{answer:?}");
        }
        assert!(rig.read(key(1, 0), 6, 0).await.is_err());
        rig.crash(8).await;
        assert_eq!(rig.read(key(1, 0), 2, 1).await, Ok(fragment(2, 1)));
    }
}

#[tokio::test(start_paused = true)]
async fn what_the_index_does_not_know_yet_is_waited_for() {
    let rig = Rig::new();
    let shard = key(1, 0);
    rig.append(shard, 1, 2, 0..4).await.unwrap();
    let held = rig.engine.shard(shard, false).unwrap();
    let mut group = Group::default();
    let orders = vec![append(&rig, shard, 5, 4..8), delete(&rig, shard, 2)];
    write(&mut group, orders, &mut PreviousGroup::default());
    let ahead = group.ahead(oneshot::channel().1);
    let concerns = |(order, _): (CommitRequest, Answer)| ahead.concerns(&held, &order.work);
    assert!(concerns(append(&rig, shard, 5, 7..9)));
    assert!(concerns(delete(&rig, shard, 5)));
    assert!(concerns(append(&rig, shard, 2, 8..9)));
    assert!(!concerns(append(&rig, shard, 5, 8..12)));
    assert!(!concerns(append(&rig, shard, 5, 0..4)));
    assert!(!concerns(delete(&rig, shard, 6)));
}

#[tokio::test(start_paused = true)]
async fn a_file_system_sync_is_not_trusted_when_the_log_sync_fails() {
    let rig = Rig::new();
    let read_only = DriveError::Io("Read-only file system".to_owned());
    rig.drive.fail(Action::Sync, 1, 1, read_only);
    let orders = [1, 2].map(|volume| append(&rig, key(volume, 0), 1, 0..1));
    let (answers, _) = commit(&rig, orders.into());
    assert_eq!(answers.len(), 2);
    for answer in answers {
        assert!(matches!(answer, Err(EngineError::Failed(_))), "{answer:?}");
    }
}

/// Stripes of an append that is large enough for the write queue, and stages little enough.
const QUEUED: std::ops::Range<u32> = 0..80;

/// Commits one such append to each of six logs.
fn commit_queued(rig: &Rig, blob: u128) -> Vec<Result<CommitAck, EngineError>> {
    let orders = (1..=6).map(|volume| append(rig, key(volume, 0), blob, QUEUED));
    let (answers, again) = commit(rig, orders.collect());
    assert_eq!((answers.len(), again.len()), (6, 0));
    answers
}

#[tokio::test(start_paused = true)]
async fn concurrent_writes_are_durable_or_rolled_back_one_by_one() {
    let mut rig = Rig::new();
    assert!(commit_queued(&rig, 5).iter().all(Result::is_ok));
    rig.drive.fail(Action::Write, 2, 1, DriveError::NoSpace);
    let mut refused = commit_queued(&rig, 6);
    refused.retain(Result::is_err);
    assert_eq!(refused, [Err(EngineError::Full)]);
    rig.crash(3).await;
    let mut missing = 0;
    for shard in (1..=6).map(|volume| key(volume, 0)) {
        assert_eq!(rig.read(shard, 5, 79).await, Ok(fragment(5, 79)));
        match rig.read(shard, 6, 79).await {
            Err(FragmentFault::Missing) => missing += 1,
            read => assert_eq!(read, Ok(fragment(6, 79))),
        }
    }
    assert_eq!(missing, 1);
}

#[tokio::test(start_paused = true)]
async fn a_concurrent_write_that_fails_acks_nothing_of_its_drive() {
    for before in 0..6 {
        let rig = Rig::new();
        assert!(commit_queued(&rig, 5).iter().all(Result::is_ok));
        let error = DriveError::Io("write".to_owned());
        rig.drive.fail(Action::Write, before, 1, error);
        for answer in commit_queued(&rig, 6) {
            assert!(matches!(answer, Err(EngineError::Failed(_))), "{answer:?}");
        }
    }
}

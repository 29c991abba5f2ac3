//! Tasks and queues: leases, fencing, acknowledgement, splits and restores.

use std::collections::BTreeMap;

use bytes::Bytes;
use enfilade_placement::{IntentId, PartitionId, Stamp};

use crate::api::command::{
    GroupTime, KeyOp, KeyReply, Outcome, PartitionCommand, Refusal, Versioning,
};
use crate::api::extension::{Extension, Extensions};
use crate::api::key::RowPrefix;
use crate::api::query::UploadsQuery;
use crate::api::residency::RemoteId;
use crate::api::work::{
    Item, JobId, Message, QUEUE_LEN_MAX, Queue, ScanCursor, TaskOp, WorkStatus,
};
use crate::partition::keys::Side;
use crate::partition::outbox::{self, QueueRow};
use crate::partition::{check, read, restored};
use crate::rows::{MemoryRows, RowWrite, Txn};

use super::harness::{BUCKET, GROUP, Machine, create_upload, dump, inline, put, put_part, striped};

const JOB: JobId = JobId(9);
const CHILD: PartitionId = PartitionId::new(8);
const GRANDCHILD: PartitionId = PartitionId::new(9);
const EVENTS: Queue = Queue::Notifications(RemoteId(4));
const DONE: Outcome = Ok(KeyReply::Done);
const LOST: Outcome = Err(Refusal::LeaseLost);

fn claim(fence: u64, restart: bool) -> TaskOp {
    TaskOp::Claim {
        holder: "worker".to_owned(),
        lease_ms: 1000,
        fence,
        restart,
    }
}

fn advance(fence: u64, done: bool, ack: Option<(Queue, u64)>) -> TaskOp {
    TaskOp::Advance {
        fence,
        lease_ms: 1000,
        cursor: Some(ScanCursor::before(BUCKET, "c")),
        state: Bytes::from_static(b"progress"),
        done,
        ack,
    }
}

fn fenced(fence: Option<u64>, blob: u128) -> KeyOp {
    let op = Box::new(put(inline(blob, 1)));
    KeyOp::Fenced {
        job: JOB,
        fence,
        op,
    }
}

impl Machine {
    fn edit<R>(&mut self, edit: impl FnOnce(&mut Txn<'_>) -> R) -> R {
        let mut txn = Txn::new(&self.rows);
        let result = edit(&mut txn);
        let writes = txn.into_writes();
        self.rows.commit(writes);
        result
    }

    fn command_in(&mut self, group: PartitionId, command: PartitionCommand) -> Outcome {
        let envelope = self.envelope(command);
        self.edit(|txn| crate::partition::apply(txn, group, &envelope).unwrap())
    }

    fn task_in(&mut self, group: PartitionId, op: TaskOp) -> Outcome {
        self.command_in(group, PartitionCommand::Task { job: JOB, op })
    }

    fn task_op(&mut self, op: TaskOp) -> Outcome {
        self.command(PartitionCommand::Task { job: JOB, op })
    }

    fn work_of(&self, group: PartitionId) -> WorkStatus {
        read::work_status(&self.rows, group).unwrap().unwrap()
    }

    fn announce(&mut self, group: PartitionId, key: &str, blob: u128) {
        let body = Bytes::new();
        let queue = EVENTS;
        let op = put(inline(blob, 1)).publishing(vec![Message { queue, body }]);
        let command = self.key_command(key, op);
        self.command_in(group, command).unwrap();
    }

    fn sequences(&self, group: PartitionId, queue: Queue, after: u64) -> Vec<u64> {
        let entries = read::outbox(&self.rows, group, queue, after, 100).unwrap();
        entries.iter().map(|entry| entry.sequence).collect()
    }

    fn split_off(&mut self, group: PartitionId, child: PartitionId, key: &str) {
        let (split, at) = (IntentId::new(5), RowPrefix::of_keys_from(BUCKET, key));
        let divide = PartitionCommand::Divide { split, child, at };
        assert_eq!(self.command_in(group, divide), DONE);
        let copy = PartitionCommand::CopyForChild { split };
        assert_eq!(self.command_in(group, copy), DONE);
        let reply = self.command_in(group, PartitionCommand::Split { split });
        assert_eq!(reply, Ok(KeyReply::Split { child }));
    }
}

#[test]
fn a_lease_excludes_others_until_it_expires_and_the_next_claim_fences_the_holder() {
    let mut machine = Machine::new();
    assert_eq!(machine.task_op(advance(0, false, None)), LOST);
    assert_eq!(machine.op("k", fenced(Some(0), 1)), LOST);
    assert_eq!(machine.task_op(claim(0, false)), DONE);
    assert!(read::awaits_time(&machine.rows, GROUP, 0).unwrap());
    machine.tick(999);
    assert_eq!(machine.task_op(claim(1, true)), LOST);
    machine.tick(1);
    assert!(!read::awaits_time(&machine.rows, GROUP, 0).unwrap());
    assert!(machine.op("k", fenced(Some(1), 2)).is_ok());
    assert_eq!(machine.task_op(advance(1, false, None)), DONE);
    assert_eq!(machine.task_op(claim(1, false)), LOST, "it was renewed");
    machine.tick(1000);
    assert_eq!(machine.task_op(claim(0, false)), LOST, "a stale read");
    assert_eq!(machine.task_op(claim(1, false)), DONE);
    assert_eq!(machine.task_op(advance(1, true, None)), LOST);
    assert_eq!(machine.op("k", fenced(Some(1), 3)), LOST);
    let task = &machine.work_of(GROUP).tasks[0];
    assert_eq!((task.fence, &task.state[..]), (2, &b"progress"[..]));
    assert_eq!(task.cursor, Some(ScanCursor::before(BUCKET, "c")));
}

#[test]
fn a_retried_command_returns_its_first_result_and_changes_nothing() {
    let mut machine = Machine::new();
    let op = claim(0, false);
    let first = machine.envelope(PartitionCommand::Task { job: JOB, op });
    assert_eq!(machine.apply(&first), DONE);
    assert_eq!(machine.apply(&first), DONE);
    assert_eq!(machine.task_op(TaskOp::Remove), DONE);
    assert_eq!(machine.apply(&first), DONE);
    assert_eq!(machine.work_of(GROUP).tasks, []);
}

#[test]
fn a_done_or_closed_task_admits_no_write_until_it_restarts() {
    let mut machine = Machine::new();
    assert!(machine.op("k", fenced(None, 1)).is_ok());
    assert_eq!(machine.task_op(TaskOp::Close), DONE);
    assert_eq!(machine.op("k", fenced(None, 2)), LOST);
    assert_eq!(machine.task_op(claim(1, false)), LOST);
    assert_eq!(machine.task_op(claim(1, true)), DONE);
    machine.tick(5);
    assert_eq!(machine.task_op(advance(2, true, None)), DONE);
    assert_eq!(machine.op("k", fenced(Some(2), 3)), LOST);
    machine.tick(5);
    assert_eq!(machine.task_op(TaskOp::Close), DONE);
    assert_eq!(machine.work_of(GROUP).tasks[0].lease_until, GroupTime(5));
    assert_eq!(machine.task_op(claim(2, true)), DONE);
    let task = &machine.work_of(GROUP).tasks[0];
    assert!(!task.done && task.cursor.is_none() && task.state.is_empty());
}

#[test]
fn only_the_holder_acknowledges_and_never_beyond_the_existing_entries() {
    let mut machine = Machine::new();
    for blob in 1..=3 {
        machine.announce(GROUP, "k", blob);
    }
    assert!(read::awaits_time(&machine.rows, GROUP, 1).unwrap());
    assert_eq!(machine.task_op(advance(1, false, Some((EVENTS, 3)))), LOST);
    assert_eq!(machine.sequences(GROUP, EVENTS, 1), [2, 3]);
    assert_eq!(machine.task_op(claim(0, false)), DONE);
    for ack in [(EVENTS, 2), (EVENTS, 1), (Queue::Recalls, 3)] {
        assert_eq!(machine.task_op(advance(1, false, Some(ack))), DONE);
        let queue = machine.work_of(GROUP).queues[0];
        assert_eq!((queue.len, queue.head), (1, Some((3, GroupTime(0)))));
    }
    let all = Some((EVENTS, u64::MAX));
    assert_eq!(machine.task_op(advance(1, false, all)), DONE);
    assert_eq!(machine.work_of(GROUP).queues, []);
    machine.announce(GROUP, "k", 4);
    assert_eq!(machine.sequences(GROUP, EVENTS, 0), [4]);
}

#[test]
fn a_full_queue_counts_what_it_drops_but_manifests_and_garbage_are_never_dropped() {
    let (side, remote) = (Side::new(GROUP), RemoteId(4));
    let mut machine = Machine::new();
    for queue in [EVENTS, Queue::Manifests(remote), Queue::Garbage(remote)] {
        machine.edit(|txn| {
            let mut row = QueueRow::load(txn, side, queue).unwrap();
            row.len = QUEUE_LEN_MAX - 1;
            row.store(txn, side);
            for stamp in (1..=3).map(Stamp::new) {
                let item = Item::Changed { stamp };
                outbox::push(txn, side, GroupTime(0), queue, BUCKET, "k", item).unwrap();
            }
        });
        let dropped = machine.work_of(GROUP).queue(queue).unwrap().dropped;
        let found = (machine.sequences(GROUP, queue, 0).len(), dropped);
        assert_eq!(found, if queue == EVENTS { (1, 2) } else { (3, 0) });
    }
    let (queue, count) = (EVENTS, 1);
    let clear = TaskOp::ClearDropped { queue, count };
    assert_eq!(machine.task_in(GROUP, clear), DONE);
    assert_eq!(machine.work_of(GROUP).queue(queue).unwrap().dropped, 1);
}

#[test]
fn a_split_copies_the_cursor_and_ends_the_lease_on_both_sides() {
    let mut machine = Machine::new();
    assert_eq!(machine.task_op(claim(0, false)), DONE);
    assert_eq!(machine.task_op(advance(1, false, None)), DONE);
    machine.split_off(GROUP, CHILD, "m");
    for (group, key, state) in [(GROUP, "a", "progress"), (CHILD, "z", "")] {
        assert_eq!(machine.task_in(group, advance(1, true, None)), LOST);
        let write = machine.key_command(key, fenced(Some(1), 1));
        assert_eq!(machine.command_in(group, write), LOST);
        assert_eq!(machine.task_in(group, claim(2, false)), DONE);
        let task = &machine.work_of(group).tasks[0];
        assert_eq!(task.cursor, Some(ScanCursor::before(BUCKET, "c")));
        assert_eq!(task.state, state);
    }
    assert_eq!(machine.task_in(CHILD, TaskOp::Close), DONE);
    machine.split_off(CHILD, GRANDCHILD, "t");
    assert!(machine.work_of(GRANDCHILD).tasks[0].done);
}

#[test]
fn descendants_wait_for_the_entries_that_stayed_with_their_ancestor() {
    let mut machine = Machine::new();
    machine.announce(GROUP, "z", 1);
    machine.announce(GROUP, "z", 2);
    machine.split_off(GROUP, CHILD, "m");
    // The child is still empty when it splits.
    machine.split_off(CHILD, GRANDCHILD, "t");
    machine.announce(GRANDCHILD, "z", 3);
    machine.announce(GROUP, "a", 4);
    assert_eq!(machine.sequences(GRANDCHILD, EVENTS, 0), [3]);
    assert_eq!(machine.task_in(GROUP, claim(0, false)), DONE);
    for (last, waits) in [(0, true), (1, true), (2, false)] {
        let ack = advance(1, false, Some((EVENTS, last)));
        assert_eq!(machine.task_in(GROUP, ack), DONE);
        let all = [GROUP, CHILD, GRANDCHILD].map(|group| machine.work_of(group));
        assert_eq!(all[2].queue(EVENTS).unwrap().waits(&all), waits, "{last}");
        assert!(!all[0].queue(EVENTS).unwrap().waits(&all));
    }
}

#[test]
fn a_restore_ends_leases_and_keeps_cursors_and_the_entries_of_deleted_buckets() {
    let mut machine = Machine::new();
    machine.announce(GROUP, "k", 1);
    assert_eq!(machine.task_op(claim(0, false)), DONE);
    assert_eq!(machine.task_op(advance(1, false, None)), DONE);
    let restore = |(table, key, value): (_, Vec<u8>, _)| {
        let dropped = &mut BTreeMap::new();
        let value = restored::row(&BTreeMap::new(), 1, table, &key, value, dropped).unwrap();
        RowWrite { table, key, value }
    };
    let writes = dump(&machine.rows).into_iter().map(restore).collect();
    machine.rows = MemoryRows::default();
    machine.rows.commit(writes);
    assert_eq!(machine.task_op(advance(1, true, None)), LOST);
    assert_eq!(machine.task_op(claim(2, false)), DONE);
    assert!(machine.work_of(GROUP).tasks[0].cursor.is_some());
    machine.announce(GROUP, "k", 2);
    let sequences = machine.sequences(GROUP, EVENTS, 0);
    assert!(matches!(sequences[..], [1, next] if next > 1 << 40));
}

#[test]
fn a_recount_gives_each_side_of_a_split_its_own_usage() {
    let mut machine = Machine::new();
    machine.versioning(Versioning::Enabled);
    let mut staging = Extensions::default();
    staging.set(Extension::Staging);
    for (id, key) in [(10, "a"), (20, "x"), (30, "z")] {
        machine.put(key, inline(id, 5));
        machine.delete(key);
        machine.put(key, inline(id + 1, 7));
        machine.op(key, create_upload(id)).unwrap();
        let staged = create_upload(id + 1).with(staging.clone());
        machine.op(key, staged).unwrap();
        for upload in [id, id + 1] {
            let part = put_part(upload, 1, striped(upload + 2, 100_000, &[1]));
            machine.op(key, part).unwrap();
        }
    }
    machine.split_off(GROUP, CHILD, "m");
    for (group, keys) in [(GROUP, 1), (CHILD, 2)] {
        let [counted, truth] = check::sums(&machine.rows, &[group]).unwrap();
        assert_ne!(counted, truth);
        let mut txn = Txn::new(&machine.rows);
        restored::recount(&mut txn, group).unwrap();
        assert_eq!(check::sums(&txn, &[group]).unwrap(), [truth.clone(), truth]);
        let usage = read::usage(&txn, group, BUCKET).unwrap();
        assert_eq!([usage.older, usage.markers, usage.parts], [keys; 3]);
    }
}

#[test]
fn staging_uploads_are_listed_apart_from_those_of_clients() {
    let mut machine = Machine::new();
    let mut staging = Extensions::default();
    staging.set(Extension::Staging);
    machine.op("a/1", create_upload(1).with(staging)).unwrap();
    machine.op("b", create_upload(2)).unwrap();
    let query = UploadsQuery {
        delimiter: Some("/".to_owned()),
        limit: 10,
        ..UploadsQuery::default()
    };
    let page = read::uploads(&machine.rows, GROUP, BUCKET, &query).unwrap();
    assert!(page.prefixes.is_empty());
    assert!(matches!(&page.uploads[..], [one] if one.key == "b"));
    let staged = read::staging(&machine.rows, GROUP, BUCKET, 10).unwrap();
    assert!(matches!(&staged[..], [one] if one.key == "a/1"));
}

//! The move journal (PROTOCOLS 9).

use std::time::Duration;

use enfilade_placement::{DriveId, Incarnation, IntentId, PartitionId, UploadId, VolumeId};

use super::harness::{BUCKET, GROUP, Machine, at, create_upload, inline, put_part, striped};
use super::residency::{COLD, DONE, SITE, attach, heavy, relocate, staging};
use crate::api::command::{ImportAs, KeyOp, PartitionCommand};
use crate::api::encoding::decode;
use crate::api::extension::{Amendment, Extensions, StoredClass};
use crate::api::garbage::GarbageQuery;
use crate::api::journal::{JournalOp, Location};
use crate::api::key::RowPrefix;
use crate::api::record::{Blob, ObjectRecord};
use crate::api::residency::{CopyState, NewContent, RemoteCopy, Residency};
use crate::api::work::{Item, Queue};
use crate::partition::keys::{Kind, Side};
use crate::partition::{content, journal, read};
use crate::rows::{MemoryRows, Rows as _, Table, Txn};
use crate::typed;

const LEN: u64 = 500;

impl Machine {
    /// Drive `drive`, one of the holders 1 and 2, has the entries up to `through`.
    fn acknowledge(&mut self, incarnation: u32, drive: u128, through: u64) {
        let op = JournalOp::Acknowledge {
            incarnation: Incarnation::new(incarnation),
            drive: DriveId::new(drive),
            through,
            holders: [1, 2].map(DriveId::new).to_vec(),
        };
        assert_eq!(self.command(PartitionCommand::Journal(op)), DONE);
    }

    fn moves(&self) -> Vec<Location> {
        let location = |item| match item {
            Item::Message { body, .. } => decode(&body).unwrap(),
            other => panic!("{other:?}"),
        };
        let items = self.queued(Queue::Moves).into_iter();
        items.map(location).collect()
    }

    /// Restores a backup, and replays entries one by one.
    fn restore(&mut self, backup: &MemoryRows, incarnation: u32, entries: &[Location]) {
        self.rows = backup.clone();
        let row = journal::restored(backup, Side::new(GROUP), Incarnation::new(incarnation));
        self.rows.commit(row.unwrap().into_iter().collect());
        for entry in entries {
            let op = JournalOp::Replay(vec![entry.clone()]);
            assert_eq!(self.command(PartitionCommand::Journal(op)), DONE);
        }
    }

    /// What a read of the current version depends on.
    fn places(&self) -> (Vec<Blob>, Vec<RemoteCopy>, String, bytes::Bytes) {
        let found = self.found("k").unwrap();
        let blobs = content::all(&self.rows, &at("k").row_prefix(), &found.record).unwrap();
        let class = found.record.extensions().class_name().to_owned();
        let copies = found.record.residency().copies.clone();
        (blobs, copies, class, found.inline)
    }

    fn garbage_rows(&self) -> usize {
        let span = Side::new(GROUP).all(Kind::Garbage);
        let keys = typed::keys(&self.rows, Table::Side, &span, usize::MAX);
        keys.unwrap().len()
    }
}

/// A machine that queues moves, with the object "k" in volume 1.
fn with_object() -> (Machine, u64) {
    let mut machine = Machine::new();
    machine.acknowledge(1, 1, 0);
    let stamp = machine.put("k", striped(1, LEN, &[1]));
    (machine, stamp)
}

fn drop_copy(copy: &RemoteCopy) -> Amendment {
    let (remote, name, keep) = (copy.remote, copy.name.clone(), Vec::new());
    Amendment::DropCopy { remote, name, keep }
}

/// Turns "k" into a version that is only in the source of an import.
fn adopt(machine: &mut Machine) -> u64 {
    let source = RemoteCopy {
        remote: SITE,
        name: String::new(),
        state: CopyState::Source,
        since_ms: 0,
    };
    let residency = Residency {
        copies: vec![source],
        ..Residency::default()
    };
    let record: ObjectRecord = machine.found("k").unwrap().record;
    let op = KeyOp::Import {
        record: Box::new(record.into_remote(Extensions::default(), residency)),
        placement: ImportAs::Newest,
    };
    machine.op("k", op).unwrap();
    machine.current("k").unwrap()
}

#[test]
fn a_backup_from_any_step_of_a_chain_of_moves_gets_the_last_location_in_any_order() {
    let (mut machine, _) = with_object();
    let stamp = adopt(&mut machine);
    let mut backups = vec![machine.rows.clone()];
    let mut step = |machine: &mut Machine, op: Amendment| {
        assert_eq!(machine.amend(stamp, op), DONE);
        backups.push(machine.rows.clone());
    };
    step(&mut machine, attach(striped(2, LEN, &[2]), None));
    let source = machine.places().1.remove(0);
    step(&mut machine, drop_copy(&source));
    let class = StoredClass {
        name: "WIDE".to_owned(),
        chosen: false,
    };
    let (offset, content) = (0, NewContent::Blobs(vec![heavy(3, 200), heavy(4, 300)]));
    let reclassify = Amendment::Reclassify {
        class,
        offset,
        content,
    };
    step(&mut machine, reclassify);
    step(&mut machine, relocate(200, heavy(5, 300)));
    machine.migrate(stamp);
    step(&mut machine, Amendment::LegalHold(true));
    machine.op("k", create_upload(9).with(staging())).unwrap();
    let part = put_part(9, 1, striped(6, LEN, &[6]));
    machine.op("k", part).unwrap();
    step(&mut machine, Amendment::Accessed);
    let (content, until_ms) = (NewContent::Staged(UploadId::new(9)), None);
    step(&mut machine, Amendment::Attach { content, until_ms });
    let copy = machine.places().1.remove(0);
    step(&mut machine, drop_copy(&copy));

    let (last, entries) = (machine.places(), machine.moves());
    assert_eq!(last.0, [striped(6, LEN, &[6])]);
    assert_eq!(entries.len(), 8, "only moves are queued");
    let reversed: Vec<Location> = entries.iter().rev().cloned().collect();
    for backup in &backups {
        for entries in [&entries[..], &reversed[..], &reversed[..1]] {
            machine.restore(backup, 2, &[]);
            let (before, garbage) = (machine.version(stamp), machine.garbage_rows());
            let released = machine.queued(Queue::Garbage(COLD));
            machine.restore(backup, 2, entries);
            let upload = UploadId::new(9);
            drop(machine.op("k", KeyOp::AbortUpload { upload }));
            assert_eq!(machine.places(), last);
            assert_eq!(machine.garbage_rows(), garbage, "nothing is released");
            assert_eq!(machine.queued(Queue::Garbage(COLD)), released);
            assert!(machine.remotes().is_empty());
            let after = machine.version(stamp);
            assert_eq!(after.revision(), before.revision());
            assert_eq!(after.attributes, before.attributes);
            let referenced = read::blob(&machine.rows, &at("k"), last.0[0].id).unwrap();
            assert_eq!(referenced.as_ref(), last.0.first());
        }
    }
}

#[test]
fn inline_bytes_come_from_the_journal_and_those_of_a_backup_stay() {
    let (mut machine, _) = with_object();
    let stamp = adopt(&mut machine);
    let remote = machine.rows.clone();
    assert_eq!(machine.amend(stamp, attach(inline(2, LEN), None)), DONE);
    let source = machine.places().1.remove(0);
    assert_eq!(machine.amend(stamp, drop_copy(&source)), DONE);
    let (small, held, recalled) = (machine.rows.clone(), machine.places(), machine.moves());
    assert_eq!(held.3.len() as u64, LEN);
    let crc64 = inline(2, LEN).crc64;
    let blob = Blob {
        crc64,
        ..striped(3, LEN, &[3])
    };
    assert_eq!(machine.amend(stamp, relocate(0, blob.clone())), DONE);
    let all = machine.moves();

    machine.restore(&remote, 2, &recalled);
    assert_eq!(machine.places(), held);
    machine.restore(&small, 2, &all);
    assert_eq!(machine.places(), held);
    machine.restore(&remote, 2, &all[2..]);
    assert_eq!(machine.places().0, [blob]);
}

#[test]
fn a_move_of_a_later_incarnation_wins_over_a_higher_revision_and_another_object_gets_none() {
    let (mut machine, stamp) = with_object();
    let old = machine.rows.clone();
    for _ in 0..3 {
        assert_eq!(machine.amend(stamp, Amendment::Accessed), DONE);
    }
    let first = relocate(0, striped(2, LEN, &[2]));
    assert_eq!(machine.amend(stamp, first), DONE);
    let (newer, mut entries) = (machine.rows.clone(), machine.moves());
    machine.restore(&old, 2, &entries);
    let second = relocate(0, striped(3, LEN, &[3]));
    assert_eq!(machine.amend(stamp, second), DONE);
    machine.acknowledge(2, 1, 0);
    entries.extend(machine.moves());
    let (last, latest) = (machine.places(), machine.rows.clone());

    for backup in [&old, &newer, &latest] {
        machine.restore(backup, 3, &entries);
        assert_eq!(machine.places(), last);
    }
    machine.restore(&latest, 3, &entries[..1]);
    assert_eq!(machine.places(), last);
    entries[0].etag.push('x');
    machine.restore(&old, 3, &entries[..1]);
    assert_eq!(machine.places().0, [striped(1, LEN, &[1])]);
}

#[test]
fn a_backup_from_before_the_journal_began_gets_its_moves_too() {
    let mut machine = Machine::new();
    let stamp = machine.put("k", striped(1, LEN, &[1]));
    let first = relocate(0, striped(2, LEN, &[2]));
    assert_eq!(machine.amend(stamp, first), DONE);
    assert_eq!(machine.moves(), [], "level 2 queues nothing");
    let backup = machine.rows.clone();
    machine.acknowledge(1, 1, 0);
    machine.migrate(stamp);
    let (last, mut entries) = (machine.places(), machine.moves());
    entries.reverse();
    machine.restore(&backup, 2, &entries);
    assert_eq!(machine.places(), last);
    assert_eq!(machine.version(stamp).residency().class, Some(COLD));
}

#[test]
fn released_blobs_wait_until_every_holder_has_the_move() {
    let (mut machine, stamp) = with_object();
    machine.put("earlier", striped(7, LEN, &[1]));
    machine.delete("earlier");
    machine.tick(1);
    let op = relocate(0, striped(2, LEN, &[2]));
    assert_eq!(machine.amend(stamp, op), DONE);
    machine.tick(3_600_000);
    let due = |machine: &Machine| {
        let query = GarbageQuery {
            partition: GROUP,
            shards: vec![(VolumeId::new(1), 0)],
            limit: 10,
            spare: Duration::ZERO,
        };
        let entries = read::garbage(&machine.rows, &query, 0).unwrap();
        entries.iter().map(|one| one.blob.get()).collect::<Vec<_>>()
    };
    for drive in [1, 3, 1] {
        machine.acknowledge(1, drive, 1);
        assert_eq!(due(&machine), [7]);
    }
    machine.acknowledge(1, 2, 1);
    assert_eq!((due(&machine), machine.moves()), (vec![7, 1], Vec::new()));
}

#[test]
fn the_child_of_a_split_queues_its_moves() {
    let (mut machine, _) = with_object();
    let (split, child) = (IntentId::new(1), PartitionId::new(8));
    let at = RowPrefix::of_keys_from(BUCKET, "j");
    for command in [
        PartitionCommand::Divide { split, child, at },
        PartitionCommand::CopyForChild { split },
        PartitionCommand::Split { split },
    ] {
        let envelope = machine.envelope(command);
        let mut txn = Txn::new(&machine.rows);
        let outcome = crate::partition::apply(&mut txn, GROUP, &envelope).unwrap();
        assert!(outcome.is_ok());
        let writes = txn.into_writes();
        machine.rows.commit(writes);
    }
    let row = Side::new(child).single(Kind::Journal);
    assert!(machine.rows.get(Table::Side, &row).unwrap().is_some());
}

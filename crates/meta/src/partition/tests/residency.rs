//! Remote copies: migration, recall, and the outbox entries that they cause.

use std::collections::{BTreeMap, BTreeSet};

use enfilade_crypto::frame::stored_len;
use enfilade_placement::{BlobId, Epoch, Stamp, UploadId, VolumeId};
use proptest::collection::vec;
use proptest::prelude::{ProptestConfig, any, proptest};

use super::harness::{
    BUCKET, GROUP, Machine, at, bytes_of, condemn, create_upload, delete, etag, inline, put,
    put_part, striped,
};
use crate::api::command::{
    ChosenPart, Conditions, ETags, KeyOp, KeyReply, Outcome, PartitionCommand, Refusal, Versioning,
};
use crate::api::extension::{Amendment, Encryption, Extension, Extensions, KeySource};
use crate::api::garbage::{GarbageAck, GarbageEntry, GarbageQuery};
use crate::api::record::{Attributes, Blob, ObjectRecord};
use crate::api::residency::{COPIES_MAX, CopyState, NewContent, RemoteId, Restore};
use crate::api::work::{Item, Queue, RemoteUsage};
use crate::partition::{READS_MAX_MS, read};
use crate::rows::Table;
use crate::typed;

pub(super) const COLD: RemoteId = RemoteId(1);
pub(super) const SITE: RemoteId = RemoteId(2);
pub(super) const DONE: Outcome = Ok(KeyReply::Done);
const LAST: Outcome = Err(Refusal::LastCopy);
const STALE: Outcome = Err(Refusal::StaleVersion);
const INVALID: Outcome = Err(Refusal::InvalidExtension);

/// Operations on the key "k".
impl Machine {
    pub(super) fn version(&self, stamp: u64) -> ObjectRecord {
        let found = read::object(&self.rows, &at("k"), Some(Stamp::new(stamp).into()));
        found.unwrap().unwrap().record
    }

    /// All versions, newest first.
    pub(super) fn versions(&self) -> Vec<ObjectRecord> {
        let all = |table| typed::collect(&self.rows, table, &(Vec::new(), None), usize::MAX);
        let tables = [Table::Latest, Table::Versions].map(|table| all(table).unwrap());
        let rows = tables.into_iter().flatten();
        rows.map(|(_, record)| record).collect()
    }

    pub(super) fn amendment(&self, stamp: u64, change: Amendment) -> KeyOp {
        KeyOp::Amend {
            stamp: Stamp::new(stamp),
            revision: self.version(stamp).revision(),
            at_ms: 5_000,
            change,
        }
    }

    pub(super) fn amend(&mut self, stamp: u64, change: Amendment) -> Outcome {
        self.op("k", self.amendment(stamp, change))
    }

    pub(super) fn queued(&self, queue: Queue) -> Vec<Item> {
        let entries = read::outbox(&self.rows, GROUP, queue, 0, 1_000).unwrap();
        entries.into_iter().map(|entry| entry.item).collect()
    }

    pub(super) fn remotes(&self) -> BTreeMap<RemoteId, RemoteUsage> {
        let status = read::work_status(&self.rows, GROUP).unwrap().unwrap();
        status.remotes.into_iter().collect()
    }

    fn premigrate(&mut self, stamp: u64, remote: RemoteId, name: &str) {
        assert_eq!(self.amend(stamp, begin(remote, name)), DONE);
        let current = self.current("k") == Some(stamp);
        assert_eq!(self.amend(stamp, confirm(name, current)), DONE);
    }

    pub(super) fn migrate(&mut self, stamp: u64) {
        self.premigrate(stamp, COLD, "a");
        assert_eq!(self.amend(stamp, drop_local(COLD, &[])), DONE);
    }
}

fn begin(remote: RemoteId, name: &str) -> Amendment {
    let name = name.to_owned();
    Amendment::BeginCopy { remote, name }
}

fn confirm(name: &str, current: bool) -> Amendment {
    let name = name.to_owned();
    Amendment::ConfirmCopy { name, current }
}

fn mark(name: &str, damaged: bool) -> Amendment {
    let name = name.to_owned();
    Amendment::MarkCopy { name, damaged }
}

fn drop_copy(remote: RemoteId, name: &str, keep: &[RemoteId]) -> Amendment {
    let (name, keep) = (name.to_owned(), keep.to_vec());
    Amendment::DropCopy { remote, name, keep }
}

fn drop_local(class: RemoteId, keep: &[RemoteId]) -> Amendment {
    let keep = keep.to_vec();
    Amendment::DropLocal { class, keep }
}

pub(super) fn attach(blob: Blob, until_ms: Option<u64>) -> Amendment {
    let inline = bytes_of(&blob);
    let content = NewContent::Blob { blob, inline };
    Amendment::Attach { content, until_ms }
}

pub(super) fn relocate(offset: u64, blob: Blob) -> Amendment {
    let inline = bytes_of(&blob);
    let content = NewContent::Blob { blob, inline };
    Amendment::Relocate { offset, content }
}

fn attach_staged(upload: u128) -> Amendment {
    let (content, until_ms) = (NewContent::Staged(UploadId::new(upload)), None);
    Amendment::Attach { content, until_ms }
}

pub(super) fn staging() -> Extensions {
    Extensions::from_iter([Extension::Staging])
}

pub(super) fn released(name: &str, confirmed: bool) -> Item {
    let name = name.to_owned();
    Item::Released { name, confirmed }
}

/// A blob whose extents do not fit in a record.
pub(super) fn heavy(id: u128, len: u64) -> Blob {
    striped(id, len, &[1; 70])
}

/// PROTOCOLS 20.
#[test]
fn only_migrated_blobs_get_the_short_grace_and_their_entries_still_end() {
    let mut machine = Machine::new();
    machine.put("k", striped(1, 500, &[1]));
    let stamp = machine.put("k", striped(2, 500, &[1]));
    machine.premigrate(stamp, COLD, "a");
    let (class, keep) = (COLD, Vec::new());
    assert_eq!(
        machine.amend(stamp, Amendment::Migrate { class, keep }),
        DONE
    );
    let query = GarbageQuery {
        partition: GROUP,
        shards: vec![(VolumeId::new(1), 0)],
        limit: 10,
        spare: std::time::Duration::ZERO,
    };
    let due =
        |machine: &Machine| read::unread_garbage(&machine.rows, &query, (30, 600), None).unwrap();
    for (elapsed_ms, expected) in [(29, &[][..]), (1, &[2]), (570, &[1, 2])] {
        machine.tick(elapsed_ms);
        let blobs = Vec::from_iter(due(&machine).iter().map(|entry| entry.blob.get()));
        assert_eq!(blobs, expected);
    }
    let ack = |entry: GarbageEntry| GarbageAck {
        sequence: entry.sequence,
        volume: entry.volume,
        epoch: Epoch::FIRST,
        members: (0..116).collect(),
    };
    let acks = due(&machine).into_iter().map(ack).collect();
    assert_eq!(machine.command(PartitionCommand::AckGarbage(acks)), DONE);
    assert_eq!(
        read::old_garbage(&machine.rows, GROUP, None, 0, 10)
            .unwrap()
            .0
            .len(),
        0
    );
}

#[test]
fn a_condition_on_the_newest_version_notices_equal_bytes_and_further_markers() {
    let mut machine = Machine::new();
    machine.versioning(Versioning::Enabled);
    let delete_if = |stamp| KeyOp::Delete {
        version: None,
        conditions: Conditions {
            if_match: Some(ETags::Newest(Stamp::new(stamp))),
            if_none_match: None,
        },
        modified_ms: 1,
    };
    let failed = Err(Refusal::PreconditionFailed);
    assert_eq!(machine.op("k", delete_if(1)), failed);
    let first = machine.put("k", inline(1, 5));
    let mut newest = machine.put("k", inline(2, 5));
    let mut older = first;
    for _ in 0..3 {
        assert_eq!(machine.op("k", delete_if(older)), failed);
        assert!(machine.op("k", delete_if(newest)).is_ok());
        older = std::mem::replace(&mut newest, machine.versions()[0].stamp.get());
    }
}

#[test]
fn local_bytes_go_only_after_every_required_copy_is_verified() {
    let mut machine = Machine::new();
    let stamp = machine.put("k", striped(1, 500, &[1]));
    let before = machine.version(stamp);
    assert_eq!(machine.amend(stamp, drop_local(COLD, &[])), LAST);
    assert_eq!(machine.amend(stamp, begin(COLD, "a")), DONE);
    assert_eq!(machine.amend(stamp, drop_local(COLD, &[])), LAST);
    assert_eq!(machine.amend(stamp, mark("a", false)), STALE);
    assert_eq!(machine.amend(stamp, confirm("a", false)), STALE);
    assert_eq!(machine.amend(stamp, confirm("a", true)), DONE);
    assert_eq!(machine.amend(stamp, drop_local(COLD, &[SITE])), LAST);
    assert_eq!(machine.amend(stamp, mark("a", true)), DONE);
    assert_eq!(machine.amend(stamp, drop_local(COLD, &[])), LAST);
    assert_eq!(machine.amend(stamp, mark("a", false)), DONE);
    assert_eq!(machine.amend(stamp, drop_local(COLD, &[])), DONE);

    let after = machine.version(stamp);
    assert_eq!(
        (after.is_local(), after.residency().class),
        (false, Some(COLD))
    );
    let content = before.content.clone();
    assert_eq!(ObjectRecord { content, ..after }, before);
    assert_eq!(machine.op("k", condemn(1)), Ok(KeyReply::Condemned));
    assert_eq!(
        read::usage(&machine.rows, GROUP, BUCKET).unwrap().bytes,
        500
    );
    assert_eq!(machine.remotes()[&COLD].migrated_bytes, 500);
    assert_eq!(machine.queued(Queue::Manifests(COLD)), []);
}

#[test]
fn the_last_copy_and_required_copies_cannot_be_dropped() {
    let mut machine = Machine::new();
    let stamp = machine.put("k", inline(1, 5));
    machine.migrate(stamp);
    assert_eq!(machine.amend(stamp, begin(SITE, "b")), DONE);
    assert_eq!(machine.amend(stamp, drop_copy(COLD, "a", &[])), LAST);
    assert_eq!(machine.amend(stamp, mark("a", true)), DONE);
    assert_eq!(machine.amend(stamp, drop_copy(COLD, "a", &[])), LAST);
    assert_eq!(machine.amend(stamp, confirm("b", true)), DONE);
    assert_eq!(machine.amend(stamp, drop_copy(COLD, "a", &[COLD])), DONE);
    assert_eq!(machine.version(stamp).residency().class, Some(SITE));

    assert_eq!(machine.amend(stamp, attach(inline(2, 5), Some(9))), DONE);
    assert_eq!(machine.amend(stamp, drop_copy(SITE, "b", &[SITE])), LAST);
    assert_eq!(machine.amend(stamp, drop_copy(SITE, "b", &[])), DONE);
    let record = machine.version(stamp);
    assert_eq!(
        (record.residency().class, record.residency().restore),
        (None, None)
    );
    assert_eq!(machine.remotes(), BTreeMap::new());
}

#[test]
fn a_new_copy_releases_the_abandoned_and_damaged_ones_on_its_tier() {
    let mut machine = Machine::new();
    let stamp = machine.put("k", inline(1, 5));
    assert_eq!(machine.amend(stamp, begin(COLD, "abandoned")), DONE);
    machine.premigrate(stamp, COLD, "damaged");
    assert_eq!(machine.amend(stamp, confirm("abandoned", true)), STALE);
    assert_eq!(machine.amend(stamp, begin(COLD, "damaged")), INVALID);
    assert_eq!(machine.amend(stamp, mark("damaged", true)), DONE);
    machine.premigrate(stamp, COLD, "good");
    let expected = [released("abandoned", false), released("damaged", true)];
    assert_eq!(machine.queued(Queue::Manifests(COLD)), expected);
    assert_eq!(machine.queued(Queue::Garbage(COLD)), expected);
    for tier in 1..COPIES_MAX as u64 {
        let change = begin(RemoteId(100 + tier), &tier.to_string());
        assert_eq!(machine.amend(stamp, change), DONE);
    }
    assert_eq!(machine.amend(stamp, begin(SITE, "too many")), INVALID);
}

#[test]
fn manifests_are_outdated_by_the_changes_that_they_describe() {
    let mut machine = Machine::new();
    let stamp = machine.put("k", inline(1, 5));
    machine.migrate(stamp);
    let changes = |machine: &Machine| machine.queued(Queue::Manifests(COLD)).len();
    assert_eq!(machine.amend(stamp, Amendment::Accessed), DONE);
    assert_eq!(changes(&machine), 0);
    let replace = Amendment::Replace {
        attributes: Attributes::default(),
        extensions: Extensions::default(),
        conditions: Conditions::default(),
    };
    let residency = machine.version(stamp).residency().clone();
    assert_eq!(residency.accessed_ms, 5_000);
    assert_eq!(machine.amend(stamp, replace), DONE);
    assert_eq!(machine.version(stamp).residency(), &residency);
    let tags = Amendment::Tags([("a".into(), "b".into())].into());
    assert_eq!(machine.amend(stamp, tags), DONE);
    machine.versioning(Versioning::Enabled);
    let marker = machine.delete("k").0;
    machine.op("k", delete(marker)).unwrap();
    let stamp = Stamp::new(stamp);
    let expected = vec![Item::Changed { stamp }; 4];
    assert_eq!(machine.queued(Queue::Manifests(COLD)), expected);
    assert_eq!(machine.queued(Queue::Garbage(COLD)), []);
}

#[test]
fn recalled_content_outlives_the_retained_rows_of_earlier_generations() {
    let mut machine = Machine::new();
    let stamp = machine.put("k", heavy(1, 500));
    machine.migrate(stamp);
    assert_eq!(machine.amend(stamp, attach(heavy(2, 500), Some(9))), DONE);
    assert_eq!(machine.amend(stamp, drop_local(COLD, &[])), DONE);
    assert_eq!(machine.amend(stamp, attach(heavy(3, 500), None)), DONE);
    let blobs = |machine: &Machine, stamp| {
        let found = read::blobs(&machine.rows, &at("k"), stamp, 0, 10).unwrap();
        found.iter().map(|at| at.blob.id.get()).collect::<Vec<_>>()
    };
    assert_eq!(
        blobs(&machine, Stamp::new(stamp)),
        [1],
        "for a running read"
    );
    machine.tick(READS_MAX_MS + 1);
    assert_eq!(machine.count(Table::Content), 1);
    assert_eq!(blobs(&machine, machine.version(stamp).content_stamp()), [3]);
    let outcome = machine.op("k", condemn(3));
    assert!(
        matches!(outcome, Ok(KeyReply::Referenced(_))),
        "{outcome:?}"
    );
    machine.delete("k");
    machine.tick(READS_MAX_MS + 1);
    assert_eq!(machine.count(Table::Content), 0);
}

#[test]
fn a_recall_must_bring_exactly_the_stored_bytes_in_a_live_blob() {
    let mut machine = Machine::new();
    let encryption = Extension::Encryption(Encryption {
        source: KeySource::Cluster,
        wrapped_key: vec![1],
    });
    let op = put(inline(1, stored_len(5))).with(Extensions::from_iter([encryption]));
    machine.op("k", op).unwrap();
    let stamp = machine.current("k").unwrap();
    let whole = |id| attach(striped(id, stored_len(5), &[1]), None);
    assert_eq!(machine.amend(stamp, whole(2)), INVALID, "still local");
    machine.migrate(stamp);
    assert_eq!(machine.amend(stamp, attach(inline(3, 5), None)), INVALID);
    machine.op("k", condemn(4)).unwrap();
    assert_eq!(machine.amend(stamp, whole(4)), Err(Refusal::BlobCondemned));
    assert_eq!(machine.amend(stamp, whole(5)), DONE);
    let record = machine.version(stamp);
    assert_eq!((record.len, record.residency().class), (5, None));
}

#[test]
fn a_staging_upload_can_be_attached_but_not_completed() {
    let mut machine = Machine::new();
    let stamp = machine.put("k", inline(1, 30));
    machine.migrate(stamp);
    machine.op("k", create_upload(1)).unwrap();
    machine.op("k", put_part(1, 1, inline(2, 30))).unwrap();
    let missing = Err(Refusal::NoSuchUpload);
    assert_eq!(
        machine.amend(stamp, attach_staged(1)),
        missing,
        "a client's upload"
    );

    let usage = |machine: &Machine| read::usage(&machine.rows, GROUP, BUCKET).unwrap();
    let before = usage(&machine);
    machine.op("k", create_upload(2).with(staging())).unwrap();
    machine.op("k", put_part(2, 2, inline(4, 10))).unwrap();
    assert_eq!(usage(&machine), before, "staged data takes no quota");
    assert_eq!(machine.amend(stamp, attach_staged(2)), INVALID, "too short");
    let complete = KeyOp::CompleteUpload {
        upload: UploadId::new(2),
        parts: vec![ChosenPart {
            number: 2,
            etag: etag(&inline(4, 10)),
            checksum: None,
        }],
        etag: "whole".to_owned(),
        checksum: None,
        modified_ms: 1,
        conditions: Conditions::default(),
    };
    assert_eq!(machine.op("k", complete), missing);
    machine
        .op("k", put_part(2, 1, striped(3, 20, &[1])))
        .unwrap();
    assert_eq!(machine.amend(stamp, attach_staged(2)), DONE);
    let record = machine.version(stamp);
    let ids: Vec<_> = record
        .content
        .in_record()
        .unwrap()
        .iter()
        .map(|blob| blob.id)
        .collect();
    assert_eq!(ids, [BlobId::new(3), BlobId::new(4)]);
    assert_eq!(machine.count(Table::Uploads), 1);
    assert_eq!(machine.op("k", put(inline(5, 1)).with(staging())), INVALID);
}

#[test]
fn a_restore_keeps_the_class_until_it_is_made_permanent() {
    let mut machine = Machine::new();
    let stamp = machine.put("k", inline(1, 5));
    let until = |ms| Amendment::Restore(Some(Restore::Until(ms)));
    let state = |machine: &Machine| {
        let record = machine.version(stamp);
        (record.residency().class, record.residency().restore)
    };
    assert_eq!(machine.amend(stamp, until(7)), INVALID, "never migrated");
    machine.migrate(stamp);
    assert_eq!(machine.amend(stamp, until(7)), INVALID, "not recalled yet");
    let requested = Some(Restore::Requested { days: 2 });
    assert_eq!(machine.amend(stamp, Amendment::Restore(requested)), DONE);
    assert_eq!(machine.amend(stamp, attach(inline(2, 5), Some(8))), DONE);
    assert_eq!(machine.amend(stamp, until(9)), DONE);
    assert_eq!(state(&machine), (Some(COLD), Some(Restore::Until(9))));
    assert_eq!(machine.amend(stamp, Amendment::Restore(None)), DONE);
    assert_eq!(state(&machine), (None, None));
}

/// Turns three random bytes into a command, most of which fit the version that they pick.
fn random_step(machine: &mut Machine, id: u128, [action, pick, flag]: [u8; 3]) -> Option<String> {
    let versions = machine.versions();
    let record = versions.get(usize::from(pick) % versions.len().max(1));
    let blob = [inline(id, 5), striped(id, 5, &[1]), heavy(id, 5)][usize::from(flag % 3)].clone();
    let Some(record) = record.filter(|_| action % 16 > 1) else {
        machine.put("k", blob);
        return None;
    };
    let (stamp, odd, name) = (record.stamp.get(), flag % 2 == 1, id.to_string());
    let copies = &record.residency().copies;
    let copy = copies.get(usize::from(flag / 8) % copies.len().max(1));
    let change = match (action % 16, copy) {
        (2, _) => return machine.op("k", delete(odd.then_some(stamp))).ok().and(None),
        (3, _) => {
            machine.versioning([Versioning::Enabled, Versioning::Suspended][usize::from(odd)]);
            machine.tick(READS_MAX_MS / 2);
            return None;
        }
        (4..=7, Some(copy)) => confirm(&copy.name, machine.current("k") == Some(stamp)),
        (8, Some(copy)) => mark(&copy.name, odd),
        (9, Some(copy)) => drop_copy(copy.remote, &copy.name, &[]),
        (10 | 11, Some(copy)) => drop_local(copy.remote, &[]),
        (12 | 13, Some(_)) => attach(blob, odd.then_some(9)),
        (14, _) => {
            let old = record.content.in_record().and_then(<[Blob]>::first);
            let crc64 = old.map_or(blob.crc64, |old| old.crc64);
            relocate(0, Blob { crc64, ..blob })
        }
        _ => {
            let change = begin([COLD, SITE][usize::from(odd)], &name);
            return machine.amend(stamp, change).ok().map(|_| name);
        }
    };
    machine.amend(stamp, change).ok().and(None)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// The harness checks after each command that every version still has its data.
    #[test]
    fn every_copy_is_referenced_or_released_exactly_once(steps in vec(any::<[u8; 3]>(), 1..80)) {
        let (mut machine, mut begun) = (Machine::new(), BTreeSet::new());
        for (id, step) in (1..).zip(steps) {
            begun.extend(random_step(&mut machine, id, step));
        }
        let (mut names, mut usage) = (Vec::new(), BTreeMap::<_, RemoteUsage>::new());
        for record in machine.versions() {
            for copy in &record.residency().copies {
                names.push(copy.name.clone());
                let usage = usage.entry(copy.remote).or_default();
                usage.copies += 1;
                usage.bytes += 5 * i64::from(copy.state.is_confirmed());
                usage.damaged += i64::from(copy.state == CopyState::Damaged);
            }
            if let Some(class) = record.residency().class.filter(|_| !record.is_local()) {
                usage.entry(class).or_default().migrated += 1;
                usage.entry(class).or_default().migrated_bytes += 5;
            }
        }
        assert_eq!(machine.remotes(), usage);
        for tier in [COLD, SITE] {
            let mut tombstones = machine.queued(Queue::Manifests(tier));
            tombstones.retain(|item| matches!(item, Item::Released { .. }));
            assert_eq!(tombstones, machine.queued(Queue::Garbage(tier)));
            for item in tombstones {
                let Item::Released { name, .. } = item else { unreachable!() };
                names.push(name);
            }
        }
        names.sort();
        assert_eq!(names, Vec::from_iter(begun));
    }
}

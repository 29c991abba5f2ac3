//! Commands of background jobs: expiry, import, fencing and published messages.

use bytes::Bytes;
use enfilade_placement::{Stamp, UploadId};
use proptest::collection::vec;
use proptest::prelude::{ProptestConfig, Strategy, any, proptest};

use super::harness::{Machine, create_upload, delete, etag, inline, put, put_part};
use super::residency::{COLD, DONE, SITE, released};
use crate::api::command::{
    ChosenPart, Conditions, ImportAs, KeyOp, Outcome, PartitionCommand, Position, Refusal,
    Versioning,
};
use crate::api::extension::{Amendment, Extension, Extensions, ReplicaOrigin};
use crate::api::record::{Attributes, Content, ObjectRecord, VersionKind};
use crate::api::residency::{CopyState, RemoteCopy, RemoteId, ReplicationState, Residency};
use crate::api::work::{Item, JobId, Message, Queue, TaskOp};

const STALE: Outcome = Err(Refusal::StaleVersion);
const INVALID: Outcome = Err(Refusal::InvalidExtension);
const HOOK: Queue = Queue::Notifications(SITE);

fn expire(machine: &mut Machine, stamp: u64, position: Position) -> Outcome {
    let op = KeyOp::Expire {
        stamp: Stamp::new(stamp),
        revision: machine.version(stamp).revision(),
        at_ms: 9_000,
        position,
    };
    machine.op("k", op)
}

const fn noncurrent(newer: u32) -> Position {
    Position::Noncurrent {
        newer,
        superseded_by_ms: 9_000,
    }
}

fn publish(op: KeyOp, queue: Queue) -> KeyOp {
    let body = Bytes::from_static(b"body");
    op.publishing(vec![Message { queue, body }])
}

fn stamps(machine: &Machine) -> Vec<u64> {
    let versions = machine.versions();
    versions.iter().map(|record| record.stamp.get()).collect()
}

/// A version with one remote copy, which is named after its stamp.
fn remote(stamp: u64, null_version: bool, remote: RemoteId, state: CopyState) -> ObjectRecord {
    let record = ObjectRecord {
        stamp: Stamp::new(stamp),
        kind: VersionKind::Object,
        null_version,
        len: 5,
        etag: format!("etag-{stamp}"),
        modified_ms: 70,
        attributes: Attributes::default(),
        checksum: None,
        parts: vec![2, 3],
        content: Content::Remote,
    };
    let copies = vec![RemoteCopy {
        remote,
        name: stamp.to_string(),
        state,
        since_ms: 1,
    }];
    let residency = Residency {
        copies,
        ..Residency::default()
    };
    record.into_remote(Extensions::default(), residency)
}

fn import(record: ObjectRecord, placement: ImportAs) -> KeyOp {
    let record = Box::new(record);
    KeyOp::Import { record, placement }
}

fn recover(stamp: u64, null_version: bool, tier: RemoteId, current: bool) -> KeyOp {
    let record = remote(stamp, null_version, tier, CopyState::Verified);
    import(record, ImportAs::Original { current })
}

#[test]
fn expiry_rechecks_the_position_of_the_version() {
    let mut machine = Machine::new();
    machine.versioning(Versioning::Enabled);
    let [first, second, third] = [1, 2, 3].map(|id| machine.put("k", inline(id, 5)));
    assert_eq!(expire(&mut machine, second, Position::Current), STALE);
    assert_eq!(expire(&mut machine, third, noncurrent(0)), STALE);
    assert_eq!(expire(&mut machine, first, noncurrent(2)), STALE);
    expire(&mut machine, third, Position::Current).unwrap();
    let marker = machine.current("k").unwrap();
    assert_eq!(expire(&mut machine, marker, noncurrent(0)), STALE);
    assert_eq!(expire(&mut machine, marker, Position::LoneMarker), STALE);
    assert_eq!(expire(&mut machine, first, noncurrent(3)), STALE);
    expire(&mut machine, first, noncurrent(2)).unwrap();
    assert_eq!(stamps(&machine), [marker, third, second]);
    expire(&mut machine, third, noncurrent(0)).unwrap();
    expire(&mut machine, second, noncurrent(0)).unwrap();
    expire(&mut machine, marker, Position::LoneMarker).unwrap();
    assert!(machine.versions().is_empty());
}

#[test]
fn expiry_spares_a_version_that_was_current_again_since_the_scan() {
    let mut machine = Machine::new();
    machine.versioning(Versioning::Enabled);
    let [first, second] = [1, 2].map(|id| machine.put("k", inline(id, 5)));
    let scanned = Position::Noncurrent {
        newer: 0,
        superseded_by_ms: machine.version(second).modified_ms,
    };
    machine.op("k", delete(Some(second))).unwrap();
    machine.delete("k");
    assert_eq!(expire(&mut machine, first, scanned), STALE);
}

#[test]
fn expiry_spares_changed_and_locked_versions() {
    let mut machine = Machine::new();
    machine.versioning(Versioning::Enabled);
    let stamp = machine.put("k", inline(1, 5));
    let retention = Amendment::Retention {
        retain_until: Some((9_001, false)),
        bypass_governance: false,
    };
    assert_eq!(machine.amend(stamp, retention), DONE);
    let scanned_earlier = KeyOp::Expire {
        stamp: Stamp::new(stamp),
        revision: 0,
        at_ms: 10_000,
        position: Position::Current,
    };
    assert_eq!(machine.op("k", scanned_earlier), STALE);
    expire(&mut machine, stamp, Position::Current).unwrap();
    let outcome = expire(&mut machine, stamp, noncurrent(0));
    assert_eq!(outcome, Err(Refusal::Locked));
}

#[test]
fn expiry_waits_for_the_replication_of_every_version_that_it_removes() {
    let mut machine = Machine::new();
    let op = publish(put(inline(1, 5)), Queue::Replication(SITE));
    machine.op("k", op).unwrap();
    let null = machine.current("k").unwrap();
    let pending = Err(Refusal::ReplicationPending);
    assert_eq!(expire(&mut machine, null, Position::Current), pending);
    machine.versioning(Versioning::Enabled);
    let newer = machine.put("k", inline(2, 5));
    machine.versioning(Versioning::Suspended);
    let set = |state| Amendment::Replication {
        remote: SITE,
        state: Some(state),
    };
    assert_eq!(machine.amend(null, set(ReplicationState::Failed)), DONE);
    assert_eq!(expire(&mut machine, newer, Position::Current), pending);
    assert_eq!(machine.amend(null, set(ReplicationState::Completed)), DONE);
    expire(&mut machine, newer, Position::Current).unwrap();
    assert!(!stamps(&machine).contains(&null));
}

#[test]
fn messages_are_queued_once_and_only_for_a_change() {
    let mut machine = Machine::new();
    machine.op("k", publish(delete(None), HOOK)).unwrap();
    machine.op("k", publish(create_upload(1), HOOK)).unwrap();
    machine.op("k", put_part(1, 1, inline(1, 5))).unwrap();
    let complete = KeyOp::CompleteUpload {
        upload: UploadId::new(1),
        parts: vec![ChosenPart {
            number: 1,
            etag: etag(&inline(1, 5)),
            checksum: None,
        }],
        etag: "whole".to_owned(),
        checksum: None,
        modified_ms: 1,
        conditions: Conditions::default(),
    };
    for _ in 0..2 {
        machine.op("k", publish(complete.clone(), HOOK)).unwrap();
    }
    machine.op("k", publish(delete(Some(99)), HOOK)).unwrap();
    machine.op("k", publish(delete(None), HOOK)).unwrap();
    let describe = |item| match item {
        Item::Message { version, .. } => (version.etag, version.len, version.removed),
        other => panic!("{other:?}"),
    };
    let queued: Vec<_> = machine.queued(HOOK).into_iter().map(describe).collect();
    assert_eq!(
        queued,
        [false, true].map(|removed| ("whole".to_owned(), 5, removed))
    );
}

#[test]
fn a_delete_marker_keeps_its_origin_and_its_replication_state() {
    let mut machine = Machine::new();
    machine.versioning(Versioning::Enabled);
    let origin = ReplicaOrigin {
        cluster: "other".to_owned(),
        version: "7".to_owned(),
        modified_ms: 8,
    };
    let extensions = Extensions::from_iter([Extension::Replica(origin.clone())]);
    let op = publish(delete(None), Queue::Replication(SITE)).with(extensions);
    machine.op("k", op).unwrap();
    let marker = machine.found("k").unwrap().record;
    assert_eq!(marker.extensions().replica(), Some(&origin));
    assert_eq!(
        marker.residency().replication,
        [(SITE, ReplicationState::Pending)]
    );
    let (remote, state, stamp) = (SITE, None, marker.stamp.get());
    assert_eq!(
        machine.amend(stamp, Amendment::Replication { remote, state }),
        DONE
    );
    assert!(!machine.version(stamp).residency().awaits_replication());
}

#[test]
fn a_fenced_write_needs_the_current_fence_of_an_unfinished_task() {
    let (mut machine, job) = (Machine::new(), JobId(4));
    let fenced = |id, fence| {
        let op = Box::new(put(inline(id, 5)));
        publish(KeyOp::Fenced { job, fence, op }, HOOK)
    };
    let lost = Err(Refusal::LeaseLost);
    assert_eq!(machine.op("k", fenced(1, Some(1))), lost);
    for fence in [0, 1] {
        machine.tick(10);
        let op = TaskOp::Claim {
            holder: "gateway".to_owned(),
            lease_ms: 1,
            fence,
            restart: false,
        };
        assert_eq!(machine.command(PartitionCommand::Task { job, op }), DONE);
    }
    assert_eq!(machine.op("k", fenced(2, Some(1))), lost);
    machine.op("k", fenced(3, Some(2))).unwrap();
    machine.op("k", fenced(4, None)).unwrap();
    let op = TaskOp::Close;
    assert_eq!(machine.command(PartitionCommand::Task { job, op }), DONE);
    assert_eq!(machine.op("k", fenced(5, None)), lost);
    assert_eq!(machine.queued(HOOK).len(), 2);
}

#[test]
fn an_adopted_version_is_imported_once_and_its_source_is_never_released() {
    let mut machine = Machine::new();
    machine.versioning(Versioning::Enabled);
    let source = |id| remote(id, false, SITE, CopyState::Source);
    let marker = ObjectRecord {
        kind: VersionKind::DeleteMarker,
        len: 0,
        parts: Vec::new(),
        ..source(60)
    };
    let marker = marker.into_remote(Extensions::default(), source(60).residency().clone());
    for _ in 0..2 {
        for record in [source(50), marker.clone(), source(70)] {
            machine.op("k", import(record, ImportAs::Newest)).unwrap();
        }
    }
    assert_eq!(stamps(&machine), [3, 2, 1]);
    let stamp = Stamp::new(3);
    assert_eq!(
        machine.version(3),
        ObjectRecord {
            stamp,
            ..source(70)
        }
    );
    assert_eq!(machine.remotes()[&SITE].sources, 2);
    machine.op("k", delete(Some(3))).unwrap();
    assert_eq!(machine.queued(Queue::Garbage(SITE)), []);
}

#[test]
fn an_inconsistent_record_is_not_imported() {
    let mut machine = Machine::new();
    let good = || remote(5, true, COLD, CopyState::Verified);
    let with = |content| ObjectRecord { content, ..good() };
    for record in [
        with(Content::Remote),
        with(Content::Blobs(Vec::new())),
        with(Content::Blobs(vec![inline(1, 5)])),
        ObjectRecord { len: 6, ..good() },
        remote(5, true, COLD, CopyState::Pending),
        remote(5, false, COLD, CopyState::Verified),
        remote(0, true, COLD, CopyState::Verified),
        remote(u64::MAX, true, COLD, CopyState::Verified),
    ] {
        let op = import(record, ImportAs::Original { current: true });
        assert_eq!(machine.op("k", op), INVALID);
    }
}

#[test]
fn a_later_recovery_never_replaces_a_new_write() {
    let mut machine = Machine::new();
    machine.put("k", inline(1, 5));
    let conflict = Err(Refusal::PreconditionFailed);
    assert_eq!(machine.op("k", recover(1, true, COLD, true)), conflict);
    assert_eq!(machine.op("k", recover(9, true, COLD, true)), conflict);
    machine.delete("k");
    machine.op("k", recover(9, true, COLD, true)).unwrap();
    let written = machine.put("k", inline(2, 5));
    machine.op("k", recover(500, true, SITE, true)).unwrap();
    assert_eq!(stamps(&machine), [written]);
    assert_eq!(
        machine.queued(Queue::Garbage(SITE)),
        [released("500", true)]
    );
}

/// Manifests of adjacent stamps, each with its tier and whether it claims to be current.
fn manifests() -> impl Strategy<Value = Vec<(u64, bool, bool)>> {
    vec((1u64..6, any::<bool>(), any::<bool>()), 1..9)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn recovery_is_idempotent_and_independent_of_order(
        all in manifests(),
        nulls in any::<[bool; 6]>(),
    ) {
        let is_null = |stamp: u64| nulls[usize::try_from(stamp).unwrap()];
        let [once, twice] = [1, 2].map(|passes| {
            let mut machine = Machine::new();
            machine.versioning(Versioning::Enabled);
            for (stamp, cold, current) in all.repeat(passes) {
                let tier = if cold { COLD } else { SITE };
                machine.op("k", recover(stamp, is_null(stamp), tier, current)).unwrap();
            }
            machine
        });
        assert_eq!(once.versions(), twice.versions());

        let named = |stamp: u64| all.iter().filter(move |one| one.0 == stamp);
        let found = || (1..6).rev().filter(|stamp| named(*stamp).next().is_some());
        let null = found().find(|stamp| is_null(*stamp));
        let mut expected: Vec<u64> =
            found().filter(|stamp| !is_null(*stamp) || null == Some(*stamp)).collect();
        for stamp in &expected {
            let tiers = [true, false].map(|cold| named(*stamp).any(|one| one.1 == cold));
            let has = |tier| once.version(*stamp).residency().verified_on(tier).is_some();
            assert_eq!([has(COLD), has(SITE)], tiers);
        }
        let newest = expected[0];
        if !named(newest).any(|one| one.2) {
            assert!(once.version(newest + 1).extensions().is_placeholder());
            expected.insert(0, newest + 1);
        }
        assert_eq!(stamps(&once), expected);
    }
}

//! Extensions, amendments and object lock (PROTOCOLS 4).

use enfilade_crypto::frame::stored_len;
use enfilade_placement::{BlobId, Stamp, UploadId};

use super::harness::{
    BUCKET, GROUP, Machine, at, condemn, create_upload, delete, etag, inline, put, put_part,
    striped,
};
use crate::api::command::{
    ChosenPart, Conditions, ETags, KeyOp, KeyReply, Outcome, Refusal, Versioning,
};
use crate::api::extension::{
    Acl, Amendment, Compressed, Encryption, Extension, Extensions, KeySource,
};
use crate::api::query::PartsQuery;
use crate::api::record::{Attributes, Blob, ObjectRecord};
use crate::partition::read;
use crate::rows::Table;

const DONE: Outcome = Ok(KeyReply::Done);
const LOCKED: Outcome = Err(Refusal::Locked);
const INVALID: Outcome = Err(Refusal::InvalidExtension);
const STALE: Outcome = Err(Refusal::StaleVersion);
/// The wall time of all commands, which is also that of the harness's deletes.
const NOW: u64 = 2_000;
const PART_MIN: u64 = 5 << 20;

fn encryption(key: u8) -> Extension {
    Extension::Encryption(Encryption {
        source: KeySource::Cluster,
        wrapped_key: vec![key],
    })
}

fn acl(owner: &str) -> Extension {
    Extension::Acl(Acl {
        owner: owner.to_owned(),
        grants: Vec::new(),
    })
}

fn only(extension: Extension) -> Extensions {
    Extensions::from_iter([extension])
}

fn record(machine: &Machine, stamp: u64) -> ObjectRecord {
    let found = read::object(&machine.rows, &at("k"), Some(Stamp::new(stamp).into()));
    found.unwrap().unwrap().record
}

fn amendment(stamp: u64, revision: u64, change: Amendment) -> KeyOp {
    KeyOp::Amend {
        stamp: Stamp::new(stamp),
        revision,
        at_ms: NOW,
        change,
    }
}

fn amend(machine: &mut Machine, stamp: u64, change: Amendment) -> Outcome {
    let revision = record(machine, stamp).revision();
    machine.op("k", amendment(stamp, revision, change))
}

fn tags(value: &str) -> Amendment {
    Amendment::Tags([("tag".to_owned(), value.to_owned())].into())
}

const fn retain(retain_until: Option<(u64, bool)>, bypass_governance: bool) -> Amendment {
    Amendment::Retention {
        retain_until,
        bypass_governance,
    }
}

fn replace(extensions: Extensions, conditions: Conditions) -> Amendment {
    Amendment::Replace {
        attributes: Attributes {
            metadata: [("mode".to_owned(), "0600".to_owned())].into(),
            ..Attributes::default()
        },
        extensions,
        conditions,
    }
}

fn complete(blobs: &[Blob]) -> KeyOp {
    let chosen = |(number, blob)| ChosenPart {
        number,
        etag: etag(blob),
        checksum: None,
    };
    KeyOp::CompleteUpload {
        upload: UploadId::new(1),
        parts: (1..).zip(blobs).map(chosen).collect(),
        etag: "whole".to_owned(),
        checksum: None,
        modified_ms: NOW,
        conditions: Conditions::default(),
    }
}

fn upload(machine: &mut Machine, extensions: Extensions, blobs: &[Blob]) {
    machine.op("k", create_upload(1).with(extensions)).unwrap();
    for (number, blob) in (1..).zip(blobs) {
        machine.op("k", put_part(1, number, blob.clone())).unwrap();
    }
}

#[test]
fn an_encrypted_inline_object_counts_the_clients_bytes() {
    let mut machine = Machine::new();
    let op = put(inline(1, stored_len(5))).with(only(encryption(1)));
    machine.op("k", op).unwrap();
    let found = machine.found("k").unwrap();
    assert_eq!((found.record.len, found.record.revision()), (5, 0));
    assert_eq!(found.inline.len() as u64, stored_len(5));
    assert_eq!(read::usage(&machine.rows, GROUP, BUCKET).unwrap().bytes, 5);
    assert_eq!(machine.op("k", delete(None).with(only(acl("a")))), INVALID);
    machine.delete("k");
    assert_eq!(machine.count(Table::Inline), 0);
}

#[test]
fn an_encrypted_upload_keeps_stored_offsets_and_client_lengths() {
    let mut machine = Machine::new();
    // Enough extents for content rows.
    let volumes: Vec<u64> = (1..=40).collect();
    let blobs = [
        striped(1, stored_len(PART_MIN), &volumes),
        striped(2, stored_len(7), &volumes),
    ];
    let created = Extensions::from_iter([encryption(1), acl("creator")]);
    upload(&mut machine, created, &blobs);
    let usage = read::usage(&machine.rows, GROUP, BUCKET).unwrap();
    assert_eq!(usage.part_bytes.unsigned_abs(), PART_MIN + 7);
    let reply = machine.op("k", complete(&blobs).with(only(acl("completer"))));
    let Ok(KeyReply::Completed { stamp, len, .. }) = reply else {
        panic!("{reply:?}");
    };
    let object = record(&machine, stamp.get());
    assert_eq!((len, &object.parts[..]), (PART_MIN + 7, &[PART_MIN, 7][..]));
    let merged = Extensions::from_iter([acl("completer"), encryption(1)]);
    assert_eq!(object.extensions(), &merged);
    assert_eq!(object.content.in_record(), None);

    assert_eq!(amend(&mut machine, stamp.get(), tags("a")), DONE);
    let page = read::blobs(&machine.rows, &at("k"), stamp, stored_len(PART_MIN), 9).unwrap();
    assert_eq!((page.len(), page[0].offset), (1, stored_len(PART_MIN)));
    let found = read::blob(&machine.rows, &at("k"), BlobId::new(2)).unwrap();
    assert_eq!(found.as_ref(), Some(&blobs[1]));
    let referenced = machine.op("k", condemn(2));
    assert!(matches!(referenced, Ok(KeyReply::Referenced(_))));
    machine.delete("k");
    assert_eq!(machine.count(Table::Blobs), 0);
}

#[test]
fn frame_overhead_does_not_count_towards_the_minimum_part_size() {
    let mut machine = Machine::new();
    let blobs = [
        striped(1, stored_len(PART_MIN - 1), &[1]),
        striped(2, stored_len(1), &[1]),
    ];
    upload(&mut machine, only(encryption(1)), &blobs);
    let refused = machine.op("k", complete(&blobs));
    assert_eq!(refused, Err(Refusal::PartTooSmall(1)));
    machine.settings(Versioning::Off, true, true);
    assert_eq!(machine.count(Table::Uploads), 0);
}

#[test]
fn encryption_is_never_added_to_or_removed_from_existing_data() {
    let mut machine = Machine::new();
    let blobs = [inline(1, 50)];
    upload(&mut machine, Extensions::default(), &blobs);
    let encrypting = complete(&blobs).with(only(encryption(1)));
    assert_eq!(machine.op("k", encrypting), INVALID);
    let plain = machine.put("k", inline(2, 50));
    let add = Amendment::Extension(encryption(1));
    assert_eq!(amend(&mut machine, plain, add), INVALID);

    let op = put(inline(3, stored_len(5))).with(only(encryption(1)));
    machine.op("k", op).unwrap();
    let stamp = machine.current("k").unwrap();
    let remove = replace(Extensions::default(), Conditions::default());
    assert_eq!(amend(&mut machine, stamp, remove), INVALID);
    let rewrap = Amendment::Extension(encryption(2));
    assert_eq!(amend(&mut machine, stamp, rewrap), DONE);
    assert_eq!(record(&machine, stamp).extensions(), &only(encryption(2)));
}

fn compressed(len: u64, parts: &[Option<u64>]) -> Extension {
    let (crc64, parts) = (None, parts.to_vec());
    Extension::Compressed(Compressed { len, crc64, parts })
}

#[test]
fn compression_must_describe_the_blob_and_never_changes() {
    let mut machine = Machine::new();
    for wrong in [&[Some(51)][..], &[None], &[Some(50), Some(0)], &[]] {
        let op = put(inline(1, 50)).with(only(compressed(900, wrong)));
        assert_eq!(machine.op("k", op), INVALID);
    }
    let right = only(compressed(900, &[Some(50)]));
    assert_eq!(
        machine.op("k", create_upload(1).with(right.clone())),
        INVALID
    );
    machine
        .op("k", put(inline(1, 50)).with(right.clone()))
        .unwrap();
    let stamp = machine.current("k").unwrap();
    let change = Amendment::Extension(compressed(901, &[Some(50)]));
    assert_eq!(amend(&mut machine, stamp, change), INVALID);
    let copy = replace(Extensions::default(), Conditions::default());
    assert_eq!(amend(&mut machine, stamp, copy), DONE);
    let kept = record(&machine, stamp);
    assert_eq!(
        (kept.len, kept.stored_len(), kept.extensions()),
        (900, 50, &right)
    );
    assert_eq!(
        read::usage(&machine.rows, GROUP, BUCKET).unwrap().bytes,
        900
    );

    let plain = machine.put("k", inline(2, 50));
    let copy = replace(right, Conditions::default());
    assert_eq!(amend(&mut machine, plain, copy), INVALID);
}

#[test]
fn each_part_of_an_upload_has_its_own_compression() {
    let mut machine = Machine::new();
    let replaced = [striped(8, stored_len(9), &[1])];
    upload(&mut machine, only(encryption(1)), &replaced);
    let blobs = [striped(1, stored_len(70), &[1]), inline(2, stored_len(5))];
    let mut add = |number, blob: &Blob, extensions| {
        machine.op("k", put_part(1, number, blob.clone()).with(extensions))
    };
    assert_eq!(add(1, &blobs[0], only(acl("a"))), INVALID);
    assert_eq!(
        add(1, &blobs[0], only(compressed(PART_MIN, &[Some(71)]))),
        INVALID
    );
    add(1, &blobs[0], only(compressed(PART_MIN, &[Some(70)]))).unwrap();
    add(
        2,
        &inline(9, stored_len(20)),
        only(compressed(900, &[Some(20)])),
    )
    .unwrap();
    add(2, &blobs[1], Extensions::default()).unwrap();
    let usage = read::usage(&machine.rows, GROUP, BUCKET).unwrap();
    assert_eq!(usage.part_bytes.unsigned_abs(), PART_MIN + 5);
    let query = PartsQuery {
        upload: UploadId::new(1),
        after: 0,
        limit: 10,
    };
    let listed = read::stored_parts(&machine.rows, &at("k"), &query);
    let listed = listed.unwrap().unwrap().compressed.into_iter();
    let lens: Vec<_> = listed.map(|part| part.map(|part| part.len)).collect();
    assert_eq!(lens, [Some(PART_MIN), None]);

    machine.op("k", complete(&blobs)).unwrap();
    let record = machine.found("k").unwrap().record;
    let lengths: Vec<_> = record.part_lengths().collect();
    assert_eq!(lengths, [(PART_MIN, Some(70)), (5, None)]);
    assert_eq!(record.stored_parts(), blobs.map(|blob| blob.len));
}

#[test]
fn an_amendment_applies_once_to_the_version_that_was_read() {
    let mut machine = Machine::new();
    let replaced = machine.put("k", inline(1, 5));
    let old = machine.put("k", inline(2, 5));
    assert_eq!(machine.op("k", amendment(replaced, 0, tags("a"))), STALE);
    machine.versioning(Versioning::Enabled);
    let new = machine.put("k", inline(3, 5));
    let envelope = machine.envelope(machine.key_command("k", amendment(old, 0, tags("a"))));
    assert_eq!(machine.apply(&envelope), DONE);
    assert_eq!(machine.apply(&envelope), DONE);
    assert_eq!(machine.op("k", amendment(old, 0, tags("b"))), STALE);
    assert_eq!(record(&machine, new).revision(), 0);

    machine.op("k", delete(Some(new))).unwrap();
    let promoted = machine.found("k").unwrap().record;
    assert_eq!((promoted.revision(), promoted.modified_ms), (1, 1_000));
    assert_eq!(promoted.attributes.tags["tag"], "a");
    let marker = machine.delete("k").0.unwrap();
    let refused = amend(&mut machine, marker, Amendment::LegalHold(true));
    assert_eq!(refused, Err(Refusal::NoSuchKey));
}

#[test]
fn a_copy_in_place_keeps_the_blobs_and_needs_an_unversioned_bucket() {
    let mut machine = Machine::new();
    let blob = striped(1, 1 << 30, &[1]);
    let op = put(blob.clone()).with(only(acl("a")));
    machine.op("k", op).unwrap();
    let stamp = machine.current("k").unwrap();
    let absent = Conditions {
        if_none_match: Some(ETags::Any),
        ..Conditions::default()
    };
    let refused = amend(&mut machine, stamp, replace(Extensions::default(), absent));
    assert_eq!(refused, Err(Refusal::PreconditionFailed));
    let change = replace(Extensions::default(), Conditions::default());
    assert_eq!(amend(&mut machine, stamp, change.clone()), DONE);
    let copy = record(&machine, stamp);
    assert_eq!((copy.modified_ms, copy.extensions().acl()), (NOW, None));
    assert_eq!(copy.attributes.metadata["mode"], "0600");
    assert_eq!(copy.content.in_record(), Some(&[blob][..]));
    machine.versioning(Versioning::Enabled);
    assert_eq!(amend(&mut machine, stamp, change), STALE);
}

#[test]
fn retention_is_weakened_only_by_bypassing_governance() {
    let (governance, compliance) = (Some((5_000, false)), Some((5_000, true)));
    // The retention, its replacement, and whether that is allowed without and with a bypass.
    let cases = [
        (None, compliance, [true, true]),
        (Some((NOW, true)), None, [true, true]),
        (governance, governance, [true, true]),
        (governance, Some((6_000, false)), [true, true]),
        (governance, Some((4_000, false)), [false, true]),
        (governance, compliance, [false, true]),
        (governance, None, [false, true]),
        (compliance, Some((6_000, true)), [true, true]),
        (compliance, Some((4_999, true)), [false, false]),
        (compliance, Some((6_000, false)), [false, false]),
        (compliance, None, [false, false]),
    ];
    for (old, new, allowed) in cases {
        for (bypass, allowed) in [false, true].into_iter().zip(allowed) {
            let mut machine = Machine::new();
            machine.versioning(Versioning::Enabled);
            let stamp = machine.put("k", inline(1, 5));
            assert_eq!(amend(&mut machine, stamp, retain(old, false)), DONE);
            let outcome = amend(&mut machine, stamp, retain(new, bypass));
            let kept = record(&machine, stamp).attributes.lock.retain_until;
            let expected = if allowed { (DONE, new) } else { (LOCKED, old) };
            assert_eq!((outcome, kept), expected, "{old:?} to {new:?}, {bypass}");
        }
    }
}

#[test]
fn a_bypass_overrides_neither_compliance_mode_nor_a_legal_hold() {
    let mut machine = Machine::new();
    machine.versioning(Versioning::Enabled);
    let bypass = |stamp| KeyOp::DeleteBypassingGovernance {
        version: Stamp::new(stamp).into(),
        conditions: Conditions::default(),
        modified_ms: NOW,
    };
    let [governed, compliant] = [false, true].map(|compliance| {
        let stamp = machine.put("k", inline(u128::from(compliance), 5));
        let retention = retain(Some((5_000, compliance)), false);
        assert_eq!(amend(&mut machine, stamp, retention), DONE);
        assert_eq!(machine.op("k", delete(Some(stamp))), LOCKED);
        stamp
    });
    assert_eq!(machine.op("k", bypass(compliant)), LOCKED);
    amend(&mut machine, governed, Amendment::LegalHold(true)).unwrap();
    assert_eq!(machine.op("k", bypass(governed)), LOCKED);
    amend(&mut machine, governed, Amendment::LegalHold(false)).unwrap();
    let deleted = machine.op("k", bypass(governed));
    assert!(matches!(
        deleted,
        Ok(KeyReply::Deleted { existed: true, .. })
    ));
}

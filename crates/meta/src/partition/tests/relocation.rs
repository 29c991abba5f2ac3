//! Relocation: the replacement of a version's blobs by others with the same bytes.

use bytes::Bytes;
use enfilade_crypto::frame::stored_len;
use enfilade_placement::{BlobId, UploadId};
use proptest::collection::vec;
use proptest::prelude::{ProptestConfig, any, proptest};

use super::harness::{
    BUCKET, GROUP, Machine, at, condemn, create_upload, inline, put, put_part, striped,
};
use super::residency::{COLD, DONE, SITE, attach, heavy, relocate, staging};
use crate::api::command::{KeyReply, Outcome, Refusal, Versioning};
use crate::api::extension::{Amendment, Encryption, Extension, Extensions, KeySource, StoredClass};
use crate::api::record::{Blob, ObjectRecord, Place};
use crate::api::residency::{NewContent, ReplicationState, Residency};
use crate::api::work::Queue;
use crate::partition::keys::{Kind, Side};
use crate::partition::state::Garbage;
use crate::partition::{READS_MAX_MS, content, read};
use crate::rows::Table;
use crate::typed;

const INVALID: Outcome = Err(Refusal::InvalidExtension);

/// A blob in a volume, with the CRC of the harness's inline blobs.
fn moved(id: u128, len: u64) -> Blob {
    let crc64 = inline(id, len).crc64;
    Blob {
        crc64,
        ..striped(id, len, &[1])
    }
}

/// Stages blobs under the id `upload`, and returns their relocation to `offset`.
fn staged(machine: &mut Machine, upload: u128, offset: u64, blobs: &[Blob]) -> Amendment {
    let create = create_upload(upload).with(staging());
    machine.op("k", create).unwrap();
    for (number, blob) in (1..).zip(blobs) {
        let part = put_part(upload, number, blob.clone());
        machine.op("k", part).unwrap();
    }
    let content = NewContent::Staged(UploadId::new(upload));
    Amendment::Relocate { offset, content }
}

fn blobs(machine: &Machine, stamp: u64) -> Vec<Blob> {
    content::all(
        &machine.rows,
        &at("k").row_prefix(),
        &machine.version(stamp),
    )
    .unwrap()
}

/// The blobs in the garbage queues, in the order of their release.
fn garbage(machine: &Machine) -> Vec<BlobId> {
    let span = Side::new(GROUP).all(Kind::Garbage);
    let rows = typed::collect::<Garbage>(&machine.rows, Table::Side, &span, usize::MAX).unwrap();
    rows.into_iter().map(|(_, dead)| dead.blob).collect()
}

#[test]
fn a_relocation_changes_only_the_blobs() {
    let mut machine = Machine::new();
    machine.versioning(Versioning::Enabled);
    let encryption = Extension::Encryption(Encryption {
        source: KeySource::Customer,
        wrapped_key: vec![1],
    });
    let len = stored_len(500);
    let op = put(inline(1, len)).with(Extensions::from_iter([encryption]));
    machine.op("k", op).unwrap();
    let stamp = machine.current("k").unwrap();
    machine.migrate(stamp);
    assert_eq!(machine.amend(stamp, relocate(0, moved(2, len))), INVALID);
    let (remote, state) = (SITE, Some(ReplicationState::Pending));
    for change in [
        attach(inline(3, len), Some(9)),
        Amendment::LegalHold(true),
        Amendment::Accessed,
        Amendment::Replication { remote, state },
    ] {
        assert_eq!(machine.amend(stamp, change), DONE);
    }
    machine.delete("k");
    let others = |machine: &Machine| {
        let usage = read::usage(&machine.rows, GROUP, BUCKET).unwrap();
        let queues = [Queue::Manifests(COLD), Queue::Replication(SITE)];
        (
            usage,
            machine.remotes(),
            queues.map(|queue| machine.queued(queue)),
        )
    };
    let (before, others_before) = (machine.version(stamp), others(&machine));

    assert_eq!(machine.amend(stamp, relocate(0, moved(4, len))), DONE);
    assert_eq!(blobs(&machine, stamp), [moved(4, len)]);
    assert_eq!(machine.count(Table::Inline), 0);
    assert_eq!(others(&machine), others_before);
    let after = machine.version(stamp);
    assert_eq!(after.extensions(), before.extensions());
    let residency = Residency {
        generation: before.residency().generation,
        ..after.residency().clone()
    };
    assert_eq!(&residency, before.residency());
    let content = before.content.clone();
    assert_eq!(ObjectRecord { content, ..after }, before);
}

#[test]
fn a_relocation_needs_the_same_bytes_in_a_live_blob_and_the_same_revision() {
    let mut machine = Machine::new();
    let stamp = machine.put("k", inline(1, 500));
    let truncated = Amendment::Relocate {
        offset: 0,
        content: NewContent::Blob {
            blob: inline(2, 500),
            inline: Bytes::from_static(b"short"),
        },
    };
    for wrong in [
        relocate(0, moved(2, 499)),
        relocate(0, moved(2, 501)),
        relocate(1, moved(2, 499)),
        relocate(500, moved(2, 0)),
        relocate(u64::MAX, moved(2, 500)),
        relocate(0, striped(2, 500, &[1])),
        staged(&mut machine, 1, 0, &[]),
        truncated,
    ] {
        assert_eq!(machine.amend(stamp, wrong), INVALID);
    }
    let outcome = machine.amend(stamp, relocate(0, inline(1, 500)));
    assert_eq!(outcome, Err(Refusal::BlobReferenced));
    machine.op("k", condemn(3)).unwrap();
    let outcome = machine.amend(stamp, relocate(0, moved(3, 500)));
    assert_eq!(outcome, Err(Refusal::BlobCondemned));

    let late = machine.amendment(stamp, relocate(0, moved(4, 500)));
    assert_eq!(machine.amend(stamp, relocate(0, moved(5, 500))), DONE);
    assert_eq!(machine.op("k", late), Err(Refusal::StaleVersion));
    assert_eq!(machine.op("k", condemn(4)), Ok(KeyReply::Condemned));
    let outcome = machine.op("k", condemn(5));
    assert!(matches!(outcome, Ok(KeyReply::Referenced(_))));
}

#[test]
fn a_reclassification_changes_the_blobs_and_the_class_together_or_not_at_all() {
    let mut machine = Machine::new();
    let stamp = machine.put("k", moved(1, 500));
    let wide = StoredClass {
        name: "WIDE".to_owned(),
        chosen: false,
    };
    let reclassify = |class: &StoredClass, blobs: &[Blob]| Amendment::Reclassify {
        class: class.clone(),
        offset: 0,
        content: NewContent::Blobs(blobs.to_vec()),
    };
    for (wrong, refusal) in [
        (vec![], Refusal::InvalidExtension),
        (vec![inline(2, 500)], Refusal::InvalidExtension),
        (vec![striped(2, 500, &[1])], Refusal::InvalidExtension),
        (vec![moved(2, 250), moved(2, 250)], Refusal::BlobReferenced),
    ] {
        let outcome = machine.amend(stamp, reclassify(&wide, &wrong));
        assert_eq!(outcome, Err(refusal));
        assert_eq!(machine.version(stamp).extensions().class(), None);
    }
    let halves = [moved(2, 250), moved(3, 250)];
    assert_eq!(machine.amend(stamp, reclassify(&wide, &halves)), DONE);
    assert_eq!(machine.version(stamp).extensions().class(), Some(&wide));
    assert_eq!(blobs(&machine, stamp), halves);

    let back = reclassify(&StoredClass::standard(), &[moved(4, 500)]);
    assert_eq!(machine.amend(stamp, back), DONE);
    assert!(machine.version(stamp).extensions().is_empty());
    assert_eq!(garbage(&machine), [1, 2, 3].map(BlobId::new));
}

#[test]
fn a_read_in_flight_keeps_its_content_rows_and_its_inline_part() {
    let mut machine = Machine::new();
    let stamp = machine.put("k", inline(1, 500));
    let parts = [heavy(2, 400), inline(3, 100)];
    let change = staged(&mut machine, 1, 0, &parts);
    assert_eq!(machine.amend(stamp, change), DONE);
    let generation = machine.version(stamp).content_stamp();
    assert_eq!(machine.amend(stamp, relocate(400, moved(4, 100))), DONE);
    let retained = |machine: &Machine| {
        let rows = read::blobs(&machine.rows, &at("k"), generation, 0, 10).unwrap();
        let bytes = read::inline(&machine.rows, &at("k"), BlobId::new(3)).unwrap();
        (rows.len(), bytes.is_some())
    };
    assert_eq!(retained(&machine), (2, true));
    machine.tick(READS_MAX_MS + 1);
    assert_eq!(retained(&machine), (0, false));
    assert_eq!(blobs(&machine, stamp), [heavy(2, 400), moved(4, 100)]);
    assert!(garbage(&machine).is_empty());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// The harness checks after each command that references and inline rows match the records.
    #[test]
    fn every_replaced_blob_is_released_exactly_once(steps in vec(any::<[u8; 5]>(), 1..20)) {
        let mut machine = Machine::new();
        let (mut model, mut released) = (vec![inline(1, 64)], Vec::new());
        let stamp = machine.put("k", model[0].clone());
        let total = |blobs: &[Blob]| blobs.iter().map(|blob| blob.len).sum::<u64>();
        for (step, [first, count, cut, kinds, wait]) in (1u128..).zip(steps) {
            let first = usize::from(first) % model.len();
            let last = first + 1 + usize::from(count) % (model.len() - first);
            let (offset, len) = (total(&model[..first]), total(&model[first..last]));
            let blob = |id, len, kind: u8| match kind % 3 {
                0 => inline(id, len),
                1 => moved(id, len),
                _ => Blob { place: heavy(id, len).place, ..moved(id, len) },
            };
            let cut = u64::from(cut) % len;
            let id = 2 * step;
            let mut new = vec![blob(id, cut, kinds), blob(id + 1, len - cut, kinds / 3)];
            new.retain(|blob| blob.len > 0);
            let change = match &new[..] {
                [only] => relocate(offset, only.clone()),
                _ => staged(&mut machine, step, offset, &new),
            };
            assert_eq!(machine.amend(stamp, change), DONE);
            released.extend(model.splice(first..last, new));
            machine.tick(READS_MAX_MS / 2 * u64::from(wait % 3));
            assert_eq!(blobs(&machine, stamp), model);
        }
        machine.delete("k");
        machine.tick(READS_MAX_MS + 1);
        released.extend(model);
        released.retain(|blob| blob.place != Place::Inline);
        assert_eq!(garbage(&machine), Vec::from_iter(released.iter().map(|blob| blob.id)));
        for table in [Table::Inline, Table::Content, Table::Blobs] {
            assert_eq!(machine.count(table), 0);
        }
    }
}

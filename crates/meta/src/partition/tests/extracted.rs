//! Extracted fields.

use enfilade_crypto::frame::stored_len;

use super::harness::{Machine, inline, put};
use super::residency::{COLD, DONE};
use crate::api::command::{Conditions, Outcome, Refusal};
use crate::api::extension::{Amendment, Encryption, Extension, Extensions, KeySource};
use crate::api::extracted::{EXTRACTED_MAX, Extracted, FieldValue};
use crate::api::record::Attributes;
use crate::api::work::Queue;

const INVALID: Outcome = Err(Refusal::InvalidExtension);

fn fields(len: usize) -> Extracted {
    Extracted {
        fields: [("a.b".to_owned(), FieldValue::Text("x".repeat(len)))].into(),
        ..Extracted::default()
    }
}

fn set(len: usize) -> Amendment {
    Amendment::Extracted(Some(fields(len)))
}

#[test]
fn an_amendment_that_was_prepared_before_the_fields_arrived_succeeds_and_keeps_them() {
    let replace = Amendment::Replace {
        attributes: Attributes::default(),
        extensions: Extensions::default(),
        conditions: Conditions::default(),
    };
    for change in [replace, Amendment::LegalHold(true)] {
        let mut machine = Machine::new();
        let stamp = machine.put("k", inline(1, 500));
        let prepared = machine.amendment(stamp, change);
        assert_eq!(machine.amend(stamp, set(1)), DONE);
        assert_eq!(machine.op("k", prepared), DONE);
        let record = machine.version(stamp);
        assert_eq!(record.extensions().extracted(), Some(&fields(1)));
    }
}

#[test]
fn fields_outdate_no_manifest_and_their_removal_restores_the_record() {
    let mut machine = Machine::new();
    let stamp = machine.put("k", inline(1, 500));
    for migrates in [false, true] {
        if migrates {
            machine.migrate(stamp);
        }
        let before = machine.version(stamp);
        assert_eq!(machine.amend(stamp, set(1)), DONE);
        assert_eq!(machine.amend(stamp, Amendment::Extracted(None)), DONE);
        assert_eq!(machine.version(stamp), before);
    }
    assert_eq!(machine.queued(Queue::Manifests(COLD)), []);
}

#[test]
fn fields_are_refused_for_other_bytes_beyond_the_limit_and_for_sse_c() {
    let mut machine = Machine::new();
    let first = machine.put("k", inline(1, 500));
    let late = machine.amendment(first, set(1));
    let stamp = machine.put("k", inline(2, 500));
    assert_eq!(machine.op("k", late), Err(Refusal::StaleVersion));
    assert_eq!(machine.amend(stamp, set(EXTRACTED_MAX)), INVALID);
    let extension = Extension::Extracted(fields(1));
    let carried = put(inline(3, 500)).with([extension.clone()].into_iter().collect());
    assert_eq!(machine.op("k", carried), INVALID);
    let amendment = Amendment::Extension(extension);
    assert_eq!(machine.amend(stamp, amendment), INVALID);

    let encryption = Extension::Encryption(Encryption {
        source: KeySource::Customer,
        wrapped_key: vec![1],
    });
    let secret = put(inline(4, stored_len(500))).with([encryption].into_iter().collect());
    machine.op("k", secret).unwrap();
    let stamp = machine.current("k").unwrap();
    assert_eq!(machine.amend(stamp, set(1)), INVALID);
}

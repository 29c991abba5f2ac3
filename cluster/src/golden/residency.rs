//! Records and commands of level 2 that concern remote copies, expiry and replication.

use bytes::Bytes;
use enfilade_meta::api::command::{ImportAs, KeyOp, Outcome, Position, Refusal};
use enfilade_meta::api::extension::{Amendment, Extension, Extensions, ReplicaOrigin, StoredClass};
use enfilade_meta::api::extracted::{Extracted, FieldValue};
use enfilade_meta::api::record::ObjectRecord;
use enfilade_meta::api::residency::{
    CopyState, NewContent, RemoteCopy, RemoteId, ReplicationState, Residency, Restore,
};
use enfilade_meta::api::work::{JobId, Message, Queue};
use enfilade_placement::Stamp;

use super::Lines;
use super::samples::{UPLOAD, inline, object};

const TIER: RemoteId = RemoteId(300);

fn record() -> ObjectRecord {
    let states = [
        CopyState::Pending,
        CopyState::Verified,
        CopyState::Damaged,
        CopyState::Source,
    ];
    let copies = states.map(|state| RemoteCopy {
        remote: TIER,
        name: "name".to_owned(),
        state,
        since_ms: 301,
    });
    let residency = Residency {
        generation: Some(Stamp::new(302)),
        copies: copies.into(),
        class: Some(TIER),
        restore: Some(Restore::Requested { days: 3 }),
        accessed_ms: 303,
        replication: vec![
            (RemoteId(1), ReplicationState::Pending),
            (RemoteId(2), ReplicationState::Completed),
            (RemoteId(3), ReplicationState::Failed),
        ],
    };
    let origin = Extension::Replica(ReplicaOrigin {
        cluster: "cluster".to_owned(),
        version: "version".to_owned(),
        modified_ms: 304,
    });
    let extensions = Extensions::from_iter([Extension::Staging, origin, Extension::Placeholder]);
    object().into_remote(extensions, residency)
}

#[test]
fn amendments_keep_their_encoding() {
    let mut lines = Lines::default();
    let (remote, name, keep) = (TIER, || "name".to_owned(), || vec![RemoteId(1)]);
    let attach = |content, until_ms| Amendment::Attach { content, until_ms };
    let blob = NewContent::Blob {
        blob: inline(),
        inline: Bytes::from_static(b"\xffdata"),
    };
    let state = Some(ReplicationState::Failed);
    let (offset, content) = (300, NewContent::Staged(UPLOAD));
    for (label, change) in [
        (
            "begin-copy",
            Amendment::BeginCopy {
                remote,
                name: name(),
            },
        ),
        (
            "confirm-copy",
            Amendment::ConfirmCopy {
                name: name(),
                current: true,
            },
        ),
        (
            "mark-copy",
            Amendment::MarkCopy {
                name: name(),
                damaged: true,
            },
        ),
        (
            "drop-copy",
            Amendment::DropCopy {
                remote,
                name: name(),
                keep: keep(),
            },
        ),
        (
            "drop-local",
            Amendment::DropLocal {
                class: remote,
                keep: keep(),
            },
        ),
        ("attach-blob", attach(blob, Some(301))),
        ("attach-staged", attach(NewContent::Staged(UPLOAD), None)),
        ("restore", Amendment::Restore(Some(Restore::Until(301)))),
        ("accessed", Amendment::Accessed),
        ("replication", Amendment::Replication { remote, state }),
        ("relocate", Amendment::Relocate { offset, content }),
        (
            "reclassify",
            Amendment::Reclassify {
                class: StoredClass {
                    name: "WIDE".to_owned(),
                    chosen: true,
                },
                offset,
                content: NewContent::Blobs(vec![inline()]),
            },
        ),
    ] {
        lines.add(label, &change);
    }
    let class = Extension::Class(StoredClass::standard());
    lines.add("class", &Amendment::Extension(class));
    lines.compare("level2-amendments.txt");
}

#[test]
fn extracted_fields_keep_their_encoding() {
    let mut lines = Lines::default();
    let fields = [
        FieldValue::Bool(true),
        FieldValue::Integer(-2),
        FieldValue::Float(1.5),
        FieldValue::Text("t".to_owned()),
        FieldValue::Time(3),
        FieldValue::List(vec!["l".to_owned()]),
    ];
    let extracted = Extracted {
        extractor: 1,
        round: 2,
        fields: ('a'..).map(String::from).zip(fields).collect(),
    };
    lines.add("extracted", &Amendment::Extracted(Some(extracted)));
    let extension = Extension::Extracted(Extracted::default());
    lines.add("extracted-extension", &extension);
    let queues = [Queue::Extraction, Queue::ExtractionRetries];
    lines.add("extraction-queues", &queues);
    lines.compare("level2-extraction.txt");
}

#[test]
fn background_operations_keep_their_encoding() {
    let mut lines = Lines::default();
    let expire = |position| KeyOp::Expire {
        stamp: Stamp::new(300),
        revision: 2,
        at_ms: 301,
        position,
    };
    let import = |placement| KeyOp::Import {
        record: Box::new(record()),
        placement,
    };
    let fenced = KeyOp::Fenced {
        job: JobId(302),
        fence: Some(3),
        op: Box::new(expire(Position::Current)),
    };
    let message = Message {
        queue: Queue::Notifications(TIER),
        body: Bytes::from_static(b"\xffbody"),
    };
    for (label, op) in [
        ("fenced-publish", fenced.publishing(vec![message])),
        (
            "expire-noncurrent",
            expire(Position::Noncurrent {
                newer: 4,
                superseded_by_ms: 303,
            }),
        ),
        ("expire-lone-marker", expire(Position::LoneMarker)),
        ("import-newest", import(ImportAs::Newest)),
        (
            "import-original",
            import(ImportAs::Original { current: true }),
        ),
    ] {
        lines.add(label, &op);
    }
    for (label, refusal) in [
        ("lease-lost", Refusal::LeaseLost),
        ("last-copy", Refusal::LastCopy),
        ("replication-pending", Refusal::ReplicationPending),
    ] {
        lines.add::<Outcome>(label, &Err(refusal));
    }
    lines.compare("level2-background.txt");
}

//! Commands, requests, results and rows that level 2 added.

use bytes::Bytes;
use enfilade_meta::api::command::{
    ChosenPart, Conditions, GroupTime, KeyOp, Outcome, PartitionCommand, PartitionEnvelope,
    Refusal, Versioning,
};
use enfilade_meta::api::document::{
    Document, DocumentEdit, DocumentKey, DocumentPage, DocumentQuery,
};
use enfilade_meta::api::extension::{
    Acl, Amendment, Encryption, Extension, Extensions, Grant, Grantee, KeySource, OwnedBy,
    PartChecksum, Permission,
};
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::level::Level;
use enfilade_meta::api::pending::{DueVolumes, PendingAnswer, PendingCall, PendingReport};
use enfilade_meta::api::qos::{Allotments, Demand, DemandReport, Milli, Resource};
use enfilade_meta::api::record::{Attributes, Blob, Layout, PartRecord, VersionId};
use enfilade_meta::api::root::{
    BootstrapParams, RootCommand, RootEnvelope, RootOutcome, RootRefusal,
};
use enfilade_meta::call::{Answer, Call};
use enfilade_meta::rows::{MemoryRows, Txn};
use enfilade_meta::{partition, root};
use enfilade_placement::{BucketId, ClusterId, EnclosureId, Epoch, PartitionId, RequestId, Stamp};

use super::Lines;
use super::rows::dump;
use super::samples::{UPLOAD, attributes, conditions, new_object, part, profile, striped, upload};

const BUCKET: BucketId = BucketId::new(1);
const GROUP: PartitionId = PartitionId::new(1);

fn encryption(source: KeySource) -> Extension {
    let wrapped_key = vec![0xfe, 1, 2];
    Extension::Encryption(Encryption {
        source,
        wrapped_key,
    })
}

fn extensions() -> Extensions {
    let grants = [
        (Grantee::Account("other".to_owned()), Permission::Read),
        (Grantee::AllUsers, Permission::Write),
        (Grantee::AuthenticatedUsers, Permission::ReadAcp),
        (Grantee::LogDelivery, Permission::WriteAcp),
        (Grantee::LogDelivery, Permission::FullControl),
    ];
    let grants = grants.map(|(grantee, permission)| Grant {
        grantee,
        permission,
    });
    Extensions::from_iter([
        Extension::PartChecksums(vec![PartChecksum {
            number: 300,
            value: vec![0xff, 3],
        }]),
        encryption(KeySource::Kms {
            key_id: "key".to_owned(),
            context: "context".to_owned(),
        }),
        Extension::Acl(Acl {
            owner: "owner".to_owned(),
            grants: grants.into(),
        }),
    ])
}

fn amend(change: Amendment) -> KeyOp {
    KeyOp::Amend {
        stamp: Stamp::new(1),
        revision: 0,
        at_ms: 300,
        change,
    }
}

fn root_commands() -> [(&'static str, RootCommand); 4] {
    let birth = BootstrapParams {
        cluster: ClusterId::new(0xc1),
        profile: profile(),
        volume_target: 1 << 36,
        open_volumes: 4,
        replicas: vec![EnclosureId::new(1)],
    };
    let create = RootCommand::CreateBucketWith {
        name: "name".to_owned(),
        owner: "account:owner".to_owned(),
        created_ms: 1,
        versioning: Versioning::Enabled,
        documents: vec![
            ("acl".to_owned(), Bytes::from_static(b"\xffacl")),
            ("cors".to_owned(), Bytes::new()),
        ],
    };
    let edit = RootCommand::EditDocuments {
        edits: vec![
            DocumentEdit::put(DocumentKey::cluster("user", "alice"), "{}"),
            DocumentEdit::delete(DocumentKey::bucket(BUCKET, "cors")).expecting(2),
        ],
        expected: Some(2),
    };
    let guarded = RootCommand::IfBucket {
        name: "name".to_owned(),
        id: BUCKET,
        command: Box::new(RootCommand::SetVersioning {
            name: "name".to_owned(),
            versioning: Versioning::Enabled,
        }),
    };
    [
        ("init-at", RootCommand::InitAt(birth, Level::new(2))),
        ("create-bucket-with", create),
        ("edit-documents", edit),
        ("if-bucket", guarded),
    ]
}

#[test]
fn commands_keep_their_encoding() {
    let mut lines = Lines::default();
    for (name, command) in root_commands() {
        lines.add(name, &command);
    }
    let put = KeyOp::Put {
        object: new_object(),
        conditions: conditions(),
    };
    lines.add("extended", &put.with(extensions()));
    let retention = Amendment::Retention {
        retain_until: Some((300, false)),
        bypass_governance: true,
    };
    let replace = Amendment::Replace {
        attributes: attributes(),
        extensions: Extensions::from_iter([encryption(KeySource::Customer)]),
        conditions: conditions(),
    };
    let rewrap = Amendment::Extension(encryption(KeySource::Cluster));
    for (name, change) in [
        ("amend-tags", Amendment::Tags(attributes().tags)),
        ("amend-legal-hold", Amendment::LegalHold(true)),
        ("amend-retention", retention),
        ("amend-extension", rewrap),
        ("amend-replace", replace),
    ] {
        lines.add(name, &amend(change));
    }
    let delete = KeyOp::DeleteBypassingGovernance {
        version: VersionId::Null,
        conditions: conditions(),
        modified_ms: 300,
    };
    lines.add("delete-bypassing-governance", &delete);
    lines.add::<Outcome>("stale-version", &Err(Refusal::StaleVersion));
    lines.add::<Outcome>("invalid-extension", &Err(Refusal::InvalidExtension));
    for (name, refusal) in [
        ("stale-document", RootRefusal::StaleDocument),
        ("document-limit", RootRefusal::DocumentLimit("why".into())),
        ("needs-versioning", RootRefusal::ObjectLockNeedsVersioning),
    ] {
        lines.add::<RootOutcome>(name, &Err(refusal));
    }
    lines.compare("level2-commands.txt");
}

#[test]
fn requests_keep_their_encoding() {
    let mut lines = Lines::default();
    let key = DocumentKey::bucket(BUCKET, "acl");
    lines.add("documents", &Call::Documents(DocumentQuery::Since(300)));
    let document = Document {
        revision: 299,
        body: Bytes::from_static(b"acl"),
    };
    let page = DocumentPage {
        revision: 300,
        entries: vec![(key.clone(), Some(document)), (key.clone(), None)],
        next: Some(DocumentQuery::Scan(Some(key))),
    };
    lines.add("documents-answer", &Answer::Documents(page));
    let call = Call::Upload {
        partition: GROUP,
        at: ObjectKey::new(BUCKET, "k"),
        upload: UPLOAD,
    };
    lines.add("upload", &call);
    let answer = Answer::Upload(Some((upload(), extensions())));
    lines.add("upload-answer", &answer);
    let call = Call::Owners {
        partition: GROUP,
        bucket: BUCKET,
        entries: vec![
            ("k".to_owned(), OwnedBy::Version(Stamp::new(300))),
            ("k".to_owned(), OwnedBy::Upload(UPLOAD)),
        ],
    };
    lines.add("owners", &call);
    let answer = Answer::Owners(vec![Some("owner".to_owned()), None]);
    lines.add("owners-answer", &answer);
    let call = Call::Record {
        partition: GROUP,
        at: ObjectKey::new(BUCKET, "k"),
        version: None,
    };
    lines.add("record", &call);
    lines.add("record-answer", &Answer::Record(None));
    lines.add("batch", &vec![call.clone(), call]);
    let answers: Vec<enfilade_meta::api::Result<Answer>> = vec![Ok(Answer::Record(None))];
    lines.add("batch-answer", &answers);
    let call = Call::Usages {
        partition: GROUP,
        epoch: Epoch::new(3),
        buckets: vec![BUCKET],
    };
    lines.add("usages", &call);
    let answer = Answer::Usages(vec![(BUCKET, enfilade_meta::api::query::Usage::default())]);
    lines.add("usages-answer", &answer);
    lines.compare("level2-requests.txt");
}

#[test]
fn hints_keep_their_encoding() {
    let mut lines = Lines::default();
    let report = PendingReport {
        partition: GROUP,
        garbage: DueVolumes::Only(vec![enfilade_placement::VolumeId::new(300)]),
        queues: 5,
    };
    let due = PendingAnswer::Garbage(vec![(GROUP, DueVolumes::Any)]);
    for (call, answer) in [
        (PendingCall::Report(vec![report]), PendingAnswer::Report),
        (PendingCall::Garbage, due),
        (PendingCall::Queues, PendingAnswer::Queues(Some(5))),
    ] {
        let name = call.name();
        lines.add(name, &Call::Pending(call));
        lines.add(&format!("{name}-answer"), &Answer::Pending(answer));
    }
    lines.compare("level2-pending.txt");
}

#[test]
fn demands_keep_their_encoding() {
    let report = DemandReport {
        gateway: enfilade_placement::GatewayId::new(7),
        demands: vec![Demand {
            tenant: "a".to_owned(),
            resource: Resource::Work,
            setting: 40,
            used: Milli::new(0.3),
            is_held: true,
            busy: Milli::new(0.002),
        }],
    };
    let allotments = Allotments {
        gateways: 2,
        rates: vec![None, Some(Milli::new(0.005))],
    };
    let mut lines = Lines::default();
    lines.add("demand", &Call::Demand(report));
    lines.add("demand-answer", &Answer::Demand(allotments));
    lines.compare("level2-qos.txt");
}

/// Leaves an amended encrypted object and an open encrypted upload. The object's length pins the
/// frame overhead, on which replicas must agree.
fn key_script() -> Vec<(&'static str, KeyOp)> {
    let create = KeyOp::CreateUpload {
        upload: UPLOAD,
        created_ms: 2,
        attributes: Attributes::default(),
        checksum: None,
    };
    let put_part = KeyOp::PutPart {
        upload: UPLOAD,
        part: PartRecord {
            blob: Blob {
                len: 1_000_000,
                ..striped(Layout::Full)
            },
            ..part()
        },
        inline: Bytes::new(),
    };
    let complete = KeyOp::CompleteUpload {
        upload: UPLOAD,
        parts: vec![ChosenPart {
            number: part().number,
            etag: part().etag,
            checksum: None,
        }],
        etag: "whole".to_owned(),
        checksum: None,
        modified_ms: 3,
        conditions: Conditions::default(),
    };
    vec![
        ("done", create.clone().with(extensions())),
        ("done", put_part.clone()),
        ("done", complete),
        ("done", amend(Amendment::LegalHold(true))),
        ("open", create.with(extensions())),
        ("open", put_part),
    ]
}

#[test]
fn rows_keep_their_encoding() {
    let mut rows = MemoryRows::default();
    let mut txn = Txn::new(&rows);
    for (request, (name, command)) in (1..).zip(root_commands()) {
        let envelope = RootEnvelope {
            request: RequestId::new(request),
            deadline: GroupTime(1000),
            command,
        };
        root::apply(&mut txn, &envelope).unwrap().expect(name);
    }
    let view = root::read::view(&txn).unwrap();
    partition::create(&mut txn, &view.partitions[&GROUP]).unwrap();
    for (request, (key, op)) in (1..).zip(key_script()) {
        let envelope = PartitionEnvelope {
            request: RequestId::new(request),
            deadline: GroupTime(1000),
            epoch: Epoch::FIRST,
            command: PartitionCommand::Key {
                bucket: BUCKET,
                revision: 2,
                key: key.to_owned(),
                op,
            },
        };
        let outcome = partition::apply(&mut txn, GROUP, &envelope).unwrap();
        assert!(outcome.is_ok(), "{envelope:?}: {outcome:?}");
    }
    let writes = txn.into_writes();
    rows.commit(writes);
    dump(&rows).compare("level2-rows.txt");
}

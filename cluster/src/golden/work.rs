//! Tasks, queues and scans, which level 2 added.

use bytes::Bytes;
use enfilade_meta::api::command::{
    Conditions, GroupTime, KeyOp, PartitionCommand, PartitionEnvelope,
};
use enfilade_meta::api::extension::OwnedBy;
use enfilade_meta::api::key::RowPrefix;
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::root::Partition;
use enfilade_meta::api::search::{Condition, SearchQuery};
use enfilade_meta::api::work::{
    Item, JobId, Message, Queue, RemoteUsage, ScanCursor, ScanQuery, TaskOp,
};
use enfilade_meta::call::{Call, WorkCall};
use enfilade_meta::partition::{self, GARBAGE_GRACE_MS};
use enfilade_meta::rows::{MemoryRows, Txn};
use enfilade_placement::{BucketId, Epoch, IntentId, PartitionId, RequestId, Stamp};

use super::Lines;
use super::rows::dump;
use super::samples::new_object;
use enfilade_meta::read::{self, ReadSettings};

const BUCKET: BucketId = BucketId::new(1);
const GROUP: PartitionId = PartitionId::new(1);
const REMOTE: RemoteId = RemoteId(300);
const EVENTS: Queue = Queue::Notifications(REMOTE);

fn put() -> PartitionCommand {
    let queues = [
        Queue::Replication(REMOTE),
        EVENTS,
        Queue::Placement,
        Queue::Recalls,
    ];
    let body = Bytes::from_static(b"body");
    let messages = queues.map(|queue| {
        let body = body.clone();
        Message { queue, body }
    });
    let op = KeyOp::Put {
        object: new_object(),
        conditions: Conditions::default(),
    };
    PartitionCommand::Key {
        bucket: BUCKET,
        revision: 1,
        key: "k".to_owned(),
        op: op.publishing(messages.into()),
    }
}

fn script() -> Vec<(&'static str, PartitionCommand)> {
    let task = |job, op| PartitionCommand::Task {
        job: JobId(job),
        op,
    };
    let claim = TaskOp::Claim {
        holder: "worker".to_owned(),
        lease_ms: 1000,
        fence: 0,
        restart: true,
    };
    let advance = TaskOp::Advance {
        fence: 1,
        lease_ms: 2000,
        cursor: Some(ScanCursor {
            passed: 2,
            modified_ms: Some(3),
            ..ScanCursor::before(BUCKET, "k")
        }),
        state: Bytes::from_static(b"state"),
        done: false,
        ack: Some((Queue::Recalls, 4)),
    };
    let (queue, count) = (EVENTS, 2);
    let (split, child) = (IntentId::new(1), PartitionId::new(2));
    let at = RowPrefix::of_keys_from(BUCKET, "m");
    vec![
        ("publish", put()),
        ("claim", task(300, claim)),
        ("advance", task(300, advance)),
        ("close", task(301, TaskOp::Close)),
        ("remove", task(302, TaskOp::Remove)),
        ("clear", task(300, TaskOp::ClearDropped { queue, count })),
        ("divide", PartitionCommand::Divide { split, child, at }),
        ("copy", PartitionCommand::CopyForChild { split }),
        ("split", PartitionCommand::Split { split }),
    ]
}

fn calls() -> [WorkCall; 6] {
    let (bucket, limit) = (BUCKET, 10);
    let (queue, after) = (EVENTS, 1);
    let versions = vec![("k".to_owned(), OwnedBy::Version(Stamp::new(1)))];
    [
        WorkCall::Status,
        WorkCall::Outbox {
            queue,
            after,
            limit,
        },
        WorkCall::Scan(ScanQuery {
            bucket,
            prefix: "k".to_owned(),
            after: None,
            limit,
            inline_min: 5,
        }),
        WorkCall::Staging { bucket, limit },
        WorkCall::Classes { bucket, versions },
        WorkCall::Search(Box::new(SearchQuery {
            bucket,
            prefix: "k".to_owned(),
            from: RowPrefix::of_bucket(bucket),
            condition: Condition {
                expression: "size > 0".to_owned(),
                now_ms: 7,
                tiers: vec![(REMOTE, "COLD".to_owned())],
            },
            limit,
            scanned_max: 1000,
        })),
    ]
}

#[test]
fn commands_rows_and_requests_keep_their_encoding() {
    let (mut rows, mut lines) = (MemoryRows::default(), Lines::default());
    let mut txn = Txn::new(&rows);
    let first = Partition {
        id: GROUP,
        epoch: Epoch::FIRST,
        start: RowPrefix::default(),
        end: None,
        replicas: Vec::new(),
        change: IntentId::new(0),
    };
    partition::create(&mut txn, &first).unwrap();
    for (request, (name, command)) in (1..).zip(script()) {
        lines.add(name, &command);
        let envelope = PartitionEnvelope {
            request: RequestId::new(request),
            deadline: GroupTime(1000),
            epoch: Epoch::FIRST,
            command,
        };
        let outcome = partition::apply(&mut txn, GROUP, &envelope).unwrap();
        outcome.expect(name);
    }
    let writes = txn.into_writes();
    rows.commit(writes);
    for call in calls() {
        let partition = GROUP;
        let call = Call::Work { partition, call };
        let settings = ReadSettings {
            garbage_grace_ms: GARBAGE_GRACE_MS,
        };
        let answer = read::answer(&rows, settings, &call).unwrap().unwrap();
        lines.add(call.name(), &call);
        lines.add(&format!("{}-answer", call.name()), &answer);
    }
    let (name, confirmed) = ("name".to_owned(), true);
    lines.add("released", &Item::Released { name, confirmed });
    let stamp = Stamp::new(300);
    lines.add("changed", &Item::Changed { stamp });
    lines.add("tier", &[Queue::Manifests(REMOTE), Queue::Garbage(REMOTE)]);
    let usage = RemoteUsage {
        copies: 1,
        bytes: 2,
        migrated: 3,
        migrated_bytes: 4,
        damaged: 5,
        sources: -6,
    };
    lines.add("remote-usage", &usage);
    lines.0.push_str(&dump(&rows).0);
    lines.compare("level2-work.txt");
}

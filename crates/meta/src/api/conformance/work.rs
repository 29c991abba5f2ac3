//! Claims about tasks, queues and scans.

use bytes::Bytes;

use super::{Subject, splits};
use crate::api::command::{Conditions, KeyOp, KeyReply, Refusal};
use crate::api::error::MetadataError;
use crate::api::extension::OwnedBy;
use crate::api::key::ObjectKey;
use crate::api::residency::RemoteId;
use crate::api::root::Bucket;
use crate::api::work::{
    ClassAndRestore, JobId, Message, Queue, ScanQuery, TASK_STATE_MAX, TaskOp, WorkStatus,
};
use crate::testing::{check, until};

/// The status of the partition that holds a key.
async fn holder(subject: &Subject, bucket: &Bucket, key: &str) -> WorkStatus {
    let row = ObjectKey::new(bucket.id, key).row_prefix();
    let all = subject.client.work().status().await.unwrap();
    all.into_iter().rfind(|one| one.start <= row).unwrap()
}

/// Waits until the hash of all queues is known and differs from `old`.
async fn new_hash(subject: &Subject, old: Option<u64>) -> Option<u64> {
    until("the hash changes", async || {
        let hash = subject.client.work().queues_hash().await.unwrap();
        check(hash, |hash| hash.is_some() && *hash != old)
    })
    .await
}

pub(super) async fn a_job_continues_in_both_halves_of_a_split(subject: &Subject) {
    let (bucket, work) = (subject.bucket("work").await, subject.client.work());
    let job = JobId(subject.env.random.next_u64());
    let queue = Queue::Notifications(RemoteId(job.0));
    let idle = new_hash(subject, None).await;
    for key in ["a", "z"] {
        let op = KeyOp::Put {
            object: subject.object("bytes"),
            conditions: Conditions::default(),
        };
        let body = Bytes::from_static(b"event");
        let op = op.publishing(vec![Message { queue, body }]);
        subject.write(subject.id(), &bucket, key, op).await.unwrap();
    }
    new_hash(subject, idle).await;
    let parent = holder(subject, &bucket, "a").await.partition;
    let claim = |fence| TaskOp::Claim {
        holder: "worker".to_owned(),
        lease_ms: 600_000,
        fence,
        restart: false,
    };
    let advance = |fence, state: usize| TaskOp::Advance {
        fence,
        lease_ms: 0,
        cursor: None,
        state: vec![0; state].into(),
        done: true,
        ack: Some((queue, u64::MAX)),
    };
    let (done, lost) = (Ok(Ok(KeyReply::Done)), Ok(Err(Refusal::LeaseLost)));
    assert_eq!(work.task(parent, job, claim(0)).await, done);
    let large = work.task(parent, job, advance(1, TASK_STATE_MAX + 1)).await;
    assert!(matches!(large, Err(MetadataError::Invalid(_))));
    splits::split(subject, &bucket, "m").await;
    assert_eq!(work.task(parent, job, advance(1, 0)).await, lost);
    let mut versions = Vec::new();
    for (key, entries) in [("a", 2), ("z", 0)] {
        let status = holder(subject, &bucket, key).await;
        let partition = status.partition;
        assert!(status.wall_ms > 0);
        assert_eq!(work.task(partition, job, claim(2)).await, done);
        let query = ScanQuery {
            bucket: bucket.id,
            prefix: String::new(),
            after: None,
            limit: 10,
            inline_min: 0,
        };
        let page = work.scan(partition, query).await.unwrap();
        assert!(matches!(&page.versions[..], [one] if one.key == key));
        let stamp = page.versions[0].record.stamp;
        versions.push((key.to_owned(), OwnedBy::Version(stamp)));
        let queued = work.outbox(partition, queue, 0, 10).await.unwrap();
        assert_eq!(queued.len(), entries);
        assert_eq!(work.staging(partition, bucket.id, 10).await, Ok(vec![]));
        assert_eq!(work.task(partition, job, advance(3, 1)).await, done);
        let status = work.partition_status(partition).await.unwrap();
        assert!(status.queue(queue).is_none() && status.task(job).unwrap().done);
    }
    let classes = work.classes(bucket.id, versions).await;
    assert_eq!(classes, Ok(vec![ClassAndRestore::default(); 2]));
}

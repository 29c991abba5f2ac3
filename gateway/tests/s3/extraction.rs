//! The extraction of fields from new and existing objects.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use enfilade_formats::{Limits, Sandbox};
use enfilade_gateway::extraction::{Change, Extractor};
use enfilade_gateway::jobs::{
    self, Control, JobError, JobReport, JobRunner, JobSpec, JobState, MoveAction,
};
use enfilade_meta::api::command::PartitionCommand;
use enfilade_meta::api::document::Documents;
use enfilade_meta::api::extracted::{Extracted, FieldValue};
use enfilade_meta::api::work::{JobId, Queue, TaskOp};
use enfilade_meta::call::{Answer, Call as MetadataCall, WorkAnswer};
use enfilade_meta::client::documents::DocumentCache;
use enfilade_meta::env::Env;
use enfilade_meta::testing::{FaultyMetadata, Turn, until};
use tokio::sync::Barrier;

use crate::encryption::fixture::{MODES, Mode, Upload, noise};
use crate::support::client::call;
use crate::support::cluster::Cluster;
use crate::tiering::fixture::{COLD, Fixture};

const KEEP: Change = Change {
    enabled: None,
    encrypted: None,
    again: false,
};
const ON: Change = Change {
    enabled: Some(true),
    ..KEEP
};
const AGAIN: Change = Change {
    again: true,
    ..KEEP
};

/// A cluster with a short view lease, because a backfill first waits for one.
async fn start() -> Fixture {
    let cluster = Cluster::with(|settings| {
        settings.view.poll = Duration::from_millis(100);
        settings.view.lease = Duration::from_secs(1);
    });
    Fixture::on(cluster.await).await
}

/// A PNG file with this width and `len` bytes of image data.
fn png(width: u32, len: usize) -> Bytes {
    let header = [&width.to_be_bytes()[..], &[0, 0, 0, 1, 8, 0, 0, 0, 0]].concat();
    let mut file = b"\x89PNG\r\n\x1a\n".to_vec();
    let data = noise(len, 1);
    for (kind, body) in [(b"IHDR", &header[..]), (b"IDAT", &data), (b"IEND", &[])] {
        file.extend((body.len() as u32).to_be_bytes());
        file.extend([kind, body, &[0; 4]].concat());
    }
    file.into()
}

impl Fixture {
    fn run_extraction(&self) -> JobRunner {
        let extractor = Extractor::new(Sandbox::in_process(Limits::extraction()), None);
        self.cluster.gateway.run_extraction("node", extractor)
    }

    async fn change_extraction(&self, change: Change) -> Result<Vec<JobId>, JobError> {
        let (metadata, env) = (&*self.cluster.metadata, &Env::real());
        let decide = |documents: Arc<Documents>| async move {
            let planned = change.plan(metadata, env, &documents, self.bucket()).await;
            planned.map_err(Box::<dyn std::error::Error>::from)
        };
        let cache = DocumentCache::new(self.cluster.metadata.clone());
        let updated = cache.update(env, decide).await;
        let (jobs, replacement) = updated.map_err(|it| *it.downcast::<JobError>().unwrap())?;
        replacement.finish(metadata).await;
        self.cluster.refresh().await;
        Ok(jobs.backfill.into_iter().chain(jobs.removal).collect())
    }

    /// Changes the setting, and waits for the one job that this starts.
    async fn extract(&self, change: Change) -> JobReport {
        let jobs = self.change_extraction(change).await.unwrap();
        assert_eq!(jobs.len(), 1);
        let ended = self.cluster.job_until(jobs[0], |job| job.state.has_ended());
        let job = ended.await;
        assert_eq!(job.state, JobState::Done, "{job:#?}");
        job
    }

    async fn fields(&self, key: &str) -> Option<Extracted> {
        self.record(key).await.extensions().extracted().cloned()
    }

    async fn width(&self, key: &str) -> Option<i64> {
        match self.fields(key).await?.fields["image.width"] {
            FieldValue::Integer(width) => Some(width),
            ref other => panic!("not a width: {other:?}"),
        }
    }

    /// Waits until a queue has this many entries.
    async fn queued(&self, queue: Queue, entries: u64) -> JobReport {
        let id = JobSpec::Queue(queue).standing_id().unwrap();
        let has_them = |job: &JobReport| job.backlog.unwrap().entries == entries;
        self.cluster.job_until(id, has_them).await
    }
}

#[tokio::test(start_paused = true)]
async fn new_versions_are_queued_and_only_a_node_extracts_them() {
    let fixture = start().await;
    let (client, create) = (&fixture.client, call("POST", "/data/parts"));
    let mut upload = Upload::create(client, Mode::Plain, create).await;
    upload.add(1, |part| part.body(png(3, 100))).await;
    let _node = {
        let node = fixture.run_extraction();
        assert_eq!(fixture.extract(ON).await.objects, 0);
        node.stop().await;
        fixture.cluster.run_jobs();
        upload.complete().await;
        client.put("/data/inline", png(1, 100)).await.expect(200);
        client.put("/data/large", png(2, 900_000)).await.expect(200);
        client.put("/data/empty", "").await.expect(200);
        let copy = Mode::Plain.source(call("PUT", "/data/copy"), "/data/large");
        client.send(copy).await.expect(200);
        // A whole job passes through the gateway's runner meanwhile.
        fixture.run(MoveAction::Premigrate, COLD).await;
        fixture.queued(Queue::Extraction, 5).await;
        assert_eq!(fixture.fields("inline").await, None);
        fixture.run_extraction()
    };
    let job = fixture.queued(Queue::Extraction, 0).await;
    assert_eq!((job.objects, job.failed), (5, 0));
    for (key, width) in [("inline", 1), ("large", 2), ("copy", 2), ("parts", 3)] {
        assert_eq!(fixture.width(key).await, Some(width), "{key}");
    }
    assert!(fixture.fields("empty").await.is_some());
}

#[tokio::test(start_paused = true)]
async fn a_backfill_covers_older_versions_and_repeats_them_only_on_request() {
    let fixture = start().await;
    let (client, _node) = (&fixture.client, fixture.run_extraction());
    let xml = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    let versioning = call("PUT", "/data").query("versioning", "").body(xml);
    client.send(versioning).await.expect(200);
    client.put("/data/key", png(1, 100)).await.expect(200);
    client.delete("/data/key").await.expect(204);
    client.put("/data/key", png(2, 100)).await.expect(200);
    assert_eq!(fixture.record("key").await.revision(), 0);

    assert_eq!(fixture.extract(ON).await.objects, 2);
    assert_eq!(fixture.width("key").await, Some(2));
    assert_eq!(fixture.extract(ON).await.objects, 0);
    assert_eq!(fixture.extract(AGAIN).await.objects, 2);
}

#[tokio::test(start_paused = true)]
async fn a_backfill_makes_up_for_the_entries_that_a_full_queue_dropped() {
    let fixture = start().await;
    let (client, metadata) = (&fixture.client, &fixture.cluster.metadata);
    // Without its backfill, this version is like one whose entry was dropped.
    client.put("/data/dropped", png(1, 100)).await.expect(200);
    let backfill = fixture.change_extraction(ON).await.unwrap()[0];
    let (documents, env) = (fixture.cluster.gateway.view().documents(), Env::real());
    let cancelled = jobs::control(&**metadata, &env, &documents, backfill, Control::Cancel);
    cancelled.await.unwrap();
    fixture.cluster.refresh().await;
    client.put("/data/queued", png(2, 100)).await.expect(200);
    let has_dropped = report_a_dropped_entry(metadata);

    let _node = fixture.run_extraction();
    until("the dropped version has fields", async || {
        fixture.width("dropped").await == Some(1)
    })
    .await;
    fixture.queued(Queue::Extraction, 0).await;
    assert_eq!(fixture.width("queued").await, Some(2));
    assert!(!has_dropped.load(Ordering::Relaxed));
}

/// Adds a dropped entry to the status of every queue, until a task clears it. Returns
/// whether it is still there.
fn report_a_dropped_entry(metadata: &FaultyMetadata) -> Arc<AtomicBool> {
    let has_dropped = Arc::new(AtomicBool::new(true));
    let flag = Arc::clone(&has_dropped);
    metadata.rewrite(move |call, answer| {
        if let MetadataCall::Propose { envelope, .. } = call
            && let PartitionCommand::Task { op, .. } = &envelope.command
            && matches!(op, TaskOp::ClearDropped { .. })
        {
            flag.store(false, Ordering::Relaxed);
        }
        if let Ok(Answer::Work(WorkAnswer::Status(status))) = answer {
            for queue in &mut status.queues {
                queue.dropped += u64::from(flag.load(Ordering::Relaxed));
            }
        }
    });
    has_dropped
}

#[tokio::test(start_paused = true)]
async fn switching_off_cancels_the_backfill_empties_the_queue_and_keeps_the_fields() {
    let fixture = start().await;
    let (client, node) = (&fixture.client, fixture.run_extraction());
    client.put("/data/old", png(1, 100)).await.expect(200);
    fixture.extract(ON).await;
    node.stop().await;
    client.put("/data/queued", png(2, 100)).await.expect(200);
    let backfill = fixture.change_extraction(AGAIN).await.unwrap()[0];

    let enabled = Some(false);
    let off = fixture.change_extraction(Change { enabled, ..KEEP }).await;
    assert_eq!(off, Ok(Vec::new()));
    let job = fixture.cluster.job_until(backfill, |_| true).await;
    assert_eq!(job.state, JobState::Cancelled);
    client.put("/data/late", png(3, 100)).await.expect(200);
    fixture.queued(Queue::Extraction, 1).await;
    let _node = fixture.run_extraction();
    fixture.queued(Queue::Extraction, 0).await;
    assert_eq!(fixture.width("old").await, Some(1));
    assert_eq!(fixture.width("queued").await, None);
    let refused = fixture.change_extraction(AGAIN).await.unwrap_err();
    assert!(refused.to_string().contains("--extract on"), "{refused}");
}

#[tokio::test(start_paused = true)]
async fn encrypted_objects_have_fields_only_while_the_bucket_opts_in() {
    let fixture = start().await;
    let (client, node) = (&fixture.client, fixture.run_extraction());
    for (index, mode) in MODES.into_iter().enumerate() {
        let path = format!("/data/{index}");
        mode.put(client, &path, &png(7, 200_000)).await;
    }
    let extracted = async || {
        let mut all = Vec::new();
        for key in ["0", "1", "2", "3"] {
            all.push(fixture.width(key).await == Some(7));
        }
        all
    };
    let encrypted = |on| Change {
        encrypted: Some(on),
        ..KEEP
    };
    assert_eq!(fixture.extract(ON).await.skipped, 3);
    assert_eq!(extracted().await, [true, false, false, false]);
    assert_eq!(fixture.extract(encrypted(true)).await.skipped, 1);
    assert_eq!(extracted().await, [true, true, true, false]);
    node.stop().await;
    let removal = fixture.change_extraction(encrypted(false)).await.unwrap()[0];
    let (documents, env) = (fixture.cluster.gateway.view().documents(), Env::real());
    let cancelled = jobs::control(
        &*fixture.cluster.metadata,
        &env,
        &documents,
        removal,
        Control::Cancel,
    );
    cancelled.await.unwrap();
    let _node = fixture.run_extraction();
    assert_eq!(fixture.extract(encrypted(false)).await.objects, 2);
    assert_eq!(extracted().await, [true, false, false, false]);

    let copy = Mode::Plain.source(call("PUT", "/data/0"), "/data/0");
    client.send(Mode::S3.create(copy)).await.expect(200);
    fixture.queued(Queue::Extraction, 0).await;
    assert_eq!(fixture.fields("0").await, None);
}

#[tokio::test(start_paused = true)]
async fn a_request_that_races_with_the_result_succeeds_and_the_fields_fit_the_bytes() {
    let xml = "<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>";
    let tagging = call("PUT", "/data/key").query("tagging", "").body(xml);
    let copy = Mode::Plain.source(call("PUT", "/data/key"), "/data/key");
    let copy = copy.header("x-amz-tagging-directive", "REPLACE");
    let races = [
        (call("PUT", "/data/key").body(png(2, 100)), 2, 0),
        (tagging, 1, 1),
        (copy.header("x-amz-tagging", "a=b"), 1, 1),
    ];
    let races = races.map(async |(request, width, tags)| {
        let fixture = start().await;
        fixture.change_extraction(ON).await.unwrap();
        let put = fixture.client.put("/data/key", png(1, 100));
        put.await.expect(200);
        let barrier = Arc::new(Barrier::new(2));
        let held = Turn::Held(Arc::clone(&barrier));
        fixture.cluster.metadata.next([held]);
        let _node = fixture.run_extraction();
        barrier.wait().await;
        fixture.client.send(request).await.expect(200);
        barrier.wait().await;
        fixture.queued(Queue::Extraction, 0).await;
        assert_eq!(fixture.width("key").await, Some(width));
        assert_eq!(fixture.record("key").await.attributes.tags.len(), tags);
    });
    futures::future::join_all(races).await;
}

#[tokio::test(start_paused = true)]
async fn a_migrated_object_is_read_in_place_and_an_outage_delays_no_other() {
    let fixture = start().await;
    let (client, _node) = (&fixture.client, fixture.run_extraction());
    client.put("/data/cold", png(1, 900_000)).await.expect(200);
    fixture.run(MoveAction::Migrate, COLD).await;
    client.put("/data/warm", png(2, 100)).await.expect(200);
    let before = fixture.record("cold").await;
    // Retries are then due after 100 ms instead of 30 s.
    let day = jobs::set_day(Duration::from_secs(288));
    fixture.cluster.edit(Vec::from_iter(day)).await;

    let outage = async || {
        let job = fixture.extract(ON).await;
        assert_eq!((job.objects, job.failed), (1, 1), "{job:#?}");
        assert_eq!(fixture.width("warm").await, Some(2));
        assert_eq!(fixture.fields("cold").await, None);
        fixture.queued(Queue::ExtractionRetries, 1).await;
        let retries = JobSpec::Queue(Queue::ExtractionRetries).standing_id();
        let is_failing = |job: &JobReport| {
            fixture.tick();
            job.backlog.unwrap().failing == 1
        };
        fixture
            .cluster
            .job_until(retries.unwrap(), is_failing)
            .await;
    };
    fixture.unmounted(COLD, outage).await;
    until("the retry succeeds", async || {
        fixture.tick();
        fixture.width("cold").await == Some(1)
    })
    .await;
    fixture.queued(Queue::ExtractionRetries, 0).await;
    let after = fixture.record("cold").await;
    assert!(!after.is_local());
    assert_eq!(after.residency(), before.residency());

    fixture.run(MoveAction::Recall, COLD).await;
    fixture.run(MoveAction::Migrate, COLD).await;
    assert_eq!(fixture.width("cold").await, Some(1));
    assert_eq!(fixture.width("warm").await, Some(2));
    let manifests = fixture.manifests(COLD);
    assert_eq!(manifests.len(), 2);
    assert!(!format!("{manifests:?}").contains("image.width"));
}

#[tokio::test(start_paused = true)]
async fn a_write_that_is_in_flight_during_the_whole_backfill_is_extracted() {
    let fixture = start().await;
    let (_node, barrier) = (fixture.run_extraction(), Arc::new(Barrier::new(2)));
    let held = Turn::Held(Arc::clone(&barrier));
    fixture.cluster.metadata.next([held]);
    let backfill = async {
        barrier.wait().await;
        assert_eq!(fixture.extract(ON).await.objects, 0);
        barrier.wait().await;
    };
    let (put, ()) = tokio::join!(fixture.client.put("/data/late", png(7, 100)), backfill);
    put.expect(200);
    fixture.queued(Queue::Extraction, 0).await;
    assert_eq!(fixture.width("late").await, Some(7));
}

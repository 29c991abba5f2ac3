//! A destination that fails in the middle of a transfer.

use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::error::MetadataError;
use enfilade_meta::testing::{Turn, until};
use tokio::sync::Barrier;

use super::sites;
use crate::encryption::fixture::{Mode, Upload, noise};

const PART: usize = 5 << 20;

#[tokio::test(start_paused = true)]
async fn an_outage_at_any_part_or_at_the_completion_does_not_restart_the_upload() {
    // The destination's writes are the creation, two parts and the completion.
    for (passed, mode) in [(1, Mode::Plain), (2, Mode::S3), (3, Mode::Plain)] {
        let ((here, there), body) = (sites([false; 2]).await, noise(PART + 100_000, 1));
        here.replicate("").await;
        let pass = Turn::Held(Arc::new(Barrier::new(1)));
        let fail = Turn::Fail(MetadataError::Unavailable("no leader".to_owned()));
        // One more failure than a request has attempts.
        let turns = [vec![pass; passed], vec![fail; 5]];
        there.cluster.metadata.next(turns.concat());
        let mut upload = Upload::create(&here.client, mode, here.call("POST", "key")).await;
        for (number, part) in (1..).zip(body.chunks(PART)) {
            let add = upload.add(number, |call| call.body(body.slice_ref(part)));
            add.await;
        }
        upload.complete().await;
        assert_eq!(here.drain().await.failed, 0);
        assert!(there.client.send(there.call("GET", "key")).await.body == body);
        let writes = there.cluster.metadata.writes();
        let writes: Vec<_> = writes.iter().map(|it| format!("{:?}", it.op)).collect();
        let count = |op: &str| writes.iter().filter(|it| it.contains(op)).count();
        let counts = ["CreateUpload", "PutPart"].map(count);
        assert_eq!(counts, [1, if passed < 3 { 7 } else { 2 }], "{passed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_crash_repeats_no_part_that_has_arrived() {
    let ((here, there), body) = (sites([false; 2]).await, noise(PART + 100_000, 1));
    here.replicate("").await;
    let pass = Turn::Held(Arc::new(Barrier::new(1)));
    let fail = Turn::Fail(MetadataError::Unavailable("no leader".to_owned()));
    there
        .cluster
        .metadata
        .next([vec![pass; 3], vec![fail; 4]].concat());
    let mut upload = Upload::create(&here.client, Mode::Plain, here.call("POST", "key")).await;
    for (number, part) in (1..).zip(body.chunks(PART)) {
        let add = upload.add(number, |call| call.body(body.slice_ref(part)));
        add.await;
    }
    upload.complete().await;
    let count = |op: &str| {
        let writes = there.cluster.metadata.writes();
        writes
            .iter()
            .filter(|it| format!("{:?}", it.op).contains(op))
            .count()
    };
    here.cluster.run_jobs();
    until("the completion fails", async || count("CompleteUpload") > 0).await;
    here.cluster.kill_jobs();
    here.cluster.metadata.advance(Duration::from_secs(20));
    assert_eq!(here.drain().await.failed, 0);
    assert!(there.client.send(there.call("GET", "key")).await.body == body);
    assert_eq!(["CreateUpload", "PutPart"].map(count), [1, 2]);
}

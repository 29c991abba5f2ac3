//! Members that fail, hang, move or lie.

use std::time::{Duration, Instant};

use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::command::{Conditions, KeyOp, WriteRequest};
use enfilade_meta::api::heartbeat::{DriveHeartbeat, Heartbeat};
use enfilade_meta::api::record::{Content, Extent, Place};
use enfilade_meta::api::root::RootCommand;
use enfilade_meta::testing::eventually;
use enfilade_placement::{EnclosureId, EnclosureState, Epoch, RequestId, VolumeState};
use enfilade_storage_node::api::error::ShardError;
use futures::{FutureExt, StreamExt};

use super::{Cluster, content, noise, pieces, profile};
use crate::path::settings::PathSettings;
use crate::path::types::{ReadError, STORAGE_FULL, WriteError};

/// Hedges a read that hangs before its deadline, but not one that a busy machine delays.
fn hedge_late(settings: &mut PathSettings) {
    let delay = settings.read_deadline / 2;
    (settings.hedge_start, settings.hedge_min, settings.hedge_max) = (delay, delay, delay);
}

#[tokio::test(start_paused = true)]
async fn a_member_that_fails_ends_the_extent_and_its_volume_is_suspended() {
    // Only the first failure is reported, so a busy machine must not cause one.
    let patient = |s: &mut PathSettings| {
        s.append_deadline = Duration::from_secs(3600);
        s.append_deadline_min = s.append_deadline;
    };
    let cluster = Cluster::bare(profile("4+2"), 12, patient).await;
    let failing = cluster.open(6, &[]).await;
    cluster.view.refresh().await.unwrap();
    let bytes = noise(1_000_000, 2);
    let (resume, resumed) = tokio::sync::oneshot::channel();
    let rest = pieces(&bytes[100_000..], 50_000);
    let rest = resumed.map(|_| rest).flatten_stream();
    let body = pieces(&bytes[..100_000], 50_000).chain(rest).boxed();
    let fail = async {
        eventually(async || cluster.path.metrics().appended_bytes.get() > 0).await;
        // It fails with several runs in flight, and is in no other volume.
        cluster.nodes.at(12).stop_after_appends(2);
        for first in 0..6 {
            cluster.open(first, &[]).await;
        }
        cluster.view.refresh().await.unwrap();
        resume.send(()).unwrap();
    };
    let (written, ()) = tokio::join!(cluster.path.write(cluster.body("key", body)), fail);
    let written = written.unwrap();
    let Place::Striped { extents, .. } = &written.blob.place else {
        panic!("inline")
    };
    let [first, second] = &extents[..] else {
        panic!("{extents:?}")
    };
    assert_eq!((first.volume, first.first_stripe), (failing.id, 0));
    assert_ne!(second.volume, failing.id);
    assert_eq!(second.first_stripe, first.stripes);
    let stripes = u64::from(first.stripes + second.stripes);
    assert_eq!(stripes, cluster.profile.stripes(bytes.len() as u64));
    let state = || cluster.view.root().volumes[&failing.id].state;
    eventually(async || state() == VolumeState::Suspended).await;
    assert_eq!(
        cluster.read(&content(&written), 0..u64::MAX).await.unwrap(),
        bytes
    );
}

#[tokio::test(start_paused = true)]
async fn a_write_moves_on_until_it_finds_the_one_volume_without_a_failing_member() {
    let cluster = Cluster::start(profile("4+2"), 12, |_| {}).await;
    for enclosure in 7..=12 {
        cluster.nodes.at(enclosure).stop_after_appends(3);
    }
    let bytes = noise(1_000_000, 2);
    let written = cluster.write(&bytes, 50_000).await.unwrap();
    let Place::Striped { extents, .. } = &written.blob.place else {
        panic!("inline")
    };
    let mut next = 0;
    for extent in extents {
        assert_eq!(extent.first_stripe, next);
        next += extent.stripes;
    }
    assert_eq!(u64::from(next), cluster.profile.stripes(bytes.len() as u64));
    let last = cluster
        .view
        .volume(extents.last().unwrap().volume)
        .await
        .unwrap()
        .unwrap();
    assert!((0..6).all(|member| cluster.enclosure(&last, member) <= 6));
    for enclosure in 7..=12 {
        cluster.nodes.at(enclosure).stop_after_appends(u32::MAX);
        cluster.nodes.at(enclosure).start();
    }
    assert_eq!(
        cluster.read(&content(&written), 0..u64::MAX).await.unwrap(),
        bytes
    );
}

#[tokio::test(start_paused = true)]
async fn a_member_that_is_late_does_not_hold_a_write_for_long() {
    let change = |s: &mut crate::path::settings::PathSettings| {
        // The healthy members must meet the deadline on a busy machine.
        s.append_deadline = Duration::from_secs(2);
        s.shun_time = Duration::from_secs(3600);
    };
    let cluster = Cluster::start(profile("2+1"), 6, change).await;
    for enclosure in 4..=6 {
        cluster.nodes.at(enclosure).delay(Duration::from_secs(60));
    }
    let bytes = noise(200_000, 2);
    let written = cluster.write(&bytes, 50_000).await.unwrap();
    assert_eq!(
        cluster.read(&content(&written), 0..u64::MAX).await.unwrap(),
        bytes
    );
}

/// PROTOCOLS 14.
#[tokio::test(start_paused = true)]
async fn a_late_append_moves_on_once_its_volume_is_suspended_and_has_a_substitute() {
    let change = |s: &mut PathSettings| {
        s.append_deadline = Duration::from_secs(3600);
        s.append_deadline_min = Duration::from_millis(40);
    };
    let cluster = Cluster::bare(profile("2+1"), 6, change).await;
    let frozen = cluster.open(0, &[]).await;
    cluster.view.refresh().await.unwrap();
    // Earlier timeouts have raised the deadline.
    (cluster.path.inner.appends).observe(Duration::from_secs(36_000));
    cluster.nodes.at(1).delay(Duration::from_secs(7200));
    let bytes = noise(200_000, 2);
    let replace = async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        let suspend = RootCommand::SuspendVolume {
            volume: frozen.id,
            epoch: frozen.epoch,
        };
        cluster.root(suspend).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
        assert_eq!(cluster.path.metrics().extents_ended.get(), 0);
        cluster.open(3, &[]).await
    };
    let write = tokio::time::timeout(Duration::from_secs(60), cluster.write(&bytes, 50_000));
    let (written, substitute) = tokio::join!(write, replace);
    let written = written.expect("the append waits for its deadline").unwrap();
    assert_eq!(cluster.volume_of(&written.blob).await.id, substitute.id);
}

#[tokio::test(start_paused = true)]
async fn a_busy_member_is_waited_for() {
    let cluster = Cluster::start(profile("2+1"), 3, |_| {}).await;
    cluster.nodes.at(2).refuse(Some(ShardError::Busy));
    let bytes = noise(100_000, 1);
    let relief = async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        cluster.nodes.at(2).refuse(None);
    };
    let (written, ()) = tokio::join!(cluster.write(&bytes, 50_000), relief);
    assert_eq!(
        cluster
            .read(&content(&written.unwrap()), 0..u64::MAX)
            .await
            .unwrap(),
        bytes
    );
    let open = |v: &enfilade_placement::Volume| v.state == VolumeState::Open;
    assert!(
        cluster
            .view
            .refresh()
            .await
            .unwrap()
            .volumes
            .values()
            .all(open)
    );
}

#[tokio::test(start_paused = true)]
async fn a_volume_that_the_nodes_have_closed_is_left_without_a_report() {
    let cluster = Cluster::start(profile("2+1"), 6, |_| {}).await;
    for enclosure in 4..=6 {
        let (volume, current) = (enfilade_placement::VolumeId::new(1), Epoch::new(2));
        let stale = ShardError::StaleEpoch { volume, current };
        cluster.nodes.at(enclosure).refuse(Some(stale));
    }
    let bytes = noise(100_000, 1);
    let written = cluster.write(&bytes, 50_000).await.unwrap();
    assert_eq!(
        cluster.read(&content(&written), 0..u64::MAX).await.unwrap(),
        bytes
    );
    let open = |v: &enfilade_placement::Volume| v.state == VolumeState::Open;
    assert!(
        cluster
            .view
            .refresh()
            .await
            .unwrap()
            .volumes
            .values()
            .all(open)
    );
}

#[tokio::test(start_paused = true)]
async fn without_a_usable_volume_a_write_is_refused_and_with_one_it_goes_on() {
    let change =
        |s: &mut crate::path::settings::PathSettings| s.volume_wait = Duration::from_millis(50);
    let cluster = Cluster::bare(profile("2+1"), 3, change).await;
    let bytes = noise(100_000, 1);
    let error = cluster.write(&bytes, 50_000).await.unwrap_err();
    assert!(matches!(error, WriteError::NoVolume(_)), "{error}");
    eventually(async || cluster.path.inner.write_budget.used() == 0).await;
    assert_eq!(cluster.metadata.writes().len(), 0);

    let cluster = Cluster::bare(profile("2+1"), 3, |_| {}).await;
    let opened = async {
        tokio::time::sleep(Duration::from_millis(20)).await;
        cluster.open(0, &[]).await
    };
    let (written, _) = tokio::join!(cluster.write(&bytes, 50_000), opened);
    assert_eq!(
        cluster
            .read(&content(&written.unwrap()), 0..u64::MAX)
            .await
            .unwrap(),
        bytes
    );
}

/// PROTOCOLS 14.
#[tokio::test(start_paused = true)]
async fn a_gateway_that_reaches_no_node_leaves_volumes_for_the_others() {
    let change = |s: &mut PathSettings| {
        s.volume_wait = Duration::from_millis(50);
        s.shun_time = Duration::from_secs(3600);
    };
    let cluster = Cluster::start(profile("2+1"), 12, change).await;
    (1..=12).for_each(|enclosure| cluster.nodes.at(enclosure).stop());
    let error = cluster.write(&noise(100_000, 1), 50_000).await.unwrap_err();
    assert!(matches!(error, WriteError::NoVolume(_)), "{error}");
    assert!(cluster.path.metrics().extents_ended.get() > 1);
    let suspended = || {
        let root = cluster.view.root();
        let states = root.volumes.values().map(|volume| volume.state);
        states
            .filter(|state| *state == VolumeState::Suspended)
            .count()
    };
    eventually(async || suspended() > 0).await;
    cluster.view.refresh().await.unwrap();
    assert_eq!(suspended(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_write_outlasts_an_election_in_which_every_volume_fails() {
    let change = |s: &mut PathSettings| {
        s.volume_wait = Duration::from_secs(240);
        s.shun_time = Duration::from_millis(1);
    };
    let cluster = Cluster::start(profile("2+1"), 3, change).await;
    cluster.metadata.set_silent(true);
    cluster.nodes.at(1).stop();
    let recover = async {
        eventually(async || cluster.path.metrics().extents_ended.get() > 30).await;
        cluster.nodes.at(1).start();
        std::future::pending().await
    };
    let bytes = noise(100_000, 1);
    let written = tokio::select! {
        written = cluster.write(&bytes, 50_000) => written.unwrap(),
        () = recover => unreachable!(),
    };
    cluster.metadata.set_silent(false);
    let read = cluster.read(&content(&written), 0..u64::MAX).await;
    assert_eq!(read.unwrap(), bytes);
}

/// Reports how full the drive of every enclosure is, in percent.
pub(super) async fn report_fill(cluster: &Cluster, percents: &[u64]) {
    let root = cluster.view.root();
    for (drive, percent) in root.topology.drives.values().zip(percents) {
        let used = drive.capacity / 100 * percent;
        let beat = Heartbeat {
            cluster: root.cluster,
            incarnation: root.incarnation,
            enclosure: drive.enclosure,
            drives: vec![DriveHeartbeat::new(
                drive.id,
                drive.state,
                drive.capacity,
                used,
            )],
            shards: Vec::new(),
            leaves: false,
        };
        cluster.metadata.heartbeat(beat).await.unwrap();
    }
}

/// PROTOCOLS 15.
#[tokio::test(start_paused = true)]
async fn drives_without_room_make_a_cluster_full_before_they_report_it() {
    let patient = |s: &mut PathSettings| {
        s.volume_wait = Duration::from_secs(3600);
        s.shun_time = s.volume_wait;
    };
    let cluster = Cluster::start(profile("2+1"), 4, patient).await;
    report_fill(&cluster, &[91; 4]).await;
    let bytes = noise(100_000, 1);
    cluster.nodes.at(1).refuse(Some(ShardError::Full));
    for _ in 0..4 {
        cluster.write(&bytes, 50_000).await.unwrap();
    }
    cluster.nodes.at(2).refuse(Some(ShardError::Full));
    let write = tokio::time::timeout(Duration::from_secs(60), cluster.write(&bytes, 50_000));
    let error = write.await.expect("it does not wait").unwrap_err();
    assert!(
        matches!(&error, WriteError::NoVolume(why) if why == STORAGE_FULL),
        "{error}"
    );
    let root = cluster.view.refresh().await.unwrap();
    let mut states = root.volumes.values().map(|volume| volume.state);
    assert!(states.all(|state| state == VolumeState::Open));
}

/// PROTOCOLS 15.
#[tokio::test(start_paused = true)]
async fn a_full_cluster_refuses_a_write_without_waiting_and_accepts_it_when_space_is_back() {
    let patient = |s: &mut PathSettings| s.volume_wait = Duration::from_secs(3600);
    let cluster = Cluster::bare(profile("2+1"), 4, patient).await;
    // No drive is in the state `full`, but only two can take a new volume.
    report_fill(&cluster, &[91, 91, 10, 10]).await;
    let mut unread = cluster.body("key", futures::stream::pending().boxed());
    unread.len = Some(100_000);
    let bytes = noise(100_000, 1);
    let without_length = cluster.body("key", pieces(&bytes, 50_000));
    for body in [unread, without_length] {
        let error = cluster.path.write(body).await.unwrap_err();
        assert!(
            matches!(&error, WriteError::NoVolume(why) if why == STORAGE_FULL),
            "{error}"
        );
    }
    let inline = cluster.write(&bytes[..100], 100).await.unwrap();
    assert_eq!(inline.blob.place, Place::Inline);

    cluster.open(0, &[]).await;
    cluster.view.refresh().await.unwrap();
    cluster.write(&bytes, 50_000).await.unwrap();
}

/// PROTOCOLS 15.
#[tokio::test(start_paused = true)]
async fn a_cluster_is_not_full_while_a_drive_with_space_is_only_down() {
    let impatient = |s: &mut PathSettings| s.volume_wait = Duration::from_millis(50);
    let cluster = Cluster::bare(profile("2+1"), 4, impatient).await;
    report_fill(&cluster, &[91, 10, 10, 10]).await;
    let (id, state) = (EnclosureId::new(4), EnclosureState::Down);
    cluster.root(RootCommand::SetEnclosure { id, state }).await;
    cluster.view.refresh().await.unwrap();
    let error = cluster.write(&noise(100_000, 1), 50_000).await.unwrap_err();
    assert!(
        matches!(&error, WriteError::NoVolume(why) if why != STORAGE_FULL),
        "{error}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_volume_with_vacant_members_takes_writes_down_to_k_and_one() {
    for vacant in [vec![0], vec![4], vec![2, 5], vec![0, 1]] {
        let cluster = Cluster::bare(profile("4+3"), 7, |s| s.inline_limit = 100).await;
        cluster.open(0, &vacant).await;
        cluster.view.refresh().await.unwrap();
        for len in [3_000, 90_000] {
            let bytes = noise(len, 1);
            let written = cluster.write(&bytes, 50_000).await.unwrap();
            assert_eq!(
                cluster.read(&content(&written), 0..u64::MAX).await.unwrap(),
                bytes
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_member_is_replaced_by_parity() {
    let change = |s: &mut crate::path::settings::PathSettings| {
        s.hedge_start = Duration::from_millis(20);
        s.hedge_min = Duration::from_millis(20);
        s.inline_limit = 100;
    };
    let cluster = Cluster::start(profile("4+2"), 6, change).await;
    for (len, slow) in [(200_000, vec![0, 3]), (3_000, vec![])] {
        let bytes = noise(len, 1);
        let written = cluster.write(&bytes, 50_000).await.unwrap();
        let volume = cluster.volume_of(&written.blob).await;
        let shape = cluster.path.shape_of(&written.blob).unwrap();
        let slow = if slow.is_empty() {
            vec![shape.short_index()]
        } else {
            slow
        };
        for member in &slow {
            let node = cluster.nodes.at(cluster.enclosure(&volume, *member));
            node.delay(Duration::from_secs(60));
        }
        let began = Instant::now();
        assert_eq!(
            cluster.read(&content(&written), 0..u64::MAX).await.unwrap(),
            bytes
        );
        assert!(
            began.elapsed() < Duration::from_secs(50),
            "{:?}",
            began.elapsed()
        );
        assert!(cluster.path.metrics().hedges.get() > 0);
        (1..=6).for_each(|enclosure| cluster.nodes.at(enclosure).delay(Duration::ZERO));
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_that_is_known_to_be_down_is_not_asked() {
    let cluster = Cluster::start(profile("2+1"), 3, hedge_late).await;
    let bytes = noise(100_000, 1);
    let written = cluster.write(&bytes, 50_000).await.unwrap();
    // It would answer, but too late to be waited for.
    cluster.nodes.at(1).delay(Duration::from_secs(60));
    let (id, state) = (EnclosureId::new(1), EnclosureState::Down);
    cluster.root(RootCommand::SetEnclosure { id, state }).await;
    cluster.view.refresh().await.unwrap();
    assert_eq!(
        cluster.read(&content(&written), 0..u64::MAX).await.unwrap(),
        bytes
    );
    assert_eq!(cluster.path.metrics().hedges.get(), 0);
    assert_eq!(cluster.path.metrics().faults.get(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_refusal_by_epoch_is_an_erasure_when_asking_again_does_not_help() {
    let cluster = Cluster::start(profile("2+1"), 3, |_| {}).await;
    let bytes = noise(100_000, 1);
    let written = cluster.write(&bytes, 50_000).await.unwrap();
    let volume = cluster.volume_of(&written.blob).await;
    for error in [
        ShardError::StaleEpoch {
            volume: volume.id,
            current: Epoch::new(9),
        },
        ShardError::NotHere(enfilade_placement::Generation::new(4)),
        ShardError::Busy,
    ] {
        cluster.nodes.at(2).refuse(Some(error));
        assert_eq!(
            cluster.read(&content(&written), 0..u64::MAX).await.unwrap(),
            bytes
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_shard_that_moved_is_read_where_it_is_now() {
    let cluster = Cluster::bare(profile("2+1"), 4, hedge_late).await;
    let opened = cluster.open(0, &[]).await;
    cluster.view.refresh().await.unwrap();
    let bytes = noise(100_000, 1);
    let written = cluster.write(&bytes, 50_000).await.unwrap();
    cluster
        .root(RootCommand::SealVolume {
            volume: opened.id,
            epoch: opened.epoch,
        })
        .await;
    let (volume, epoch) = (opened.id, opened.epoch.next());
    cluster
        .root(RootCommand::VolumeFenced {
            volume,
            epoch,
            member: 0,
            bytes: 1,
        })
        .await;
    cluster.view.refresh().await.unwrap();
    let sealed = cluster.view.volume(volume).await.unwrap().unwrap();
    // The second shard goes to the fourth enclosure, and the second knows that.
    let mut moved = (*sealed).clone();
    moved.epoch = epoch.next();
    moved.members[1] = cluster.nodes.topology().drives.keys().copied().nth(3);
    cluster.copy_shard(&sealed, &moved, 1, &written.blob).await;
    let current = moved.epoch;
    cluster.report_moved(moved);
    cluster
        .nodes
        .at(2)
        .refuse(Some(ShardError::StaleEpoch { volume, current }));
    assert_eq!(
        cluster.read(&content(&written), 0..u64::MAX).await.unwrap(),
        bytes
    );
    assert_eq!(cluster.path.metrics().degraded_stripes.get(), 0);
    assert_eq!(cluster.path.metrics().faults.get(), 0);
}

#[tokio::test(start_paused = true)]
async fn more_than_m_absent_is_lost_while_a_record_names_it_and_gone_after() {
    let cluster = Cluster::start(profile("4+2"), 6, |_| {}).await;
    let written = cluster.write(&noise(100_000, 1), 50_000).await.unwrap();
    let content = cluster.commit("key", &written).await;
    (1..=3).for_each(|enclosure| cluster.nodes.at(enclosure).stop());
    let error = cluster.read(&content, 0..u64::MAX).await.unwrap_err();
    let ReadError::Lost {
        blob,
        stripe: 0,
        present: 3,
        needed: 4,
    } = error
    else {
        panic!("{error}")
    };
    assert_eq!(blob, written.blob.id);
    delete(&cluster).await;
    let error = cluster.read(&content, 0..u64::MAX).await.unwrap_err();
    assert!(
        matches!(error, ReadError::Gone(id) if id == written.blob.id),
        "{error}"
    );
}

async fn delete(cluster: &Cluster) {
    let op = KeyOp::Delete {
        version: None,
        conditions: Conditions::default(),
        modified_ms: 0,
    };
    let (bucket, key) = (cluster.key("key").bucket, "key".to_owned());
    let request = WriteRequest {
        request: RequestId::new(99),
        bucket,
        revision: 1,
        key,
        op,
    };
    cluster.metadata.write(request).await.unwrap().unwrap();
}

/// PROTOCOLS 20.
#[tokio::test(start_paused = true)]
async fn the_oldest_read_is_told_and_one_that_loses_its_blob_breaks_off() {
    let told_often = |s: &mut PathSettings| s.reads_told = Duration::from_millis(5);
    let cluster = Cluster::start(profile("4+2"), 6, told_often).await;
    let len = 1_000_000;
    let written = cluster.write(&noise(len, 1), 50_000).await.unwrap();
    let content = cluster.commit("key", &written).await;
    let said = || cluster.metadata.last_beat();
    eventually(async || said().is_some_and(|beat| beat.oldest_read.is_none())).await;
    let key = cluster.key("key");
    let mut stream = cluster.path.read(key, content, 0..u64::MAX).await.unwrap();
    let mut came = stream.next().await.unwrap().unwrap().len();
    eventually(async || said().is_some_and(|beat| beat.oldest_read.is_some())).await;
    // It was deleted, and its garbage waited as long as it could.
    delete(&cluster).await;
    (1..=3).for_each(|enclosure| cluster.nodes.at(enclosure).stop());
    let error = loop {
        match stream.next().await.expect("it must not seem to be whole") {
            Ok(chunk) => came += chunk.len(),
            Err(error) => break error,
        }
    };
    assert!(
        matches!(error, ReadError::Gone(id) if id == written.blob.id) && came < len,
        "{error}"
    );
    drop(stream);
    eventually(async || said().is_some_and(|beat| beat.oldest_read.is_none())).await;
}

/// PROTOCOLS 20.
#[tokio::test(start_paused = true)]
async fn an_object_of_many_extents_is_read_to_its_end_though_it_was_deleted() {
    let cluster = Cluster::start(profile("4+2"), 6, |_| {}).await;
    let bytes = noise(1_200_000, 1);
    let mut written = cluster.write(&bytes, 50_000).await.unwrap();
    let Place::Striped { extents, .. } = &mut written.blob.place else {
        panic!("inline");
    };
    // As after many changes of volume: more than a record holds.
    let single = |extent: &Extent| {
        let (volume, stripes, first) = (extent.volume, 1, extent.first_stripe);
        let stripes_of = first..first + extent.stripes;
        stripes_of.map(move |first_stripe| Extent {
            volume,
            first_stripe,
            stripes,
        })
    };
    *extents = extents.iter().flat_map(single).collect();
    let content = cluster.commit("key", &written).await;
    assert!(matches!(content.content, Content::Rows { .. }));
    delete(&cluster).await;
    let read = cluster.read(&content, 0..u64::MAX).await;
    assert!(read.unwrap() == bytes);
}

#[tokio::test(start_paused = true)]
async fn members_that_just_failed_are_asked_when_there_is_no_other_way() {
    let cluster = Cluster::start(profile("4+2"), 6, |_| {}).await;
    let bytes = noise(100_000, 1);
    let written = cluster.write(&bytes, 50_000).await.unwrap();
    let content = cluster.commit("key", &written).await;
    for round in [1, 4] {
        (round..round + 3).for_each(|enclosure| cluster.nodes.at(enclosure).stop());
        let error = cluster.read(&content, 0..u64::MAX).await.unwrap_err();
        assert!(matches!(error, ReadError::Lost { .. }), "{error}");
        (round..round + 3).for_each(|enclosure| cluster.nodes.at(enclosure).start());
        assert_eq!(cluster.read(&content, 0..u64::MAX).await.unwrap(), bytes);
    }
}

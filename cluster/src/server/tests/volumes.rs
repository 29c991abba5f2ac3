//! What the root leader does by itself: opens volumes, suspends them, ends deletions.

use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::class::{Class, Pool};
use enfilade_meta::api::command::{Conditions, GroupTime, KeyOp, NewObject, WriteRequest};
use enfilade_meta::api::garbage::GarbageQuery;
use enfilade_meta::api::heartbeat::{DriveHeartbeat, Heartbeat};
use enfilade_meta::api::record::{Attributes, Blob, Extent, Layout, Place};
use enfilade_meta::api::root::{Addresses, RootCommand, RootEnvelope, RootReply, RootView};
use enfilade_meta::client::{InProcess, in_process};
use enfilade_meta::root::DEADLINE_MS;
use enfilade_meta::testing::{check, eventually, until};
use enfilade_placement::{
    BlobId, ChainId, DriveId, DriveState, EnclosureId, EnclosureState, Generation, PoolId, Profile,
    RequestId, Volume, VolumeState,
};

use super::harness::{Cluster, FIRST, bucket, delete};

const CAPACITY: u64 = 1 << 40;

fn drive(enclosure: u32) -> DriveId {
    DriveId::new(u128::from(enclosure))
}

/// Enters enclosures with one drive each.
async fn enter(client: &InProcess, enclosures: u32) {
    for number in 1..=enclosures {
        let enclosure = EnclosureId::new(number);
        let (chain, addresses) = (ChainId::new(1), Addresses::default());
        let join = RootCommand::JoinEnclosure {
            id: Some(enclosure),
            chain,
            addresses,
        };
        let request = |kind: u128| RequestId::new(u128::from(number) << 8 | kind);
        let joined = client.root(request(1), join).await.unwrap();
        assert_eq!(joined, Ok(RootReply::Enclosure(enclosure)));
        let attach = RootCommand::AttachDrive {
            drive: drive(number),
            enclosure,
            slot: 0,
            capacity: CAPACITY,
            generation: Generation::new(0),
        };
        client.root(request(2), attach).await.unwrap().unwrap();
    }
}

async fn beat(client: &InProcess, view: &RootView, enclosure: u32, state: DriveState) {
    let drives = vec![DriveHeartbeat::new(drive(enclosure), state, CAPACITY, 0)];
    let beat = Heartbeat {
        cluster: view.cluster,
        incarnation: view.incarnation,
        enclosure: EnclosureId::new(enclosure),
        drives,
        shards: Vec::new(),
        leaves: false,
    };
    client.heartbeat(beat).await.unwrap();
}

/// Waits until the view is as wanted.
async fn until_view(client: &InProcess, wanted: impl Fn(&RootView) -> bool) -> RootView {
    let view = async || client.watch(0, Duration::ZERO).await.unwrap();
    until("the view is as wanted", async || {
        check(view().await, &wanted)
    })
    .await
}

fn count(view: &RootView, state: VolumeState) -> usize {
    view.volumes
        .values()
        .filter(|volume| volume.state == state)
        .count()
}

#[tokio::test(start_paused = true)]
async fn volumes_are_opened_and_replaced_when_a_drive_fails() {
    let cluster = Cluster::start_tuned(1, |settings| {
        settings.keeper.volumes = Duration::from_millis(50);
    })
    .await;
    let client = Arc::new(in_process::client(cluster.service(1)));
    enter(&client, 7).await;
    let view = client.watch(0, Duration::ZERO).await.unwrap();
    let beats = async |failed| loop {
        for enclosure in 1..=7 {
            let state = match failed == Some(drive(enclosure)) {
                true => DriveState::Failing,
                false => DriveState::Healthy,
            };
            beat(&client, &view, enclosure, state).await;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    let view = tokio::select! {
        view = until_view(&client, |view| count(view, VolumeState::Open) == 2) => view,
        never = beats(None) => never,
    };
    let volume = view.volumes.values().next().unwrap();
    let failed = volume.members[0].unwrap();
    let hit: Vec<_> = view
        .volumes
        .values()
        .filter(|v| v.member_of(failed).is_some())
        .collect();
    let replaced = until_view(&client, |view| {
        hit.iter()
            .all(|volume| view.volumes[&volume.id].state == VolumeState::Sealing)
            && count(view, VolumeState::Open) == 2
    });
    let view = tokio::select! {
        view = replaced => view,
        never = beats(Some(failed)) => never,
    };
    assert_eq!(view.topology.drives[&failed].state, DriveState::Failing);
    let open = view
        .volumes
        .values()
        .filter(|volume| volume.state == VolumeState::Open);
    assert!(
        open.into_iter()
            .all(|volume| volume.member_of(failed).is_none())
    );
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_deletion_that_nobody_ended_is_ended_by_the_root_leader() {
    let cluster = Cluster::start_tuned(1, |settings| {
        settings.keeper.deletion_max = Duration::from_millis(100);
    })
    .await;
    let client = in_process::client(cluster.service(1));
    bucket(&client, "bucket").await;
    let command = RootCommand::BeginDeleteBucket {
        name: "bucket".to_owned(),
    };
    let (request, deadline) = (RequestId::new(77), GroupTime(DEADLINE_MS));
    let begin = RootEnvelope {
        request,
        deadline,
        command,
    };
    cluster
        .service(1)
        .propose_root(&begin)
        .await
        .unwrap()
        .unwrap();
    until_view(&client, |view| !view.buckets.contains_key("bucket")).await;
    cluster.stop().await;
}

/// PROTOCOLS 14.
#[tokio::test(start_paused = true)]
async fn volumes_are_opened_for_a_new_class_and_sealed_when_it_is_removed() {
    let cluster = Cluster::start_tuned(1, |_| {}).await;
    let client = in_process::client(cluster.service(1));
    enter(&client, 6).await;
    let pool = Pool {
        id: PoolId::new(1),
        label: "fast".to_owned(),
        drives: [2, 4, 6].map(drive).into(),
    };
    let mut class = Class::new("FAST", Profile::new(2, 1).unwrap(), pool.id);
    let kind = class.kind();
    let is_open = |one: &Volume| one.kind() == kind && one.state == VolumeState::Open;
    let edit = async |request, edits| {
        let expected = None;
        let command = RootCommand::EditDocuments { edits, expected };
        let outcome = client.root(RequestId::new(request), command).await;
        outcome.unwrap().unwrap();
    };
    edit(0xa, vec![pool.put(), class.put()]).await;
    let view = client.watch(0, Duration::ZERO).await.unwrap();
    let beats = async {
        loop {
            for enclosure in 1..=6 {
                beat(&client, &view, enclosure, DriveState::Healthy).await;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let check = async {
        let view = until_view(&client, |view| view.volumes.values().any(is_open)).await;
        for volume in view.volumes.values().filter(|one| is_open(one)) {
            assert!(volume.present().all(|(_, id)| pool.drives.contains(&id)));
        }
        class.removed = true;
        edit(0xb, vec![class.put()]).await;
        let is_over = |one: &Volume| one.kind() != kind || one.state == VolumeState::Sealing;
        until_view(&client, |view| view.volumes.values().all(is_over)).await;
    };
    tokio::select! {
        () = beats => {}
        () = check => {}
    }
}

/// Puts an object of one stripe in a volume.
async fn put_in(client: &InProcess, volume: &Volume, key: &str) {
    let bucket = bucket(client, "bucket").await;
    let extent = Extent {
        volume: volume.id,
        first_stripe: 0,
        stripes: 1,
    };
    let place = Place::Striped {
        profile: volume.profile,
        layout: Layout::Full,
        extents: vec![extent],
    };
    let (id, len, crc64) = (BlobId::new(0x77), 100_000, 0);
    let blob = Blob {
        id,
        len,
        crc64,
        place,
    };
    let object = NewObject {
        etag: "etag".to_owned(),
        modified_ms: 1,
        attributes: Attributes::default(),
        checksum: None,
        blob,
        inline: bytes::Bytes::new(),
    };
    let conditions = Conditions::default();
    let write = WriteRequest {
        request: id.into(),
        bucket,
        revision: 1,
        key: key.to_owned(),
        op: KeyOp::Put { object, conditions },
    };
    client.write(write).await.unwrap().unwrap();
    delete(client, bucket, key).await.unwrap().unwrap();
}

/// PROTOCOLS 19 and 20.
#[tokio::test(start_paused = true)]
async fn dead_blobs_do_not_wait_for_a_volume_that_is_retired() {
    let cluster = Cluster::start_tuned(1, |settings| {
        settings.keeper.volumes = Duration::from_secs(3600);
        settings.keeper.retired = Duration::from_millis(20);
    })
    .await;
    let client = in_process::client(cluster.service(1));
    enter(&client, 6).await;
    let request = RequestId::new;
    let open = RootCommand::OpenVolume {
        profile: Profile::new(4, 2).unwrap(),
        members: (1..=6).map(|number| Some(drive(number))).collect(),
        violation: false,
    };
    let Ok(RootReply::Volume(volume)) = client.root(request(0xa), open).await.unwrap() else {
        panic!("the volume is opened");
    };
    put_in(&client, &volume, "key").await;
    let waits = async || {
        let query = GarbageQuery {
            partition: FIRST,
            shards: vec![(volume.id, 3)],
            limit: 9,
            spare: Duration::ZERO,
        };
        client.garbage(query).await.unwrap().len()
    };
    // As when its members dropped what was in it for another reason, and asked no more.
    let (id, epoch) = (volume.id, volume.epoch.next());
    let seal = RootCommand::SealVolume {
        volume: id,
        epoch: volume.epoch,
    };
    client.root(request(0xb), seal).await.unwrap().unwrap();
    let fenced = RootCommand::VolumeFenced {
        volume: id,
        epoch,
        member: 0,
        bytes: 1,
    };
    client.root(request(0xc), fenced).await.unwrap().unwrap();
    assert_eq!(waits().await, 1, "it is its members' while there is one");
    for member in 0..6u8 {
        let emptied = RootCommand::VolumeEmptied {
            volume: id,
            epoch,
            member,
        };
        let request = request(0x10 + u128::from(member));
        client.root(request, emptied).await.unwrap().unwrap();
    }
    eventually(async || waits().await == 0).await;
    assert_eq!(
        client.volumes(&[id]).await.unwrap()[0].state,
        VolumeState::Retired
    );
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_suspended_leader_waits_for_heartbeats_before_it_judges() {
    let cluster = Cluster::start(1).await;
    let client = in_process::client(cluster.service(1));
    enter(&client, 2).await;
    let view = client.watch(0, Duration::ZERO).await.unwrap();
    let is_up = |view: &RootView, number| {
        view.topology.enclosures[&EnclosureId::new(number)].state == EnclosureState::Up
    };
    tokio::time::sleep(Duration::from_secs(1)).await;
    tokio::time::advance(Duration::from_secs(60)).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(is_up(&client.watch(0, Duration::ZERO).await.unwrap(), 1));
    beat(&client, &view, 1, DriveState::Healthy).await;
    let judged = until_view(&client, |view| !is_up(view, 2)).await;
    assert!(is_up(&judged, 1));
    cluster.stop().await;
}

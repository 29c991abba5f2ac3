//! Logs that have gone back in time (PROTOCOLS 22).

use std::io::IoSlice;

use super::returned::seal;
use super::*;
use crate::api::shape::Shape;
use crate::drive::Open;

type Written = Vec<(Blob, Vec<Vec<Bytes>>)>;

/// Writes blobs before and after a snapshot of a member's log, and returns the later ones.
async fn write_around_snapshot(ward: &Ward, member: u8) -> (Vec<u8>, Written) {
    let (old, _) = ward.write(100, 8192, Layout::Full).await;
    ward.commit(&old).await;
    let drive = &ward.stations[&(u32::from(member) + 1)].drive;
    let snapshot = drive.content(&ward.key(member).file()).unwrap();
    let mut written = Vec::new();
    for (id, len, layout) in [
        (101, 8192, Layout::Full),
        (102, 4096, Layout::Shortened),
        (103, 4096, Layout::Shortened),
    ] {
        written.push(ward.write(id, len, layout).await);
        ward.commit(&written.last().unwrap().0).await;
    }
    (snapshot, written)
}

async fn restart_with(ward: &mut Ward, member: u8, log: &[u8]) {
    let name = ward.key(member).file();
    let put_back = |drive: &MemoryDrive| {
        assert!(drive.take_away(&name));
        let file = drive.open(&name, Open::New).unwrap();
        file.write_at(0, &[IoSlice::new(log)]).unwrap();
        file.sync().unwrap();
    };
    ward.restart_after(member, put_back).await;
}

/// Looks at the index, because a read of a missing fragment must not be what reports it.
async fn until_repaired(ward: &Ward, member: u8, written: &Written) {
    let index = usize::from(member);
    for (blob, members) in written {
        if Shape::of(blob).unwrap().stores(index) {
            until("it is rebuilt", || async {
                let held = ward.engine(member).stripes(ward.key(member), blob.id).await;
                held == Ok(vec![(0, 0)])
            })
            .await;
            let read = ward.read(member, blob.id, 0).await;
            assert_eq!(read.as_ref(), Ok(&members[index][0]));
        }
    }
    ward.until_clear().await;
}

#[tokio::test(start_paused = true)]
async fn a_log_from_a_snapshot_is_repaired_whether_its_volume_is_open_or_was_sealed_since() {
    for member in [0, 3] {
        for is_sealed in [false, true] {
            let mut ward = Ward::new().await;
            let (snapshot, written) = write_around_snapshot(&ward, member).await;
            if is_sealed {
                seal(&ward).await;
            }
            restart_with(&mut ward, member, &snapshot).await;
            until_repaired(&ward, member, &written).await;
            ward.stop().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_shard_is_in_doubt_from_its_attachment_until_it_was_compared() {
    let mut ward = Ward::new().await;
    write_around_snapshot(&ward, 3).await;
    for number in 1..=3 {
        ward.nodes.remove(EnclosureId::new(number));
    }
    ward.restart(3).await;
    let doubts = || ward.stations[&4].node.doubts(&ward.engine(3));
    assert_eq!(doubts()[&Doubt::Uncompared].count, 1);
    for number in 1..=3 {
        ward.nodes.insert(&ward.stations[&number].node);
    }
    until("it is compared", || async { doubts().is_empty() }).await;
    ward.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_fence_and_a_second_restart_before_the_comparison_hide_nothing() {
    let mut ward = Ward::new().await;
    let (snapshot, written) = write_around_snapshot(&ward, 3).await;
    seal(&ward).await;
    for number in 1..=3 {
        ward.nodes.remove(EnclosureId::new(number));
    }
    restart_with(&mut ward, 3, &snapshot).await;
    until("it is fenced", || async {
        ward.engine(3).shard_stats(ward.key(3)).unwrap().fence > ward.volume.epoch
    })
    .await;
    ward.restart(3).await;
    for number in 1..=3 {
        ward.nodes.insert(&ward.stations[&number].node);
    }
    until_repaired(&ward, 3, &written).await;
    ward.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_restart_compares_no_sealed_shard_but_scrub_does() {
    let mut ward = Ward::new().await;
    let (_, written) = write_around_snapshot(&ward, 3).await;
    seal(&ward).await;
    let key = ward.key(3);
    until("it is fenced", || async {
        ward.engine(3).shard_stats(key).unwrap().fence > ward.volume.epoch
    })
    .await;
    let lost = written[0].0.id;
    ward.engine(3).delete(key, lost, Vec::new()).await.unwrap();
    ward.restart(3).await;
    let context = &ward.stations[&4].agent.context;
    assert_eq!(context.uncompared.of(DriveId::new(4)), None);
    for _ in 0..2 {
        tokio::time::advance(Settings::default().scrub_period / 2).await;
    }
    until_repaired(&ward, 3, &written).await;
    ward.stop().await;
}

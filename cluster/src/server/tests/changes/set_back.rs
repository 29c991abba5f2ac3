//! Replicas that have gone back in time (PROTOCOLS 9).

use super::*;
use crate::server::tests::harness::put;
use enfilade_meta::read::report;

const ADVICE: &str = "enfilade meta restore --latest";

/// Writes 10 keys, copies the replicas, and writes and saves 10 more. Then all replicas are
/// stopped, and those in `set_back` are replaced by their copies.
async fn rolled_back(replicas: u32, set_back: &[u32]) -> (Cluster, BucketId, Drives) {
    let (mut cluster, bucket) = start(replicas).await;
    write_all(&cluster.client(), bucket, 0..10).await;
    for id in 1..=replicas {
        cluster.kill(id).await;
        cluster.copy(id).await;
        cluster.revive(id).await;
    }
    write_all(&cluster.client(), bucket, 10..20).await;
    let written = |id| applied(&cluster, id);
    let newest = (1..=replicas).map(written).max();
    until("all have applied the writes", async || {
        (1..=replicas).map(written).min() >= newest
    })
    .await;
    let mut drives = Drives::of(&cluster);
    until("all is saved", async || drives.save(&cluster, true).await).await;
    drives.recorders.clear();
    for id in 1..=replicas {
        cluster.kill(id).await;
    }
    for id in set_back {
        cluster.restore(*id).await;
    }
    (cluster, bucket, drives)
}

fn applied(cluster: &Cluster, id: u32) -> u64 {
    let group = cluster.service(id).groups().get(PartitionId::new(1));
    group.map_or(0, |group| *group.applied().borrow())
}

async fn revive_with(cluster: &mut Cluster, drives: &Drives, ids: &[u32]) {
    for id in ids {
        cluster.backups.insert(*id, drives.backups(*id));
        cluster.revive(*id).await;
    }
}

/// Whether a write fails with the advice to restore.
async fn is_refused(cluster: &Cluster, bucket: BucketId) -> bool {
    let client = cluster.hurried_client(Duration::from_secs(3));
    let written = put(&*client, bucket, "refused", 99, bytes(99)).await;
    let error = written.map(drop).expect_err("the write is refused");
    error.to_string().contains(ADVICE)
}

#[tokio::test(start_paused = true)]
async fn an_only_replica_does_not_start_behind_its_saved_changes() {
    let (mut cluster, _, drives) = rolled_back(1, &[1]).await;
    cluster.backups.insert(1, drives.backups(1));
    for _ in 0..2 {
        let error = cluster.open(1, "").await.map(drop).unwrap_err();
        assert!(error.is_set_back() && report(&error).contains(ADVICE));
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_starts_although_its_changes_were_copied_later() {
    let (mut cluster, bucket, mut drives) = rolled_back(1, &[1]).await;
    let mark = cluster.folder(1).join(crate::server::COPIED);
    std::fs::write(&mark, "").unwrap();
    revive_with(&mut cluster, &drives, &[1]).await;
    assert!(!mark.exists());
    has_first(&cluster, bucket, 10).await;
    drives.restart(&cluster);
    until("all is saved", async || drives.save(&cluster, true).await).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn replicas_that_were_only_killed_start_at_once() {
    for ids in [&[1][..], &[1, 2, 3]] {
        let (mut cluster, bucket, drives) = rolled_back(ids.len() as u32, &[]).await;
        revive_with(&mut cluster, &drives, ids).await;
        for (_, service) in cluster.services() {
            assert!(service.groups().all().iter().all(|one| !one.is_young()));
        }
        has_first(&cluster, bucket, 20).await;
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn one_replica_of_three_catches_up_before_it_votes() {
    let (mut cluster, bucket, mut drives) = rolled_back(3, &[1]).await;
    revive_with(&mut cluster, &drives, &[1]).await;
    let group = cluster.service(1).group(PartitionId::new(1)).unwrap();
    assert!(group.is_young() && group.check_not_set_back().is_err());
    revive_with(&mut cluster, &drives, &[2, 3]).await;
    until("it has caught up", async || group.check_not_set_back()).await;
    drop(group);
    has_first(&cluster, bucket, 20).await;
    drives.restart(&cluster);
    until("all is saved", async || {
        check(drives.try_save(&cluster, true).await.ok(), |it| {
            *it == Some(true)
        })
    })
    .await;
    cluster.stop().await;
}

/// Leaves a replica without a chain that could show its rollback.
fn remove_chain(drives: &Drives, id: u32, group: PartitionId) {
    let mut chains = Chain::find(&drives.backups(id), 0).into_iter();
    let chain = chains.find(|chain| chain.group == group).unwrap();
    std::fs::remove_dir_all(chain.folder).unwrap();
}

#[tokio::test(start_paused = true)]
async fn one_group_that_has_gone_back_keeps_all_of_its_device_from_voting() {
    let (mut cluster, bucket, drives) = rolled_back(3, &[1]).await;
    remove_chain(&drives, 1, PartitionId::ROOT);
    let root = |cluster: &Cluster| cluster.service(1).group(PartitionId::ROOT).unwrap();
    revive_with(&mut cluster, &drives, &[1]).await;
    assert!(root(&cluster).is_young());
    // The doubt outlasts the process and the proof.
    cluster.kill(1).await;
    remove_chain(&drives, 1, PartitionId::new(1));
    revive_with(&mut cluster, &drives, &[1]).await;
    assert!(root(&cluster).is_young());
    revive_with(&mut cluster, &drives, &[2, 3]).await;
    until("it has caught up", async || root(&cluster).may_vote()).await;
    has_first(&cluster, bucket, 20).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_is_still_catching_up_puts_no_other_in_doubt() {
    let (mut cluster, _, drives) = rolled_back(3, &[1]).await;
    remove_chain(&drives, 1, PartitionId::ROOT);
    revive_with(&mut cluster, &drives, &[1]).await;
    // As if only the root replica had caught up before the next start.
    let rows = Arc::clone(&cluster.service(1).groups().parts.rows);
    rows.set_young(PartitionId::ROOT, false).unwrap();
    drop(rows);
    cluster.shut_down(1).await;
    revive_with(&mut cluster, &drives, &[1]).await;
    let groups = cluster.service(1).groups().all();
    let young = Vec::from_iter(groups.into_iter().map(|group| group.is_young()));
    assert_eq!(young, [false, true]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_rollback_that_is_proven_late_puts_the_followers_of_the_device_in_doubt() {
    let (cluster, _) = start(3).await;
    let leader = cluster.leader(PartitionId::ROOT).await;
    let groups = Arc::clone(cluster.service(leader % 3 + 1).groups());
    let root = groups.get(PartitionId::ROOT).unwrap();
    until("it votes", async || root.may_vote()).await;
    groups.doubt_followers();
    assert!(!root.may_vote());
    until("it has caught up", async || root.may_vote()).await;
    drop((groups, root));
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_cluster_from_a_snapshot_takes_no_write_and_can_be_restored() {
    let (mut cluster, bucket, mut drives) = rolled_back(3, &[1, 2, 3]).await;
    revive_with(&mut cluster, &drives, &[1, 2, 3]).await;
    until("it names the restore", async || {
        is_refused(&cluster, bucket).await
    })
    .await;
    let root = drives.newest(&cluster, u64::MAX);
    drives.restore(&mut cluster, root).await;
    has_first(&cluster, bucket, 20).await;
    cluster.stop().await;
}

/// With 15 further writes, the new history has passed the saved one, and in the same term.
#[tokio::test(start_paused = true)]
async fn a_drive_that_appears_after_the_start_keeps_its_changes_and_stops_the_writes() {
    for further in [0, 15] {
        let (mut cluster, bucket, mut drives) = rolled_back(1, &[1]).await;
        cluster.revive(1).await;
        write_all(&cluster.client(), bucket, 100..100 + further).await;
        let contents = |drives: &Drives| {
            let chain = Chain::find(&drives.backups(1), 0).pop().unwrap();
            let read = |file| std::fs::read(chain.path(file)).unwrap();
            Vec::from_iter(chain.files().into_iter().map(read))
        };
        let saved = contents(&drives);
        drives.restart(&cluster);
        let recorder = Arc::clone(&drives.recorders[0].1);
        let drive = ChainDrive {
            id: DriveId::new(1),
            folder: drives.backups(1),
            space: u64::MAX,
            is_tight: false,
        };
        cluster.leader(PartitionId::new(1)).await;
        assert_eq!(get(&*cluster.client(), bucket, &key(15)).await, None);
        let round = tokio::task::spawn_blocking(move || recorder.save_changes(&[drive], ROUND));
        assert!(report(&round.await.unwrap().unwrap_err()).contains(ADVICE));
        assert!(is_refused(&cluster, bucket).await);
        assert!(cluster.service(1).voter(PartitionId::new(1)).await.is_err());
        assert_eq!(contents(&drives), saved);
        cluster.stop().await;
    }
}

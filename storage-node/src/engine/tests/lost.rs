//! Logs that are gone behind new ones (PROTOCOLS 22).

use super::*;
use crate::drive::{Drive, Open};

fn is_doubtful(rig: &Rig, shard: ShardKey) -> bool {
    rig.engine.shard_stats(shard).unwrap().doubtful
}

#[tokio::test(start_paused = true)]
async fn a_log_that_is_made_where_one_may_be_gone_says_so_until_others_know_better() {
    let mut rig = Rig::new();
    let (shard, other) = (key(1, 0), key(2, 0));
    rig.engine.suspect([shard]);
    assert_eq!(rig.engine.in_doubt(), [shard]);
    rig.append(shard, 1, 1, 0..4).await.unwrap();
    rig.append(other, 1, 1, 0..4).await.unwrap();
    for seed in 0..6 {
        match seed {
            0 => {}
            4 => rig.reopen_without_index().await,
            5 => assert!(rig.engine.compact(shard).await.is_ok()),
            _ => rig.crash(seed).await,
        }
        assert!(is_doubtful(&rig, shard) && !is_doubtful(&rig, other));
        assert_eq!(rig.engine.in_doubt(), [shard]);
        assert_eq!(rig.engine.faults(10).unwrap(), []);
        assert_eq!(rig.read(shard, 1, 3).await, Ok(fragment(1, 3)));
    }
    rig.engine.trust(shard).await.unwrap();
    rig.reopen().await;
    assert!(!is_doubtful(&rig, shard) && rig.engine.in_doubt().is_empty());
    assert!(
        !rig.engine
            .lose(MissingLog::unknown(shard), Epoch::new(1))
            .await
            .unwrap()
    );
    assert_eq!(rig.engine.faults(10).unwrap(), []);
}

#[tokio::test(start_paused = true)]
async fn a_loss_behind_a_new_log_is_entered_in_it_and_takes_nothing_of_it() {
    let mut rig = Rig::new();
    let shard = key(1, 0);
    rig.engine.suspect([shard]);
    rig.append(shard, 1, 1, 0..4).await.unwrap();
    let found = rig.engine.faults_found();
    assert!(
        rig.engine
            .lose(MissingLog::unknown(shard), Epoch::new(3))
            .await
            .unwrap()
    );
    assert!(
        !rig.engine
            .lose(MissingLog::unknown(shard), Epoch::new(3))
            .await
            .unwrap()
    );
    assert!(rig.engine.faults_found() > found, "it is told at once");
    for seed in 0..4 {
        match seed {
            0 => {}
            3 => rig.reopen_without_index().await,
            _ => rig.crash(seed).await,
        }
        let whole = Fault {
            key: shard,
            fragment: None,
        };
        assert_eq!(rig.engine.faults(10).unwrap(), [whole]);
        assert!(rig.engine.in_doubt().is_empty());
        assert_eq!(rig.read(shard, 1, 3).await, Ok(fragment(1, 3)));
        let refused = rig.append(shard, 2, 9, 0..1).await;
        assert_eq!(refused, Err(EngineError::Stale(Epoch::new(3))));
    }
}

#[tokio::test(start_paused = true)]
async fn a_log_that_a_crash_left_without_a_record_hides_no_loss() {
    let mut rig = Rig::new();
    let shard = key(1, 0);
    rig.append(shard, 1, 1, 0..4).await.unwrap();
    rig.engine.checkpoint().unwrap();
    assert!(rig.drive.take_away(&shard.file()));
    // The loss was about to be entered, and only the head of the new log came to the drive.
    let drive = rig.drive.replug();
    let file = drive.open(&shard.file(), Open::New).unwrap();
    let head = log::encode_head(9, DRIVE, shard);
    file.write_at(0, &[std::io::IoSlice::new(&head)]).unwrap();
    file.sync().unwrap();
    drive.sync_folder(SHARDS).unwrap();
    drop((file, drive));
    rig.reopen().await;
    let whole = Fault {
        key: shard,
        fragment: None,
    };
    assert_eq!(rig.engine.faults(10).unwrap(), [whole]);
}

//! A drive that never responds.

use super::*;
use crate::api::read::{FragmentRange, ReadRequest};

/// Thaws a drive even if the test fails: the runtime waits for its blocking threads.
struct Hung(MemoryDrive);

impl Hung {
    fn new(drive: &MemoryDrive) -> Self {
        drive.set_hung(true);
        Self(drive.clone())
    }
}

impl Drop for Hung {
    fn drop(&mut self) {
        self.0.set_hung(false);
    }
}

/// Starts a node with real intervals, whose second drive does not share the first one's committer.
async fn start(first: MemoryDrive) -> Rig {
    let second = MemoryDrive::new(crate::drive::FileSystemId(1));
    superblock::store(&second, &block(DRIVES[1])).unwrap();
    let root = Arc::new(FakeRoot::default());
    root.set_volume(volume(1, VolumeState::Open));
    Rig::start(root, [first, second], Settings::default()).await
}

fn formatted() -> MemoryDrive {
    let drive = MemoryDrive::default();
    superblock::store(&drive, &block(DRIVES[0])).unwrap();
    drive
}

/// Waits for `work` while time runs fast. It does not jump by itself past a thread that hangs.
async fn hastened<T>(work: impl Future<Output = T>) -> T {
    let hasten = async {
        loop {
            tokio::time::sleep(Duration::from_millis(2)).await;
            tokio::time::advance(Duration::from_millis(200)).await;
        }
    };
    tokio::select! {
        done = work => done,
        never = hasten => never,
    }
}

async fn await_state(rig: &Rig, state: DriveState) {
    while rig.agent.conditions()[&DRIVES[0]].state != state {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

async fn reads(rig: &Rig, member: u8, blob: u128) -> bool {
    let range = FragmentRange {
        stripe: 0,
        offset: 0,
        len: 1,
    };
    let request = ReadRequest {
        at: rig.at(member),
        blob: BlobId::new(blob),
        ranges: vec![range],
        cause: crate::api::Cause::Get,
    };
    rig.node
        .read(request)
        .await
        .is_ok_and(|read| read[0].is_ok())
}

/// PROTOCOLS 25.
#[tokio::test(start_paused = true)]
async fn a_lasting_hang_fails_the_drive_and_releases_all_who_wait_for_it() {
    let rig = start(formatted()).await;
    rig.append(0, 1).await.unwrap();
    let hung = Hung::new(&rig.drives[0]);
    let (failed, ()) = tokio::join!(hastened(rig.append(0, 2)), async {
        rig.append(1, 2).await.unwrap();
        assert!(reads(&rig, 1, 2).await);
    });
    let error = failed.unwrap_err().to_string();
    assert!(error.contains("has not responded for 60 s"), "{error}");
    await_state(&rig, DriveState::Failing).await;
    assert!(!reads(&rig, 0, 1).await);
    drop(hung);
    hastened(await_state(&rig, DriveState::Healthy)).await;
    eventually(async || reads(&rig, 0, 1).await).await;
}

/// PROTOCOLS 25.
#[tokio::test(start_paused = true)]
async fn a_node_starts_and_stops_while_a_drive_hangs() {
    let drive = formatted();
    let hung = Hung::new(&drive);
    pace();
    let rig = hastened(start(drive)).await;
    assert_eq!(
        rig.agent.conditions()[&DRIVES[0]].state,
        DriveState::Failing
    );
    eventually(async || rig.append(1, 1).await.is_ok()).await;
    drop(hung);
    await_state(&rig, DriveState::Healthy).await;
    let _hung = Hung::new(&rig.drives[0]);
    hastened(rig.agent.shutdown()).await;
    assert!(rig.node.engines().is_empty());
}

/// PROTOCOLS 25.
#[tokio::test(start_paused = true)]
async fn the_runtime_never_calls_a_drive() {
    let drive = formatted();
    assert!(drive.calls_of_this_thread().is_empty());
    let rig = start(drive.clone()).await;
    for blob in 1..=4 {
        rig.append(0, blob).await.unwrap();
        assert!(reads(&rig, 0, blob).await);
        let (engine, key) = (
            rig.node.engine_of(DRIVES[0]).unwrap(),
            ShardKey {
                volume: VOLUME,
                member: 0,
            },
        );
        engine
            .delete(key, BlobId::new(blob), Vec::new())
            .await
            .unwrap();
    }
    rig.root.set_volume(volume(2, VolumeState::Sealing));
    // Every worker takes a turn.
    hastened(tokio::time::sleep(Duration::from_secs(130))).await;
    rig.agent.shutdown().await;
    assert_eq!(drive.calls_of_this_thread().join("\n"), "");
}

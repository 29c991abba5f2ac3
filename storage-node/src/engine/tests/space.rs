//! Room: how much more than what is live the logs take, and a drive without any.

use std::os::unix::fs::MetadataExt;

use enfilade_placement::{ClusterId, Generation, Incarnation};
use futures::future::join_all;

use super::*;
use crate::drive::file::FileDrive;
use crate::drive::superblock::Superblock;

/// Shards that the load is spread over, and appends that are under way together.
const SHARDS: u64 = 8;
const TOGETHER: u64 = 32;

/// A fragment of a blob of its own.
fn sized(key: ShardKey, blob: u128, len: usize) -> Append {
    let period: Vec<u8> = (0..2048).map(|at| ((at * blob) >> 3) as u8).collect();
    let mut bytes = period.repeat(len.div_ceil(period.len()));
    bytes.truncate(len);
    let seed = FragmentSeed {
        volume: key.volume.get(),
        blob,
        stripe: 0,
        index: key.member,
    };
    Append {
        epoch: Epoch::FIRST,
        blob: BlobId::new(blob),
        first_stripe: 0,
        fragments: vec![FragmentHeader {
            len: u32::try_from(len).unwrap(),
            checksums: fragment_checksums(seed, &bytes).collect(),
        }],
        owner: None,
        marks: Vec::new(),
        payload: vec![bytes.into()],
    }
}

async fn put(
    engine: &Arc<Engine>,
    shard: ShardKey,
    blob: u128,
    len: usize,
) -> Result<AppendAck, EngineError> {
    let admission = engine.admit(len as u64)?;
    engine
        .append(shard, sized(shard, blob, len), admission)
        .await
}

async fn compact_what_pays(engine: &Arc<Engine>) -> u32 {
    let mut compacted = 0;
    while let Some(key) = engine.wasteful(|_| false, |_| false).await.unwrap() {
        engine.compact(key).await.unwrap();
        compacted += 1;
    }
    compacted
}

/// Overwrites blobs of one size at random; the most room, as the file system counts it, that the
/// logs took for each live byte, successors included, once the load was steady. Compaction follows
/// the drive's fill, so that is set to `fill_percent` and not left to the machine's disk.
async fn amplification(len: usize, blobs: u64, writes: u64, fill_percent: u64) -> f64 {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("drive");
    let superblock = Superblock {
        revision: 1,
        cluster: ClusterId::new(1),
        incarnation: Incarnation::new(1),
        drive: DRIVE,
        file_system: 0,
        generation: Generation::new(0),
        pending: None,
    };
    let drive = Arc::new(FileDrive::format(&path, &superblock).unwrap());
    let host = Host::new(Env::seeded(7), Settings::default());
    let index = Arc::new(MemoryIndex::default());
    let live = blobs * len as u64;
    let engine = Engine::open_with(&host, drive, DRIVE, Some(32 * live), index).unwrap();
    engine.set_backup_bytes(engine.fill().unwrap().capacity * fill_percent / 100 - live);
    let shard = |blob: u64| key(blob % SHARDS + 1, 0);
    let mut held: Vec<u64> = Vec::new();
    let (mut next, mut random, mut worst) = (0u64, 1u64, 0f64);
    while next < writes {
        let new: Vec<u64> = (next..next + TOGETHER).collect();
        join_all(
            new.iter()
                .map(|b| put(&engine, shard(*b), u128::from(*b) + 1, len)),
        )
        .await;
        held.extend(new);
        next += TOGETHER;
        let mut gone = Vec::new();
        while held.len() as u64 > blobs {
            random = random
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            let at = (random >> 33) % held.len() as u64;
            gone.push(held.swap_remove(usize::try_from(at).unwrap()));
        }
        let delete =
            |blob: u64| engine.delete(shard(blob), BlobId::new(u128::from(blob) + 1), Vec::new());
        for deleted in join_all(gone.into_iter().map(delete)).await {
            deleted.unwrap();
        }
        engine.reclaim_all().await.unwrap();
        compact_what_pays(&engine).await;
        if next > blobs * 2 {
            let files = std::fs::read_dir(path.join("shards")).unwrap();
            let blocks = files.map(|file| file.unwrap().metadata().unwrap().blocks());
            let taken = blocks.sum::<u64>() * 512;
            worst = worst.max(taken as f64 / (held.len() * len) as f64);
        }
    }
    let whole: u64 = engine.shards().iter().map(|shard| shard.live).sum();
    assert_eq!(whole, (held.len() * len) as u64);
    worst
}

#[tokio::test(start_paused = true)]
async fn a_steady_overwrite_load_takes_less_than_1_3_times_what_is_live_on_a_filling_drive() {
    let soak = if std::env::var_os("ENFILADE_SOAK").is_some() {
        10
    } else {
        1
    };
    for (len, blobs, writes) in [
        (4096, 4096, 16_384),
        (65_536, 512, 2048),
        (1 << 20, 64, 256),
    ] {
        let worst = amplification(len, blobs, writes * soak, 80).await;
        println!("{len} bytes: {worst:.3}");
        assert!(worst < 1.3, "{worst} for fragments of {len} bytes");
    }
}

/// PROTOCOLS 15.
#[tokio::test(start_paused = true)]
async fn a_steady_overwrite_load_takes_about_twice_what_is_live_while_there_is_room() {
    let worst = amplification(4096, 4096, 16_384, 20).await;
    println!("{worst:.3}");
    assert!(worst < 2.1, "{worst}");
}

#[tokio::test(start_paused = true)]
async fn the_capacity_never_exceeds_the_file_system() {
    const GIB: u64 = 1 << 30;
    let host = Host::new(Env::seeded(7), Settings::default());
    for (configured, expected) in [(None, GIB), (Some(GIB / 2), GIB / 2), (Some(20 * GIB), GIB)] {
        let drive = MemoryDrive::default();
        drive.set_capacity(GIB);
        let index = Arc::new(MemoryIndex::default());
        let engine = Engine::open_with(&host, Arc::new(drive), DRIVE, configured, index).unwrap();
        let fill = engine.fill().unwrap();
        assert_eq!((fill.capacity, fill.used), (expected, 0), "{configured:?}");
    }
}

/// Runs the requests as one commit group, by blocking the committer until all of them are queued.
async fn in_one_group<F: Future>(
    engine: &Arc<Engine>,
    requests: impl Iterator<Item = F>,
) -> Vec<F::Output> {
    let (release, released) = tokio::sync::oneshot::channel();
    let block = commit::ExclusiveTask::new(|| released.blocking_recv().unwrap());
    let (blocked, results, ()) = futures::future::join3(
        engine.order(key(1, 0), commit::Work::Alone(block)),
        // Without a task budget, the first poll queues every request.
        tokio::task::unconstrained(join_all(requests)),
        async { release.send(()).unwrap() },
    )
    .await;
    blocked.unwrap();
    results
}

/// A drive that refuses appends. Its fragments are smaller than a block, so only compaction frees
/// their space.
struct FullDrive {
    engine: Arc<Engine>,
    blobs: u64,
}

impl FullDrive {
    const SHARDS: u64 = 24;

    /// Fills a drive, and then fences all its shards.
    async fn new() -> Self {
        let host = Host::new(Env::seeded(7), Settings::default());
        let drive = Arc::new(MemoryDrive::default());
        let index = Arc::new(MemoryIndex::default());
        let engine = Engine::open_with(&host, drive, DRIVE, Some(8 << 20), index).unwrap();
        let mut blobs = 0;
        let mut refused = false;
        while !refused {
            let puts =
                (blobs..blobs + 48).map(|b| put(&engine, Self::shard(b), u128::from(b) + 1, 2048));
            let results = in_one_group(&engine, puts).await;
            refused = results.contains(&Err(EngineError::Full));
            blobs += 48;
            *lock(&engine.space) = None;
        }
        assert!(blobs > 1000);
        assert_eq!(engine.admit(64 * 1024).unwrap_err(), EngineError::Full);
        for shard in engine.shards() {
            engine.fence(shard.key, Epoch::FIRST).await.unwrap();
        }
        Self { engine, blobs }
    }

    fn shard(blob: u64) -> ShardKey {
        key(blob % Self::SHARDS + 1, 0)
    }

    /// One shard's part of the deletes that remove two thirds of all blobs.
    fn deletes(&self, shard: u64) -> impl Iterator<Item = impl Future<Output = ()>> {
        let blobs = (0..self.blobs).filter(move |b| b % 48 >= 16 && b % Self::SHARDS == shard);
        blobs.map(async |b| {
            let blob = BlobId::new(u128::from(b) + 1);
            let delete = self.engine.delete(Self::shard(b), blob, Vec::new());
            delete.await.unwrap();
        })
    }

    fn used(&self) -> u64 {
        *lock(&self.engine.space) = None;
        self.engine.fill().unwrap().used
    }
}

/// PROTOCOLS 15.
#[tokio::test(start_paused = true)]
async fn a_full_drive_takes_deletes_fences_and_compaction_and_then_appends() {
    let drive = FullDrive::new().await;
    let engine = &drive.engine;
    // Each group takes a block of its log. The reserve has room for one group per shard.
    for shard in 0..FullDrive::SHARDS {
        in_one_group(engine, drive.deletes(shard)).await;
    }
    engine.reclaim_all().await.unwrap();
    let used = drive.used();
    assert!(compact_what_pays(engine).await >= 8);
    let left = drive.used();
    assert!(left < used / 2, "{left} of {used}");
    put(engine, key(2, 0), 1 << 40, 2048).await.unwrap();
}

/// PROTOCOLS 15. Each delete takes a block, and all of them together exceed the reserve.
#[tokio::test(start_paused = true)]
async fn compaction_restores_the_reserve_that_single_deletes_take_on_a_full_drive() {
    let drive = FullDrive::new().await;
    let engine = &drive.engine;
    let used = drive.used();
    for shard in 0..FullDrive::SHARDS {
        for delete in drive.deletes(shard) {
            delete.await;
        }
        engine.reclaim_all().await.unwrap();
        assert!(compact_what_pays(engine).await >= 1, "shard {shard}");
    }
    let left = drive.used();
    assert!(left < used / 2, "{left} of {used}");
    put(engine, key(2, 0), 1 << 40, 2048).await.unwrap();
}

/// A device of 2 MiB whose logs are filled with fragments of `len` bytes until it refuses appends.
/// Returns the blobs that it holds, each in the log `blob % logs + 1`.
async fn full_device(logs: u64, len: usize) -> (Rig, Vec<u64>) {
    let rig = Rig::new();
    rig.drive.set_capacity(2 << 20);
    let (mut held, mut next) = (Vec::new(), 1);
    while held.len() as u64 + 1 == next {
        *lock(&rig.engine.space) = None;
        let blobs = next..next + 4 * logs;
        next = blobs.end;
        let put = |b: u64| put(&rig.engine, key(b % logs + 1, 0), b.into(), len);
        let results = in_one_group(&rig.engine, blobs.clone().map(put)).await;
        held.extend(
            blobs
                .zip(results)
                .filter_map(|(b, ack)| ack.ok().map(|_| b)),
        );
    }
    (rig, held)
}

fn available(rig: &Rig) -> u64 {
    rig.engine.device_space().unwrap().available
}

async fn blobs_of(rig: &Rig) -> Vec<u64> {
    let mut blobs = Vec::new();
    for shard in rig.engine.shards() {
        let (found, _) = rig.engine.inventory(shard.key, None, 9999).await.unwrap();
        blobs.extend(found.iter().map(|one| one.blob.get() as u64));
    }
    blobs.sort_unstable();
    blobs
}

/// Deletes blobs one by one, so that each record would take a block.
async fn delete_singly(rig: &Rig, logs: u64, blobs: &[u64]) {
    for b in blobs {
        let (shard, blob) = (key(b % logs + 1, 0), BlobId::new((*b).into()));
        rig.engine.mark(shard, vec![blob]).await.unwrap();
        rig.engine.delete(shard, blob, Vec::new()).await.unwrap();
        rig.engine.reclaim_all().await.unwrap();
    }
}

/// PROTOCOLS 15. With 2 logs, neither fits into the reserve until most of it is deleted.
#[tokio::test(start_paused = true)]
async fn small_deletes_leave_half_of_the_reserve_and_their_space_comes_back() {
    for logs in [2, 24] {
        let (mut rig, held) = full_device(logs, 900).await;
        let (kept, gone): (Vec<u64>, Vec<u64>) = held.iter().partition(|b| *b % 61 == 0);
        assert!(gone.len() > 1000, "{}", gone.len());
        let floor = available(&rig).min(64 * 1024);
        delete_singly(&rig, logs, &gone).await;
        assert!(available(&rig) >= floor, "{}", available(&rig));
        rig.crash(logs).await;
        assert_eq!(blobs_of(&rig).await, kept);
        for shard in rig.engine.shards() {
            let found = rig.engine.scrub(shard.key).await.unwrap();
            assert_eq!((found.corrupt, found.damaged), (0, 0));
        }
        assert_eq!(u64::from(compact_what_pays(&rig.engine).await), logs);
        assert!(available(&rig) > 3 << 19, "{}", available(&rig));
        rig.reopen_without_index().await;
        assert_eq!(blobs_of(&rig).await, kept);
    }
}

/// PROTOCOLS 15.
#[tokio::test(start_paused = true)]
async fn a_device_whose_reserve_is_used_up_takes_deletes_and_recovers() {
    for (len, left) in [(900, 16 * 1024), (20_000, 0)] {
        let (rig, held) = full_device(4, len).await;
        while available(&rig) > left {
            let marks = Vec::new();
            let record = rig.engine.order(key(1, 0), commit::Work::Commit { marks });
            record.await.unwrap();
        }
        let (kept, gone): (Vec<u64>, Vec<u64>) = held.iter().partition(|b| *b % 32 == 0);
        delete_singly(&rig, 4, &gone).await;
        compact_what_pays(&rig.engine).await;
        assert!(available(&rig) > 3 << 19, "{len}: {}", available(&rig));
        assert_eq!(blobs_of(&rig).await, kept);
        put(&rig.engine, key(2, 0), 1 << 40, len).await.unwrap();
    }
}

/// PROTOCOLS 15.
#[tokio::test(start_paused = true)]
async fn a_compaction_may_exceed_a_configured_capacity_that_records_have_used_up() {
    let drive = FullDrive::new().await;
    let engine = &drive.engine;
    while drive.used() < 8 << 20 {
        let marks = Vec::new();
        let record = engine.order(key(1, 0), commit::Work::Commit { marks });
        record.await.unwrap();
    }
    assert!(compact_what_pays(engine).await >= 1);
    assert!(drive.used() < 8 << 20);
}

#[tokio::test(start_paused = true)]
async fn unlogged_changes_during_a_compaction_reach_the_new_log() {
    let (mut rig, shard) = (Rig::new(), key(1, 0));
    for blob in 1..=4 {
        rig.append(shard, 1, blob, 0..3).await.unwrap();
    }
    let mut compaction = compact::Compaction::begin(&rig.engine, shard).unwrap();
    assert!(compaction.step(1 << 30).unwrap().copied);
    for blob in [1, 2] {
        let space = rig.engine.device_space().unwrap();
        rig.drive.set_capacity(space.total - space.available);
        *lock(&rig.engine.space) = None;
        rig.engine.mark(shard, vec![BlobId::new(3)]).await.unwrap();
        delete_singly(&rig, 1, &[blob]).await;
    }
    rig.drive.set_capacity(1 << 40);
    *lock(&rig.engine.space) = None;
    rig.append(shard, 1, 2, 0..3).await.unwrap();
    rig.settle().await;
    compaction.prepare().unwrap();
    compaction.switch().unwrap();
    drop(compaction);
    rig.reopen_without_index().await;
    assert_eq!(blobs_of(&rig).await, [2, 3, 4]);
    let (blobs, _) = rig.engine.inventory(shard, None, 9).await.unwrap();
    assert!(blobs[1].committed && !blobs[2].committed);
    assert_eq!(rig.read(shard, 2, 1).await, Ok(fragment(2, 1)));
}

/// PROTOCOLS 15.
#[tokio::test(start_paused = true)]
async fn compaction_of_a_full_drive_ends_and_frees_a_twentieth_of_what_it_copies() {
    for (logs, len) in [(24, 900), (24, 2000)] {
        let (rig, held) = full_device(logs, len).await;
        delete_singly(&rig, logs, &held[..held.len() / 3]).await;
        let mut compacted = std::collections::BTreeSet::new();
        while let Some(key) = rig.engine.wasteful(|_| false, |_| true).await.unwrap() {
            let CompactionStats { before, after } = rig.engine.compact(key).await.unwrap();
            assert!(before * 20 >= after * 21, "{before} to {after}");
            assert!(compacted.insert(key), "{key:?} was compacted again");
        }
        assert!(!compacted.is_empty(), "{len}");
    }
}

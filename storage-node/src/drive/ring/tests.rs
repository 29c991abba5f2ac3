//! Nothing that is in flight is let go of, whoever goes away; without a ring nothing hangs.

use std::io::Write as _;
use std::sync::Weak;

use enfilade_meta::testing::require;
use tokio::runtime::{Builder, Runtime};

use super::*;

const LEN: usize = 3 << 20;

fn bytes() -> Vec<u8> {
    (0..LEN as u32)
        .map(|i| (i.wrapping_mul(2_654_435_761) >> 13) as u8)
        .collect()
}

fn file() -> Arc<FileHandle> {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(&bytes()).unwrap();
    file.sync_all().unwrap();
    FileHandle::new(file, true)
}

fn runtime() -> Runtime {
    Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap()
}

fn hold() -> (ReadGuard, Weak<dyn Any + Send + Sync>) {
    let hold: ReadGuard = Arc::new(());
    let weak = Arc::downgrade(&hold);
    (hold, weak)
}

async fn got(file: &Arc<FileHandle>, offset: usize, len: usize) -> Vec<u8> {
    let reading = read(file, (offset as u64, len), 0..len, &hold().0).unwrap();
    match reading.await {
        Outcome::Read(bytes) => bytes.to_vec(),
        Outcome::Refused | Outcome::Failed => panic!("{offset} {len}"),
    }
}

#[test]
fn many_at_once_read_what_is_in_the_file() {
    if !require("io_uring") {
        return;
    }
    let (file, bytes) = (file(), Arc::new(bytes()));
    runtime().block_on(async {
        let reader = |reader: usize| {
            let (file, bytes) = (Arc::clone(&file), Arc::clone(&bytes));
            tokio::spawn(async move {
                for i in 0..200 {
                    let offset = (reader * 7919 + i * 104_729) % (LEN - 70_000);
                    let len = 1 + (i * 977) % 70_000;
                    assert_eq!(got(&file, offset, len).await, bytes[offset..offset + len]);
                }
            })
        };
        let readers: Vec<_> = (0..16).map(reader).collect();
        for reader in readers {
            reader.await.unwrap();
        }
    });
}

#[test]
fn what_is_beyond_the_end_is_not_made_up() {
    if !require("io_uring") {
        return;
    }
    let file = file();
    runtime().block_on(async {
        let read = |part: Range<usize>| read(&file, (LEN as u64 - 10, 4096), part, &hold().0);
        assert!(matches!(read(0..10).unwrap().await, Outcome::Read(bytes) if bytes.len() == 10));
        assert!(matches!(read(0..11).unwrap().await, Outcome::Failed));
    });
}

#[test]
fn a_caller_that_goes_away_leaves_its_hold_until_the_kernel_is_done() {
    if !require("io_uring") {
        return;
    }
    // Nobody writes to the pipe yet, so that the read stays with the kernel.
    let (reader, mut writer) = io::pipe().unwrap();
    let pipe = FileHandle::new(std::os::fd::OwnedFd::from(reader).into(), true);
    let (hold, weak) = hold();
    runtime().block_on(async {
        let reading = read(&pipe, (u64::MAX, 4096), 0..4096, &hold).unwrap();
        drop(hold);
        let gone = tokio::spawn(async move { drop(reading) });
        gone.await.unwrap();
        tokio::task::yield_now().await;
        assert!(weak.upgrade().is_some(), "the kernel may still write");
        writer.write_all(&[1; 4096]).unwrap();
        while weak.upgrade().is_some() {
            tokio::task::yield_now().await;
        }
    });
}

#[test]
fn when_a_runtime_ends_another_one_watches() {
    if !require("io_uring") {
        return;
    }
    let (file, bytes) = (file(), bytes());
    let (first, second) = (runtime(), runtime());
    let (reader, mut writer) = io::pipe().unwrap();
    let pipe = FileHandle::new(std::os::fd::OwnedFd::from(reader).into(), true);
    // The ring of this thread, which the first runtime watches.
    let mut waiting = None;
    first.block_on(async {
        assert_eq!(got(&file, 5, 100).await, bytes[5..105]);
        waiting = read(&pipe, (u64::MAX, 3), 0..3, &hold().0);
    });
    let waiting = second.spawn(waiting.unwrap());
    drop(first);
    writer.write_all(b"abc").unwrap();
    let read = second.block_on(waiting).unwrap();
    assert!(matches!(read, Outcome::Read(bytes) if bytes == b"abc"[..]));
    assert_eq!(second.block_on(got(&file, 0, LEN)), bytes);
}

#[test]
fn a_thread_waits_for_its_only_read_and_goes_on_when_that_takes_long() {
    if !require("io_uring") {
        return;
    }
    let (file, bytes) = (file(), bytes());
    let runtime = Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap();
    // Several times: who watched the ring has left it by then.
    for round in 0..5 {
        let (reader, mut writer) = io::pipe().unwrap();
        let pipe = FileHandle::new(std::os::fd::OwnedFd::from(reader).into(), true);
        let file = Arc::clone(&file);
        let (began, begun) = tokio::sync::oneshot::channel();
        let reader = runtime.spawn(async move {
            for at in 0..200 {
                assert_eq!(got(&file, at, 5000).await.len(), 5000);
            }
            let reading = read(&pipe, (u64::MAX, 3), 0..3, &hold().0).unwrap();
            began.send(()).unwrap();
            let short = reading.await;
            assert!(matches!(short, Outcome::Read(bytes) if bytes == b"abc"[..]));
            got(&file, round, 70_000).await
        });
        runtime.block_on(begun).unwrap();
        // There is one thread: it comes to this when it no longer waits.
        let write = runtime.spawn(async move { writer.write_all(b"abc") });
        runtime.block_on(write).unwrap().unwrap();
        let read = runtime.block_on(reader).unwrap();
        assert_eq!(read, bytes[round..round + 70_000]);
    }
}

#[test]
fn a_read_that_was_to_be_waited_for_and_is_not_lets_go_of_its_hold() {
    if !require("io_uring") {
        return;
    }
    let (file, runtime) = (file(), runtime());
    let dropped = runtime.spawn(async move {
        let (hold, weak) = hold();
        let reading = read(&file, (0, 4096), 0..4096, &hold).unwrap();
        let was_to_wait = reading.waits;
        drop((reading, hold));
        while weak.upgrade().is_some() {
            tokio::task::yield_now().await;
        }
        was_to_wait
    });
    // Other tests may have made the thread's ring hasty, or be using it.
    let _: bool = runtime.block_on(dropped).unwrap();
}

#[test]
fn what_is_read_for_later_is_there_for_whoever_wants_a_part_of_it() {
    if !require("io_uring") {
        return;
    }
    let (file, bytes) = (file(), bytes());
    runtime().block_on(async {
        let (hold, weak) = hold();
        let reading = read_for_later(&file, (4096, 100_000)).unwrap();
        let reading = reading.wanted(1000..90_000, &hold);
        drop(hold);
        let read = reading.await;
        assert!(matches!(read, Outcome::Read(read) if read == bytes[5096..94_096]));
        assert!(weak.upgrade().is_none());
        // Nobody wants it: its memory comes back all the same.
        drop(read_for_later(&file, (0, 100_000)).unwrap());
        let beyond = read_for_later(&file, (LEN as u64 - 10, 4096)).unwrap();
        let beyond = beyond.wanted(0..11, &(Arc::new(()) as ReadGuard));
        assert!(matches!(beyond.await, Outcome::Failed));
    });
}

#[test]
fn without_a_runtime_a_ring_cannot_be_watched() {
    if !require("io_uring") {
        return;
    }
    // Other tests may start a watcher on a shared ring at any moment.
    let ring: &Ring = Box::leak(Box::new(Ring::new(RingKind::Many).unwrap()));
    assert!(!ring.watch());
    assert!(runtime().block_on(async { ring.watch() }));
}

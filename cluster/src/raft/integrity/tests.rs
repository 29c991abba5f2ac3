use enfilade_placement::PartitionId;
use tempfile::TempDir;

use super::*;
use crate::raft::rocks::Rocks;
use crate::raft::store::StateStore;
use crate::settings::StorageSettings;

/// Acknowledged writes: each marks one group, and is synced.
const WRITES: u32 = 60;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Stop {
    Clean,
    Kill,
}

fn open_store(dir: &Path) -> io::Result<Rocks> {
    loop {
        match Rocks::open(dir, &StorageSettings::default()) {
            // A process that another test forks holds the lock until it executes.
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {}
            opened => return opened,
        }
    }
}

/// A database with half of its writes in tables and half in the write-ahead log.
fn written(stop: Stop) -> TempDir {
    let dir = TempDir::new().unwrap();
    let mut rocks = open_store(dir.path()).unwrap();
    for number in 1..=WRITES {
        rocks.set_young(PartitionId::new(number), true).unwrap();
        if number == WRITES / 2 {
            drop(rocks);
            rocks = open_store(dir.path()).unwrap();
        }
    }
    if stop == Stop::Clean {
        rocks.close().unwrap();
    }
    dir
}

fn assert_complete(rocks: &Rocks, what: &str) {
    for number in 1..=WRITES {
        let kept = rocks.is_young(PartitionId::new(number));
        assert!(kept.unwrap(), "{what}: write {number} is lost silently");
    }
}

fn log_of(dir: &Path) -> PathBuf {
    files(dir, &["log"]).unwrap().into_iter().max().unwrap()
}

fn copy_of(dir: &Path) -> TempDir {
    let copy = TempDir::new().unwrap();
    for entry in fs::read_dir(dir).unwrap().flatten() {
        fs::copy(entry.path(), copy.path().join(entry.file_name())).unwrap();
    }
    copy
}

/// The check refuses the damage, or a copy of the database still holds every write.
fn refused_or_complete(dir: &Path, what: &str) -> bool {
    match verify(dir, 64, u64::MAX) {
        Ok(()) => {
            assert_complete(&open_store(copy_of(dir).path()).unwrap(), what);
            false
        }
        Err(error) => {
            assert!(is_corruption(&error), "{what}: {error}");
            true
        }
    }
}

#[test]
fn no_flipped_bit_truncation_or_missing_file_loses_a_write_silently() {
    for stop in [Stop::Clean, Stop::Kill] {
        let dir = written(stop);
        let mut refused = 0;
        for entry in fs::read_dir(dir.path()).unwrap().flatten() {
            let (path, name) = (entry.path(), entry.file_name().into_string().unwrap());
            if name.starts_with("LOG") || name.starts_with("OPTIONS") {
                continue;
            }
            let intact = fs::read(&path).unwrap();
            for at in (0..intact.len()).step_by(intact.len() / 7 + 1) {
                let mut flipped = intact.clone();
                flipped[at] ^= 1 << (at % 8);
                for (how, bytes) in [("flip", &flipped[..]), ("cut", &intact[..at])] {
                    fs::write(&path, bytes).unwrap();
                    let what = format!("{stop:?}, {name}, {how} at {at}");
                    refused += u32::from(refused_or_complete(dir.path(), &what));
                }
            }
            fs::write(&path, &intact).unwrap();
            let away = dir.path().join("away");
            fs::rename(&path, &away).unwrap();
            refused_or_complete(dir.path(), &format!("{stop:?}, {name} removed"));
            fs::rename(&away, &path).unwrap();
        }
        assert!(refused > 20, "{refused}");
        assert_complete(&open_store(dir.path()).unwrap(), "undamaged");
    }
}

/// The offsets of the records of a file of less than one block.
fn records(content: &[u8]) -> Vec<usize> {
    let next = |at: &usize| {
        let len = u16::from_le_bytes([content[at + 4], content[at + 5]]);
        Some(at + 7 + usize::from(len)).filter(|next| *next < content.len())
    };
    std::iter::successors(Some(0), next).collect()
}

#[test]
fn damaged_lengths_and_types_are_found_also_in_a_copy_and_without_a_watermark() {
    let original = written(Stop::Kill);
    let (copy, released) = (copy_of(original.path()), copy_of(original.path()));
    fs::remove_file(released.path().join(watermark::FILE)).unwrap();
    for (dir, marked) in [(&original, true), (&copy, true), (&released, false)] {
        let dir = dir.path();
        let manifest = watermark::current_manifest(dir).unwrap().unwrap().1;
        for path in [manifest.clone(), log_of(dir)] {
            let intact = fs::read(&path).unwrap();
            let records = records(&intact);
            let last = records.len() - 1;
            // Without a watermark, the last record may be a torn tail.
            let damaged = [0, last / 2, last - usize::from(!marked)].map(|index| records[index]);
            for at in damaged {
                for (offset, bit) in [(4, 1), (5, 64), (6, 1), (6, 4), (6, 128)] {
                    let mut flipped = intact.clone();
                    flipped[at + offset] ^= bit;
                    fs::write(&path, flipped).unwrap();
                    refused_or_complete(dir, &format!("{path:?} at {at} + {offset}, bit {bit}"));
                }
                if marked && path == manifest {
                    fs::write(&path, &intact[..at]).unwrap();
                    assert!(refused_or_complete(dir, "cut between records"));
                }
            }
            fs::write(&path, intact).unwrap();
        }
    }
}

#[test]
fn garbage_after_the_last_record_is_a_torn_tail() {
    for byte in [0, 5, 0xab] {
        let dir = written(Stop::Kill);
        let mut log = fs::read(log_of(dir.path())).unwrap();
        log.extend([1, 2, 3, 4, 9, 0]);
        log.extend([byte; 100]);
        fs::write(log_of(dir.path()), log).unwrap();
        assert_complete(&open_store(dir.path()).unwrap(), "garbage");
    }
}

#[test]
fn a_torn_tail_with_holes_recovers_unattended() {
    let dir = written(Stop::Kill);
    let rocks = open_store(dir.path()).unwrap();
    let synced = fs::metadata(log_of(dir.path())).unwrap().len();
    for _ in 0..100 {
        let group = PartitionId::new(WRITES + 1);
        rocks.commit(group, Vec::new(), &[7; 500]).unwrap();
    }
    drop(rocks);
    let log = File::options().write(true).open(log_of(dir.path()));
    log.unwrap().write_all_at(&[0; 4096], synced + 700).unwrap();
    assert_complete(&open_store(dir.path()).unwrap(), "torn tail");
}

#[test]
fn a_store_without_a_watermark_is_checked_strictly() {
    let dir = written(Stop::Kill);
    fs::remove_file(dir.path().join(watermark::FILE)).unwrap();
    assert!(!refused_or_complete(dir.path(), "intact"));
    let log = File::options().write(true).open(log_of(dir.path()));
    log.unwrap().write_all_at(&[0xff], 10).unwrap();
    assert!(refused_or_complete(dir.path(), "flipped"));
}

#[test]
fn a_copy_of_a_running_store_opens_unless_it_is_damaged() {
    let dir = written(Stop::Kill);
    let rocks = open_store(dir.path()).unwrap();
    let copy = copy_of(dir.path());
    rocks.set_young(PartitionId::new(WRITES + 1), true).unwrap();
    let [from, to] = [&dir, &copy].map(|dir| dir.path().join(watermark::FILE));
    fs::copy(from, to).unwrap();
    assert!(!refused_or_complete(copy.path(), "copy"));
    let log = File::options().write(true).open(log_of(copy.path()));
    log.unwrap().write_all_at(&[0xff], 10).unwrap();
    assert!(refused_or_complete(copy.path(), "damaged copy"));
}

#[test]
fn a_refusal_changes_no_file() {
    let dir = written(Stop::Clean);
    fs::write(log_of(dir.path()), b"cut").unwrap();
    let content = || {
        let files = fs::read_dir(dir.path()).unwrap().flatten();
        let files = files.map(|file| (file.path(), fs::read(file.path()).unwrap()));
        files.collect::<std::collections::BTreeMap<_, _>>()
    };
    let before = content();
    assert!(is_corruption(&open_store(dir.path()).err().unwrap()));
    assert!(before == content());
}

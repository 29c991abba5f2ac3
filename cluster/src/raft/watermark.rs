//! The count of synced writes, kept both inside the database and in a file beside it.
//!
//! RocksDB cannot tell a torn tail from corruption: point-in-time recovery stops at the first bad
//! record of the write-ahead log and drops the rest. So every synced batch also stores its number,
//! and the file gets that number after the sync and before the acknowledgement. A recovery that
//! ends below the number in the file has dropped acknowledged writes. The file also has the
//! length of the manifest, because a manifest that lost its end no longer names the newest tables.
//!
//! The file is not synced with each write. After a kill it is exact; after a power cut it may be
//! behind, which never causes a false alarm. Its content fits in one sector, so it is never torn.
//! Releases that do not know the file ignore it and the row, which leaves the two consistent.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use enfilade_digest::crc::{CrcAlgorithm, checksum};
use enfilade_placement::PartitionId;
use parking_lot::Mutex;
use rocksdb::{DB, WriteBatch};

use super::frames;
use super::rocks::{RAFT, RaftRow, family, kept_key};

/// The name of the file in the database folder.
pub(super) const FILE: &str = "WATERMARK";

/// Big-endian words: count, manifest number and length, inode, clean-shutdown flag, checksum.
const WORDS: usize = 6;

/// The content of the file.
#[derive(Debug, Clone, Copy)]
pub(super) struct Mark {
    /// Writes that were synced.
    pub(super) count: u64,
    /// The number of the manifest, and its length that was intact and durable.
    pub(super) manifest: (u64, u64),
    /// The database was shut down cleanly.
    pub(super) closed: bool,
    /// The file was copied from a database that was not shut down. If that one was running, its
    /// write-ahead log may have been copied earlier than this file.
    pub(super) live_copy: bool,
}

impl Mark {
    /// Reads the file; none when it is missing or fails its checksum.
    pub(super) fn read(dir: &Path) -> io::Result<Option<Self>> {
        let path = dir.join(FILE);
        let bytes = match std::fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read?,
        };
        let Ok(words) = <[[u8; 8]; WORDS]>::try_from(bytes.as_chunks::<8>().0) else {
            return Ok(None);
        };
        let [count, number, len, inode, closed, _] = words.map(u64::from_be_bytes);
        let mark = Self {
            count,
            manifest: (number, len),
            closed: closed != 0,
            live_copy: closed == 0 && inode != std::fs::metadata(&path)?.ino(),
        };
        Ok((encode([count, number, len, inode, closed]) == bytes).then_some(mark))
    }
}

fn encode(words: [u64; WORDS - 1]) -> Vec<u8> {
    let mut bytes = words.map(u64::to_be_bytes).concat();
    let sum = checksum(CrcAlgorithm::Crc64Nvme, &bytes);
    bytes.extend(sum.to_be_bytes());
    bytes
}

/// The number of the last synced write that a database holds.
pub(super) fn stored_count(db: &DB) -> Result<u64, rocksdb::Error> {
    let Some(raft) = db.cf_handle(RAFT) else {
        return Ok(0);
    };
    let value = db.get_cf(raft, kept_key(PartitionId::ROOT, RaftRow::SyncedWrites))?;
    let value = value.and_then(|value| value.try_into().ok());
    Ok(value.map_or(0, u64::from_be_bytes))
}

/// The number and the path of the manifest that the file `CURRENT` names, if it names one.
pub(super) fn current_manifest(dir: &Path) -> io::Result<Option<(u64, PathBuf)>> {
    let name = String::from_utf8_lossy(&std::fs::read(dir.join("CURRENT"))?).into_owned();
    let name = name.trim_end_matches('\n');
    let number = name.strip_prefix("MANIFEST-").and_then(|n| n.parse().ok());
    Ok(number.map(|number| (number, dir.join(name))))
}

/// The manifest that the database writes.
struct Manifest {
    dir: PathBuf,
    file: File,
    number: u64,
    /// Its length when it was last read.
    seen: u64,
    /// Its length that is intact and durable.
    intact: u64,
}

impl Manifest {
    fn open(dir: &Path) -> io::Result<Self> {
        let current = current_manifest(dir)?;
        let (number, path) =
            current.ok_or_else(|| io::Error::other("the file CURRENT names no manifest"))?;
        Ok(Self {
            dir: dir.to_owned(),
            file: File::open(path)?,
            number,
            seen: 0,
            intact: 0,
        })
    }

    /// Reads what was appended, which happens once per flush or compaction.
    fn refresh(&mut self) -> io::Result<()> {
        let mut file = self.file.metadata()?;
        // RocksDB replaces a manifest that has grown long, and deletes it once the next is durable.
        if file.nlink() == 0 {
            *self = Self::open(&self.dir)?;
            file = self.file.metadata()?;
        }
        let len = file.len();
        if len <= self.seen {
            return Ok(());
        }
        let block = self.intact - self.intact % frames::BLOCK as u64;
        let mut tail = vec![0; usize::try_from(len - block).map_err(io::Error::other)?];
        self.file.read_exact_at(&mut tail, block)?;
        self.file.sync_data()?;
        (self.seen, self.intact) = (len, block + frames::intact_len(&tail) as u64);
        Ok(())
    }
}

/// Performs all synced writes of a database.
pub(super) struct Watermark {
    file: File,
    inode: u64,
    /// The count. Locked during a write, so that the numbers reach the log and the file in order.
    state: Mutex<(u64, Manifest)>,
}

impl Watermark {
    /// Continues the count of a database that was verified and has just been opened.
    pub(super) fn open(dir: &Path, db: &DB) -> io::Result<Self> {
        let mut options = File::options();
        let options = options.write(true).create(true).truncate(false);
        let file = options.open(dir.join(FILE))?;
        file.set_len(WORDS as u64 * 8)?;
        let manifest = Manifest::open(dir)?;
        let watermark = Self {
            inode: file.metadata()?.ino(),
            state: Mutex::new((stored_count(db).map_err(io::Error::other)?, manifest)),
            file,
        };
        watermark.write(db, WriteBatch::default())?;
        watermark.file.sync_all()?;
        File::open(dir)?.sync_all()?;
        Ok(watermark)
    }

    /// Writes a batch; it and all earlier writes are durable when this returns.
    pub(super) fn write(&self, db: &DB, batch: WriteBatch) -> io::Result<()> {
        self.advance(db, batch, 0)
    }

    /// Makes all writes and the file durable, and records a clean shutdown.
    pub(super) fn close(&self, db: &DB) -> io::Result<()> {
        self.advance(db, WriteBatch::default(), 1)?;
        self.file.sync_data()
    }

    fn advance(&self, db: &DB, mut batch: WriteBatch, closed: u64) -> io::Result<()> {
        let mut state = self.state.lock();
        let (count, manifest) = &mut *state;
        *count += 1;
        let key = kept_key(PartitionId::ROOT, RaftRow::SyncedWrites);
        batch.put_cf(family(db, RAFT), key, count.to_be_bytes());
        // A write with the `sync` option would block all other writes, and thus apply and its
        // runtime thread, until the device responds. A separate sync blocks none.
        db.write(batch).map_err(io::Error::other)?;
        db.flush_wal(true).map_err(io::Error::other)?;
        manifest.refresh()?;
        let content = encode([*count, manifest.number, manifest.intact, self.inode, closed]);
        self.file.write_all_at(&content, 0)
    }
}

#[cfg(test)]
mod tests {
    use rocksdb::Options;
    use rocksdb::statistics::Ticker;

    use super::*;

    /// PROTOCOLS 7.
    #[test]
    fn every_write_is_synced_outside_the_queue_of_writers() {
        let dir = tempfile::tempdir().unwrap();
        let mut options = Options::default();
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        options.enable_statistics();
        let db = DB::open_cf(&options, dir.path(), [RAFT]).unwrap();
        let watermark = Watermark::open(dir.path(), &db).unwrap();
        let syncs = || options.get_ticker_count(Ticker::WalFileSynced);
        let before = syncs();
        for _ in 0..3 {
            watermark.write(&db, WriteBatch::default()).unwrap();
        }
        assert_eq!(syncs(), before + 3);
        // This line counts only the syncs that are part of a write.
        let stats = db.property_value("rocksdb.dbstats").unwrap().unwrap();
        assert!(stats.contains("WAL: 4 writes, 0 syncs"), "{stats}");
    }

    /// PROTOCOLS 7.
    #[test]
    fn the_mark_follows_a_manifest_that_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let mut options = Options::default();
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        options.set_max_manifest_file_size(1);
        let db = DB::open_cf(&options, dir.path(), [RAFT]).unwrap();
        let watermark = Watermark::open(dir.path(), &db).unwrap();
        let marked = || Mark::read(dir.path()).unwrap().unwrap().manifest.0;
        let first = marked();
        let moved = (0..1000).any(|_| {
            db.flush_cf(family(&db, RAFT)).unwrap();
            watermark.write(&db, WriteBatch::default()).unwrap();
            marked() > first
        });
        assert!(moved);
    }
}

use std::io::IoSlice;
use std::sync::{Mutex, OnceLock};

use enfilade_placement::{BlobId, Epoch, VolumeId};

use super::*;
use crate::api::append::FragmentHeader;
use crate::api::read::FragmentRange;
use crate::drive::{QueuedRead, Result as DriveResult};
use crate::engine::ShardKey;
use crate::engine::record::{Body, Record};
use crate::engine::rows::RunRow;
use crate::erasure::checksum::{FragmentSeed, fragment_checksums};

const KEY: ShardKey = ShardKey {
    volume: VolumeId::new(1),
    member: 0,
};
const HEADER: usize = 4096;
const LEN: usize = 256 * 1024;

/// A file of which those who do not wait get bytes of an earlier time.
struct Stale {
    now: Vec<u8>,
    before: Vec<u8>,
    asked: Mutex<Vec<(u64, usize, ReadMode)>>,
}

impl DriveFile for Stale {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> DriveResult<usize> {
        let from = offset as usize;
        buffer.copy_from_slice(&self.now[from..from + buffer.len()]);
        Ok(buffer.len())
    }

    fn read_queued(
        &self,
        offset: u64,
        len: usize,
        way: ReadMode,
        _: &ReadGuard,
    ) -> Option<QueuedRead> {
        self.asked.lock().unwrap().push((offset, len, way));
        let from = offset as usize;
        let bytes = Bytes::copy_from_slice(&self.before[from..from + len]);
        Some(Box::pin(async move { Some(bytes) }))
    }

    fn write_at(&self, _: u64, _: &[IoSlice<'_>]) -> DriveResult<()> {
        Ok(())
    }

    fn size(&self) -> DriveResult<u64> {
        Ok(self.now.len() as u64)
    }

    fn start_write_back(&self, _: u64, _: u64) {}

    fn sync(&self) -> DriveResult<()> {
        Ok(())
    }

    fn set_len(&self, _: u64) -> DriveResult<()> {
        Ok(())
    }

    fn punch(&self, _: u64, _: u64) -> DriveResult<u64> {
        Ok(0)
    }
}

/// A file of one record with two fragments.
fn file() -> Stale {
    let payload: Vec<u8> = (0..2 * LEN).map(|i| ((i * 7) >> 5) as u8).collect();
    let fragment = |(stripe, bytes)| {
        let seed = FragmentSeed {
            volume: 1,
            blob: 2,
            stripe,
            index: 0,
        };
        FragmentHeader {
            len: LEN as u32,
            checksums: fragment_checksums(seed, bytes).collect(),
        }
    };
    let record = Record {
        sequence: 0,
        synced: 0,
        volume: KEY.volume,
        member: KEY.member,
        epoch: Epoch::FIRST,
        padding: 0,
        body: Body::Append {
            blob: BlobId::new(2),
            first_stripe: 0,
            fragments: (0..).zip(payload.chunks(LEN)).map(fragment).collect(),
            owner: None,
            marks: Vec::new(),
        },
    };
    let now = [record.encode(7, 0), payload].concat();
    Stale {
        before: now.clone(),
        now,
        asked: Mutex::default(),
    }
}

/// The run of that record, as if it began at a stripe.
pub(in crate::engine::read) fn run(first: u32) -> Arc<LocatedRun> {
    Arc::new(LocatedRun {
        log: KEY.log(7),
        blob: BlobId::new(2),
        first,
        run: RunRow {
            record: 0,
            header_len: HEADER as u32,
            payload: HEADER as u64,
            skip: 0,
            lens: vec![(2, LEN as u32)],
        },
        header: OnceLock::new(),
    })
}

fn fetch(stripes: &[u32]) -> Fetch {
    let (run, offset, len) = (run(0), 0, LEN as u32);
    let planned = |&stripe| {
        PlannedRead::new(
            Arc::clone(&run),
            &FragmentRange {
                stripe,
                offset,
                len,
            },
        )
    };
    Fetch(stripes.iter().map(planned).collect())
}

fn queued(fetch: &Fetch, file: &Stale) -> Option<RangeResults> {
    futures::executor::block_on(fetch.read_queued(file, &(Arc::new(()) as ReadGuard)))
}

fn bytes(answers: RangeResults) -> Vec<u8> {
    let blocks = answers.into_iter().map(|one| one.ok().expect("no fault"));
    blocks.flat_map(|blocks| blocks.bytes).collect()
}

#[test]
fn what_was_read_too_early_is_read_again_and_is_no_rot() {
    for at in [100, HEADER + LEN + 9] {
        let (mut file, both) = (file(), fetch(&[0, 1]));
        file.before[at] ^= 1;
        assert!(queued(&both, &file).is_none(), "wrong bytes were taken");
        assert!(bytes(both.read(&file)) == file.now[HEADER..]);
        file.now[at] ^= 1;
        let found = fetch(&[0, 1]).read(&file);
        assert_eq!(found[0].is_ok(), at > HEADER);
        assert!(matches!(found[1], Err(Fault::Rot { stripe: 1, .. })));
    }
}

/// PROTOCOLS 18.
#[test]
fn blocks_left_to_the_receiver_come_with_the_checksums_of_a_verified_header() {
    let (mut file, deferred) = (file(), || fetch(&[1]).verified_by(Verifier::Receiver));
    let checksums = |answers: Option<RangeResults>| {
        let blocks = answers?.remove(0).ok()?;
        Some(blocks.checksums)
    };
    let stored = checksums(queued(&fetch(&[1]), &file));
    assert!(stored.is_some());
    file.before[HEADER + LEN + 9] ^= 1;
    assert_eq!(checksums(queued(&deferred(), &file)), stored);
    file.before[100] ^= 1;
    assert_eq!(checksums(queued(&deferred(), &file)), None);
}

#[test]
fn a_header_is_read_once_and_with_the_fragments_that_follow_it() {
    let file = file();
    let asked = |fetch: &Fetch, from: usize| {
        assert!(bytes(queued(fetch, &file).unwrap()) == file.now[from..]);
        std::mem::take(&mut *file.asked.lock().unwrap())
    };
    let whole = (0, HEADER + 2 * LEN, ReadMode::Past);
    assert_eq!(asked(&fetch(&[0, 1]), HEADER), [whole]);
    let (second, at) = (fetch(&[1]), HEADER + LEN);
    let fragment = (at as u64, LEN, ReadMode::Past);
    assert_eq!(asked(&second, at), [(0, HEADER, ReadMode::Kept), fragment]);
    assert_eq!(asked(&second, at), [fragment]);
}

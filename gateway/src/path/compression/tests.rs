//! The stored form of compressed blobs, and the probe.

use super::*;
use crate::path::tests::noise;

const FRAME: usize = FRAME_LEN as usize;

/// Two frames of the bytes 0 to 15 in turn, and a raw frame of the five bytes `short`.
const GOLDEN: &str = include_str!("../../../golden/blob-1.txt");

/// Log lines, which compress to about a quarter.
pub(crate) fn text(len: usize, seed: u64) -> Vec<u8> {
    let line = |pair: &[u8; 2]| format!("GET /bucket/key-{} took {} ms\n", pair[0], pair[1]);
    let noise = noise(len / 8 + 2, seed);
    let lines: String = noise.as_chunks().0.iter().map(line).collect();
    lines.as_bytes()[..len].to_vec()
}

pub(crate) fn encode(plain: &[u8]) -> Vec<u8> {
    let mut stored = Vec::new();
    Encoder::new(plain.len() as u64).encode(plain, true, &mut stored);
    stored
}

/// The offset of every frame, and of the table.
pub(crate) fn offsets(stored: &[u8], len: usize) -> Vec<usize> {
    let table = stored.len() - table_len(len as u64) as usize;
    let entries = stored[table..].as_chunks().0.iter().skip(1);
    let entries = entries.map(|entry| u64::from_le_bytes(*entry) as usize);
    [0].into_iter().chain(entries).chain([table]).collect()
}

/// Decodes each frame at the offset that the table gives.
fn decode(stored: &[u8], len: usize) -> Result<Vec<u8>, CompressionError> {
    let mut plain = Vec::new();
    for (index, frame) in (0..).zip(offsets(stored, len).windows(2)) {
        let (header, frame) = stored[frame[0]..frame[1]].split_at(HEADER_LEN);
        let header = FrameHeader::parse(header, index, FRAME.min(len - plain.len()))?;
        assert_eq!(header.len, frame.len());
        plain.extend(header.decode(frame)?);
    }
    Ok(plain)
}

/// Another release of zstd may compress differently, so only the decoding and the bytes of the last
/// frame are pinned.
#[test]
fn the_pinned_blob_stays_readable() {
    let plain: Vec<u8> = (0..16).cycle().take(2 * FRAME).chain(*b"short").collect();
    let pinned = hex::decode(GOLDEN.split_whitespace().collect::<String>()).unwrap();
    assert!(decode(&pinned, plain.len()).unwrap() == plain);
    let [pinned, written] = [pinned, encode(&plain)].map(|stored| {
        let last = offsets(&stored, plain.len())[2];
        stored[last..stored.len() - 2 * ENTRY_LEN as usize].to_vec()
    });
    assert_eq!(written, pinned);
}

#[test]
fn a_blob_of_any_content_is_bounded_and_is_a_zstd_stream() {
    for len in [1, 200, FRAME - 1, FRAME, FRAME + 1, 3 * FRAME] {
        for plain in [text(len, 1), noise(len, 1), vec![0; len]] {
            let stored = encode(&plain);
            assert!(stored.len() as u64 <= frames_len_max(len as u64) + table_len(len as u64));
            assert!(decode(&stored, len).unwrap() == plain, "{len}");
            assert!(zstd::decode_all(&stored[..]).unwrap() == plain, "{len}");
        }
    }
}

#[test]
fn attempts_pause_after_incompressible_frames_and_resume() {
    let plain = [noise(8 * FRAME, 1), text(8 * FRAME, 1)].concat();
    let stored = encode(&plain);
    let offsets = offsets(&stored, plain.len());
    let is_raw = |frame: &&[usize]| frame[1] - frame[0] > FRAME;
    // The attempts at frames 0, 1, 3 and 6 fail, and the next is at frame 11.
    assert_eq!(offsets.windows(2).filter(is_raw).count(), 11);
    assert!(decode(&stored, plain.len()).unwrap() == plain);
}

#[test]
fn a_frame_that_expands_beyond_its_length_is_refused() {
    let frame = zstd::bulk::compress(&vec![0; 16 << 20], 1).unwrap();
    let header = [
        &HEADER_PREFIX[..],
        &(frame.len() as u32).to_le_bytes(),
        &[0; 4],
    ]
    .concat();
    let header = FrameHeader::parse(&header, 3, FRAME).unwrap();
    assert_eq!(header.decode(&frame), Err(CompressionError::Frame(3)));
    let huge = [&HEADER_PREFIX[..], &[0xff; 8]].concat();
    assert!(FrameHeader::parse(&huge, 0, FRAME).is_err());
}

#[test]
fn the_probe_tells_compressible_bodies_from_others() {
    let passes = |body: &[u8], len: Option<u64>| {
        probe::is_compressible(&body[..body.len().min(probe::window(len) as usize)], len)
    };
    for len in [500, 2049, 20_000, FRAME + 1, 1 << 20] {
        for declared in [None, Some(len as u64)] {
            assert!(passes(&text(len, 1), declared), "{len}");
            assert!(!passes(&noise(len, 1), declared), "{len}");
        }
    }
    assert!(!passes(&[], None));
    let photo = [text(8000, 1), noise(1 << 20, 1)].concat();
    assert!(!passes(&photo, Some(photo.len() as u64)));
}

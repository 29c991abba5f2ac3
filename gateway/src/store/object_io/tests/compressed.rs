//! Compressed blobs through the data path, with and without encryption.

use enfilade_meta::testing::eventually;

use super::*;
use crate::path::compression::tests::{encode, offsets, text};
use crate::path::types::CompressionError;

/// A client's bytes in one blob, and the length that the record holds if they are compressed.
type StoredPart = (Blob, u64, Option<u64>);

impl Fixture {
    async fn compress(
        &self,
        (number, encrypt): (u16, bool),
        body: Body,
        len: Option<u64>,
    ) -> Result<StoredBlob, WriteError> {
        let mut body = self.cluster.body("key", body);
        (body.len, body.len_max) = (len, 5 << 30);
        body.owner.upload = Some((UploadId::new(1), number));
        let options = WriteOptions {
            compress: true,
            key: encrypt.then_some(&self.key),
            ..self.options()
        };
        write(&self.cluster.path, body, options).await
    }

    async fn decompress(
        &self,
        parts: &[StoredPart],
        encrypted: bool,
        range: Range<usize>,
    ) -> Result<Vec<u8>, ReadError> {
        let blobs: Vec<Blob> = parts.iter().map(|part| part.0.clone()).collect();
        let mut found = object(&blobs);
        found.record.parts = parts.iter().map(|part| part.1).collect();
        found.record.len = found.record.parts.iter().sum();
        let Content::Extended(content) = &mut found.record.content else {
            unreachable!("the record has extensions");
        };
        if !encrypted {
            content.extensions = Extensions::default();
        }
        content.extensions.set(Extension::Compressed(Compressed {
            len: found.record.len,
            crc64: None,
            parts: parts.iter().map(|part| part.2).collect(),
        }));
        let stored = |found: FetchedObject, range| {
            (self.cluster.path).read(self.cluster.key("key"), found.into(), range)
        };
        let key = encrypted.then(|| self.key.clone());
        let bytes = read_from(stored, found, key, range.start as u64..range.end as u64).await?;
        Ok(bytes.try_collect::<Vec<Bytes>>().await?.concat())
    }

    /// Stores prepared bytes with valid CRCs, so that only the frames can reveal damage.
    async fn forge(&self, stored: &[u8], len: usize) -> [StoredPart; 1] {
        let blob = self.cluster.write(stored, FRAME).await.unwrap().blob;
        [(blob, len as u64, Some(stored.len() as u64))]
    }
}

#[tokio::test(start_paused = true)]
async fn bodies_of_any_length_and_content_round_trip_with_the_clients_digests() {
    let fixture = Fixture::new().await;
    for len in [0, 1, 500, FRAME, FRAME + 1, 4 * FRAME, 9 * FRAME + 1] {
        for (bytes, shrinks) in [(text(len, 1), len > 1), (noise(len, 1), false)] {
            for (declared, encrypt) in [(true, false), (false, false), (true, true), (false, true)]
            {
                let declared = declared.then_some(len as u64);
                let stored = fixture.compress((1, encrypt), pieces(&bytes, 30_000), declared);
                let stored = stored.await.unwrap();
                assert_eq!(stored.compressed_len.is_some(), shrinks, "{len}");
                let crc64 = u64::from_be_bytes(crypto::Crc64Nvme::checksum(&bytes));
                assert_eq!(
                    (stored.len, stored.digests.crc64),
                    (len as u64, Some(crc64))
                );
                assert_eq!(stored.digests.md5, Some(crypto::Md5::checksum(&bytes)));
                let parts = [(stored.blob, stored.len, stored.compressed_len)];
                let read = fixture.decompress(&parts, encrypt, 0..usize::MAX).await;
                assert!(read.unwrap() == bytes, "{len}");
            }
        }
    }
    eventually(async || fixture.leased() == 0).await;
}

#[tokio::test(start_paused = true)]
async fn every_range_around_frame_and_part_boundaries_is_read_correctly() {
    let fixture = Fixture::new().await;
    let mixed = [text(FRAME, 1), noise(FRAME, 1), text(FRAME + 5, 2)].concat();
    let bodies = [
        mixed,
        noise(FRAME, 2),
        Vec::new(),
        text(2 * FRAME, 3),
        text(900, 4),
    ];
    let whole = bodies.concat();
    let edges = [
        0,
        FRAME,
        3 * FRAME,
        3 * FRAME + 5,
        4 * FRAME + 5,
        5 * FRAME + 5,
        6 * FRAME + 5,
    ];
    let near = |at: usize| [at.saturating_sub(1), at, at + 1];
    let offsets: Vec<usize> = edges
        .into_iter()
        .flat_map(near)
        .chain([whole.len()])
        .collect();
    for encrypt in [false, true] {
        let mut parts = Vec::new();
        for (number, body) in (1..).zip(&bodies) {
            let stored = fixture.compress((number, encrypt), pieces(body, 50_000), None);
            let stored = stored.await.unwrap();
            parts.push((stored.blob, stored.len, stored.compressed_len));
        }
        let compressed: Vec<bool> = parts.iter().map(|part| part.2.is_some()).collect();
        assert_eq!(compressed, [true, false, false, true, true]);
        for &start in &offsets {
            for &end in offsets.iter().filter(|end| **end >= start) {
                let read = fixture.decompress(&parts, encrypt, start..end).await;
                assert!(read.unwrap() == whole[start..end], "{start}..{end}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_range_fetches_only_its_frames_and_their_table_entries() {
    let (fixture, bytes) = (Fixture::new().await, text(8 * FRAME, 1));
    let stored = encode(&bytes);
    let (at, parts) = (
        offsets(&stored, bytes.len()),
        fixture.forge(&stored, bytes.len()).await,
    );
    let fetched = &fixture.cluster.path.metrics().read_bytes;
    for (range, expected) in [
        (0..8 * FRAME, stored.len()),
        (0..10, at[1] + 8),
        (3 * FRAME + 1..4 * FRAME, at[4] - at[3] + 16),
        (3 * FRAME - 1..4 * FRAME + 1, at[5] - at[2] + 32),
        (8 * FRAME - 1..8 * FRAME, at[8] - at[7] + 8),
    ] {
        let before = fetched.get();
        let read = fixture.decompress(&parts, false, range.clone()).await;
        assert!(read.unwrap() == bytes[range.clone()]);
        assert_eq!(fetched.get() - before, expected as u64, "{range:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn damaged_frames_and_table_entries_fail_the_read() {
    let fixture = Fixture::new().await;
    let bytes = [text(2 * FRAME, 1), noise(FRAME, 1), text(FRAME, 2)].concat();
    let good = encode(&bytes);
    let at = offsets(&good, bytes.len());
    let flipped = |position: usize| {
        let mut stored = good.clone();
        stored[position] ^= 1;
        stored
    };
    let with_entry = |index: usize, offset: usize| {
        let mut stored = good.clone();
        stored[at[4] + 8 * index..][..8].copy_from_slice(&(offset as u64).to_le_bytes());
        stored
    };
    let second = FRAME..2 * FRAME;
    for (stored, range, expected) in [
        (flipped(at[1]), second.clone(), CompressionError::Frame(1)),
        (
            flipped(at[1] + 8),
            second.clone(),
            CompressionError::Frame(1),
        ),
        (
            flipped(at[1] + 12),
            second.clone(),
            CompressionError::Frame(1),
        ),
        (
            flipped(at[2] - 500),
            second.clone(),
            CompressionError::Frame(1),
        ),
        (
            flipped(at[2] + 500),
            0..4 * FRAME,
            CompressionError::Frame(2),
        ),
        (with_entry(1, 0), second.clone(), CompressionError::Frame(1)),
        (
            with_entry(1, at[3]),
            second.clone(),
            CompressionError::Table,
        ),
        (
            with_entry(2, at[2] - 1),
            second.clone(),
            CompressionError::Frame(1),
        ),
        (
            with_entry(2, at[3]),
            second.clone(),
            CompressionError::Length,
        ),
        (with_entry(2, usize::MAX), second, CompressionError::Table),
    ] {
        let parts = fixture.forge(&stored, bytes.len()).await;
        match fixture.decompress(&parts, false, range).await {
            Err(ReadError::Undecodable(error)) => assert_eq!(error, expected),
            other => panic!("{expected:?}: {:?}", other.map(|read| read.len())),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_body_that_fails_or_ends_early_is_not_stored() {
    let fixture = Fixture::new().await;
    for len in [500, FRAME, 4 * FRAME, 5 * FRAME] {
        for bytes in [text(len, 1), noise(len, 1)] {
            for declared in [None, Some(len as u64)] {
                let broken = stream::iter([Err(BodyError::Mismatch("signature".to_owned()))]);
                let body = pieces(&bytes, FRAME).chain(broken).boxed();
                let error = fixture.compress((1, false), body, declared).await.err();
                assert!(matches!(
                    error,
                    Some(WriteError::Body(BodyError::Mismatch(_)))
                ));
            }
            let short = fixture.compress((1, false), pieces(&bytes, FRAME), Some(len as u64 + 1));
            let error = short.await.err();
            assert!(matches!(
                error,
                Some(WriteError::Body(BodyError::Incomplete(_)))
            ));
        }
    }
    eventually(async || fixture.leased() == 0).await;
}

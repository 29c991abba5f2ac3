//! The format of the objects on a tier.

use std::ops::Range;

use bytes::Bytes;
use enfilade_meta::api::residency::{CopyState, RemoteId};
use enfilade_meta::api::work::JobId;
use enfilade_placement::{BucketId, ClusterId, Incarnation, Stamp};
use enfilade_remote::{Credentials, Location, TierStore};
use futures::TryStreamExt;
use tempfile::TempDir;

use super::manifest::{self, BucketDescription, Manifest};
use crate::path::tests::noise;
use crate::path::types::TierError;
use crate::store::tier::format::{
    self, BLOCK_LEN, CHUNK_LEN, ChunkEncoder, Component, CopyName, Trailer,
};
use crate::store::tier::read::BlockReader;

const NAME: &str = "ab000000000000000000000000000001-00000000000000000000000000000002-3-2a-1";

/// Format version 1. These files never change.
const MANIFEST: &[u8] = include_bytes!("../../../golden/manifest-1.json");
const BUCKET: &[u8] = include_bytes!("../../../golden/bucket-1.json");
const CHUNK: &str = include_str!("../../../golden/chunk-1.txt");

fn trailer() -> Trailer {
    Trailer {
        bucket: BucketId::new(7),
        key: "a/é".to_owned(),
        stamp: Stamp::new(9),
    }
}

/// The chunks of `data`, which arrives in pieces that fit neither blocks nor chunks.
fn chunks(data: &[u8]) -> Vec<Bytes> {
    let (len, trailer) = (data.len() as u64, trailer());
    let mut pieces = data.chunks(50_001).map(Bytes::copy_from_slice);
    let mut rest = Bytes::new();
    let encode = |index| {
        let mut encoder = ChunkEncoder::new(NAME, len, index, &trailer.key);
        encoder.fill(&mut rest);
        while !encoder.is_full() {
            rest = pieces.next().unwrap();
            encoder.fill(&mut rest);
        }
        let chunk = encoder.finish(&trailer);
        let expected = format::chunk_object_len(len, index, &trailer.key);
        assert_eq!(chunk.len() as u64, expected);
        chunk
    };
    (0..format::chunk_count(len)).map(encode).collect()
}

struct Tier {
    store: TierStore,
    _folder: TempDir,
}

impl Tier {
    async fn holding(data: &[u8]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let endpoint = Location::Folder(folder.path().to_owned()).into();
        let tier = Self {
            store: TierStore::open(&endpoint, &Credentials::None).unwrap(),
            _folder: folder,
        };
        for (index, chunk) in (0..).zip(chunks(data)) {
            tier.put(index, &chunk).await;
        }
        tier
    }

    async fn put(&self, index: u64, chunk: &[u8]) {
        let (object, chunk) = (
            Component::Chunk(index).object(NAME),
            Bytes::copy_from_slice(chunk),
        );
        self.store.put(&object, vec![chunk]).await.unwrap();
    }

    async fn read(&self, len: usize, range: Range<u64>) -> Result<Vec<u8>, TierError> {
        let reader = BlockReader::new(self.store.clone(), NAME, len as u64, range);
        let blocks: Vec<Bytes> = reader.into_stream().try_collect().await?;
        Ok(blocks.concat())
    }
}

#[test]
fn names_are_pinned_and_foreign_objects_are_not_ours() {
    let name = CopyName {
        random: (0xab << 120) + 1,
        cluster: ClusterId::new(2),
        incarnation: Incarnation::new(3),
        job: JobId(42),
        chunks: 1,
        slot: None,
    };
    assert_eq!(
        (name.to_string().as_str(), CopyName::parse(NAME)),
        (NAME, Some(name))
    );
    let all = [
        Component::Chunk(12),
        Component::Manifest,
        Component::Tombstone,
    ];
    for (component, suffix) in all.into_iter().zip(["12", "json", "deleted"]) {
        let object = format!("objects/ab/{NAME}.{suffix}");
        assert_eq!(component.object(NAME), object);
        assert_eq!(Component::parse(&object), Some((NAME, component)));
    }
    for foreign in [
        format!("objects/ac/{NAME}.0"),
        format!("objects/ab/{NAME}.00"),
        format!("objects/ab/{NAME}.json.bak"),
        format!("objects/ab/{NAME}-1.0"),
        "objects/ab/abc.json".to_owned(),
    ] {
        assert_eq!(Component::parse(&foreign), None, "{foreign}");
    }
}

#[test]
fn the_chunk_format_is_pinned() {
    let chunk = chunks(b"hello").remove(0);
    assert_eq!(hex::encode(&chunk), CHUNK.trim());
    assert_eq!(Trailer::decode(NAME, &chunk), Some(trailer()));
    assert_eq!(Trailer::decode("another", &chunk), None);
    for index in 5 + 8..chunk.len() {
        let mut altered = chunk.to_vec();
        altered[index] ^= 0x40;
        assert_eq!(Trailer::decode(NAME, &altered), None, "byte {index}");
    }
}

#[test]
fn the_json_formats_are_pinned() {
    let decoded: Manifest = manifest::decode(MANIFEST).unwrap();
    assert_eq!(manifest::encode(&decoded), MANIFEST);
    let record = decoded.to_record(RemoteId(5));
    assert!(!record.is_local() && record.extensions().encryption().is_some());
    assert_eq!(record.residency().copies[0].state, CopyState::Verified);
    let again = Manifest::of(decoded.bucket.clone(), &decoded.key, &record, true, NAME);
    assert_eq!(again, decoded);

    let bucket: BucketDescription = manifest::decode(BUCKET).unwrap();
    assert_eq!(manifest::encode(&bucket), BUCKET);
    assert_eq!(bucket.documents(), [("tagging", Bytes::from_static(b"{}"))]);
}

#[test]
fn every_altered_or_truncated_manifest_is_refused() {
    for index in 0..MANIFEST.len() {
        let mut altered = MANIFEST.to_vec();
        altered[index] ^= 1;
        assert!(manifest::decode::<Manifest>(&altered).is_err(), "{index}");
        assert!(manifest::decode::<Manifest>(&MANIFEST[..index]).is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn ranges_across_blocks_and_chunks_read_back() {
    let len = CHUNK_LEN + 2 * BLOCK_LEN + 17;
    let data = noise(len as usize, 1);
    let tier = Tier::holding(&data).await;
    let (block, chunk) = (BLOCK_LEN, CHUNK_LEN);
    for range in [
        0..len,
        0..0,
        5..6,
        block - 1..block + 1,
        chunk - block..chunk,
        chunk - 1..chunk + 1,
        chunk..chunk + block,
        len - 1..len + 100,
    ] {
        let expected = &data[range.start as usize..range.end.min(len) as usize];
        let read = tier.read(data.len(), range.clone()).await.unwrap();
        assert!(read == expected, "{range:?}");
    }
    let chunk = tier.store.head(&Component::Chunk(1).object(NAME)).await;
    let found = format::read_trailer(&tier.store, NAME, &chunk.unwrap()).await;
    assert_eq!(found, Ok(trailer()));
}

#[tokio::test(start_paused = true)]
async fn altered_swapped_truncated_and_missing_blocks_are_damage() {
    let block = BLOCK_LEN as usize + 8;
    let data = noise(3 * BLOCK_LEN as usize, 2);
    let (tier, good) = (Tier::holding(&data).await, chunks(&data).remove(0));
    let mut altered = good.to_vec();
    altered[block + 9] ^= 1;
    let swapped = [
        &good[..block],
        &good[2 * block..3 * block],
        &good[block..2 * block],
    ]
    .concat();
    for bad in [
        &altered[..],
        &swapped,
        &good[..block + 100],
        &good[..10],
        &[],
    ] {
        tier.put(0, bad).await;
        let read = tier.read(data.len(), BLOCK_LEN..BLOCK_LEN + 1).await;
        assert!(matches!(read, Err(TierError::Damaged(_))), "{read:?}");
    }
    format::delete_copy(&tier.store, NAME).await.unwrap();
    let read = tier.read(data.len(), 0..1).await;
    assert!(matches!(read, Err(TierError::Damaged(_))), "{read:?}");
}

#[test]
fn large_uploads_that_share_a_slow_link_are_not_presumed_dead() {
    // Two tasks with 16 uploads each, on 10 Mbit/s.
    let (len, uploads, link_bytes_per_ms) = (10_u64 << 30, 32, 1250);
    assert!(super::upload::time_limit_ms(len) > len * uploads / link_bytes_per_ms);
}

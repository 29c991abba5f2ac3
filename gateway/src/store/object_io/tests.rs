//! Encrypted blobs through the data path, on in-memory drives.

mod compressed;

use bytes::Bytes;
use enfilade_crypto::frame::{FrameError, PLAIN_LEN, STORED_LEN, plain_len, stored_len};
use enfilade_meta::api::extension::{Encryption, ExtendedContent, KeySource};
use enfilade_meta::api::record::{
    Attributes, Blob, ChecksumAlgorithm, Content, ObjectRecord, VersionKind,
};
use enfilade_meta::testing::eventually;
use enfilade_placement::{Stamp, UploadId};
use futures::{StreamExt, TryStreamExt, future, stream};
use s3s::crypto::{self, Checksum as _};

use super::*;
use crate::path::tests::{Cluster, noise, pieces, profile};
use crate::path::types::{Body, BodyDigests, BodyError};

const FRAME: usize = PLAIN_LEN as usize;

struct Fixture {
    cluster: Cluster,
    key: DataKey,
}

impl Fixture {
    /// Nothing is stored inline, so that blobs can be read without a committed record.
    async fn new() -> Self {
        Self {
            cluster: Cluster::start(profile("4+2"), 6, |settings| settings.inline_limit = 0).await,
            key: DataKey::generate(),
        }
    }

    const fn options(&self) -> WriteOptions<'_> {
        WriteOptions {
            kind: None,
            compress: false,
            key: Some(&self.key),
            needs_crc64: true,
        }
    }

    async fn write(&self, body: Body, len: Option<u64>) -> Result<StoredBlob, WriteError> {
        let mut body = self.cluster.body("key", body);
        (body.len, body.digest) = (len, Some(ChecksumAlgorithm::Sha256));
        write(&self.cluster.path, body, self.options()).await
    }

    async fn write_part(&self, number: u16, bytes: &[u8]) -> Blob {
        let mut body = self.cluster.body("key", pieces(bytes, 50_000));
        body.owner.upload = Some((UploadId::new(1), number));
        let stored = write(&self.cluster.path, body, self.options()).await;
        stored.unwrap().blob
    }

    async fn open(&self, blobs: &[Blob], range: Range<u64>) -> Result<ReadStream, ReadError> {
        let (at, key) = (self.cluster.key("key"), Some(self.key.clone()));
        let path = &self.cluster.path;
        let stored = |found: FetchedObject, range| path.read(at.clone(), found.into(), range);
        read_from(stored, object(blobs), key, range).await
    }

    async fn read(&self, blobs: &[Blob], range: Range<u64>) -> Result<Vec<u8>, ReadError> {
        let chunks: Vec<Bytes> = self.open(blobs, range).await?.try_collect().await?;
        Ok(chunks.concat())
    }

    fn leased(&self) -> i64 {
        self.cluster.path.metrics().write_budget.get()
    }
}

fn object(blobs: &[Blob]) -> FetchedObject {
    let parts: Vec<u64> = blobs.iter().map(|blob| plain_len(blob.len)).collect();
    let encryption = Extension::Encryption(Encryption {
        source: KeySource::Cluster,
        wrapped_key: Vec::new(),
    });
    let content = ExtendedContent {
        revision: 0,
        extensions: [encryption].into_iter().collect(),
        content: Content::Blobs(blobs.to_vec()),
        residency: enfilade_meta::api::residency::Residency::default(),
    };
    let record = ObjectRecord {
        stamp: Stamp::new(1),
        kind: VersionKind::Object,
        null_version: true,
        len: parts.iter().sum(),
        etag: String::new(),
        modified_ms: 0,
        attributes: Attributes::default(),
        checksum: None,
        parts,
        content: Content::Extended(Box::new(content)),
    };
    let inline = Bytes::new();
    FetchedObject { record, inline }
}

#[tokio::test(start_paused = true)]
async fn bodies_of_known_and_unknown_length_round_trip_with_plaintext_digests() {
    let fixture = Fixture::new().await;
    for len in [
        0,
        1,
        FRAME - 1,
        FRAME,
        FRAME + 1,
        4 * FRAME,
        4 * FRAME + 1,
        9 * FRAME,
    ] {
        let bytes = noise(len, 1);
        for (declared, piece) in [(true, 1000), (false, 1000), (false, FRAME), (true, 1 << 20)] {
            let declared = declared.then_some(len as u64);
            let stored = fixture
                .write(pieces(&bytes, piece), declared)
                .await
                .unwrap();
            assert_eq!(
                (stored.len, stored.blob.len),
                (len as u64, stored_len(len as u64))
            );
            let sha256 = crypto::Sha256::checksum(&bytes).to_vec();
            let expected = BodyDigests {
                md5: Some(crypto::Md5::checksum(&bytes)),
                crc64: Some(u64::from_be_bytes(crypto::Crc64Nvme::checksum(&bytes))),
                asked: Some((ChecksumAlgorithm::Sha256, sha256)),
            };
            assert_eq!(stored.digests, expected);
            assert!(fixture.read(&[stored.blob], 0..u64::MAX).await.unwrap() == bytes);
        }
    }
    eventually(async || fixture.leased() == 0).await;
}

#[tokio::test(start_paused = true)]
async fn every_range_around_frame_and_part_boundaries_reads_only_its_frames() {
    let fixture = Fixture::new().await;
    let parts = [
        noise(2 * FRAME + 5, 1),
        noise(FRAME, 2),
        Vec::new(),
        noise(3, 3),
    ];
    let mut blobs = Vec::new();
    for (number, part) in [1, 4, 5, 300].into_iter().zip(&parts) {
        blobs.push(fixture.write_part(number, part).await);
    }
    let whole = parts.concat();
    let frame_starts = [
        0,
        FRAME,
        2 * FRAME,
        2 * FRAME + 5,
        3 * FRAME + 5,
        whole.len(),
    ];
    let near = |at: usize| [at.saturating_sub(1), at, (at + 1).min(whole.len())];
    let offsets: Vec<usize> = frame_starts.into_iter().flat_map(near).collect();
    let fetched = &fixture.cluster.path.metrics().read_bytes;
    for &start in &offsets {
        for &end in offsets.iter().filter(|end| **end > start) {
            let before = fetched.get();
            let bytes = fixture.read(&blobs, start as u64..end as u64).await;
            assert!(bytes.unwrap() == whole[start..end], "{start}..{end}");
            let frames = frame_starts
                .windows(2)
                .filter(|f| f[0] < end && f[1] > start);
            let stored: u64 = frames.map(|f| stored_len((f[1] - f[0]) as u64)).sum();
            assert_eq!(fetched.get() - before, stored, "{start}..{end}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn truncated_reordered_and_altered_frames_fail_the_read() {
    let fixture = Fixture::new().await;
    let (bytes, frame) = (noise(7 * FRAME, 1), STORED_LEN as usize);
    let good = Sealer::new(&fixture.key, 0).seal(&bytes, true).unwrap();
    let mut altered = good.clone();
    altered[5 * frame + 100] ^= 1;
    let mut reordered = good.clone();
    reordered[..2 * frame].rotate_left(frame);
    for (stored, invalid) in [
        (&good[..], None),
        (&altered, Some(5)),
        (&reordered, Some(0)),
        (&good[..6 * frame], Some(5)),
        (&good[..7 * frame - 1], Some(6)),
    ] {
        // Stored with valid CRCs, so that only the frames can reveal the damage.
        let blob = fixture.cluster.write(stored, frame).await.unwrap().blob;
        match (fixture.read(&[blob], 0..u64::MAX).await, invalid) {
            (Ok(read), None) => assert!(read == bytes),
            (Err(ReadError::Undecryptable(error)), Some(at)) => assert_eq!(error, FrameError(at)),
            (other, _) => panic!("{invalid:?}: {:?}", other.map(|read| read.len())),
        }
    }
    let first = fixture.write_part(1, b"first").await;
    let second = fixture.write_part(2, b"second").await;
    let swapped = fixture.read(&[second, first], 0..u64::MAX).await;
    assert!(matches!(swapped, Err(ReadError::Undecryptable(_))));
}

#[tokio::test(start_paused = true)]
async fn a_body_that_fails_or_ends_early_is_not_stored() {
    let fixture = Fixture::new().await;
    let broken = || stream::iter([Err(BodyError::Mismatch("signature".to_owned()))]);
    for len in [0, 10, FRAME, 4 * FRAME, 5 * FRAME] {
        let bytes = noise(len, 1);
        for declared in [None, Some(len as u64)] {
            let body = pieces(&bytes, FRAME).chain(broken()).boxed();
            let error = fixture.write(body, declared).await.err();
            assert!(
                matches!(error, Some(WriteError::Body(BodyError::Mismatch(_)))),
                "{len}"
            );
        }
        let short = fixture.write(pieces(&bytes, FRAME), Some(len as u64 + 1));
        let error = short.await.err();
        assert!(
            matches!(error, Some(WriteError::Body(BodyError::Incomplete(_)))),
            "{len}"
        );
    }
    eventually(async || fixture.leased() == 0).await;
}

#[tokio::test(start_paused = true)]
async fn a_stalled_upload_holds_little_memory_and_resumes() {
    let fixture = Fixture::new().await;
    let bytes = noise(6 * FRAME, 1);
    let (resume, resumed) = tokio::sync::oneshot::channel::<()>();
    let rest = pieces(&bytes[100..], 10_000);
    let rest = stream::once(async move { resumed.await.map(|()| rest).unwrap() });
    let body = pieces(&bytes[..100], 10).chain(rest.flatten()).boxed();
    let stall = async {
        let one_frame = i64::try_from(STORED_LEN).unwrap();
        // The gauge also counts the incomplete stripe, which is smaller than a frame here.
        eventually(async || (one_frame..2 * one_frame).contains(&fixture.leased())).await;
        resume.send(()).unwrap();
    };
    let (stored, ()) = future::join(fixture.write(body, None), stall).await;
    assert!(
        fixture
            .read(&[stored.unwrap().blob], 0..u64::MAX)
            .await
            .unwrap()
            == bytes
    );
}

use enfilade_meta::api::command::{Conditions, KeyOp, NewObject, WriteRequest};
use enfilade_meta::api::memory::MemoryMetadata;
use enfilade_meta::api::record::{Attributes, Layout};
use enfilade_meta::api::root::{BootstrapParams, Bucket, RootCommand, RootReply};
use enfilade_placement::{BlobId, ClusterId, EnclosureId, RequestId};

use super::*;

#[test]
fn raw_bytes_include_parity_padding_and_inline_replicas() {
    let raw = |len, layout: Option<Layout>| {
        let place = layout.map_or(Place::Inline, |layout| Place::Striped {
            profile: "4+2".parse().unwrap(),
            layout,
            extents: Vec::new(),
        });
        let (id, crc64) = (BlobId::new(1), 0);
        raw_len(
            &Blob {
                id,
                len,
                crc64,
                place,
            },
            5,
        )
    };
    assert_eq!(raw(100, None), 500);
    assert_eq!(raw(4 << 20, Some(Layout::Full)), 6 << 20);
    assert_eq!(raw((4 << 20) + 1, Some(Layout::Full)), (6 << 20) + 6 * 128);
    assert_eq!(raw(20_480, Some(Layout::Shortened)), 3 * 20_480);
}

async fn root(metadata: &MemoryMetadata, command: RootCommand) -> RootReply {
    let request = RequestId::new(Env::real().random.next_u128());
    metadata.root(request, command).await.unwrap().unwrap()
}

/// Creates a bucket in which each key is an object whose ETag is that key.
async fn fill(metadata: &MemoryMetadata, name: &str, keys: &[&str]) -> Bucket {
    let create = RootCommand::CreateBucket {
        name: name.to_owned(),
        owner: "owner".to_owned(),
        created_ms: 1,
    };
    let RootReply::Bucket(bucket) = root(metadata, create).await else {
        panic!("no bucket was created");
    };
    for key in keys {
        let id = BlobId::new(Env::real().random.next_u128());
        let object = NewObject {
            etag: (*key).to_owned(),
            modified_ms: 1,
            attributes: Attributes::default(),
            checksum: None,
            blob: Blob {
                id,
                len: 1,
                crc64: 0,
                place: Place::Inline,
            },
            inline: "x".into(),
        };
        let conditions = Conditions::default();
        let request = WriteRequest {
            request: id.into(),
            bucket: bucket.id,
            revision: bucket.revision,
            key: (*key).to_owned(),
            op: KeyOp::Put { object, conditions },
        };
        metadata.write(request).await.unwrap().unwrap();
    }
    bucket
}

#[tokio::test(start_paused = true)]
async fn pages_visit_each_version_once_while_partitions_split() {
    const KEYS: [&str; 6] = ["a", "b", "m", "n", "y", "z"];
    let params = BootstrapParams {
        cluster: ClusterId::new(1),
        profile: "2+1".parse().unwrap(),
        volume_target: 1 << 30,
        open_volumes: 1,
        replicas: vec![EnclosureId::new(1)],
    };
    let metadata = MemoryMetadata::born(params, Env::real());
    fill(&metadata, "before", &["other"]).await;
    let bucket = fill(&metadata, "surveyed", &KEYS).await.id;
    fill(&metadata, "after", &["other"]).await;
    // Ahead of the cursor, behind it, and such that a partition is empty.
    let mut splits = ["m", "aa", "c", "z"].into_iter();
    for (time, pages) in [
        (Duration::ZERO, KEYS.len() + 1),
        (Duration::from_secs(3600), 1),
    ] {
        let (mut seen, mut after) = (Vec::new(), None);
        for _ in 0..pages {
            let visit = |record: &ObjectRecord, _: &[Blob]| seen.push(record.etag.clone());
            after = page_within(time, &metadata, bucket, after, visit)
                .await
                .unwrap();
            if let Some(key) = splits.next() {
                let at = RowPrefix::of_keys_from(bucket, key);
                let view = metadata.watch(0, Duration::ZERO).await.unwrap();
                let holder = view.partition_of(at.as_bytes()).unwrap();
                let (partition, epoch) = (holder.id, holder.epoch);
                root(
                    &metadata,
                    RootCommand::BeginSplit {
                        partition,
                        epoch,
                        at,
                    },
                )
                .await;
            }
        }
        assert_eq!((seen, after), (KEYS.map(str::to_owned).to_vec(), None));
    }
}

//! Garbage collection beside a long read.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::command::{Conditions, KeyOp, NewObject, WriteRequest};
use enfilade_meta::api::garbage::GarbageQuery;
use enfilade_meta::api::heartbeat::GatewayHeartbeat;
use enfilade_meta::api::level::Level;
use enfilade_meta::api::reads::{DataId, ReadReport};
use enfilade_meta::api::record::{Attributes, Blob, Extent, Layout, Place};
use enfilade_meta::client::Remote;
use enfilade_meta::testing::{check, until};
use enfilade_placement::{BlobId, ClusterId, GatewayId, Incarnation, Profile, RequestId, VolumeId};

use super::harness::{Cluster, FIRST, bucket, delete};

const VOLUME: VolumeId = VolumeId::new(1);
const HOUR: Duration = Duration::from_secs(3600);

/// Writes and deletes the blobs 1 and 2, which share a volume.
async fn make_garbage(client: &Remote, profile: Profile) {
    let bucket = bucket(client, "bucket").await;
    for id in 1..=2 {
        let extents = vec![Extent {
            volume: VOLUME,
            first_stripe: 0,
            stripes: 1,
        }];
        let place = Place::Striped {
            profile,
            layout: Layout::Full,
            extents,
        };
        let object = NewObject {
            etag: "etag".to_owned(),
            modified_ms: 0,
            attributes: Attributes::default(),
            checksum: None,
            blob: Blob {
                id: BlobId::new(id),
                len: 100_000,
                crc64: 0,
                place,
            },
            inline: Bytes::new(),
        };
        let conditions = Conditions::default();
        let request = WriteRequest {
            request: RequestId::new(1000 + id),
            bucket,
            revision: 1,
            key: "key".to_owned(),
            op: KeyOp::Put { object, conditions },
        };
        client.write(request).await.unwrap().unwrap();
    }
    delete(client, bucket, "key").await.unwrap().unwrap();
}

/// The blobs that a node is given while some read is an hour old.
async fn due(client: &Remote) -> Vec<u128> {
    let query = GarbageQuery {
        partition: FIRST,
        shards: vec![(VOLUME, 0)],
        limit: 10,
        spare: HOUR,
    };
    let entries = client.garbage(query).await.unwrap();
    entries.iter().map(|entry| entry.blob.get()).collect()
}

/// Reports a read of the blobs `kept`, which must never be due, until `expected` are.
async fn read_until_due(cluster: &Cluster, client: &Remote, kept: &[u128], expected: &[u128]) {
    let need = |id: &u128| (DataId::of_blob(BlobId::new(*id)), HOUR);
    let report = ReadReport {
        beat: GatewayHeartbeat {
            cluster: ClusterId::new(7),
            incarnation: Incarnation::new(1),
            gateway: GatewayId::new(1),
            oldest_read: Some(HOUR),
        },
        unnamed: None,
        needs: kept.iter().map(need).collect::<BTreeMap<_, _>>(),
    };
    until("the garbage is due", async || {
        client.report_reads(report.clone()).await.unwrap();
        (cluster.services()).for_each(|(_, service)| service.0.reads.skip_settling());
        let due = due(client).await;
        assert!(kept.iter().all(|blob| !due.contains(blob)));
        check(due, |due| *due == expected)
    })
    .await;
}

/// PROTOCOLS 20.
#[tokio::test(start_paused = true)]
async fn a_long_read_retains_only_its_blobs() {
    let profile = Profile::new(4, 2).unwrap();
    let cluster = Cluster::start_at(Level::NEWEST, profile, 1, |_| ()).await;
    let client = cluster.client();
    make_garbage(&client, profile).await;
    assert!(due(&client).await.is_empty());
    read_until_due(&cluster, &client, &[1], &[2]).await;
    read_until_due(&cluster, &client, &[], &[1, 2]).await;
    cluster.stop().await;
}

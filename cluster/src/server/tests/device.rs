//! Metadata devices that fill up (PROTOCOLS 8).

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;

use super::harness::{Cluster, bucket, delete, get, put};
use crate::api::MetadataClient as _;
use crate::api::device::{DeviceStatus, Room};
use crate::api::error::MetadataError;
use crate::env::Env;
use crate::server::MetadataService;

/// The bytes of an object that is kept with its record.
const INLINE: usize = 16 << 10;

fn object(number: u128) -> Bytes {
    let mut bytes = vec![0; INLINE];
    // What compression cannot make smaller.
    let random = Env::seeded(u64::try_from(number).unwrap()).random;
    for word in bytes.chunks_mut(16) {
        word.copy_from_slice(&random.next_u128().to_be_bytes());
    }
    Bytes::from(bytes)
}

/// Waits for a condition of the device.
async fn until(service: &MetadataService, what: &str, holds: impl Fn(&DeviceStatus) -> bool) {
    let end = tokio::time::Instant::now() + Duration::from_secs(240);
    while !holds(&service.0.device.get()) {
        let now = service.0.device.get();
        assert!(tokio::time::Instant::now() < end, "never {what}: {now:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn puts_are_refused_when_the_device_is_full_and_deletes_make_room() {
    let cluster = Cluster::start_tuned(1, |settings| {
        settings.storage.capacity = Some(20 << 20);
        settings.storage.sync = false;
        settings.keeper.silence = Duration::from_secs(2);
    })
    .await;
    let client = cluster.client();
    let bucket = bucket(&*client, "bucket").await;
    let (mut acked, mut refused) = (Vec::new(), false);
    while !refused {
        let first = acked.len() as u128;
        assert!(first < 10_000, "a device of 20 MiB holds more than it can");
        let puts = (first..first + 64).map(|number| {
            let client = &client;
            async move {
                let (key, bytes) = (number.to_string(), object(number));
                let put = put(&**client, bucket, &key, number + 1, bytes);
                (number, put.await)
            }
        });
        let mut puts = futures::stream::iter(puts).buffered(16);
        while let Some((number, put)) = puts.next().await {
            match put {
                Ok(outcome) => {
                    outcome.unwrap();
                    acked.push(number);
                }
                Err(MetadataError::Full(_)) => refused = true,
                Err(error) => panic!("{error}"),
            }
        }
    }
    let tight = async |wanted: bool| {
        let end = tokio::time::Instant::now() + Duration::from_secs(240);
        while client.watch(0, Duration::ZERO).await.unwrap().tight != wanted {
            let now = cluster.service(1).0.device.get();
            assert!(
                tokio::time::Instant::now() < end,
                "root is not told: {now:?}"
            );
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    // Gateways hear of it, and keep bytes elsewhere.
    tight(true).await;
    for number in &acked {
        let deleted = delete(&*client, bucket, &number.to_string()).await;
        deleted.unwrap().unwrap();
    }
    until(cluster.service(1), "room again", |device| {
        device.room < Room::Full
    })
    .await;
    put(&*client, bucket, "new", 1 << 64, object(1))
        .await
        .unwrap()
        .unwrap();
    tight(false).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_whose_storage_failed_come_back_by_themselves_with_all_that_was_acked() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let bucket = bucket(&*client, "bucket").await;
    let before = put(&*client, bucket, "before", 1, object(1)).await;
    before.unwrap().unwrap();
    cluster.service(1).0.rocks.as_ref().unwrap().fail();
    // The client tries again until they are back.
    let after = put(&*client, bucket, "after", 2, object(2)).await;
    after.unwrap().unwrap();
    assert_eq!(get(&*client, bucket, "before").await, Some(object(1)));
    assert_eq!(get(&*client, bucket, "after").await, Some(object(2)));
    cluster.stop().await;
}

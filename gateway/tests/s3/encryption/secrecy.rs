//! No plaintext and no customer key reaches a drive or the metadata service.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use enfilade_meta::api::{MetadataClient, encoding};
use enfilade_storage_node::api::ShardClient;
use enfilade_storage_node::api::read::{FragmentRange, InventoryRequest, ReadRequest};
use md5::{Digest, Md5};

use super::PATH;
use super::fixture::{FRAME, MODES, Mode, Upload};
use crate::support::client::call;
use crate::support::cluster::Cluster;

const MARKER: &[u8] = b"confidential ";

fn contains(bytes: &[u8], needle: &[u8]) -> bool {
    bytes.windows(needle.len()).any(|window| window == needle)
}

/// Every fragment on every drive.
async fn fragments(cluster: &Cluster) -> Vec<u8> {
    let mut all = Vec::new();
    for volume in cluster.metadata.all_volumes(None, 100).await.unwrap() {
        for (member, drive) in volume.members.iter().enumerate() {
            let enclosure = cluster.nodes.topology().drives[&drive.unwrap()].enclosure;
            let node = cluster.nodes.at(enclosure.get());
            let at = cluster.nodes.address(&volume, member);
            let (after, limit) = (None, 1000);
            let inventory = node.inventory(InventoryRequest { at, after, limit }).await;
            for blob in inventory.unwrap().blobs {
                let ranges = blob.fragments().map(|(stripe, len)| FragmentRange {
                    stripe,
                    offset: 0,
                    len,
                });
                let read = node.read(ReadRequest::get(at, blob.blob, ranges.collect()));
                all.extend(read.await.unwrap().into_iter().flat_map(Result::unwrap));
            }
        }
    }
    all
}

/// Every command, as the Raft log would store it.
fn commands(cluster: &Cluster) -> Vec<u8> {
    let requests = cluster.metadata.writes();
    let encoded = requests.iter().map(encoding::encode);
    encoded.flatten().collect()
}

#[tokio::test(start_paused = true)]
async fn drives_and_metadata_hold_plaintext_only_without_encryption() {
    for mode in MODES {
        let cluster = Cluster::start().await;
        let client = cluster.bucket("bucket").await;
        // Inline, in one fragment, and striped.
        let bodies = [100, 20 << 10, 5 * FRAME].map(|len| MARKER.repeat(len / MARKER.len()));
        for body in bodies.clone().map(Bytes::from) {
            mode.put(&client, PATH, &body).await;
            let copy = mode.source(call("PUT", "/bucket/copy"), PATH);
            mode.reported(client.send(mode.create(copy)).await);
            let mut upload = Upload::create(&client, mode, call("POST", "/bucket/parts")).await;
            upload.add(1, |put| put.body(body)).await;
            upload.add(2, |put| mode.source(put, PATH)).await;
        }
        let (drives, metadata) = (fragments(&cluster).await, commands(&cluster));
        assert!(drives.len() > 20 * FRAME);
        assert_eq!(contains(&drives, MARKER), mode == Mode::Plain, "{mode:?}");
        assert_eq!(contains(&metadata, MARKER), mode == Mode::Plain, "{mode:?}");
        if let Mode::Customer(byte) = mode {
            let (key, md5) = ([byte; 32], hex::encode(Md5::digest(&bodies[0])));
            for secret in [&key, STANDARD.encode(key).as_bytes(), md5.as_bytes()] {
                assert!(!contains(&metadata, secret) && !contains(&drives, secret));
            }
        }
    }
}

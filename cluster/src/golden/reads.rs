//! The messages about the data that reads need, which level 3 added.

use std::collections::BTreeMap;
use std::time::Duration;

use enfilade_meta::api::heartbeat::GatewayHeartbeat;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::reads::{DataId, ReadReport, Retention};
use enfilade_meta::call::{Answer, Call};
use enfilade_placement::{BlobId, BucketId, ClusterId, GatewayId, Incarnation};

use super::Lines;

#[test]
fn reports_of_reads_keep_their_encoding_and_their_hashes() {
    let (mut lines, seconds) = (Lines::default(), Duration::from_secs);
    let key = DataId::of_key(&ObjectKey::new(BucketId::new(7), "film").row_prefix());
    let blob = DataId::of_blob(BlobId::new((3 << 64) | 5));
    let needs = BTreeMap::from([(key, seconds(90)), (blob, seconds(6))]);
    let report = Call::Reads(ReadReport {
        beat: GatewayHeartbeat {
            cluster: ClusterId::new(1),
            incarnation: Incarnation::new(2),
            gateway: GatewayId::new(3),
            oldest_read: Some(seconds(90)),
        },
        unnamed: Some(seconds(4)),
        needs: needs.clone(),
    });
    lines.add("call-reads", &report);
    lines.add("call-retention", &Call::Retention);
    let spare = seconds(140);
    let retention = Answer::Retention(Retention { spare, needs });
    lines.add("answer-retention", &retention);
    let partition = enfilade_placement::PartitionId::new(5);
    lines.add("call-dead-volumes", &Call::DeadVolumes { partition });
    let volumes = enfilade_meta::api::pending::DueVolumes::Any;
    lines.add("answer-dead-volumes", &Answer::DeadVolumes(volumes));
    lines.compare("level3-reads.txt");
}

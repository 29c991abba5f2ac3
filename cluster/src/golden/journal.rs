//! The move journal: its commands, rows and frames.

use std::collections::BTreeMap;

use bytes::Bytes;
use enfilade_meta::api::command::{GroupTime, PartitionCommand};
use enfilade_meta::api::document::{Document, DocumentKey};
use enfilade_meta::api::extension::StoredClass;
use enfilade_meta::api::journal::{JournalOp, LocalBlob, Location};
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::record::{Blob, Place};
use enfilade_meta::api::residency::{CopyState, RemoteCopy, RemoteId};
use enfilade_meta::api::root::RootCommand;
use enfilade_meta::api::work::Queue;
use enfilade_meta::partition::journal::{JournalRow, Replayed};
use enfilade_placement::{
    BlobId, BucketId, DriveId, Incarnation, Profile, Stamp, Volume, VolumeId,
};

use super::Lines;
use crate::backup::journal::Frame;

fn location() -> Location {
    let blob = Blob {
        id: BlobId::new(5),
        len: 2,
        crc64: 6,
        place: Place::Inline,
    };
    let inline = Bytes::from_static(b"\xffa");
    Location {
        at: ObjectKey::new(BucketId::new(3), "k"),
        stamp: Stamp::new(300),
        etag: "etag".to_owned(),
        order: (Incarnation::new(2), 4),
        local: Some(vec![LocalBlob { blob, inline }]),
        class: Some(StoredClass {
            name: "WIDE".to_owned(),
            chosen: true,
        }),
        copies: vec![RemoteCopy {
            remote: RemoteId(7),
            name: "copy".to_owned(),
            state: CopyState::Verified,
            since_ms: 301,
        }],
        tier: Some(RemoteId(7)),
        restored_until_ms: Some(302),
    }
}

#[test]
fn the_move_journal_keeps_its_encoding() {
    let mut lines = Lines::default();
    let (incarnation, drive) = (Incarnation::new(2), DriveId::new(8));
    let acknowledge = JournalOp::Acknowledge {
        incarnation,
        drive,
        through: 303,
        holders: vec![drive, DriveId::new(9)],
    };
    lines.add("acknowledge", &PartitionCommand::Journal(acknowledge));
    let replay = JournalOp::Replay(vec![location()]);
    lines.add("replay", &PartitionCommand::Journal(replay));
    let volumes = vec![Volume {
        members: vec![Some(drive), None, Some(DriveId::new(9))],
        ..Volume::retired(VolumeId::new(304), Profile::new(2, 1).unwrap())
    }];
    lines.add("volumes-frame", &Frame::Volumes(volumes.clone()));
    lines.add("adopt-volumes", &RootCommand::AdoptVolumes(volumes));
    lines.add("queue", &Queue::Moves);
    lines.add("changes-queue", &Queue::Changes(306));
    let row = JournalRow {
        incarnation,
        of_records: Incarnation::new(1),
        synced: BTreeMap::from([(drive, 303)]),
    };
    lines.add("journal-row", &row);
    let (until, order) = (GroupTime(305), (incarnation, 4));
    lines.add("replayed-row", &Replayed { until, order });
    lines.add("locations-frame", &Frame::Locations(vec![location()]));
    let (revision, body) = (306, Bytes::from_static(b"body"));
    let document = (
        DocumentKey::cluster("class", "WIDE"),
        Document { revision, body },
    );
    lines.add("documents-frame", &Frame::Documents(vec![document]));
    lines.compare("level3-journal.txt");
}

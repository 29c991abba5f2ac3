//! The formats that level 3 added to backups and restores.

use enfilade_meta::api::key::RowPrefix;
use enfilade_meta::api::loading::{Loading, Offer};
use enfilade_meta::api::root::RootCommand;
use enfilade_meta::backup::changes::{Frame, Place, Point, Range};
use enfilade_meta::call::{Answer, Call};
use enfilade_placement::{BucketId, ClusterId, EnclosureId, Epoch, Incarnation, PartitionId};

use super::Lines;

#[test]
fn commands_and_saved_changes_keep_their_encodings() {
    let mut lines = Lines::default();
    lines.add("end-retention", &RootCommand::EndRetention);
    let range = Range {
        epoch: Epoch::new(2),
        start: RowPrefix::of_bucket(BucketId::new(3)),
        end: Some(RowPrefix::of_bucket(BucketId::new(4))),
    };
    let offer = RootCommand::OfferPartitions {
        enclosure: EnclosureId::new(5),
        offers: vec![Offer {
            partition: PartitionId::new(6),
            range: range.clone(),
            index: 7,
            bytes: 8,
            saved_ms: 9,
        }],
        complete: true,
    };
    lines.add("offer-partitions", &offer);
    let loading = Loading {
        folder: Some("/backup".to_owned()),
        incarnation: Incarnation::new(1),
        revision: 2,
        until_ms: 3,
        awaited: [EnclosureId::new(4)].into(),
    };
    lines.add("loading", &loading);
    let (index, term, rows) = (5, 6, vec![(vec![1], vec![2, 3])]);
    let point = Point {
        place: Place { index, term, range },
        revision: 7,
        saved_ms: 8,
    };
    lines.add("frame-base", &Frame::Base(ClusterId::new(1), 2));
    lines.add("frame-rows", &Frame::Rows(1, rows.clone()));
    lines.add("frame-end", &Frame::End(3));
    lines.add("frame-commands", &Frame::Commands(rows));
    lines.add("frame-point", &Frame::Point(point));
    lines.add("loaded-entries", &Call::LoadedEntries);
    let entries = [(PartitionId::new(1), 2)].into();
    lines.add("loaded-entries-answer", &Answer::LoadedEntries(entries));
    lines.compare("level3-restore.txt");
}

#[test]
fn the_raise_of_a_recovering_cluster_keeps_its_encoding() {
    let mut lines = Lines::default();
    lines.add("reach-floor", &RootCommand::ReachFloor);
    lines.compare("level5-floor.txt");
}

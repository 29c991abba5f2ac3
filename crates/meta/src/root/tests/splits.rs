//! Splits of partitions, as the root group orders and ends them (PROTOCOLS 5).

use enfilade_placement::{BucketId, EnclosureId, Epoch, IntentId, PartitionId};

use crate::api::key::{ObjectKey, RowPrefix};
use crate::api::root::{RootCommand, RootOutcome, RootRefusal, RootReply};
use crate::api::split::Split;

use super::harness::Root;

const FIRST: PartitionId = PartitionId::new(1);

fn at(key: &str) -> RowPrefix {
    RowPrefix::of_keys_from(BucketId::new(3), key)
}

fn begin(partition: PartitionId, epoch: Epoch, at: RowPrefix) -> RootCommand {
    RootCommand::BeginSplit {
        partition,
        epoch,
        at,
    }
}

fn end(partition: PartitionId, split: IntentId) -> RootCommand {
    RootCommand::EndSplit { partition, split }
}

fn begun(outcome: RootOutcome) -> Split {
    match outcome {
        Ok(RootReply::Split(split)) => split,
        other => panic!("{other:?}"),
    }
}

fn is_unfit(outcome: &RootOutcome) -> bool {
    matches!(outcome, Err(RootRefusal::Unfit(_)))
}

#[test]
fn a_split_is_begun_by_compare_and_set_and_the_child_is_a_partition_when_it_ends() {
    let mut root = Root::with_drives();
    let two = Epoch::FIRST.next();
    assert!(is_unfit(&root.idle(begin(FIRST, two, at("m")))));
    let first = begun(root.command(begin(FIRST, Epoch::FIRST, at("m"))));
    assert_eq!((first.partition, first.at.clone()), (FIRST, at("m")));
    let view = root.view();
    assert_eq!(
        view.partitions.len(),
        1,
        "clients are told when it is there"
    );
    assert_eq!(view.splits[&FIRST], first);
    assert!(is_unfit(&root.idle(begin(FIRST, Epoch::FIRST, at("c")))));
    root.command(end(FIRST, first.id)).unwrap();
    let view = root.view();
    let [parent, child] = [FIRST, first.child].map(|id| view.partitions[&id].clone());
    assert_eq!((parent.epoch, child.epoch), (two, two));
    assert_eq!((parent.end, child.start), (Some(at("m")), at("m")));
    assert_eq!(child.replicas, parent.replicas);
    assert!(view.splits.is_empty());
    assert_eq!(
        root.idle(end(FIRST, first.id)),
        Err(RootRefusal::IntentEnded(first.id))
    );
    // Both can be split again, and no id is given twice.
    let left = begun(root.command(begin(FIRST, two, at("c"))));
    let right = begun(root.command(begin(first.child, two, at("x"))));
    assert!(first.child < left.child && left.child < right.child);
}

#[test]
fn a_partition_is_split_only_inside_its_range_and_between_keys() {
    let mut root = Root::with_drives();
    let first = begun(root.command(begin(FIRST, Epoch::FIRST, at("m"))));
    root.command(end(FIRST, first.id)).unwrap();
    let two = Epoch::FIRST.next();
    for outside in [at("m"), at("z")] {
        assert!(is_unfit(&root.idle(begin(FIRST, two, outside))));
    }
    for outside in [at("m"), at("a")] {
        assert!(is_unfit(&root.idle(begin(first.child, two, outside))));
    }
    let key = ObjectKey::new(BucketId::new(3), "c").row_prefix();
    let version = RowPrefix::from_bytes(key.with(&[1]));
    for no_boundary in [RowPrefix::default(), version] {
        assert!(is_unfit(&root.idle(begin(FIRST, two, no_boundary))));
    }
    begun(root.command(begin(FIRST, two, key)));
}

#[test]
fn replicas_stay_while_a_partition_is_split_and_it_is_not_split_while_they_change() {
    let mut root = Root::with_drives();
    let replicas = |from: &[u32], to: &[u32]| RootCommand::BeginReplicas {
        group: FIRST,
        from: from.iter().copied().map(EnclosureId::new).collect(),
        to: to.iter().copied().map(EnclosureId::new).collect(),
        replaces: None,
        placed: None,
    };
    root.command(replicas(&[1], &[1, 2, 3])).unwrap();
    assert!(is_unfit(&root.idle(begin(FIRST, Epoch::FIRST, at("m")))));
    let change = root.view().replicas.changes[&FIRST].id;
    let ended = RootCommand::EndReplicas {
        group: FIRST,
        change,
    };
    root.command(ended).unwrap();
    let split = begun(root.command(begin(FIRST, Epoch::FIRST, at("m"))));
    let refused = root.idle(replicas(&[1, 2, 3], &[1, 2, 4]));
    assert!(matches!(refused, Err(RootRefusal::UnfitReplicas(_))));
    root.command(end(FIRST, split.id)).unwrap();
    root.command(replicas(&[1, 2, 3], &[1, 2, 4])).unwrap();
    let child = &root.view().partitions[&split.child];
    assert_eq!(child.replicas, [1, 2, 3].map(EnclosureId::new));
}

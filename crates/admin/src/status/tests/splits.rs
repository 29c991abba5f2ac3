//! The status during a partition split. Replicas open the child before the root group registers it.

use enfilade_meta::api::split::Split;
use enfilade_placement::BucketId;

use super::*;

const PARENT: PartitionId = PartitionId::new(1);
const CHILD: PartitionId = PartitionId::new(2);

/// Facts in which the replicas report the child, and the root state does not have it yet.
fn handed_over(leader: Option<u32>) -> Facts {
    let mut facts = facts();
    let split = Split {
        id: IntentId::new(7),
        partition: PARENT,
        child: CHILD,
        at: RowPrefix::of_keys_from(BucketId::new(1), "m"),
    };
    facts.view.splits.insert(PARENT, split);
    facts.groups.extend((1..=5).map(|replica| GroupStatus {
        leader: leader.map(EnclosureId::new),
        ..group_status(CHILD.get(), replica)
    }));
    facts
}

#[test]
fn a_child_is_not_listed_before_it_has_a_registered_range() {
    let mut older_root_state = handed_over(Some(1));
    older_root_state.view.splits.clear();
    for (facts, splitting) in [
        (handed_over(None), Some(2)),
        (handed_over(Some(1)), Some(2)),
        (older_root_state, None),
    ] {
        let groups = build(&facts, &[]).groups;
        let listed: Vec<_> = groups.iter().map(|one| (one.id, one.splitting)).collect();
        assert_eq!(listed, [(0, None), (1, splitting)]);
    }
}

#[test]
fn a_split_is_unhealthy_only_while_the_child_has_its_keys_and_no_leader() {
    let mut copying = handed_over(None);
    copying.groups.retain(|status| status.group != CHILD);
    for facts in [copying, handed_over(Some(1))] {
        assert_eq!(build(&facts, &[]).failures(), [""; 0]);
    }
    let status = build(&handed_over(None), &[]);
    assert_eq!(status.failures(), ["partition 2 has no leader"]);
}

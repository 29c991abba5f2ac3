//! The causes of blocked repairs and drains.

use enfilade_meta::api::moves::Subject;

use super::*;
use crate::model::BlockedCause;

/// The cluster with further enclosures, which hold nothing.
fn with_spares(count: u32) -> Facts {
    let mut facts = facts();
    let topology = &mut facts.view.topology;
    for id in 7..7 + count {
        let enclosure = enclosure(id);
        topology.enclosures.insert(enclosure.id, enclosure);
        topology.drives.insert(drive(id).id, drive(id));
    }
    facts
}

fn set_drive(facts: &mut Facts, id: u32, state: DriveState) {
    let drives = &mut facts.view.topology.drives;
    drives.get_mut(&drive(id).id).unwrap().state = state;
}

fn set_down(facts: &mut Facts, id: u32) {
    let enclosures = &mut facts.view.topology.enclosures;
    enclosures.get_mut(&EnclosureId::new(id)).unwrap().state = EnclosureState::Down;
}

/// Checks the one cause of the status, and that a reason has its words.
#[track_caller]
fn assert_blocked(facts: &Facts, cause: BlockedCause, shards: u64, words: &str) {
    let status = build(facts, &[]);
    let blocked = status.missing.blocked.iter();
    let blocked: Vec<_> = blocked.map(|one| (one.cause, one.shards)).collect();
    assert_eq!(blocked, [(cause, shards)]);
    let says_why = |reason: &String| reason.contains("not rebuilt") && reason.contains(words);
    assert!(
        status.failures().iter().any(says_why),
        "{:?}",
        status.failures()
    );
}

#[test]
fn a_shard_without_a_target_has_the_true_cause() {
    let lost = |spares| {
        let mut facts = with_spares(spares);
        set_drive(&mut facts, 1, DriveState::Replaced);
        assert_eq!(build(&facts, &[]).missing.blocked, []);
        facts.view.moves.plan.unplaced = 1;
        facts
    };
    let words = "4+2 needs 6, and 5 drives remain";
    assert_blocked(&lost(0), BlockedCause::TooFewDrives, 1, words);
    let mut facts = lost(1);
    set_drive(&mut facts, 7, DriveState::Slow);
    assert_blocked(&facts, BlockedCause::Unavailable, 1, "1 drive is slow");
    set_drive(&mut facts, 7, DriveState::Full);
    assert_blocked(&facts, BlockedCause::NoSpace, 1, "no space");
    (facts.view.moves.paused, facts.view.moves.plan.bytes) = (true, 1000);
    assert_blocked(&facts, BlockedCause::Paused, 1, "rebalance resume");
}

#[test]
fn a_volume_without_enough_sources_is_reported() {
    let mut facts = with_spares(3);
    for id in 1..=3 {
        set_drive(&mut facts, id, DriveState::Replaced);
    }
    facts.view.moves.plan.unreadable = 1;
    assert_blocked(&facts, BlockedCause::TooFewSources, 3, "too few readable");
}

#[test]
fn the_brake_is_reported_for_enclosures_and_for_drives() {
    let mut facts = with_spares(2);
    set_down(&mut facts, 1);
    assert_eq!(build(&facts, &[]).missing.blocked, []);
    set_down(&mut facts, 7);
    assert_blocked(&facts, BlockedCause::Brake, 1, "enclosure out 1");

    let mut facts = with_spares(2);
    set_drive(&mut facts, 1, DriveState::Gone);
    assert_eq!(build(&facts, &[]).missing.blocked, []);
    set_drive(&mut facts, 7, DriveState::Gone);
    assert_blocked(&facts, BlockedCause::Brake, 1, "drive drain");
}

#[test]
fn a_blocked_drain_is_a_warning() {
    let mut facts = facts();
    let moves = &mut facts.view.moves;
    moves.drains.insert(Subject::Drive(drive(1).id));
    moves.plan.unplaced = 1;
    let status = build(&facts, &[]);
    let words = "1 shard of draining drives cannot move: too few drives";
    let warns = status.warnings().iter().any(|one| one.starts_with(words));
    assert!(warns && status.missing.blocked.is_empty(), "{status:?}");
}

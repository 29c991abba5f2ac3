use std::time::Duration;

use enfilade_meta::api::heartbeat::{DriveHeartbeat, DriveReport};
use enfilade_meta::api::moves::{Intent, Reason, Stage};
use enfilade_placement::{Chain, Epoch, IntentId, Profile, VolumeId};
use hyper::StatusCode;

use enfilade_placement::Volume;
use enfilade_placement::rebuild::LINK_ASSUMED;

use super::*;
use crate::status::tally::Tally;

const SHARD: u64 = 1 << 30;

/// 4+2 on enclosures of four drives, with volumes spread over the first six of them.
fn facts(enclosures: usize, volumes: u64) -> Facts {
    let mut facts = Facts::default();
    let (id, closed) = (ChainId::new(1), false);
    facts.view.topology.chains.insert(id, Chain { id, closed });
    for _ in 0..enclosures {
        add(&mut facts.view.topology, 4, Some(1 << 40), None);
    }
    for id in 1..=volumes {
        let drive = |at: u64| Some(drive_of(&facts, at + 1, id % 4));
        facts.volumes.push(Volume {
            id: VolumeId::new(id),
            profile: Profile::new(4, 2).unwrap(),
            members: (0..6).map(drive).collect(),
            epoch: Epoch::FIRST,
            state: VolumeState::Sealed,
            bytes: SHARD,
            violation: false,
        });
    }
    facts
}

/// The drive in a slot of an enclosure.
fn drive_of(facts: &Facts, enclosure: u64, slot: u64) -> DriveId {
    let here = |drive: &&Drive| {
        (u64::from(drive.enclosure.get()), u64::from(drive.slot)) == (enclosure, slot)
    };
    facts.view.topology.drives.values().find(here).unwrap().id
}

fn durability(facts: &Facts) -> model::Durability {
    let topology = &facts.view.topology;
    let hardware = facts.inspection.hardware();
    let tally = Tally::of(topology, &hardware, &facts.volumes);
    durability::durability(&facts.view, topology, &hardware, &tally)
}

async fn drain(facts: &Facts, enclosure: u32) -> DryRun {
    let subject = Subject::Enclosure(EnclosureId::new(enclosure));
    dry_run(facts, &Change::Drain(vec![subject])).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_drain_that_leaves_everything_as_safe_as_it_was_is_accepted() {
    let facts = facts(7, 40);
    let DryRun { plan, shown, .. } = drain(&facts, 2).await;
    assert_eq!(plan.allowed(), Ok(()));
    let plan = shown;
    assert!(
        plan.bytes >= 40 * SHARD && plan.bound_bytes <= plan.bytes,
        "{plan:?}"
    );
    assert_eq!((plan.rebuilt_bytes, plan.unplaced), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_drain_for_which_there_is_no_room_is_refused_with_the_reason() {
    let mut facts = facts(6, 40);
    for drive in facts.view.topology.drives.values_mut() {
        drive.capacity = 11 * SHARD;
    }
    let plan = drain(&facts, 2).await.plan;
    let reason = plan.allowed().unwrap_err().to_string();
    assert!(reason.contains("add drives"), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn a_drain_that_leaves_too_few_drives_does_not_blame_the_fill_limit() {
    let mut facts = facts(6, 1);
    let members = facts.volumes[0].members.clone();
    let topology = &mut facts.view.topology;
    topology.drives.retain(|id, _| members.contains(&Some(*id)));
    facts.tally = Tally::of(topology, &facts.inspection.hardware(), &facts.volumes);
    let planned = drain(&facts, 2).await;
    let expected = "1 shard has no target drive: too few drives: 4+2 needs 6, and 5 drives remain; \
                    add drives or an enclosure";
    assert_eq!(planned.refusal().as_deref(), Some(expected));
    assert_eq!(planned.shown.overflow_bytes, 0);
}

#[tokio::test(start_paused = true)]
async fn what_is_under_way_counts_as_done_and_what_takes_room_otherwise_is_seen() {
    let mut facts = facts(7, 40);
    let all = drain(&facts, 2).await.shown.bytes;
    assert_eq!(all, 40 * SHARD);
    let volume = &facts.volumes[3];
    let intent = Intent {
        id: IntentId::new(1),
        volume: volume.id,
        member: 1,
        from: volume.members[1],
        to: drive_of(&facts, 7, 0),
        reason: Reason::Drain,
        stage: Stage::Make,
        suspects: Vec::new(),
    };
    facts.view.moves.intents.push(intent);
    assert_eq!(drain(&facts, 2).await.shown.bytes, all - SHARD);
    // Somebody else filled the only enclosure that has room; what is dead in logs goes by itself,
    // but no move is planned that would have to wait for that.
    facts.view.volume_target = SHARD;
    let (most, full) = (900 * SHARD, 1 << 40);
    for (used, logs, fits) in [(most, most, true), (full, full, false), (full, 0, false)] {
        let seventh = (0..4).map(|slot| drive_of(&facts, 7, slot));
        let reports = seventh.map(|drive| DriveReport {
            enclosure: EnclosureId::new(7),
            age: Duration::ZERO,
            beat: DriveHeartbeat {
                logs,
                ..DriveHeartbeat::new(drive, DriveState::Healthy, full, used)
            },
        });
        let facts = Facts {
            reports: reports.collect(),
            ..facts.clone()
        };
        let moves = drain(&facts, 2).await.plan.moves;
        let topology = &facts.view.topology;
        let seventh = |drive| topology.enclosure_of(drive).map(|one| one.id.get()) == Some(7);
        assert_eq!(moves.iter().any(|step| seventh(step.to)), fits, "{moves:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn what_is_emptied_together_gets_nothing_of_each_other() {
    let facts = facts(8, 40);
    let both = [2, 5].map(|id| Subject::Enclosure(EnclosureId::new(id)));
    let change = Change::Drain(both.to_vec());
    let DryRun { plan, shown, .. } = dry_run(&facts, &change).await.unwrap();
    assert_eq!((plan.allowed(), shown.bytes), (Ok(()), 80 * SHARD));
    let goes_to = |id: u32| {
        let topology = &facts.view.topology;
        let enclosure = |drive| topology.enclosure_of(drive).map(|one| one.id.get());
        plan.moves.iter().any(|step| enclosure(step.to) == Some(id))
    };
    assert!(!goes_to(2) && !goes_to(5) && goes_to(7) && goes_to(8));
}

#[tokio::test(start_paused = true)]
async fn adding_and_failing_are_planned_without_being_done() {
    let facts = facts(6, 40);
    let add = Change::Add {
        drives: 4,
        capacity: None,
        chain: None,
    };
    let grown = dry_run(&facts, &add).await.unwrap().shown;
    assert!(
        grown.bytes > 20 * SHARD && grown.rebuilt_bytes == 0,
        "{grown:?}"
    );
    assert!(grown.after.fullest < grown.before.fullest);
    let fail = Change::Fail(Subject::Drive(drive_of(&facts, 1, 0)));
    let lost = dry_run(&facts, &fail).await.unwrap().shown;
    assert_eq!(lost.rebuilt_bytes, 10 * SHARD);
    assert_eq!(facts.view.topology.enclosures.len(), 6);
    let unknown = Change::Fail(Subject::Drive(DriveId::new(999)));
    let refused = dry_run(&facts, &unknown)
        .await
        .err()
        .map(|error| error.status);
    assert_eq!(refused, Some(StatusCode::NOT_FOUND));
}

#[tokio::test(start_paused = true)]
async fn a_plan_tells_how_long_it_takes_and_how_safe_data_is_before_and_after() {
    let mut facts = facts(6, 40);
    let add = Change::Add {
        drives: 4,
        capacity: None,
        chain: None,
    };
    let unknown = dry_run(&facts, &add).await.unwrap().shown;
    assert_eq!((unknown.rate, unknown.seconds), (0, None));
    facts.view.moves.rate = SHARD;
    let known = dry_run(&facts, &add).await.unwrap().shown;
    assert_eq!(known.seconds, Some(known.bytes / SHARD));
    let (before, after) = (&known.before.durability, &known.after.durability);
    assert!(before.nines > 3.0 && after.nines > 3.0, "{known:?}");
    assert!(!before.repair_measured);
    // What is lost, until it is rebuilt, is not as safe; afterwards it is.
    let id = drive_of(&facts, 1, 0);
    let fail = Change::Fail(Subject::Drive(id));
    let lost = dry_run(&facts, &fail).await.unwrap().shown;
    facts.view.topology.drives.get_mut(&id).unwrap().state = DriveState::Gone;
    let now = durability(&facts);
    assert!(now.nines < lost.after.durability.nines, "{now:?} {lost:?}");
    // A measured rate of repair goes before the assumed one.
    facts.view.moves.repair_rate = 1000;
    let slow = durability(&facts);
    assert!(
        slow.repair_measured && slow.nines < now.nines,
        "{slow:?} {now:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn an_enclosure_whose_drives_have_all_moved_can_be_drained_or_given_up() {
    let mut facts = facts(7, 1);
    let [empty, unknown] = [7, 8].map(EnclosureId::new);
    let drives = &mut facts.view.topology.drives;
    drives.retain(|_, drive| drive.enclosure != empty);
    assert_eq!(drain(&facts, 7).await.refusal(), None);
    let fail = async |id| dry_run(&facts, &Change::Fail(Subject::Enclosure(id))).await;
    assert!(fail(empty).await.is_ok() && fail(unknown).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn rebuilds_are_estimated_at_the_rate_of_the_drives_that_can_receive_them() {
    let mut facts = facts(6, 36);
    facts.view.profile = Some(Profile::new(4, 2).unwrap());
    let per_drive = facts.view.tuning.repair_rate;
    // The nine shards can go only to the three other drives of the enclosure.
    let fail = Change::Fail(Subject::Drive(drive_of(&facts, 1, 0)));
    let lost = dry_run(&facts, &fail).await.unwrap().shown;
    assert_eq!(lost.seconds, Some((3 * SHARD).div_ceil(per_drive)));
    let estimate = durability(&facts);
    assert_eq!(estimate.repair_rate, 3 * per_drive);
    let hours = 1.0 / 6.0 + (36 * SHARD) as f64 / (20 * per_drive) as f64 / 3600.0;
    assert!(
        (estimate.enclosure_repair_hours - hours).abs() < 0.001,
        "{estimate:?}"
    );
    // No assumption lifts the limit of a drive.
    facts.view.tuning.repair_rate = u64::MAX;
    // Four fragments cross half of the enclosure's link for each that is rebuilt.
    assert_eq!(durability(&facts).repair_rate, LINK_ASSUMED / 2 / 4);
    let ceiling = 256 << 20;
    facts.view.tuning.pace_ceiling = ceiling;
    assert_eq!(durability(&facts).repair_rate, 3 * ceiling);
}

#[test]
fn a_refused_removal_advises_a_drain_only_if_there_is_none() {
    let mut facts = facts(7, 4);
    let hardware = facts.inspection.hardware();
    facts.tally = Tally::of(&facts.view.topology, &hardware, &facts.volumes);
    let enclosure = Subject::Enclosure(EnclosureId::new(2));
    for (drain, paused, advice) in [
        (None, true, "drain it first"),
        (Some(enclosure), false, "wait for its drain"),
        (Some(enclosure), true, "rebalance resume"),
    ] {
        facts.view.moves.drains.extend(drain);
        facts.view.moves.paused = paused;
        for subject in [enclosure, Subject::Drive(drive_of(&facts, 2, 0))] {
            let reasons = removal_blockers(&facts, subject);
            assert!(reasons[0].contains(advice), "{reasons:?}");
        }
    }
}

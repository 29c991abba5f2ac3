//! Status messages about drives, and about stopping enclosures.

use enfilade_host::hardware::Device;
use enfilade_placement::BlobId;

use super::*;
use crate::api::hardware::stops;
use crate::doctor::judge;
use crate::hardware::tests::documents;
use crate::model::health::Severity;
use crate::model::states::Port;

/// The facts with a serial number for each drive, and these warning bits on the first.
fn with_devices(bits: u8) -> Facts {
    let mut facts = facts();
    let device = |drive: &Drive| {
        let (serial, bay) = (format!("S{}", drive.enclosure), "7".to_owned());
        let device = Device {
            serial: Some(serial),
            bay: Some(bay),
            ..Device::default()
        };
        (device, if drive.id == DriveId::new(1) { bits } else { 0 })
    };
    facts.inventory = Inventory::new(&documents(&facts.view.topology, device));
    facts
}

/// The problems that make `doctor` fail.
fn failures(facts: &Facts) -> Vec<String> {
    let facts = with_volume(facts, &[]);
    let (drives, status) = (drives::list(&facts, &[]), build(&facts, &[]));
    let findings = judge::cluster(&[], &drives, &status).findings.into_iter();
    let failures = findings.filter(|one| one.severity == Severity::Failure);
    failures
        .map(|one| format!("{}: {}", one.subject, one.problem))
        .collect()
}

#[test]
fn every_fault_of_a_drive_fails_both_checks_and_names_its_bay() {
    let states = [
        DriveState::Slow,
        DriveState::Failing,
        DriveState::Gone,
        DriveState::Foreign,
    ];
    let mut faults = Vec::from(states.map(|state| {
        let mut facts = with_devices(0);
        facts
            .view
            .topology
            .drives
            .values_mut()
            .next()
            .unwrap()
            .state = state;
        facts
    }));
    faults.push(with_devices(0b101));
    for facts in faults {
        let place = "(enclosure 1 on jbof1, bay 7, serial S1)";
        assert!(build(&facts, &[]).failures()[0].contains(place));
        assert!(failures(&facts).concat().contains(place));
    }
    let mut unreported = facts();
    unreported.unreported.drives.insert(DriveId::new(1));
    assert!(failures(&unreported).concat().contains("does not report"));
    let hot = with_devices(0b10);
    let status = build(&hot, &[]);
    assert!(status.healthy && status.warnings()[0].contains("temperature"));
    assert_eq!(failures(&hot), [""; 0]);
}

#[test]
fn too_few_drives_for_a_write_fail_both_checks() {
    let mut facts = facts();
    facts.view.topology.drives.retain(|id, _| id.get() <= 2);
    let status = super::super::build(&facts, &[]);
    assert!(!status.healthy && status.failures()[0].contains("needs 5 drives"));
    assert_eq!(judge::cluster(&[], &[], &status).findings.len(), 1);
}

#[test]
fn enclosures_may_stop_while_reads_writes_and_quorums_remain() {
    let reasons = |facts: &Facts, ids: &[u32]| {
        let mut facts = facts.clone();
        for enclosure in facts.view.topology.enclosures.values_mut() {
            enclosure.meta_address = "host:1".to_owned();
        }
        facts.volumes.push(Volume {
            id: VolumeId::new(1),
            profile: Profile::new(4, 2).unwrap(),
            members: (1..=6).map(|id| Some(DriveId::new(id))).collect(),
            epoch: Epoch::FIRST,
            state: VolumeState::Sealed,
            bytes: 1,
            violation: false,
        });
        let stopped = ids.iter().copied().map(EnclosureId::new).collect();
        let verdict = stops::judge(facts.clone(), &[], &facts.ledger, &stopped);
        assert_eq!(verdict.ok, verdict.reasons.is_empty());
        ["unreadable", "writes", "quorum"].map(|it| verdict.reasons.concat().contains(it))
    };
    let mut facts = facts();
    assert_eq!(reasons(&facts, &[1]), [false; 3]);
    assert_eq!(reasons(&facts, &[1, 2]), [false, true, false]);
    assert_eq!(reasons(&facts, &[1, 2, 6]), [true, true, false]);
    assert_eq!(reasons(&facts, &[1, 2, 3]), [true; 3]);
    let mut stopping = facts.clone();
    let enclosures = &mut stopping.view.topology.enclosures;
    enclosures.get_mut(&EnclosureId::new(5)).unwrap().state = EnclosureState::Suspect;
    assert_eq!(reasons(&stopping, &[1]), [false, true, false]);
    stopping
        .inspection
        .unreachable
        .push(model::UnreachablePort {
            enclosure: 6,
            port: Port::Data,
            address: "host:2".to_owned(),
            from: None,
            error: "refused".to_owned(),
        });
    assert!(reasons(&stopping, &[1])[0]);
    facts.groups.retain(|status| status.replica.get() < 4);
    let volume = VolumeId::new(1);
    facts.ledger = Vec::from([4, 5].map(|member| LedgerRow {
        volume,
        member,
        what: LedgerRange::Whole,
    }));
    assert_eq!(reasons(&facts, &[1]), [true, false, true]);
}

#[test]
fn corrupt_fragments_of_one_stripe_add_up_with_absent_members() {
    let rot = |blob| LedgerRange::stripes(BlobId::new(blob), 0..=0);
    // Expected: unreadable, partly unreadable, in doubt, and the further losses survived.
    for (absent, ranges, expected) in [
        (0, vec![rot(1), rot(2), rot(3)], (0, 0, 0, 1)),
        (0, vec![rot(1); 2], (0, 0, 0, 0)),
        (0, vec![rot(1); 3], (0, 1, 0, 0)),
        (2, vec![rot(1)], (0, 1, 0, 0)),
        (3, vec![rot(1)], (1, 0, 0, 0)),
        (0, vec![LedgerRange::Whole; 2], (0, 0, 0, 2)),
        (1, vec![LedgerRange::Whole, rot(1)], (0, 0, 1, 0)),
    ] {
        let mut facts = with_devices(0);
        for drive in facts.view.topology.drives.values_mut().rev().take(absent) {
            drive.state = DriveState::Gone;
        }
        let row = |(member, what)| LedgerRow {
            volume: VolumeId::new(1),
            member,
            what,
        };
        facts.ledger = (0..).zip(ranges).map(row).collect();
        let status = build(&facts, &[]);
        let (all, left) = (&status.volumes, status.tolerance_left.as_ref().unwrap().m);
        let found = (all.unreadable, all.partly_unreadable, all.in_doubt, left);
        assert_eq!(found, expected, "{absent} {:?}", facts.ledger);
        let gathered = with_volume(&facts, &[]);
        assert_eq!(gathered.may_hold_last_fragments(|_| true), expected.1 > 0);
        assert!(!gathered.may_hold_last_fragments(|_| false));
        let classes = [all.whole, all.degraded, all.at_risk, all.unreadable];
        assert_eq!(classes.iter().sum::<usize>(), all.total);
        assert!(all.at_risk >= all.partly_unreadable, "{all:?}");
        for lines in [status.failures(), failures(&facts)] {
            let says = lines.iter().any(|one| one.contains("partly unreadable"));
            assert_eq!(says, expected.1 > 0, "{lines:?}");
        }
    }
}

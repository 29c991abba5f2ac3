use proptest::prelude::{ProptestConfig, prop_assert, prop_assert_eq, proptest};

use super::*;
use crate::choose::{Fill, choose};
use crate::sample;

const RATES: Rates = Rates {
    drive_a_year: 0.01,
    enclosure_a_year: 0.001,
    repair_hours: 1.0,
};

/// Enclosures with four drives each, all of which can hold metadata, in a 4+2 cluster.
fn cluster(enclosures: usize) -> ClassHardware {
    ClassHardware {
        drives: vec![4; enclosures],
        metadata: MetadataHosts {
            enclosures,
            widest_m: 2,
            most: 0,
        },
        rates: RATES,
        rebuilds: None,
    }
}

fn intent(survive: Option<u8>, nines: Option<u8>, permille: Option<u32>) -> ClassIntent {
    ClassIntent {
        survive_enclosures: survive,
        nines,
        max_overhead_permille: permille,
    }
}

fn profile(text: &str) -> Profile {
    text.parse().unwrap()
}

fn lacks(text: &str, drives: usize, enclosures: usize, metadata_enclosures: usize) -> Unmet {
    Unmet::Hardware(Missing {
        profile: profile(text),
        drives,
        enclosures,
        metadata_enclosures,
    })
}

#[test]
fn the_cheapest_profile_that_meets_the_intent_is_chosen() {
    for (enclosures, intent, expected) in [
        (6, intent(Some(2), None, None), "4+2"),
        (7, intent(Some(2), Some(11), Some(1400)), "5+2"),
        (11, intent(Some(3), None, None), "8+3"),
        (11, intent(None, Some(14), Some(1400)), "8+3"),
        (40, intent(Some(2), None, None), "16+2"),
        (40, intent(Some(2), None, Some(1100)), "20+2"),
        (8, intent(None, None, Some(2000)), "6+2"),
        (6, intent(None, None, Some(1200)), "10+2"),
        (3, intent(Some(1), None, None), "4+2"),
        (8, intent(Some(1), None, None), "14+2"),
    ] {
        let chosen = cluster(enclosures).choose(&intent, 2);
        assert_eq!(chosen, Ok(profile(expected)), "{enclosures}: {intent:?}");
    }
}

/// Like [`cluster`], with this many drives in each enclosure.
fn with_drives(enclosures: usize, drives: usize) -> ClassHardware {
    ClassHardware {
        drives: vec![drives; enclosures],
        ..cluster(enclosures)
    }
}

#[test]
fn one_enclosure_gets_a_cheap_profile_and_single_parity_is_the_last_resort() {
    let cheap = intent(None, None, Some(1400));
    assert_eq!(with_drives(1, 24).choose(&cheap, 2), Ok(profile("16+2")));
    assert_eq!(with_drives(1, 10).choose(&cheap, 2), Ok(profile("7+2")));
    assert_eq!(with_drives(1, 5).choose(&cheap, 2), Ok(profile("3+1")));
    assert_eq!(
        with_drives(1, 3).choose(&cheap, 2),
        Err(lacks("3+1", 1, 0, 0))
    );
}

#[test]
fn a_refusal_names_the_missing_hardware() {
    let wide = intent(Some(3), None, Some(1400));
    assert_eq!(cluster(8).choose(&wide, 2), Err(lacks("8+3", 0, 3, 0)));
    assert_eq!(cluster(6).choose(&wide, 2), Err(lacks("8+3", 0, 5, 1)));
    let (given, none) = (profile("8+3"), ClassIntent::default());
    assert_eq!(cluster(2).check(given, &none), Err(lacks("8+3", 3, 0, 0)));
    assert_eq!(cluster(3).check(given, &none), Ok(()));
    // With ten enclosures, only one holds two members.
    let two = intent(Some(2), None, None);
    assert_eq!(cluster(6).check(given, &two), Err(lacks("8+3", 0, 4, 0)));
    assert_eq!(cluster(10).check(given, &two), Ok(()));
}

#[test]
fn contradictions_are_not_blamed_on_the_hardware() {
    let choose = |intent| cluster(3).choose(&intent, 2).unwrap_err();
    assert_eq!(
        choose(intent(Some(4), None, None)),
        Unmet::TooManyEnclosures
    );
    let cheapest = Unmet::Overhead(profile("32+3"));
    assert_eq!(choose(intent(Some(3), None, Some(1050))), cheapest);
    let unreachable = choose(intent(None, Some(40), None));
    assert!(matches!(unreachable, Unmet::Nines { best } if (14.0..40.0).contains(&best)));
    let given = profile("4+2");
    let check = |intent| cluster(20).check(given, &intent).unwrap_err();
    let (three, cheap) = (intent(Some(3), None, None), intent(None, None, Some(1499)));
    assert_eq!(check(three), Unmet::TooLittleParity(given));
    assert_eq!(check(cheap), Unmet::Overhead(given));
}

#[test]
fn metadata_replicas_bound_the_protection() {
    let three = intent(Some(3), None, None);
    let with = |enclosures, most| ClassHardware {
        metadata: MetadataHosts {
            enclosures,
            widest_m: 2,
            most,
        },
        ..cluster(11)
    };
    assert_eq!(with(3, 0).protection(profile("8+3")).enclosures, 1);
    assert_eq!(with(3, 0).choose(&three, 2), Err(lacks("1+3", 0, 0, 4)));
    let limited = Unmet::ReplicaLimit { needed: 7 };
    assert_eq!(with(11, 5).choose(&three, 2), Err(limited));
    assert_eq!(with(11, 6).check(profile("8+3"), &three), Err(limited));
    assert_eq!(with(7, 7).choose(&three, 2), Ok(profile("8+3")));
}

#[test]
fn a_wider_profile_is_suggested_only_with_the_same_protection_and_a_saving() {
    let wider = |enclosures| with_drives(enclosures, 24).wider(profile("4+2"));
    assert_eq!((wider(3), wider(6)), (None, None));
    for (enclosures, expected) in [(1, "20+3"), (8, "12+4"), (12, "20+4"), (20, "32+4")] {
        assert_eq!(wider(enclosures), Some(profile(expected)), "{enclosures}");
    }
    assert_eq!(cluster(40).wider(profile("32+3")), None);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn exactly_the_missing_enclosures_make_an_intent_possible(
        enclosures in 1usize..12, survive in 1u8..=3, nines in 1u8..16, permille in 1200u32..2500,
    ) {
        let intent = intent(Some(survive), Some(nines), Some(permille));
        let cluster = |enclosures| with_drives(enclosures, 40);
        match cluster(enclosures).choose(&intent, 2) {
            Ok(chosen) => prop_assert_eq!(cluster(enclosures).check(chosen, &intent), Ok(())),
            Err(Unmet::Hardware(missing)) => {
                let enough = enclosures + missing.enclosures.max(missing.metadata_enclosures);
                prop_assert!(cluster(enough).choose(&intent, 2).is_ok());
                prop_assert!(cluster(enough - 1).choose(&intent, 2).is_err());
            }
            Err(_) => prop_assert!(cluster(60).choose(&intent, 2).is_err()),
        }
    }

    #[test]
    fn the_predicted_protection_is_that_of_a_placed_volume(
        drives in proptest::collection::vec(1u32..5, 4..12), k in 1u8..9, m in 1u8..4,
    ) {
        let (profile, topology) = (Profile::new(k, m).unwrap(), sample::topology(&[&drives]));
        if let Ok(choice) = choose(&topology, &Fill::default(), profile, 1) {
            let mut members = std::collections::BTreeMap::<_, usize>::new();
            for drive in choice.members.iter().flatten() {
                *members.entry(topology.drives[drive].enclosure).or_default() += 1;
            }
            let spare = members.values().sum::<usize>() - profile.k();
            let resources = ClassHardware {
                drives: drives.iter().map(|count| *count as usize).collect(),
                ..cluster(REPLICAS_MAX)
            };
            let placed = enclosures_survived(spare, members.into_values());
            prop_assert_eq!(resources.protection(profile).enclosures, placed);
        }
    }
}

#[test]
fn a_literal_of_the_released_resources_compiles_and_gives_the_same_answers() {
    let hardware = cluster(8);
    let resources = Resources {
        drives: hardware.drives.clone(),
        metadata: hardware.metadata,
        rates: RATES,
    };
    let (current, intent) = (Profile::new(4, 2).unwrap(), intent(Some(2), None, None));
    let wider = hardware.wider(current).unwrap();
    assert_eq!(resources.wider(current), Some(wider));
    assert!(resources.improves(current, wider));
    assert_eq!(resources.protection(wider), hardware.protection(wider));
    assert_eq!(resources.check(wider, &intent), Ok(()));
    assert_eq!(resources.choose(&intent, 2), hardware.choose(&intent, 2));
}

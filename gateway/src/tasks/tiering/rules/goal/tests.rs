use enfilade_meta::api::extension::{ExtendedContent, Extensions, StoredClass};
use enfilade_meta::api::record::{Attributes, Content};
use enfilade_meta::api::residency::{RemoteCopy, Residency};
use enfilade_placement::Stamp;

use super::*;

const DAY_MS: u64 = DAY_SECONDS * 1000;
const COLD: RemoteId = RemoteId(1);
const SITE: RemoteId = RemoteId(2);
const DROP: Local = Local::Drop { class: COLD };
const RECALL: Local = Local::Recall { until_ms: None };

fn policy(rule: &str) -> Policy {
    serde_json::from_str(&format!(r#"{{"rules":{{"":{rule}}},"pins":["pinned"]}}"#)).unwrap()
}

/// A version of 100 bytes, written at time 0.
fn version(content: Content, residency: Residency) -> ObjectRecord {
    ObjectRecord {
        stamp: Stamp::default(),
        kind: VersionKind::Object,
        null_version: true,
        len: 100,
        etag: String::new(),
        modified_ms: 0,
        attributes: Attributes::default(),
        checksum: None,
        parts: Vec::new(),
        content: Content::Extended(Box::new(ExtendedContent {
            revision: 1,
            extensions: Extensions::default(),
            content,
            residency,
        })),
    }
}

fn local(residency: Residency) -> ObjectRecord {
    version(Content::Rows { blobs: 100 }, residency)
}

fn read_on_day(day: u64) -> ObjectRecord {
    local(Residency {
        accessed_ms: day * DAY_MS,
        ..Residency::default()
    })
}

fn copies(states: &[(RemoteId, CopyState)]) -> Residency {
    let copy = |&(remote, state): &_| RemoteCopy {
        remote,
        name: String::new(),
        state,
        since_ms: 0,
    };
    Residency {
        copies: states.iter().map(copy).collect(),
        ..Residency::default()
    }
}

fn migrated(restore: Option<Restore>) -> Residency {
    Residency {
        class: Some(COLD),
        restore,
        ..copies(&[(COLD, CopyState::Verified)])
    }
}

fn on_day(day: u64) -> Calendar {
    Calendar {
        now_ms: day * DAY_MS,
        day: Duration::from_millis(DAY_MS),
    }
}

fn local_on_day(rule: &str, key: &str, record: &ObjectRecord, day: u64) -> Option<Local> {
    goal(&policy(rule), key, record, on_day(day)).map(|goal| goal.local)
}

#[test]
fn age_ignores_reads_and_shrinks_with_the_day() {
    let rule = r#"{"tier":1,"after_seconds":2592000}"#;
    assert_eq!(local_on_day(rule, "k", &read_on_day(29), 29), None);
    assert_eq!(local_on_day(rule, "k", &read_on_day(29), 30), Some(DROP));
    let due = |now_ms| {
        let day = Duration::from_secs(1);
        goal(
            &policy(rule),
            "k",
            &read_on_day(0),
            Calendar { now_ms, day },
        )
        .is_some()
    };
    assert!(!due(29_999) && due(30_000));
}

#[test]
fn idle_time_counts_from_the_latest_read_that_may_have_happened() {
    let idle = r#"{"tier":1,"idle_seconds":864000}"#;
    let recalling = r#"{"tier":1,"after_seconds":864000,"recall_on_read":true}"#;
    for rule in [idle, recalling] {
        assert_eq!(local_on_day(rule, "k", &read_on_day(20), 30), None);
        assert_eq!(local_on_day(rule, "k", &read_on_day(20), 31), Some(DROP));
    }
    let both = r#"{"tier":1,"idle_seconds":864000,"after_seconds":8640000}"#;
    assert_eq!(local_on_day(both, "k", &read_on_day(20), 99), None);
    assert_eq!(local_on_day(both, "k", &read_on_day(95), 100), None);
    assert_eq!(local_on_day(both, "k", &read_on_day(20), 100), Some(DROP));
}

#[test]
fn small_objects_markers_and_extreme_ages_stay() {
    let (record, now) = (read_on_day(0), r#"{"tier":1,"after_seconds":0}"#);
    let large = r#"{"tier":1,"after_seconds":0,"min_size":101}"#;
    let never = format!(r#"{{"tier":1,"idle_seconds":{}}}"#, u64::MAX);
    for rule in [large, &never, r#"{"tier":1,"spill":true}"#] {
        assert_eq!(local_on_day(rule, "k", &record, 9), None, "{rule}");
    }
    assert_eq!(local_on_day(now, "k", &record, 0), Some(DROP));
    let kind = VersionKind::DeleteMarker;
    let marker = ObjectRecord { kind, ..record };
    assert_eq!(local_on_day(now, "k", &marker, 9), None);
}

#[test]
fn pins_and_required_local_copies_recall_for_good() {
    let rule = r#"{"tier":1,"after_seconds":0}"#;
    let remote = version(Content::Remote, migrated(None));
    let restored = local(migrated(Some(Restore::Until(DAY_MS))));
    assert_eq!(local_on_day(rule, "pinned/k", &read_on_day(0), 9), None);
    assert_eq!(local_on_day(rule, "k", &remote, 9), None);
    for record in [&remote, &restored] {
        assert_eq!(local_on_day(rule, "pinned/k", record, 9), Some(RECALL));
        assert_eq!(
            local_on_day(r#"{"local":true}"#, "k", record, 9),
            Some(RECALL)
        );
    }
}

#[test]
fn a_restore_outlasts_the_rule_and_ends_without_one() {
    let restored = local(migrated(Some(Restore::Until(5 * DAY_MS))));
    let rule = r#"{"tier":2,"after_seconds":0}"#;
    assert_eq!(local_on_day(rule, "k", &restored, 4), None);
    assert_eq!(local_on_day("{}", "k", &restored, 5), Some(DROP));
    for (days, until_ms) in [(2, Some(3 * DAY_MS)), (0, None)] {
        let requested = version(Content::Remote, migrated(Some(Restore::Requested { days })));
        let found = local_on_day("{}", "k", &requested, 1);
        assert_eq!(found, Some(Local::Recall { until_ms }));
    }
}

#[test]
fn only_verified_copies_count_and_damaged_ones_are_replaced_if_possible() {
    let missing = |rule, record: &ObjectRecord| {
        goal(&policy(rule), "k", record, on_day(0)).map(|goal| goal.copies)
    };
    let partly = local(copies(&[
        (COLD, CopyState::Verified),
        (SITE, CopyState::Pending),
    ]));
    assert_eq!(missing(r#"{"copies":[1,2]}"#, &partly), Some(vec![SITE]));
    assert_eq!(missing(r#"{"copies":[1]}"#, &partly), None);
    let damaged = copies(&[(COLD, CopyState::Damaged)]);
    assert_eq!(missing("{}", &local(damaged.clone())), Some(vec![COLD]));
    assert_eq!(missing("{}", &version(Content::Remote, damaged)), None);
}

#[test]
fn spilling_needs_permission_and_spares_data_that_must_stay() {
    let tier = |all, rule, key, record: &ObjectRecord| {
        let marks = Watermarks {
            high: 80,
            low: 70,
            tier: all,
        };
        spill_tier(marks, &policy(rule), key, record)
    };
    let (record, spills) = (read_on_day(0), r#"{"tier":1,"spill":true}"#);
    let ages = r#"{"tier":1,"after_seconds":9}"#;
    assert_eq!(tier(None, ages, "k", &record), None);
    assert_eq!(tier(None, spills, "k", &record), Some(COLD));
    assert_eq!(tier(Some(SITE), ages, "k", &record), Some(COLD));
    assert_eq!(tier(Some(SITE), "{}", "k", &record), Some(SITE));
    assert_eq!(tier(Some(SITE), spills, "pinned", &record), None);
    for rule in [r#"{"local":true}"#, r#"{"min_size":101}"#] {
        assert_eq!(tier(Some(SITE), rule, "k", &record), None);
    }
    let restored = local(migrated(Some(Restore::Until(1))));
    let empty = version(Content::Blobs(Vec::new()), Residency::default());
    for record in [restored, empty, version(Content::Remote, migrated(None))] {
        assert_eq!(tier(Some(SITE), spills, "k", &record), None);
    }
}

#[test]
fn a_short_day_does_not_abandon_a_running_transfer() {
    let day = Duration::from_secs(1);
    let at = |now_ms| Calendar { now_ms, day };
    assert!(!at(60_000).is_abandoned(0, 0) && at(60_001).is_abandoned(0, 0));
    assert!(!at(3_600_000).is_abandoned(0, 5 << 30));
}

fn in_class(name: &str, chosen: bool, mut record: ObjectRecord) -> ObjectRecord {
    let Content::Extended(content) = &mut record.content else {
        panic!("the version has no extensions");
    };
    let name = name.to_owned();
    content.extensions.set_class(StoredClass { name, chosen });
    record
}

#[test]
fn a_class_rule_moves_resident_versions_that_are_due_and_never_frees_local_data() {
    let rule = r#"{"class":"SLOW","idle_seconds":864000}"#;
    let policy = policy(rule);
    let class = |key, record: &ObjectRecord, day| class_goal(&policy, key, record, on_day(day));
    let (fast, slow) = (read_on_day(20), in_class("SLOW", true, read_on_day(20)));
    assert_eq!(
        (class("k", &fast, 30), class("k", &fast, 31)),
        (None, Some("SLOW"))
    );
    assert_eq!((class("k", &slow, 21), class("k", &slow, 31)), (None, None));
    assert_eq!(local_on_day(rule, "k", &fast, 31), None);
    assert_eq!(class("pinned", &fast, 31), None);
    assert_eq!(class("pinned", &slow, 31), Some(STANDARD));
    let restored = local(migrated(Some(Restore::Until(99 * DAY_MS))));
    for record in [restored, version(Content::Remote, migrated(None))] {
        assert_eq!(class("k", &record, 31), None);
    }
}

#[test]
fn a_read_brings_back_only_a_version_that_the_rule_would_not_move_again() {
    let rule = policy(r#"{"class":"SLOW","after_seconds":864000,"recall_on_read":true}"#);
    let (fast, slow) = (read_on_day(20), in_class("SLOW", true, read_on_day(20)));
    for day in 20..40 {
        let up = class_after_read(&rule, "k", &slow, on_day(day));
        let down = class_goal(&rule, "k", &fast, on_day(day));
        let expected = if day <= 30 {
            (Some(STANDARD), None)
        } else {
            (None, Some("SLOW"))
        };
        assert_eq!((up, down), expected, "day {day}");
    }
    for (name, chosen) in [("SLOW", false), ("OTHER", true)] {
        let record = in_class(name, chosen, read_on_day(20));
        assert_eq!(class_after_read(&rule, "k", &record, on_day(20)), None);
    }
    let one_way = policy(r#"{"class":"SLOW","idle_seconds":864000}"#);
    assert_eq!(class_after_read(&one_way, "k", &slow, on_day(20)), None);
}

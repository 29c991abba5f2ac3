//! Deriving, storing and merging events.

use enfilade_meta::api::root::RootView;
use enfilade_placement::{DriveState, EnclosureState, sample};

use super::*;

const ALL: EventQuery = EventQuery {
    since_ms: 0,
    limit: usize::MAX,
};

fn event(time_ms: u64, message: &str) -> Event {
    Event {
        time_ms,
        severity: Info,
        subject: String::new(),
        message: message.to_owned(),
        code: None,
    }
}

#[test]
fn only_changes_are_events() {
    let snapshot = |change: fn(&mut RootView)| {
        let mut view = RootView {
            topology: sample::topology(&[&[2]]),
            ..RootView::default()
        };
        change(&mut view);
        let reasons = view
            .topology
            .drives
            .keys()
            .map(|id| (*id, "why".to_owned()));
        Snapshot {
            reasons: reasons.collect(),
            view: Arc::new(view),
            ..Snapshot::default()
        }
    };
    let well = snapshot(|view| view.revision = 9);
    let sick = snapshot(|view| {
        view.topology.drives.values_mut().next().unwrap().state = DriveState::Failing;
        view.topology.enclosures.values_mut().last().unwrap().state = EnclosureState::Down;
    });
    let smaller = snapshot(|view| _ = view.topology.drives.pop_first());
    let ends = |new: &Snapshot, old: &Snapshot, ends: &[&str]| {
        let events = new.changes(old, 1);
        let has = |end: &&str| events.iter().any(|event| event.message.ends_with(end));
        assert!(
            events.len() == ends.len() && ends.iter().all(has),
            "{events:?}"
        );
    };
    ends(&well, &snapshot(|_| {}), &[]);
    ends(&sick, &well, &["is down", "is failing: why"]);
    ends(&well, &sick, &["is up again", "is healthy again"]);
    ends(&smaller, &sick, &["is up again", "was removed"]);
    let unplaced = snapshot(|view| view.moves.plan.unplaced = 1);
    let unreadable = snapshot(|view| view.moves.plan.unreadable = 1);
    ends(&unreadable, &unplaced, &["cannot be rebuilt now"]);
    ends(&well, &unreadable, &["has a drive for every shard"]);
    let codes = well.changes(&sick, 1).into_iter().flat_map(|it| it.code);
    let codes = BTreeSet::from_iter(codes);
    assert!(
        codes
            .iter()
            .eq(["drive_failing_ended", "enclosure_down_ended"])
    );
}

#[tokio::test(start_paused = true)]
async fn the_history_is_bounded_and_survives_a_crash() {
    let folder = tempfile::tempdir().unwrap();
    let open = async || {
        let log = EventLog::default();
        log.open(folder.path(), None, "here").await;
        let started = log.read(ALL).await.pop().unwrap();
        (log, started.severity)
    };
    let (log, _) = open().await;
    log.close().await;
    assert_eq!(open().await.1, Info);
    let mut file = OpenOptions::new()
        .append(true)
        .open(folder.path().join(FILES[1]));
    file.as_mut()
        .unwrap()
        .write_all(b"\n{\"time_ms\":")
        .unwrap();
    assert_eq!(open().await.1, Warning);
    assert_eq!(log.read(ALL).await.len(), 4);
    let long = "x".repeat(1 << 20);
    for time_ms in 0..7 {
        log.append(vec![event(time_ms, &long)]).await;
    }
    let times = async |query| Vec::from_iter(log.read(query).await.iter().map(|it| it.time_ms));
    assert_eq!(times(ALL).await, [4, 5, 6]);
    assert_eq!(times(EventQuery { limit: 1, ..ALL }).await, [6]);
    assert_eq!(times(EventQuery { since_ms: 5, ..ALL }).await, [5, 6]);
}

#[test]
fn what_several_processes_saw_appears_as_often_as_it_happened() {
    let a = |time_ms, message| Event {
        code: Some("a".to_owned()),
        ..event(time_ms, message)
    };
    let first = vec![a(0, "a: 1 s"), event(2000, "b"), a(4000, "a")];
    let second = vec![a(500, "a: 2 s"), event(4500, "a"), event(60_000, "b")];
    let times = |limit| {
        let merged = merge(vec![first.clone(), second.clone()], limit);
        Vec::from_iter(merged.iter().map(|event| event.time_ms))
    };
    assert_eq!(times(9), [0, 2000, 4000, 60_000]);
    assert_eq!(times(1), [60_000]);
}

#[test]
fn a_subject_is_the_same_whatever_a_process_knows_of_it() {
    for (subject, known) in [("drive 1", " (on h, bay 2)"), ("enclosure 1", " on h")] {
        let history = |(code, text): (&str, &str)| {
            vec![Event {
                subject: subject.to_owned(),
                code: Some(code.to_owned()),
                ..event(0, &format!("{subject}{text}"))
            }]
        };
        let described = format!("{known} is gone");
        let texts = [
            ("gone", &*described),
            ("gone", " is gone"),
            ("slow", " is slow"),
        ];
        assert_eq!(merge(texts.map(history).to_vec(), 9).len(), 2, "{subject}");
    }
}

#[test]
fn a_finding_is_an_event_also_at_the_first_look_and_an_outage_does_not_end_it() {
    for code in crate::status::codes::OF_STATUS {
        let mut open = BTreeSet::new();
        let mut look = |metadata, count: usize| {
            let mut status = Status {
                metadata,
                ..Status::default()
            };
            let finding = code.found(format!("{count} are at fault"));
            status.findings = vec![finding.with_detail("a/secret".to_owned()); count];
            let events = of_findings(&mut open, &status, 0);
            assert!(events.iter().all(|it| !it.message.contains("secret")));
            Vec::from_iter(events.iter().map(|event| event.severity))
        };
        let is_failure = code.severity == Severity::Failure;
        let logged = |severity| Vec::from_iter(code.end.map(|_| severity));
        assert_eq!(
            look(true, 3),
            logged(if is_failure { Error } else { Warning })
        );
        assert_eq!(look(true, 2), []);
        assert_eq!(look(false, 0), []);
        assert_eq!(look(true, 0), logged(Info));
        assert_eq!(look(true, 0), []);
    }
}

#[test]
fn redundancy_is_not_said_to_return_when_volumes_become_unreadable() {
    let mut open = BTreeSet::new();
    let mut look = |codes: &[Code]| {
        let findings = codes.iter().map(|code| code.found("a fault".to_owned()));
        let status = Status {
            metadata: true,
            findings: findings.collect(),
            ..Status::default()
        };
        let events = of_findings(&mut open, &status, 0);
        Vec::from_iter(events.iter().map(|event| event.severity))
    };
    assert_eq!(look(&[VOLUMES_AT_RISK]), [Error]);
    assert_eq!(look(&[VOLUMES_UNREADABLE]), [Error]);
    assert_eq!(look(&[]), [Info, Info]);
}

use super::*;
use crate::model::UnreachablePort;
use crate::model::doctor::{FolderReport, HostReport};
use crate::model::states::Port;

const GIB: u64 = 1 << 30;

fn cluster(all: &[Observation]) -> Diagnosis {
    super::cluster(all, &[], &Status::default())
}

fn drive(path: &str, device: &str) -> FolderReport {
    FolderReport {
        path: path.to_owned(),
        device: device.to_owned(),
        file_system: "xfs".to_owned(),
        ..FolderReport::default()
    }
}

/// Five sound enclosures, each on its own machine and with the same device numbers.
fn sound() -> Vec<Observation> {
    let host = HostReport {
        kernel: "6.1.0-18-arm64".to_owned(),
        io_uring_disabled: false,
        open_files: 16_384,
        open_files_needed: 4000,
        memory: 2 * GIB,
        memory_assumed: 2 * GIB,
        memory_needed: GIB,
        folders: Some(vec![drive("/a", "259:0"), drive("/b", "259:1")]),
    };
    let observe = |id: u32| Observation {
        enclosure: Some(id),
        excused: false,
        clock: Some(ClockOffset::default()),
        report: Ok(LocalReport {
            machine: id.to_string(),
            host: Some(format!("h{id}")),
            enclosures: vec![id],
            examination: Some(Examination {
                host: host.clone(),
                quorum: true,
                ..Examination::default()
            }),
            ..LocalReport::default()
        }),
    };
    (1..=5).map(observe).collect()
}

fn report(all: &mut [Observation], id: usize) -> &mut LocalReport {
    all[id - 1].report.as_mut().unwrap()
}

fn block(all: &mut [Observation], from: usize, to: u32) {
    report(all, from).unreachable.push(UnreachablePort {
        enclosure: to,
        port: Port::Data,
        address: format!("h{to}:7002"),
        from: None,
        error: "refused".to_owned(),
    });
}

/// Asserts that there is exactly one problem, and returns its subjects.
#[track_caller]
fn only(all: &[Observation], kind: (Severity, &str), problem: &str) -> Vec<String> {
    let findings = cluster(all).findings;
    assert!(!findings.is_empty());
    for finding in &findings {
        assert_eq!((finding.severity, finding.code.as_str()), kind);
        assert_eq!(finding.problem, findings[0].problem);
        assert!(finding.problem.contains(problem), "{finding:#?}");
        assert!(finding.advice.is_some());
    }
    findings.into_iter().map(|it| it.subject).collect()
}

fn with_host(change: impl FnOnce(&mut HostReport)) -> Vec<Observation> {
    let mut all = sound();
    change(&mut report(&mut all, 2).examination.as_mut().unwrap().host);
    all
}

fn with_drive(change: impl FnOnce(&mut FolderReport)) -> Vec<Observation> {
    with_host(|host| change(&mut host.folders.as_mut().unwrap()[0]))
}

#[test]
fn a_sound_cluster_has_no_findings() {
    let diagnosis = cluster(&sound());
    assert_eq!((diagnosis.examined.len(), diagnosis.findings), (5, vec![]));
}

#[test]
fn a_blocked_port_is_one_finding_that_lists_the_hosts_that_cannot_connect() {
    let mut all = sound();
    block(&mut all, 1, 4);
    block(&mut all, 3, 4);
    let from = only(
        &all,
        (Failure, "port_unreachable"),
        "data port of enclosure 4 at h4",
    );
    assert_eq!(from, ["enclosure 1 (h1)", "enclosure 3 (h3)"]);
}

#[test]
fn a_host_that_reaches_no_other_is_one_finding() {
    let mut all = sound();
    (2..=5).for_each(|to| block(&mut all, 1, to));
    let from = only(&all, (Failure, "port_unreachable"), "every other enclosure");
    assert_eq!(from, ["enclosure 1 (h1)"]);
}

#[test]
fn a_silent_node_is_one_failure_unless_it_is_excused() {
    let mut all = sound();
    (1..=4).for_each(|from| block(&mut all, from, 5));
    (all[4].report, all[4].clock) = (Err("h5:7003: refused".to_owned()), None);
    assert_eq!(
        only(&all, (Failure, "node_silent"), "h5:7003"),
        ["enclosure 5"]
    );
    all[4].excused = true;
    only(&all, (Warning, "node_silent"), "h5:7003");
}

#[test]
fn a_lost_quorum_is_reported() {
    let mut all = sound();
    let examination = report(&mut all, 1).examination.as_mut().unwrap();
    examination.quorum = false;
    only(&all, (Failure, "metadata_unavailable"), "quorum");
}

#[test]
fn the_time_that_a_peer_spends_on_its_report_is_not_clock_error() {
    let peer = Examination {
        received_ms: 5_010,
        replied_ms: 8_010,
        ..Examination::default()
    };
    let offset = ClockOffset::measure(10_000, &peer, 13_020);
    assert_eq!((offset.ahead_ms, offset.error_ms), (-5_000, 10));
}

#[test]
fn a_clock_is_blamed_only_if_it_certainly_differs_from_the_median() {
    let skewed = |ahead_ms, error_ms| {
        // The responding process is the one that is wrong.
        let mut all = sound();
        for one in &mut all[1..] {
            one.clock = Some(ClockOffset { ahead_ms, error_ms });
        }
        all
    };
    let blamed = only(&skewed(3_000, 5), (Warning, "wrong_clock"), "3 s behind");
    assert_eq!(blamed, ["enclosure 1 (h1)"]);
    only(
        &skewed(-120_000, 5),
        (Failure, "wrong_clock"),
        "2 min ahead",
    );
    assert_eq!(cluster(&skewed(3_000, 1_500)).findings, []);
}

#[test]
fn kernels_are_compared_by_number() {
    let with = |release: &str| with_host(|host| host.kernel = release.to_owned());
    for old in ["5.4.0-150-generic", "4.18.0", ""] {
        only(&with(old), (Warning, "kernel_unsuitable"), "in groups");
    }
    for new in ["5.17+", "10.0.1"] {
        assert_eq!(cluster(&with(new)).findings, []);
    }
    let all = with_host(|host| host.io_uring_disabled = true);
    only(&all, (Warning, "kernel_unsuitable"), "io_uring");
}

#[test]
fn low_limits_are_reported() {
    let all = with_host(|host| host.open_files = 1023);
    only(&all, (Failure, "limit_low"), "does not start");
    let all = with_host(|host| host.open_files_needed = 20_000);
    only(&all, (Warning, "limit_low"), "limit is 16384");
    let advice = cluster(&all).findings.remove(0).advice.unwrap();
    assert!(advice.contains("=20000"));
    let all = with_host(|host| host.memory_needed = 3 * GIB);
    only(&all, (Warning, "limit_low"), "the node may use");
    let all = with_host(|host| host.memory_assumed = 3 * GIB);
    only(&all, (Warning, "limit_low"), "the budgets assume");
}

#[test]
fn unsuitable_folders_are_reported() {
    let all = with_drive(|one| one.file_system = "memory".to_owned());
    let folders = only(&all, (Failure, "folder_unsuitable"), "reboot");
    assert_eq!(folders, ["/a on enclosure 2 (h2)"]);
    let all = with_drive(|one| one.file_system = "other".to_owned());
    only(&all, (Warning, "folder_unsuitable"), "one by one");
    let all = with_drive(|one| one.read_only = true);
    only(&all, (Failure, "folder_unsuitable"), "read-only");
    let all = with_drive(|one| one.on_root = true);
    only(&all, (Warning, "folder_unsuitable"), "root file system");
    let all = with_drive(|one| (one.on_root, one.metadata) = (true, true));
    assert_eq!(cluster(&all).findings, []);
    let all = with_host(|host| host.folders = None);
    only(&all, (Failure, "folder_unsuitable"), "did not respond");
}

#[test]
fn devices_are_shared_only_within_a_machine() {
    let all = with_drive(|one| one.device = "259:1".to_owned());
    let sharing = only(
        &all,
        (Warning, "shared_hardware"),
        "2 drives share device 259:1",
    );
    assert_eq!(
        sharing,
        ["/a on enclosure 2 (h2)", "/b on enclosure 2 (h2)"]
    );

    let mut all = sound();
    report(&mut all, 2).machine = "1".to_owned();
    let findings = cluster(&all).findings;
    let mut problems: Vec<_> = findings.iter().map(|one| one.problem.as_str()).collect();
    problems.dedup();
    assert_eq!(
        problems,
        [
            "2 drives share device 259:0, and fail together",
            "2 drives share device 259:1, and fail together",
            "2 enclosures run on one machine, and fail together",
        ]
    );
}

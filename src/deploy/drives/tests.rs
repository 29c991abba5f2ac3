//! Tests that need no privileges. tests/clients/test_drives.py covers block devices and mounts.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::symlink;

use super::mounts::{Entry, Fstab};
use super::*;
use crate::role::drives::format_new;

struct Host {
    root: PathBuf,
    _folder: tempfile::TempDir,
}

impl Host {
    fn with(folders: &[&str]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().canonicalize().unwrap();
        for name in folders {
            fs::create_dir_all(root.join(name)).unwrap();
        }
        Self {
            root,
            _folder: folder,
        }
    }

    fn args(&self, patterns: &[&str]) -> DriveArgs {
        DriveArgs {
            drives: patterns.iter().map(|it| self.root.join(it)).collect(),
            how: PrepareArgs {
                allow_folders: true,
                allow_shared: false,
                format: false,
                mount_root: self.root.join("mounts"),
            },
            drive_capacity: None,
        }
    }

    fn select(&self, patterns: &[&str]) -> Vec<String> {
        let selection = check(&self.args(patterns), None, &[]).unwrap();
        let name = |drive: Drive| {
            let name = drive.folder.strip_prefix(&self.root).unwrap();
            name.display().to_string()
        };
        selection.prepare().unwrap().into_iter().map(name).collect()
    }
}

fn refusal(args: &DriveArgs, resume: Option<ClusterId>) -> String {
    format!("{:#}", check(args, resume, &[]).unwrap_err())
}

#[test]
fn names_match_as_in_a_shell() {
    for (pattern, name, expected) in [
        ("nvme*", "nvme", true),
        ("nvme*n1", "nvme10n1", true),
        ("nvme*n1", "nvme1n1p1", false),
        ("*a*b", "aXbab", true),
        ("sd?", "sd\u{e9}", true),
        ("sd?", "sd", false),
        ("sd[b-dx]", "sdc", true),
        ("sd[b-dx]", "sdx", true),
        ("sd[b-dx]", "sda", false),
        ("sd[!a]", "sda", false),
        ("sd[^a]", "sdb", true),
        ("[]-]", "-", true),
        ("a[", "a[", true),
        ("*", ".snapshots", false),
        (".s*", ".snapshots", true),
    ] {
        let found = pattern::matches(pattern, name);
        assert_eq!(found, expected, "{pattern} {name}");
    }
}

#[test]
fn drives_keep_the_order_of_arguments_and_numbers() {
    let host = Host::with(&["d10/x", "d2/x", "d1/y", "z/lost+found"]);
    assert_eq!(host.select(&["z", "d*/x"]), ["z", "d2/x", "d10/x"]);
}

#[test]
fn aliases_count_once() {
    let host = Host::with(&["a", "b"]);
    symlink("a", host.root.join("link")).unwrap();
    assert_eq!(host.select(&["link", "*", "b/../a/"]), ["a", "b"]);
}

#[test]
fn an_existing_path_is_not_a_pattern() {
    let host = Host::with(&["d[1]/x", "d1/x", "it's a \"drive\""]);
    assert_eq!(host.select(&["d[1]/x"]), ["d[1]/x"]);
    assert_eq!(host.select(&["d[1]/*"]), ["d[1]/x"]);
    assert_eq!(host.select(&["it*"]), ["it's a \"drive\""]);
}

#[test]
fn all_refusals_are_reported_together_and_escaped() {
    let host = Host::with(&["good", "used/photos", "odd\x1b[2J", "fs/lost+found"]);
    fs::create_dir(host.root.join(OsStr::from_bytes(b"odd\xff"))).unwrap();
    fs::write(host.root.join("file"), b"").unwrap();
    symlink("nowhere", host.root.join("dangling")).unwrap();
    let patterns = ["good", "used", "odd*", "fs/*", "file", "dangling", "typo*"];
    let message = refusal(&host.args(&patterns), None);
    for expected in [
        "used: is not empty (it contains 'photos')",
        "odd\\u{1b}[2J: the path contains control characters",
        "odd\u{fffd}: the path contains control characters or is not UTF-8",
        "lost+found: is reserved",
        "file: is neither a folder nor a block device",
        "dangling: cannot resolve",
        "typo*: matches nothing",
    ] {
        assert!(message.contains(expected), "{expected}: {message}");
    }
    assert_eq!(message.lines().count(), 8, "{message}");
}

#[test]
fn a_path_inside_a_drive_is_found_through_links() {
    let host = Host::with(&["a"]);
    symlink("a", host.root.join("link")).unwrap();
    let selection = check(&host.args(&["a"]), None, &[]).unwrap();
    let outside = |name| {
        selection
            .ensure_outside("--state", &host.root.join(name))
            .is_ok()
    };
    assert!(outside("ab/state"));
    assert!(!outside("a") && !outside("link/new/state") && !outside("new/../a"));
}

#[test]
fn a_tiny_capacity_is_refused() {
    let host = Host::with(&["a"]);
    let mut args = host.args(&["a"]);
    args.drive_capacity = Some(ByteSize::bytes(100));
    assert!(refusal(&args, None).contains("must be at least"));
}

#[test]
fn a_plain_folder_needs_the_flag() {
    let host = Host::with(&["a"]);
    let mut args = host.args(&["a"]);
    args.how.allow_folders = false;
    assert!(refusal(&args, None).contains("is not a mount point"));
}

#[test]
fn a_drive_is_accepted_only_when_its_cluster_is_resumed() {
    let host = Host::with(&["a", "b"]);
    let (args, cluster) = (host.args(&["?"]), ClusterId::new(1));
    let drive = format_new(&host.root.join("a"), cluster).unwrap();
    fs::write(host.root.join("b/lock"), b"").unwrap();
    for other in [None, Some(ClusterId::new(2))] {
        assert!(refusal(&args, other).contains("already holds drive"));
    }
    let drives = check(&args, Some(cluster), &[]).unwrap().prepare().unwrap();
    let found: Vec<_> = drives.iter().map(|drive| drive.existing).collect();
    assert_eq!(found, [Some((cluster, drive)), None]);
    crate::role::drives::format(&host.root.join("b"), drive, cluster).unwrap();
    assert!(refusal(&args, Some(cluster)).contains("leave out the copy"));
}

#[test]
fn the_topmost_mount_is_found_by_its_unescaped_path() {
    let table = b"1 0 8:1 / /mnt/a\\040b rw - xfs /dev/sda1 rw\n\
                  2 1 259:3 / /mnt/a\\040b rw shared:1 - xfs /dev/nvme0n1 rw\n";
    let mounts = Mounts::parse(table, b"");
    let device = mounts.at(Path::new("/mnt/a b")).unwrap().device;
    assert_eq!(device, rustix::fs::makedev(259, 3));
    assert_eq!(mounts.at(Path::new("/mnt")), None);
}

#[test]
fn an_fstab_entry_is_appended_on_its_own_line_under_a_lock() {
    let host = Host::with(&[]);
    let (path, folder) = (host.root.join("fstab"), Path::new(r"/mnt/a b\040"));
    fs::write(&path, b"# caf\xe9 menu").unwrap();
    let mut fstab = Fstab::lock(&path).unwrap();
    assert!(Fstab::lock(&path).is_err());
    fstab.add(("xfs", "1234"), folder, false).unwrap();
    let table = fs::read(&path).unwrap();
    assert!(table.starts_with(b"# caf\xe9 menu\nUUID=1234 "));
    let expected = Entry {
        source: "UUID=1234".into(),
        folder: folder.into(),
        options: "nofail,noatime".to_owned(),
    };
    assert_eq!(Mounts::parse(b"", &table).at_boot, [expected]);
    fstab
        .add(("ext4", "5"), Path::new("/other"), false)
        .unwrap();
    fstab.retire(folder).unwrap();
    let left = Mounts::parse(b"", &fs::read(&path).unwrap()).at_boot;
    assert_eq!(
        Vec::from_iter(left.iter().map(|it| &it.source)),
        [Path::new("UUID=5")]
    );
}

#[test]
fn only_a_device_behind_a_network_is_mounted_with_netdev() {
    let host = Host::with(&[
        "session1/iscsi_session",
        "session1/sda",
        "dm-0/slaves",
        "vda",
    ]);
    for (file, content) in [
        ("local/device/transport", "pcie\n"),
        ("local/p1/partition", "1\n"),
        ("tcp/device/transport", "tcp\n"),
        ("tcp/p1/partition", "1\n"),
        ("multipath/device/nvme3/transport", "rdma\n"),
        ("dual-port/device/nvme4/transport", "pcie\n"),
    ] {
        let file = host.root.join(file);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, content).unwrap();
    }
    symlink("../../tcp", host.root.join("dm-0/slaves/tcp")).unwrap();
    let last_line = |name: &str| {
        let (path, remote) = (
            host.root.join("fstab"),
            device::is_remote(&host.root.join(name)),
        );
        Fstab::lock(&path)
            .unwrap()
            .add(("xfs", "1"), Path::new("/m"), remote)
            .unwrap();
        let table = fs::read_to_string(path).unwrap();
        table.lines().last().unwrap().to_owned()
    };
    for name in ["tcp", "tcp/p1", "multipath", "session1/sda", "dm-0"] {
        assert_eq!(
            last_line(name),
            "UUID=1 /m xfs nofail,noatime,_netdev 0 0",
            "{name}"
        );
    }
    for name in ["local", "local/p1", "dual-port", "vda"] {
        assert_eq!(
            last_line(name),
            "UUID=1 /m xfs nofail,noatime 0 0",
            "{name}"
        );
    }
}

#[test]
fn a_device_serves_one_drive_and_a_target_one_enclosure() {
    let device = |serial: &str, target: &str| enfilade_host::hardware::Device {
        transport: Some("tcp".to_owned()),
        serial: Some(serial.to_owned()),
        targets: vec![target.to_owned()],
        ..Default::default()
    };
    let known = serde_json::json!({
        "id": "", "enclosure": 1, "slot": 0, "state": "gone", "reason": "", "twins": [],
        "present": false, "capacity": 1, "generation": 1, "shards": 0,
        "draining": false, "warnings": [], "predicts_failure": false, "description": "",
        "hardware": device("A", "10.0.0.1"),
    });
    let known: model::Drive = serde_json::from_value(known).unwrap();
    for (enclosure, new, shared) in [
        (1, [("B", "10.0.0.1"), ("C", "10.0.0.1")], None),
        (
            2,
            [("B", "10.0.0.2"), ("C", "10.0.0.1")],
            Some("target 10.0.0.1"),
        ),
        (
            1,
            [("B", "10.0.0.2"), ("A", "10.0.0.2")],
            Some("device NVMe A"),
        ),
        (
            2,
            [("B", "10.0.0.2"), ("B", "10.0.0.2")],
            Some("device NVMe B"),
        ),
    ] {
        let new = new.map(|(serial, target)| (String::new(), device(serial, target)));
        match (
            sharing::check(&new, Some(enclosure), [&known].into_iter()),
            shared,
        ) {
            (Err(error), Some(part)) => assert!(error.to_string().contains(part), "{error}"),
            (result, shared) => assert_eq!(result.is_ok(), shared.is_none(), "{new:?}"),
        }
    }
}

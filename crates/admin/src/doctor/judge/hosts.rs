//! Judges the kernel, limits and devices of a host, whether or not it is in a cluster.

use std::collections::BTreeMap;

use enfilade_host::os::FILES_MIN;
use enfilade_placement::units::ByteSize;

use super::Findings;
use crate::model::doctor::{FolderReport, HostReport};
use crate::model::health::Severity::{Failure, Warning};
use crate::status::codes;

/// The first kernel whose `syncfs` reports errors, which grouped syncs rely on.
const KERNEL_MIN: (u32, u32) = (5, 17);

/// The open file limit that the deployment guide requires.
const FILES_RECOMMENDED: u64 = 16_384;

/// Judges the host of one process.
pub fn host(findings: &mut Findings, name: &str, host: &HostReport) {
    kernel(findings, name, host);
    limits(findings, name, host);
    let Some(folders) = &host.folders else {
        let problem = "a file system did not respond in time, so no folder was checked";
        let advice = "look for a hung device or mount in the kernel log (`dmesg`)";
        return findings.add((Failure, codes::FOLDER_UNSUITABLE), name, problem, advice);
    };
    for one in folders {
        folder(findings, &place(name, one), one);
    }
}

/// Finds the drives that share a device among the processes of one machine.
pub fn devices<'a>(
    findings: &mut Findings,
    hosts: impl IntoIterator<Item = (&'a str, &'a HostReport)>,
) {
    let mut by_device: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (name, host) in hosts {
        let folders = host.folders.iter().flatten();
        for one in folders.filter(|one| !one.metadata && one.error.is_none()) {
            let sharing = by_device.entry(&one.device).or_default();
            sharing.push(place(name, one));
        }
    }
    for (device, sharing) in by_device.iter().filter(|(_, sharing)| sharing.len() > 1) {
        let count = sharing.len();
        for drive in sharing {
            let problem = format!("{count} drives share device {device}, and fail together");
            let advice = "give each drive a device of its own; remove a drive that holds data \
                          with `enfilade drive drain`";
            findings.add((Warning, codes::SHARED_HARDWARE), drive, problem, advice);
        }
    }
}

fn place(name: &str, folder: &FolderReport) -> String {
    format!("{} on {name}", folder.path)
}

fn kernel(findings: &mut Findings, name: &str, host: &HostReport) {
    let parts = host.kernel.split(|c: char| !c.is_ascii_digit());
    let mut numbers = parts.map_while(|part| part.parse().ok());
    if (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0)) < KERNEL_MIN {
        let (kernel, (major, minor)) = (&host.kernel, KERNEL_MIN);
        let problem = format!("Linux {kernel} cannot sync files in groups, which slows writes");
        let advice = format!("upgrade to Linux {major}.{minor} or later");
        findings.add((Warning, codes::KERNEL_UNSUITABLE), name, problem, advice);
    }
    if host.io_uring_disabled {
        let problem = "io_uring is disabled, so large reads use blocking threads";
        let advice = "run `sysctl kernel.io_uring_disabled=0`, persist it in /etc/sysctl.d, and \
                      restart the node";
        findings.add((Warning, codes::KERNEL_UNSUITABLE), name, problem, advice);
    }
}

fn limits(findings: &mut Findings, name: &str, host: &HostReport) {
    let (files, wanted) = (
        host.open_files,
        host.open_files_needed.max(FILES_RECOMMENDED),
    );
    if files < wanted {
        let (severity, effect) = match files < FILES_MIN {
            true => (Failure, "with which a node does not start"),
            false => (Warning, "which restricts connections and caches"),
        };
        let problem = format!("the open file limit is {files}, {effect}");
        let advice = format!(
            "set LimitNOFILE={wanted} in the node's systemd unit, or run `ulimit -n {wanted}` \
             before starting it"
        );
        findings.add((severity, codes::LIMIT_LOW), name, problem, advice);
    }
    let [memory, needed, assumed] =
        [host.memory, host.memory_needed, host.memory_assumed].map(ByteSize::bytes);
    if memory < needed {
        let problem = format!("{memory} of memory is available, but the node may use {needed}");
        let advice = "add memory, raise the limit of the control group (MemoryMax=), or lower \
                      the limits that `enfilade memory` lists";
        findings.add((Warning, codes::LIMIT_LOW), name, problem, advice);
    }
    if memory < assumed {
        let problem = format!("the budgets assume {assumed} of memory, but {memory} is available");
        let advice = "lower or remove `memory` under [limits], and restart the node";
        findings.add((Warning, codes::LIMIT_LOW), name, problem, advice);
    }
}

fn folder(findings: &mut Findings, place: &str, folder: &FolderReport) {
    let mut add = |severity, problem: &str, advice: &str| {
        findings.add((severity, codes::FOLDER_UNSUITABLE), place, problem, advice);
    };
    if let Some(error) = &folder.error {
        let problem = format!("the folder cannot be examined: {error}");
        return add(Failure, &problem, "mount its device, or correct the path");
    }
    if folder.read_only {
        let advice = "look for device errors in the kernel log (`dmesg`), then mount it read-write";
        add(Failure, "the file system is mounted read-only", advice);
    }
    let advice = "use a device with XFS or ext4";
    match folder.file_system.as_str() {
        "memory" => {
            let problem = "the folder is in memory, so a reboot erases it";
            add(Failure, problem, advice);
        }
        "other" if !folder.metadata => {
            let problem = "the file system is not ext4, XFS, Btrfs or F2FS, so files are synced \
                           one by one";
            add(Warning, problem, advice);
        }
        _ => {}
    }
    if folder.on_root && !folder.metadata {
        let problem = "the drive is on the root file system, which it can fill";
        let advice = "mount a device of its own at the folder";
        add(Warning, problem, advice);
    }
}

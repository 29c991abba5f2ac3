//! The memory that the machine and the control groups of this process allow.

use std::path::{Component, Path, PathBuf};

/// The memory that is assumed if no limit can be read.
const ASSUMED: u64 = super::shares::BASE;

/// A version of the kernel's control groups.
struct Hierarchy {
    /// The controller in `/proc/self/cgroup`; empty in version 2.
    controller: &'static str,
    file_system: &'static str,
    /// Where it is mounted by convention.
    folder: &'static str,
    /// The files of a group that hold limits.
    limits: &'static [&'static str],
}

const HIERARCHIES: [Hierarchy; 2] = [
    Hierarchy {
        controller: "",
        file_system: "cgroup2",
        folder: "/sys/fs/cgroup",
        limits: &["memory.max", "memory.high"],
    },
    Hierarchy {
        controller: "memory",
        file_system: "cgroup",
        folder: "/sys/fs/cgroup/memory",
        limits: &["memory.limit_in_bytes"],
    },
];

/// The bytes of memory that this process may use.
pub fn available_memory() -> u64 {
    lowest_limit(&|path| std::fs::read_to_string(path).unwrap_or_default())
}

/// The lowest of the machine's memory and the limits of this process's groups and their ancestors.
/// `read` returns the text of a file, or an empty one if it is unreadable.
fn lowest_limit(read: &dyn Fn(&Path) -> String) -> u64 {
    let machine = number_after(&read(Path::new("/proc/meminfo")), "MemTotal:");
    // Version 1 shows "no limit" as a huge number, which must not pass for the machine's memory.
    let mut lowest = machine.map_or(ASSUMED, |kib| kib.saturating_mul(1024));
    let groups = read(Path::new("/proc/self/cgroup"));
    let mounts = read(Path::new("/proc/self/mountinfo"));
    for hierarchy in &HIERARCHIES {
        for folder in hierarchy.folders(&groups, &mounts) {
            let texts = hierarchy.limits.iter().map(|name| read(&folder.join(name)));
            let limits = texts.filter_map(|text| text.trim().parse().ok());
            // Version 1 also reveals the limits of ancestors that a container cannot see.
            let stat = read(&folder.join("memory.stat"));
            let inherited = number_after(&stat, "hierarchical_memory_limit ");
            lowest = limits.chain(inherited).fold(lowest, u64::min);
        }
    }
    lowest
}

impl Hierarchy {
    /// The folders of this process's group and of its visible ancestors.
    fn folders(&self, groups: &str, mounts: &str) -> Vec<PathBuf> {
        let group = groups.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            self.is_among(controllers).then_some(path)
        });
        let group = Path::new(group.unwrap_or("/"));
        let mut folders = Vec::new();
        let mounts = mounts.lines().filter_map(|line| self.mount(line));
        for (root, point) in mounts.chain([("/", self.folder)]) {
            // A group outside the mounted subtree has no folder.
            let is_inside = |path: &&Path| !path.components().any(|c| c == Component::ParentDir);
            let below = group.strip_prefix(root).ok().filter(is_inside);
            let ancestors = below.unwrap_or(Path::new("")).ancestors();
            folders.extend(ancestors.map(|path| Path::new(point).join(path)));
        }
        folders
    }

    /// The mounted subtree and the mount point, if a line of `mountinfo` is of this hierarchy.
    fn mount<'a>(&self, line: &'a str) -> Option<(&'a str, &'a str)> {
        let (mount, source) = line.split_once(" - ")?;
        let (mut mount, mut source) = (mount.split(' '), source.split(' '));
        let (file_system, options) = (source.next()?, source.nth(1)?);
        let controls = self.controller.is_empty() || self.is_among(options);
        (file_system == self.file_system && controls).then_some((mount.nth(3)?, mount.next()?))
    }

    fn is_among(&self, controllers: &str) -> bool {
        controllers.split(',').any(|one| one == self.controller)
    }
}

/// The first number on the line that starts with `name`.
fn number_after(text: &str, name: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
    rest.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACHINE: (&str, &str) = ("/proc/meminfo", "MemTotal:  8388608 kB\nMemFree: 1 kB\n");
    const UNLIMITED: &str = "9223372036854771712\n";

    fn limit(files: &[(&str, &str)]) -> u64 {
        lowest_limit(&|path| {
            let file = files.iter().find(|(name, _)| Path::new(name) == path);
            file.map_or_else(String::new, |(_, text)| (*text).to_owned())
        })
    }

    #[test]
    fn version_2_takes_the_lowest_maximum_or_high_mark_among_the_ancestors() {
        let with = |file| {
            let own = ("/sys/fs/cgroup/a/b/memory.max", "max\n");
            limit(&[MACHINE, ("/proc/self/cgroup", "0::/a/b\n"), file, own])
        };
        assert_eq!(with(("/sys/fs/cgroup/a/b/memory.max", "500\n")), 500);
        assert_eq!(with(("/sys/fs/cgroup/a/memory.max", "600\n")), 600);
        assert_eq!(with(("/sys/fs/cgroup/a/memory.high", "700\n")), 700);
        assert_eq!(with(("/sys/fs/cgroup/memory.max", "800\n")), 800);
        assert_eq!(with(("/sys/fs/cgroup/other/memory.max", "900\n")), 8 << 30);
        assert_eq!(
            with(("/sys/fs/cgroup/a/memory.max", "99999999999\n")),
            8 << 30
        );
    }

    #[test]
    fn version_1_follows_the_mount_of_a_container_and_its_hidden_ancestors() {
        let with = |file| {
            let groups = "5:cpu,cpuacct:/other\n4:memory:/docker/c/job\n0::/\n";
            let mounts = "30 2 0:4 /docker/c /cg/cpu rw - cgroup cgroup rw,cpu\n\
                          31 2 0:5 /docker/c /cg/mem rw shared:9 - cgroup cgroup rw,memory\n";
            limit(&[
                MACHINE,
                ("/proc/self/cgroup", groups),
                ("/proc/self/mountinfo", mounts),
                file,
            ])
        };
        assert_eq!(with(("/cg/mem/job/memory.limit_in_bytes", "500\n")), 500);
        assert_eq!(with(("/cg/mem/memory.limit_in_bytes", "600\n")), 600);
        let stat = "cache 1\nhierarchical_memory_limit 700\n";
        assert_eq!(with(("/cg/mem/job/memory.stat", stat)), 700);
        assert_eq!(with(("/cg/mem/memory.limit_in_bytes", UNLIMITED)), 8 << 30);
        assert_eq!(with(("/cg/cpu/memory.limit_in_bytes", "800\n")), 8 << 30);
    }

    #[test]
    fn unreadable_files_never_raise_the_limit() {
        assert_eq!(limit(&[]), ASSUMED);
        assert_eq!(limit(&[("/proc/meminfo", "MemTotal: much")]), ASSUMED);
        let unlimited = ("/sys/fs/cgroup/memory/memory.limit_in_bytes", UNLIMITED);
        assert_eq!(limit(&[unlimited]), ASSUMED);
        assert_eq!(limit(&[MACHINE, ("/sys/fs/cgroup/memory.max", "500")]), 500);
        let outside = ("/proc/self/cgroup", "0::/../x\n");
        let stray = ("/sys/fs/cgroup/../x/memory.max", "500");
        assert_eq!(limit(&[MACHINE, outside, stray]), 8 << 30);
    }
}

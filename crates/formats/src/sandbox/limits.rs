//! The resources that children may use.

use std::time::Duration;

use super::Failure;

const MIB: u64 = 1 << 20;

/// The stack of a parser.
pub(super) const STACK: u64 = 4 * MIB;

/// The kernel's memory for a child and its socket, and the parent's buffers for it.
const OVERHEAD: u64 = 4 * MIB;

/// The ratio of wall time to CPU time. It is high so that a busy machine does not make a sound
/// file look damaged.
const WALL_PER_CPU: u32 = 12;

/// The limits of a [`Sandbox`](super::Sandbox).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The most children that run at once.
    pub children: usize,
    /// The heap and static data of each child, in bytes.
    pub memory: u64,
    /// The CPU time of each child, whatever the size of the object.
    pub cpu: Duration,
    /// Further CPU time for each MiB of the object.
    pub cpu_per_mib: Duration,
    /// The bytes that each child may read, whatever the size of the object.
    pub read: u64,
    /// The number of times that it may read the whole object in addition.
    pub passes: u64,
}

impl Limits {
    /// The limits for extraction, which reads only headers and footers.
    #[must_use]
    pub const fn extraction() -> Self {
        Self {
            children: 1,
            memory: 32 * MIB,
            cpu: Duration::from_secs(10),
            cpu_per_mib: Duration::ZERO,
            read: 64 * MIB,
            passes: 0,
        }
    }

    /// The limits for queries on Parquet files, in a gateway with this `read_budget`.
    #[must_use]
    pub fn select(read_budget: u64) -> Self {
        Self {
            children: (read_budget / (128 * MIB)).clamp(2, 16) as usize,
            memory: 256 * MIB,
            cpu: Duration::from_secs(60),
            cpu_per_mib: Duration::from_secs(4),
            read: 16 * MIB,
            passes: 2,
        }
    }

    /// The bound on the memory of all children together. They share their code with the parent.
    #[must_use]
    pub const fn total_memory(&self) -> u64 {
        self.children as u64 * (self.memory + STACK + OVERHEAD)
    }

    pub(super) fn allowance(&self, size: u64) -> Allowance {
        let mib = u32::try_from(size / MIB).unwrap_or(u32::MAX);
        let cpu = self
            .cpu
            .saturating_add(self.cpu_per_mib.saturating_mul(mib));
        Allowance {
            memory: self.memory,
            cpu,
            wall: cpu.saturating_mul(WALL_PER_CPU),
            read: self.read.saturating_add(size.saturating_mul(self.passes)),
        }
    }
}

/// The limits of one child.
#[derive(Debug, Clone, Copy)]
pub(super) struct Allowance {
    pub(super) memory: u64,
    pub(super) cpu: Duration,
    /// Counts only the time for which the parent waits for the child, so a slow drive or client
    /// does not use it up.
    pub(super) wall: Duration,
    pub(super) read: u64,
}

impl Allowance {
    pub(super) fn exhausted(&self) -> Failure {
        let seconds = self.cpu.as_secs();
        Failure::fault(format!("parsing needs more than {seconds} s of CPU time"))
    }

    pub(super) fn overdue(&self) -> Failure {
        let seconds = self.wall.as_secs();
        Failure::fault(format_args!("parsing took more than {seconds} s"))
    }
}
